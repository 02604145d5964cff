"""A copy of Warrener in which the sizes and durations that concern Python workflows are very low.

None of them may change an outcome, so small programs must cross the limits that only large ones would reach.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import warrener
import warrener_services

LOW_LIMITS: dict[str, dict[str, float]] = {
    "warrener/sdk/workflow_function/history.py": {"MAX_TURN_CALLS": 1, "_MAX_TURN_BYTES": 2_000},
    "warrener/sdk/workflow_function/calls.py": {"MAX_EDGES": 2},
    "warrener/sdk/workflow_function/driver.py": {"_MAX_COROUTINES": 1},
    "warrener/sdk/workflow_function/driver_process.py": {"_MAX_WRITE_BYTES": 64},
    "warrener/sdk/watching/file_access.py": {"_MAX_ENTRIES": 3, "_MAX_REPORT_BYTES": 40},
    "warrener/runner/function_server.py": {"_IDLE_TIMEOUT_S": 0.2},
    "warrener/sdk/values/serialization.py": {"INLINE_BYTES": 200, "INLINE_ITEM_BYTES": 20, "_MAX_FIELDS": 2},
    "warrener/sdk/storage.py": {"CHUNK_BYTES": 512},
    "warrener/files/manifest.py": {"_MAX_MERGED_ENTRIES": 2},
    "warrener/files/digests.py": {"MIN_REMEMBERED_BYTES": 1},
    "warrener/files/directory_store.py": {"_COPY_STEP_BYTES": 1000},
    "warrener/workflows/planning/plan.py": {"_MAX_INLINE_BYTES": 1},
    "warrener/messages/heartbeats.py": {"MAX_LISTED_DRIVERS": 1},
    "warrener/scheduling/drivers.py": {"DRIVER_MEMORY_SHARE": 0.0001},
    "warrener_services/job_submission/kinds/functions.py": {"_ENV_VALUE_CHARS": 200},
    "warrener_services/scheduler/lifecycle/python.py": {"_PAGE_ENTRIES": 2, "_PAGE_BYTES": 500},
}
"""The new values of constants, by module. Limits above which Warrener rejects something with an error are left out."""


def copy_with_low_limits(directory: Path) -> list[str]:
    """Copy the packages into a directory for `PYTHONPATH`, and return the constants that they no longer have."""
    for package in (warrener, warrener_services):
        shutil.copytree(package.__path__[0], directory / package.__name__)
    missing = []
    for module, limits in LOW_LIMITS.items():
        path = directory / module
        for name, value in limits.items():
            source = path.read_text() if path.exists() else ""
            source, count = re.subn(rf"^{name} = .*$", f"{name} = {value}", source, flags=re.MULTILINE)
            if count:
                path.write_text(source)
            else:
                missing.append(f"{module}:{name}")
    return missing

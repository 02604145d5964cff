"""The kinds of tasks, and their properties."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum


class Kind(StrEnum):
    """The kinds of tasks. The first four have workers of their own; the scheduler sees to the others."""

    ENV = "env"
    STAGE = "stage"
    JOB = "job"
    CALL = "call"
    SWITCH = "switch"
    WORKFLOW = "workflow"
    APPROVE = "approve"  # a person answers, and nothing else happens


WITHOUT_WORKERS = frozenset({Kind.SWITCH, Kind.WORKFLOW, Kind.APPROVE})
"""The kinds whose tasks no worker does."""

PROGRAMS: Mapping[str, str] = {Kind.ENV: "env_setup", Kind.STAGE: "data_staging", Kind.JOB: "job_submission"}
"""The program of each kind, for `warrener serve`; users' own programs serve calls."""

SITE_BOUND = frozenset({Kind.ENV, Kind.STAGE, Kind.JOB})
"""The kinds whose tasks of one run must share a file system."""

MAX_OUTPUT_BYTES = 64 * 1024
"""The largest output of a task, as JSON; larger data is staged."""

REGISTERED = "__warrener__"
"""The attribute of a function of a user's own worker: its name in workflows, and the function itself."""

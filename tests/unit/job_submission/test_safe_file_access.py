"""Checks that files within a job's reach are opened only through the safe helper functions.

A job could replace such a file with a symlink or a FIFO. `ALLOWED` lists the functions that may open files directly.
"""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import warrener.membership.serf
import warrener.runner
import warrener.targets
import warrener.targets.environments
import warrener_plugins.autoscaler.drivers
import warrener_services.env_setup.builders
import warrener_services.job_submission

OPEN_FUNCTIONS = {
    "open",
    "fdopen",
    "read_text",
    "read_bytes",
    "write_text",
    "write_bytes",
    "touch",
    "mkstemp",
    "copyfile",
}
SAFE_CALLS = {
    "store.open",
    "self.stores.open",
    "self._files.open",
    "self._files.touch",
    "files.open",
    "self.open",
}
"""The runner's own helpers, and the methods that work on a store or its contents."""
ALLOWED = {
    # These open a lock file, /proc and a newly created file.
    "agent_dir.py": {"lock", "kill_leftover_agent", "_write"},
    # These read the worker's own installed modules, and a descriptor from the store.
    "functions.py": {"_read_sdk", "_read_references"},
    "drivers.py": {"create_pipes"},  # This opens pipes that it has just created, before their job starts.
    "sandbox.py": {"main"},  # This opens an inherited pipe.
    "url_inputs.py": {"_download"},  # This opens a URL.
    # These open URLs, and a lock file for both reading and writing, which never blocks.
    "web_inputs.py": {"predict", "_download", "receive", "_lock"},
    "scripts.py": {"_read_code"},  # This reads the worker's own installed modules.
    "host_checks.py": {"_supports_hard_links"},  # This opens only files that it has created.
    "lifecycle.py": {"_open_lock_file"},  # The lock file is opened for both reading and writing, which never blocks.
    # These open /proc and the cgroup file system, where nobody can create a symlink or a FIFO.
    "cgroups.py": {"_find_delegated_cgroup", "find_cgroups", "_write_setting"},
    # These open a lock file and a marker file for a signal.
    "processes.py": {"_try_lock", "_send_signal_once", "redirect_to_null"},
    # The runner cannot import the safe helper functions.
    "files.py": {"read_bytes", "create_file", "write_reserved", "sync_paths"},
    "job.py": {"_write_end_event"},  # This writes next to the attempt directories, where jobs do not know the name.
    "usage.py": {"enter_cgroups"},
    "fork_server.py": {"_handle_requests"},
    "job_list.py": {"_overwrite"},
    # These read the worker's own installed modules.
    "conda.py": {"_read_installer"},
    "container.py": {"_plan_conversion"},
    "pip.py": {"_read_uv_launcher"},
    # These run as separate build commands, which are killed when their task is stopped.
    "conda_installer.py": {"fetch", "main"},
    "image_digest.py": {"_find_login", "_send"},  # `_send` opens a URL.
}
PACKAGES = (
    warrener.targets.environments,
    warrener.membership,
    warrener.membership.serf,
    warrener.runner,
    warrener.targets,
    warrener_plugins.autoscaler.drivers,
    warrener_services.env_setup,
    warrener_services.env_setup.builders,
    warrener_services.job_submission,
)
MODULES = [path for package in PACKAGES for path in sorted(Path(package.__file__).parent.glob("*.py"))]


def find_direct_opens(tree: ast.AST, function: str = "") -> set[str]:
    """Return the names of the functions in `tree` that open a file directly."""
    found = set()
    for node in ast.iter_child_nodes(tree):
        inside = node.name if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else function
        if isinstance(node, ast.Call) and ast.unparse(node.func) not in SAFE_CALLS:
            called = node.func
            if (isinstance(called, ast.Attribute) and called.attr in OPEN_FUNCTIONS) or getattr(
                called, "id", ""
            ) == "open":
                found.add(inside)
        found |= find_direct_opens(node, inside)
    return found


@pytest.mark.parametrize("path", MODULES, ids=lambda path: path.name)
def test_module_opens_files_only_through_safe_helpers(path):
    assert find_direct_opens(ast.parse(path.read_text())) <= ALLOWED.get(path.name, set())


def test_direct_open_call_is_detected():
    assert find_direct_opens(ast.parse("def f(path):\n    with path.open() as x:\n        pass")) == {"f"}
    assert find_direct_opens(ast.parse("x = os.open('a', 0)")) == {""}

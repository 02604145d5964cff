"""Nothing that a job can reach is opened but by the ways that cannot be led astray."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import warrener.environments
import warrener.membership.serf
import warrener.targets
import warrener_services.autoscaler.drivers
import warrener_services.job_submission

OPENING = {"open", "fdopen", "read_text", "read_bytes", "write_text", "write_bytes", "touch", "mkstemp", "copyfile"}
ALLOWED = {
    "agent_dir.py": {"lock", "kill_leftover_agent", "_write"},  # a lock, /proc, and a new file
    "attempt_dir.py": {"open_secrets_file"},  # in memory
    "lifecycle.py": {"_open_lock_file"},  # a lock file, opened for reading and writing, which never blocks
    # /proc and the cgroup file system, where nobody can create a link or a pipe
    "cgroups.py": {"_read_cgroup_mounts", "_find_delegated_cgroup", "find_cgroups", "_write_setting"},
    # /proc, a lock, and a signal
    "processes.py": {"_is_leftover", "get_boot_id", "_read_start_time", "_try_lock", "_send_signal_once"},
    "runner.py": {  # cannot import the safe functions
        "read_bytes",
        "create_file",
        "write_atomically",
        "reserve_space",
        "write_reserved",
        "_raise_oom_score",
        "main",
        "_write_end_event",  # next to the attempt directories, in a directory whose name jobs do not know
        "enter_cgroups",
    },
    "fork_server.py": {"become_runner", "set_process_title"},  # the same as the runner, and /proc
}
PACKAGES = (
    warrener.environments,
    warrener.membership,
    warrener.membership.serf,
    warrener.targets,
    warrener_services.autoscaler.drivers,
    warrener_services.job_submission,
)
MODULES = [path for package in PACKAGES for path in sorted(Path(package.__file__).parent.glob("*.py"))]


def openings(tree: ast.AST, function: str = "") -> set[str]:
    """Return the functions of a module that open something by themselves."""
    found = set()
    for node in ast.iter_child_nodes(tree):
        inside = node.name if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else function
        if isinstance(node, ast.Call):
            called = node.func
            if (isinstance(called, ast.Attribute) and called.attr in OPENING) or getattr(called, "id", "") == "open":
                found.add(inside)
        found |= openings(node, inside)
    return found


@pytest.mark.parametrize("path", MODULES, ids=lambda path: path.name)
def test_a_module_opens_files_by_warrener_regular_alone(path):
    assert openings(ast.parse(path.read_text())) <= ALLOWED.get(path.name, set())


def test_an_opening_is_found():
    assert openings(ast.parse("def f(path):\n    with path.open() as x:\n        pass")) == {"f"}
    assert openings(ast.parse("x = os.open('a', 0)")) == {""}

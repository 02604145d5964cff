"""Nothing that a job can reach is opened but by the ways that cannot be led astray."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import warrener.environments.factory
import warrener.membership.factory
import warrener.targets
import warrener_services.autoscaler.drivers
import warrener_services.job_submission

OPENING = {"open", "fdopen", "read_text", "read_bytes", "write_text", "write_bytes", "touch", "mkstemp", "copyfile"}
ALLOWED = {
    "agent_folder.py": {"held", "end_leftover", "_write"},  # a lock, /proc, and a new file
    "attempt_folder.py": {"secrets_file"},  # in memory
    "completeness.py": {"_opened"},  # a lock, to read and write: that waits for nobody
    # /proc, and the file system of control groups, where nobody can make a link or a pipe
    "control_groups.py": {"_mounts", "_delegated", "find_groups", "_write"},
    "processes.py": {"_belongs", "boot", "_start_time", "_started", "_locked", "_tell"},  # /proc; a lock; a signal
    "runner.py": {
        "read_bytes",
        "create",
        "write_atomically",
        "keep_room",
        "use_room",
        "_offer_to_the_oom_killer",
        "main",
        "_tell",  # beside the folders of the attempts, whose name no job is told
        "enter",  # a control group
    },  # imports nothing
    "starter_program.py": {"become_runner", "show"},  # as the runner does; /proc
}
PACKAGES = (
    warrener.environments,
    warrener.gossips,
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

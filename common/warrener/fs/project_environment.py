"""Finds the software environment of a project: the one that is activated, its `.venv`, or its lock file."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

UV_LOCK = "uv.lock"
PIXI_LOCK = "pixi.lock"
_VENV = ".venv"
_VENV_MARKER = f"{_VENV}/pyvenv.cfg"


def find_activated(variables: Mapping[str, str]) -> str:
    """Return the directory of the environment that a shell with these variables has activated, or an empty string.

    Conda's `base` does not count, because most shells activate it without being asked.
    """
    prefixes = [variables.get("VIRTUAL_ENV", "")]
    if variables.get("CONDA_DEFAULT_ENV") != "base":
        prefixes.append(variables.get("CONDA_PREFIX", ""))
    by_directory = {f"{prefix}/bin": prefix for prefix in prefixes if prefix}
    search_path = variables.get("PATH", "").split(":")
    return next((by_directory[entry] for entry in search_path if entry in by_directory), "")


def find_environment_root(directory: Path) -> Path | None:
    """Return the nearest directory in or above a workflow's that has a `.venv` or a lock file. This blocks.

    The search ends at the root of a repository, and below the user's home. Other users' files do not count.
    """
    home = os.path.expanduser("~")  # noqa: PTH111 - unlike `Path.home`, this works for a user without a home
    root = str(directory)
    while not any(_is_own_file(f"{root}/{name}", directory) for name in (_VENV_MARKER, UV_LOCK, PIXI_LOCK)):
        parent = os.path.dirname(root)  # noqa: PTH120 - this is done for every job
        if parent in (root, home) or os.path.lexists(f"{root}/.git"):
            return None
        root = parent
    return Path(root)


def _is_own_file(path: str, directory: Path) -> bool:
    """Return whether a file exists, and belongs to this user or to the owner of a directory."""
    with suppress(OSError):
        return os.access(path, os.F_OK) and Path(path).stat().st_uid in (os.geteuid(), directory.stat().st_uid)
    return False


def find_inactive_venv(directory: Path, variables: Mapping[str, str]) -> str:
    """Return the project's `.venv` if it has one and no environment is activated, or else an empty string."""
    if find_activated(variables):
        return ""
    root = find_environment_root(directory)
    return str(root / _VENV) if root is not None and (root / _VENV_MARKER).is_file() else ""


def find_local_environment(directory: Path) -> str:
    """Return the environment that the tasks of this command use on this host, or an empty string if there is none."""
    return find_activated(os.environ) or find_inactive_venv(directory, os.environ)


def find_project_python(directory: Path) -> str:
    """Return the interpreter of `find_local_environment`, or that of this process if there is no other."""
    prefix = find_local_environment(directory)
    python = f"{prefix}/bin/python"
    is_other = prefix and os.access(python, os.X_OK) and Path(prefix).resolve() != Path(sys.prefix).resolve()
    return python if is_other else sys.executable


def activate(variables: Mapping[str, str], venv: str) -> Mapping[str, str]:
    """Return variables as the script `activate` of a virtual environment leaves them. An empty `venv` has no effect."""
    if not venv:
        return variables
    others = {name: value for name, value in variables.items() if name != "PYTHONHOME"}
    return others | {"VIRTUAL_ENV": venv, "PATH": f"{venv}/bin:{variables.get('PATH', os.defpath)}"}

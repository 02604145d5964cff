"""Finds the project to which a Python file belongs.

This module imports only the standard library, because a command needs it before it can start the project's server.
"""

from __future__ import annotations

import os
import sysconfig
from contextlib import suppress
from pathlib import Path


def find_project_root(file: Path | None) -> Path:
    """Return the directory in which the tasks of a Python file work.

    That is the nearest one with a `warrener.toml` or a `pyproject.toml`, or else the one from which the file is
    imported. For a notebook, whose file is None, and for an installed module, the search starts at the current one.
    """
    start = Path.cwd() if file is None or not is_local_path(file) else Path(os.path.abspath(file.parent))  # noqa: PTH100
    for directory in (start, *start.parents):
        for marker in (directory / "warrener.toml", directory / "pyproject.toml"):
            with suppress(OSError):  # Another user's file in /tmp, for example, does not count.
                if marker.stat().st_uid in (os.geteuid(), start.stat().st_uid):
                    return directory
    while file is not None and (start / "__init__.py").is_file() and start != start.parent:
        start = start.parent
    return start


def is_local_path(path: Path) -> bool:
    """Return whether a path lies outside the standard library and the installed packages."""
    is_installed = not {"site-packages", "dist-packages"}.isdisjoint(path.parts)
    return not (is_installed or any(path.is_relative_to(sysconfig.get_path(key)) for key in ("stdlib", "platstdlib")))


def is_snakefile(path: Path) -> bool:
    """Return whether a workflow file is named like one of Snakemake's. Its project is the current directory."""
    return path.name.lower() == "snakefile" or path.suffix in (".smk", ".snakefile")

"""The uses of an environment: each run that uses it has a mark beside it, and a cleaning spares marked environments.

A user marks the use first, and then checks whether the environment is complete. A cleaner takes the mark of
completeness away first, and then checks the uses again. So one of the two always sees the other.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from warrener.environments.completeness import locked_now, withdraw
from warrener.files.regular import append_regular, entered
from warrener.ids import RunId

UNMARKED = RunId("0" * 16)
"""Stands for the unknown runs of an environment whose marks are missing."""


def uses_folder(folder: Path) -> Path:
    """Return the folder of an environment's uses; uses are known since it was made."""
    return folder.with_name(f".{folder.name}.uses")


def mark_use(folder: Path, run: RunId) -> None:
    """Note that a run uses an environment from now on; raises OSError."""
    uses = uses_folder(folder)
    uses.mkdir(parents=True, exist_ok=True)
    with entered(uses) as inside:
        mark = append_regular(run, folder=inside)
        try:
            os.utime(mark)
        finally:
            os.close(mark)


def uses_of(folder: Path) -> Mapping[str, float]:
    """Return the runs of an environment, each with the time of its last use."""
    found: dict[str, float] = {}
    with suppress(OSError), entered(uses_folder(folder)) as inside, os.scandir(inside) as marks:
        for mark in marks:
            with suppress(OSError):
                found[mark.name] = mark.stat(follow_symlinks=False).st_mtime
    return found


@contextmanager
def unused(folder: Path, known: Mapping[str, float]) -> Iterator[bool]:
    """Tell whether an environment may go: it is not being built, and has no use besides the known ones.

    If so, it is incomplete, and is not built anew until the context is left.
    """
    with locked_now(folder) as alone:
        yield alone and _given_up(folder, known)


def _given_up(folder: Path, known: Mapping[str, float]) -> bool:
    give_back = withdraw(folder)
    if uses_of(folder) == known:
        return True
    give_back()
    return False

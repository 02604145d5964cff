"""Takes the names from files that wait in a directory, so that a search such as `find . -name '*.csv'` misses them.

Each file and subdirectory is renamed to the hash of its path, directly in that directory. Both functions can be
repeated after a crash, and leave out what is not there. They block on disk I/O.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from warrener.files.patterns import iter_parents
from warrener_services.job_submission.project.output_makers import hash_name


def hide_names(directory: Path, names: Iterable[str]) -> None:
    """Rename the files and directories at some paths in a directory, and their parents."""
    for name in reversed(_sort_with_parents(names)):
        if os.path.lexists(path := directory / name):
            with allow_writing(path.parent):
                rename(path, directory / hash_name(name))


def restore_names(directory: Path, names: Iterable[str]) -> None:
    """Undo `hide_names`."""
    for name in _sort_with_parents(names):
        if os.path.lexists(hidden := directory / hash_name(name)):
            with allow_writing((directory / name).parent):
                rename(hidden, directory / name)


def _sort_with_parents(names: Iterable[str]) -> list[str]:
    return sorted({path for name in names for path in (name, *iter_parents(name))})


@contextmanager
def allow_writing(directory: Path) -> Iterator[None]:
    """Make a read-only directory writable for a while."""
    mode = directory.stat().st_mode
    if mode & stat.S_IWUSR:
        yield
        return
    directory.chmod(mode | stat.S_IWUSR)
    try:
        yield
    finally:
        directory.chmod(mode)


def rename(source: Path, target: Path) -> None:
    """Rename a file or a directory, even a read-only one, whose entry `..` has to change."""
    target.parent.mkdir(parents=True, exist_ok=True)
    mode = source.lstat().st_mode
    if not stat.S_ISDIR(mode) or mode & stat.S_IWUSR:
        source.rename(target)
        return
    source.chmod(mode | stat.S_IWUSR)
    try:
        source = source.rename(target)
    finally:
        source.chmod(mode)

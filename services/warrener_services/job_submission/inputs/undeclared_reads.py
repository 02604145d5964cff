"""Finds the changes to what a finished function may have read besides its inputs.

These are the files and the patterns that Python has seen it use and, unless it is cached, those that its code names.
They are no part of its key. The manifest of its inputs has them as *observed* entries: a file with its digest, and a
directory or a pattern only by name, because listing that for each call of a map would cost the square of its size.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from warrener.files.manifest import WAL_SUFFIX, Entry
from warrener.sdk.watching.data_files import CODE_SUFFIXES
from warrener.sdk.watching.write_log import Writes
from warrener.workflows.job_inputs import SourceReader


def list_observed(reader: SourceReader, directory: Path, names: Iterable[str]) -> list[Entry]:
    """Return the observed entries for some paths and patterns. One that ends with `/` covers a whole directory."""
    entries = list[Entry]()
    for name in names:
        with suppress(OSError, ValueError):
            if (directory / name).is_file():
                entries += reader.list_optional(name.rstrip("/"), directory / name, is_fast=True)
                continue
            if glob.has_magic(name):
                entries.append(Entry(name.rstrip("/"), "directory"))
            if name.endswith("/"):
                entries.append(Entry(f"{name}**", "directory"))
    return [entry._replace(is_in_project=True) for entry in entries]


class ObservedFiles:
    """Compares the observed entries of the finished jobs of one chain with the disk. The methods block.

    Args:
        reader: Reads the files.
        writes: What the jobs of the chain have written, which is no change.
    """

    def __init__(self, reader: SourceReader, writes: Writes) -> None:
        self._reader = reader
        self._writes = writes
        self._latest: dict[tuple[str, str], tuple[float, str]] = {}

    def iter_changed(self, entries: Iterable[Entry], directory: str, time_s: float) -> Iterator[str]:
        """Yield the files that have changed since a job in the workflow's `directory` ended."""
        for entry in entries:
            if entry.kind == "directory":
                changed_s, name = self._find_latest_change(directory, entry.path)
                yield from [name] if changed_s > time_s else ()
            elif self._has_changed(entry, Path(directory, entry.path), time_s):
                yield entry.path

    def _has_changed(self, entry: Entry, path: Path, time_s: float) -> bool:
        now = self._reader.list_optional(entry.path, path, is_fast=True)
        if not now or self._writes.is_left_by_calls(os.path.realpath(path)):
            return False
        logs = self._reader.list_wal(now[0])
        return now[0].identity != entry.identity or any(log.mtime_ns / 1e9 > time_s for log in logs)

    def _find_latest_change(self, directory: str, pattern: str) -> tuple[float, str]:
        """Return the Unix time and the name of the match that somebody else has changed last."""
        if (directory, pattern) not in self._latest:
            latest = (0.0, "")
            for name in glob.iglob(pattern, root_dir=directory, recursive=True):  # noqa: PTH207
                path = Path(directory, name)
                with suppress(OSError):
                    changed_s = path.stat().st_ctime
                    if changed_s > latest[0] and self._is_data_of_others(path):
                        latest = (changed_s, name)
            self._latest[directory, pattern] = latest
        return self._latest[directory, pattern]

    def _is_data_of_others(self, path: Path) -> bool:
        if not path.is_file() or path.name.endswith((*CODE_SUFFIXES, WAL_SUFFIX, "-shm")):
            return False
        real_path = os.path.realpath(path)
        is_own = self._writes.is_left_by_calls(real_path) or self._writes.is_left_by_function(real_path)
        return not (is_own or self._writes.is_in_period(real_path, with_guesses=True))

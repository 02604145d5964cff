"""Delivers the results of a run to the directory that the workflow's `publish` field names.

All files are first cloned or copied under temporary names, and are renamed only when every one is complete. A full disk
or a cancellation therefore leaves the earlier results as they were. A published file shares nothing with the run
directory, so editing it cannot alter a cached result.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Generator, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import copy_file, open_file
from warrener.fs.remote_links import DOWNLOADS_DIR
from warrener.fs.safe_io import open_directory, open_regular_file, sync_filesystem
from warrener.fs.source_copies import MARKERS_DIR, is_source_copy
from warrener.sdk.file_access import list_file_versions
from warrener.transfers.local_access import LocalAccess
from warrener.workflows.job_inputs import match_source_paths
from warrener.workflows.spec.task_kinds import StageTaskSpec

_COMPARE_CHUNK_BYTES = 4 * 1024 * 1024


class PublishedFile(NamedTuple):
    """A delivered file. `is_changed` is false if the destination already had the same content."""

    name: str
    size_bytes: int
    is_changed: bool


class Publisher:
    """Publishes the files of one attempt. All methods block on disk I/O.

    Attributes:
        files: The files that have been prepared so far.
        unmatched: The entries of `publish` that match no file, because the tasks that produce them were skipped.
    """

    def __init__(self, spec: StageTaskSpec, run_dir: Path, access: LocalAccess, ref: AttemptRef) -> None:
        assert spec.publish is not None
        self._entries, self._access, self._ref = spec.publish.files, access, ref
        self._run_dir = run_dir.parent.resolve() / run_dir.name  # A job could replace the run directory with a symlink.
        to = spec.publish.to
        base = (
            Path("/") if to.startswith("/") else access.resolve_workflow_directory(spec.directory, spec.directory_inode)
        )
        self.destination = Path(os.path.normpath(base / to))
        self.files: list[PublishedFile] = []
        self.unmatched: list[str] = []
        self._renames: list[tuple[Path, Path]] = []

    def prepare(self) -> Iterator[None]:
        """Copy the files that differ from the published ones to temporary names, yielding after each chunk."""
        for name, source in self._list_files().items():
            directory = self._access.resolve((self.destination / name).parent, writing=True)
            to = directory / Path(name).name
            if to.is_dir() and not to.is_symlink():
                raise TaskFailedError(FailureCause.REJECTED, f"cannot publish {name}: {to} is a directory; remove it")
            with open_file(self._run_dir, source) as opened:
                is_changed = not (yield from _compare(opened.fileno(), to))
                if is_changed:
                    directory.mkdir(parents=True, exist_ok=True)
                    for attempt in range(1, self._ref.attempt + 1):  # A killed worker may have left its file behind.
                        (directory / self._get_temp_name(name, attempt)).unlink(missing_ok=True)
                    self._renames.append((temp := directory / self._get_temp_name(name, self._ref.attempt), to))
                    yield from copy_file(opened.fileno(), directory, temp.name)
                self.files.append(PublishedFile(name, os.fstat(opened.fileno()).st_size, is_changed))
            yield

    def commit(self) -> None:
        """Give the prepared files their names."""
        directories = {directory.stat().st_dev: directory for directory in {to.parent for _, to in self._renames}}
        with ExitStack() as stack:
            descriptors = [stack.enter_context(open_directory(directory)) for directory in directories.values()]
            for descriptor in descriptors:
                sync_filesystem(descriptor)
            for temp, to in self._renames:
                temp.rename(to)
            for descriptor in descriptors:
                sync_filesystem(descriptor)
        self._renames.clear()

    def list_leftovers(self) -> list[str]:
        """Return the visible files at the destination that `publish` matches, but this run did not produce."""
        found: set[str] = set()
        for name in (name for entry in self._entries for name in match_source_paths(self.destination, entry)):
            with suppress(TaskFailedError):
                path = self._access.resolve(self.destination / name)
                below = (f"{name}/{child}" for child in list_file_versions(str(path)) if "/." not in f"/{child}")
                found.update(below if path.is_dir() else [name])
        return sorted(found - {file.name for file in self.files})

    def discard(self) -> None:
        """Remove the temporary files, unless they have been committed."""
        for temp, _ in self._renames:
            with suppress(OSError):
                temp.unlink()

    def _get_temp_name(self, name: str, attempt: int) -> str:
        return f".{hashlib.sha256(os.fsencode(f'{self._ref.run} {attempt} {name}')).hexdigest()[:16]}.part"

    def _list_files(self) -> dict[str, str]:
        """Return the path of each file to publish, with the path in the run directory that has its content."""
        self._run_dir.stat()  # Without a run directory, publishing nothing would look like a success.
        files: dict[str, str] = {}
        for entry in self._entries:
            found = [file for name in match_source_paths(self._run_dir, entry) for file in self._walk(name, ())]
            files.update(found)
            self.unmatched += [] if found else [entry]
        return dict(sorted(files.items()))

    def _walk(self, name: str, ancestors: tuple[Path, ...]) -> Iterator[tuple[str, str]]:
        if name in (MARKERS_DIR, DOWNLOADS_DIR) or is_source_copy(self._run_dir, name):
            return
        path = Path(os.path.realpath(self._run_dir / name))
        if not path.is_relative_to(self._run_dir):
            raise TaskFailedError(FailureCause.REJECTED, f"cannot publish {name}: it links to a file outside the run")
        if not path.is_dir():
            yield name, str(path.relative_to(self._run_dir))
        elif path not in ancestors:
            for child in path.iterdir():
                yield from self._walk(f"{name}/{child.name}", (*ancestors, path))


def _compare(source: int, path: Path) -> Generator[None, None, bool]:
    """Return whether a path is a regular file with the content of an open one, and equally executable."""
    try:
        existing = open_regular_file(path)
    except OSError:
        return False
    with existing:
        new, old = os.fstat(source), os.fstat(existing.fileno())
        if new.st_size != old.st_size or (new.st_mode ^ old.st_mode) & stat.S_IXUSR or os.path.samestat(new, old):
            return False
        for offset in range(0, new.st_size, _COMPARE_CHUNK_BYTES):
            if existing.read(_COMPARE_CHUNK_BYTES) != os.pread(source, _COMPARE_CHUNK_BYTES, offset):
                return False
            yield
    return True

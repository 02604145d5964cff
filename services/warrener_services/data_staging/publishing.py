"""Delivers the results of a run to the directory or bucket that the workflow's `publish` field names.

Local files are first cloned or copied under temporary names, and are renamed only when every one is complete. A full
disk or a cancellation therefore leaves the earlier results as they were. A published file shares nothing with the run
directory, so editing it cannot alter a cached result.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Generator, Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.core.system import sync_filesystem
from warrener.fs.job_files import copy_file, open_file
from warrener.fs.remote_links import DOWNLOADS_DIR
from warrener.fs.safe_io import open_directory, open_regular_file
from warrener.fs.source_copies import MARKERS_DIR, is_source_copy
from warrener.fs.threads import run_in_thread
from warrener.sdk.file_access import list_file_versions
from warrener.transfers.base import ObjectStoreTransfer, TransferObserver
from warrener.transfers.local_access import LocalAccess
from warrener.workflows.job_inputs import match_source_paths
from warrener.workflows.spec.task_kinds import PublishSpec, StageTaskSpec
from warrener_services.data_staging.directory_copy import MAX_CONCURRENT_FILES
from warrener_services.data_staging.transfers.file import RunDirectoryTransfer, compute_sha256

_COMPARE_CHUNK_BYTES = 4 * 1024 * 1024


class PublishedFile(NamedTuple):
    """A delivered file. `is_changed` is false if the destination already had the same content."""

    name: str
    size_bytes: int
    is_changed: bool


class BasePublisher:
    """Selects the files that one attempt publishes.

    Attributes:
        files: The files that have been prepared so far.
        unmatched: The entries of `publish` that match no file, because the tasks that produce them were skipped.
    """

    def __init__(self, spec: PublishSpec, run_dir: Path) -> None:
        self._entries = spec.files
        self._run_dir = run_dir.parent.resolve() / run_dir.name  # A job could replace the run directory with a symlink.
        self.files: list[PublishedFile] = []
        self.unmatched: list[str] = []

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


class Publisher(BasePublisher):
    """Publishes the files of one attempt to a local directory. All methods block on disk I/O."""

    def __init__(self, spec: StageTaskSpec, run_dir: Path, access: LocalAccess, ref: AttemptRef) -> None:
        assert spec.publish is not None
        super().__init__(spec.publish, run_dir)
        self._access, self._ref = access, ref
        to = spec.publish.to
        base = (
            Path("/") if to.startswith("/") else access.resolve_workflow_directory(spec.directory, spec.directory_inode)
        )
        self.destination = Path(os.path.normpath(base / to))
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


class ObjectStorePublisher(BasePublisher):
    """Publishes the files of one attempt to a bucket. Each object is replaced atomically, but not all at once."""

    def __init__(self, spec: PublishSpec, run: RunDirectoryTransfer, store: ObjectStoreTransfer) -> None:
        super().__init__(spec, run.directory.path)
        self.destination = spec.to.rstrip("/")
        self._run, self._store = run, store

    async def upload(self, observer: TransferObserver) -> None:
        """Upload the files that differ from the published ones. Raises `TaskFailedError` or `OSError`."""
        sources = await run_in_thread(self._list_files)
        checksums = await self._store.compute_checksums(f"{self.destination}/", [*sources])
        published = dict(zip(sources, checksums, strict=True))

        async def upload_file(name: str) -> PublishedFile:
            async with self._run.open(sources[name]) as source:
                sha256 = await run_in_thread(compute_sha256, self._run.resolve(sources[name]))
                if is_changed := sha256 is None or sha256 != published[name]:
                    await self._store.store(observer(replace(source, sha256=sha256)), f"{self.destination}/{name}")
                return PublishedFile(name, source.size_bytes or 0, is_changed)

        self.files = await map_concurrently(upload_file, [*sources], MAX_CONCURRENT_FILES)

    async def list_leftovers(self) -> list[str]:
        """Return the visible objects at the destination that `publish` matches, but this run did not produce."""
        produced, found = {file.name for file in self.files}, set[str]()
        for entry in (entry for entry in self._entries if entry not in produced):
            with suppress(TaskFailedError):
                files = await self._store.list_files(f"{self.destination}/{entry}")
                found.update(file.path.removeprefix(f"{self.destination}/") for file in files)
        return sorted(name for name in found - produced if "/." not in name)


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

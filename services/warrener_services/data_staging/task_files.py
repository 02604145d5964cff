"""The run's end of a stage task's transfers, which is a directory between them and the store.

Incoming files move from there into the store, and outgoing ones are read from the store. The attempts of a task share
the directory until one succeeds, so that a retry resumes an interrupted download, and skips the finished items.
"""

from __future__ import annotations

import os
import posixpath
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial

from pydantic import BaseModel, ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.base import MissingContentError
from warrener.files.manifest import Entry, overlay
from warrener.files.patterns import iter_parents
from warrener.files.run_directory import STAGING_DIR
from warrener.files.run_files import RunFiles
from warrener.files.transfers.base import TransferOwner, TransferSourceFile
from warrener.files.transfers.confined_paths import ConfinedPath, open_parent_dir, open_source
from warrener.files.transfers.directory_listing import DirectoryEntry
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.permissions import get_umask
from warrener.fs.safe_io import read_regular_file, write_atomically
from warrener.fs.threads import acquire_in_thread, run_in_thread
from warrener.fs.tree_removal import remove_entry
from warrener.messages.files import TaskFiles
from warrener.worker.executor import AssignedAttempt
from warrener.worker.transfers import get_owner_id
from warrener.workflows.spec.task_kinds import StageItemSpec
from warrener_services.data_staging.transfers.file import DirectoryTransfer, iter_chunks

_MAX_RECORD_BYTES = 4096


class FinishedItem(BaseModel, defer_build=True):
    """What an attempt has copied for an item: the `version` of the source, and the size and digest of its content."""

    version: str
    size_bytes: int
    sha256: str


class TaskDirectoryTransfer(DirectoryTransfer):
    """Reads the outputs of a task's upstream tasks, and writes its own. Locations are their relative paths."""

    def __init__(
        self, assignment: AssignedAttempt, files: RunFiles, wait_for_lease: Callable[[], Awaitable[None]]
    ) -> None:
        site = assignment.site
        dispatch = assignment.dispatch
        self.assignment = assignment
        self.files = files
        super().__init__(
            site.runs_dir, site.get_run_dir(dispatch.run, dispatch.project) / STAGING_DIR / str(dispatch.n)
        )
        self.owner = TransferOwner(get_owner_id(assignment.ref), wait_for_lease, assignment.report_wait)
        self.outputs: dict[str, Entry] = {}
        """The incoming files that are in a store already."""

    async def check_out(self, entries: Sequence[Entry]) -> StoredFilesTransfer:
        """Return a transfer that reads files and directories. Raises `MissingContentError` and `OSError`."""
        await self.files.fetch(entries)
        return StoredFilesTransfer(self, entries)

    def add_outputs(self, digests: Iterable[tuple[str, str]]) -> None:
        """Move files that have arrived into the store, given their paths and digests. This blocks on disk I/O."""
        for name, digest in digests:
            raise_if_cancelled()
            if name not in self.outputs:
                file = self.resolve(name)
                os.close(open_source(file))  # This rejects symbolic links.
                stats = file.path.lstat()
                self.files.local.adopt(digest, file.path)
                self.outputs[name] = Entry(
                    name, "file", stats.st_mode & 0o777, stats.st_mtime_ns, stats.st_size, digest
                )

    def add_stored_output(self, name: str, digest: str, source: TransferSourceFile) -> bool:
        """Add an output with a source's metadata if the store has its content, and return whether so. This blocks."""
        if not self.files.local.has_copy(digest):  # A file of the user may be gone later.
            return False
        with suppress(FileNotFoundError), self.files.local.open(digest) as descriptor:
            self.outputs[name] = build_entry(name, digest, source, os.fstat(descriptor).st_size)
        return name in self.outputs

    def record_finished(self, item: StageItemSpec, finished: FinishedItem) -> None:
        """Tell the task's later attempts what has been copied for an item. This blocks on disk I/O."""
        path = self._get_record_path(item)
        with suppress(OSError), open_parent_dir(path, create=True) as directory:
            write_atomically(directory, path.name, finished.model_dump_json().encode())

    def find_finished(self, item: StageItemSpec) -> FinishedItem | None:
        """Return what an earlier attempt has copied for an item, if anything. This blocks on disk I/O."""
        path = self._get_record_path(item)
        with suppress(OSError, ValidationError), open_parent_dir(path) as directory:
            return FinishedItem.model_validate_json(read_regular_file(path.name, _MAX_RECORD_BYTES, dir_fd=directory))
        return None

    def _get_record_path(self, item: StageItemSpec) -> ConfinedPath:
        return self.resolve(self.owner.get_partial_name(item.source, item.to))

    def advertise(self, digest: str) -> None:
        """Tell the site's workers to advertise a stored download, so that tasks that need it come here. This blocks."""
        directory = self.assignment.site.input_cache_dir
        with suppress(OSError):
            directory.mkdir(exist_ok=True)
            link = directory / f"{digest}.{self.assignment.dispatch.project}"
            link.symlink_to(os.path.relpath(self.files.local.get_path(digest), directory))

    async def commit(self, directories: Iterable[str] = ()) -> None:
        """Make the `outputs`, and some directories that may be empty, the outputs of the attempt."""
        entries = [*self.outputs.values()]
        await run_in_thread(self.files.local.sync, [entry.key for entry in entries])
        time_ns = max((entry.mtime_ns for entry in entries), default=0)
        mode = 0o777 & ~get_umask()
        created = [Entry(name, "directory", mode, time_ns) for name in directories if name not in ("", ".")]
        shared = await self.files.share([entry for entry in entries if not entry.store])
        outputs = overlay([created, shared, [entry for entry in entries if entry.store]]).validate()
        if outputs:
            self.assignment.files = TaskFiles(await self.files.save(outputs), outputs.content_digest)
        await self.owner.wait_for_lease()
        await run_in_thread(self.remove_incoming)

    def remove_incoming(self) -> None:
        """Remove the directory that the task's attempts share. This blocks on disk I/O."""
        with suppress(OSError, TaskFailedError), open_parent_dir(self.directory) as parent:
            remove_entry(parent, self.directory.name)


class StoredFilesTransfer(DirectoryTransfer):
    """Reads some entries from the local store of a task. Locations are their paths."""

    def __init__(self, task: TaskDirectoryTransfer, entries: Sequence[Entry]) -> None:
        super().__init__(task.directory.root, task.directory.path)
        self._task = task
        self._files = {entry.path: entry for entry in entries if entry.kind == "file"}
        self._children = defaultdict[str, dict[str, DirectoryEntry]](dict)
        for entry in entries:
            for path in (entry.path, *iter_parents(entry.path)):
                parent, name = posixpath.split(path)
                self._children[parent][name] = DirectoryEntry(
                    name, "file" if path in self._files else "directory", entry.size_bytes, entry.mtime_ns // 10**9
                )

    def _get_entry(self, location: str) -> Entry:
        if (entry := self._files.get(normalize_path(location))) is None:
            raise TaskFailedError(FailureCause.STAGE, f"cannot stage {location}: it is a directory; write {location}/")
        return entry

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        entry = self._get_entry(location)

        def open_content() -> int:
            try:
                with self._task.files.local.open(entry.key) as descriptor:
                    return os.dup(descriptor)
            except FileNotFoundError:
                raise MissingContentError(entry.path, [entry.task]) from None

        async with acquire_in_thread(open_content, os.close) as descriptor:
            yield TransferSourceFile(
                location,
                partial(iter_chunks, descriptor),
                entry.size_bytes,
                stored_bytes=os.fstat(descriptor).st_blocks * 512,
                mode=entry.mode | 0o600,  # Scripts stay executable, and the owner can replace them.
                mtime_s=entry.mtime_ns // 10**9,
                sha256=entry.digest,
                descriptor=descriptor,
            )

    async def compute_checksums(self, directory: str, paths: Sequence[str]) -> Sequence[str | None]:
        return [self._files[normalize_path(directory + path)].digest for path in paths]

    async def _list_directory(self, directory: str, path: str, maximum: int) -> Sequence[DirectoryEntry]:
        return [*self._children[posixpath.normpath(f"/{directory}{path}").lstrip("/")].values()][:maximum]


def build_entry(name: str, digest: str, source: TransferSourceFile, size_bytes: int) -> Entry:
    """Return the entry that a download of a file would get."""
    mtime_ns = time.time_ns() if source.mtime_s is None else source.mtime_s * 10**9
    return Entry(name, "file", source.mode & ~get_umask(), mtime_ns, size_bytes, digest)

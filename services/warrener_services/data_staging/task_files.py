"""The run's end of a stage task's transfers, which is a directory between them and the store.

Outgoing files are placed there first, and incoming files move from there into the store. The attempts of a task share
the directory until one succeeds, so that a retry resumes an interrupted download, and skips the finished items.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress

from pydantic import BaseModel, ValidationError

from warrener.core import system
from warrener.core.errors import TaskFailedError
from warrener.files.base import MissingContentError
from warrener.files.manifest import Entry, overlay
from warrener.files.run_directory import STAGING_DIR
from warrener.files.run_files import RunFiles
from warrener.files.transfers.base import TransferOwner, TransferSourceFile
from warrener.files.transfers.confined_paths import ConfinedPath, open_parent_dir, open_source
from warrener.fs.safe_io import read_regular_file, write_atomically
from warrener.fs.threads import raise_if_cancelled, run_in_thread
from warrener.fs.tree_removal import remove_entry
from warrener.messages.files import TaskFiles
from warrener.worker.executor import AssignedAttempt
from warrener.worker.transfers import get_owner_id
from warrener.workflows.spec.task_kinds import StageItemSpec
from warrener_services.data_staging.transfers.file import DirectoryTransfer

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
        self.owner = TransferOwner(get_owner_id(assignment), wait_for_lease, assignment.report_wait)
        self._outgoing = site.get_attempt_work_dir(dispatch.ref)
        self.outputs: dict[str, Entry] = {}
        """The incoming files that are in a store already."""

    async def check_out(self, entries: Sequence[Entry], origin: str = "run") -> DirectoryTransfer:
        """Return a transfer that reads files and directories. Raises `MissingContentError` and `OSError`.

        `origin` keeps files with the same paths apart.
        """
        await self.files.fetch(entries)
        directory = self._outgoing / origin

        def place() -> None:
            for entry in entries:
                raise_if_cancelled()
                path = directory / entry.path
                (path if entry.kind == "directory" else path.parent).mkdir(0o700, parents=True, exist_ok=True)
                try:
                    if entry.kind == "file" and not path.exists():
                        self.files.local.check_out(entry, path, may_link=True)
                except FileNotFoundError:
                    raise MissingContentError(entry.path, [entry.task]) from None

        await run_in_thread(place)
        return DirectoryTransfer(self._outgoing.parent, directory)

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
        created = [Entry(name, "directory", 0o755, time_ns) for name in directories if name not in ("", ".")]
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

    def remove_outgoing(self) -> None:
        """Remove the files of `check_out`. This blocks on disk I/O."""
        for path in self._outgoing.rglob("*"):
            self.files.local.unlink(path)
        shutil.rmtree(self._outgoing, ignore_errors=True)


def build_entry(name: str, digest: str, source: TransferSourceFile, size_bytes: int) -> Entry:
    """Return the entry that a download of a file would get."""
    mtime_ns = time.time_ns() if source.mtime_s is None else source.mtime_s * 10**9
    return Entry(name, "file", source.mode & ~system.get_umask(), mtime_ns, size_bytes, digest)

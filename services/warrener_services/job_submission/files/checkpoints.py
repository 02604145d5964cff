"""Lets a job continue from its checkpoint on a worker with another disk, if runs keep their files in `storage`.

When a job ends without success, the files of its checkpoint go to the store, and their manifest to an object that is
named after the task. A checkpoint only saves time, so a job that cannot get all of its files starts without them.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from warrener.files.base import MissingContentError
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import Entry, Manifest
from warrener.files.workspace import iter_project_files
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.permissions import create_private_directories
from warrener.fs.safe_io import open_resolved_file
from warrener.fs.threads import run_in_thread
from warrener.fs.tree_removal import empty_trash, move_to_trash
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission.building.job_builder import get_checkpoint_dir
from warrener_services.job_submission.files.job_files import JobFiles

_STOP_TIMEOUT_S = 60.0
"""How long the upload may delay an attempt that is being stopped."""


class StoredCheckpoints:
    """Copies the checkpoints of a worker's jobs. It does nothing if every attempt of a task sees the same disk."""

    def __init__(self, files: JobFiles) -> None:
        self._files = files
        self._storage = files.stores.storage if files.host.is_local else None

    async def restore(self, assignment: AssignedAttempt) -> None:
        """Give a job the stored checkpoint of its task, unless this worker's disk has a later one."""
        dispatch = assignment.dispatch
        if self._storage is None or dispatch.body.get("checkpoint") is None:
            return
        files = self._files.open(dispatch, assignment.report_wait)
        directory = get_checkpoint_dir(self._files.host.site, dispatch)
        try:
            stored = Manifest.from_bytes(await self._storage.read(_get_name(assignment)) or b"[]").validate()
            own = await run_in_thread(lambda: [*_list_entries(directory)])
            if _get_latest_mtime_ns([*stored]) > _get_latest_mtime_ns(own):
                await files.fetch(stored)
                await run_in_thread(_replace_directory, directory, stored, files.local)
        except (OSError, MissingContentError) as error:
            assignment.log("stderr", f"warning: cannot get the checkpoint that another worker has stored: {error}\n")

    async def save(self, assignment: AssignedAttempt) -> None:
        """Store the checkpoint of a job that has ended."""
        dispatch = assignment.dispatch
        if self._storage is None or dispatch.body.get("checkpoint") is None:
            return
        files = self._files.open(dispatch, assignment.report_wait)
        directory = get_checkpoint_dir(self._files.host.site, dispatch)

        def add_digest(entry: Entry) -> Entry:
            with open_resolved_file(Path(entry.source)) as file:
                return entry._replace(digest=files.local.digests.get_digest(file.fileno()))

        def scan() -> Manifest:
            return Manifest(add_digest(entry) if entry.source else entry for entry in _list_entries(directory))

        try:
            async with asyncio.timeout(None if assignment.stop_reason is None else _STOP_TIMEOUT_S):
                if manifest := (await run_in_thread(scan)).validate():
                    await files.send(manifest, self._storage.get_store(dispatch.project))
                    await self._storage.write(_get_name(assignment), manifest.to_bytes())
        except OSError as error:
            problem = str(error) or f"the upload took more than {_STOP_TIMEOUT_S:g} s"
            assignment.log("stderr", f"warning: the checkpoint stays on this worker only: {problem}\n")


def _get_name(assignment: AssignedAttempt) -> str:
    run, n = assignment.dispatch.checkpoint_ref
    return f"checkpoints/{assignment.dispatch.project}/{run}/{n}"


def _get_latest_mtime_ns(entries: list[Entry]) -> int:
    return max((entry.mtime_ns for entry in entries if entry.kind != "link"), default=-1)


def _list_entries(directory: Path) -> Iterator[Entry]:
    for name, path, stats in iter_project_files(directory, ["*", ".*"]):
        entry = Entry(name, "directory", stats.st_mode & 0o777, stats.st_mtime_ns)
        if stat.S_ISLNK(stats.st_mode):
            yield entry._replace(kind="link", target=str(path.readlink()))
        elif stat.S_ISREG(stats.st_mode):
            yield entry._replace(kind="file", size_bytes=stats.st_size, source=str(path))
        elif stat.S_ISDIR(stats.st_mode):
            yield entry


def _replace_directory(directory: Path, manifest: Manifest, store: DirectoryStore) -> None:
    """Give a directory the entries of a manifest. It never has only some of them."""
    new = directory.with_name("incoming")
    create_private_directories(directory.parent)
    move_to_trash(new.parent, new.name)
    for entry in manifest.entries.values():
        raise_if_cancelled()
        path = new / entry.path
        path.parent.mkdir(parents=True, exist_ok=True)
        if entry.kind == "file":
            store.check_out(entry, path)
        elif entry.kind == "link":
            path.symlink_to(entry.target)
        else:
            path.mkdir(exist_ok=True)
    for entry in manifest.entries.values():
        if entry.kind == "directory":
            os.utime(new / entry.path, ns=(entry.mtime_ns, entry.mtime_ns))
    move_to_trash(directory.parent, directory.name)
    new.rename(directory)
    empty_trash(directory.parent, raise_if_cancelled)

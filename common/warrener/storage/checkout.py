"""The private run directory of one attempt, and the commit of its changes to storage.

    <site>/checkouts/<run>-<n>-<attempt>/
        files/     the attempt's run directory, with only the paths that it has asked for
        deleted/   the placeholders of the deleted temporary outputs among those paths
        baseline   what was put into `files`, so that a restarted worker can still tell what a job has changed

A file whose content is not needed, as for a cache key or a glob, is a remote link. Nothing that happens in a checkout
affects the run until its record is in the log, and the blobs are stored before that. Losing the disk therefore loses
only the attempt.
"""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from io import BufferedReader
from pathlib import Path, PurePosixPath
from typing import Literal, TypeVar

from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.file_digests import FileDigestStore
from warrener.fs.job_files import (
    JobFile,
    WaitReporter,
    collect_files,
    create_entry,
    normalize_mode,
    open_file,
    open_parent,
)
from warrener.fs.remote_files import RemoteStore, install_download, iter_remote_links
from warrener.fs.remote_links import DOWNLOADS_DIR, RemoteLink, parse_remote_link
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.shared_files import MAX_SHARED_ENTRIES, wait_for_timestamps
from warrener.fs.site_layout import SiteLayout
from warrener.fs.source_copies import has_markers, is_source_copy
from warrener.fs.temporary_files import encode_placeholder, select_temporary
from warrener.fs.threads import acquire_in_thread, run_in_thread
from warrener.fs.tree_removal import generate_trash_name
from warrener.messages.cache import TemporaryOutputsRequest
from warrener.messages.dispatches import Dispatch
from warrener.sdk.encoding import VALUES_DIR
from warrener.storage.base import Storage, retry_while_unavailable
from warrener.storage.blob_cache import BlobCache
from warrener.storage.run_log import RunLog
from warrener.storage.run_state import FileVersion, LogRecord, Selection, StoredFile, describe_content, iter_parents

T = TypeVar("T")
_LINK_STORE = "storage"
_MAX_BASELINE_BYTES = 256 * 1024 * 1024
_LOCAL_NAME_PATTERN = re.compile(r"\.code$|\.warrener-|\.values/\.new-|(?:.*/)?__pycache__$")
"""The paths that every worker can create for itself."""


@contextmanager
def _translate_os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise TaskFailedError(
            FailureCause.ERROR, f"cannot use this worker's copy of the run's files: {error}"
        ) from error


class Checkout:
    """The files of a run as one attempt sees them.

    The asynchronous methods wait while the storage is unavailable, and raise `TaskFailedError` for other failures.

    Attributes:
        run_dir: The attempt's run directory.
        placeholder_dir: Its placeholders.
        files: What has been put into `run_dir`, by path.
        is_whole: Whether the attempt may read and change everything in the run directory.
        has_succeeded: Whether its job has succeeded, and has been committed.
    """

    def __init__(
        self, site: SiteLayout, dispatch: Dispatch, report_wait: WaitReporter, *,
        storage: Storage, log: RunLog, cache: BlobCache,
    ) -> None:  # fmt: skip
        self._site, self._dispatch, self._report_wait = site, dispatch, report_wait
        self._storage, self._log, self._cache = storage, log, cache
        self._digests = FileDigestStore(site.digests_dir, is_read_only=True)
        self.directory = site.checkouts_dir / dispatch.ref.file_name
        self.run_dir, self.placeholder_dir = self.directory / "files", self.directory / "deleted"
        self.files: dict[str, StoredFile] = {}
        self.is_whole = self.has_succeeded = False
        self._signatures: dict[str, str] = {}
        """The status that each path had when it was last known to equal its entry in `files`."""
        self._generation = ""
        self._is_saved = False
        self._viewer = (dispatch.n if dispatch.recreates is None else dispatch.recreates, dispatch.iteration)

    async def retry(self, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat a request for as long as the storage is unavailable.

        Once a job may have run, this also waits for valid credentials, because failing would discard its work.
        """
        with _translate_os_errors():
            return await retry_while_unavailable(request, self._report_wait, wait_for_access=self._is_saved)

    # Before the attempt's work

    async def start(self, *, create: bool = True) -> None:
        """Read the log, fence the task's earlier attempts, and remove stale outputs.

        Without `create`, it is an error if no task has used the run's directory, or if that was cleaned up.
        """
        dispatch = self._dispatch
        await self.retry(partial(self._log.refresh, create=create))
        if not self._log.generation:
            message = f"the run has no files in {self._storage.url}; if they were cleaned up, submit a new run"
            raise TaskFailedError(FailureCause.STAGE, message)
        self._generation = self._log.generation
        stale = self._log.state.list_new_stale(dispatch.stale_outputs)
        # The first cache attempt only computes a key, so it needs no fence.
        if stale or dispatch.attempt > 1 + min(dispatch.cache_attempts, 1):
            await self._append(replace(self.build_record("start"), stale=stale))
        await _run_on_disk(self.directory.parent.mkdir, 0o700, True, True)
        await _run_on_disk(partial(self.run_dir.mkdir, parents=True, exist_ok=True))

    @property
    def follows_commit(self) -> bool:
        """Whether the files that the task's previous attempt left have reached the storage."""
        previous = replace(self.build_record("commit"), attempt=self._dispatch.attempt - 1)
        return not self._log.state.refusals.get(previous.id, "missing")

    async def install_code(self, digest: str, extract: Callable[[Path], Awaitable[object]]) -> Collection[str]:
        """Make a code package part of the run's files, unless it already is, and return its paths."""
        if (record := self._log.state.code) is None or record.code != digest:
            await extract(directory := self.directory / "code")
            found = await _run_on_disk(self._describe_outputs, directory, ["*", ".*"])
            files = {name: file for name, file in found.items() if file.kind == "file"}
            await self._store(record := replace(self.build_record("code"), code=digest, changes=files), directory)
            await self._append(record)
        return record.changes.keys()

    async def add(self, patterns: Iterable[str], *, download: bool, is_writable: bool = False) -> None:
        """Add what `RunState.select` returns, as remote links unless `download` is set. Existing paths are kept."""
        await self._place(self._log.state.select(patterns, self._viewer), download=download, is_writable=is_writable)

    async def add_all(self, exclude: Collection[str], previous: Checkout | None, *, download: bool) -> None:
        """Add everything but some top-level paths to an empty checkout, reusing the files of a finished one."""
        self.is_whole, state = True, self._log.state
        files = state.select((name for name in state.list_children("") if name not in exclude), self._viewer).files
        if previous is not None:
            await _run_on_disk(self._take_over, previous, files)
        await self._place(Selection(files, {}), download=download, is_writable=True)

    def _take_over(self, previous: Checkout, wanted: Mapping[str, StoredFile]) -> None:
        try:
            found = _scan(previous.run_dir)
            previous.run_dir.rename(self.run_dir)
        except OSError:  # Site cleanup has removed it.
            return
        for name, stats in found.items():
            is_current = name in wanted and previous.files.get(name) == wanted[name]
            is_current = is_current and previous._signatures.get(name) == _get_signature(stats)
            if is_current and all(parent in self.files for parent in iter_parents(name)):
                self.files[name], self._signatures[name] = wanted[name], _get_signature(stats)
                continue
            with suppress(FileNotFoundError), open_parent(self.run_dir, name) as parent_fd:
                os.rename(PurePosixPath(name).name, previous.directory / generate_trash_name(), src_dir_fd=parent_fd)

    async def _place(self, selection: Selection, *, download: bool, is_writable: bool) -> None:
        new = {name: file for name, file in selection.files.items() if name not in self.files}
        if not new and not selection.deleted:
            return
        contents = {name for name, file in new.items() if download and file.kind == "file"}
        await _run_on_disk(self._create_entries, {name: new[name] for name in new.keys() - contents}, selection.deleted)
        await map_concurrently(lambda name: self._fetch(name, new[name], name, may_link=not is_writable), contents)
        await _run_on_disk(self._remember, new)

    def _create_entries(self, files: Mapping[str, StoredFile], deleted: Mapping[str, StoredFile]) -> None:
        for name, file in sorted(files.items()):
            if file.kind != "file":
                create_entry(self.run_dir, file.to_job_file(name))
                continue
            link = RemoteLink(_LINK_STORE, file.sha256, os.urandom(8).hex(), file.size_bytes, file.mode)
            create_entry(self.run_dir, JobFile(name, "link", link=str(link)))
            os.utime(self.run_dir / name, ns=(file.mtime_ns, file.mtime_ns), follow_symlinks=False)
        for name, file in sorted(deleted.items()):
            if file.kind != "file":
                create_entry(self.placeholder_dir, file.to_job_file(name))
                continue
            with open_parent(self.placeholder_dir, name, create=True) as parent_fd:
                write_atomically(parent_fd, PurePosixPath(name).name, encode_placeholder(file.to_job_file(name)))

    def _remember(self, files: Mapping[str, StoredFile]) -> None:
        self.files |= files
        self._signatures |= {name: _get_signature((self.run_dir / name).lstat()) for name in files}

    async def _fetch(self, name: str, file: StoredFile, to: str, *, may_link: bool) -> None:
        try:
            await self.retry(partial(self._cache.fetch, file, self.run_dir, to, may_link=may_link))
        except TaskFailedError as error:
            raise TaskFailedError(error.cause, f"cannot get the run's file {name}: {error}") from error

    async def download(self, patterns: Iterable[str]) -> None:
        """Replace the remote links at and below some paths with their files, which must not be modified."""

        async def replace_link(name: str) -> None:
            file = await _run_on_disk(self._describe, self.run_dir, name)
            await self._fetch(name, file, f"{DOWNLOADS_DIR}/{links[name].token}", may_link=True)
            await _run_on_disk(install_download, self.run_dir, name, links[name])

        links = await _run_on_disk(lambda: dict(iter_remote_links(self.run_dir, patterns)))
        await map_concurrently(replace_link, links)
        own = {
            name: self.files[name] for name, link in links.items() if link.store == _LINK_STORE and name in self.files
        }
        await _run_on_disk(self._remember, own)

    async def save(self) -> None:
        """Write what `resume` needs. Call this before starting work that can outlive the worker."""

        def write() -> None:
            content = json.dumps([self._generation, self.is_whole, self.files, self._signatures])
            with open_directory(self.directory) as dir_fd:
                write_atomically(dir_fd, "baseline", content.encode())

        await _run_on_disk(write)
        self._is_saved = True

    async def resume(self) -> None:
        """Continue with the directory that an earlier worker process has saved, instead of calling `start`."""
        try:
            content = await run_in_thread(read_regular_file, self.directory / "baseline", _MAX_BASELINE_BYTES)
            self._generation, self.is_whole, files, self._signatures = json.loads(content)
            self.files = {name: StoredFile(*file) for name, file in files.items()}
        except (OSError, ValueError, TypeError, AttributeError) as error:
            message = f"the worker has lost its copy of the run's files while the job ran ({error})"
            raise TaskFailedError(FailureCause.LOST, message) from error
        self._is_saved = True

    # After the attempt's work

    def build_record(self, kind: Literal["start", "code", "commit", "delete", "recreate"]) -> LogRecord:
        """Return a record of this attempt that changes no files."""
        dispatch = self._dispatch
        return LogRecord(kind, dispatch.n, dispatch.attempt, dispatch.iteration, dispatch.first_attempt)

    async def commit_job(self, outputs: Sequence[str] | None, shared: Sequence[str]) -> LogRecord:
        """Store what a job has produced, and return the record.

        Args:
            outputs: The outputs that it has moved into `run_dir`, or `None` if it has failed.
            shared: The top-level directories that it may have changed besides, if the checkout is not whole.
        """
        changes, signatures = await _run_on_disk(self._find_changes, None if self.is_whole else shared)
        files = None if outputs is None else await _run_on_disk(self._describe_outputs, self.run_dir, outputs)
        expected = {name: describe_content(self.files[name]) for name in changes if name in self.files}
        record = replace(
            self.build_record("commit"), outputs=files, names=outputs or (), changes=changes, expected=expected
        )
        await self._commit(record)
        self.files |= {name: file for name, file in changes.items() if file}
        self._signatures |= signatures
        self.has_succeeded = outputs is not None
        return record

    async def commit_staged(self) -> None:
        """Store the files that a stage task has written, as its outputs."""
        changes, _ = await _run_on_disk(self._find_changes, None)
        values = {name: file for name, file in changes.items() if name.partition("/")[0] == VALUES_DIR}
        others = {parent for name in changes for parent in iter_parents(name)} | values.keys()
        others |= {
            name for name, old in self.files.items() if describe_content(old) == describe_content(changes.get(name))
        }
        outputs = {name: file for name, file in changes.items() if file and name not in others}
        await self._commit(replace(self.build_record("commit"), outputs=outputs, changes=values))

    async def commit_cached(self, cached: LogRecord, temporary: Sequence[JobFile]) -> bool:
        """Give this task the files of a record without transferring them. Return whether the `temporary` ones exist.

        Raises:
            TaskFailedError: If one of the other files is no longer stored.
        """
        record = replace(
            self.build_record("commit"), outputs=cached.outputs, names=cached.names, changes=cached.changes
        )
        await self._add_references(record)
        is_complete = await self.retry(partial(check_cached, self._storage, record, temporary))
        await self._append(record if is_complete else replace(record, temporary=[file.name for file in temporary]))
        return is_complete

    async def _commit(self, record: LogRecord) -> None:
        if self._log.generation != self._generation:  # This worker process has not read the log yet.
            await self.retry(self._log.refresh)
        if record.outputs is None or record.outputs or record.changes or self._log.state.list_outputs(record.n):
            await self._store(record, self.run_dir)
            await self._append(record)

    async def _append(self, record: LogRecord) -> None:
        await self.retry(partial(self._log.append, record, self._generation))

    async def _add_references(self, record: LogRecord) -> None:
        # The names differ, because deleting a temporary output must not release a value with the same content.
        for suffix, files in (("", record.outputs or {}), ("-shared", record.changes)):
            digests = {file.sha256 for file in files.values() if file and file.sha256}
            await self.retry(
                partial(self._storage.add_references, f"{self._dispatch.run}-{record.id}{suffix}", digests)
            )

    async def _store(self, record: LogRecord, directory: Path) -> None:
        """Upload the files of a record that the storage does not have."""

        async def store(name: str) -> None:
            if not await self._storage.has_blob(files[name].sha256):
                async with acquire_in_thread(partial(open_file, directory, name), BufferedReader.close) as opened:
                    await self._storage.upload(opened.fileno(), files[name].sha256)

        files = _list_contents(record)
        await self._add_references(record)
        distinct = {file.sha256: name for name, file in files.items()}.values()
        await map_concurrently(lambda name: self.retry(partial(store, name)), distinct, limit=4)
        # Jobs do not flush the other files, so they could be damaged by a power failure.
        durable = [name for name in files if name not in record.changes or name.startswith(f"{VALUES_DIR}/")]
        for name in durable if record.kind == "commit" else ():
            await run_in_thread(self._cache.add, files[name], directory, name)

    def _find_changes(self, tops: Sequence[str] | None) -> tuple[dict[str, StoredFile | None], dict[str, str]]:
        """Return what differs from `files` in some or all top-level paths, and the status of the changed paths."""
        found, is_marked = _scan(self.run_dir, tops), has_markers(self.run_dir)
        signatures = {
            name: signature
            for name, stats in found.items()
            if (signature := _get_signature(stats)) != self._signatures.get(name)
            and not _LOCAL_NAME_PATTERN.match(name)
            and not (is_marked and is_source_copy(self.run_dir, name))
        }
        if self.is_whole:  # The next attempt may take these files over.
            wait_for_timestamps(self.run_dir, signatures)
        gone = (
            name
            for name in self.files.keys() - found.keys()
            if not any(map(_LOCAL_NAME_PATTERN.match, iter_parents(name)))
        )
        changes: dict[str, StoredFile | None] = {}
        for name in (*signatures, *gone):
            top = name.partition("/")[0]
            if (tops is None or top in tops) and not (top == VALUES_DIR and name in self.files):
                file = self._describe(self.run_dir, name) if name in found else None
                if file != self.files.get(name):
                    changes[name] = file
        return changes, {name: signatures[name] for name in signatures.keys() & changes.keys()}

    def _describe_outputs(self, directory: Path, names: Sequence[str]) -> dict[str, StoredFile]:
        return {name: self._describe(directory, name) for name in collect_files(directory, names)}

    def _describe(self, directory: Path, name: str) -> StoredFile:
        stats = (path := directory / name).lstat()
        if stat.S_ISDIR(stats.st_mode):
            return StoredFile("directory", normalize_mode(stats))
        if not stat.S_ISLNK(stats.st_mode):
            with open_file(directory, name) as opened:
                digest = self._digests.get_digest(opened)
            return StoredFile("file", normalize_mode(stats), stats.st_size, digest, mtime_ns=stats.st_mtime_ns)
        if (link := parse_remote_link(target := os.readlink(path))) is not None:  # noqa: PTH115 - keeps the exact text
            self._check_link(name, link, stats.st_ino)
            return StoredFile("file", link.mode, link.size_bytes, link.sha256, mtime_ns=stats.st_mtime_ns)
        for root in (directory.absolute(), directory.resolve()):  # The next attempt's run directory has another path.
            if Path(target).is_relative_to(root):
                target = os.path.relpath(target, (root / name).parent)
        return StoredFile("link", 0, link=target)

    def _check_link(self, name: str, link: RemoteLink, inode: int) -> None:
        """Reject a remote link that a job has made up. All projects share the blobs, so it could obtain any of them."""
        if (
            (name in self.files and self.files[name].sha256 == link.sha256)
            or RemoteStore(self._site, link.store).has_created(link, inode)
            or any(file.sha256 == link.sha256 for file in self.files.values())
        ):
            return
        message = f"{name} is a link to a stored file that the job was not given; make the job write the file itself"
        raise TaskFailedError(FailureCause.REJECTED, message)

    # Temporary outputs

    async def handle_temporary(self, request: TemporaryOutputsRequest) -> bool:
        """Delete or check the temporary outputs of another task, and return whether they exist afterwards."""
        state = self._log.state
        outputs = [(name, version) for name, version in state.list_outputs(request.n) if version.file]
        owners = {v.owner.id: v.owner for _, v in outputs if v.owner and v.owner.attempt <= request.attempt}
        tops = {name for owner in owners.values() for name in select_temporary(owner.names, request.paths)}
        temporary = {name: version for name, version in outputs if not tops.isdisjoint((name, *iter_parents(name)))}
        if request.delete and temporary:
            links = [name for name, v in outputs if name not in temporary and v.file and v.file.link]
            if targets := state.select(links).files.keys() & temporary.keys():
                message = f"the temporary output {min(targets)} is kept, because another output is a link to it"
                raise TaskFailedError(FailureCause.ERROR, f"{message}; replace the link with a copy")
            # An output that another task has changed, or has written into, is kept.
            below = ([*state.select([top]).files.keys() - iter_parents(top)] for top in tops)
            names = [
                n for group in below if all(state.get_version(n) is temporary.get(n) for n in group) for n in group
            ]
            await self._append(
                replace(self.build_record("delete"), temporary=names, producer=(request.n, request.attempt))
            )
            await self._release_deleted([version for _, version in outputs])
        return not any(v.is_deleted and v is state.get_version(name) for name, v in temporary.items())

    async def _release_deleted(self, versions: Sequence[FileVersion]) -> None:
        unused = {(v.holder, v.file.sha256) for v in versions if v.file and v.file.sha256}
        unused -= {(v.holder, v.file.sha256) for v in versions if v.file and not v.is_deleted}
        for holder in {holder for holder, _ in unused}:
            digests = [digest for other, digest in unused if other == holder]
            await self.retry(partial(self._storage.release, f"{self._dispatch.run}-{holder}", digests))

    async def put_back(self, directory: Path, patterns: Sequence[str]) -> bool:
        """Store the temporary outputs that this job has recreated in a directory, if they equal the deleted ones."""

        def summarize(files: Mapping[str, StoredFile]) -> dict[str, tuple[str, int]]:
            return {name: (describe_content(file), file.mode & 0o100) for name, file in files.items()}

        n = self._viewer[0]
        await self.retry(self._log.refresh)
        versions = dict(self._log.state.list_outputs(n))
        expected = {name: file for name in select_temporary(versions, patterns) if (file := versions[name].file)}
        found = await _run_on_disk(self._describe_outputs, directory, patterns)
        if not expected or summarize(found) != summarize(expected):
            return False
        attempt = max(version.owner.attempt for version in versions.values() if version.owner)
        record = replace(self.build_record("recreate"), temporary=[*found], producer=(n, attempt))
        await self._store(replace(record, outputs=found), directory)
        await self._append(record)
        return True


async def check_cached(storage: Storage, record: LogRecord, temporary: Sequence[JobFile]) -> bool:
    """Return whether a record's `temporary` files are still stored. Raise `TaskFailedError` if another one is not."""
    files = _list_contents(record)
    found = await map_concurrently(storage.has_blob, (file.sha256 for file in files.values()))
    missing = {name for name, exists in zip(files, found, strict=True) if not exists}
    if lost := missing - {file.name for file in temporary}:
        raise TaskFailedError(FailureCause.ERROR, f"its cached output {min(lost)} was deleted")
    return not missing


def _list_contents(record: LogRecord) -> dict[str, StoredFile]:
    return {name: file for name, file in {**record.changes, **(record.outputs or {})}.items() if file and file.sha256}


async def _run_on_disk(function: Callable[..., T], *args: object) -> T:
    with _translate_os_errors():
        return await run_in_thread(function, *args)


def _scan(run_dir: Path, tops: Sequence[str] | None = None) -> dict[str, os.stat_result]:
    """Return the status of the files, directories and symlinks in some or all top-level paths, parents first."""
    found, pending = dict[str, os.stat_result](), [""]
    for prefix in pending:
        with open_parent(run_dir, f"{prefix}*") as dir_fd, os.scandir(dir_fd) as entries:
            for entry in (entry for entry in entries if prefix or tops is None or entry.name in tops):
                name, stats = prefix + entry.name, entry.stat(follow_symlinks=False)
                if stat.S_IFMT(stats.st_mode) in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
                    found[name] = stats
                if stat.S_ISDIR(stats.st_mode) and not _LOCAL_NAME_PATTERN.match(name):
                    pending.append(f"{name}/")
        if len(found) > 10 * MAX_SHARED_ENTRIES:
            raise OSError(
                f"there are more than {10 * MAX_SHARED_ENTRIES:,} files; declare the job's inputs and outputs"
            )
    return found


def _get_signature(stats: os.stat_result) -> str:
    """Return a text that changes with a file. The change time also moves when another checkout links to the file."""
    if stat.S_ISDIR(stats.st_mode):
        return str(stats.st_mode)
    changed_ns = stats.st_ctime_ns if stats.st_nlink == 1 else 0
    return f"{stats.st_mode} {stats.st_ino} {stats.st_size} {stats.st_mtime_ns} {changed_ns}"

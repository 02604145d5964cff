"""The entry point through which a worker or a gateway uses the runs in storage."""

from __future__ import annotations

import asyncio
import posixpath
from base64 import b64encode
from collections import defaultdict
from contextlib import suppress
from weakref import WeakValueDictionary

from cachetools import LRUCache

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import JobFile, WaitReporter
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.fs.tree_removal import empty_trash, move_to_trash
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.dispatches import Dispatch
from warrener.messages.run_files import PAGE_BYTES, PAGE_ENTRIES, RunFilePage, build_directory_entry
from warrener.storage.base import Storage
from warrener.storage.blob_cache import BlobCache
from warrener.storage.checkout import Checkout, check_cached
from warrener.storage.run_log import RunLog
from warrener.storage.run_state import LogRecord, RunState, decode_records, encode_records

_DEFAULT_CACHE_BYTES = 10 * 10**9
_MAX_REMEMBERED_RUNS = 500
_REUSE_PERIOD_S = 60.0
"""How long the copy of a whole run directory waits for the run's next job."""
_FINISHED_MARKER = "finished"


class StoredRuns(AsyncCloseable):
    """The logs that one process has read, and the checkouts of its attempts. It closes the `storage`."""

    def __init__(self, storage: Storage, site: SiteLayout, cache_bytes: int | None = None) -> None:
        self.storage, self._site = storage, site
        self._cache = BlobCache(storage, site.blobs_dir, _DEFAULT_CACHE_BYTES if cache_bytes is None else cache_bytes)
        self._logs = WeakValueDictionary[RunId, RunLog]()
        self._recent_logs = LRUCache[RunId, RunLog](_MAX_REMEMBERED_RUNS)
        self.checkouts: dict[AttemptRef, Checkout] = {}
        self._reusable = defaultdict[RunId, dict[Checkout, asyncio.Event]](dict)
        self._removals: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        for waiting in self._reusable.values():
            for is_done in waiting.values():
                is_done.set()
        await asyncio.gather(*self._removals)
        await self.storage.close()

    def _get_log(self, run: RunId) -> RunLog:
        self._logs[run] = self._recent_logs[run] = log = self._logs.get(run) or RunLog(self.storage, run)
        return log

    def create_checkout(self, dispatch: Dispatch, report_wait: WaitReporter) -> Checkout:
        """Add an attempt to `checkouts` until `remove_checkout` is called. This does not touch the disk."""
        log = self._get_log(dispatch.run)
        checkout = Checkout(self._site, dispatch, report_wait, storage=self.storage, log=log, cache=self._cache)
        self.checkouts[dispatch.ref] = checkout
        return checkout

    async def start_checkout(self, dispatch: Dispatch, report_wait: WaitReporter, *, create: bool = True) -> Checkout:
        """Return an empty checkout on which `Checkout.start` has been called."""
        await run_in_thread(self._remove_files, dispatch.ref)  # A killed worker may have begun the same attempt.
        await (checkout := self.create_checkout(dispatch, report_wait)).start(create=create)
        return checkout

    async def add_all(self, ref: AttemptRef, exclude: tuple[str, ...], *, download: bool) -> None:
        """Call `Checkout.add_all`, so that only what has changed since an earlier job of the run is copied."""
        waiting = self._reusable.get(ref.run)
        previous, is_done = waiting.popitem() if waiting else (None, asyncio.Event())
        try:
            await self.checkouts[ref].add_all(exclude, previous, download=download)
        finally:
            is_done.set()

    async def remove_checkout(self, ref: AttemptRef) -> None:
        """Delete the directory of an attempt, if it has one, now or when the next job has had a chance to reuse it."""
        checkout = self.checkouts.pop(ref, None)
        if checkout is None or not (checkout.has_succeeded and checkout.is_whole and checkout.files):
            await run_in_thread(self._remove_files, ref)
            return
        with suppress(OSError):
            await run_in_thread((checkout.directory / _FINISHED_MARKER).mkdir)
        self._reusable[ref.run][checkout] = is_done = asyncio.Event()
        self._removals.add(task := asyncio.create_task(self._remove_later(ref, checkout, is_done)))
        task.add_done_callback(self._removals.discard)

    def remove_finished(self) -> None:
        """Discard the checkouts that are kept only for reuse, which a killed worker leaves behind. This blocks.

        They are moved to the trash, which the end of the next attempt empties.
        """
        for marker in self._site.checkouts_dir.glob(f"[!.]*/{_FINISHED_MARKER}"):
            with suppress(OSError):
                move_to_trash(self._site.checkouts_dir, marker.parent.name)

    async def _remove_later(self, ref: AttemptRef, checkout: Checkout, is_done: asyncio.Event) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(is_done.wait(), _REUSE_PERIOD_S)
        is_taken = self._reusable[ref.run].pop(checkout, None) is None
        if not self._reusable[ref.run]:
            del self._reusable[ref.run]
        if is_taken:
            await is_done.wait()
        await run_in_thread(self._remove_files, ref)

    def _remove_files(self, ref: AttemptRef) -> None:
        with suppress(OSError):  # The periodic site cleanup removes anything that is left.
            AttemptWorkDirectory(self._site.work_dir, ref).forget_outputs()
            if move_to_trash(self._site.checkouts_dir, ref.file_name):
                empty_trash(self._site.checkouts_dir, lambda: None)

    async def save_cached(self, ref: AttemptRef, record: LogRecord) -> None:
        """Store the files of a cacheable attempt outside the log, so that a hit need not read the log of its run."""
        await self.storage.create(ref.run, f"cached/{ref.n}-{ref.attempt}", encode_records([record]))

    async def load_cached(self, ref: AttemptRef) -> LogRecord:
        """Return what `save_cached` has stored. Raise `TaskFailedError` if it is missing or damaged."""
        content = await self.storage.read(ref.run, f"cached/{ref.n}-{ref.attempt}")
        try:
            (record,) = decode_records(content or b"")
        except ValueError as error:
            message = f"its cached outputs in run {ref.run} were deleted, or are not in {self.storage.url}"
            raise TaskFailedError(FailureCause.ERROR, message) from error
        return record

    async def check_cached(self, ref: AttemptRef, temporary: list[JobFile]) -> bool:
        """Return whether a hit would include its `temporary` outputs. Raise `TaskFailedError` if it would fail."""
        return await check_cached(self.storage, await self.load_cached(ref), temporary)

    async def read_page(self, run: RunId, path: str, start: int) -> RunFilePage | None:
        """Return what `read_run_file` would, or `None` if the run is not in storage. Raises `TaskFailedError`."""
        await (log := self._get_log(run)).refresh()
        if not log.generation:
            return None
        path = path and posixpath.normpath(path)
        file = log.state.get_file(path)
        if not path or (file is not None and file.kind == "directory"):
            return _list_directory(log.state, path, start)
        if file is None or file.kind == "link":
            return RunFilePage(error="No such file or directory" if file is None else "it is a symbolic link")
        end = min(start + PAGE_BYTES, file.size_bytes)
        return RunFilePage(
            content=b64encode(await self.storage.read_range(file.sha256, start, end)).decode(),
            size_bytes=file.size_bytes,
            version=file.sha256,
            next=end if end < file.size_bytes else None,
        )


def _list_directory(state: RunState, path: str, start: int) -> RunFilePage:
    names, end = state.list_children(path), start + PAGE_ENTRIES
    entries = [
        build_directory_entry(posixpath.basename(name), "other" if file.kind == "link" else file.kind, file.size_bytes)
        for name in names[start:end]
        if (file := state.get_file(name))
    ]
    return RunFilePage(entries=entries, version=str(len(names)), next=end if end < len(names) else None)

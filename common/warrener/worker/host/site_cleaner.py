"""Periodic site cleanup: from time to time, one worker removes the directories that no run needs any more.

Only the database knows which runs have finished, so the worker queries the schedulers. If none responds, nothing is
removed.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import threading
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any, TypeVar

import structlog

from warrener.core.errors import UnavailableError
from warrener.core.ids import RunId, WorkerName, new_token
from warrener.fs.cleanup_policy import Cleaner, CleanerFactory, SelectedRemoval, get_default_retention, select_removals
from warrener.fs.safe_io import close_on_fork, get_filesystem_time_s, try_lock
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.maintenance.site_cleanup import CleanupStoppedError, LocalSiteCleaner
from warrener.messages.control import RunCompletionRequest, RunCompletionResponse, RunCompletionStatus

T = TypeVar("T")
_MAX_INTERVAL_S = 3600.0
_REMOTE_TIMEOUT_S = 86_400.0
"""The timeout for cleaning a remote host, whose disk may hang."""
_MIN_INTERVAL_S = 60.0
_REPLY_TIMEOUT_S = 10.0
_POLL_INTERVAL_S = 0.2
_FILES_PER_PAUSE = 200
_PAUSE_S = 0.005

log = structlog.get_logger("warrener.worker")


class PeriodicSiteCleaner:
    """Cleans a worker's site at regular intervals. Only one worker at a site does so at a time.

    `send_request` asks the schedulers about runs, and returns their verified response.
    `get_retention` returns the current value of `WARRENER_RUN_DIR_RETENTION`.
    """

    def __init__(
        self,
        site: SiteLayout,
        worker: WorkerName,
        *,
        send_request: Callable[[RunCompletionRequest], Awaitable[RunCompletionResponse]],
        rng: Random,
        get_retention: Callable[[], timedelta | None],
    ) -> None:
        self._site, self._worker, self._send_request = site, worker, send_request
        self._rng, self._get_retention = rng, get_retention

    @property
    def _retention_s(self) -> float | None:
        retention = self._get_retention()
        return None if retention is None else retention.total_seconds()

    @property
    def _interval_s(self) -> float:
        if self._retention_s is None:
            return _MAX_INTERVAL_S
        return min(_MAX_INTERVAL_S, max(_MIN_INTERVAL_S, self._retention_s / 24))

    async def run(self, open_remote: CleanerFactory | None = None) -> None:
        """Clean this site, or the remote one whose cleaner `open_remote` opens, until cancelled.

        Errors are logged, and the cleanup is tried again after the next interval.
        """
        while True:
            await asyncio.sleep(self._interval_s * self._rng.uniform(0.5, 1))
            try:
                await (self.clean() if open_remote is None else self.clean_remote(open_remote))
            except Exception as error:  # noqa: BLE001 - a remote host can return anything
                where = str(self._site.root) if open_remote is None else "remote target or storage"
                log.warning("site cleanup failed, retrying at the next interval", site=where, reason=str(error))

    async def clean(self) -> list[SelectedRemoval]:
        """Remove unneeded directories, unless another worker is doing so or has just done so.

        Raises:
            OSError: If the site cannot be accessed.
            UnavailableError: If no scheduler responds.
        """

        def clean_with_lock(thread: _CleanupThread) -> list[SelectedRemoval]:
            with _try_cleanup_lock(self._site.root, self._interval_s / 2) as acquired:
                if not acquired:
                    return []
                return self._clean(LocalSiteCleaner(self._site, self._build_run_lookup(thread), on_file=thread.step))

        return await _CleanupThread().run(clean_with_lock)

    async def clean_remote(self, open_cleaner: CleanerFactory) -> list[SelectedRemoval]:
        """Remove unneeded directories from the remote job host.

        Raises:
            OSError: If the remote site cannot be accessed.
            UnavailableError: If the host or the schedulers do not respond.
        """
        thread = _CleanupThread()
        async with open_cleaner(self._build_run_lookup(thread), thread.wait) as cleaner:
            if cleaner is None:
                return []
            return await asyncio.wait_for(thread.run(lambda _: self._clean(cleaner)), _REMOTE_TIMEOUT_S)

    def _clean(self, cleaner: Cleaner) -> list[SelectedRemoval]:
        try:
            policy = get_default_retention(self._retention_s, cleaner.get_disk_bytes())
            if policy.free_bytes is not None and cleaner.get_free_bytes() >= policy.free_bytes:
                return []
            found = cleaner.scan(policy)
            if cleaner.has_only_unknown_runs:
                log.warning("none of the runs at this site are in the database, no run directories removed")
            done = cleaner.remove(select_removals(found, policy, cleaner.get_free_bytes()))
        except CleanupStoppedError:
            return []
        for removal in done.removed:
            log.info(
                "removed an unused directory",
                item=f"{removal.candidate.kind} {removal.candidate.name}",
                reason=removal.reason,
                size_bytes=removal.candidate.size_bytes,
            )
        for error in done.errors:
            log.warning("cannot remove a directory at the site", error=error)
        return done.removed

    def _build_run_lookup(
        self, thread: _CleanupThread
    ) -> Callable[[Collection[RunId]], Mapping[RunId, RunCompletionStatus]]:
        return lambda runs: thread.wait(self._request_run_completions(runs))

    async def _request_run_completions(self, runs: Collection[RunId]) -> Mapping[RunId, RunCompletionStatus]:
        """Query the schedulers for the runs that have finished. Raises `UnavailableError` if none responds."""
        request = RunCompletionRequest(worker=self._worker, runs=list(runs), token=new_token(self._rng))
        try:
            async with asyncio.timeout(_REPLY_TIMEOUT_S):
                response = await self._send_request(request)
        except TimeoutError:
            raise UnavailableError(
                "no scheduler responded with the list of finished runs, so no directories were removed"
            ) from None
        return {completion.run: completion for completion in response.completions}


class _CleanupThread:
    """Runs a cleanup in a thread. It pauses between files, and raises `CleanupStoppedError` on shutdown."""

    def __init__(self) -> None:
        self._loop, self._stop, self._files = asyncio.get_running_loop(), threading.Event(), 0

    async def run(self, work: Callable[[_CleanupThread], T]) -> T:
        working = asyncio.create_task(run_in_thread(work, self))
        try:
            return await asyncio.shield(working)
        except asyncio.CancelledError:
            self._stop.set()
            await asyncio.wait([working])
            raise

    def wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the worker's loop, and wait for its result in the cleanup thread."""
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        while True:
            try:
                return future.result(_POLL_INTERVAL_S)
            except concurrent.futures.TimeoutError:
                if future.done():
                    raise
                if self._stop.is_set():
                    future.cancel()
                    raise CleanupStoppedError from None

    def step(self) -> None:
        self._files += 1
        if self._files % _FILES_PER_PAUSE == 0 and self._stop.wait(_PAUSE_S):
            raise CleanupStoppedError


@contextmanager
def _try_cleanup_lock(root: Path, min_interval_s: float) -> Iterator[bool]:
    """Yield whether this worker may clean the site: no other worker is doing so, or did within `min_interval_s`."""
    opened = os.open(root / "cleaning.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    with close_on_fork(opened) as lock:
        if not try_lock(lock):
            yield False
            return
        last = os.fstat(lock)
        if last.st_size and get_filesystem_time_s(root) - last.st_mtime < min_interval_s:
            yield False
            return
        yield True
        os.pwrite(lock, b"\n", 0)

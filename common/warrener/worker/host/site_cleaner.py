"""Workers keep their site clean: now and then one of them removes folders that no run needs any more.

The store alone knows which runs are over, so schedulers are asked. Without an answer, no folder is removed.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import fcntl
import os
import threading
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping
from contextlib import closing, contextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, TypeVar

import structlog

from warrener.broker.base import Broker, Delivery
from warrener.core.errors import Forged, InvalidMessage, Unavailable
from warrener.core.ids import RunId, WorkerName, new_token
from warrener.fs.safe_io import disk_time_s, owned
from warrener.fs.site import Site
from warrener.fs.threads import in_thread
from warrener.maintenance.site_cleanup import Cleaning, Going, Stopped, keeping_of, what_goes
from warrener.messages.base import decode
from warrener.messages.control import AskEnds, Ends, RunEnd
from warrener.messages.signing import HEADER, OrderVerifier
from warrener.runtime.messaging import first_answer

if TYPE_CHECKING:
    from warrener.maintenance.remote_cleanup import FarCleaning
    from warrener.targets.remote.channel import Connect

T = TypeVar("T")
_SELDOM_S = 3600.0
_FAR_S = 86_400.0
"""How long another host may take for its cleaning; its disk may hang."""
_OFTEN_S = 60.0
_ANSWER_S = 10.0
_LOOK_S = 0.2
_FILES_AT_ONCE = 200
_REST_S = 0.005

log = structlog.get_logger("warrener.worker")


class Housekeeper:
    """Cleans the site of a worker; one of several workers at a time. `keep` returns WARRENER_KEEP_FOLDERS."""

    def __init__(
        self,
        site: Site,
        worker: WorkerName,
        *,
        broker: Broker,
        verifier: OrderVerifier,
        rng: Random,
        keep: Callable[[], timedelta | None],
    ) -> None:
        self._site, self._worker, self._broker, self._verifier = site, worker, broker, verifier
        self._rng, self._keep = rng, keep

    @property
    def _keep_s(self) -> float | None:
        keep = self._keep()
        return None if keep is None else keep.total_seconds()

    @property
    def _every_s(self) -> float:
        return _SELDOM_S if self._keep_s is None else min(_SELDOM_S, max(_OFTEN_S, self._keep_s / 24))

    async def run(self, elsewhere: Connect | None = None) -> None:
        """Clean for ever: this site, or the one behind a channel. Errors are logged, and it is tried again."""
        while True:
            await asyncio.sleep(self._every_s * self._rng.uniform(0.5, 1))
            try:
                await (self.clean() if elsewhere is None else self.clean_elsewhere(elsewhere))
            except Exception as error:  # noqa: BLE001 - another host may answer anything
                where = str(self._site.root) if elsewhere is None else "the host of the jobs"
                log.warning("the site is not cleaned this time", site=where, reason=str(error))

    async def clean(self) -> list[Going]:
        """Remove unneeded folders, unless another worker does so, or just did. Raises OSError, or Unavailable."""

        def in_turn(pace: _Pace) -> list[Going]:
            with _turn(self._site.root, self._every_s / 2) as ours:
                return self._clean(Cleaning(self._site, self._asking(pace), step=pace.step)) if ours else []

        return await _Pace().run(in_turn)

    async def clean_elsewhere(self, connect: Connect) -> list[Going]:
        """Remove unneeded folders from the host of the jobs. Raises OSError, or Unavailable."""
        from warrener.maintenance.remote_cleanup import FarCleaning  # other workers start sooner without it

        with closing(await connect()) as channel:
            cleaning = _Pace().run(lambda pace: self._clean(FarCleaning(channel, self._asking(pace), pace.wait)))
            return await asyncio.wait_for(cleaning, _FAR_S)

    def _clean(self, cleaning: Cleaning | FarCleaning) -> list[Going]:
        try:
            keeping = keeping_of(self._keep_s, cleaning.disk_bytes())
            if keeping.free_bytes is not None and cleaning.free_bytes() >= keeping.free_bytes:
                return []
            found = cleaning.look(keeping)
            if cleaning.is_doubtful:
                log.warning("the store knows none of the runs at this site, so no folder is removed")
            done = cleaning.remove(what_goes(found, keeping, cleaning.free_bytes()))
        except Stopped:
            return []
        for one in done.gone:
            log.info(
                "removed a folder that no run needs", what=f"{one.found.what} {one.found.name}", why=one.why,
                size_bytes=one.found.size_bytes,
            )  # fmt: skip
        for trouble in done.trouble:
            log.warning("a folder at the site cannot be removed", what=trouble)
        return done.gone

    def _asking(self, pace: _Pace) -> Callable[[Collection[RunId]], Mapping[RunId, RunEnd]]:
        return lambda runs: pace.wait(self._ask(runs))

    async def _ask(self, runs: Collection[RunId]) -> Mapping[RunId, RunEnd]:
        """Ask the schedulers which runs are over; raises Unavailable without an answer."""
        question = AskEnds(runs=list(runs), token=new_token(self._rng))
        read = partial(self._believed, question.token)
        try:
            ends = await first_answer(self._broker, self._worker, "ends", question, read, within_s=_ANSWER_S)
        except TimeoutError:
            raise Unavailable("no scheduler says which runs are over, so no folder is removed") from None
        return {end.run: end for end in ends}

    def _believed(self, token: str, answer: Delivery) -> list[RunEnd] | None:
        """Return an answer if a scheduler gave it to this question; any program may write to the broker."""
        try:
            self._verifier.check(answer.body, answer.headers.get(HEADER, ""))
            told = decode(answer.kind, answer.body, Ends)
        except (Forged, InvalidMessage) as error:
            log.debug("ignored an answer that is not a scheduler's", reason=str(error))
            return None
        return told.ends if told.token == token else None


class _Pace:
    """The thread of a cleaning: it leaves time to others between files, and raises Stopped when the worker ends."""

    def __init__(self) -> None:
        self._loop, self._stop, self._files = asyncio.get_running_loop(), threading.Event(), 0

    async def run(self, work: Callable[[_Pace], T]) -> T:
        working = asyncio.create_task(in_thread(work, self))
        try:
            return await asyncio.shield(working)
        except asyncio.CancelledError:
            self._stop.set()
            await asyncio.wait([working])
            raise

    def wait(self, question: Coroutine[Any, Any, T]) -> T:
        """Wait in the thread for an answer from the worker's loop."""
        asking = asyncio.run_coroutine_threadsafe(question, self._loop)
        while True:
            try:
                return asking.result(_LOOK_S)
            except concurrent.futures.TimeoutError:
                if asking.done():
                    raise
                if self._stop.is_set():
                    asking.cancel()
                    raise Stopped from None

    def step(self) -> None:
        self._files += 1
        if self._files % _FILES_AT_ONCE == 0 and self._stop.wait(_REST_S):
            raise Stopped


@contextmanager
def _turn(root: Path, rest_s: float) -> Iterator[bool]:
    """Tell whether it is this worker's turn: no other worker cleans the site, or has done so within this time."""
    opened = os.open(root / "cleaning.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    with owned(opened) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            yield False
            return
        last = os.fstat(lock)
        if last.st_size and disk_time_s(root) - last.st_mtime < rest_s:
            yield False
            return
        yield True
        os.pwrite(lock, b"\n", 0)

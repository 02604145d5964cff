"""The attempts in a worker's hands: how each begins, runs, is stopped, and ends.

Two ways lead in. A *claimed* order takes its slots, asks its owner, and runs once the grant is there, if enough of the
lease is left. A *direct* call runs at once. If it still runs after a second, its worker asks for a lease, and the grant
makes it a claimed one. Light calls come by the thousand, so none of them has a task of its own here (`Light`).

Two ways lead out: a report (into the spool when claimed, in the next batch when direct), or nothing, if the attempt
belongs to another worker.

Threads that go on after their attempt was stopped. Until they end, no other attempt of their task begins here.

The attempts that a worker began of late: an order that comes twice is carried out once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

import structlog

from warrener.core.ids import AttemptRef, TaskRef
from warrener.core.kinds import Kind
from warrener.messages.dispatches import Order, Refusal, Stop
from warrener.runtime.crash_points import crash_point
from warrener.worker import results
from warrener.worker.attempt_runner import Running, unheard
from warrener.worker.executor import Assignment, Outliving, Performer
from warrener.worker.instance import Life
from warrener.worker.models import WaitingOrder, Work, finish, give_back
from warrener.worker.persistence.journal import InHand
from warrener.worker.protocol.claims import Granted, OpenClaims
from warrener.worker.protocol.leases import Leases
from warrener.worker.protocol.log_sender import Printer
from warrener.worker.protocol.reports import DirectReports, SpooledReports, forget
from warrener.worker.slots import Slots, is_direct

MOST = 50_000
LONG_S = 600.0
"""How long an attempt is remembered. An order comes again soon, after a connection broke, or never."""


class Begun:
    """Remembers attempts in two halves; the older one goes when the younger one is full, or ten minutes old."""

    def __init__(self) -> None:
        self._new: set[AttemptRef] = set()
        self._old: set[AttemptRef] = set()
        self._since_s = 0.0

    def add(self, ref: AttemptRef, now_s: float) -> None:
        if len(self._new) >= MOST or now_s - self._since_s >= LONG_S:
            self._old, self._new, self._since_s = self._new, set(), now_s
        self._new.add(ref)

    def __contains__(self, ref: AttemptRef) -> bool:
        return ref in self._new or ref in self._old


class RunningOn:
    """The tasks with a thread that goes on, and the orders that are held back for them."""

    def __init__(self) -> None:
        self._held_back: dict[TaskRef, list[WaitingOrder]] = {}

    def add(self, task: TaskRef, thread: Future[Any], ended: Callable[[], None]) -> None:
        """Have `ended` called on this loop when the thread has ended."""
        loop = asyncio.get_running_loop()
        self._held_back.setdefault(task, [])

        def tell(_: Future[Any]) -> None:
            with suppress(RuntimeError):  # the loop is closed: the worker is no more
                loop.call_soon_threadsafe(ended)

        thread.add_done_callback(tell)

    def hold_back(self, item: WaitingOrder) -> bool:
        """Hold an order back if a thread of its task goes on; return whether it is held."""
        held = self._held_back.get(item.ref.task) if self._held_back else None
        if held is None:
            return False
        held.append(item)
        return True

    def remove(self, task: TaskRef) -> list[WaitingOrder]:
        """Forget a task, and return the orders that were held back."""
        return self._held_back.pop(task, [])


LONG_CALL_S = 1.0
"""A direct call that runs longer needs a lease."""

_LOOK_S = 0.25
_JOIN_S = 10.0

log = structlog.get_logger("warrener.worker")


@dataclass(frozen=True, slots=True)
class Owners:
    """The ways to the owners of attempts."""

    asking: OpenClaims
    leases: Leases
    direct: DirectReports
    spooled: SpooledReports
    printer: Printer


class Attempts:
    """Starts, watches and ends the attempts of one worker."""

    def __init__(
        self,
        life: Life,
        performer: Performer,
        slots: Slots,
        owners: Owners,
        *,
        in_hand: InHand,
        heard: Callable[[bool], None],
    ) -> None:
        """`heard` learns whether a scheduler answered a claim."""
        self._who, self._clock, self._spawn = life.who, life.clock, life.spawn
        self._performer, self._slots, self._in_hand, self._heard = performer, slots, in_hand, heard
        self._asking, self._leases = owners.asking, owners.leases
        self._direct, self._spooled, self._printer = owners.direct, owners.spooled, owners.printer
        self._running = Running(performer, life.is_ending)
        self._running_on = RunningOn()
        self._open: dict[AttemptRef, Work] = {}
        """Begun attempts without a report; claimed ones stay until their report is in `spooled`."""
        self._asked: dict[AttemptRef, Literal["cancelled", "not yours"] | None] = {}
        """Open claims of orders, with the stop that came before the work could begin."""
        self._begun = Begun()
        self._tasks: set[asyncio.Task[None]] = set()
        self._in_question: set[asyncio.Task[None]] = set()
        self._looking = False
        self._light: set[Work] = set()
        """Direct calls that run without a task for each."""
        self._none_is_light = asyncio.Event()

    # ── beginning ────────────────────────────────────────────────────────────────────────────────────────────────

    def dispatch(self) -> None:
        """Start as many orders as fit into the free slots."""
        while item := self._slots.next(self._is_known):
            if is_direct(item):
                self._run_direct(self._begin_direct(item))
            else:
                self._asked[item.ref] = None
                self._start(self._run_claimed(item))

    async def room_for_reports(self) -> None:
        """Wait while too many reports of direct calls cannot leave: more calls must not begin then."""
        await self._direct.room.wait()

    async def recover(self) -> bool:
        """Take back the work that an earlier life left running or unreported; return whether that was possible."""
        if not isinstance(self._performer, Outliving):
            return True
        try:
            found = await self._performer.recover()
        except Exception as error:
            log.exception("cannot recover earlier attempts; their leases will run out", error=str(error))
            return False
        for assignment in found:
            if assignment.ref not in self._spooled and assignment.ref not in self._open:
                began_s = asyncio.get_running_loop().time()
                work = Work(assignment, assignment.ref, began_s, claimed=True, recovered=True)
                work.fence_from_s = self._clock.boot_s() + _JOIN_S
                self._slots.take(assignment.order)
                self._adopt(work)
                self._start(self._run_recovered(work))
        return True

    def _is_known(self, item: WaitingOrder) -> bool:
        """Deal with an order that came before; return whether this is one."""
        ref = item.ref
        work = self._open.get(ref)
        if work is not None and work.bundles and not work.claimed:
            work.bundles.append(item.bundle)  # settled with the first, when the report is confirmed
            return True
        if work is None and ref not in self._begun and ref not in self._asked and ref not in self._spooled:
            return self._running_on.hold_back(item)
        self._spawn(finish([item.bundle]))
        return True

    def _adopt(self, work: Work) -> None:
        self._open[work.ref] = work
        self._begun.add(work.ref, self._clock.boot_s())
        self._printer.connect(work)
        if work.claimed:
            self._leases.hold(work)

    def _start(self, what: Coroutine[Any, Any, None]) -> None:
        task = self._spawn(what)
        if task is not None:
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    # ── the claimed way ──────────────────────────────────────────────────────────────────────────────────────────

    async def _run_claimed(self, item: WaitingOrder) -> None:
        work: Work | None = None
        try:
            work = await self._claim(item)
            if work is not None:
                await finish([item.bundle])
                crash_point("worker.settled-order")
                await self._perform(work)
                self._end_claimed(work)
        finally:
            self._free(item.order, work)
            self.dispatch()

    async def _run_recovered(self, work: Work) -> None:
        try:
            await self._perform(work)
            self._end_claimed(work)
        finally:
            self._free(work.order, work)
            self.dispatch()

    def _free(self, order: Order, work: Work | None) -> None:
        """Give the slots of an attempt back, as soon as none of its work runs any more."""
        if work is None or work.assignment.runs_on is None:
            self._slots.release(order)
        else:
            self._running_on.add(work.ref.task, work.assignment.runs_on, partial(self._end_running_on, work))

    def _end_running_on(self, work: Work) -> None:
        self._slots.release(work.order)
        for item in self._running_on.remove(work.ref.task):
            if not item.bundle.returned:  # the token may be old by now: ask for the attempt
                self._slots.offer(item.bundle, [item.order.model_copy(update={"token": None})])
        self.dispatch()

    async def _perform(self, work: Work) -> None:
        self._in_hand.take(work)
        try:
            await self._running.perform(work)
        finally:
            self._in_hand.drop(work)

    async def _claim(self, item: WaitingOrder) -> Work | None:
        """Ask for the attempt; return the work if it may begin."""
        order = item.order
        answer: Granted | Refusal | None = None
        try:
            answer = await self._ask(order)
            self._heard(answer is not None)
            if isinstance(answer, Refusal) and answer.back:
                answer = None
        finally:
            stop = self._asked.pop(order.ref, None)
            if answer is None:
                await give_back([item.bundle])
        if isinstance(answer, Granted):
            crash_point("worker.granted")
            if answer.run_site is not None:
                order = order.model_copy(update={"run_site": answer.run_site})
            until_s = answer.claimed_s + order.lease_s
            if self._leases.in_time(until_s, order.lease_s):
                return self._granted(order, answer.token, until_s, stop)
            log.warning("a grant came too late to begin", attempt=str(order.ref))
            self._spooled.add(results.late(order.ref, answer.token), self._who.boot, results.FIXED_BYTES, ())
        if answer is not None:
            await finish([item.bundle])
        return None

    async def _ask(self, order: Order) -> Granted | Refusal | None:
        task = asyncio.current_task()
        assert task is not None
        self._in_question.add(task)
        try:
            await self._leases.provable()
            return await self._asking.ask(order)
        finally:
            self._in_question.discard(task)

    def _granted(
        self, order: Order, token: str, until_s: float, stop: Literal["cancelled", "not yours"] | None
    ) -> Work:
        assignment = Assignment(order, self._who.site, token, self._who.boot, until_s, unheard, stop)
        work = Work(assignment, order.ref, asyncio.get_running_loop().time(), claimed=True)
        self._adopt(work)
        return work

    def _end_claimed(self, work: Work) -> None:
        """Hand the report over to the spool, or drop an attempt that belongs to another worker."""
        self._leases.release(work)
        self._open.pop(work.ref, None)
        if work.ending is None:
            self._printer.drop(work)
            self._spawn(forget(self._performer, work.ref))
            return
        crash_point("worker.performed")
        report = work.ending.report(work.ref, work.assignment.token)
        self._spooled.add(report, work.assignment.boot, work.ending.bytes, self._printer.finish(work))

    # ── the direct way ───────────────────────────────────────────────────────────────────────────────────────────

    def _run_direct(self, work: Work) -> None:
        self._in_hand.take(work)
        if not self._running.begin(work, self._end_light):
            self._start(self._run_heavy(work))
            return
        self._light.add(work)
        if len(self._light) == 1:
            self._none_is_light.clear()
            self._start(self._accompany())

    def _end_light(self, work: Work) -> None:
        self._light.discard(work)
        if not self._light:
            self._none_is_light.set()
        self._in_hand.drop(work)
        self._free(work.order, work)
        if work.over:
            self._end_direct(work)
            self.dispatch()

    async def _accompany(self) -> None:
        """Run as long as there are light calls: to cancel this task is to cancel them."""
        try:
            await self._none_is_light.wait()
        except asyncio.CancelledError:
            for work in list(self._light):
                if work.task is not None:
                    work.task.cancel()
            await self._none_is_light.wait()
            raise

    async def _run_heavy(self, work: Work) -> None:
        """Run a direct call that needs a thread or a process."""
        try:
            await self._running.perform(work)
        finally:
            self._in_hand.drop(work)
            self._free(work.order, work)
        self._end_direct(work)
        self.dispatch()

    def _begin_direct(self, item: WaitingOrder) -> Work:
        order = item.order
        assert order.token is not None
        assignment = Assignment(order, self._who.site, order.token, self._who.boot, None, unheard)
        began_s = asyncio.get_running_loop().time()
        work = Work(assignment, item.ref, began_s, claimed=False, bundles=[item.bundle])
        self._adopt(work)
        self._look_later()
        return work

    def _end_direct(self, work: Work) -> None:
        if work.claimed:
            self._end_claimed(work)
        elif work.asking:
            return  # the answer to the claim decides the fate of the result
        elif work.ending is None or work.assignment.stop == "not yours":
            self._drop_direct(work)
        else:
            crash_point("worker.direct-performed")
            work.printed = self._printer.finish(work)
            self._direct.add(work)

    def _drop_direct(self, work: Work) -> None:
        self._printer.drop(work)
        self._open.pop(work.ref, None)
        bundles, work.bundles = work.bundles, []
        self._spawn(finish(bundles))

    def settled(self, work: Work) -> None:
        """Note that the report of a direct call is confirmed."""
        self._open.pop(work.ref, None)

    def _look_later(self) -> None:
        if not self._looking:
            self._looking = True
            asyncio.get_running_loop().call_later(_LOOK_S, self._look_for_long_calls)

    def _look_for_long_calls(self) -> None:
        self._looking = False
        now_s = asyncio.get_running_loop().time()
        for work in list(self._open.values()):
            if work.claimed or work.asking or work.task is None:
                continue
            if now_s - work.began_s >= LONG_CALL_S:
                work.asking = True
                self._start(self._lease_long_call(work))
            else:
                self._look_later()

    async def _lease_long_call(self, work: Work) -> None:
        """Ask for a lease until a scheduler answers; the call goes on meanwhile."""
        answer = None
        while answer is None:
            answer = await self._asking.ask(work.order)
        work.asking = False
        bundles, work.bundles = work.bundles, []
        until_s = answer.claimed_s + work.order.lease_s if isinstance(answer, Granted) else 0.0
        if isinstance(answer, Granted) and self._leases.in_time(until_s, work.order.lease_s):
            self._claim_running(work, answer.token, until_s)
        else:
            self._lose_running(work)
        await finish(bundles)

    def _claim_running(self, work: Work, token: str, until_s: float) -> None:
        work.assignment.token = token
        work.assignment.lease_until_s = until_s
        work.claimed = True
        if work.over:
            self._end_claimed(work)
        else:
            self._in_hand.drop(work)
            self._in_hand.take(work)  # the grant has brought another token
            self._leases.hold(work)

    def _lose_running(self, work: Work) -> None:
        log.info("stopped a long call: its attempt is another's by now", attempt=str(work.ref))
        if work.over:
            self._printer.drop(work)
            self._open.pop(work.ref, None)
        else:
            work.stop("not yours")

    # ── stopping ─────────────────────────────────────────────────────────────────────────────────────────────────

    def heed_stop(self, stop: Stop) -> None:
        """Stop an attempt, because its owner says so."""
        if stop.ref in self._asked:
            self._asked[stop.ref] = stop.reason
        work = self._open.get(stop.ref)
        if work is None or work.over or (stop.reason == "not yours" and not work.claimed):
            return
        log.info("stopping an attempt", attempt=str(stop.ref), reason=stop.reason)
        if stop.reason == "not yours":
            self._leases.release(work)
        work.stop(stop.reason)

    def lose(self, work: Work) -> None:
        """Stop an attempt whose lease is nearly over."""
        work.stop("not yours")

    async def idle(self) -> None:
        """Wait until no attempt runs; the caller has stopped all new orders before."""
        await self._wait()

    async def close(self, grace_s: float) -> None:
        """Begin no more work, let attempts end within the grace, then end them; jobs are left to their runners at once.

        Orders that were not begun go back to their queue.
        """
        await give_back(self._slots.take_back())
        for task in list(self._in_question):
            task.cancel()
        if self._who.kind is Kind.JOB:
            self._interrupt()
        try:
            async with asyncio.timeout(grace_s):
                await self._wait()
        except TimeoutError:
            log.warning("the grace is over; ending the attempts that still run", count=len(self._tasks))
            self._slots.close()
            for task in list(self._tasks):
                task.cancel()
            await self._wait()

    def _interrupt(self) -> None:
        for work in list(self._open.values()):
            if work.task is not None and not work.interrupted:
                work.task.cancel()

    async def _wait(self) -> None:
        while self._tasks:
            await asyncio.wait(self._tasks)

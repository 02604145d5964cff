"""The engine: the book, and the ticks that change it. Synchronous; `service.py` brings deliveries and transactions."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TypeVar

from warrener.broker.base import Delivery, Message
from warrener.core.clock import APART
from warrener.core.errors import InvalidMessage, in_short
from warrener.core.ids import RunId, RunKey, shard_of
from warrener.core.task_states import HELD, State
from warrener.db.base import Changes, Transaction
from warrener.db.rows.tasks import TaskChange, TaskRow
from warrener.messages.base import Body, decode
from warrener.messages.control import Members, Wake
from warrener.messages.heartbeats import MISSED_AFTER, Heartbeat
from warrener.messages.reports import Claims, Logs, Reports
from warrener.messages.submissions import CancelRuns, Submit
from warrener_services.scheduler.config import LEASE_MARGIN, Terms
from warrener_services.scheduler.dispatch.demand import tell
from warrener_services.scheduler.dispatch.dispatcher import release
from warrener_services.scheduler.dispatch.limits import declare
from warrener_services.scheduler.dispatch.periodic_checks import broken_reserves
from warrener_services.scheduler.handlers import commands
from warrener_services.scheduler.handlers.claims import on_claims, settle_early
from warrener_services.scheduler.handlers.deliveries import parked, read_new
from warrener_services.scheduler.handlers.events import hear_dispatcher, heed_wakeups, tell_dispatcher
from warrener_services.scheduler.handlers.heartbeats import ask_for_attributes, on_heartbeat, on_members
from warrener_services.scheduler.handlers.polling import is_time, lift, look_around, refill, try_again
from warrener_services.scheduler.handlers.reports import apply_postponed_reports, dismiss, on_reports
from warrener_services.scheduler.handlers.submissions import on_submit
from warrener_services.scheduler.handlers.telemetry import on_logs
from warrener_services.scheduler.handlers.timers import expire_overdue
from warrener_services.scheduler.handlers.worker_failures import told_of
from warrener_services.scheduler.lifecycle.admission import admit_next
from warrener_services.scheduler.lifecycle.chunked_writes import Reopening, write_part
from warrener_services.scheduler.lifecycle.expansion import NewRun
from warrener_services.scheduler.lifecycle.lost_sites import leave_lost_sites
from warrener_services.scheduler.lifecycle.requeue import recall
from warrener_services.scheduler.lifecycle.run_completion import close
from warrener_services.scheduler.schedules.polling import keep_time, stir_schedules
from warrener_services.scheduler.state.large_runs import Growth
from warrener_services.scheduler.state.maps import OpenMap
from warrener_services.scheduler.state.peers import Peers
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.state.validation import set_aside, sound
from warrener_services.scheduler.state.workers.registry import Fleet
from warrener_services.scheduler.tick.config_files import read_scheduling_file
from warrener_services.scheduler.tick.tick import MOST_PLANNING, Tick

T = TypeVar("T")


_SAVED_AT_ONCE = 500
"""How many run times are written at a time."""
UNSENT_AT_ONCE = 500
"""How many messages of the outbox are read at a time."""

_LAST_CHANCE = timedelta(seconds=5)
"""How long an order stands at least after the book was read: the reports in our queue are handled first."""


_SIMPLE: Mapping[type[Body], Callable[..., None]] = {
    Claims: on_claims,
    Reports: on_reports,
    Logs: on_logs,
    Heartbeat: on_heartbeat,
    Members: on_members,
}


@dataclass(slots=True)
class Effects:
    """The work that remains after a committed tick."""

    posted: list[Message] = field(default_factory=list)
    loose: list[Message] = field(default_factory=list)
    large: list[RunId] = field(default_factory=list)  # runs to be planned beside the ticks
    put_off: list[Delivery] = field(default_factory=list)  # submissions that wait for the next tick
    is_short: bool = False
    """Whether tasks wait for a limit of which other schedulers may have some."""
    halfway: Sequence[str] = ()  # the crash points behind this commit
    has_memos: bool = False
    """Whether the dispatcher has something to do at once."""


class Engine:
    """A scheduler's state, and the rules that change it."""

    def __init__(self, terms: Terms) -> None:
        self._terms = terms
        self._tick: Tick | None = None
        self.book = Book(fleet=Fleet(terms.workers_most))

    def load(self, tx: Transaction, epochs: Mapping[int, int], now: datetime) -> list[Message]:
        """Read the book anew for these shards; return what stands in the outbox, up to `UNSENT_AT_ONCE`.

        Every running attempt gets one more lease, and every order its whole time once more. Their holders may have
        heard nothing for a while, and their reports may lie in our queue.
        """
        old = self.book
        self.book = Book(
            epochs=epochs,
            fleet=old.fleet,
            peers=old.peers,
            history=old.history,
            troubles=old.troubles,
            aside=old.aside,
            faults=old.faults,
            lost=old.lost,
            early=old.early,
            watch=old.watch,
            ignored=old.ignored,
            scheduling=old.scheduling,
            unmatched=old.unmatched,
            cpu_usage=old.cpu_usage,
            look_at=now,
            sites=tx.runs.sites(epochs),
            paused=set(tx.runs.paused(epochs)),
        )
        for row in sound(self.book, tx.tasks.in_flight(epochs), now):
            self.book.enter(row)
            if row.state in HELD or (row.state is State.CANCELLING and row.boot is not None):
                self.book.leases[row.ref] = now + self._terms.lease_of(row) + LEASE_MARGIN
            elif row.state is State.ORDERED:
                self.book.leases[row.ref] = _order_ends_at(row, old, now, self._terms.order_timeout)
        for limit in tx.limits.kept(epochs):
            self.book.limits.keep(limit)
        read_scheduling_file(self.book, tx)
        declare(tx, self.book.peers.name, epochs, self.book.limits)
        self.book.limits.is_declared = True
        self.book.fleet.restraints.take_in(tx.restraints.drains(), now)
        self._pull_back(tx, now)
        self._leave_out(tx, now)
        self.book.lost.again()
        self.book.missing = told_of(tx)
        self.book.broken_reserves = broken_reserves(tx, now)
        for death in tx.restraints.deaths(epochs):
            self.book.deaths.setdefault(death.task, []).append(death)
            self.book.dead.add(death.boot)
        for one in tx.maps.open(epochs):
            self.book.maps.add(OpenMap(one))
        for lane in tx.tasks.ready_lanes(epochs):
            self.book.lines.stir(lane, spilled=True)
        return list(tx.mail.unsent(epochs, UNSENT_AT_ONCE))

    def _pull_back(self, tx: Transaction, now: datetime) -> None:
        """Set due times of attempts in flight back to the latest possible ones: a fast clock may have written them."""
        late: list[TaskChange] = []
        for row in self.book.in_flight.values():
            latest = self.book.leases.get(row.ref, now + self._terms.order_timeout)
            if row.due_at is not None and row.due_at > latest + APART:
                row.due_at = latest
                late.append(TaskChange(row, row.state, row.attempt))
        if late:
            tx.write(
                Changes(epochs={change.row.shard: self.book.epochs[change.row.shard] for change in late}, tasks=late)
            )

    def begin_anew(self) -> None:
        """Forget every remembered moment, because the clock was moved."""
        fleet = Fleet(self._terms.workers_most)
        self.book = Book(fleet=fleet, history=self.book.history, peers=Peers(name=self.book.peers.name))

    def live_by(self, terms: Terms) -> None:
        """Take over terms that have changed."""
        self._terms, self.book.fleet.most = terms, terms.workers_most

    def tick(
        self, tx: Transaction, deliveries: Sequence[Delivery], sent: Sequence[str], now: datetime, *, look: bool = True
    ) -> tuple[Effects, Changes]:
        """Handle deliveries, look into the store if it is time, and release tasks.

        Return the messages to send after the commit.

        Without `look`, only deliveries are handled, so that no message is blamed for a damaged row of the store.
        """
        tick = self._tick = Tick(self.book, self._terms, tx, now)
        self.book.limits.is_short = False
        tick.tell_faults()
        hear_dispatcher(tick)
        if look and is_time(tick):
            lift(tick)
            try_again(tick)
        refill(tick)
        if look and self.book.postponed_reports:
            apply_postponed_reports(tick)
        put_off = self._handle_all(tick, deliveries)
        if self.book.early or self.book.fleet.doubles:
            settle_early(tick)
        if look:
            look_around(tick)
            write_part(tick)  # what it completes is no intent any more at the next look
            recall(tick)
            heed_wakeups(tick)
        tick.cpu.next_phase()
        _settle(tick)
        tick.cpu.next_phase()
        if look and keep_time(tick):
            _settle(tick)
        admit_next(tick)
        ask_for_attributes(tick)
        self.book.learn(now)
        self.book.tidy(now)
        leave_lost_sites(tick)
        tick.cpu.next_phase()
        release(tick)
        tell(tick)
        stir_schedules(tick)
        self._leave_out(tx, now)
        has_memos = tell_dispatcher(tick)
        self.book.look_by(tick.cpu.retry_at)
        changes = tick.close(sent)
        posted = [message for _, message in tick.out.posted]
        halfway = [*tick.runs.halfway, "scheduler.wished"] if changes.wanted else tick.runs.halfway
        return Effects(
            posted, tick.out.loose, tick.runs.large, put_off, self.book.limits.is_short, halfway, has_memos
        ), changes

    def _leave_out(self, tx: Transaction, now: datetime) -> None:
        """Leave the rows aside that the store could not read."""
        for ref, fault in tx.tasks.unreadable.items():
            set_aside(self.book, ref, fault, now)

    def source(self, run: RunId, growth: Growth, now: datetime) -> NewRun | Reopening:
        """Return what has to be thought through for a large run."""
        if growth.intent is None:
            return NewRun(run, now)
        shard = shard_of(run)
        return Reopening(growth.intent, shard, self.book.epochs[shard], self._terms.unsigned(), now)

    def lose(self, queue: str, now: datetime) -> None:
        """Note that a queue is gone with its messages; the next ticks place anew the orders that were in it."""
        self.book.lost.add(queue, now)
        self.book.look_by(now)

    def keep_run_times(self, tx: Transaction, now: datetime) -> None:
        """Write some of the learned run times, for later schedulers."""
        rows = self.book.history.unsaved(_SAVED_AT_ONCE, now)
        tx.run_times.keep(rows)
        self.book.history.saved(rows)

    def park(self, tx: Transaction, delivery: Delivery, reason: str, now: datetime) -> tuple[Effects, Changes]:
        """Park a message that cannot be handled, and let the worker that sent it forget its reports."""
        tick = Tick(self.book, self._terms, tx, now)
        tick.park(parked(delivery, reason, now))
        if delivery.kind == Reports.KIND:
            with suppress(InvalidMessage):
                dismiss(tick, decode(delivery.kind, delivery.body, Reports))
        changes = tick.close()
        return Effects(loose=tick.out.loose), changes

    def _handle_all(self, tick: Tick, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Handle deliveries; return the submissions that have to wait for the next tick."""
        fresh = read_new(tick, deliveries)
        tick.runs.look_up(
            [
                RunKey(body.owner, run.key, run.project or body.project)
                for _, body in fresh
                if isinstance(body, Submit)
                for run in body.runs
            ]
        )
        put_off: list[Delivery] = []
        for delivery, body in fresh:
            if not isinstance(body, Submit):
                self._handle(tick, body)
            elif tick.planning >= MOST_PLANNING or not self._submit(tick, delivery, body):
                put_off.append(delivery)
        return put_off

    def _submit(self, tick: Tick, delivery: Delivery, body: Submit) -> bool:
        """Handle a submission, or as many of its runs as the CPU budget allows; return whether it is complete."""
        partial = self.book.partial_submissions
        accepted = on_submit(tick, body, partial.pop(delivery.body, ()) if partial else ())
        if len(accepted) < len(body.runs):
            partial[delivery.body] = accepted
            return False
        if delivery.reply_to:
            tick.out.accepted(delivery.reply_to, delivery.correlation_id, accepted)
        return True

    def _handle(self, tick: Tick, body: Body) -> None:
        match body:
            case CancelRuns():
                commands.cancel_runs(tick, body)
            case Wake() if not self.book.epochs.keys().isdisjoint(body.shards):
                self.book.look_at = tick.now
                if body.dispatch:
                    self.book.dispatch.is_woken = self.book.dispatch.is_called = True
            case Wake():
                pass  # for another scheduler
            case _:
                _SIMPLE[type(body)](tick, body)

    @property
    def is_untouched(self) -> bool:
        """Whether the last tick raised before it changed the book."""
        return self._tick is not None and not self._tick.has_changes

    def blame(self, error: BaseException) -> Hashable | None:
        """Leave aside the row at which the last tick raised, and return its name; None if it was no row.

        A damaged row must not stop the others. It is tried again after a while.
        """
        tick, self._tick = self._tick, None
        if tick is None or tick.doing is None:
            return None
        set_aside(self.book, tick.doing, in_short(error), tick.now)
        return tick.doing


def _settle(tick: Tick) -> None:
    """Carry the ends of tasks on to their successors and runs; successors may be too late already."""
    close(tick)
    while expire_overdue(tick):
        close(tick)


def _order_ends_at(row: TaskRow, old: Book, now: datetime, timeout: timedelta) -> datetime:
    """Return until when an order may stand. It gets its whole time once more, however often the book is read."""
    known = old.in_flight.get(row.ref)
    if known is None or known.attempt != row.attempt or row.ref not in old.leases:
        return now + (timeout if row.worker is None else min(timeout, MISSED_AFTER))  # the time of a new order
    return max(old.leases[row.ref], now + _LAST_CHANCE)

"""The scheduler engine, which holds the in-memory state and runs the ticks that change it.

The engine is synchronous. The `loop` package supplies it with broker messages and database transactions.

A tick has six phases:

    prepare ─▶ ingest ─▶ timers ─▶ propagate ─▶ dispatch ─▶ commit

The order follows from two facts. First, a tick's changes are written only at its end, so a query returns the rows as
they were before the tick. Second, most of its decisions are final: an expired lease is not renewed, and a dispatch is
not taken back. Each decision is therefore made after everything that could change it is known.

**Prepare** brings the in-memory state up to date with the database. It may assume that no task has changed yet, and it
is the only phase that may. Ageing updates ready rows directly, and a refill replaces a window with the stored rows.
Later in the tick, a refill would bring back tasks that had left their queue, and drop those that had just joined it.

**Ingest** applies the broker's messages: reports, claims, heartbeats, submissions and cancellations. It may assume that
every valid in-flight attempt is in memory, so a claim or a report needs no query. Reports that earlier ticks postponed
go first, because they arrived first. A claim that has waited for its worker's heartbeat is refused only after the
heartbeats of this tick.

**Timers** handles the work that no message announces: expired leases and other due times, and the runs, commands and
wakeups that others have stored. It may assume that the messages of this tick have been applied. A heartbeat or a report
that arrives at the last moment therefore wins against the expiry of its lease. From here on, a row from a query may be
outdated, and must go through `get_current`.

**Propagate** applies the results of the tasks that have finished to their successors, maps, runs and parent tasks,
until nothing changes any more. It may assume that the other causes of a result are over, so it reads the successors of
all finished tasks together. Schedules and waiting
runs come afterwards, because they need to know which runs have finished and freed a slot. Schedules can in turn start
or cancel runs, so results are propagated again after them.

**Dispatch** sends ready tasks to workers. It may assume that the ready queues hold every task that can start, that
tasks past their start deadline have expired, and that finished attempts have released their slots. A task therefore
starts in the same tick as the report of its last dependency, and competes with all other tasks for the freed slot.
Dispatch must not finish a task, because nothing would propagate the result. If a task turns out to be unable to start,
it is made due, and the next tick fails it. The demand is published last, so that it counts the new dispatches.

**Commit** turns what the tick has done into a `ChangeSet` and messages. It may assume that no task or run changes any
more, so it can tell the schedules and the event processor what has changed. The loop then writes the change set, and
only afterwards publishes the messages and acknowledges the deliveries.

Calls to `tick.cpu.next_phase` give each kind of work its own share of CPU time (see `tick/cpu_budget.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime

from warrener.broker.base import BrokerDelivery, Message
from warrener.core.errors import InvalidMessageError
from warrener.messages.base import MessageBody, decode
from warrener.messages.control import MembershipUpdate, SchedulerWakeupMessage
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.reports import ClaimBatch, LogBatch, ReportBatch
from warrener.messages.submissions import CancelRunsMessage, SubmitMessage
from warrener.model.ids import RunId, RunIdempotencyKey
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.dispatch.demand_publishing import publish_demand
from warrener_services.scheduler.dispatch.dispatcher import dispatch_ready_tasks
from warrener_services.scheduler.handlers import run_commands
from warrener_services.scheduler.handlers.claims import handle_claims, process_pending_claims
from warrener_services.scheduler.handlers.database_polling import (
    age_priorities,
    poll_database,
    refill_windows,
    schedule_next_poll,
    take_poll_request,
)
from warrener_services.scheduler.handlers.event_processor_bridge import handle_wakeups, notify_event_processor
from warrener_services.scheduler.handlers.heartbeats import handle_heartbeat, handle_members, request_worker_attributes
from warrener_services.scheduler.handlers.message_decoding import build_dead_letter, decode_deliveries
from warrener_services.scheduler.handlers.reports import (
    apply_postponed_reports,
    dismiss_reports,
    handle_logs,
    handle_reports,
)
from warrener_services.scheduler.handlers.submissions import handle_submit, write_next_chunk
from warrener_services.scheduler.handlers.timers import expire_overdue
from warrener_services.scheduler.lifecycle.admission import admit_next
from warrener_services.scheduler.lifecycle.attempts import requeue_lost_dispatches
from warrener_services.scheduler.lifecycle.commands import release_throttled_tasks
from warrener_services.scheduler.lifecycle.completion import propagate_task_results
from warrener_services.scheduler.lifecycle.reuse.input_helpers import send_input_queries
from warrener_services.scheduler.lifecycle.sites import unpin_lost_runs
from warrener_services.scheduler.schedules.polling import request_schedule_refreshes, run_due_schedules
from warrener_services.scheduler.state.peer_demand import PeerSchedulerDemand
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.state.workers.registry import WorkerRegistry
from warrener_services.scheduler.tick.activity import TickActivity
from warrener_services.scheduler.tick.tick import Tick

_RUN_TIME_BATCH_SIZE = 500
"""The maximum number of run time means saved in one transaction."""
OUTBOX_BATCH_SIZE = 500
"""The maximum number of outbox messages read in one query."""


_MESSAGE_HANDLERS: Mapping[type[MessageBody], Callable[..., None]] = {
    ClaimBatch: handle_claims,
    ReportBatch: handle_reports,
    LogBatch: handle_logs,
    Heartbeat: handle_heartbeat,
    MembershipUpdate: handle_members,
}


@dataclass(slots=True)
class PostCommitActions:
    """The actions that the loop must perform after a tick has committed."""

    reliable_messages: list[Message] = field(default_factory=list)
    best_effort_messages: list[Message] = field(default_factory=list)
    large_runs: list[RunId] = field(default_factory=list)  # Runs to plan in the background.
    postponed: list[BrokerDelivery] = field(default_factory=list)  # Submissions to handle again in the next tick.
    needs_rebalance: bool = False
    """Whether tasks are waiting for a limit of which other schedulers may hold a part."""
    crash_points: Sequence[str] = ()  # Crash points to trigger after the commit.
    wakes_event_processor: bool = False
    """Whether the event processor should be woken immediately."""
    activity: TickActivity | None = None
    """What to count in the metrics and to export as spans."""


class SchedulerEngine:
    """Holds a scheduler's in-memory state, and applies messages and timers to it one tick at a time."""

    def __init__(self, config: SchedulerConfig) -> None:
        self._config = config
        self._tick: Tick | None = None
        self.state = SchedulerState(fleet=WorkerRegistry(config.max_workers))

    def load(self, tx: Transaction, epochs: Mapping[int, int], now: datetime) -> list[Message]:
        """Load the state of these shards from the database, and return a first batch of unsent outbox messages."""
        # Replace the state before loading it, so that a rebalance in progress sees that its requests are outdated.
        previous, self.state = self.state, self.state.create_successor(epochs, now)
        self.state.load(tx, previous, self._config, now)
        return list(tx.messages.list_unsent(epochs, OUTBOX_BATCH_SIZE))

    def reset(self) -> None:
        """Discard all state that holds timestamps. Call this after the clock has been adjusted."""
        fleet = WorkerRegistry(self._config.max_workers)
        fleet.set_pools(self.state.fleet.pools)
        self.state = SchedulerState(
            fleet=fleet, history=self.state.history, peers=PeerSchedulerDemand(name=self.state.peers.name)
        )

    def reconfigure(self, config: SchedulerConfig) -> None:
        """Apply a changed configuration."""
        self._config = config
        self.state.fleet.max_workers = config.max_workers

    def tick(
        self,
        tx: Transaction,
        deliveries: Sequence[BrokerDelivery],
        sent: Sequence[str],
        now: datetime,
        *,
        poll: bool = True,
    ) -> tuple[PostCommitActions, ChangeSet]:
        """Run the phases of one tick.

        Args:
            tx: The transaction to read from.
            deliveries: The broker messages to handle.
            sent: The IDs of outbox messages that the broker has confirmed, which can be deleted.
            now: The time of the tick.
            poll: If False, the database is not polled, so its errors cannot be blamed on a message.

        Returns:
            The actions to perform after the commit, and the changes to write.
        """
        tick = self._tick = Tick(self.state, self._config, tx, now)
        _prepare(tick, poll=poll)
        postponed = _ingest(tick, deliveries, poll=poll)
        if poll:
            _run_timers(tick)
        _propagate(tick, poll=poll)
        _dispatch(tick)
        return _commit(tick, sent, postponed)

    def record_lost_queue(self, queue: str, now: datetime) -> None:
        """Record that a broker queue was lost with its messages, so that the next ticks requeue its dispatches."""
        self.state.lost_queues.add(queue, now)
        self.state.schedule_poll(now)

    def save_run_times(self, tx: Transaction, now: datetime) -> None:
        """Save a batch of the learned run times, for use by later schedulers."""
        rows = self.state.history.list_unsaved(_RUN_TIME_BATCH_SIZE, now)
        tx.run_times.save(rows)
        self.state.history.mark_saved(rows)

    def dead_letter(
        self, tx: Transaction, delivery: BrokerDelivery, reason: str, now: datetime
    ) -> tuple[PostCommitActions, ChangeSet]:
        """Dead-letter an unprocessable message. If it holds reports, tell the worker to stop resending them."""
        tick = Tick(self.state, self._config, tx, now)
        tick.dead_letter(build_dead_letter(delivery, reason, now))
        if delivery.kind == ReportBatch.KIND:
            with suppress(InvalidMessageError):
                dismiss_reports(tick, decode(delivery.kind, delivery.body, ReportBatch))
        changes = tick.finalize()
        return PostCommitActions(best_effort_messages=tick.outbox.best_effort), changes

    @property
    def is_untouched(self) -> bool:
        """Whether the last tick raised before it had changed the in-memory state."""
        return self._tick is not None and not self._tick.has_changes


# ── The phases of a tick, in order ───────────────────────────────────────────────────────────────────────────


def _prepare(tick: Tick, *, poll: bool) -> None:
    """Bring the in-memory state up to date with the database, before any task changes."""
    state = tick.state
    state.limits.needs_rebalance = False
    is_polling = poll and take_poll_request(tick)
    if not tick.is_idle or state.events.read_at is None:
        state.events.refresh(tick.tx, state.attempts, tick.now)
    if state.events.subscriptions:
        tick.outbox.subscription_events = []
    if is_polling:
        age_priorities(tick)
    refill_windows(tick)


def _ingest(tick: Tick, deliveries: Sequence[BrokerDelivery], *, poll: bool) -> list[BrokerDelivery]:
    """Apply the broker's messages, and return the submissions that must wait for the next tick."""
    if poll and tick.state.attempts.postponed_reports:
        apply_postponed_reports(tick)
    postponed = _handle_deliveries(tick, deliveries)
    if tick.state.fleet.pending_claims or tick.state.fleet.duplicates:
        process_pending_claims(tick)
    return postponed


def _run_timers(tick: Tick) -> None:
    """Handle expired timers, and the runs, commands and wakeups that are waiting in the database."""
    poll_database(tick)
    write_next_chunk(tick)  # A command that this completes is gone before the next poll.
    requeue_lost_dispatches(tick)
    handle_wakeups(tick)


def _propagate(tick: Tick, *, poll: bool) -> None:
    """Apply the results of finished tasks, and start the scheduled and waiting runs for which there is now room."""
    tick.cpu.next_phase()
    _propagate_results(tick)
    tick.cpu.next_phase()
    if poll and not tick.is_idle and run_due_schedules(tick):
        _propagate_results(tick)
    admit_next(tick)
    release_throttled_tasks(tick)
    send_input_queries(tick)
    unpin_lost_runs(tick)


def _dispatch(tick: Tick) -> None:
    """Send ready tasks to workers, and publish this scheduler's remaining demand for slots to the other schedulers."""
    request_worker_attributes(tick)
    tick.state.attempts.update_rates(tick.now)
    tick.state.clean_up(tick.now)
    tick.cpu.next_phase()
    dispatch_ready_tasks(tick)
    publish_demand(tick)


def _commit(tick: Tick, sent: Sequence[str], postponed: list[BrokerDelivery]) -> tuple[PostCommitActions, ChangeSet]:
    """Finish a tick, and return the actions to perform after the commit and the database changes to write."""
    request_schedule_refreshes(tick)
    has_inbox_items = notify_event_processor(tick)
    tick.state.schedule_poll(tick.cpu.retry_at)
    changes = tick.finalize(sent)
    has_become_busy = schedule_next_poll(tick)
    if changes.commands.new:
        tick.runs.crash_points.append("scheduler.command-forwarded")
    effects = PostCommitActions(
        reliable_messages=[message for _, message in tick.outbox.reliable],
        best_effort_messages=tick.outbox.best_effort,
        large_runs=tick.runs.large,
        postponed=postponed,
        needs_rebalance=tick.state.limits.needs_rebalance,
        crash_points=tick.runs.crash_points,
        wakes_event_processor=has_inbox_items or has_become_busy,
        activity=tick.activity,
    )
    return effects, changes


# ── Steps of the phases ──────────────────────────────────────────────────────────────────────────────────────


def _handle_deliveries(tick: Tick, deliveries: Sequence[BrokerDelivery]) -> list[BrokerDelivery]:
    """Handle the messages, and return the submissions that must wait for the next tick."""
    fresh = decode_deliveries(tick, deliveries)
    tick.runs.preload_keys(
        [
            RunIdempotencyKey(body.owner, run.key, run.project or body.project)
            for _, body in fresh
            if isinstance(body, SubmitMessage)
            for run in body.runs
        ]
    )
    postponed: list[BrokerDelivery] = []
    for delivery, body in fresh:
        if not isinstance(body, SubmitMessage):
            _handle_message(tick, body)
        elif not _submit(tick, delivery, body):
            postponed.append(delivery)
    return postponed


def _submit(tick: Tick, delivery: BrokerDelivery, body: SubmitMessage) -> bool:
    """Accept as many runs of a submission as the CPU budget allows, and return whether all were handled."""
    partial = tick.state.runs.partial_submissions
    accepted = handle_submit(tick, body, partial.pop(delivery.body, ()) if partial else ())
    if len(accepted) < len(body.runs):
        partial[delivery.body] = accepted
        return False
    if delivery.reply_to:
        tick.outbox.reply_to_submission(delivery.reply_to, delivery.correlation_id, accepted)
    return True


def _handle_message(tick: Tick, body: MessageBody) -> None:
    match body:
        case CancelRunsMessage():
            run_commands.handle_cancel_runs(tick, body)
        case SchedulerWakeupMessage():
            _handle_wakeup_message(tick, body)
        case _:
            _MESSAGE_HANDLERS[type(body)](tick, body)


def _handle_wakeup_message(tick: Tick, message: SchedulerWakeupMessage) -> None:
    tick.was_woken = True
    if tick.state.epochs.keys().isdisjoint(message.shards):
        return
    if message.has_only_runs:
        tick.should_poll_runs = True
        return
    tick.should_poll = True  # The sender has already committed its changes.
    if message.event_processor:
        tick.state.events.has_wakeups = True
        tick.state.events.is_signalled = True
    else:
        tick.state.schedules.request_poll(tick.now)  # It may have added a manually triggered or delayed run.


def _propagate_results(tick: Tick) -> None:
    """Propagate finished tasks to their successors and runs, expiring successors that are past their start deadline."""
    propagate_task_results(tick)
    while expire_overdue(tick):
        propagate_task_results(tick)

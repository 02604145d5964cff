"""The scheduler engine, which holds the in-memory state and runs the ticks that change it.

The engine is synchronous. The `loop` package supplies it with broker messages and database transactions.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime

from warrener.broker.base import Delivery, Message
from warrener.core.errors import InvalidMessageError, describe_error
from warrener.core.ids import RunId, RunKey, get_run_shard
from warrener.db.base import Transaction
from warrener.db.changes import ChangeSet
from warrener.messages.base import MessageBody, decode
from warrener.messages.control import MembershipUpdate, WakeupMessage
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.reports import ClaimBatch, LogBatch, ReportBatch
from warrener.messages.submissions import CancelRunsMessage, SubmitMessage
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.dispatch.demand import publish_demand
from warrener_services.scheduler.dispatch.dispatcher import dispatch_ready_tasks
from warrener_services.scheduler.handlers import commands
from warrener_services.scheduler.handlers.chunked_writes import ReopenPlanningJob, write_next_chunk
from warrener_services.scheduler.handlers.claims import handle_claims, process_pending_claims
from warrener_services.scheduler.handlers.deliveries import build_dead_letter, decode_deliveries
from warrener_services.scheduler.handlers.events import handle_wakeups, notify_event_processor
from warrener_services.scheduler.handlers.heartbeats import handle_heartbeat, handle_members, request_worker_attributes
from warrener_services.scheduler.handlers.polling import (
    age_priorities,
    is_poll_due,
    poll_database,
    refill_windows,
    retry_quarantined_rows,
)
from warrener_services.scheduler.handlers.reports import (
    apply_postponed_reports,
    dismiss_reports,
    handle_logs,
    handle_reports,
)
from warrener_services.scheduler.handlers.submissions import handle_submit
from warrener_services.scheduler.handlers.timers import expire_overdue
from warrener_services.scheduler.lifecycle.admission import admit_next
from warrener_services.scheduler.lifecycle.expansion import NewRunPlanningJob
from warrener_services.scheduler.lifecycle.requeue import requeue_lost_dispatches
from warrener_services.scheduler.lifecycle.run_completion import propagate_task_results
from warrener_services.scheduler.lifecycle.sites import unpin_lost_runs
from warrener_services.scheduler.schedules.polling import request_schedule_refreshes, run_due_schedules
from warrener_services.scheduler.state.peers import PeerSchedulers
from warrener_services.scheduler.state.runs import ChunkedExpansion
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.state.workers.registry import WorkerRegistry
from warrener_services.scheduler.tick.tick import MAX_PLANNING_COST, Tick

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
class TickEffects:
    """The actions that the loop must perform after a tick has committed."""

    reliable_messages: list[Message] = field(default_factory=list)
    best_effort_messages: list[Message] = field(default_factory=list)
    large_runs: list[RunId] = field(default_factory=list)  # Runs to plan in the background.
    postponed: list[Delivery] = field(default_factory=list)  # Submissions to handle again in the next tick.
    needs_rebalance: bool = False
    """Whether tasks are waiting for a limit of which other schedulers may hold a part."""
    crash_points: Sequence[str] = ()  # Crash points to trigger after the commit.
    has_inbox_items: bool = False
    """Whether the event processor should be woken immediately."""


class SchedulerEngine:
    """Holds a scheduler's in-memory state, and applies messages and timers to it one tick at a time."""

    def __init__(self, config: SchedulerConfig) -> None:
        self._config = config
        self._tick: Tick | None = None
        self.state = SchedulerState(fleet=WorkerRegistry(config.max_workers))

    def load(self, tx: Transaction, epochs: Mapping[int, int], now: datetime) -> list[Message]:
        """Replace the state with that of these shards, and return up to `OUTBOX_BATCH_SIZE` unsent outbox messages."""
        # Replace the state before loading it, so that a rebalance in progress sees that its requests are outdated.
        previous, self.state = self.state, self.state.create_successor(epochs, now)
        self.state.load(tx, previous, self._config, now)
        return list(tx.messages.list_unsent(epochs, OUTBOX_BATCH_SIZE))

    def reset(self) -> None:
        """Discard all state that holds timestamps. Call this after the clock has been adjusted."""
        fleet = WorkerRegistry(self._config.max_workers)
        self.state = SchedulerState(
            fleet=fleet, history=self.state.history, peers=PeerSchedulers(name=self.state.peers.name)
        )

    def reconfigure(self, config: SchedulerConfig) -> None:
        """Apply a changed configuration."""
        self._config, self.state.fleet.max_workers = config, config.max_workers

    def tick(
        self, tx: Transaction, deliveries: Sequence[Delivery], sent: Sequence[str], now: datetime, *, poll: bool = True
    ) -> tuple[TickEffects, ChangeSet]:
        """Run one tick: handle the messages, poll the database if that is due, and dispatch ready tasks.

        Args:
            tx: The transaction to read from.
            deliveries: The broker messages to handle.
            sent: The IDs of outbox messages that the broker has confirmed, which can be deleted.
            now: The time of the tick.
            poll: If False, the database is not polled, so a corrupt row cannot be mistaken for a bad message.

        Returns:
            The actions to perform after the commit, and the changes to write.
        """
        tick = self._tick = Tick(self.state, self._config, tx, now)
        self.state.limits.needs_rebalance = False
        for alert in self.state.quarantine.take_alerts():
            tick.alert(alert)
        self.state.events.refresh(tx, self.state.attempts, now)
        if self.state.events.subscriptions:
            tick.outbox.subscription_events = []
        if poll and is_poll_due(tick):
            age_priorities(tick)
            retry_quarantined_rows(tick)
        refill_windows(tick)
        if poll and self.state.attempts.postponed_reports:
            apply_postponed_reports(tick)
        postponed = self._handle_all(tick, deliveries)
        if self.state.fleet.pending_claims or self.state.fleet.duplicates:
            process_pending_claims(tick)
        if poll:
            poll_database(tick)
            write_next_chunk(tick)  # A command that this completes is gone before the next poll.
            requeue_lost_dispatches(tick)
            handle_wakeups(tick)
        tick.cpu.next_phase()
        _propagate_results(tick)
        tick.cpu.next_phase()
        if poll and run_due_schedules(tick):
            _propagate_results(tick)
        admit_next(tick)
        request_worker_attributes(tick)
        self.state.attempts.update_rates(now)
        self.state.clean_up(now)
        unpin_lost_runs(tick)
        tick.cpu.next_phase()
        dispatch_ready_tasks(tick)
        publish_demand(tick)
        request_schedule_refreshes(tick)
        self.state.quarantine_unreadable(tx, now)
        has_inbox_items = notify_event_processor(tick)
        self.state.schedule_poll(tick.cpu.retry_at)
        changes = tick.finalize(sent)
        posted = [message for _, message in tick.outbox.reliable]
        crash_points = (
            [*tick.runs.crash_points, "scheduler.command-forwarded"] if changes.commands.new else tick.runs.crash_points
        )
        return TickEffects(
            posted,
            tick.outbox.best_effort,
            tick.runs.large,
            postponed,
            self.state.limits.needs_rebalance,
            crash_points,
            has_inbox_items,
        ), changes

    def build_planning_job(
        self, run: RunId, expansion: ChunkedExpansion, now: datetime
    ) -> NewRunPlanningJob | ReopenPlanningJob:
        """Return the background job that plans a large run, or the reopening of one."""
        if expansion.command is None:
            return NewRunPlanningJob(run, now)
        shard = get_run_shard(run)
        return ReopenPlanningJob(
            expansion.command, shard, self.state.epochs[shard], self._config.copy_for_subprocess(), now
        )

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
        self, tx: Transaction, delivery: Delivery, reason: str, now: datetime
    ) -> tuple[TickEffects, ChangeSet]:
        """Dead-letter an unprocessable message. If it holds reports, tell the worker to stop resending them."""
        tick = Tick(self.state, self._config, tx, now)
        tick.dead_letter(build_dead_letter(delivery, reason, now))
        if delivery.kind == ReportBatch.KIND:
            with suppress(InvalidMessageError):
                dismiss_reports(tick, decode(delivery.kind, delivery.body, ReportBatch))
        changes = tick.finalize()
        return TickEffects(best_effort_messages=tick.outbox.best_effort), changes

    def _handle_all(self, tick: Tick, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Handle the messages, and return the submissions that must wait for the next tick."""
        fresh = decode_deliveries(tick, deliveries)
        tick.runs.preload_keys(
            [
                RunKey(body.owner, run.key, run.project or body.project)
                for _, body in fresh
                if isinstance(body, SubmitMessage)
                for run in body.runs
            ]
        )
        postponed: list[Delivery] = []
        for delivery, body in fresh:
            if not isinstance(body, SubmitMessage):
                self._handle(tick, body)
            elif tick.cost.planning >= MAX_PLANNING_COST or not self._submit(tick, delivery, body):
                postponed.append(delivery)
        return postponed

    def _submit(self, tick: Tick, delivery: Delivery, body: SubmitMessage) -> bool:
        """Accept as many runs of a submission as the CPU budget allows, and return whether all were handled."""
        partial = self.state.runs.partial_submissions
        accepted = handle_submit(tick, body, partial.pop(delivery.body, ()) if partial else ())
        if len(accepted) < len(body.runs):
            partial[delivery.body] = accepted
            return False
        if delivery.reply_to:
            tick.outbox.reply_to_submission(delivery.reply_to, delivery.correlation_id, accepted)
        return True

    def _handle(self, tick: Tick, body: MessageBody) -> None:
        match body:
            case CancelRunsMessage():
                commands.handle_cancel_runs(tick, body)
            case WakeupMessage() if not self.state.epochs.keys().isdisjoint(body.shards):
                self.state.next_poll_at = tick.now
                if body.event_processor:
                    self.state.events.has_wakeups = self.state.events.is_signalled = True
            case WakeupMessage():
                pass  # The wakeup is for another scheduler's shards.
            case _:
                _MESSAGE_HANDLERS[type(body)](tick, body)

    @property
    def is_untouched(self) -> bool:
        """Whether the last tick raised before it had changed the in-memory state."""
        return self._tick is not None and not self._tick.has_changes

    def quarantine_failed_row(self, error: BaseException) -> Hashable | None:
        """Quarantine the row on which the last tick raised, and return its key, or None if no row was involved.

        This keeps a corrupt row from blocking the others. The row is retried after `ROW_QUARANTINE_TIME`.
        """
        tick, self._tick = self._tick, None
        if tick is None or tick.current_row is None:
            return None
        self.state.quarantine_row(tick.current_row, describe_error(error), tick.now)
        return tick.current_row


def _propagate_results(tick: Tick) -> None:
    """Propagate finished tasks to their successors and runs, expiring successors that are past their start deadline."""
    propagate_task_results(tick)
    while expire_overdue(tick):
        propagate_task_results(tick)

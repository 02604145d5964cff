"""The tick, which processes all messages that arrived since the previous tick in one transaction.

A tick is the scheduler's group commit. When the scheduler is idle, a tick handles a single message. Under load, it
handles all messages that arrived while the previous tick was being committed. `engine.py` explains its phases.

A tick is synchronous, modifies the in-memory state in place, and sends nothing. Apart from some housekeeping, it only
reads from the database. Its changes are written together at its end, and its messages are published after that commit.
If anything raises, none of them has been written, and the in-memory state is discarded and reloaded.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from warrener.core.errors import FailureCause
from warrener.messages.files import parse_task_files
from warrener.model.alerts import Alert
from warrener.model.ids import RunId, WorkerName, get_run_shard
from warrener.model.pools import DEFAULT_POOL, get_pool_queue
from warrener.model.task_states import (
    BUILD_ROLES,
    FILE_REQUEST_ROLES,
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    TaskFlag,
    TaskState,
    TaskTransition,
    apply_transition,
)
from warrener.scheduling.ordering import ARRIVAL_WINDOW, get_aged_level, get_initial_level
from warrener.workflows.planning.unresolved_spec import TaskResults
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.drivers import DriverProcessRow
from warrener_services.control_plane.db.rows.events import EventProcessorInboxRow, EventProcessorInboxType
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand, RunAuditEntry, RunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import DependencyEdge, EndedAttemptRow, TaskRow, is_active
from warrener_services.control_plane.events.topics import format_task_key
from warrener_services.control_plane.rules.quarantine import HostQuarantine
from warrener_services.control_plane.runs.task_results import load_task_results
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.state.storage_quotas import StoredItem
from warrener_services.scheduler.tick.activity import TickActivity
from warrener_services.scheduler.tick.alerts import build_dead_letter_alert
from warrener_services.scheduler.tick.attempts import TickAttempts
from warrener_services.scheduler.tick.cpu_budget import TickCpuBudget
from warrener_services.scheduler.tick.maps import TickMaps
from warrener_services.scheduler.tick.outbox import EVENT_TRANSITIONS, TickOutbox
from warrener_services.scheduler.tick.plan_configuration import TickConfigFiles
from warrener_services.scheduler.tick.results import TickResults
from warrener_services.scheduler.tick.runs import TickRuns
from warrener_services.scheduler.tick.scheduling_keys import compute_scheduling_key
from warrener_services.scheduler.tick.tasks import TickTasks
from warrener_services.scheduler.tick.throttles import TickThrottles

MAX_CHANGED_TASKS = 5_000
"""A tick that has created or changed this many tasks postpones further work, because all other runs wait for it."""
_MAX_ITEM_SPEC_BYTES = 10_000_000
"""A tick also postpones further work when the specs of its new map items reach this total size."""
BUILD_REVIEW_DELAY = timedelta(seconds=1)
"""How long a generated env task is ready before the jobs that wait for it are checked."""
ATTEMPT_FIELDS = dict.fromkeys(
    (
        "worker",
        "instance_id",
        "dispatched_at",
        "started_at",
        "cause",
        "message",
        "exit_code",
        "partial_output_dir",
        "partial_output_host",
        "job_id",
        "node",
        "in_pilot",
    )
)
_LAST_ATTEMPT_STATES = FINAL_TASK_STATES | {TaskState.DEFERRED}
"""The states that end an attempt without `record_attempt`, which is called whenever another attempt will follow."""


class Tick:
    """One scheduling transaction, which reads the database, updates the in-memory state, and collects changes.

    All handlers take the tick as their first argument. Its groups, such as `tasks`, `runs` and `maps`, hold the
    uncommitted changes of one feature each. Its own methods are the operations that involve several groups.
    """

    def __init__(self, state: SchedulerState, config: SchedulerConfig, tx: Transaction, now: datetime) -> None:
        self.state = state
        self.config = config
        self.tx = tx
        self.now = now
        self.changes = ChangeSet()
        """The changes to write to the database. They are complete only in the result of `finalize`."""
        self.should_poll = False
        """Whether this tick polls the database. `SchedulerState.schedule_poll` requests that of a later tick."""
        self.should_poll_runs = False
        """Whether the tick reads the new runs, even if it does not poll for anything else."""
        self.was_woken = False
        """Whether another service has announced that it has written to the database."""
        self.activity = TickActivity(now)
        self.outbox = TickOutbox(config, now, state.fleet.get_heartbeat_seq)
        self.tasks = TickTasks(state, tx)
        self.runs = TickRuns(state, tx, now, self.outbox, self.changes, activity=self.activity)
        self.maps = TickMaps(tx, self.changes.maps, state.maps)
        self.results = TickResults(tx)
        self.attempts = TickAttempts()
        self.throttles = TickThrottles(state, tx, self.runs, self.tasks)
        self.config_files = TickConfigFiles(state, tx)
        self.cpu = TickCpuBudget(state.cpu_usage, config.cpu_clock, now, self.changes)
        self.quarantines: dict[str, HostQuarantine | None] = {}
        """The changed failure records of hosts. None deletes a record."""
        self.driver_processes: dict[RunId, DriverProcessRow | None] = {}
        """The changed processes of workflow functions. None deletes a record."""
        self._fenced_shards: set[int] = set()

    # ── Tasks ────────────────────────────────────────────────────────────────────────────────────────────────

    def transition(self, row: TaskRow, transition: TaskTransition, **fields: Any) -> None:
        """Change a task's state, set the given fields, and update all in-memory counters and queues.

        Raises:
            IllegalTransitionError: If the task's state does not allow the transition. Nothing is changed in that case.
        """
        new_state = apply_transition(row.state, transition)
        throttle = self.throttles.get(row.run) if row.policy.groups else None
        was_active = throttle is not None and is_active(row)
        self.tasks.mark_dirty(row)
        self.state.untrack(row)
        if self.state.ready_queues.share_usage.in_flight and new_state not in IN_FLIGHT_STATES:
            charged_from = fields.get("started_at") or row.started_at or self.now
            if len(self.state.fleet.pools.rows) > 1:  # An invented run time would delay the owner in other pools.
                charged_from = max(charged_from, row.dispatched_at or self.now)
            self.state.ready_queues.share_usage.charge_end(row, self.now - charged_from)
        if fields.get("scheduling_key", row.scheduling_key) != row.scheduling_key:
            self.tasks.mark_key_changed(row)
        if new_state in _LAST_ATTEMPT_STATES and row.state in IN_FLIGHT_STATES:
            started_at = fields.get("started_at") or row.started_at
            worker = fields.get("worker") or row.worker
            self.activity.add_attempt(row, transition, started_at, fields.get("cause"), worker, fields.get("exit_code"))
        row.state = new_state
        row.wait_type = None
        for name, value in fields.items():
            setattr(row, name, value)
        self._release_cache_lease(row)
        if throttle is not None and (change := is_active(row) - was_active):
            self.throttles.add_active(row, throttle, change)
        if new_state in FINAL_TASK_STATES:
            row.due_at = None
            row.finished_at = self.now
            if row.has_failed and row.policy.allow_failure:
                row.excused = True
            self.tasks.add_finished(row)
            self.activity.add_finished(row)
            if row.policy.uses_events and (row.wait_state.has_waited or (row.parent is None and row.spec.produces)):
                self.add_inbox_item(EventProcessorInboxType.TASK_ENDED, format_task_key(row.ref))
            self.state.crashes.forget(row.ref)
        if new_state not in IN_FLIGHT_STATES:
            self.state.attempts.end(row.ref)
        self.state.track(row)
        self.state.schedule_poll(row.due_at)
        if new_state in FINAL_TASK_STATES or (transition in EVENT_TRANSITIONS and row.visible_state is new_state):
            self.outbox.add_task_event(row)

    def _release_cache_lease(self, row: TaskRow) -> None:
        miss = row.wait_state.miss
        if miss is not None and miss.lease and not row.holds_cache_lease:
            self.results.released[row.ref] = self.results.release(row.ref, miss.lease)
            self.update_wait_state(row, miss=replace(miss, lease=""))

    def make_ready(self, row: TaskRow, transition: TaskTransition) -> None:
        """Make a task ready after its dependencies are met, its retry delay has passed, or it was requeued."""
        if transition is TaskTransition.NEEDS_MET and self.throttles.must_hold(row):
            self.set_timer(row, None)
            self.throttles.hold(row)
        else:
            self.enqueue(row, transition)

    def enqueue(self, row: TaskRow, transition: TaskTransition) -> None:
        """Put a task for which `max_parallel` has a slot into its ready queue."""
        # A task is requeued either immediately or after a backoff.
        is_requeued = transition is TaskTransition.REQUEUE or (row.requeues and row.due_at)
        if is_requeued and row.ready_at:
            ready_at = row.ready_at
            queued_at = row.queued_at or row.ready_at
        else:
            ready_at = self.now
            queued_at = self._assign_queue_time(row)
        level = get_aged_level(row.priority, self.now - ready_at)
        self.transition(
            row,
            transition,
            ready_at=ready_at,
            queued_at=queued_at,
            level=level,
            due_at=self.runs.get_start_deadline(row, ready_at),
            worker=None,
            instance_id=None,
            dispatched_at=None,
            started_at=None,
            job_id=None,
            node=None,
            in_pilot=None,
            scheduling_key=compute_scheduling_key(self.state, row),
        )
        if is_requeued:
            # After a state reload, the scheduling key may differ from the stored one.
            self.tasks.mark_key_changed(row)
        if row.run in self.state.runs.paused:
            self.transition(row, TaskTransition.HOLD, due_at=None)
        elif row.due_at is not None and row.due_at < self.now:
            self.tasks.overdue[row.ref] = row, None
        elif row.role in BUILD_ROLES:
            row.due_at = self.now + BUILD_REVIEW_DELAY
            self.state.schedule_poll(row.due_at)

    def _assign_queue_time(self, row: TaskRow) -> datetime:
        if (
            row.policy.is_workflow_function and row.queued_at is not None
        ):  # A turn must not wait behind the driver's own calls.
            return row.queued_at
        if row.policy.reads_temporary_files and row.queued_at is not None:  # It has the place of their producer.
            return row.queued_at
        if row.role in FILE_REQUEST_ROLES:
            # A request is short and may finish many tasks, so it precedes every queue time that its run's jobs can get.
            return self.runs.read(row.run).accepted_at - ARRIVAL_WINDOW
        arrivals = self.state.attempts.queue_loads[get_pool_queue(DEFAULT_POOL, row.task_queue)].arrivals
        if row.policy.queue_order == "lifo":
            return arrivals.assign_lifo(self.now, self.state.scheduling.policy.starvation_timeout)
        return arrivals.assign(row.run, self.now)

    def update_task(self, row: TaskRow, **fields: Any) -> None:
        """Set fields that affect how a task is counted or sorted, without changing its state."""
        self.tasks.mark_dirty(row)
        self.state.untrack(row)
        for name, value in fields.items():
            setattr(row, name, value)
        self.tasks.mark_key_changed(row)
        self.state.track(row)

    def set_timer(self, row: TaskRow, due_at: datetime | None) -> None:
        """Have the timer handler look at a task again at `due_at`. None stops the task's timer."""
        self.tasks.mark_dirty(row)
        row.due_at = due_at
        self.state.schedule_poll(due_at)

    def fail(self, row: TaskRow, cause: str | None, message: str | None, **fields: Any) -> None:
        """Fail a task without a retry, and set further fields of its row."""
        self.transition(row, TaskTransition.FAIL, cause=cause, message=message, **fields)

    def retry(
        self, row: TaskRow, delay: timedelta, cause: FailureCause, message: str, exit_code: int | None,
        *, worker: WorkerName | None,
    ) -> None:  # fmt: skip
        """Record a failed attempt, and schedule a retry after a delay."""
        self.record_attempt(row, TaskTransition.RETRY, cause, message, exit_code, worker=worker)
        self.attempts.retried[row.ref] = self.changes.attempts.ended[-1]
        due_at = self.now + delay
        self.schedule_attempt(
            row, TaskTransition.RETRY, due_at, tries=row.tries + 1, cause=cause, message=message, exit_code=exit_code
        )

    def schedule_attempt(self, row: TaskRow, transition: TaskTransition, due_at: datetime, **fields: Any) -> None:
        """End a task's current attempt, which the caller has recorded, and make the task wait for its next one."""
        self.transition(row, transition, due_at=due_at, **(ATTEMPT_FIELDS | fields))

    def update_wait_state(self, row: TaskRow, **fields: Any) -> None:
        """Replace fields of a task's `TaskWaitState`."""
        self.tasks.mark_dirty(row)
        row.wait_state = row.wait_state.with_changes(fields)

    def set_files(self, row: TaskRow, files: str | None) -> None:
        """Commit the outputs of a task, which are given as the `text` of its `TaskFiles`."""
        self.tasks.mark_dirty(row)
        row.files = files
        run = self.runs.get_for_update(row.run) if parse_task_files(files).outputs else None
        if run is not None and not run.has_files:
            run.has_files = True
            self.runs.mark_dirty(run)

    def record_attempt(
        self, row: TaskRow, transition: TaskTransition, cause: str | None, message: str, exit_code: int | None = None,
        *, worker: WorkerName | None = None, was_circuit_open: bool = False, has_started: bool = True,
    ) -> None:  # fmt: skip
        """Add a task's current attempt to the history, before the task gets another attempt.

        Unless it `has_started`, the next attempt takes over the number that users see.
        """
        if row.state in IN_FLIGHT_STATES:
            self.activity.add_attempt(row, transition, row.started_at, cause, worker or row.worker, exit_code)
        if transition is not TaskTransition.REQUEUE:
            row.requeues = 0
        self.changes.attempts.ended.append(
            EndedAttemptRow(
                row.run,
                row.n,
                row.attempt,
                transition,
                worker or row.worker,
                row.dispatched_at,
                row.started_at,
                self.now,
                cause,
                message,
                exit_code,
                was_circuit_open,
                row.ready_at,
                row.job_id,
                row.node,
                row.in_pilot,
                row.visible_attempt if has_started else 0,
            )
        )
        row.uncounted_attempts += not has_started

    @property
    def is_idle(self) -> bool:
        """Whether nothing suggests that the database has changed, so that the tick need not look for changes."""
        return not self.should_poll and not self.state.is_busy(self.now)

    @property
    def has_changes(self) -> bool:
        """Whether any task or run was added, changed or fetched for modification."""
        return bool(self.tasks.changed or self.tasks.new or self.runs.new or self.runs.changed or self.attempts.usage)

    def expand(self, run: RunRow, tasks: Iterable[TaskRow], needs: Iterable[DependencyEdge]) -> None:
        """Add all of a run's tasks, or one chunk of them.

        Tasks without dependencies become ready immediately. Those with unrendered templates, a delay or an approval,
        and those of a linked run, are instead started by a later tick, once they and their successors are committed.
        """
        self.runs.mark_dirty(run)
        self.runs.expanded.add(run.id)
        self.state.runs.dependency_graphs.pop(run.id, None)
        self.changes.tasks.new_needs.extend(needs)
        for row in tasks:
            self.tasks.new[row.ref] = row
            if row.flags and TaskFlag.UNCOUNTED in row.flags:
                run.hidden_tasks = (run.hidden_tasks or 0) + 1
            if not row.unmet_needs and (row.templated or row.policy.has_start_gate or run.continues):
                row.due_at = self.now
                self.state.schedule_poll(self.now)
            elif not row.unmet_needs:
                row.level = get_initial_level(row.priority)
                self.make_ready(row, TaskTransition.NEEDS_MET)

    def get_upstream_results(self, run: RunId, unresolved_spec: Mapping[str, Any]) -> TaskResults:
        """Return the upstream results that an unresolved spec refers to, including this tick's changes.

        Raises:
            TaskFailedError: With cause `TEMPLATE`, if the results cannot be loaded, for example if they are too large.
        """
        if not unresolved_spec["task_numbers"]:
            return {}
        return load_task_results(
            self.tx,
            run,
            unresolved_spec,
            self.tasks.finished_by_ref,
            self.maps.changed | self.maps.new,
        )

    def get_last_task_number(self, run: RunId) -> int:
        """Return the highest number that a run's tasks use or its maps have reserved, including uncommitted ones."""
        numbers = [row.first + (row.size or row.created) - 1 for row in self.maps.new.values() if row.run == run]
        if run in self.runs.expanded:
            numbers += [ref.n for ref in self.tasks.new if ref.run == run]
        numbers += [row.n for row in self.tasks.new_helpers.get(run, ())[-1:]]
        return max([self.tx.maps.get_last_task_number(run), *numbers])

    @property
    def is_full(self) -> bool:
        """Whether further runs and commands must wait for the next tick."""
        changed = len(self.tasks.new) + len(self.tasks.changed)
        return changed >= MAX_CHANGED_TASKS or self.maps.spec_bytes >= _MAX_ITEM_SPEC_BYTES

    # ── Commands, alerts, inbox items and dead letters ───────────────────────────────────────────────────────

    def add_command(
        self, run: RunId, action: CommandAction, reason: str | None = None, detail: str | None = None
    ) -> None:
        """Store a command for a run when this tick commits, and have the leader of its shard poll for it at once."""
        self.changes.commands.new.append(NewRunCommand(run, action, self.now, reason, detail))
        shard = get_run_shard(run)
        if self.state.owns(shard):
            self.state.schedule_poll(self.now)
        else:
            self.outbox.wake(shard)

    def audit_command(self, command: RunCommand, problem: str | None = None) -> None:
        """Record in the audit log that a command was executed, or why it was not."""
        self.changes.commands.audit_entries.append(
            RunAuditEntry(command.run, command.action, self.now, command.actor, command.reason, command.detail, problem)
        )

    def alert(self, alert: Alert) -> None:
        """Raise an alert when this tick commits. If the alert is already open, only its count increases."""
        self.changes.alerts.append((alert, self.now))

    def reserve_storage(self, pool: str, item: StoredItem, weight: float = 1.0) -> bool:
        """Return whether an item that a worker pool has caused is within the pool's hourly quota, and count it."""
        if not (is_allowed := self.state.storage_quotas.reserve(pool, item, self.now, weight)):
            self.state.count_ignored(f"{item} over the pool's quota")
        return is_allowed

    def add_inbox_item(self, item_type: EventProcessorInboxType, subject: str, body: str = "") -> None:
        """Send an item to the event processor's inbox when this tick commits."""
        self.changes.events.inbox_items.append(EventProcessorInboxRow(0, item_type, subject, body, self.now))

    def dead_letter(self, message: DeadLetterRow) -> None:
        """Store an unprocessable message as a dead letter, and raise an alert."""
        self.changes.messages.dead_letters.append(message)
        self.state.has_new_dead_letters = True
        self.alert(build_dead_letter_alert(message))

    # ── Shards ───────────────────────────────────────────────────────────────────────────────────────────────

    def owns(self, shard: int) -> bool:
        """Return whether this scheduler leads a shard.

        If it does, the commit will check the shard's epoch. A scheduler that was suspended and lost the shard therefore
        cannot reply from outdated state.
        """
        if not self.state.owns(shard):
            return False
        self._fenced_shards.add(shard)
        return True

    def fence_all_shards(self) -> None:
        """Make the commit check the epochs of all our shards, because this tick is valid only if we still lead them."""
        self._fenced_shards.update(self.state.epochs)

    # ── Finalizing ───────────────────────────────────────────────────────────────────────────────────────────

    def finalize(self, sent: Sequence[str] = ()) -> ChangeSet:
        """Finish the tick, and return the changes to write. `sent` holds the IDs of confirmed outbox messages."""
        changes = self.changes
        changes.epochs = self._collect_epochs()
        self.results.finalize(changes.results)
        self.runs.finalize()
        self.tasks.finalize(changes.tasks)
        self.maps.finalize()
        self.attempts.finalize(changes.attempts)
        changes.attempts.stale_reports = self.state.attempts.cap_stale_reports(changes.attempts.stale_reports)
        changes.workers.quarantines = [entry for _, entry in sorted(self.quarantines.items()) if entry is not None]
        changes.workers.cleared_quarantines = sorted(host for host, entry in self.quarantines.items() if entry is None)
        if self.driver_processes:
            changes.drivers.processes = [row for row in self.driver_processes.values() if row is not None]
            changes.drivers.ended_processes = [run for run, row in self.driver_processes.items() if row is None]
        self.outbox.finalize(self.runs.read_many(self.outbox.runs_with_events))
        changes.messages.outgoing = self.outbox.reliable
        changes.messages.sent_ids = sent
        return changes

    def _collect_epochs(self) -> dict[int, int]:
        """Return the epochs of the shards that this tick writes to or replies for."""
        touched = set(self._fenced_shards)
        touched.update(row.shard for row in self.tasks.new.values())
        touched.update(change.row.shard for change in self.tasks.changed.values())
        touched.update(run.shard for run in self.runs.changed.values())
        epochs = {shard: self.state.epochs[shard] for shard in touched if shard in self.state.epochs}
        assert len(epochs) == len(touched), "a tick may only write to shards that this scheduler leads"
        return epochs

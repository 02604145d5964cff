"""The tick, which processes all messages that arrived since the previous tick in one transaction.

    messages ─▶ handlers ─▶ transitions ─▶ successors ─▶ runs ─▶ dispatch ─▶ commit ─▶ publish ─▶ ack

A tick is the scheduler's group commit. When the scheduler is idle, a tick handles a single message. Under load, it
handles all messages that arrived while the previous tick was being committed.

A tick is synchronous, modifies the in-memory state in place, only reads from the database, and sends nothing. Its
changes are written together at its end, and its messages are published after that commit. If anything raises, nothing
has been written, and the in-memory state is discarded and reloaded.
"""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any

from warrener.core.errors import FailureCause
from warrener.core.ids import AttemptRef, InstanceId, RunId, TaskRef, WorkerName, get_creation_key
from warrener.core.json_utils import Json
from warrener.core.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    TaskFlag,
    TaskState,
    Transition,
    apply_transition,
    can_transition,
)
from warrener.db.base import Transaction
from warrener.db.changes import ChangeSet
from warrener.db.rows.diagnostics import DeadLetterRow, LogChunkRow
from warrener.db.rows.events import InboxItemRow, InboxItemType
from warrener.db.rows.maps import MapRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import AttemptRow, DependencyEdge, TaskChange, TaskRow, UsageRow, is_active
from warrener.events.topics import format_task_key
from warrener.scheduling.alerts import Alert
from warrener.scheduling.fleet.quarantine import HostQuarantine
from warrener.scheduling.ordering import get_aged_level, get_initial_level
from warrener.scheduling.run_throttle import RunThrottle
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflow.planning.map_items import parse_item_chunk
from warrener.workflow.planning.plan import RunPlan
from warrener.workflow.planning.task_results import load_task_results
from warrener.workflow.planning.unresolved_spec import TaskResults
from warrener.workflow.templates.filters import EvaluationBudget
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.state.maps import ActiveMap
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.alerts import build_dead_letter_alert, build_task_end_alerts
from warrener_services.scheduler.tick.config_files import TickConfigFiles
from warrener_services.scheduler.tick.cpu_budget import CpuBudget
from warrener_services.scheduler.tick.outbox import EVENT_TRANSITIONS, TickOutbox
from warrener_services.scheduler.tick.runs import TickRuns
from warrener_services.scheduler.tick.scheduling_keys import compute_initial_key

MAX_CHANGED_TASKS = 5_000
"""A tick that has created or changed this many tasks postpones further work, because all other runs wait for it."""
MAX_PLANNING_COST = 500_000_000
"""A tick also postpones further work when its planning cost reaches this value, which is about half a second."""
_ATTEMPT_FIELDS = dict.fromkeys(
    ("worker", "instance_id", "dispatched_at", "started_at", "cause", "message", "exit_code")
)


@dataclass(slots=True)
class OutdatedAdditions:
    """The reopened tasks of a run that had generated other tasks, which are about to be removed."""

    adders: set[str] = field(default_factory=set)
    held_back: list[tuple[TaskRow, str | None, TaskRow]] = field(default_factory=list)
    """Dependency results that were withheld so that the generated tasks do not start, as (dependency, condition, task).
    """


class Tick:
    """One unit of work, which reads from a transaction, modifies the in-memory state, and collects the changes.

    All handlers take the tick as their first argument, and change tasks and runs through it.
    """

    def __init__(self, state: SchedulerState, config: SchedulerConfig, tx: Transaction, now: datetime) -> None:
        self.state, self.config, self.tx, self.now = state, config, tx, now
        self.outbox = TickOutbox(config, now, state.fleet.get_heartbeat_seq)
        self.changes = ChangeSet()
        """The changes to write to the database. They are complete only in the result of `finalize`."""
        self.cpu = CpuBudget(state.cpu_usage, config.cpu_clock, now, self.changes)
        self.runs = TickRuns(state, tx, now, self.outbox, self.changes)
        self.finished: list[TaskRow] = []
        self.finished_by_ref: dict[TaskRef, TaskRow] = {}  # The same tasks as `finished`, by reference.
        self.propagated_count = 0  # How many of the finished tasks have been propagated to their successors.
        self._counted = 0  # How many of the finished tasks have been added to their runs' counts.
        self.unthrottled_runs: set[RunId] = set()  # The throttled runs whose number of active tasks has decreased.
        # The tasks that this tick has held back, which the database does not show as held yet.
        self.held: dict[RunId, list[TaskRow]] = defaultdict(list)
        self.retried: dict[TaskRef, AttemptRow] = {}
        """The attempts that failed in this tick and will be retried."""
        # The key of the row being processed, which is quarantined if the tick raises.
        self.current_row: Hashable | None = None
        self.log_chunks: dict[tuple[TaskRef, int, str, int], LogChunkRow] = {}
        # The tasks that each crashed worker instance held.
        self.attempts_of_dead_workers: dict[InstanceId, set[TaskRef]] = {}
        # The runs that lost an attempt because its worker went silent.
        self.runs_with_lost_attempts: set[RunId] = set()
        # The cost of planning runs, and of evaluating templates, map items and child runs, in `EvaluationBudget` units.
        self.planning_cost = self.evaluation_cost = 0
        self._budget = EvaluationBudget()
        self.quarantines: dict[str, HostQuarantine | None] = {}  # The changed records by host. None deletes the record.
        self._new_maps: dict[TaskRef, MapRow] = {}
        self._maps: dict[TaskRef, MapRow] = {}
        # The specs rendered in this tick, by task and attempt number.
        self.rendered_specs: dict[tuple[TaskRef, int], str] = {}
        self.usage: dict[AttemptRef, UsageRow] = {}
        """The new resource usage and progress of attempts. Few attempts report any."""
        self.deferred_commands: dict[int, bool] = {}
        """The IDs of the commands that this tick defers until their run is admitted (True) or releases (False)."""
        self.expanded: set[RunId] = set()
        """The runs that this tick has expanded, so that some or all of their tasks are not committed yet."""
        self.revised_edges: dict[RunId, Mapping[int, Sequence[tuple[str | None, TaskRow]]]] = {}
        """For each run that this tick has revised, the successors of each task with their edge conditions."""
        self.outdated_additions: dict[RunId, OutdatedAdditions] = {}
        """The runs in which this tick has reopened a task that had generated other tasks."""
        self.opened_maps: list[TaskRow] = []
        """The newly opened maps with successors, some of which may follow them item by item."""
        self.postponed_maps: set[TaskRef] = set()  # The maps whose next items must wait for the next tick.
        self.finished_upstream_items: list[tuple[TaskRow, TaskRow]] = []
        """Pairs of an already finished map item and the newly created item that follows it."""
        self.following_items: dict[TaskRef, list[TaskRow]] = defaultdict(list)
        """For each unfinished map item, the items that this tick has created to follow it."""
        self._new_tasks: dict[TaskRef, TaskRow] = {}
        self._runs_with_new_tasks: set[RunId] = set()  # The runs that already had tasks and got more in this tick.
        self._changed: dict[TaskRef, TaskChange] = {}
        self._fenced_shards: set[int] = set()
        # New map items that await, produce, defer or are cached, and so must go through `start_task`.
        self.unstarted_items: list[TaskRow] = []
        self.config_files = TickConfigFiles(state, tx)
        # The tasks that became ready after their start deadline, each with the name of its last dependency.
        self.overdue: dict[TaskRef, tuple[TaskRow, str | None]] = {}
        self.boosted_priorities: dict[TaskRef, int] = {}
        """For each task that the starvation guard chose, the priority of the tasks it overtakes, used for its message.
        """

    def prepare_plan(self, plan: RunPlan, *, late: bool = False) -> RunPlan:
        """Return a plan with task classes and targets applied. See `TickConfigFiles.prepare_plan`."""
        return self.config_files.prepare_plan(plan, late=late, is_accepted=self.current_row is not None)

    # ── Tasks ────────────────────────────────────────────────────────────────────────────────────────────────

    def get_current(self, loaded: TaskRow) -> TaskRow:
        """Return the in-memory object of a task that was just read from the database, so that there is only one."""
        return self.get_changed(loaded.ref) or self.state.find(loaded.ref) or loaded

    def get_changed(self, ref: TaskRef) -> TaskRow | None:
        """Return a task if this tick has created or changed it, otherwise None."""
        change = self._changed.get(ref)
        return change.row if change is not None else self._new_tasks.get(ref)

    def list_changed_in_run(self, run: RunId) -> list[TaskRow]:
        """Return the tasks of a run that this tick has created or changed."""
        changed = [change.row for ref, change in self._changed.items() if ref.run == run]
        return changed + [row for row in self._new_tasks.values() if row.run == run]

    @property
    def new_tasks(self) -> Iterable[TaskRow]:
        return self._new_tasks.values()

    @property
    def changed(self) -> Iterable[TaskChange]:
        return self._changed.values()

    def mark_dirty(self, row: TaskRow) -> None:
        """Mark a task to be saved, and remember its stored state and attempt. Call this before changing either."""
        if row.ref not in self._new_tasks and row.ref not in self._changed:
            self._changed[row.ref] = TaskChange(row, row.state, row.attempt)

    def transition(self, row: TaskRow, transition: Transition, **fields: Any) -> None:
        """Change a task's state, set the given fields, and update all in-memory counters and queues.

        Raises:
            IllegalTransitionError: If the task's state does not allow the transition. Nothing is changed in that case.
        """
        new_state = apply_transition(row.state, transition)
        throttle = self.get_throttle(row.run) if row.policy.groups else None
        was_active = throttle is not None and is_active(row)
        self.mark_dirty(row)
        self.state.untrack(row)
        if self.state.ready_queues.share_usage.in_flight and new_state not in IN_FLIGHT_STATES:
            self.state.ready_queues.share_usage.charge_end(
                row, self.now - (fields.get("started_at") or row.started_at or self.now)
            )
        if fields.get("scheduling_key", row.scheduling_key) != row.scheduling_key and row.ref in self._changed:
            self._changed[row.ref].key_changed = True
        row.state, row.wait_type, row.child_run = new_state, None, None
        for name, value in fields.items():
            setattr(row, name, value)
        if throttle is not None and (change := is_active(row) - was_active):
            throttle.add_active(row.policy.groups, change)
            if change < 0:
                self.unthrottled_runs.add(row.run)
            self._update_outer_throttles(row.run, throttle)
        if new_state in FINAL_TASK_STATES:
            row.due_at, row.finished_at = None, self.now
            if row.has_failed and row.policy.allow_failure:
                row.excused = True
            self.finished.append(row)
            self.finished_by_ref[row.ref] = row
            if row.policy.uses_events:
                self.add_inbox_item(InboxItemType.TASK_ENDED, format_task_key(row.ref))
            self.state.crashes.forget(row.ref)
        if new_state not in IN_FLIGHT_STATES:
            self.state.attempts.end(row.ref)
        self.state.track(row)
        self.state.schedule_poll(row.due_at)
        if new_state in FINAL_TASK_STATES or transition in EVENT_TRANSITIONS:
            self.outbox.add_task_event(row)

    def make_ready(self, row: TaskRow, transition: Transition) -> None:
        """Make a task ready after its dependencies are met, its retry delay has passed, or it was requeued."""
        if transition is Transition.NEEDS_MET and self.get_throttle_capacity(row) < 1:
            self.mark_dirty(row)
            row.due_at = None  # The task is held until another task of the run finishes.
            self.held[row.run].append(row)
            return
        # A task is requeued either immediately or after a backoff.
        is_requeued = transition is Transition.REQUEUE or (row.requeues and row.due_at)
        if is_requeued and row.ready_at:
            ready_at, queued_at = row.ready_at, row.queued_at or row.ready_at
        else:
            ready_at, queued_at = self.now, self._assign_queue_time(row)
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
            scheduling_key=compute_initial_key(self.state, row),
        )
        if is_requeued and row.ref in self._changed:
            # After a state reload, the scheduling key may differ from the stored one.
            self._changed[row.ref].key_changed = True
        if row.run in self.state.runs.paused:
            self.transition(row, Transition.HOLD, due_at=None)
        elif row.due_at is not None and row.due_at < self.now:
            self.overdue[row.ref] = row, None

    def _assign_queue_time(self, row: TaskRow) -> datetime:
        arrivals = self.state.attempts.queue_loads[row.task_queue].arrivals
        if row.policy.queue_order == "lifo":
            return arrivals.assign_lifo(self.now, self.state.scheduling.policy.starvation_timeout)
        return arrivals.assign(row.run, self.now)

    def update_task(self, row: TaskRow, **fields: Any) -> None:
        """Set fields that affect how a task is counted or sorted, without changing its state."""
        self.mark_dirty(row)
        self.state.untrack(row)
        for name, value in fields.items():
            setattr(row, name, value)
        if row.ref in self._changed:
            self._changed[row.ref].key_changed = True
        self.state.track(row)

    def get_throttle_capacity(self, row: TaskRow) -> float:
        """Return how many more tasks like this one may become active under the `max_parallel` of its run and groups."""
        if not row.policy.groups:
            return math.inf
        return min(self.get_throttle(row.run).get_capacity(row.policy.groups), self.get_run_capacity(row.run))

    def get_run_capacity(self, run: RunId) -> float:
        """Return how many more tasks a run may start under its own `max_parallel` and that of its ancestor runs.

        If an ancestor is full, it records this run so that it can offer it the next free slot.
        """
        throttle = self.get_throttle(run)
        capacity = throttle.limits.get("", math.inf) - throttle.active[""]
        if throttle.parent is None:
            return capacity
        available = (throttle.active[""] == 0) + max(0, self.get_run_capacity(throttle.parent))
        if available < 1 <= capacity:
            self.get_throttle(throttle.parent).borrowers[run] = None
        return min(capacity, available)

    def _update_outer_throttles(self, run: RunId, throttle: RunThrottle) -> None:
        while throttle.parent is not None:
            outer = self.get_throttle(throttle.parent)
            if outer.update_lent(run, throttle) < 0:
                self.unthrottled_runs.add(throttle.parent)
            else:
                outer.borrowers[run] = None  # A map in the child run may have more items than it found slots for.
            run, throttle = throttle.parent, outer

    def get_throttle(self, run: RunId) -> RunThrottle:
        """Return a run's throttle, and count the run's active tasks on first use."""
        throttle = self.state.runs.throttles.get(run)
        if throttle is None:
            row = self.runs.get_for_update(run)
            maximums = {} if row is None or row.groups is None else json.loads(row.groups)
            active = (row.policy.groups for row in self.list_run_tasks(run) if is_active(row))
            throttle = self.state.runs.throttles[run] = RunThrottle.from_active(maximums, active)
            if row is not None and "" in maximums:
                self._link_throttle(row, throttle)
        return throttle

    def _link_throttle(self, run: RunRow, throttle: RunThrottle) -> None:
        """Link a newly created throttle to the throttles of its parent run and child runs."""
        parent = None if run.parent is None else self.runs.read_many({run.parent}).get(run.parent)
        if parent is not None and parent.finished_at is None and "" in json.loads(parent.groups or "{}"):
            throttle.parent = parent.id
        new = [entry.id for entry in self.runs.new.values() if entry.parent == run.id]
        stored = () if run.id in self.runs.new else self.tx.runs.list_active_children(run.id)
        for name, inner in sorted(
            self.runs.read_many({*stored, *new}).items(), key=lambda item: get_creation_key(item[0])
        ):
            if inner.finished_at is None and inner.groups is not None:
                self.get_throttle(name).parent = run.id if "" in json.loads(inner.groups) else None
                throttle.update_lent(name, self.get_throttle(name))
                throttle.borrowers[name] = None

    def retry(
        self, row: TaskRow, delay: timedelta, cause: FailureCause, message: str, exit_code: int | None,
        *, worker: WorkerName | None,
    ) -> None:  # fmt: skip
        """Record a failed attempt, and schedule a retry after a delay."""
        self.record_attempt(row, Transition.RETRY, cause, message, exit_code, worker=worker)
        self.retried[row.ref] = self.changes.attempts.ended[-1]
        due_at = self.now + delay
        self.schedule_attempt(
            row, Transition.RETRY, due_at, tries=row.tries + 1, cause=cause, message=message, exit_code=exit_code
        )

    def schedule_attempt(self, row: TaskRow, transition: Transition, due_at: datetime, **fields: Any) -> None:
        """End a task's current attempt, which the caller has recorded, and make the task wait for its next one."""
        self.transition(row, transition, due_at=due_at, **(_ATTEMPT_FIELDS | fields))

    def update_wait_state(self, row: TaskRow, **fields: Any) -> None:
        """Replace fields of a task's `WaitState`."""
        self.mark_dirty(row)
        row.wait_state = replace(row.wait_state, **fields)

    def reset_resume_point(self, row: TaskRow) -> None:
        """Make a task's next attempt start from scratch, without an earlier checkpoint, child run or progress."""
        if row.can_resume:
            self.mark_dirty(row)
            row.first_attempt = row.attempt + 1

    def record_attempt(
        self, row: TaskRow, transition: Transition, cause: str | None, message: str, exit_code: int | None = None,
        *, worker: WorkerName | None = None,
    ) -> None:  # fmt: skip
        """Add a task's current attempt to the history, before the task gets another attempt."""
        if transition is not Transition.REQUEUE:
            row.requeues = 0
        self.changes.attempts.ended.append(
            AttemptRow(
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
            )
        )

    @property
    def has_changes(self) -> bool:
        """Whether any task or run was added, changed or fetched for modification."""
        return bool(self._changed or self._new_tasks or self.runs.new or self.runs.changed or self.usage)

    def replace_spec(self, row: TaskRow, spec: str, *, templated: bool) -> None:
        """Replace a task's spec. `templated` says whether the new spec still has unrendered templates."""
        row.spec, row.templated = spec, templated
        self.mark_dirty(row)
        if (change := self._changed.get(row.ref)) is not None:
            change.spec_changed = True

    def replace_policy(self, row: TaskRow, policy: TaskPolicy) -> None:
        """Replace a task's policy."""
        row.policy = policy
        self.replace_spec(row, row.spec, templated=row.templated)

    def set_flag(self, row: TaskRow, flag: TaskFlag, *, value: bool = True) -> None:
        """Set or clear a flag of a task."""
        self.mark_dirty(row)
        row.flags = row.flags | flag if value else row.flags & ~flag

    def merge_changes(self, changes: ChangeSet) -> None:
        """Add a chunk of changes, which background planning computed for a finished run, to this tick."""
        for change in changes.tasks.updated:
            self._changed[change.row.ref] = change
            self.state.schedule_poll(change.row.due_at)
        for entry in changes.maps.new:
            self.save_map(entry, is_new=True)
        for entry in changes.maps.updated:
            self.save_map(entry)
        for entry in (*changes.maps.new, *changes.maps.updated):
            if entry.is_open:
                self.state.maps.add(ActiveMap(entry))
        self.changes.maps.new_items += changes.maps.new_items
        self.changes.maps.removed_items += changes.maps.removed_items
        self.changes.attempts.ended += changes.attempts.ended
        self.changes.commands.new += changes.commands.new
        self.changes.commands.audit_entries += changes.commands.audit_entries
        self.changes.workers.cleared_crash_counts += changes.workers.cleared_crash_counts
        self.changes.events.inbox_items += changes.events.inbox_items
        self.changes.alerts += changes.alerts

    def list_cancellable_tasks(self, run: RunRow, stored: Sequence[TaskRow], limit: int) -> list[TaskRow]:
        """Return the cancellable tasks among `stored`, plus the run's ready, in-flight and new tasks that it may lack.

        `limit` is the limit of the query that returned `stored`.
        """
        rows = {row.ref: row for row in map(self.get_current, stored)}
        if run.tasks > limit:
            known = (*self.state.attempts.in_flight.values(), *self.state.ready_queues.rows.values())
            rows |= {row.ref: row for row in known if row.run == run.id}
        if not stored or run.id in self._runs_with_new_tasks:
            rows |= {row.ref: row for row in self._new_tasks.values() if row.run == run.id}
        return [row for row in rows.values() if can_transition(row.state, Transition.CANCEL)]

    def list_run_tasks(self, run: RunId) -> list[TaskRow]:
        """Return all tasks of a run, including this tick's changes."""
        stored = [self.get_current(loaded) for loaded in self.tx.tasks.list_by_run(run)]
        return stored or [row for row in self._new_tasks.values() if row.run == run]

    # ── Runs ─────────────────────────────────────────────────────────────────────────────────────────────────

    def expand(self, run: RunRow, tasks: Iterable[TaskRow], needs: Iterable[DependencyEdge]) -> None:
        """Add all of a run's tasks, or one chunk of them.

        Tasks without dependencies become ready immediately. Those with unrendered templates, a delay or an approval are
        instead started by a later tick, once they and their successors are committed.
        """
        self.runs.mark_dirty(run)
        self.expanded.add(run.id)
        self.changes.tasks.new_needs.extend(needs)
        for row in tasks:
            self._new_tasks[row.ref] = row
            if not row.unmet_needs and (row.templated or row.policy.has_start_gate):
                row.due_at = self.now
                self.state.schedule_poll(self.now)
            elif not row.unmet_needs:
                row.level = get_initial_level(row.priority)
                self.make_ready(row, Transition.NEEDS_MET)

    def insert(self, row: TaskRow) -> None:
        """Add a task to a run that is already expanded."""
        self._new_tasks[row.ref] = row
        self._runs_with_new_tasks.add(row.run)

    def save_map(self, row: MapRow, *, is_new: bool = False) -> None:
        """Mark a map's row to be saved when this tick commits."""
        if is_new:
            self._new_maps[row.ref] = row
            self._maps.pop(row.ref, None)
        elif row.ref not in self._new_maps:
            self._maps[row.ref] = row

    def get_changed_map(self, ref: TaskRef) -> MapRow | None:
        """Return a map's row if this tick has created or changed it, otherwise None."""
        return self._new_maps.get(ref) or self._maps.get(ref)

    def get_item_chunk(self, ref: TaskRef, position: int) -> tuple[int, list[Json]]:
        """Return the start index and the items of the chunk of a map's list that contains `position`."""
        new = [
            chunk for chunk in self.changes.maps.new_items if (chunk.run, chunk.n) == ref and chunk.first <= position
        ]
        chunk = new[-1] if new else self.tx.maps.get_item_chunk(ref, position)
        assert chunk is not None, "the map's item list must contain this position"
        return chunk.first, parse_item_chunk(chunk.items)

    def get_upstream_results(self, run: RunId, unresolved_spec: Mapping[str, Any]) -> TaskResults:
        """Return the upstream results that an unresolved spec refers to, including this tick's changes.

        Raises:
            TaskFailedError: With cause `TEMPLATE`, if the results cannot be loaded, for example if they are too large.
        """
        return load_task_results(
            self.tx,
            run,
            unresolved_spec,
            self.finished_by_ref,
            self._maps | self._new_maps,
            eval_budget=self.new_evaluation_budget(),
        )

    def iter_reserved_numbers(self, run: RunId) -> Iterator[int]:
        """Yield a run's uncommitted task numbers: those of its new tasks, and the last one reserved by each new map."""
        yield from (row.first + (row.size or row.created) - 1 for row in self._new_maps.values() if row.run == run)
        if run in self.revised_edges or run in self.expanded:
            yield from (ref.n for ref in self._new_tasks if ref.run == run)

    @property
    def is_full(self) -> bool:
        """Whether further runs and commands must wait for the next tick."""
        return len(self._new_tasks) + len(self._changed) >= MAX_CHANGED_TASKS or self.planning_cost >= MAX_PLANNING_COST

    @property
    def is_over_budget(self) -> bool:
        """Whether tasks with unrendered templates must wait for the next tick.

        Their cost is limited separately from planning, so some of them start in every tick, however many runs are
        submitted.
        """
        return self.evaluation_cost + self._budget.cost >= MAX_PLANNING_COST

    def new_evaluation_budget(self) -> EvaluationBudget:
        """Return a new budget for evaluating one task's templates. Its cost is added to this tick's evaluation cost."""
        self.evaluation_cost += self._budget.cost
        self._budget = EvaluationBudget()
        return self._budget

    def update_run_counts(self) -> tuple[list[RunRow], list[RunRow]]:
        """Add the newly finished tasks to their runs' counts, and raise alerts for those that failed or were late.

        Returns:
            The runs whose `finally` tasks may start, and the runs that a failure should halt.
        """
        new, self._counted = self.finished[self._counted :], len(self.finished)
        self.runs.fetch({row.run for row in new})
        for row in new:
            if row.state is not TaskState.SUCCEEDED or row.deadline_at < self.now:
                self.changes.alerts.extend(
                    (alert, self.now) for alert in build_task_end_alerts(row, self.runs[row.run])
                )
        return self.runs.count_finished(new)

    def is_counted(self, row: TaskRow) -> bool:
        """Return whether a finished task is already included in its run's counts."""
        return not any(row is entry for entry in self.finished[self._counted :])

    # ── Alerts, inbox items and dead letters ─────────────────────────────────────────────────────────────────

    def alert(self, alert: Alert) -> None:
        """Raise an alert when this tick commits. If the alert is already open, only its count increases."""
        self.changes.alerts.append((alert, self.now))

    def add_inbox_item(self, item_type: InboxItemType, subject: str, body: str = "") -> None:
        """Send an item to the event processor's inbox when this tick commits."""
        self.changes.events.inbox_items.append(InboxItemRow(0, item_type, subject, body, self.now))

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
        """Finalize the outbox, and return all changes to write. `sent` holds the IDs of confirmed outbox messages."""
        self.state.runs.cache([*self.runs.new.values(), *self.runs.changed.values()], self.state.epochs)
        self.outbox.finalize(self.runs.read_many(self.outbox.runs_with_events))
        changes = self.changes
        changes.epochs = self._collect_epochs()
        changes.runs.definitions = list(self.runs.definitions.values())
        changes.runs.new = list(self.runs.new.values())
        changes.tasks.new = list(self._new_tasks.values())
        changes.maps.new = list(self._new_maps.values())
        changes.maps.updated = list(self._maps.values())
        changes.runs.updated = list(self.runs.changed.values())
        changes.tasks.updated = list(self._changed.values())
        changes.messages.outgoing = self.outbox.reliable
        changes.messages.sent_ids = sent
        changes.commands.deferred = [
            entry for entry in self.deferred_commands.items() if entry[0] not in self.changes.commands.done
        ]
        changes.attempts.logs = list(self.log_chunks.values())
        changes.attempts.usage = list(self.usage.values())
        changes.attempts.stale_reports = self.state.attempts.cap_stale_reports(self.changes.attempts.stale_reports)
        changes.workers.quarantines = [entry for _, entry in sorted(self.quarantines.items()) if entry is not None]
        changes.workers.cleared_quarantines = [
            host for host, entry in sorted(self.quarantines.items()) if entry is None
        ]
        return changes

    def _collect_epochs(self) -> dict[int, int]:
        """Return the epochs of the shards that this tick writes to or replies for."""
        touched = set(self._fenced_shards)
        touched.update(row.shard for row in self._new_tasks.values())
        touched.update(change.row.shard for change in self._changed.values())
        touched.update(run.shard for run in self.runs.changed.values())
        epochs = {shard: self.state.epochs[shard] for shard in touched if shard in self.state.epochs}
        assert len(epochs) == len(touched), "a tick may only write to shards that this scheduler leads"
        return epochs

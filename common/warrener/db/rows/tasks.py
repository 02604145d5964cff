"""Row types and queries for tasks, their dependencies, their attempts, and their average run times."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Protocol

from pydantic import TypeAdapter

from warrener.core.ids import DEFAULT_PROJECT, AttemptRef, InstanceId, RunId, TaskRef, WorkerName, get_creation_key
from warrener.core.json_utils import parse_json_object
from warrener.core.kinds import TaskKind
from warrener.core.run_states import COUNTS_AS_FAILED
from warrener.core.task_queues import TaskQueue
from warrener.core.task_states import AWAITED_RUN_FAILED, IN_FLIGHT_STATES, TaskFlag, TaskState, Transition, WaitType
from warrener.db.rows.runs import RunExclusion
from warrener.scheduling.ordering import TaskSortKey, Urgency
from warrener.scheduling.retries import FailureNames, get_failure_names
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.scheduling.wait_state import INITIAL_WAIT_STATE, WaitState

DependencyEdge = tuple[RunId, int, int, str | None]
"""A dependency, as the run ID, the upstream task's number, the downstream task's number, and the condition."""
URGENCY_ADAPTER = TypeAdapter(Urgency)


@dataclass(slots=True, eq=False)
class TaskRow:
    """A stored task. `warrener.db.tables` explains the columns.

    `scheduling_key` is the key that the task had when it was last ready, or the planned key if it never was.
    """

    run: RunId
    n: int
    shard: int
    name: str
    kind: str
    scheduling_key: SchedulingKey
    workflow: str
    spec: str
    templated: bool
    policy: TaskPolicy
    priority: int
    slots: int
    deadline_at: datetime
    fanout: int
    state: TaskState
    unmet_needs: int
    level: int
    minus_path_s: float = 0.0
    ready_at: datetime | None = None
    queued_at: datetime | None = None
    due_at: datetime | None = None
    attempt: int = 0
    tries: int = 0
    requeues: int = 0
    worker: WorkerName | None = None
    instance_id: InstanceId | None = None
    dispatched_at: datetime | None = None
    started_at: datetime | None = None
    finished_at: datetime | None = None
    cause: str | None = None
    exit_code: int | None = None
    project: str = DEFAULT_PROJECT
    join_verdicts: int | None = None
    excused: bool | None = None
    parent: int | None = None
    owner: str = ""
    first_attempt: int | None = None
    flags: TaskFlag = TaskFlag.NONE
    base_urgency: Urgency | None = None
    wait_type: WaitType | None = None
    wait_state: WaitState = INITIAL_WAIT_STATE
    child_run: RunId | None = None
    message: str | None = None
    output: str | None = None
    ref: TaskRef = field(init=False, repr=False)

    def __post_init__(self) -> None:
        self.ref = TaskRef(self.run, self.n)

    @property
    def task_queue(self) -> TaskQueue:
        return self.scheduling_key.task_queue

    @property
    def limits(self) -> str:
        """The limits that apply to the task, for `parse_limit_uses`."""
        return self.scheduling_key.limits

    @property
    def site(self) -> str:
        """The site that the task itself requires, or an empty string."""
        return self.scheduling_key.site

    @property
    def own_urgency(self) -> Urgency:
        """The task's priority, deadline and critical path, without any urgency that it has inherited."""
        return self.base_urgency or Urgency(self.priority, self.deadline_at, -self.minus_path_s)

    @property
    def base_urgency_text(self) -> str | None:
        """The value of the `base_urgency` column."""
        return None if self.base_urgency is None else URGENCY_ADAPTER.dump_json(self.base_urgency).decode()

    def parse_spec(self) -> dict[str, Any]:
        """Return the task spec, which may be unresolved. It is empty if the column is corrupt."""
        return parse_json_object(self.spec)

    @property
    def for_each(self) -> Mapping[str, Any]:
        """The `for_each` fields of a map. They are empty for any other task."""
        return self.parse_spec().get("for_each", {}) if self.templated and self.parent is None else {}

    @property
    def sort_key(self) -> TaskSortKey:
        """The key by which the task is sorted while it is ready."""
        assert self.ready_at is not None
        assert self.queued_at is not None
        run = get_creation_key(self.run)
        return TaskSortKey(self.level, self.deadline_at, self.queued_at, self.minus_path_s, self.ready_at, run, self.n)

    @property
    def has_failed(self) -> bool:
        """Whether the task's state fails its run, unless the failure is allowed or handled.

        The failure of a run that the task awaits counts as the task's own failure.
        """
        return self.state in COUNTS_AS_FAILED or (
            self.cause == AWAITED_RUN_FAILED and self.state is TaskState.UPSTREAM_FAILED
        )

    @property
    def has_worked(self) -> bool:
        """Whether the task has had an attempt, or has succeeded without one, as in a run that continues another."""
        return self.attempt > 0 or self.state is TaskState.SUCCEEDED

    @property
    def can_resume(self) -> bool:
        """Whether an earlier attempt did the same work, so that the next one may reuse its checkpoint or child run."""
        return self.attempt >= (self.first_attempt or 1)

    @property
    def attempt_ref(self) -> AttemptRef:
        return AttemptRef(self.run, self.n, self.attempt)


_ACTIVE_STATES = IN_FLIGHT_STATES | {TaskState.READY}


def has_active_child_run(row: TaskRow) -> bool:
    """Return whether a task has a child run in progress."""
    return row.state is TaskState.DEFERRED and row.kind == TaskKind.WORKFLOW and row.dispatched_at is not None


def is_active(row: TaskRow) -> bool:
    """Return whether a task counts against its run's limits.

    A sub-workflow task counts while its child run is in progress. For a map, the individual items count.
    """
    return row.state in _ACTIVE_STATES or has_active_child_run(row)


LARGE_COLUMNS = ("message", "output")
"""The last columns of `TaskRow`. They can be large, so most queries omit them."""


@dataclass(slots=True)
class TaskChange:
    """An update of a task, which applies only if the stored row still has the state `old_state` and `old_attempt`.

    `spec_changed` is true if the task spec has changed too, and `key_changed` is true if the scheduling key
    has.
    """

    row: TaskRow
    old_state: TaskState
    old_attempt: int
    spec_changed: bool = False
    key_changed: bool = False


@dataclass(frozen=True, slots=True)
class AttemptRow:
    """An attempt that ended without finishing its task, because the task was requeued or will be retried."""

    run: RunId
    n: int
    attempt: int
    transition: str
    worker: str | None
    dispatched_at: datetime | None
    started_at: datetime | None
    ended_at: datetime
    cause: str | None = None
    message: str | None = None
    exit_code: int | None = None


def list_failed_tries(row: TaskRow, attempts: Sequence[AttemptRow]) -> Sequence[FailureNames]:
    """Return the causes of a task's failed tries since it first became ready or a user last retried it."""
    failed = [
        get_failure_names(attempt.cause or "", attempt.exit_code)
        for attempt in attempts
        if attempt.transition == Transition.RETRY
    ]
    return failed[-row.tries :] if row.tries else ()


@dataclass(frozen=True, slots=True)
class UsageRow:
    """An attempt's resource usage and progress, as JSON from `warrener.messages.usage`. Few attempts have a row."""

    run: RunId
    n: int
    attempt: int
    usage: str | None = None
    progress: str | None = None


@dataclass(frozen=True, slots=True)
class TaskFilter:
    """Criteria for a page of tasks. `after` is a task number, and `since` is a change number."""

    group: str = ""
    states: Collection[TaskState] = ()
    after: int | None = None
    since: int | None = None
    limit: int = 100


@dataclass(frozen=True, slots=True)
class TaskStateCount:
    """The number of a run's tasks in one state, with their earliest start time and their latest end time."""

    state: str
    number: int
    first_start: datetime | None
    last_end: datetime | None


@dataclass(frozen=True, slots=True)
class ChangeCursor:
    """A cursor for polling a run's tasks. `number` is the highest change number among them.

    `era` changes after events that change numbers cannot express: map items were replaced, or the run was restored from
    a backup or from the archive.
    """

    number: int
    era: str


class TaskQueries(Protocol):
    """Queries for tasks and their dependencies.

    A row that cannot be parsed, for example because of an unknown state, is omitted from the result and recorded in
    `unreadable` with its error.

    A map item is replaced when its map gets a new list. Its row remains, but counts, pages, collapsed lists and lookups
    by name omit it.
    """

    unreadable: dict[TaskRef, str]

    def load(self, refs: Collection[TaskRef]) -> dict[TaskRef, TaskRow]: ...
    def list_by_run(self, run: RunId, *, collapse_maps: bool = False) -> Sequence[TaskRow]:
        """Return a run's tasks, sorted by number. With `collapse_maps`, map items are included only if they failed."""
        ...

    def get_output_length(self, run: RunId, numbers: range | None = None) -> int:
        """Return the total length in characters of the outputs of a run's tasks, or of those in `numbers`."""
        ...

    def list_for_display(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return the tasks of a run that are most relevant to a user: failed tasks first, then running ones.

        Map items are included only if they failed.
        """
        ...

    def count_by_state(self, run: RunId) -> dict[str, int]:
        """Return the number of a run's tasks in each state."""
        ...

    def count_by_group(self, run: RunId) -> dict[str, list[TaskStateCount]]:
        """Return a run's task counts by group, with the groups in the order of their first tasks.

        A group's list may have several entries for the same state. The group `""` contains all tasks, and the items of
        a map form a group with the map's name.
        """
        ...

    def list_page(self, run: RunId, criteria: TaskFilter) -> tuple[Sequence[TaskRow], int | None]:
        """Return a page of tasks without their specs and outputs, and the `after` value for the next page, if any."""
        ...

    def get_change_cursor(self, run: RunId) -> ChangeCursor: ...
    def list_open(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]:
        """Return a run's tasks that are neither finished nor being cancelled, optionally only those in `numbers`."""
        ...

    def list_started(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return a run's first tasks that are neither waiting nor finished."""
        ...

    def list_ready_by_run(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]: ...
    def list_held(
        self, run: RunId, limit: int, full_groups: Sequence[str] = (), numbers: range | None = None
    ) -> Sequence[TaskRow]:
        """Return a run's tasks that are waiting only for a pause to end or for capacity in their groups.

        Tasks that belong to one of the `full_groups` may be omitted.
        """
        ...

    def list_open_items(self, ref: TaskRef, limit: int) -> Sequence[TaskRow]:
        """Return a map's items that are neither finished nor being cancelled."""
        ...

    def list_numbers(self, run: RunId) -> Collection[int]:
        """Return the numbers of all stored tasks of a run."""
        ...

    def filter_runs_with_success(self, runs: Collection[RunId], kinds: Collection[str]) -> set[RunId]:
        """Return those of the runs in which a task of one of these kinds has succeeded."""
        ...

    def list_run_scheduling_keys(self, run: RunId) -> set[SchedulingKey]:
        """Return the scheduling keys of all tasks of a run."""
        ...

    def find_affinity_worker(self, run: RunId) -> WorkerName | None:
        """Return the worker of a succeeded task in the run that has a `together` rule without `with`, if any."""
        ...

    def get_numbers_by_name(self, run: RunId, names: Collection[str]) -> dict[str, int]:
        """Return the task number for each of these names that exists in the run."""
        ...

    def list_run_needs(self, run: RunId) -> Sequence[tuple[int, int, str | None]]:
        """Return `(upstream, n, condition)` for each dependency in a run."""
        ...

    def list_needs(self, ref: TaskRef) -> Sequence[tuple[int, str | None]]:
        """Return `(upstream, condition)` for each dependency of a task."""
        ...

    def list_upstream_names(self, ref: TaskRef) -> Sequence[str]:
        """Return the names of a task's dependencies, sorted by task number."""
        ...

    def list_successors(self, refs: Collection[TaskRef]) -> Sequence[tuple[int, str | None, TaskRow]]:
        """Return `(upstream number, condition, downstream task)` for every dependency on one of these tasks."""
        ...

    def get_results(self, refs: Collection[TaskRef]) -> dict[TaskRef, tuple[TaskState, str | None]]:
        """Return the state and the output of each of these tasks."""
        ...

    def list_in_flight(self, shards: Collection[int]) -> Sequence[TaskRow]: ...
    def list_by_workers(self, workers: Collection[str]) -> Sequence[TaskRow]:
        """Return the in-flight tasks on these workers, without their specs."""
        ...

    def list_ready(self, shards: Collection[int], key: SchedulingKey, limit: int) -> Sequence[TaskRow]:
        """Return the first tasks of a ready queue, in dispatch order."""
        ...

    def list_ahead_of(self, row: TaskRow, keys: Collection[SchedulingKey], limit: int) -> Sequence[tuple[RunId, str]]:
        """Return the run ID and name of each ready task that is ahead of the given task, in dispatch order.

        Args:
            row: A ready task.
            keys: The keys of the ready queues to search, in all shards.
            limit: The maximum number of tasks. If there are more, an arbitrary subset is returned.
        """
        ...

    def list_ready_queues(self, shards: Collection[int]) -> Sequence[SchedulingKey]: ...
    def age_priorities(self, shards: Collection[int], now: datetime, limit: int) -> set[SchedulingKey]:
        """Promote ready tasks that have waited long enough by one level, and return their ready queues.

        The most overdue tasks are promoted first. The update is executed immediately and needs no epoch check, because
        the level depends only on the row's age and not on which process writes it.
        """
        ...

    def list_due(
        self, shards: Collection[int], now: datetime, limit: int, exclude: RunExclusion | None = None
    ) -> Sequence[TaskRow]:
        """Return the tasks whose `due_at` has passed, earliest first."""
        ...

    def correct_clock_skew(self, shards: Collection[int], skew: timedelta, now: datetime) -> int:
        """Correct the due times written by a leader whose clock was ahead, and return the number of changed tasks.

        Without this correction, start timeouts and retry delays would expire late.
        """
        ...

    def list_attempts(self, ref: TaskRef) -> Sequence[AttemptRow]: ...
    def list_usage(self, refs: Collection[TaskRef]) -> Sequence[UsageRow]:
        """Return the recorded usage and progress of these tasks' attempts, sorted by run, task and attempt."""
        ...


@dataclass(frozen=True, slots=True)
class RunTimeRow:
    """The average run time of a workflow's task, as of the time `at`."""

    workflow: str
    task: str
    mean_s: float
    at: datetime


class RunTimeQueries(Protocol):
    """Queries for the average run times of tasks.

    The averages only affect the order in which tasks start, so concurrent writers may simply overwrite each other.
    """

    def get_means(self, workflow: str, limit: int) -> dict[str, float]:
        """Return the average run times of a workflow's tasks in seconds, by name, for the `limit` latest entries."""
        ...

    def get_means_by_workflow(self, workflows: Collection[str], limit: int) -> dict[str, dict[str, float]]:
        """Return the average run times for several workflows, or nothing if there are more than `limit` in total."""
        ...

    def save(self, rows: Sequence[RunTimeRow]) -> None:
        """Insert or replace average run times. Each task may appear at most once in `rows`."""
        ...

    def purge(self, before: datetime, limit: int) -> int:
        """Delete up to `limit` run times that are older than `before`, and return their number."""
        ...

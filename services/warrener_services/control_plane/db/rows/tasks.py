"""Row types for tasks, their dependencies, their attempts, and their average run times."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple

from warrener.model.ids import DEFAULT_PROJECT, AttemptRef, InstanceId, RunId, TaskRef, WorkerName, get_creation_key
from warrener.model.pools import DEFAULT_POOL, PoolQueue, get_pool_queue
from warrener.model.run_states import COUNTS_AS_FAILED
from warrener.model.task_kinds import TaskKind, get_function_name
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import (
    AWAITED_RUN_FAILED,
    HELPER_ROLES,
    IN_FLIGHT_STATES,
    DeferredWaitType,
    TaskFlag,
    TaskRole,
    TaskState,
    TaskTransition,
)
from warrener.scheduling.joins import EdgeCondition
from warrener.scheduling.limits import LimitUse
from warrener.scheduling.ordering import HeldSortKey, TaskSortKey
from warrener.scheduling.retries import FailureNames, get_failure_names
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.scheduling.wait_state import INITIAL_WAIT_STATE, TaskWaitState
from warrener_services.control_plane.rules.stored_spec import StoredSpec

DependencyEdge = tuple[RunId, int, int, EdgeCondition | None]
"""A dependency, as the run ID, the upstream task's number, the downstream task's number, and the condition."""
WORK_STATES = IN_FLIGHT_STATES - {TaskState.CANCELLING}
"""The states in which an attempt is in flight and is meant to finish."""


@dataclass(slots=True, eq=False)
class TaskRow:
    """A stored task. `warrener_services.control_plane.db.tables` explains the columns.

    `scheduling_key` is the key that the task had when it was last ready, or the planned key if it never was.
    """

    run: RunId
    n: int
    shard: int
    name: str
    kind: str
    scheduling_key: SchedulingKey
    workflow: str
    spec: StoredSpec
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
    role: TaskRole = TaskRole.TASK
    owner: str = ""
    flags: TaskFlag = TaskFlag.NONE
    wait_type: DeferredWaitType | None = None
    wait_state: TaskWaitState = INITIAL_WAIT_STATE
    files: str | None = None
    cache_miss: str | None = None
    partial_output_dir: str | None = None
    partial_output_host: str | None = None
    job_id: str | None = None
    node: str | None = None
    in_pilot: bool | None = None
    auto_memory_bytes: int | None = None
    named_pool: str | None = None
    uncounted_attempts: int = 0
    message: str | None = None
    output: str | None = None
    ref: TaskRef = field(init=False, repr=False)

    def __post_init__(self) -> None:
        self.ref = TaskRef(self.run, self.n)

    @property
    def task_queue(self) -> TaskQueue:
        return self.scheduling_key.task_queue

    @property
    def pool(self) -> str:
        """The worker pool to which the latest attempt was dispatched."""
        return self.named_pool or DEFAULT_POOL

    @property
    def pool_queue(self) -> PoolQueue:
        """The task queue of the pool to which the latest attempt was dispatched."""
        return get_pool_queue(self.named_pool or DEFAULT_POOL, self.scheduling_key.task_queue)

    @property
    def limits(self) -> tuple[LimitUse, ...]:
        """The limits that apply to the task."""
        return self.scheduling_key.limits

    @property
    def site(self) -> str:
        """The site that the task itself requires, or an empty string."""
        return self.scheduling_key.site

    @property
    def is_touched(self) -> bool:
        """Whether the task is a job that does not start, because its run has `--touch`."""
        return bool(self.templated) and self.role not in HELPER_ROLES and "touch" in self.spec.fields

    @property
    def history_name(self) -> str:
        """The name under which run times and resource use are recorded. All items of a map use the map's name."""
        if self.policy.is_dynamic:
            return get_function_name(self.name)
        return self.name if self.parent is None else self.name.partition("[")[0]

    @property
    def original_name(self) -> str:
        """The name of the task, or of the task whose work it repeats."""
        return self.name.rpartition("[")[0] if self.role in (TaskRole.RECREATE, TaskRole.REBUILD) else self.name

    @property
    def is_for_item(self) -> bool:
        """Whether the task does the work of one item, of a task with `for_each` or of a map in a workflow function."""
        return self.role is TaskRole.ITEM or TaskFlag.MAPPED in self.flags

    @property
    def for_each(self) -> Mapping[str, Any]:
        """The `for_each` fields of a map. They are empty for any other task."""
        return self.spec.for_each if TaskFlag.MAP in self.flags else {}

    @property
    def sort_key(self) -> TaskSortKey:
        """The key by which the task is sorted while it is ready."""
        assert self.ready_at is not None
        assert self.queued_at is not None
        run = get_creation_key(self.run)
        return TaskSortKey(self.level, self.deadline_at, self.queued_at, self.minus_path_s, self.ready_at, run, self.n)

    @property
    def held_sort_key(self) -> HeldSortKey:
        """The key by which the task is sorted while `max_parallel` holds it back."""
        return HeldSortKey(self.level, self.deadline_at, self.minus_path_s, self.n)

    @property
    def has_failed(self) -> bool:
        """Whether the task's state fails its run, unless the failure is allowed or handled.

        The failure of a run that the task awaits counts as the task's own failure.
        """
        return self.state in COUNTS_AS_FAILED or (
            self.cause == AWAITED_RUN_FAILED and self.state is TaskState.UPSTREAM_FAILED
        )

    @property
    def has_executed(self) -> bool:
        """Whether the task has had an attempt, or has succeeded without one, as in a run that continues another."""
        return self.attempt > 0 or self.state is TaskState.SUCCEEDED

    @property
    def holds_cache_lease(self) -> bool:
        """Whether the task is computing a result that other tasks can wait for."""
        miss = self.wait_state.miss
        is_working = self.state in IN_FLIGHT_STATES or self.wait_type is DeferredWaitType.CALLBACK
        return is_working and miss is not None and bool(miss.lease)

    @property
    def attempt_ref(self) -> AttemptRef:
        return AttemptRef(self.run, self.n, self.attempt)

    @property
    def visible_attempt(self) -> int:
        """The attempt number that users see, which leaves out the attempts that have ended without starting.

        All turns of a workflow function appear as one attempt.
        """
        return min(self.attempt, 1) if self.policy.is_workflow_function else self.attempt - self.uncounted_attempts

    @property
    def is_worker_call(self) -> bool:
        """Whether it is a workflow function's call to a worker, whose large values are stored like those of a job."""
        return self.kind == TaskKind.CALL and self.policy.is_dynamic

    @property
    def visible_state(self) -> TaskState:
        """The state that users see. A task is `waiting` while it checks the cache. `VISIBLE_STATE` is the SQL form."""
        return TaskState.WAITING if self.wait_type is DeferredWaitType.CACHE else self.state


_ACTIVE_STATES = IN_FLIGHT_STATES | {TaskState.READY}


def is_active(row: TaskRow) -> bool:
    """Return whether a task counts against the maximum number of parallel tasks of its run and its map.

    A task counts while it is ready or in flight. For a map, the individual items count.
    """
    return row.state in _ACTIVE_STATES


LARGE_COLUMNS = ("message", "output")
"""The last columns of `TaskRow`. They can be large, so most queries omit them."""


@dataclass(slots=True)
class ConditionalTaskUpdate:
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
class EndedAttemptRow:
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
    was_circuit_open: bool = False
    """Whether the attempt found its target down while the target was already known to be down for all tasks."""
    ready_at: datetime | None = None
    job_id: str | None = None
    node: str | None = None
    in_pilot: bool | None = None
    number: int | None = None
    """The `visible_attempt`. It is None if the row is from version 0.3 or earlier, which showed `attempt`."""

    @property
    def visible_attempt(self) -> int:
        """The attempt number that users see, or 0 if the attempt never started."""
        return self.attempt if self.number is None else self.number


def find_attempt(row: TaskRow, attempts: Sequence[EndedAttemptRow], number: int) -> int:
    """Return the `attempt` that users know by a number, given a task's ended attempts. It may be yet to come."""
    ended = (attempt.attempt for attempt in attempts if attempt.visible_attempt == number)
    return next(ended, number + row.uncounted_attempts)


def list_failed_tries(row: TaskRow, attempts: Sequence[EndedAttemptRow]) -> Sequence[FailureNames]:
    """Return the causes of a task's failed tries since it first became ready or a user last retried it."""
    failed = [
        get_failure_names(attempt.cause or "", attempt.exit_code)
        for attempt in attempts
        if attempt.transition == TaskTransition.RETRY
    ]
    return failed[-row.tries :] if row.tries else ()


@dataclass(frozen=True, slots=True)
class AttemptUsageRow:
    """An attempt's resource usage and progress, as the JSON that the worker sent. Few attempts have a row."""

    run: RunId
    n: int
    attempt: int
    usage: str | None = None
    progress: str | None = None


class PilotRow(NamedTuple):
    """The newest report of a pilot job that has run tasks of a run. `worker` tells the IDs of two clusters apart."""

    run: RunId
    worker: str
    job_id: str
    node: str
    cpus: int
    tasks: int
    elapsed_s: float
    busy_cpu_s: float

    @property
    def key(self) -> tuple[str, ...]:
        return self.run, self.worker, self.job_id


class GroupMembers(NamedTuple):
    """The tasks of one group: those whose number `n` has `members[n] == group`."""

    members: bytes
    group: int


@dataclass(frozen=True, slots=True)
class TaskFilter:
    """Criteria for listing a page of a run's tasks.

    `after` selects tasks with a higher number, and `since` selects tasks that changed after that change number.
    `group` is the value of a `group` field, the name of a map, or the members of one group of the run's graph.
    """

    group: str | GroupMembers = ""
    states: Collection[TaskState] = ()
    after: int | None = None
    since: int | None = None
    limit: int = 100
    search: str = ""
    """A text that the name must contain, in any case."""
    has_note: bool = False


@dataclass(frozen=True, slots=True)
class TaskChangeCursor:
    """A cursor for polling a run's tasks. `number` is the highest change number among them.

    `era` changes after events that change numbers cannot express: map items were replaced, or the run was restored from
    a backup.
    """

    number: int
    era: str


@dataclass(frozen=True, slots=True)
class TaskDurationRow:
    """The average run time of a workflow's task, as of the time `at`. All versions of a workflow share it."""

    workflow: str
    task: str
    mean_s: float
    at: datetime


class ResourceSuggestionRow(NamedTuple):
    """A request that would have sufficed for one or more successful jobs of a task on one day (UTC).

    All fields form the key, so that schedulers only insert rows and cannot overwrite each other's.
    """

    project: str
    workflow: str
    task: str
    day: datetime
    memory_bytes: int
    time_s: int


class TaskOutputRow(NamedTuple):
    """The output of a task as JSON text. If the task is a map, `item_count` is the number of its items."""

    run: RunId
    n: int
    name: str
    output: str | None
    item_count: int | None

"""Tasks, their needs, and their attempts.

The run times of tasks.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Protocol

from warrener.core.ids import DEFAULT_PROJECT, AttemptRef, InstanceId, RunId, TaskRef, WorkerName
from warrener.core.run_states import COUNTS_AS_FAILED
from warrener.core.task_queues import (
    TaskQueue,
    build_ready_queue_name,
    parse_queue_limits,
    parse_queue_scheduling_key,
    parse_queue_site,
    parse_task_queue,
)
from warrener.core.task_states import TaskState, Transition
from warrener.db.rows.runs import RunExclusion
from warrener.scheduling.retries import FailureNames, get_failure_names

DependencyEdge = tuple[RunId, int, int, str | None]
"""A run, the number of a task in it, that of one that needs this task, and the condition of the edge."""


@dataclass(slots=True, eq=False)
class TaskRow:
    """A task in the store; `stores/tables.py` explains the columns.

    It is made with its line. `lane` is the lane of that, `limits` names its limits, `site` its own site, and
    `profile` is the one that it had when it was last ready.
    """

    run: RunId
    n: int
    shard: int
    name: str
    kind: str
    lane: TaskQueue
    workflow: str
    section: str
    templated: bool
    policy: str
    priority: int
    weight: int
    deadline_at: datetime
    fanout: int
    state: TaskState
    unmet: int
    level: int
    minus_path_s: float = 0.0
    ready_at: datetime | None = None
    queued_at: datetime | None = None
    due_at: datetime | None = None
    attempt: int = 0
    tries: int = 0
    requeues: int = 0
    worker: WorkerName | None = None
    boot: InstanceId | None = None
    ordered_at: datetime | None = None
    started_at: datetime | None = None
    finished_at: datetime | None = None
    cause: str | None = None
    exit_code: int | None = None
    project: str = DEFAULT_PROJECT
    joined: int | None = None
    excused: bool | None = None
    parent: int | None = None
    owner: str = ""
    first_attempt: int | None = None
    message: str | None = None
    output: str | None = None
    limits: str = field(default="", init=False)
    site: str = field(default="", init=False)
    profile: str = field(default="", init=False)
    ref: TaskRef = field(init=False, repr=False)

    def __post_init__(self) -> None:
        self.ref = TaskRef(self.run, self.n)
        if "@" in self.lane or "/" in self.lane or "?" in self.lane:
            self.profile = parse_queue_scheduling_key(self.lane)
            self.limits, self.site, self.lane = (
                parse_queue_limits(self.lane),
                parse_queue_site(self.lane),
                parse_task_queue(self.lane),
            )

    @property
    def ready_queue(self) -> TaskQueue:
        """The line in which it stands while it is ready."""
        return build_ready_queue_name(self.lane, self.limits, self.site, self.profile)

    @property
    def has_failed(self) -> bool:
        """Whether its end fails its run, unless it is excused. That of a run which it awaits counts as its own."""
        return self.state in COUNTS_AS_FAILED or (self.cause == "awaits" and self.state is TaskState.UPSTREAM_FAILED)

    @property
    def has_worked(self) -> bool:
        """Whether the task has had an attempt, or has succeeded without one, as in a run that continues another."""
        return self.attempt > 0 or self.state is TaskState.SUCCEEDED

    @property
    def can_resume(self) -> bool:
        """Whether an earlier attempt did the same work, so that the next one may use its checkpoint or inner run."""
        return self.attempt >= (self.first_attempt or 1)

    @property
    def attempt_ref(self) -> AttemptRef:
        return AttemptRef(self.run, self.n, self.attempt)


LARGE_COLUMNS = ("message", "output")
"""The last columns of a task, which may be large: most queries leave them out."""


@dataclass(slots=True)
class TaskChange:
    """A task that moved, and its state and attempt before, which the store must still have.

    `rewritten`: its section has changed as well. `relined`: its profile has.
    """

    row: TaskRow
    was: TaskState
    was_attempt: int
    rewritten: bool = False
    relined: bool = False


@dataclass(frozen=True, slots=True)
class AttemptRow:
    """An attempt that ended without ending its task: placed anew, or to be tried again."""

    run: RunId
    n: int
    attempt: int
    ended: str
    worker: str | None
    ordered_at: datetime | None
    started_at: datetime | None
    ended_at: datetime
    cause: str | None = None
    message: str | None = None
    exit_code: int | None = None


def list_failed_tries(row: TaskRow, attempts: Sequence[AttemptRow]) -> Sequence[FailureNames]:
    """Return why the tries of a task have failed, since it was first ready or a person retried it."""
    failed = [
        get_failure_names(attempt.cause or "", attempt.exit_code)
        for attempt in attempts
        if attempt.ended == Transition.RETRY
    ]
    return failed[-row.tries :] if row.tries else ()


@dataclass(frozen=True, slots=True)
class UsageRow:
    """The usage of an attempt, as JSON of `warrener.messages.usage`. Few attempts have one."""

    run: RunId
    n: int
    attempt: int
    used: str | None = None
    progress: str | None = None


@dataclass(frozen=True, slots=True)
class TaskFilter:
    """The tasks of a page. `after`: the number of a task; `since`: a change number."""

    group: str = ""
    states: Collection[TaskState] = ()
    after: int | None = None
    since: int | None = None
    limit: int = 100


@dataclass(frozen=True, slots=True)
class TaskStateCount:
    """Some tasks of a run in one state: how many they are, when the first started, and when the last ended."""

    state: str
    number: int
    first_start: datetime | None
    last_end: datetime | None


@dataclass(frozen=True, slots=True)
class ChangeCursor:
    """The greatest change number among the tasks of a run.

    `era` becomes another text with changes that numbers cannot tell: items were replaced, or the run came back from a
    backup or from the archive.
    """

    number: int
    era: str


class TaskQueries(Protocol):
    """Tasks and what they need.

    An unreadable row, such as one with an unknown state, is listed in `unreadable` with its fault. The other rows are
    returned.

    An item is replaced once its map has another list. Its row stays, but counts, pages, folded tasks and look-ups by
    name leave it out.
    """

    unreadable: dict[TaskRef, str]

    def load(self, refs: Collection[TaskRef]) -> dict[TaskRef, TaskRow]: ...
    def list_by_run(self, run: RunId, *, collapse_maps: bool = False) -> Sequence[TaskRow]:
        """Return the tasks of a run by their numbers; `folded`: of the items of maps only those that failed."""
        ...

    def get_output_length(self, run: RunId, numbers: range | None = None) -> int:
        """Return how long the outputs of a run's tasks are together, or of those with some numbers, in characters."""
        ...

    def list_for_display(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return the first tasks of a run for people: the failed, then the running ones.

        Of the items of maps only those that failed are among them.
        """
        ...

    def count_by_state(self, run: RunId) -> dict[str, int]:
        """Return how many tasks of a run are in each state."""
        ...

    def count_by_group(self, run: RunId) -> dict[str, list[TaskStateCount]]:
        """Return the counts of a run's tasks by group, in the order of their first tasks; a state may have several.

        The group "" has every task, and the items of a map are a group with its name.
        """
        ...

    def list_page(self, run: RunId, criteria: TaskFilter) -> tuple[Sequence[TaskRow], int | None]:
        """Return tasks by their numbers, without sections and outputs, and `after` of the next page if there is one."""
        ...

    def get_change_cursor(self, run: RunId) -> ChangeCursor: ...
    def list_open(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]:
        """Return tasks of a run that are neither final nor being cancelled; with `numbers`, only among those."""
        ...

    def list_started(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return the first tasks of a run that are neither waiting nor final."""
        ...

    def list_ready_by_run(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]: ...
    def list_held(
        self, run: RunId, limit: int, full_groups: Sequence[str] = (), numbers: range | None = None
    ) -> Sequence[TaskRow]:
        """Return tasks of a run that wait for nothing but the end of a pause, or for room in their groups.

        Those that name a full group may be left out.
        """
        ...

    def list_open_items(self, ref: TaskRef, limit: int) -> Sequence[TaskRow]:
        """Return items of a map that are neither final nor being cancelled."""
        ...

    def list_numbers(self, run: RunId) -> Collection[int]:
        """Return the numbers of a run's tasks in the store."""
        ...

    def filter_runs_with_success(self, runs: Collection[RunId], kinds: Collection[str]) -> set[RunId]:
        """Return those of the runs that have a succeeded task of one of these kinds."""
        ...

    def list_run_ready_queues(self, run: RunId) -> set[TaskQueue]:
        """Return the lines of all tasks of a run."""
        ...

    def find_affinity_worker(self, run: RunId) -> WorkerName | None:
        """Return the worker of a succeeded task of a run that says `together`, and names no others in it."""
        ...

    def get_numbers_by_name(self, run: RunId, names: Collection[str]) -> dict[str, int]:
        """Return the numbers of those tasks of a run that have one of these names."""
        ...

    def list_run_needs(self, run: RunId) -> Sequence[tuple[int, int, str | None]]:
        """Return (upstream, n, condition) for each need."""
        ...

    def list_needs(self, ref: TaskRef) -> Sequence[tuple[int, str | None]]:
        """Return (upstream, condition) for each need of a task."""
        ...

    def list_upstream_names(self, ref: TaskRef) -> Sequence[str]:
        """Return the names of the tasks that a task needs, by their numbers."""
        ...

    def list_successors(self, refs: Collection[TaskRef]) -> Sequence[tuple[int, str | None, TaskRow]]:
        """Return every successor of these tasks, with the number of the task that it needs, and the condition."""
        ...

    def get_results(self, refs: Collection[TaskRef]) -> dict[TaskRef, tuple[TaskState, str | None]]:
        """Return the states and outputs of tasks."""
        ...

    def list_in_flight(self, shards: Collection[int]) -> Sequence[TaskRow]: ...
    def list_by_workers(self, workers: Collection[str]) -> Sequence[TaskRow]:
        """Return the tasks in flight at some workers, without their sections."""
        ...

    def list_ready(self, shards: Collection[int], ready_queue: TaskQueue, limit: int) -> Sequence[TaskRow]:
        """Return the first ready tasks of a lane, in their order."""
        ...

    def list_ahead_of(
        self, row: TaskRow, ready_queues: Collection[TaskQueue], limit: int
    ) -> Sequence[tuple[RunId, str]]:
        """Return the runs and names of the ready tasks that go before a task, in their order.

        Args:
            row: A ready task.
            lines: The lines to search, in all shards.
            limit: The maximum number of tasks. If there are more, the result is any part of them.
        """
        ...

    def list_ready_queues(self, shards: Collection[int]) -> Sequence[TaskQueue]: ...
    def age_priorities(self, shards: Collection[int], now: datetime, limit: int) -> set[TaskQueue]:
        """Lift ready tasks by one level if their age deserves it, the longest overdue first; return their lanes.

        The change is written at once, and needs no epoch: the level follows from the row's age, whichever program
        writes it.
        """
        ...

    def list_due(
        self, shards: Collection[int], now: datetime, limit: int, exclude: RunExclusion | None = None
    ) -> Sequence[TaskRow]:
        """Return tasks whose `due_at` has come, earliest first."""
        ...

    def correct_clock_skew(self, shards: Collection[int], skew: timedelta, now: datetime) -> int:
        """Correct the due times of an owner whose clock was ahead; return how many.

        Otherwise graces and retries would end late.
        """
        ...

    def list_attempts(self, ref: TaskRef) -> Sequence[AttemptRow]: ...
    def list_usage(self, refs: Collection[TaskRef]) -> Sequence[UsageRow]:
        """Return what is known of the attempts of these tasks, by run, task and attempt."""
        ...


@dataclass(frozen=True, slots=True)
class RunTimeRow:
    """The run time of a task of a workflow, as known at the time `at`."""

    workflow: str
    task: str
    mean_s: float
    at: datetime


class RunTimeQueries(Protocol):
    """The run times of tasks. They are hints: the last writer wins, and only the order of tasks depends on them."""

    def get_means(self, workflow: str, limit: int) -> dict[str, float]:
        """Return the means of a workflow's tasks in seconds, by the tasks' names; the latest if there are more."""
        ...

    def get_means_by_workflow(self, workflows: Collection[str], limit: int) -> dict[str, dict[str, float]]:
        """Return the means of each of some workflows; of none if they have more than `limit` together."""
        ...

    def save(self, rows: Sequence[RunTimeRow]) -> None:
        """Write means, new or instead of older ones; each task at most once."""
        ...

    def purge(self, before: datetime, limit: int) -> int:
        """Drop run times that are older than this; return how many."""
        ...

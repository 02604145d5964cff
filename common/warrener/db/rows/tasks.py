"""Tasks, their needs, and their attempts.

The run times of tasks.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Protocol

from warrener.core.ids import DEFAULT_PROJECT, AttemptRef, BootId, RunId, TaskRef, WorkerName
from warrener.core.run_states import COUNTS_AS_FAILED
from warrener.core.task_queues import Lane, lane_in, limits_in, line_of, profile_in, site_in
from warrener.core.task_states import Move, State
from warrener.db.rows.runs import Exclusion
from warrener.scheduling.retries import Failure, names_of

Need = tuple[RunId, int, int, str | None]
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
    lane: Lane
    workflow: str
    section: str
    templated: bool
    policy: str
    priority: int
    weight: int
    deadline_at: datetime
    fanout: int
    state: State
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
    boot: BootId | None = None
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
            self.profile = profile_in(self.lane)
            self.limits, self.site, self.lane = limits_in(self.lane), site_in(self.lane), lane_in(self.lane)

    @property
    def line(self) -> Lane:
        """The line in which it stands while it is ready."""
        return line_of(self.lane, self.limits, self.site, self.profile)

    @property
    def has_failed(self) -> bool:
        """Whether its end fails its run, unless it is excused. That of a run which it awaits counts as its own."""
        return self.state in COUNTS_AS_FAILED or (self.cause == "awaits" and self.state is State.UPSTREAM_FAILED)

    @property
    def has_worked(self) -> bool:
        """Whether the task has had an attempt, or has succeeded without one, as in a run that continues another."""
        return self.attempt > 0 or self.state is State.SUCCEEDED

    @property
    def can_resume(self) -> bool:
        """Whether an earlier attempt did the same work, so that the next one may use its checkpoint or inner run."""
        return self.attempt >= (self.first_attempt or 1)

    @property
    def attempt_ref(self) -> AttemptRef:
        return AttemptRef(self.run, self.n, self.attempt)


HEAVY = ("message", "output")
"""The last columns of a task, which may be large: most queries leave them out."""


@dataclass(slots=True)
class TaskChange:
    """A task that moved, and its state and attempt before, which the store must still have.

    `rewritten`: its section has changed as well. `relined`: its profile has.
    """

    row: TaskRow
    was: State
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


def failed_tries(row: TaskRow, attempts: Sequence[AttemptRow]) -> Sequence[Failure]:
    """Return why the tries of a task have failed, since it was first ready or a person retried it."""
    failed = [names_of(one.cause or "", one.exit_code) for one in attempts if one.ended == Move.RETRY]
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
    states: Collection[State] = ()
    after: int | None = None
    since: int | None = None
    limit: int = 100


@dataclass(frozen=True, slots=True)
class Count:
    """Some tasks of a run in one state: how many they are, when the first started, and when the last ended."""

    state: str
    number: int
    first_start: datetime | None
    last_end: datetime | None


@dataclass(frozen=True, slots=True)
class LastChange:
    """The greatest change number among the tasks of a run.

    `era` becomes another text with changes that numbers cannot tell: items were replaced, or the run came back from a
    backup or from the archive.
    """

    number: int
    era: str


class Tasks(Protocol):
    """Tasks and what they need.

    An unreadable row, such as one with an unknown state, is listed in `unreadable` with its fault. The other rows are
    returned.

    An item is replaced once its map has another list. Its row stays, but counts, pages, folded tasks and look-ups by
    name leave it out.
    """

    unreadable: dict[TaskRef, str]

    def load(self, refs: Collection[TaskRef]) -> dict[TaskRef, TaskRow]: ...
    def of_run(self, run: RunId, *, folded: bool = False) -> Sequence[TaskRow]:
        """Return the tasks of a run by their numbers; `folded`: of the items of maps only those that failed."""
        ...

    def output_length(self, run: RunId, numbers: range | None = None) -> int:
        """Return how long the outputs of a run's tasks are together, or of those with some numbers, in characters."""
        ...

    def first_of_run(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return the first tasks of a run for people: the failed, then the running ones.

        Of the items of maps only those that failed are among them.
        """
        ...

    def counts_of_run(self, run: RunId) -> dict[str, int]:
        """Return how many tasks of a run are in each state."""
        ...

    def groups(self, run: RunId) -> dict[str, list[Count]]:
        """Return the counts of a run's tasks by group, in the order of their first tasks; a state may have several.

        The group "" has every task, and the items of a map are a group with its name.
        """
        ...

    def page(self, run: RunId, which: TaskFilter) -> tuple[Sequence[TaskRow], int | None]:
        """Return tasks by their numbers, without sections and outputs, and `after` of the next page if there is one."""
        ...

    def last_change(self, run: RunId) -> LastChange: ...
    def open_of_run(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]:
        """Return tasks of a run that are neither final nor being cancelled; with `numbers`, only among those."""
        ...

    def begun_of_run(self, run: RunId, limit: int) -> Sequence[TaskRow]:
        """Return the first tasks of a run that are neither waiting nor final."""
        ...

    def ready_of_run(self, run: RunId, limit: int, numbers: range | None = None) -> Sequence[TaskRow]: ...
    def held_of_run(
        self, run: RunId, limit: int, full: Sequence[str] = (), numbers: range | None = None
    ) -> Sequence[TaskRow]:
        """Return tasks of a run that wait for nothing but the end of a pause, or for room in their groups.

        Those that name a full group may be left out.
        """
        ...

    def open_of_map(self, ref: TaskRef, limit: int) -> Sequence[TaskRow]:
        """Return items of a map that are neither final nor being cancelled."""
        ...

    def numbers(self, run: RunId) -> Collection[int]:
        """Return the numbers of a run's tasks in the store."""
        ...

    def done_by_kind(self, runs: Collection[RunId], kinds: Collection[str]) -> set[RunId]:
        """Return those of the runs that have a succeeded task of one of these kinds."""
        ...

    def lines_of_run(self, run: RunId) -> set[Lane]:
        """Return the lines of all tasks of a run."""
        ...

    def first_together(self, run: RunId) -> WorkerName | None:
        """Return the worker of a succeeded task of a run that says `together`, and names no others in it."""
        ...

    def numbers_by_name(self, run: RunId, names: Collection[str]) -> dict[str, int]:
        """Return the numbers of those tasks of a run that have one of these names."""
        ...

    def needs_of_run(self, run: RunId) -> Sequence[tuple[int, int, str | None]]:
        """Return (upstream, n, condition) for each need."""
        ...

    def needs_of(self, ref: TaskRef) -> Sequence[tuple[int, str | None]]:
        """Return (upstream, condition) for each need of a task."""
        ...

    def names_needed(self, ref: TaskRef) -> Sequence[str]:
        """Return the names of the tasks that a task needs, by their numbers."""
        ...

    def successors(self, refs: Collection[TaskRef]) -> Sequence[tuple[int, str | None, TaskRow]]:
        """Return every successor of these tasks, with the number of the task that it needs, and the condition."""
        ...

    def ends(self, refs: Collection[TaskRef]) -> dict[TaskRef, tuple[State, str | None]]:
        """Return the states and outputs of tasks."""
        ...

    def in_flight(self, shards: Collection[int]) -> Sequence[TaskRow]: ...
    def at_workers(self, workers: Collection[str]) -> Sequence[TaskRow]:
        """Return the tasks in flight at some workers, without their sections."""
        ...

    def ready(self, shards: Collection[int], lane: Lane, limit: int) -> Sequence[TaskRow]:
        """Return the first ready tasks of a lane, in their order."""
        ...

    def ahead(self, row: TaskRow, lines: Collection[Lane], limit: int) -> Sequence[tuple[RunId, str]]:
        """Return the runs and names of the ready tasks that go before a task, in their order.

        Args:
            row: A ready task.
            lines: The lines to search, in all shards.
            limit: The maximum number of tasks. If there are more, the result is any part of them.
        """
        ...

    def ready_lanes(self, shards: Collection[int]) -> Sequence[Lane]: ...
    def lift(self, shards: Collection[int], now: datetime, limit: int) -> set[Lane]:
        """Lift ready tasks by one level if their age deserves it, the longest overdue first; return their lanes.

        The change is written at once, and needs no epoch: the level follows from the row's age, whichever program
        writes it.
        """
        ...

    def due(
        self, shards: Collection[int], now: datetime, limit: int, exclude: Exclusion | None = None
    ) -> Sequence[TaskRow]:
        """Return tasks whose `due_at` has come, earliest first."""
        ...

    def set_back(self, shards: Collection[int], ahead: timedelta, now: datetime) -> int:
        """Correct the due times of an owner whose clock was ahead; return how many.

        Otherwise graces and retries would end late.
        """
        ...

    def attempts(self, ref: TaskRef) -> Sequence[AttemptRow]: ...
    def usage(self, refs: Collection[TaskRef]) -> Sequence[UsageRow]:
        """Return what is known of the attempts of these tasks, by run, task and attempt."""
        ...


@dataclass(frozen=True, slots=True)
class RunTime:
    """The run time of a task of a workflow, as known at the time `at`."""

    workflow: str
    task: str
    mean_s: float
    at: datetime


class RunTimes(Protocol):
    """The run times of tasks. They are hints: the last writer wins, and only the order of tasks depends on them."""

    def of(self, workflow: str, limit: int) -> dict[str, float]:
        """Return the means of a workflow's tasks in seconds, by the tasks' names; the latest if there are more."""
        ...

    def of_all(self, workflows: Collection[str], limit: int) -> dict[str, dict[str, float]]:
        """Return the means of each of some workflows; of none if they have more than `limit` together."""
        ...

    def keep(self, rows: Sequence[RunTime]) -> None:
        """Write means, new or instead of older ones; each task at most once."""
        ...

    def forget(self, before: datetime, limit: int) -> int:
        """Drop run times that are older than this; return how many."""
        ...

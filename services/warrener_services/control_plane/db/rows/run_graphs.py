"""Row types for the summaries of a run: its task groups, and the counts and times of its tasks."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.monitoring import summarize_error
from warrener_services.control_plane.db.rows.runs import RunRow


@dataclass(frozen=True, slots=True)
class TaskGroupingRow:
    """The `TaskGrouping` of a large run, as JSON. It saves gateways from reading all tasks and dependencies.

    It is valid only while `revision` equals the result of `get_revision` for the run.
    """

    run: RunId
    revision: str
    grouping: str


def get_revision(run: RunRow) -> str:
    """Return a digest of what determines a run's tasks and dependencies: its definition and its parameters."""
    return hashlib.blake2b(f"{run.digest} {run.params}".encode(errors="replace"), digest_size=8).hexdigest()


class MapExtent(NamedTuple):
    """A map's task number and state, and the numbers that are reserved for its current items."""

    n: int
    state: str
    first: int
    size: int
    created: int


class GroupStateCount(NamedTuple):
    """The number and the times of those tasks of a group that are in one state.

    `run_s` is the total run time of the `ran` tasks that have started and finished. `queue_s` is the total queue time
    of the `started` tasks.
    """

    group: int
    state: str
    number: int
    cached: int
    retried: int
    first_start: datetime | None
    last_end: datetime | None
    ran: int
    run_s: float
    started: int
    queue_s: float


class AttemptTimes(NamedTuple):
    """The times of an attempt in seconds since its run was accepted, which are infinite if they have not come yet.

    An attempt that was not queued, or did not run, spends no time in that phase. `state` is the state of the task for
    its latest attempt, and says how the attempt ended for an earlier one.
    """

    n: int
    ready_s: float
    start_s: float
    end_s: float
    state: str


class AttemptColumns(NamedTuple):
    """The fields of many `AttemptTimes` as columns, sorted by task and attempt."""

    numbers: Sequence[int]
    ready_s: Sequence[float]
    start_s: Sequence[float]
    end_s: Sequence[float]
    states: Sequence[str]


class ItemColumns(NamedTuple):
    """Some items of maps, calls and single tasks as columns, in no particular order.

    `map_numbers` has the task number of each item's map. Any other task has its own.
    `samples` has `A` for `align[A]` or `align[A,1]`, the label of its iteration for a call in a loop, or else nothing.
    """

    map_numbers: Sequence[int]
    numbers: Sequence[int]
    names: Sequence[str]
    states: Sequence[str]
    attempts: Sequence[int]
    samples: Sequence[str]


class TaskValues(NamedTuple):
    """A task with its spec and its output as JSON, as far as they were asked for."""

    n: int
    name: str
    state: str
    message: str | None
    spec: str | None
    output: str | None
    cause: str | None

    @property
    def error(self) -> str:
        """The error in one line."""
        return summarize_error(self.cause or "", self.message or "")

"""Tasks, with their attempts, logs and explanations."""

from __future__ import annotations

from pydantic import Field

from warrener.api.base import ResponseModel
from warrener.core.field_types import MAX_RESPONSE_ITEMS, Int64, LongString, UtcDatetime
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.json_utils import Json
from warrener.core.task_states import TaskState
from warrener.messages.usage import ProgressSnapshot, ResourceUsage


class MapItemsView(ResponseModel):
    """The items of a task with `for_each`. They become tasks bit by bit: `counts` has those that did, by state."""

    size: Int64
    counts: dict[LongString, Int64] = Field(default={}, max_length=MAX_RESPONSE_ITEMS)


class TaskView(ResponseModel):
    """A task of a run."""

    n: Int64
    name: LongString
    kind: LongString
    lane: LongString
    state: TaskState
    priority: Int64
    weight: Int64 = 1
    project: LongString = DEFAULT_PROJECT
    attempt: Int64 = Field(default=0, description="The number of the latest attempt, from 1; 0 before the first.")
    tries: Int64 = Field(
        default=0, description="How many tries have failed, of those that `retry` allows. A lost attempt is none."
    )
    worker: LongString | None = None
    ready_at: UtcDatetime | None = None
    due_at: UtcDatetime | None = None
    ordered_at: UtcDatetime | None = None
    started_at: UtcDatetime | None = None
    finished_at: UtcDatetime | None = None
    cause: LongString | None = None
    message: LongString | None = None
    exit_code: Int64 | None = None
    items: MapItemsView | None = Field(default=None, description="Its items, if it runs once for each.")
    progress: ProgressSnapshot | None = Field(
        default=None, description="How far a running attempt is by its own words, and when it will probably end."
    )


class TaskPage(ResponseModel):
    """Some tasks of a run, by their numbers."""

    tasks: list[TaskView] = Field(max_length=MAX_RESPONSE_ITEMS)
    next: Int64 | None = Field(default=None, description="Give it as `after` for the following page; null at the end.")
    changed: LongString | None = Field(
        default=None, description="Only on a first page. Give it as `since` later, for the tasks that have changed."
    )


class TaskGroupView(ResponseModel):
    """The tasks of a run that name one group, or the items of a map that have begun."""

    name: LongString = Field(description="That of the group or of the map; empty for all tasks of the run.")
    counts: dict[LongString, Int64] = Field(
        max_length=MAX_RESPONSE_ITEMS, description="How many tasks are in each state."
    )
    first_start: UtcDatetime | None = None
    last_end: UtcDatetime | None = None


class TaskGroupPage(ResponseModel):
    """The first groups of a run, and how many more it has."""

    groups: list[TaskGroupView] = Field(max_length=MAX_RESPONSE_ITEMS)
    left_out: Int64 = 0


class AttemptView(ResponseModel):
    """An attempt that ended without ending its task."""

    attempt: Int64
    ended: LongString
    worker: LongString | None = None
    ordered_at: UtcDatetime | None = None
    started_at: UtcDatetime | None = None
    ended_at: UtcDatetime
    cause: LongString | None = None
    message: LongString | None = None
    exit_code: Int64 | None = None
    used: ResourceUsage | None = Field(default=None, description="What it used, beside what it asked for.")
    progress: ProgressSnapshot | None = Field(default=None, description="How far it came, by its own words.")


class StaleReportView(ResponseModel):
    """A report that was late or strange; kept, and never applied."""

    attempt: Int64
    worker: LongString
    reason: LongString
    at: UtcDatetime


class TaskDetailView(TaskView):
    """A task with its output, its needs and its history."""

    run: LongString
    needs: list[LongString] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    output: Json = None
    output_length: Int64 | None = Field(
        default=None, description="How long the outputs of its items are, in characters, if that is too long to show."
    )
    section: Json = Field(default=None, description="What an attempt was told to do; only if `attempt` asks for one.")
    used: ResourceUsage | None = Field(
        default=None, description="What the latest attempt used, beside what it asked for, once it has ended."
    )
    attempts: list[AttemptView] = Field(
        default=[],
        max_length=MAX_RESPONSE_ITEMS,
        description="Those that ended without ending the task. Of the latest the task itself tells.",
    )
    strays: list[StaleReportView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)


class LogChunkView(ResponseModel):
    """A piece of a stream, from an offset in characters.

    `at` is the offset in both streams together: pieces of the two, sorted by it, stand as they were printed.
    """

    start: Int64
    text: LongString
    at: Int64 | None = None


class LogPage(ResponseModel):
    """Pieces of one stream of one attempt. Ask again from `next`; `open` tells whether more may come."""

    attempt: Int64
    stream: LongString
    pieces: list[LogChunkView] = Field(max_length=MAX_RESPONSE_ITEMS)
    next: Int64
    open: bool


class FullLogChunkView(ResponseModel):
    """A piece of one stream."""

    stream: LongString
    text: LongString


class FullLogPageView(ResponseModel):
    """Pieces of both streams in the order of printing. Ask again from `next` until it is null."""

    attempt: Int64
    pieces: list[FullLogChunkView] = Field(max_length=MAX_RESPONSE_ITEMS)
    next: Int64 | None


class DependencyView(ResponseModel):
    """A task of a run that needs another one."""

    task: LongString
    needs: LongString
    condition: LongString = Field(
        default="succeeded",
        description="What lets it run: `succeeded`, `failed`, `done`, `skipped`, or `case:many,few`; `each`: item by"
        " item; `well` links two such items; `began` and `over` are the conditions of cleanup tasks.",
    )


class DependencyPage(ResponseModel):
    """Which tasks of a run need which."""

    needs: list[DependencyView] = Field(max_length=MAX_RESPONSE_ITEMS)


class TaskExplanationView(ResponseModel):
    """A task, with one sentence that explains its waiting."""

    task: LongString
    state: TaskState
    why: LongString


class RunExplanationView(ResponseModel):
    """A run and its first unfinished tasks, each with one sentence that explains its waiting."""

    run: LongString
    state: LongString
    why: LongString
    tasks: list[TaskExplanationView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)

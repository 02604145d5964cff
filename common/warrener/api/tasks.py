"""Tasks, with their attempts, logs and explanations."""

from __future__ import annotations

from pydantic import Field

from warrener.api.base import View
from warrener.core.field_types import MANY, Instant, Number, Text
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.json_utils import Json
from warrener.core.task_states import State
from warrener.messages.usage import KnownProgress, Used


class ItemsView(View):
    """The items of a task with `for_each`. They become tasks bit by bit: `counts` has those that did, by state."""

    size: Number
    counts: dict[Text, Number] = Field(default={}, max_length=MANY)


class TaskView(View):
    """A task of a run."""

    n: Number
    name: Text
    kind: Text
    lane: Text
    state: State
    priority: Number
    weight: Number = 1
    project: Text = DEFAULT_PROJECT
    attempt: Number = Field(default=0, description="The number of the latest attempt, from 1; 0 before the first.")
    tries: Number = Field(
        default=0, description="How many tries have failed, of those that `retry` allows. A lost attempt is none."
    )
    worker: Text | None = None
    ready_at: Instant | None = None
    due_at: Instant | None = None
    ordered_at: Instant | None = None
    started_at: Instant | None = None
    finished_at: Instant | None = None
    cause: Text | None = None
    message: Text | None = None
    exit_code: Number | None = None
    items: ItemsView | None = Field(default=None, description="Its items, if it runs once for each.")
    progress: KnownProgress | None = Field(
        default=None, description="How far a running attempt is by its own words, and when it will probably end."
    )


class TaskPage(View):
    """Some tasks of a run, by their numbers."""

    tasks: list[TaskView] = Field(max_length=MANY)
    next: Number | None = Field(default=None, description="Give it as `after` for the following page; null at the end.")
    changed: Text | None = Field(
        default=None, description="Only on a first page. Give it as `since` later, for the tasks that have changed."
    )


class GroupView(View):
    """The tasks of a run that name one group, or the items of a map that have begun."""

    name: Text = Field(description="That of the group or of the map; empty for all tasks of the run.")
    counts: dict[Text, Number] = Field(max_length=MANY, description="How many tasks are in each state.")
    first_start: Instant | None = None
    last_end: Instant | None = None


class GroupPage(View):
    """The first groups of a run, and how many more it has."""

    groups: list[GroupView] = Field(max_length=MANY)
    left_out: Number = 0


class AttemptView(View):
    """An attempt that ended without ending its task."""

    attempt: Number
    ended: Text
    worker: Text | None = None
    ordered_at: Instant | None = None
    started_at: Instant | None = None
    ended_at: Instant
    cause: Text | None = None
    message: Text | None = None
    exit_code: Number | None = None
    used: Used | None = Field(default=None, description="What it used, beside what it asked for.")
    progress: KnownProgress | None = Field(default=None, description="How far it came, by its own words.")


class StrayView(View):
    """A report that was late or strange; kept, and never applied."""

    attempt: Number
    worker: Text
    reason: Text
    at: Instant


class TaskDetail(TaskView):
    """A task with its output, its needs and its history."""

    run: Text
    needs: list[Text] = Field(default=[], max_length=MANY)
    output: Json = None
    output_length: Number | None = Field(
        default=None, description="How long the outputs of its items are, in characters, if that is too long to show."
    )
    section: Json = Field(default=None, description="What an attempt was told to do; only if `attempt` asks for one.")
    used: Used | None = Field(
        default=None, description="What the latest attempt used, beside what it asked for, once it has ended."
    )
    attempts: list[AttemptView] = Field(
        default=[],
        max_length=MANY,
        description="Those that ended without ending the task. Of the latest the task itself tells.",
    )
    strays: list[StrayView] = Field(default=[], max_length=MANY)


class LogPieceView(View):
    """A piece of a stream, from an offset in characters.

    `at` is the offset in both streams together: pieces of the two, sorted by it, stand as they were printed.
    """

    start: Number
    text: Text
    at: Number | None = None


class LogPage(View):
    """Pieces of one stream of one attempt. Ask again from `next`; `open` tells whether more may come."""

    attempt: Number
    stream: Text
    pieces: list[LogPieceView] = Field(max_length=MANY)
    next: Number
    open: bool


class WholeLogPiece(View):
    """A piece of one stream."""

    stream: Text
    text: Text


class WholeLogPage(View):
    """Pieces of both streams in the order of printing. Ask again from `next` until it is null."""

    attempt: Number
    pieces: list[WholeLogPiece] = Field(max_length=MANY)
    next: Number | None


class NeedView(View):
    """A task of a run that needs another one."""

    task: Text
    needs: Text
    condition: Text = Field(
        default="succeeded",
        description="What lets it run: `succeeded`, `failed`, `done`, `skipped`, or `case:many,few`; `each`: item by"
        " item; `well` links two such items; `began` and `over` are the conditions of cleanup tasks.",
    )


class NeedsPage(View):
    """Which tasks of a run need which."""

    needs: list[NeedView] = Field(max_length=MANY)


class Waiting(View):
    """A task, with one sentence that explains its waiting."""

    task: Text
    state: State
    why: Text


class WaitingPage(View):
    """A run and its first unfinished tasks, each with one sentence that explains its waiting."""

    run: Text
    state: Text
    why: Text
    tasks: list[Waiting] = Field(default=[], max_length=MANY)

"""What the scheduler and the driver of a Python workflow tell each other.

`warrener.sdk.workflow_function.driver` explains the design.

Each turn of a driver is an attempt of its task. The dispatch has a `HistoryPage`, and the output of the attempt is a
`TurnReport`. An entry of the history is one of these:

    {"calls": [[name, signature, summary, n], …]}   the calls of a turn; `n` is null if a call has got no task,
                                                    and is followed by the call's `variables` if it has any
    a `CallEnd`
    {"cancelled_at": position}                      the run was cancelled while the function was at that position

Each also has the Unix `time` at which it was added, which is the clock of an async workflow function.
"""

from __future__ import annotations

from typing import Annotated

from pydantic import Field, StringConstraints

from warrener.formats.field_types import MAX_INT32, Count, SanitizeForStorage
from warrener.formats.json_utils import Json
from warrener.messages.base import MessageModel
from warrener.scheduling.drivers import ReplayReason

MAX_TURN_BYTES = 700 * 1024
"""The maximum size of a `TurnReport` as JSON."""
SHARED_FIELDS = (
    "workflow",
    "code",
    "state_key",
    "directory",
    "directory_inode",
    "max_parallel",
    "task_class",
    "site",
    "defaults",
    "project_environment",
)
"""The top-level fields of a run's definition that apply to the tasks of its driver."""
_CallName = Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9._/*\[\]-]{0,200}$")]
_Text = Annotated[str, Field(max_length=8_000), SanitizeForStorage]


class HistoryPage(MessageModel):
    """The entries of a run's history from the position `start`."""

    start: Count
    entries: list[dict[str, Json]] = Field(max_length=100_000)
    is_last: bool
    replayed: int = Field(ge=-1, le=MAX_INT32)
    """The number of entries that the latest accepted turn had, or -1 if there is none."""
    replay_reason: ReplayReason | None = None
    """What the worker tells the user if the turn needs a new process."""


class CallEnd(MessageModel):
    """How a call has ended. `state` is that of its task, or `invalid` if the scheduler has rejected the call."""

    name: str
    state: str
    output: Json = None
    manifest: str = ""
    """The digest of the manifest of its outputs."""
    written: list[str] = Field(default=[])
    """See `TaskFiles.written`."""
    is_reused: bool = False
    """Whether its result comes from the cache or from an earlier run."""
    is_repeated: bool = False
    """Whether it has repeated an earlier run's work with the same outcome: it has failed, or written lost files."""
    cause: str | None = None
    message: str | None = None
    exit_code: int | None = None
    exception: Json = None
    """See `warrener.sdk.exceptions`."""
    exception_manifest: str = ""
    """The digest of the manifest of the exception's stored values."""


class NewCall(MessageModel):
    """A call that can start. It has neither `task` nor `problem` if it is a poll or has already been cancelled."""

    name: _CallName = Field(min_length=1)
    signature: str = Field(pattern=r"^[0-9a-f-]{1,64}$")
    """Identifies the call by its function, its arguments and the calls before it, in a replay and in a linked run."""
    summary: _Text
    variables: dict[_Text, _Text] = Field(default={}, max_length=100)
    """A short digest of each changed variable that it reads, so that a replay can name those which differ."""
    iteration: _Text = ""
    """The label of the iteration of a loop in which the function has made it, which is its row in the grid."""
    task: dict[str, Json] | None = None
    """Its fields, as in a workflow file."""
    problem: _Text = ""
    needs: list[Count] = Field(default=[], max_length=1_000)
    """The tasks that it follows. They have ended, so the edges only serve to draw the graph."""
    after: list[_CallName] = Field(default=[], max_length=1_000)
    """Those on whose side effects it depends; see `default_cache.py`."""
    is_hidden: bool = False
    """Whether it is only a timer, such as that of a timeout."""
    is_cleanup: bool = False
    """Whether the function was handling an exception when it made the call."""
    may_reuse: bool = False
    """Whether it may take its result from the run that this one continues."""
    lost_file: _Text = ""
    """A file that it has written in that run, and that has been changed or deleted since. It must then run again."""
    changed_input: _Text = ""
    """For a call on a long-running worker, a file that it has read in that run, and that has changed since."""
    manifest: str = Field(default="", pattern=r"^([0-9a-f]{64})?$")
    """The manifest of the upstream files and the stored values that it gets."""


class FunctionEnd(MessageModel):
    """How a workflow function has ended."""

    result: Json = None
    state: Json = None
    """The workflow's new state, if the function has used it."""
    error: _Text = ""
    exception: Json = None
    """The error in the form of `warrener.sdk.exceptions`."""
    failed_calls: list[Count] = Field(default=[], max_length=1_000)
    """The tasks from which the error comes."""
    cleanup: _CallName = ""
    """The first call that the function has made while the error was propagating, or else in a `finally` block."""


class TurnReport(MessageModel):
    """The result of a turn."""

    position: Count
    """How many entries of the history the turn had."""
    has_run: bool = True
    """False if the worker needs the entries from `position` first."""
    is_kept: bool = True
    """Whether the worker keeps the process. Otherwise the function has released it, and the next turn replays."""
    calls: list[NewCall] = Field(default=[], max_length=1_000)
    cancels: list[Count] = Field(default=[], max_length=1_000)
    """The tasks to cancel."""
    wake_at: Count = 0
    """How many calls must have ended in all before the function can go on."""
    end: FunctionEnd | None = None
    is_replayable: bool = False
    """With `end`, whether the function has left everything as a replay needs it. Only the pytest fixture asks."""

"""The conditions that a task can wait for, and their progress.

The scheduler builds the conditions when it defers a task, with all templates rendered. They never change afterwards,
except for their `progress`, which the event processor updates in place at each check. A wait stores the conditions and
their progress in separate columns, so that two waits for the same conditions can be recognized by comparing one text.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Annotated, Literal, NamedTuple, TypeVar

from pydantic import Field, TypeAdapter

from warrener.formats.json_utils import Json
from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.events import TaskWaitRow


class MetConditionResult(NamedTuple):
    """The message and the awaited value of a condition that has been met."""

    message: str
    value: Json


@dataclass(kw_only=True)
class ConditionWaitState:
    """The state that one check of a condition passes to the next.

    Attributes:
        met: The result, if the condition was met while others of the same wait are still pending.
    """

    met: MetConditionResult | None = None


@dataclass(kw_only=True)
class BaseWaitCondition:
    """The base class for conditions. Fields that are not described have the same meaning as in a workflow file."""

    timeout: timedelta | None = None
    progress: ConditionWaitState = field(default_factory=ConditionWaitState)

    def reset_progress(self) -> None:
        """Forget the results of all earlier checks of this condition."""
        self.progress = type(self.progress)()


class RunWindowMemberState(StrEnum):
    """The state of one of the runs that a run window waits for, in the cases that `RunState` does not cover."""

    BEFORE_FIRST = "before_first"
    EXPECTED = "expected"
    SKIPPED = "skipped"
    PURGED = "purged"


@dataclass(frozen=True, kw_only=True)
class RunWindowMembers:
    """The runs or scheduled times that fall within a run window such as `TODAY-6..TODAY`, called its *members*.

    Attributes:
        runs: The runs of a workflow without a schedule, or the runs found by `LAST_RUN` or `LAST_SUCCESS`.
        times: The logical times of a schedule, as timestamps.
        missing: The number of members that do not exist or are no longer known.
        missing_state: The state of those members.
        version: The workflow version for which the times were recomputed, if they were.
        is_pending: Whether the members have not appeared yet. This does not end with the interval, because a run with a
            logical time in the interval may be submitted late.
    """

    runs: tuple[RunId, ...] = ()
    times: tuple[str, ...] = ()
    missing: int = 0
    missing_state: RunWindowMemberState = RunWindowMemberState.BEFORE_FIRST
    version: int | None = None
    is_pending: bool = False


@dataclass(kw_only=True)
class RunWindowWaitState(ConditionWaitState):
    """The state of a wait for other runs: the runs in its window, and the unfinished runs that it still needs."""

    members: RunWindowMembers | None = None
    awaited_runs: Sequence[RunId] = ()


@dataclass(kw_only=True)
class RunWindowCondition(BaseWaitCondition):
    """Waits for the runs of a workflow within a window.

    Attributes:
        interval: The start and the end of the window `runs`.
        is_own: Whether `workflow` is the workflow of the waiting run.
    """

    type: Literal["workflow"] = "workflow"
    workflow: str
    runs: str
    interval: tuple[datetime, datetime]
    is_own: bool
    at_least: int | None = None
    before_first: Literal["ignore", "wait", "fail"]
    skipped: Literal["ok", "fail"]
    failed: Literal["fail", "wait"]
    progress: RunWindowWaitState = field(default_factory=RunWindowWaitState)


@dataclass(kw_only=True)
class DatasetCondition(BaseWaitCondition):
    """Waits for partitions of a data set.

    Attributes:
        paths: The paths of the partitions.
        is_window: Whether the task receives a list of versions instead of a single one.
    """

    type: Literal["dataset"] = "dataset"
    paths: list[str]
    is_window: bool
    at_least: int | None = None
    max_age: timedelta | None = None


@dataclass(kw_only=True)
class EventWaitState(ConditionWaitState):
    """How far the journal has been scanned for events.

    Attributes:
        start_offset: The end of the journal at the first check.
        after: The offset up to which the journal has been scanned.
        found: The name of each matching event, by its offset.
        events: The bodies of these events, until the condition is met.
        unmatched_count: The number of events that did not match.
        last_unmatched: An excerpt of the latest such event.
    """

    start_offset: int | None = None
    after: int | None = None
    found: dict[int, str] = field(default_factory=dict)
    events: list[Json] = field(default_factory=list)
    unmatched_count: int = 0
    last_unmatched: str = ""


@dataclass(kw_only=True)
class EventCondition(BaseWaitCondition):
    """Waits for events.

    Attributes:
        names: The names of the events.
        variables: The values that `match` refers to, other than `event`.
    """

    type: Literal["event"] = "event"
    names: list[str]
    key: str | None = None
    match: str | None = None
    variables: dict[str, Json] = field(default_factory=dict)
    lookback: timedelta
    first: int | None = None
    progress: EventWaitState = field(default_factory=EventWaitState)


@dataclass(kw_only=True)
class PollingWaitState(ConditionWaitState):
    """The state of a wait that a worker polls for: the latest check, and how many in a row found the target down."""

    seen_at: datetime | None = None
    message: str | None = None
    failures: int = 0


@dataclass(kw_only=True)
class SensorWaitState(PollingWaitState):
    """The state of a wait for a file or URL: its latest state and fingerprint, and since when both are unchanged."""

    state: str | None = None
    fingerprint: str = ""
    stable_since: datetime | None = None


@dataclass(kw_only=True)
class SensorCondition(BaseWaitCondition):
    """Waits for the file or URL at `location`. A relative path is relative to the workflow's `directory`."""

    type: Literal["file", "http"]
    location: str
    done: str = ""
    directory: str | None = None
    directory_inode: int | None = None
    results_dir: str = ""
    every: timedelta
    stable: timedelta
    site: str | None = None
    progress: SensorWaitState = field(default_factory=SensorWaitState)

    @property
    def display_location(self) -> str:
        """The location without its query string, which may contain a secret."""
        return self.location.partition("?")[0]


@dataclass(frozen=True, kw_only=True)
class ExternalJob:
    """A job that a deferred task has launched in an external system.

    Attributes:
        system: The name of the external system.
        id: The job's ID in that system.
        details: The value that a worker needs to poll the job.
        timeout: How long the job may take before it is cancelled.
    """

    system: str
    id: str
    details: Json = None
    timeout: timedelta | None = None


class ExternalJobCancellation(NamedTuple):
    """Why an external job is being cancelled, and since when."""

    reason: str
    at: datetime


@dataclass(kw_only=True)
class CallbackWaitState(PollingWaitState):
    """The state of a wait for an external job: the latest poll, and the job's cancellation if one is in progress."""

    cancellation: ExternalJobCancellation | None = None


@dataclass(kw_only=True)
class CallbackCondition(BaseWaitCondition):
    """Waits for the result of a task that has `defer`.

    Attributes:
        key: The digest of the task's callback token.
        since: The earliest time at which a notification can refer to the task's job.
        job: The external job that the task has launched, if any.
    """

    type: Literal["callback"] = "callback"
    key: str
    since: datetime
    every: timedelta
    job: ExternalJob | None = None
    progress: CallbackWaitState = field(default_factory=CallbackWaitState)


Condition = RunWindowCondition | DatasetCondition | EventCondition | SensorCondition | CallbackCondition
ConditionT = TypeVar("ConditionT", bound=BaseWaitCondition)
_ADAPTER: TypeAdapter[Condition] = TypeAdapter(
    Annotated[Condition, Field(discriminator="type")], config={"defer_build": True}
)


def parse_condition(fields: Mapping[str, Json]) -> Condition:
    """Build the condition that `fields["type"]` names. Unknown fields are ignored.

    Raises:
        ValueError: If a field is missing or invalid.
    """
    return _ADAPTER.validate_python(fields)


def load_conditions(wait: TaskWaitRow) -> list[Condition]:
    """Return the conditions of a wait with their progress.

    Raises:
        ValueError: If the row is corrupt.
    """
    conditions = json.loads(wait.conditions)
    progress = json.loads(wait.progress) or [{}] * len(conditions)
    return [parse_condition({**fields, "progress": item}) for fields, item in zip(conditions, progress, strict=True)]


def load_only_condition(wait: TaskWaitRow, expected: type[ConditionT]) -> ConditionT:
    """Return the single condition of a wait that always has exactly one, such as a wait for a callback.

    Raises:
        ValueError: If the row is corrupt.
    """
    match load_conditions(wait):
        case [condition] if isinstance(condition, expected):
            return condition
    raise ValueError(f"the wait {wait.name} does not consist of one {expected.__name__}")


def dump_conditions(conditions: Sequence[Condition]) -> str:
    """Serialize wait conditions to JSON, leaving out the `progress` that their checks have recorded."""
    return _ENCODER.encode(conditions)


def with_progress(wait: TaskWaitRow, conditions: Sequence[Condition]) -> TaskWaitRow:
    """Return a copy of a wait that stores the current progress of its conditions."""
    return wait._replace(progress=_ENCODER.encode([condition.progress for condition in conditions]))


def _to_json(value: object) -> Json:
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    return {name: item for name, item in vars(value).items() if item is not None and name != "progress"}


# Unlike pydantic, the standard library can encode any string, including one with a lone surrogate.
_ENCODER = json.JSONEncoder(separators=(",", ":"), default=_to_json)

"""REST models for datasets, events, consumers, the result cache, circuit breakers and subscriptions."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, field_validator, model_validator

from warrener.api.base import (
    MAX_PAGE_SIZE,
    AttributedRequest,
    RequestModel,
    ResponseList,
    ResponseModel,
)
from warrener.api.status import StatusView
from warrener.formats.field_types import (
    MAX_RESPONSE_ITEMS,
    Count,
    Int64,
    LongString,
    MessageText,
    SanitizeForStorage,
    Seconds,
    SequenceNumber,
    ShortString,
    UtcDatetime,
)
from warrener.formats.json_utils import Json
from warrener.formats.yaml_shorthands import ensure_list
from warrener.messages.base import KeyText, NameText, NoteText, RunIdText
from warrener.model.dataset_partitions import (
    DATA_EVENT_STATE,
    validate_partition_path,
    validate_topic_name,
)
from warrener.model.event_outcomes import EventDeliveryOutcome
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState

PathText = Annotated[str, Field(max_length=2_000), AfterValidator(validate_partition_path)]
TopicText = Annotated[ShortString, AfterValidator(validate_topic_name)]
LineageDirection = Literal["upstream", "downstream"]


class DatasetAnnouncementRequest(RequestModel):
    """An announcement of a new version of a dataset partition."""

    dataset: PathText = Field(description="The dataset and its partition, as in sst/2026-03-01.")
    digest: Annotated[ShortString, SanitizeForStorage] = ""
    uri: Annotated[str, Field(max_length=2_000), SanitizeForStorage] = ""
    key: KeyText | None = Field(
        default=None, description="An idempotency key. The same partition and key always return the same version."
    )


class DatasetAnnouncementBatchRequest(AttributedRequest):
    """A batch of announcements, which are committed in one transaction."""

    announcements: list[DatasetAnnouncementRequest] = Field(min_length=1, max_length=MAX_PAGE_SIZE)
    run: RunIdText | None = Field(
        default=None,
        description="The run whose job sends the request, for lineage and to stop cycles of triggers. "
        "A run that the project does not have is ignored.",
    )


class DatasetVersionView(ResponseModel):
    """A version of a dataset partition.

    `offset` identifies the version among all datasets. `sources` lists the offsets of the versions from which it was
    derived.
    """

    dataset: ShortString
    version: Int64
    offset: SequenceNumber
    digest: LongString
    uri: LongString
    by: ShortString
    at: UtcDatetime
    run: ShortString | None = None
    task: LongString | None = None
    attempt: Int64 | None = None
    consumed_by: ResponseList[ShortString] = Field(
        default=[], description="The first runs that this version triggered or that waited for it."
    )
    sources: ResponseList[SequenceNumber] = Field(default=[])


class DatasetView(ResponseModel):
    """A summary of a dataset."""

    dataset: ShortString
    versions: Int64
    newest_at: UtcDatetime | None = None
    latest: DatasetVersionView | None = Field(
        default=None, description="The newest version, with the run and the task that made it. It is set only in lists."
    )


class WaitingTaskView(ResponseModel):
    """A task that is waiting for a dataset."""

    run: LongString
    task: LongString
    since: UtcDatetime


class DatasetDetailView(DatasetView):
    """A dataset with its newest versions and the deployed workflows that produce or use it.

    `lineage` refers to the first version in `newest`.
    """

    newest: list[DatasetVersionView] = Field(max_length=MAX_PAGE_SIZE)
    produced_by: ResponseList[ShortString]
    starts: ResponseList[ShortString]
    awaited_by: ResponseList[ShortString]
    waiting: ResponseList[WaitingTaskView] = Field(
        default=[], description="Some of the tasks that are waiting for a version of the dataset or partition."
    )
    lineage: ResponseList[DatasetVersionView] = Field(default=[])
    truncated: bool = Field(default=False, description="Whether the lineage was truncated.")


class SignalRequest(RequestModel):
    """A signal, which is an event for the tasks that await its name."""

    name: TopicText
    key: KeyText | None = None
    event: Json = None


class IngestEventRequest(RequestModel):
    """An unparsed event that is sent to an event source. The source accepts each `id` only once."""

    body: LongString
    id: KeyText | None = None


class IngestEventBatchRequest(RequestModel):
    """A batch of events, which are committed in one transaction."""

    events: list[IngestEventRequest] = Field(min_length=1, max_length=MAX_PAGE_SIZE)
    run: RunIdText | None = Field(
        default=None,
        description="The run whose job sends the request, to stop cycles of triggers. "
        "A run that the project does not have is ignored.",
    )


class StoredEventsResponse(ResponseModel):
    """The positions (offsets) at which events were stored. `new` is the number of events that were not duplicates."""

    offsets: list[SequenceNumber] = Field(max_length=MAX_PAGE_SIZE)
    new: Count


class TaskCallbackRequest(RequestModel):
    """The result of a deferred task, which is either its output or an error message."""

    output: Json = None
    error: NoteText | None = None


class TaskCallbackResponse(ResponseModel):
    """The response to a callback that delivers the result of a deferred task.

    `result` is `accepted` if the callback was accepted, `duplicate` if it was ignored as a duplicate, and `late` if it
    arrived too late and was only recorded.
    """

    result: Literal["accepted", "duplicate", "late"]


class EventConsumerView(ResponseModel):
    """The status of an event consumer, which is a trigger or an event source.

    `lag` and the `held` and `dead` counts are capped at 100,000.
    """

    name: ShortString
    project: ShortString
    rule: dict[str, Json]
    offset: SequenceNumber
    lag: Count
    paused_at: UtcDatetime | None = None
    blocked: MessageText = ""
    status: StatusView = StatusView()
    counts: dict[ShortString, Int64] = Field(max_length=MAX_RESPONSE_ITEMS)


class EventDeliveryView(ResponseModel):
    """The result of delivering a dataset announcement or an event to a trigger or an event source."""

    offset: SequenceNumber
    at: UtcDatetime
    outcome: ShortString
    detail: MessageText
    run: ShortString | None = None
    event: LongString = Field(
        description="The dataset version or the event body. In a list of several, bodies are truncated."
    )


class EventHistoryQuery(RequestModel):
    """Selects the latest events of a trigger or source, optionally those with an `outcome` or `before` an offset."""

    outcome: EventDeliveryOutcome | None = None
    before: SequenceNumber | None = None
    limit: int = Field(default=50, ge=1, le=MAX_PAGE_SIZE)


class EventConsumerActionRequest(AttributedRequest):
    """A request to replay or discard the dead letters of a trigger or an event source.

    `offsets` selects the dead letters. Without offsets, the first 10,000 are selected.
    """

    offsets: list[SequenceNumber] = Field(default=[], max_length=MAX_PAGE_SIZE)


class AffectedCountResponse(ResponseModel):
    """The number of objects that a request changed."""

    count: Count


class ResultCacheEntryView(ResponseModel):
    """A cache key, and the task that computed or is computing its result."""

    key: ShortString
    workflow: ShortString
    task: LongString
    run: ShortString
    at: UtcDatetime
    is_done: bool


class InvalidateCacheRequest(RequestModel):
    """A request to delete the cached results that match all of the given fields."""

    key: KeyText | None = Field(default=None, description="A cache key, or a prefix of one.")
    workflow: NameText | None = None
    older_than_s: Seconds | None = None
    dataset: PathText | None = Field(
        default=None, description="Selects the results of the runs that read this partition."
    )
    version: Count | None = None

    @model_validator(mode="after")
    def _require_filter(self) -> Self:
        if all(value is None for value in (self.key, self.workflow, self.older_than_s, self.dataset)):
            raise ValueError("specify a key, a workflow, an age or a dataset; an age of 0 selects all results")
        return self


class CircuitBreakerView(ResponseModel):
    """A circuit breaker that has recorded failures. If it is open, `opened_at` is the time at which it opened."""

    name: ShortString
    reason: MessageText
    faults: Int64
    opened_at: UtcDatetime | None = None
    next_try_at: UtcDatetime | None = None
    warning: MessageText = Field(default="", description="Set in the response to a pause if the name may be mistyped.")


def _validate_state(name: str) -> str:
    known = sorted({*TaskState, *RunState, DATA_EVENT_STATE})
    if name not in known:
        raise ValueError(f"expected one of {', '.join(known)}")
    return name


class SubscriptionRequest(RequestModel):
    """A request to create a subscription, with its event filters. An empty filter matches all."""

    topics: list[Literal["runs", "tasks", "data"]] = Field(default=[], max_length=3)
    workflows: list[NameText] = Field(default=[], max_length=100)
    owners: list[NameText] = Field(default=[], max_length=100)
    states: list[Annotated[ShortString, AfterValidator(_validate_state)]] = Field(default=[], max_length=30)
    datasets: list[TopicText] = Field(default=[], max_length=100)

    _accept_single_value = field_validator("topics", "workflows", "owners", "states", "datasets", mode="before")(
        ensure_list
    )


class SubscriptionView(ResponseModel):
    """An event subscription with its filters."""

    name: ShortString
    rule: dict[str, Json]


class SubscriptionEventPage(ResponseModel):
    """A page of events in order, each with its offset. Pass the page's `offset` as `after` to get the next page."""

    subscription: ShortString
    events: ResponseList[dict[str, Json]]
    offset: SequenceNumber


class DatasetListQuery(RequestModel):
    """Selects a page of a project's data sets. `after` is the last name of the previous page."""

    after: Annotated[str, Field(max_length=200), SanitizeForStorage] = ""
    limit: int = Field(default=MAX_PAGE_SIZE, ge=1, le=MAX_PAGE_SIZE)


class DatasetQuery(RequestModel):
    """Selects the versions of a data set or partition."""

    version: Count | None = Field(default=None, description="Only this version.")
    lineage: LineageDirection | None = Field(default=None, description="Which related versions to include.")
    before: SequenceNumber | None = Field(default=None, description="Only versions before this offset.")
    limit: int = Field(default=20, ge=1, le=MAX_PAGE_SIZE)

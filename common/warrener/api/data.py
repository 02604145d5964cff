"""Data sets, events, consumers, the cache, circuits and subscriptions."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from warrener.api.base import MAX_PAGE_SIZE, RequestModel, ResponseModel
from warrener.api.schedules import ActorRequest
from warrener.core.credentials import SecretReference
from warrener.core.field_types import (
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
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.messages.base import KeyText, NameText, NoteText
from warrener.scheduling.partitions import CheckResult, VersionState, validate_partition_path, validate_topic_name

PathText = Annotated[str, Field(max_length=2_000), AfterValidator(validate_partition_path)]
TopicText = Annotated[ShortString, AfterValidator(validate_topic_name)]
ConsumerType = Literal["trigger", "source"]
ConsumerAction = Literal["pause", "resume", "replay", "discard"]
LineageDirection = Literal["upstream", "downstream"]
_Checks = Annotated[dict[TopicText, CheckResult], Field(max_length=50)]
_Names = Annotated[list[ShortString], Field(max_length=MAX_RESPONSE_ITEMS)]


class AnnouncementRequest(RequestModel):
    """A new version of a partition."""

    dataset: PathText = Field(description="The data set and its partition, as in sst/2026-03-01.")
    digest: Annotated[ShortString, SanitizeForStorage] = ""
    uri: Annotated[str, Field(max_length=2_000), SanitizeForStorage] = ""
    checks: _Checks = Field(default={})
    key: KeyText | None = Field(default=None, description="The same partition and key always give the same version.")


class AnnouncementBatchRequest(ActorRequest):
    """Announcements that are committed together."""

    announcements: list[AnnouncementRequest] = Field(min_length=1, max_length=MAX_PAGE_SIZE)


class _DatasetVersionRequest(ActorRequest):
    dataset: PathText
    version: Count | None = Field(default=None, description="Default: the newest.")


class RetractionRequest(_DatasetVersionRequest):
    """A version that should not be used."""

    reason: NoteText = ""


class DatasetChecksRequest(_DatasetVersionRequest):
    """The results of checks of a version."""

    checks: _Checks


class PartitionView(ResponseModel):
    """A version of a partition. `offset` names it among all; `sources`: the offsets of those that it was made from."""

    dataset: ShortString
    version: Int64
    offset: SequenceNumber
    state: ShortString
    checks: dict[ShortString, ShortString] = Field(max_length=MAX_RESPONSE_ITEMS)
    digest: LongString
    uri: LongString
    by: ShortString
    at: UtcDatetime
    run: ShortString | None = None
    task: LongString | None = None
    attempt: Int64 | None = None
    reason: LongString = ""
    taken_by: _Names = Field(default=[], description="The first runs that it has started, or that have awaited it.")
    sources: list[SequenceNumber] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)


class DatasetView(ResponseModel):
    """A data set."""

    dataset: ShortString
    versions: Int64
    newest_at: UtcDatetime | None = None
    fresh_s: Seconds | None = None
    is_stale: bool = False


class DatasetDetailView(DatasetView):
    """A data set, its newest versions, and the deployed workflows around it. `lineage` is that of the first version."""

    newest: list[PartitionView] = Field(max_length=MAX_PAGE_SIZE)
    produced_by: _Names
    starts: _Names
    awaited_by: _Names
    lineage: list[PartitionView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    is_cut: bool = Field(default=False, description="Whether the lineage goes on beyond these.")


class SignalRequest(RequestModel):
    """An event for the tasks that await its name."""

    name: TopicText
    key: KeyText | None = None
    event: Json = None


class EventRequest(RequestModel):
    """An event as it came. A source takes each `id` once."""

    body: LongString
    id: KeyText | None = None


class EventBatchRequest(RequestModel):
    """Events that are committed together."""

    events: list[EventRequest] = Field(min_length=1, max_length=MAX_PAGE_SIZE)


class StoredEventsResponse(ResponseModel):
    """The offsets of events that are committed; `new`: how many were no repetitions."""

    offsets: list[SequenceNumber] = Field(max_length=MAX_PAGE_SIZE)
    new: Count


class CallbackRequest(RequestModel):
    """The end of a deferred task: its output, or why it has failed."""

    output: Json = None
    error: NoteText | None = None


class CallbackResponse(ResponseModel):
    """The fate of an answer: `taken`, a `double` that is ignored, or `late` and only kept."""

    fate: Literal["taken", "double", "late"]


class ApplySourcesRequest(ActorRequest):
    """A file of sources. Those that it does not name stay as they are."""

    file: dict[str, Json]
    dry_run: bool = False


class ApplySourcesResponse(ResponseModel):
    """The changes of a file of sources."""

    changes: list[LongString] = Field(max_length=MAX_RESPONSE_ITEMS)
    warnings: list[MessageText] = Field(max_length=MAX_RESPONSE_ITEMS)


class ConsumerView(ResponseModel):
    """A trigger or a source. `behind` and the counts of `held` and `dead` stop at 100,000."""

    name: ShortString
    project: ShortString
    rule: dict[str, Json]
    offset: SequenceNumber
    behind: Count
    paused_at: UtcDatetime | None = None
    blocked: MessageText = ""
    counts: dict[ShortString, Int64] = Field(max_length=MAX_RESPONSE_ITEMS)


class DeliveryView(ResponseModel):
    """The decision of a consumer on an announcement or an event."""

    offset: SequenceNumber
    at: UtcDatetime
    outcome: ShortString
    detail: MessageText
    run: ShortString | None = None
    event: LongString = Field(description="The version, or the body; of several bodies only their beginnings.")


class ConsumerActionRequest(ActorRequest):
    """Dead letters; without offsets the first 10,000."""

    offsets: list[SequenceNumber] = Field(default=[], max_length=MAX_PAGE_SIZE)


class AffectedCountResponse(ResponseModel):
    """The number of things that a request has changed."""

    number: Count


class CacheStatsView(ResponseModel):
    """The accounting of a cache: asked = returned + waited + executed. The others count leaders and their attempts."""

    asked: Int64
    returned: Int64
    waited: Int64
    executed: Int64
    failed: Int64
    lost: Int64
    gone: Int64
    keys: Int64


class CacheEntryView(ResponseModel):
    """A key of the cache, and the task that has made its result, or makes it."""

    key: ShortString
    workflow: ShortString
    task: LongString
    run: ShortString
    at: UtcDatetime
    is_done: bool


class InvalidateCacheRequest(RequestModel):
    """The results to drop: those that fit all given fields."""

    key: KeyText | None = Field(default=None, description="A key, or its beginning.")
    workflow: NameText | None = None
    older_than_s: Seconds | None = None
    dataset: PathText | None = Field(default=None, description="Results of the runs that have taken this partition.")
    version: Count | None = None

    @model_validator(mode="after")
    def _require_filter(self) -> Self:
        if all(value is None for value in (self.key, self.workflow, self.older_than_s, self.dataset)):
            raise ValueError("name a key, a workflow, an age or a data set; the age 0 means all results")
        return self


class CircuitActionRequest(ActorRequest):
    """A person's word on a circuit."""

    reason: NoteText = ""


class CircuitView(ResponseModel):
    """A circuit with faults; it is open since `opened_at`."""

    name: ShortString
    reason: MessageText
    faults: Int64
    opened_at: UtcDatetime | None = None
    try_at: UtcDatetime | None = None


def _validate_state(name: str) -> str:
    if name not in (known := sorted({*TaskState, *RunState, *VersionState})):
        raise ValueError(f"expected one of {', '.join(known)}")
    return name


class SubscriptionRequest(RequestModel):
    """The events to keep, and where to push them. An empty list takes all."""

    about: list[Literal["runs", "tasks", "data"]] = Field(default=[], max_length=3)
    workflows: list[NameText] = Field(default=[], max_length=100)
    owners: list[NameText] = Field(default=[], max_length=100)
    states: list[Annotated[ShortString, AfterValidator(_validate_state)]] = Field(default=[], max_length=30)
    datasets: list[TopicText] = Field(default=[], max_length=100)
    webhook: Annotated[str, Field(max_length=2_000), SanitizeForStorage] | None = None
    secret: SecretReference | None = None
    amqp: bool = False

    @model_validator(mode="after")
    def _validate_push_target(self) -> Self:
        if bool(self.webhook) != bool(self.secret):
            raise ValueError("a webhook is signed: give both webhook and secret, as secret://NAME")
        if self.webhook and self.amqp:
            raise ValueError("it is pushed to a webhook or by AMQP; make two subscriptions for both")
        return self


class SubscriptionView(ResponseModel):
    """A subscription. Its events are pushed up to `offset`; `trouble` says why not further."""

    name: ShortString
    rule: dict[str, Json]
    offset: SequenceNumber
    trouble: MessageText = ""


class EventPage(ResponseModel):
    """Events in their order, each with its `offset`; ask for the next ones `after` that of the page."""

    subscription: ShortString
    events: list[dict[str, Json]] = Field(max_length=MAX_RESPONSE_ITEMS)
    offset: SequenceNumber

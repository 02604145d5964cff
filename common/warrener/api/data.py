"""Data sets, events, consumers, the cache, circuits and subscriptions."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from warrener.api.base import LIMIT, Asked, View
from warrener.api.schedules import ByAsked
from warrener.core.credentials import SecretReference
from warrener.core.field_types import MANY, Count, Instant, Number, Seconds, Sentence, Serial, Storable, Text, Word
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.messages.base import KeyText, NameText, NoteText
from warrener.scheduling.partitions import CheckResult, VersionState, check_path, check_topic_name

PathText = Annotated[str, Field(max_length=2_000), AfterValidator(check_path)]
TopicText = Annotated[Word, AfterValidator(check_topic_name)]
ConsumerSort = Literal["trigger", "source"]
Steering = Literal["pause", "resume", "replay", "discard"]
Lineage = Literal["upstream", "downstream"]
_Checks = Annotated[dict[TopicText, CheckResult], Field(max_length=50)]
_Names = Annotated[list[Word], Field(max_length=MANY)]


class AnnouncementAsked(Asked):
    """A new version of a partition."""

    dataset: PathText = Field(description="The data set and its partition, as in sst/2026-03-01.")
    digest: Annotated[Word, Storable] = ""
    uri: Annotated[str, Field(max_length=2_000), Storable] = ""
    checks: _Checks = Field(default={})
    key: KeyText | None = Field(default=None, description="The same partition and key always give the same version.")


class AnnouncementsAsked(ByAsked):
    """Announcements that are committed together."""

    announcements: list[AnnouncementAsked] = Field(min_length=1, max_length=LIMIT)


class _OfVersion(ByAsked):
    dataset: PathText
    version: Count | None = Field(default=None, description="Default: the newest.")


class RetractionAsked(_OfVersion):
    """A version that should not be used."""

    reason: NoteText = ""


class ChecksAsked(_OfVersion):
    """The results of checks of a version."""

    checks: _Checks


class PartitionView(View):
    """A version of a partition. `offset` names it among all; `sources`: the offsets of those that it was made from."""

    dataset: Word
    version: Number
    offset: Serial
    state: Word
    checks: dict[Word, Word] = Field(max_length=MANY)
    digest: Text
    uri: Text
    by: Word
    at: Instant
    run: Word | None = None
    task: Text | None = None
    attempt: Number | None = None
    reason: Text = ""
    taken_by: _Names = Field(default=[], description="The first runs that it has started, or that have awaited it.")
    sources: list[Serial] = Field(default=[], max_length=MANY)


class DatasetView(View):
    """A data set."""

    dataset: Word
    versions: Number
    newest_at: Instant | None = None
    fresh_s: Seconds | None = None
    is_stale: bool = False


class DatasetDetail(DatasetView):
    """A data set, its newest versions, and the deployed workflows around it. `lineage` is that of the first version."""

    newest: list[PartitionView] = Field(max_length=LIMIT)
    produced_by: _Names
    starts: _Names
    awaited_by: _Names
    lineage: list[PartitionView] = Field(default=[], max_length=MANY)
    is_cut: bool = Field(default=False, description="Whether the lineage goes on beyond these.")


class SignalAsked(Asked):
    """An event for the tasks that await its name."""

    name: TopicText
    key: KeyText | None = None
    event: Json = None


class EventAsked(Asked):
    """An event as it came. A source takes each `id` once."""

    body: Text
    id: KeyText | None = None


class EventsAsked(Asked):
    """Events that are committed together."""

    events: list[EventAsked] = Field(min_length=1, max_length=LIMIT)


class StoredEvents(View):
    """The offsets of events that are committed; `new`: how many were no repetitions."""

    offsets: list[Serial] = Field(max_length=LIMIT)
    new: Count


class CallbackAsked(Asked):
    """The end of a deferred task: its output, or why it has failed."""

    output: Json = None
    error: NoteText | None = None


class CallbackView(View):
    """The fate of an answer: `taken`, a `double` that is ignored, or `late` and only kept."""

    fate: Literal["taken", "double", "late"]


class SourcesAsked(ByAsked):
    """A file of sources. Those that it does not name stay as they are."""

    file: dict[str, Json]
    dry_run: bool = False


class SourcesApplied(View):
    """The changes of a file of sources."""

    changes: list[Text] = Field(max_length=MANY)
    warnings: list[Sentence] = Field(max_length=MANY)


class ConsumerView(View):
    """A trigger or a source. `behind` and the counts of `held` and `dead` stop at 100,000."""

    name: Word
    project: Word
    rule: dict[str, Json]
    offset: Serial
    behind: Count
    paused_at: Instant | None = None
    blocked: Sentence = ""
    counts: dict[Word, Number] = Field(max_length=MANY)


class UptakeView(View):
    """The decision of a consumer on an announcement or an event."""

    offset: Serial
    at: Instant
    outcome: Word
    detail: Sentence
    run: Word | None = None
    event: Text = Field(description="The version, or the body; of several bodies only their beginnings.")


class DeadLettersAsked(ByAsked):
    """Dead letters; without offsets the first 10,000."""

    offsets: list[Serial] = Field(default=[], max_length=LIMIT)


class Affected(View):
    """The number of things that a request has changed."""

    number: Count


class CacheStats(View):
    """The accounting of a cache: asked = returned + waited + executed. The others count leaders and their attempts."""

    asked: Number
    returned: Number
    waited: Number
    executed: Number
    failed: Number
    lost: Number
    gone: Number
    keys: Number


class CachedView(View):
    """A key of the cache, and the task that has made its result, or makes it."""

    key: Word
    workflow: Word
    task: Text
    run: Word
    at: Instant
    is_done: bool


class InvalidationAsked(Asked):
    """The results to drop: those that fit all given fields."""

    key: KeyText | None = Field(default=None, description="A key, or its beginning.")
    workflow: NameText | None = None
    older_than_s: Seconds | None = None
    dataset: PathText | None = Field(default=None, description="Results of the runs that have taken this partition.")
    version: Count | None = None

    @model_validator(mode="after")
    def _names_some(self) -> Self:
        if all(one is None for one in (self.key, self.workflow, self.older_than_s, self.dataset)):
            raise ValueError("name a key, a workflow, an age or a data set; the age 0 means all results")
        return self


class CircuitAsked(ByAsked):
    """A person's word on a circuit."""

    reason: NoteText = ""


class CircuitView(View):
    """A circuit with faults; it is open since `opened_at`."""

    name: Word
    reason: Sentence
    faults: Number
    opened_at: Instant | None = None
    try_at: Instant | None = None


def _state(name: str) -> str:
    if name not in (known := sorted({*State, *RunState, *VersionState})):
        raise ValueError(f"expected one of {', '.join(known)}")
    return name


class SubscriptionAsked(Asked):
    """The events to keep, and where to push them. An empty list takes all."""

    about: list[Literal["runs", "tasks", "data"]] = Field(default=[], max_length=3)
    workflows: list[NameText] = Field(default=[], max_length=100)
    owners: list[NameText] = Field(default=[], max_length=100)
    states: list[Annotated[Word, AfterValidator(_state)]] = Field(default=[], max_length=30)
    datasets: list[TopicText] = Field(default=[], max_length=100)
    webhook: Annotated[str, Field(max_length=2_000), Storable] | None = None
    secret: SecretReference | None = None
    amqp: bool = False

    @model_validator(mode="after")
    def _is_pushed_one_way(self) -> Self:
        if bool(self.webhook) != bool(self.secret):
            raise ValueError("a webhook is signed: give both webhook and secret, as secret://NAME")
        if self.webhook and self.amqp:
            raise ValueError("it is pushed to a webhook or by AMQP; make two subscriptions for both")
        return self


class SubscriptionView(View):
    """A subscription. Its events are pushed up to `offset`; `trouble` says why not further."""

    name: Word
    rule: dict[str, Json]
    offset: Serial
    trouble: Sentence = ""


class WatchedPage(View):
    """Events in their order, each with its `offset`; ask for the next ones `after` that of the page."""

    subscription: Word
    events: list[dict[str, Json]] = Field(max_length=MANY)
    offset: Serial

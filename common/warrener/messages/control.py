"""Hints between programs: soon repeated, and never the truth.

Which runs are over: workers that clean a site ask, schedulers answer.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AfterValidator, Field, StringConstraints

from warrener.core.field_types import MAX_INT32, Count, MessageText, Seconds, ShortString, UtcDatetime
from warrener.core.ids import MAX_SHARDS
from warrener.messages.base import MAX_NAMED_ITEMS, MessageBody, MessageModel, NameText, RunIdText, WorkerNameText

DEMAND_TTL_S = 15.0
"""How long a scheduler's demand counts: it repeats it every five seconds."""
Tag = Annotated[str, StringConstraints(max_length=512)]
"""A name or a value of a member's tags."""
_MAX_TAG_BYTES = 512
"""Serf spreads no more bytes of a member's tags together."""


class WakeupMessage(MessageBody):
    """The store has news for the owners of these shards: a run, an intent.

    This is a hint; schedulers look by themselves too.
    """

    MAX_BYTES = 64 * 1024
    kind: Literal["wake/1"] = "wake/1"
    shards: list[Annotated[int, Field(ge=0, le=MAX_SHARDS - 1)]] = Field(max_length=MAX_SHARDS)
    dispatch: bool = False
    """Whether the news is from the dispatcher, or for it."""


_Amount = Annotated[int, Field(ge=0, le=2**50)]
ResourceVector = Annotated[list[_Amount], Field(min_length=4, max_length=4)]
"""Slots, thousandths of a core, mebibytes of memory, and GPUs."""


class ReservationHint(MessageModel):
    """A reservation: its task starts within so many seconds, if that is known, and leaves `spare` room to others."""

    run: RunIdText
    n: Count
    within_s: Seconds | None = None
    spare: ResourceVector


class QueueDemand(MessageModel):
    """A scheduler's demand for one lane: its slots in flight, and those of its ready tasks that are not blocked."""

    in_flight: Count
    ready: Count
    queued: Count = 0
    """The slots that the ready tasks need together; of a very long line the first few thousand."""
    sites: dict[NameText, Count] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """By site: how many of the slots in `queued` must be there."""
    heaviest: int = Field(default=1, ge=1, le=MAX_INT32)
    """The most slots that one of its tasks takes, in flight or ready."""
    oldest_s: Seconds = 0.0
    """How long the oldest ready task has waited."""
    mean_s: Seconds = 0.0
    """How long its tasks run, on average of late; 0 if unknown."""
    weight: float = Field(default=0.0, ge=0, le=1e12, allow_inf_nan=False)
    """The sum of the weights of the owners or projects with such tasks; 0 without fair shares."""
    in_reserve: Count = 0
    """How many of the slots in flight are reserved for the classes that fill them."""
    idle_since: UtcDatetime | None = None
    """Beside a strict reserve: since when it has had ready tasks, and none in flight but in reserved slots."""
    next_slots: Count = 0
    """While it is idle: the most slots that its next task may take."""
    method: ShortString = ""
    """How its tasks were placed when that was last needed: `greedy`, `flow` or `search`."""

    @property
    def total(self) -> int:
        return self.in_flight + self.ready

    @property
    def unreserved_in_flight(self) -> int:
        """How many of the slots in flight are not reserved ones; never below zero, whatever was said."""
        return max(0, self.in_flight - self.in_reserve)

    def count_pinned_to_other_sites(self, site: str) -> int:
        """Return how many of the slots in `queued` cannot be at a site."""
        return sum(slots for pinned_site, slots in self.sites.items() if pinned_site != site)


class SchedulerDemand(MessageBody):
    """A scheduler tells its demand for each lane.

    This is a hint, soon repeated.

    By demand schedulers share the slots of a lane, workers of several kinds divide theirs, and `elastic` starts and
    stops workers.
    """

    MAX_BYTES = 512 * 1024
    kind: Literal["demand/1"] = "demand/1"
    scheduler: NameText
    lanes: dict[ShortString, QueueDemand] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """By lane; a missing lane has no demand."""
    used: dict[WorkerNameText, Count] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """By worker: the slots that its tasks take or have reserved."""
    slots: dict[ShortString, Count] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """By lane: the slots of the workers that this scheduler hears."""
    resources: dict[WorkerNameText, ResourceVector] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """By worker: the resources that its jobs take, without their slots."""
    reserved: dict[WorkerNameText, ReservationHint] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    speeds: dict[WorkerNameText, Annotated[float, Field(ge=0.1, le=10, allow_inf_nan=False)]] = Field(
        default_factory=dict, max_length=MAX_NAMED_ITEMS
    )
    """By worker: the speed of its host, if that is not 1."""


class AutoscalerStatus(MessageBody):
    """The word of an `elastic` program about one pool: its decision, its reason, its last action.

    It is sent about once a second. Its return tells the program that it still has the turn.

    Several programs may have a rule for the same pool: `acting` is only the one that holds its turn.
    """

    MAX_BYTES = 64 * 1024
    kind: Literal["elastic/1"] = "elastic/1"
    who: ShortString
    host: ShortString
    pool: NameText
    turn: str = Field(max_length=400)
    """The name of the turn: of all programs with the same one, only one acts."""
    acting: bool = False
    lanes: list[ShortString] = Field(default_factory=list, max_length=100)
    site: ShortString = ""
    minimum: Count
    maximum: Count
    wanted: Count
    running: Count
    leaving: Count = 0
    """Workers that take no more orders, and end with their last attempt."""
    why: MessageText = ""
    action: MessageText = ""
    """The last action."""
    action_at: UtcDatetime | None = None
    trouble: MessageText = ""
    """Why workers cannot be counted, started or stopped; empty when they can."""


def _validate_tag_size(tags: dict[str, str]) -> dict[str, str]:
    if sum(len(name) + len(value) for name, value in tags.items()) > _MAX_TAG_BYTES:
        raise ValueError(f"the tags of a member have at most {_MAX_TAG_BYTES} characters together")
    return tags


class MemberInfo(MessageModel):
    """One member, as gossip sees it."""

    name: ShortString
    status: Literal["alive", "leaving", "left", "failed"]
    address: ShortString = ""
    tags: Annotated[dict[Tag, Tag], AfterValidator(_validate_tag_size)] = Field(default_factory=dict, max_length=100)


class MembershipUpdate(MessageBody):
    """Members, as gossip sees them. `full`: these are all members, not only those that changed."""

    MAX_BYTES = 512 * 1024
    kind: Literal["members/1"] = "members/1"
    members: list[MemberInfo] = Field(max_length=MAX_NAMED_ITEMS)
    full: bool = False


class RunCompletion(MessageModel):
    """Whether a run is over."""

    run: RunIdText
    over_s: Seconds | None = None
    """How long it has been over; None while it is not."""
    retriable: bool = False
    """Whether it may still be retried."""


class RunCompletionRequest(MessageBody):
    """A worker that cleans its site asks which of these runs are over. The answer goes to the topic `ends.<token>`."""

    kind: Literal["ask-ends/1"] = "ask-ends/1"
    runs: list[RunIdText] = Field(max_length=1_000)
    token: Annotated[str, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]


class RunCompletionResponse(MessageBody):
    """The answer: one item for each run that the store still has. Signed as orders are."""

    kind: Literal["ends/1"] = "ends/1"
    token: Annotated[str, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]
    """The token of the question, so that an old answer cannot stand for this one."""
    ends: list[RunCompletion] = Field(default_factory=list, max_length=1_000)

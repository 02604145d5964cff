"""Workers, hosts and settings as the gateway shows them.

The scheduling file, fair shares and plans as the gateway shows them.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from warrener.api.base import RequestModel, ResponseModel
from warrener.core.field_types import MAX_RESPONSE_ITEMS, CpuLoad, Int64, LongString, SanitizeForStorage, UtcDatetime
from warrener.core.json_utils import Json
from warrener.messages.heartbeats import HostAttributes


class WorkerTagView(ResponseModel):
    """A worker's tag, read."""

    state: LongString
    free: Int64
    slots: Int64
    load: CpuLoad | None = None


class WorkerView(ResponseModel):
    """A worker as the gateway has heard it."""

    name: LongString
    kind: LongString
    apps: list[LongString] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    site: LongString
    host: LongString
    member: LongString | None = None
    slots: Int64
    free: Int64
    load: CpuLoad = 0.0
    state: Literal["up", "draining", "drained", "quarantined", "silent", "gone"] = "up"
    attempts: Int64 = 0
    heard_at: UtcDatetime
    gossip: Literal["alive", "leaving", "left", "failed"] | None = None
    """The status of the member beside it, by gossip; None without one, or without news of it."""
    gossip_since: UtcDatetime | None = None
    """The beginning of this status, as far as the gateway knows."""
    tag: WorkerTagView | None = None
    """The worker's tag in the gossip pool; usually a few seconds old."""
    digest: LongString = ""
    attributes: HostAttributes | None = None
    dedicated: list[LongString] = Field(
        default=[], max_length=MAX_RESPONSE_ITEMS, description="The only tasks that it does."
    )
    speed: CpuLoad = Field(default=1.0, description="That of its host for its kind, against the fleet's mean.")
    withheld: Int64 = Field(default=0, description="How many slots it keeps empty for the load of its host.")
    limit: Int64 | None = Field(default=None, description="How many slots it may fill, if not all; it says so itself.")
    beside: list[LongString] = Field(
        default=[], max_length=MAX_RESPONSE_ITEMS, description="The hosts of workers with its name that stand by."
    )
    note: LongString = Field(default="", description="Why it gets less work than it could take, or none.")


class ConfigValueView(ResponseModel):
    """A setting of all programs, as configured while they run."""

    name: LongString
    value: LongString
    version: Int64
    at: UtcDatetime


class SetConfigRequest(RequestModel):
    """The value that a setting should have."""

    value: str = Field(max_length=200)


class AdminFileView(ResponseModel):
    """A version of a file that admins apply; 0: there never was one."""

    version: Int64
    file: dict[LongString, Json] = Field(default={}, max_length=MAX_RESPONSE_ITEMS, description="Its content.")
    by: LongString = ""
    at: UtcDatetime | None = None


class TargetsView(AdminFileView):
    """A version of the targets file."""

    paused: dict[LongString, LongString] = Field(
        default={}, max_length=MAX_RESPONSE_ITEMS, description="By target: who has paused it, and why."
    )


class ApplyFileRequest(RequestModel):
    """A targets file, or a scheduling file, that should hold."""

    file: dict[str, Json] = Field(description="Its content; empty: as without a file.")
    after: int = Field(ge=0, le=2**31 - 2, description="The version that it follows.")
    by: Annotated[str, SanitizeForStorage] = Field(
        default="somebody", min_length=1, max_length=100, description="The person who applies it."
    )


class MemberView(ResponseModel):
    """A member of the gossip pool: a host, or a program with an agent of its own."""

    name: LongString
    status: Literal["alive", "leaving", "left", "failed"]
    since: UtcDatetime
    """The beginning of this status, as far as the gateway knows."""
    address: LongString = ""
    workers: list[LongString] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    """Its workers, now or when it was last heard."""
    asks: bool = False
    """Whether this is no host, but an agent that only asks the pool a question (`warrener find`)."""


class DrainView(ResponseModel):
    """Workers that get no more work, or tasks that are paused, by the word of a person."""

    what: LongString
    begins_at: UtcDatetime | None = None
    ends_at: UtcDatetime | None = None
    name: LongString
    by: LongString
    reason: LongString = ""
    at: UtcDatetime


class DrainRequest(RequestModel):
    """The wish for a drain, with its reason."""

    begins_at: UtcDatetime | None = Field(default=None, description="When it begins; default: now.")
    ends_at: UtcDatetime | None = Field(default=None, description="When it ends by itself.")
    by: Annotated[str, SanitizeForStorage] = Field(
        default="somebody", min_length=1, max_length=100, description="The person who wants it."
    )
    reason: Annotated[str, SanitizeForStorage] = Field(default="", max_length=500, description="Why.")


class LimitView(ResponseModel):
    """A limit: how much work may go on at a time under one name."""

    name: LongString
    most: Int64 | None = Field(default=None, description="The most that may go on; null: it was removed.")
    rate: LongString = Field(default="", description="How many tasks may start in some time, such as 100/1m.")
    burst: Int64 | None = None
    used: Int64 = 0
    waiting: Int64 = Field(default=0, description="How many ready tasks name it; those with room for them included.")
    too_heavy: Int64 = Field(default=0, description="How many of them take more than the whole limit.")
    by: LongString = ""
    reason: LongString = ""
    at: UtcDatetime | None = None


class LimitTaskView(ResponseModel):
    """A task that has a limit, or waits for it."""

    run: LongString
    task: LongString
    since: UtcDatetime | None = None


class HoldView(ResponseModel):
    """A part of a limit that a person or an outside program has."""

    id: LongString
    name: LongString
    weight: Int64
    by: LongString
    reason: LongString = ""
    at: UtcDatetime
    until: UtcDatetime
    granted: bool = Field(description="Whether tasks have made room for it; until then it only keeps new ones out.")


class HoldRequest(RequestModel):
    """The wish for a hold."""

    seconds: float = Field(ge=1, le=366 * 86_400, allow_inf_nan=False, description="For how long, from now.")
    weight: int = Field(default=1, ge=1, le=1_000_000, strict=True)
    by: Annotated[str, SanitizeForStorage] = Field(
        default="somebody", min_length=1, max_length=100, description="The person who wants it."
    )
    reason: Annotated[str, SanitizeForStorage] = Field(default="", max_length=500, description="Why.")


class LimitDetailView(LimitView):
    """A limit with the tasks that have it, and the next ones, the first of each."""

    held_by: list[LimitTaskView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    holds: list[HoldView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    next: list[LimitTaskView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)


class SetLimitRequest(RequestModel):
    """The wish for a limit."""

    most: int | None = Field(None, ge=0, le=1_000_000, strict=True, description="The most that may go on at a time.")
    rate: str | None = Field(None, max_length=40, description="How many tasks may start in some time, such as 100/1m.")
    burst: int | None = Field(None, ge=1, le=1_000_000, strict=True, description="How many at once after a rest.")
    by: Annotated[str, SanitizeForStorage] = Field(
        default="somebody", min_length=1, max_length=100, description="The person who wants it."
    )
    reason: Annotated[str, SanitizeForStorage] = Field(default="", max_length=500, description="Why.")


class PoolView(ResponseModel):
    """A pool of workers, by the word of its elastic program."""

    name: LongString
    host: LongString
    lanes: list[LongString] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    site: LongString = ""
    minimum: Int64
    maximum: Int64
    wanted: Int64
    running: Int64
    leaving: Int64 = 0
    why: LongString = ""
    action: LongString = ""
    action_at: UtcDatetime | None = None
    trouble: LongString = ""
    silent: bool = False
    heard_at: UtcDatetime


class GatewayHealthView(ResponseModel):
    """Whether the gateway can take submissions (store), and whether schedulers hear of them at once (broker)."""

    store: bool
    broker: bool
    broker_trouble: LongString = Field(default="", description="The trouble of the broker, such as an alarm.")
    version: LongString = ""


_FiniteFloat = Annotated[float, Field(ge=-1e30, le=1e30, allow_inf_nan=False)]


class FairShareView(ResponseModel):
    """The part of a lane that an owner or a project has used of late, and the part that its weight stands for."""

    lane: LongString
    key: LongString
    slot_s: _FiniteFloat
    used: _FiniteFloat
    due: _FiniteFloat


class SchedulingPolicyView(AdminFileView):
    """A version of the scheduling file, with the largest shares, and all pauses and drains."""

    shares: list[FairShareView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    paused: list[DrainView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    broken_reserves: list[LongString] = Field(
        default=[],
        max_length=MAX_RESPONSE_ITEMS,
        description="The lanes in which other classes fill strictly reserved slots.",
    )


class PlannedTaskView(ResponseModel):
    """A task as it would run. Times are seconds from now if nothing else ran; null if they are unknown."""

    name: LongString
    task_class: LongString = ""
    priority: Int64
    limits: LongString = ""
    workers: LongString = Field(default="", description="The workers of its lane, counted by what they lack.")
    best: LongString = Field(default="", description="The cheapest of those that match.")
    cost_s: dict[LongString, _FiniteFloat] = Field(default={}, max_length=MAX_RESPONSE_ITEMS)
    start_s: _FiniteFloat | None = None
    end_s: _FiniteFloat | None = None
    attempts: Int64 = Field(description="The most tries, with those of the workflows that it runs.")


class PlanView(ResponseModel):
    """A run as it would go; of a large one the first tasks."""

    workflow: LongString
    tasks: list[PlannedTaskView] = Field(max_length=MAX_RESPONSE_ITEMS)
    left_out: Int64 = 0
    bound: LongString = Field(description="The least time that it takes, and the reason.")
    warnings: list[LongString] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)

"""Workers, hosts and settings as the gateway shows them.

The scheduling file, fair shares and plans as the gateway shows them.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from warrener.api.base import Asked, View
from warrener.core.field_types import MANY, Instant, Load, Number, Storable, Text
from warrener.core.json_utils import Json
from warrener.messages.heartbeats import Attributes


class TagView(View):
    """A worker's tag, read."""

    state: Text
    free: Number
    slots: Number
    load: Load | None = None


class WorkerView(View):
    """A worker as the gateway has heard it."""

    name: Text
    kind: Text
    apps: list[Text] = Field(default=[], max_length=MANY)
    site: Text
    host: Text
    member: Text | None = None
    slots: Number
    free: Number
    load: Load = 0.0
    state: Literal["up", "draining", "drained", "quarantined", "silent", "gone"] = "up"
    attempts: Number = 0
    heard_at: Instant
    gossip: Literal["alive", "leaving", "left", "failed"] | None = None
    """The status of the member beside it, by gossip; None without one, or without news of it."""
    gossip_since: Instant | None = None
    """The beginning of this status, as far as the gateway knows."""
    tag: TagView | None = None
    """The worker's tag in the gossip pool; usually a few seconds old."""
    digest: Text = ""
    attributes: Attributes | None = None
    dedicated: list[Text] = Field(default=[], max_length=MANY, description="The only tasks that it does.")
    speed: Load = Field(default=1.0, description="That of its host for its kind, against the fleet's mean.")
    withheld: Number = Field(default=0, description="How many slots it keeps empty for the load of its host.")
    limit: Number | None = Field(default=None, description="How many slots it may fill, if not all; it says so itself.")
    beside: list[Text] = Field(
        default=[], max_length=MANY, description="The hosts of workers with its name that stand by."
    )
    note: Text = Field(default="", description="Why it gets less work than it could take, or none.")


class ConfiguredView(View):
    """A setting of all programs, as configured while they run."""

    name: Text
    value: Text
    version: Number
    at: Instant


class ConfiguredAsked(Asked):
    """The value that a setting should have."""

    value: str = Field(max_length=200)


class FileView(View):
    """A version of a file that admins apply; 0: there never was one."""

    version: Number
    file: dict[Text, Json] = Field(default={}, max_length=MANY, description="Its content.")
    by: Text = ""
    at: Instant | None = None


class TargetsView(FileView):
    """A version of the targets file."""

    paused: dict[Text, Text] = Field(default={}, max_length=MANY, description="By target: who has paused it, and why.")


class FileAsked(Asked):
    """A targets file, or a scheduling file, that should hold."""

    file: dict[str, Json] = Field(description="Its content; empty: as without a file.")
    after: int = Field(ge=0, le=2**31 - 2, description="The version that it follows.")
    by: Annotated[str, Storable] = Field(
        default="somebody", min_length=1, max_length=100, description="The person who applies it."
    )


class MemberView(View):
    """A member of the gossip pool: a host, or a program with an agent of its own."""

    name: Text
    status: Literal["alive", "leaving", "left", "failed"]
    since: Instant
    """The beginning of this status, as far as the gateway knows."""
    address: Text = ""
    workers: list[Text] = Field(default=[], max_length=MANY)
    """Its workers, now or when it was last heard."""
    asks: bool = False
    """Whether this is no host, but an agent that only asks the pool a question (`warrener find`)."""


class DrainView(View):
    """Workers that get no more work, or tasks that are paused, by the word of a person."""

    what: Text
    begins_at: Instant | None = None
    ends_at: Instant | None = None
    name: Text
    by: Text
    reason: Text = ""
    at: Instant


class DrainAsked(Asked):
    """The wish for a drain, with its reason."""

    begins_at: Instant | None = Field(default=None, description="When it begins; default: now.")
    ends_at: Instant | None = Field(default=None, description="When it ends by itself.")
    by: Annotated[str, Storable] = Field(
        default="somebody", min_length=1, max_length=100, description="The person who wants it."
    )
    reason: Annotated[str, Storable] = Field(default="", max_length=500, description="Why.")


class LimitView(View):
    """A limit: how much work may go on at a time under one name."""

    name: Text
    most: Number | None = Field(default=None, description="The most that may go on; null: it was removed.")
    rate: Text = Field(default="", description="How many tasks may start in some time, such as 100/1m.")
    burst: Number | None = None
    used: Number = 0
    waiting: Number = Field(default=0, description="How many ready tasks name it; those with room for them included.")
    too_heavy: Number = Field(default=0, description="How many of them take more than the whole limit.")
    by: Text = ""
    reason: Text = ""
    at: Instant | None = None


class LimitTask(View):
    """A task that has a limit, or waits for it."""

    run: Text
    task: Text
    since: Instant | None = None


class HoldView(View):
    """A part of a limit that a person or an outside program has."""

    id: Text
    name: Text
    weight: Number
    by: Text
    reason: Text = ""
    at: Instant
    until: Instant
    granted: bool = Field(description="Whether tasks have made room for it; until then it only keeps new ones out.")


class HoldAsked(Asked):
    """The wish for a hold."""

    seconds: float = Field(ge=1, le=366 * 86_400, allow_inf_nan=False, description="For how long, from now.")
    weight: int = Field(default=1, ge=1, le=1_000_000, strict=True)
    by: Annotated[str, Storable] = Field(
        default="somebody", min_length=1, max_length=100, description="The person who wants it."
    )
    reason: Annotated[str, Storable] = Field(default="", max_length=500, description="Why.")


class LimitDetail(LimitView):
    """A limit with the tasks that have it, and the next ones, the first of each."""

    held_by: list[LimitTask] = Field(default=[], max_length=MANY)
    holds: list[HoldView] = Field(default=[], max_length=MANY)
    next: list[LimitTask] = Field(default=[], max_length=MANY)


class LimitAsked(Asked):
    """The wish for a limit."""

    most: int | None = Field(None, ge=0, le=1_000_000, strict=True, description="The most that may go on at a time.")
    rate: str | None = Field(None, max_length=40, description="How many tasks may start in some time, such as 100/1m.")
    burst: int | None = Field(None, ge=1, le=1_000_000, strict=True, description="How many at once after a rest.")
    by: Annotated[str, Storable] = Field(
        default="somebody", min_length=1, max_length=100, description="The person who wants it."
    )
    reason: Annotated[str, Storable] = Field(default="", max_length=500, description="Why.")


class PoolView(View):
    """A pool of workers, by the word of its elastic program."""

    name: Text
    host: Text
    lanes: list[Text] = Field(default=[], max_length=MANY)
    site: Text = ""
    minimum: Number
    maximum: Number
    wanted: Number
    running: Number
    leaving: Number = 0
    why: Text = ""
    action: Text = ""
    action_at: Instant | None = None
    trouble: Text = ""
    silent: bool = False
    heard_at: Instant


class Health(View):
    """Whether the gateway can take submissions (store), and whether schedulers hear of them at once (broker)."""

    store: bool
    broker: bool
    broker_trouble: Text = Field(default="", description="The trouble of the broker, such as an alarm.")
    version: Text = ""


_Figure = Annotated[float, Field(ge=-1e30, le=1e30, allow_inf_nan=False)]


class ShareView(View):
    """The part of a lane that an owner or a project has used of late, and the part that its weight stands for."""

    lane: Text
    key: Text
    slot_s: _Figure
    used: _Figure
    due: _Figure


class SchedulingView(FileView):
    """A version of the scheduling file, with the largest shares, and all pauses and drains."""

    shares: list[ShareView] = Field(default=[], max_length=MANY)
    paused: list[DrainView] = Field(default=[], max_length=MANY)
    broken_reserves: list[Text] = Field(
        default=[], max_length=MANY, description="The lanes in which other classes fill strictly reserved slots."
    )


class PlannedTask(View):
    """A task as it would run. Times are seconds from now if nothing else ran; null if they are unknown."""

    name: Text
    task_class: Text = ""
    priority: Number
    limits: Text = ""
    workers: Text = Field(default="", description="The workers of its lane, counted by what they lack.")
    best: Text = Field(default="", description="The cheapest of those that match.")
    cost_s: dict[Text, _Figure] = Field(default={}, max_length=MANY)
    start_s: _Figure | None = None
    end_s: _Figure | None = None
    attempts: Number = Field(description="The most tries, with those of the workflows that it runs.")


class PlanView(View):
    """A run as it would go; of a large one the first tasks."""

    workflow: Text
    tasks: list[PlannedTask] = Field(max_length=MANY)
    left_out: Number = 0
    bound: Text = Field(description="The least time that it takes, and the reason.")
    warnings: list[Text] = Field(default=[], max_length=MANY)

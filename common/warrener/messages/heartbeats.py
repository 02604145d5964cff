"""Heartbeats of workers, and the roll call that asks for them."""

from __future__ import annotations

import base64
import hashlib
import json
from datetime import timedelta
from typing import Annotated, Literal

from pydantic import Field, StringConstraints

from warrener.core.field_types import Count, CpuLoad, SanitizeForStorage, SequenceNumber, ShortString
from warrener.core.kinds import TaskKind
from warrener.messages.base import (
    MAX_HELD_ATTEMPTS,
    MAX_REPLY_ITEMS,
    AttemptModel,
    InstanceIdText,
    MessageBody,
    MessageModel,
    NameText,
    Token,
    WorkerNameText,
)
from warrener.messages.usage import ProgressReport
from warrener.scheduling.placement.resources import UNLIMITED_RESOURCES, ResourceVector

Dedication = Annotated[str, StringConstraints(pattern=r"^(class|owner|project)=[a-z0-9-]{1,64}$")]
CacheKey = Annotated[str, StringConstraints(max_length=16)]
MAX_DEDICATIONS = 16
MAX_CACHED_ENTRIES = 200
MAX_STANDBY_HOSTS = 100
MAX_ENDED_INSTANCES = 100
"""The most earlier lives that one heartbeat names."""
HEARTBEAT_TTL = timedelta(seconds=35)
"""How long a heartbeat counts: a worker that is silent for longer gets no orders."""
HEARTBEAT_OVERDUE_AFTER = timedelta(seconds=15)
"""The longest silence of a living worker: it sends a heartbeat every ten seconds, or more often."""


class HeartbeatRequest(MessageBody):
    """A scheduler asks every worker for a heartbeat now, and the workers in `describe` for their attributes too."""

    kind: Literal["rollcall/1"] = "rollcall/1"
    describe: list[WorkerNameText] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)


class HeldAttempt(AttemptModel):
    """An attempt that a worker holds, with its proof."""

    token: Token
    boot: InstanceIdText | None = None
    """The earlier life that it was granted to, if it was one."""
    progress: ProgressReport | None = None


class EndedInstance(AttemptModel):
    """A life of a worker that is over, proved by the token of an attempt that it was granted."""

    boot: InstanceIdText
    token: Token
    planned: bool = False
    """Whether the life ended as planned: its end is then no death."""


class HostAttributes(MessageModel):
    """The attributes of a worker's host, by the word of the worker."""

    cores: Count = 0
    memory_mib: int = Field(default=0, ge=0, le=2**40)
    gpus: Count = 0
    platform: str = Field(default="", max_length=200)
    python: str = Field(default="", max_length=50)
    software: list[Annotated[str, StringConstraints(max_length=100)]] = Field(default_factory=list, max_length=500)
    """Programs that were looked for and found."""
    labels: dict[ShortString, ShortString] = Field(default_factory=dict, max_length=100)
    targets: list[ShortString] = Field(default_factory=list, max_length=100)
    """Where its jobs can run."""
    gpu_model: ShortString = ""
    gpu_memory_mib: int = Field(default=0, ge=0, le=2**40)
    """That of its smallest GPU."""
    disk_mib: int = Field(default=0, ge=0, le=2**44)
    """The size of the file system of its site."""
    warrener: str = Field(default="", max_length=50)
    build: ShortString = ""

    @property
    def digest(self) -> str:
        """Return 40 bits of a hash: equal attributes have equal ones."""
        text = json.dumps(self.model_dump(), sort_keys=True).encode()
        return base64.b32encode(hashlib.blake2b(text, digest_size=5).digest()).decode().lower()


def get_worker_resources(attributes: HostAttributes | None, *, is_remote: bool) -> ResourceVector:
    """Return the resources of a worker without its slots. Nobody counts those of a cluster, or of another host."""
    if is_remote or attributes is None or not attributes.cores:
        return UNLIMITED_RESOURCES
    return ResourceVector(0, attributes.cores * 1000, attributes.memory_mib, attributes.gpus)


class LostQueue(MessageModel):
    """A lane whose queue was deleted: earlier orders in it are gone, unless they were begun."""

    lane: ShortString
    ago_s: float = Field(ge=0, le=86_400, allow_inf_nan=False)


class Heartbeat(MessageBody):
    """A worker is alive, and holds these attempts. Every scheduler hears it, and answers for its own shards."""

    MAX_BYTES = 512 * 1024
    kind: Literal["heartbeat/1"] = "heartbeat/1"
    worker: WorkerNameText
    boot: InstanceIdText
    seq: SequenceNumber
    task_kind: TaskKind
    apps: list[NameText] = Field(default_factory=list, max_length=64)
    site: NameText
    host: Annotated[ShortString, SanitizeForStorage]
    member: ShortString | None = None
    """The Serf member beside it, if there is one."""
    slots: int = Field(ge=0, le=100_000)
    free: int = Field(ge=0, le=100_000)
    load: CpuLoad = 0.0
    withheld: int = Field(default=0, ge=0, le=100_000)
    """How many slots the worker keeps empty because its host is loaded, or short of memory."""
    limit: int | None = Field(default=None, ge=0, le=100_000)
    """The limit that the worker obeys."""
    state: Literal["up", "draining", "leaving"] = "up"
    """`leaving` is the last heartbeat of a worker that stops as planned."""
    attempts: list[HeldAttempt] = Field(default_factory=list, max_length=MAX_HELD_ATTEMPTS)
    unlisted: int = Field(default=0, ge=0, le=1_000_000)
    """How many more attempts it holds: other heartbeats list them."""
    ended: list[EndedInstance] = Field(default_factory=list, max_length=MAX_ENDED_INSTANCES)
    """Lives of this worker that are over. Their attempts have stopped, unless `attempts` lists them."""
    digest: str = Field(default="", max_length=32)
    """The digest of its attributes: a program that knows another digest asks for them, by `rollcall/1` with
    `describe`."""
    attributes: HostAttributes | None = None
    """The attributes are in the first heartbeat of a life, and in the answer to a question."""
    folder: str = Field(default="", pattern=r"^[0-9a-z]{0,32}$")
    """The id of its site's folder: workers with the same id share its files."""
    isolates: bool = False
    """Whether it can perform a call in a process of its own."""
    outlives: bool = False
    """Whether its jobs go on without it, and without a lease, as in a batch system."""
    unproved: bool = False
    """Whether this life asks for a proof, which later ones show when it is over."""
    beside: list[ShortString] = Field(default_factory=list, max_length=MAX_STANDBY_HOSTS)
    """The hosts of workers with the same name that stand by."""
    lost: list[LostQueue] = Field(default_factory=list, max_length=100)
    """Lanes of this worker whose queue was missing when it took orders from them."""
    dedicated: list[Dedication] = Field(default_factory=list, max_length=MAX_DEDICATIONS)
    """The only classes, owners or projects whose tasks it does; it then takes orders from its own lane alone."""
    disk_free_mib: int | None = Field(default=None, ge=0, le=2**44)
    cached: dict[CacheKey, Annotated[int, Field(ge=0, le=3_600_000)]] = Field(
        default_factory=dict, max_length=MAX_CACHED_ENTRIES
    )
    """The environments or staged files at its site, each with the milliseconds that getting it again would take."""

    @property
    def attempt_count(self) -> int:
        """How many attempts the worker holds."""
        return len(self.attempts) + self.unlisted

    def to_summary(self) -> Heartbeat:
        """Return the facts about the worker alone: the lists of each worker may have thousands of items."""
        return self.model_copy(update={"attempts": [], "ended": [], "lost": [], "attributes": None})

"""Heartbeats of workers, and the roll call that asks for them."""

from __future__ import annotations

import base64
import hashlib
import json
from datetime import timedelta
from typing import Annotated, Literal

from pydantic import Field, StringConstraints

from warrener.core.field_types import Count, Load, Serial, Storable, Word
from warrener.core.kinds import Kind
from warrener.messages.base import MOST_HELD, MOST_TOLD, AttemptPart, Body, BootText, NameText, Part, Token, WorkerText
from warrener.messages.usage import Progress
from warrener.scheduling.placement.resources import UNCOUNTED, Amounts

Dedication = Annotated[str, StringConstraints(pattern=r"^(class|owner|project)=[a-z0-9-]{1,64}$")]
CacheKey = Annotated[str, StringConstraints(max_length=16)]
MOST_DEDICATIONS = 16
MOST_CACHED = 200
MOST_BESIDE = 100
MOST_ENDED = 100
"""The most earlier lives that one heartbeat names."""
HEARD_FOR = timedelta(seconds=35)
"""How long a heartbeat counts: a worker that is silent for longer gets no orders."""
MISSED_AFTER = timedelta(seconds=15)
"""The longest silence of a living worker: it sends a heartbeat every ten seconds, or more often."""


class RollCall(Body):
    """A scheduler asks every worker for a heartbeat now, and the workers in `describe` for their attributes too."""

    kind: Literal["rollcall/1"] = "rollcall/1"
    describe: list[WorkerText] = Field(default_factory=list, max_length=MOST_TOLD)


class Held(AttemptPart):
    """An attempt that a worker holds, with its proof."""

    token: Token
    boot: BootText | None = None
    """The earlier life that it was granted to, if it was one."""
    progress: Progress | None = None


class EndedLife(AttemptPart):
    """A life of a worker that is over, proved by the token of an attempt that it was granted."""

    boot: BootText
    token: Token
    planned: bool = False
    """Whether the life ended as planned: its end is then no death."""


class Attributes(Part):
    """The attributes of a worker's host, by the word of the worker."""

    cores: Count = 0
    memory_mib: int = Field(default=0, ge=0, le=2**40)
    gpus: Count = 0
    platform: str = Field(default="", max_length=200)
    python: str = Field(default="", max_length=50)
    software: list[Annotated[str, StringConstraints(max_length=100)]] = Field(default_factory=list, max_length=500)
    """Programs that were looked for and found."""
    labels: dict[Word, Word] = Field(default_factory=dict, max_length=100)
    targets: list[Word] = Field(default_factory=list, max_length=100)
    """Where its jobs can run."""
    gpu_model: Word = ""
    gpu_memory_mib: int = Field(default=0, ge=0, le=2**40)
    """That of its smallest GPU."""
    disk_mib: int = Field(default=0, ge=0, le=2**44)
    """The size of the file system of its site."""
    warrener: str = Field(default="", max_length=50)
    build: Word = ""

    @property
    def digest(self) -> str:
        """Return 40 bits of a hash: equal attributes have equal ones."""
        text = json.dumps(self.model_dump(), sort_keys=True).encode()
        return base64.b32encode(hashlib.blake2b(text, digest_size=5).digest()).decode().lower()


def resources_of(has: Attributes | None, *, is_elsewhere: bool) -> Amounts:
    """Return the resources of a worker without its slots. Nobody counts those of a cluster, or of another host."""
    if is_elsewhere or has is None or not has.cores:
        return UNCOUNTED
    return Amounts(0, has.cores * 1000, has.memory_mib, has.gpus)


class LostLane(Part):
    """A lane whose queue was deleted: earlier orders in it are gone, unless they were begun."""

    lane: Word
    ago_s: float = Field(ge=0, le=86_400, allow_inf_nan=False)


class Heartbeat(Body):
    """A worker is alive, and holds these attempts. Every scheduler hears it, and answers for its own shards."""

    MOST_BYTES = 512 * 1024
    kind: Literal["heartbeat/1"] = "heartbeat/1"
    worker: WorkerText
    boot: BootText
    seq: Serial
    task_kind: Kind
    apps: list[NameText] = Field(default_factory=list, max_length=64)
    site: NameText
    host: Annotated[Word, Storable]
    member: Word | None = None
    """The Serf member beside it, if there is one."""
    slots: int = Field(ge=0, le=100_000)
    free: int = Field(ge=0, le=100_000)
    load: Load = 0.0
    withheld: int = Field(default=0, ge=0, le=100_000)
    """How many slots the worker keeps empty because its host is loaded, or short of memory."""
    limit: int | None = Field(default=None, ge=0, le=100_000)
    """The limit that the worker obeys."""
    state: Literal["up", "draining", "leaving"] = "up"
    """`leaving` is the last heartbeat of a worker that stops as planned."""
    attempts: list[Held] = Field(default_factory=list, max_length=MOST_HELD)
    unlisted: int = Field(default=0, ge=0, le=1_000_000)
    """How many more attempts it holds: other heartbeats list them."""
    ended: list[EndedLife] = Field(default_factory=list, max_length=MOST_ENDED)
    """Lives of this worker that are over. Their attempts have stopped, unless `attempts` lists them."""
    digest: str = Field(default="", max_length=32)
    """The digest of its attributes: a program that knows another digest asks for them, by `rollcall/1` with
    `describe`."""
    attributes: Attributes | None = None
    """The attributes are in the first heartbeat of a life, and in the answer to a question."""
    folder: str = Field(default="", pattern=r"^[0-9a-z]{0,32}$")
    """The id of its site's folder: workers with the same id share its files."""
    isolates: bool = False
    """Whether it can perform a call in a process of its own."""
    outlives: bool = False
    """Whether its jobs go on without it, and without a lease, as in a batch system."""
    unproved: bool = False
    """Whether this life asks for a proof, which later ones show when it is over."""
    beside: list[Word] = Field(default_factory=list, max_length=MOST_BESIDE)
    """The hosts of workers with the same name that stand by."""
    lost: list[LostLane] = Field(default_factory=list, max_length=100)
    """Lanes of this worker whose queue was missing when it took orders from them."""
    dedicated: list[Dedication] = Field(default_factory=list, max_length=MOST_DEDICATIONS)
    """The only classes, owners or projects whose tasks it does; it then takes orders from its own lane alone."""
    disk_free_mib: int | None = Field(default=None, ge=0, le=2**44)
    cached: dict[CacheKey, Annotated[int, Field(ge=0, le=3_600_000)]] = Field(
        default_factory=dict, max_length=MOST_CACHED
    )
    """The environments or staged files at its site, each with the milliseconds that getting it again would take."""

    @property
    def holds(self) -> int:
        """How many attempts the worker holds."""
        return len(self.attempts) + self.unlisted

    def brief(self) -> Heartbeat:
        """Return the facts about the worker alone: the lists of each worker may have thousands of items."""
        return self.model_copy(update={"attempts": [], "ended": [], "lost": [], "attributes": None})

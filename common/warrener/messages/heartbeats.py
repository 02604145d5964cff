"""Worker heartbeats, a scheduler's request for them, and a worker's request for its queues."""

from __future__ import annotations

import base64
import hashlib
import json
from datetime import timedelta
from typing import Annotated, ClassVar, Literal

from pydantic import Field, StringConstraints

from warrener.formats.field_types import Count, CpuLoad, SanitizeForStorage, SequenceNumber, ShortString
from warrener.formats.names import NAME_REGEX
from warrener.messages.base import (
    MAX_HELD_ATTEMPTS,
    MAX_REPLY_ITEMS,
    AttemptScopedModel,
    InstanceIdText,
    MessageBody,
    MessageModel,
    NameText,
    Token,
    WorkerNameText,
)
from warrener.messages.files import ShortDigest
from warrener.messages.usage_and_progress import (
    ProgressReport,
    TargetJobReport,
)
from warrener.model.resources import UNLIMITED_RESOURCES, ResourceVector
from warrener.model.task_kinds import TaskKind

Dedication = Annotated[str, StringConstraints(pattern=f"^(class|owner|project)={NAME_REGEX}$")]
CacheKey = Annotated[str, StringConstraints(max_length=16)]
MAX_DEDICATIONS = 16
MAX_CACHED_ENTRIES = 200
MAX_FILE_ROOTS = 50
MAX_LISTED_DRIVERS = 1_000
MAX_STANDBY_HOSTS = 100
MAX_TARGET_ERROR_CHARS = 1_000
MAX_ENDED_INSTANCES = 100
"""The maximum number of earlier worker instances in one heartbeat."""
HEARTBEAT_TTL = timedelta(seconds=35)
"""How long a heartbeat remains valid. A worker that sends none for longer receives no dispatches."""
HEARTBEAT_OVERDUE_AFTER = timedelta(seconds=15)
"""The longest expected gap between the heartbeats of a healthy worker, which sends one at least every ten seconds."""


class QueueRequest(MessageBody):
    """A worker's request that a scheduler declare its inbox and its dispatch queues.

    A worker repeats it until `QueuesDeclared` arrives: before its first heartbeat, and whenever a queue is missing.
    """

    MAX_BYTES = 16 * 1024
    kind: Literal["queue-request/1"] = "queue-request/1"
    worker: WorkerNameText
    instance_id: InstanceIdText
    task_kind: TaskKind
    apps: list[NameText] = Field(default_factory=list, max_length=64)


class QueuesDeclared(MessageBody):
    """A scheduler's confirmation that the queues of a worker instance exist and are bound."""

    kind: Literal["queues-declared/1"] = "queues-declared/1"
    instance_id: InstanceIdText


class HeartbeatRequest(MessageBody):
    """A scheduler's request that every worker send a heartbeat immediately.

    The workers listed in `describe` include their host attributes.
    """

    kind: Literal["heartbeat-request/1"] = "heartbeat-request/1"
    describe: list[WorkerNameText] = Field(default_factory=list, max_length=MAX_REPLY_ITEMS)


class HeartbeatAttempt(AttemptScopedModel):
    """A heartbeat's entry for an attempt that the worker is running, or whose result is not yet acknowledged.

    `token` proves that a scheduler granted the attempt to this worker.
    """

    token: Token
    instance_id: InstanceIdText | None = None
    """The ID of the worker instance to which the attempt was granted, if that was an earlier instance."""
    progress: ProgressReport | None = None
    job: TargetJobReport | None = None
    input_digest: ShortDigest = ""
    """For a cached job that has been staged, the `digest` of its `InputDigests`."""


class EndedWorkerInstance(AttemptScopedModel):
    """A notice that one process (instance) of a worker has exited.

    As proof, it carries the secret token that the process received when a scheduler granted it an attempt.
    """

    instance_id: InstanceIdText
    token: Token
    graceful: bool = False
    """Whether the instance shut down cleanly. A clean shutdown does not count as a crash."""


class HostAttributes(MessageModel):
    """The hardware and software of a worker's host, as reported by the worker."""

    cores: Count = 0
    memory_mib: int = Field(default=0, ge=0, le=2**40)
    gpus: Count = 0
    platform: str = Field(default="", max_length=200)
    python: str = Field(default="", max_length=50)
    software: list[Annotated[str, StringConstraints(max_length=100)]] = Field(default_factory=list, max_length=500)
    """The programs from `WARRENER_SOFTWARE` that were found on the host."""
    labels: dict[ShortString, ShortString] = Field(default_factory=dict, max_length=100)
    targets: list[ShortString] = Field(default_factory=list, max_length=100)
    """The targets on which the worker can run jobs."""
    gpu_model: ShortString = ""
    gpu_memory_mib: int = Field(default=0, ge=0, le=2**40)
    """The memory of the host's smallest GPU."""
    disk_mib: int = Field(default=0, ge=0, le=2**44)
    """The size of the file system that holds the worker's site."""
    file_roots: list[Annotated[str, StringConstraints(max_length=4096)]] | None = Field(
        default=None, max_length=MAX_FILE_ROOTS
    )
    """The directories in which the worker may use a workflow's directory, or None if they are not known."""
    warrener: str = Field(default="", max_length=50)
    build: ShortString = ""

    @property
    def digest(self) -> str:
        """A 40-bit hash of the attributes. Equal attributes have equal digests."""
        text = json.dumps(self.model_dump(), sort_keys=True).encode()
        return base64.b32encode(hashlib.blake2b(text, digest_size=5).digest()).decode().lower()


_TagText = Annotated[str, StringConstraints(max_length=512)]


class GossipAttributes(MessageModel):
    """The attributes of a worker's host that an administrator has set as tags of its Serf agent."""

    labels: dict[_TagText, _TagText] = Field(default_factory=dict, max_length=256)
    software: list[_TagText] = Field(default_factory=list, max_length=256)


def merge_labels(own: HostAttributes | None, gossip: GossipAttributes | None) -> dict[str, str]:
    """Return the labels from a worker's heartbeats and from Serf. Serf cannot change a label that the worker has."""
    gossip_labels = {} if gossip is None else gossip.labels
    own_labels = {} if own is None else own.labels
    return gossip_labels | own_labels


def merge_software(own: HostAttributes | None, gossip: GossipAttributes | None) -> list[str]:
    """Return the sorted names of the software that a worker has found, and of the software that Serf declares."""
    return sorted({name for source in (own, gossip) if source is not None for name in source.software})


def get_worker_resources(attributes: HostAttributes | None, *, is_remote: bool) -> ResourceVector:
    """Return the cores, memory and GPUs that a worker offers. They are unlimited if unknown or if jobs run remotely."""
    if is_remote or attributes is None or not attributes.cores:
        return UNLIMITED_RESOURCES
    return ResourceVector(0, attributes.cores * 1000, attributes.memory_mib, attributes.gpus)


class DeletedQueueNotice(MessageModel):
    """A worker's notice that a task queue was deleted from the broker, together with the dispatches waiting in it."""

    task_queue: ShortString
    ago_s: float = Field(ge=0, le=86_400, allow_inf_nan=False)


class DiskReport(MessageModel):
    """The size and the free space of a disk that a process writes to."""

    MAX_COUNT: ClassVar[int] = 2**53 - 1
    name: Annotated[ShortString, SanitizeForStorage]
    """The name that all users of the disk give it, such as `/dev/sda1 on node3` or `nas:/export`."""
    path: Annotated[ShortString, SanitizeForStorage]
    """The directory on this disk to which the process writes."""
    size_kib: int = Field(ge=0, le=MAX_COUNT)
    free_kib: int = Field(ge=0, le=MAX_COUNT)
    inodes: int = Field(default=0, ge=0, le=MAX_COUNT)
    """The maximum number of files, or 0 if the file system has none."""
    free_inodes: int = Field(default=0, ge=0, le=MAX_COUNT)


class Heartbeat(MessageBody):
    """A worker's periodic message that it is alive and holds the listed attempts.

    Every scheduler receives it, and replies for the attempts in its own shards.
    """

    MAX_BYTES = 512 * 1024
    kind: Literal["heartbeat/1"] = "heartbeat/1"
    worker: WorkerNameText
    instance_id: InstanceIdText
    seq: SequenceNumber
    task_kind: TaskKind
    apps: list[NameText] = Field(default_factory=list, max_length=64)
    site: NameText
    host: Annotated[ShortString, SanitizeForStorage]
    member: Annotated[ShortString, SanitizeForStorage] | None = None
    """The name of the Serf member on the worker's host, if there is one."""
    slots: int = Field(ge=0, le=100_000)
    free: int = Field(ge=0, le=100_000)
    load: CpuLoad = 0.0
    withheld: int = Field(default=0, ge=0, le=100_000)
    """The number of slots that the worker leaves unused because its host is overloaded or low on memory."""
    limit: int | None = Field(default=None, ge=0, le=100_000)
    """The slot limit that the worker currently applies."""
    state: Literal["up", "draining", "leaving", "disconnected"] = "up"
    """The worker's state. `leaving` marks the last heartbeat of a worker that shuts down cleanly.

    A `disconnected` heartbeat only reports `target_error`. It neither extends leases nor keeps the worker registered.
    """
    target_error: Annotated[str, StringConstraints(max_length=MAX_TARGET_ERROR_CHARS), SanitizeForStorage] = ""
    """Why a `disconnected` worker cannot reach its target. It is empty in the last such heartbeat of an outage."""
    attempts: list[HeartbeatAttempt] = Field(default_factory=list, max_length=MAX_HELD_ATTEMPTS)
    unlisted: int = Field(default=0, ge=0, le=1_000_000)
    """The number of further attempts that the worker holds, which are listed in other heartbeats."""
    drivers: list[AttemptScopedModel] = Field(default_factory=list, max_length=MAX_LISTED_DRIVERS)
    """The latest turn of each workflow function whose process the worker keeps, or a sample if there are too many."""
    ended_instances: list[EndedWorkerInstance] = Field(default_factory=list, max_length=MAX_ENDED_INSTANCES)
    """Earlier instances of this worker that have exited. Their attempts have stopped, except those in `attempts`."""
    digest: str = Field(default="", max_length=32)
    """The digest of the host attributes.

    A receiver that has a different digest requests the attributes by listing the worker in `HeartbeatRequest.describe`.
    """
    attributes: HostAttributes | None = None
    """The host attributes. They are included in an instance's first heartbeat, and on request."""
    site_dir_id: str = Field(default="", pattern=r"^[0-9a-z]{0,32}$")
    """The ID of the site's directory. Workers with the same ID share a file system."""
    supports_isolation: bool = False
    """Whether the worker can run a function call in a separate process."""
    accepts_grants: bool = False
    """Whether the worker understands `Dispatch.grant`, and is taking dispatches."""
    detached_jobs: bool = False
    """Whether the worker's jobs keep running without the worker and without a lease, as in a batch system."""
    needs_instance_token: bool = False
    """Whether this instance requests a token with which later instances can prove that it has exited."""
    standby_hosts: list[ShortString] = Field(default_factory=list, max_length=MAX_STANDBY_HOSTS)
    """The hosts of the standby workers that share this worker's name."""
    lost_queues: list[DeletedQueueNotice] = Field(default_factory=list, max_length=100)
    """The task queues that were missing from the broker when this worker tried to consume from them."""
    dedicated: list[Dedication] = Field(default_factory=list, max_length=MAX_DEDICATIONS)
    """The classes, owners or projects to which the worker is restricted. Such a worker consumes only its own queue."""
    disk_free_mib: int | None = Field(default=None, ge=0, le=2**44)
    disks: list[DiskReport] = Field(default_factory=list, max_length=4)
    """The disks of the worker's site and state directories. The schedulers raise an alert if one is nearly full."""
    cached: dict[CacheKey, Annotated[int, Field(ge=0, le=3_600_000)]] = Field(
        default_factory=dict, max_length=MAX_CACHED_ENTRIES
    )
    """The environments or staged files cached at the site, each with the milliseconds needed to get it again."""

    @property
    def attempt_count(self) -> int:
        """The total number of attempts that the worker holds."""
        return len(self.attempts) + self.unlisted

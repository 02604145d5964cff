"""Messages on the control exchange.

Most of them are advisory: they are repeated frequently and are never authoritative. The module also defines the request
with which a worker that cleans up its site checks which runs have finished, and the scheduler's response.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AfterValidator, Field, StringConstraints

from warrener.formats.field_types import Count, MessageText, Seconds, ShortString, UtcDatetime
from warrener.messages.base import MAX_NAMED_ITEMS, MessageBody, MessageModel, NameText, RunIdText, WorkerNameText
from warrener.model.ids import MAX_SHARDS
from warrener.model.pools import split_name
from warrener.model.task_states import WaitReason

DEMAND_TTL_S = 15.0
"""How long a `SchedulerDemand` message remains valid. Schedulers send one every five seconds."""
Tag = Annotated[str, StringConstraints(max_length=512)]
"""The name or the value of a Serf member's tag."""
_MAX_TAG_BYTES = 512
"""Serf's limit on the total size of a member's tags."""


class SchedulerWakeupMessage(MessageBody):
    """Notifies the schedulers that lead these shards that the database has new work, such as a run or a run command.

    Any such message, even one without shards, also makes all schedulers look for changes to their configuration. It is
    only a hint, because schedulers also poll the database.
    """

    MAX_BYTES = 64 * 1024
    kind: Literal["wake/1"] = "wake/1"
    shards: list[Annotated[int, Field(ge=0, le=MAX_SHARDS - 1)]] = Field(max_length=MAX_SHARDS)
    event_processor: bool = False
    """Whether the new work is from or for the event processor."""
    has_only_runs: bool = False
    """Whether the new work is only runs that can start at once, so that no other table has to be read."""


_Amount = Annotated[int, Field(ge=0, le=2**50)]
ResourceVector = Annotated[list[_Amount], Field(min_length=4, max_length=4)]
"""A list of four amounts: slots, millicores, memory in MiB, and GPUs."""


class PeerWorkerReservationNotice(MessageModel):
    """Tells other schedulers that a worker's resources are being kept free for one waiting task.

    The task is expected to start in `within_s` seconds, if that is known. Other tasks may use the resources in `spare`.
    """

    run: RunIdText
    n: Count
    within_s: Seconds | None = None
    spare: ResourceVector


class QueueDemand(MessageModel):
    """The slots that one scheduler needs in a task queue, for its tasks in flight and those that could start now."""

    in_flight: Count
    ready: Count
    queued: Count = 0
    """The total slots that the ready tasks need. Only the first few thousand tasks of a long ready queue count."""
    sites: dict[NameText, Count] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """The number of slots in `queued` that are pinned to each site."""
    oldest_s: Seconds = 0.0
    """How long the oldest ready task has waited."""
    mean_s: Seconds = 0.0
    """The average duration of the queue's recent tasks, or 0 if it is unknown."""
    weight: float = Field(default=0.0, ge=0, le=1e12, allow_inf_nan=False)
    """The total fair-share weight of the owners or projects that have such tasks, or 0 if fair share is disabled."""
    in_reserve: Count = 0
    """The number of in-flight slots that are reserved for the task classes that use them."""
    idle_since: UtcDatetime | None = None
    """The time since which the scheduler has had ready tasks, but no tasks in flight outside reserved slots.

    This field applies only to a queue with a strict reserve.
    """
    next_slots: Count = 0
    """The maximum number of slots that the scheduler's next task may need, while `idle_since` is set."""

    @property
    def total(self) -> int:
        return self.in_flight + self.ready

    @property
    def unreserved_in_flight(self) -> int:
        """The number of in-flight slots that are not reserved. It is never negative, even for inconsistent input."""
        return max(0, self.in_flight - self.in_reserve)

    def count_pinned_to_other_sites(self, site: str) -> int:
        """Return how many of the slots that ready tasks need can be provided only by sites other than the given one."""
        return sum(slots for pinned_site, slots in self.sites.items() if pinned_site != site)


MAX_WAIT_NAMES = 6
"""The maximum number of workers or sites that a `QueueWait` names."""


class QueueWait(MessageModel):
    """Why the tasks of one ready queue are waiting. Only the details that belong to the reason are set.

    It holds no times and no counts of tasks, so it stays the same for as long as the cause does.
    """

    reason: WaitReason
    name: MessageText = ""
    """The limit or circuit breaker, or the name of what is paused."""
    scope: ShortString = ""
    """The type of what is paused, such as `class`."""
    site: ShortString = ""
    """The site at which the tasks must run."""
    other_sites: list[ShortString] = Field(default_factory=list, max_length=MAX_WAIT_NAMES)
    """The first sites that have workers for the task queue."""
    workers: list[ShortString] = Field(default_factory=list, max_length=MAX_WAIT_NAMES)
    """The first workers to which the reason refers."""
    worker_count: Count = 0
    """The number of workers to which the reason refers."""
    mismatches: MessageText = ""
    """How many workers can never run the tasks, by cause, such as `3 without 1 GPU`."""
    requirement: MessageText = ""
    """A requirement that no worker meets."""
    resource: ShortString = ""
    """A resource that the workers lack, or do not have free, such as `4 cpus`."""
    slots: _Amount = 0
    """The slots of the task queue, or of its largest worker."""
    open_slots: _Amount = 0
    """The slots of the task queue that the strict reserves of other classes leave."""
    memory_mib: _Amount = 0
    """The memory that the processes of other workflow functions count for."""


class SchedulerDemand(MessageBody):
    """A scheduler's broadcast of how many slots it needs in each task queue. It is advisory and repeated frequently.

    Schedulers use it to divide a queue's slots among themselves, and the autoscaler uses it to start and stop workers.
    Gateways use it to say why ready tasks are waiting.
    """

    MAX_BYTES = 512 * 1024
    kind: Literal["demand/1"] = "demand/1"
    scheduler: NameText
    task_queues: dict[ShortString, QueueDemand] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """The demand by task queue, which is `QUEUE@POOL` in a named pool. A queue that is not listed has no demand."""
    used: dict[WorkerNameText, Count] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """The number of slots that this scheduler's tasks use or have reserved on each worker."""
    resources: dict[WorkerNameText, ResourceVector] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """The resources, other than slots, that this scheduler's jobs use on each worker."""
    reserved: dict[WorkerNameText, PeerWorkerReservationNotice] = Field(
        default_factory=dict, max_length=MAX_NAMED_ITEMS
    )
    waits: dict[ShortString, QueueWait] = Field(default_factory=dict, max_length=MAX_NAMED_ITEMS)
    """Why each ready queue is waiting, by the digest of its scheduling key."""
    omits_waits: bool = False
    """Whether `waits` leaves out some ready queues, because there are too many."""

    def for_pool(self, pool: str) -> SchedulerDemand:
        """Return the part of the demand that concerns one worker pool, with unqualified task queue names."""
        names = {key: parts[1] for key in self.task_queues if (parts := split_name(key))[0] == pool}
        return SchedulerDemand(
            scheduler=self.scheduler,
            task_queues={names[key]: demand for key, demand in self.task_queues.items() if key in names},
        )


class AutoscalerStatus(MessageBody):
    """An autoscaler's status for one scaling group: its decision, the reason, and its last action.

    The message is sent about once per second. Receiving its own message confirms to the autoscaler that it still holds
    the group's lock. Several autoscalers may have a rule for the same group, and `is_leader` is true only for the one
    that holds the lock.
    """

    MAX_BYTES = 64 * 1024
    kind: Literal["autoscaler/1"] = "autoscaler/1"
    autoscaler_id: ShortString
    host: ShortString
    group: NameText
    leader_lock: str = Field(max_length=400)
    """The name of the group's lock. Of all autoscalers that use the same lock, only one acts."""
    is_leader: bool = False
    task_queues: list[ShortString] = Field(default_factory=list, max_length=100)
    site: ShortString = ""
    minimum: Count
    maximum: Count
    desired: Count
    running: Count
    draining: Count = 0
    """The number of draining workers, which accept no more dispatches and exit after their last attempt."""
    reason: MessageText = ""
    action: MessageText = ""
    """The autoscaler's most recent action."""
    action_at: UtcDatetime | None = None
    error: MessageText = ""
    """The error that prevents the autoscaler from counting, starting or stopping workers, or an empty string."""


def _validate_tag_size(tags: dict[str, str]) -> dict[str, str]:
    if sum(len(name) + len(value) for name, value in tags.items()) > _MAX_TAG_BYTES:
        raise ValueError(f"a member's tags must not exceed {_MAX_TAG_BYTES} characters in total")
    return tags


class GossipMemberInfo(MessageModel):
    """The status of one gossip member."""

    name: ShortString
    status: Literal["alive", "leaving", "left", "failed"]
    address: ShortString = ""
    tags: Annotated[dict[Tag, Tag], AfterValidator(_validate_tag_size)] = Field(default_factory=dict, max_length=256)


class MembershipUpdate(MessageBody):
    """The status of gossip members. If `full` is true, it lists all members, and otherwise only those that changed."""

    MAX_BYTES = 512 * 1024
    kind: Literal["members/1"] = "members/1"
    members: list[GossipMemberInfo] = Field(max_length=MAX_NAMED_ITEMS)
    is_snapshot: bool = False

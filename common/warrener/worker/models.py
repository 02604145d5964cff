"""A worker's in-memory records: its identity, the deliveries that it has received, and its active attempts."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Literal, NamedTuple

from warrener.broker.base import BrokerDelivery, QueueSubscription
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import ClaimGrant, ClaimRejection, Dispatch, RunSite
from warrener.messages.heartbeats import HeartbeatAttempt
from warrener.messages.reports import LogChunk
from warrener.messages.usage_and_progress import ProgressReport
from warrener.model import task_queues
from warrener.model.attempt_progress import AttemptProgressSample
from warrener.model.ids import AttemptRef, InstanceId, WorkerName
from warrener.model.pools import get_worker_pool
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener.worker.results import AttemptResult

if TYPE_CHECKING:
    from warrener.targets.job_lists import JobList


@dataclass(frozen=True, slots=True)
class GrantedClaim:
    """A scheduler's permission to run an attempt.

    The lease starts at `claimed_s`, which is when the worker sent the request, on the boot-time clock.
    """

    token: str
    claimed_s: float
    run_site: RunSite | None = None
    pickle_key: str = ""
    dispatched_at: datetime | None = None


@dataclass(slots=True, eq=False)
class DispatchDelivery:
    """A received broker message that contains several dispatches.

    The message is acknowledged when all of them are done, or is requeued as a whole.
    """

    delivery: BrokerDelivery
    subscription: QueueSubscription
    report_shard: int
    """The shard to which the reports are sent. It belongs to the scheduler that sent the batch."""
    direct: bool
    remaining: int
    """The number of dispatches that still need the delivery to stay unacknowledged."""
    started: bool = False
    requeued: bool = False
    is_withdrawn: bool = False
    """Whether no more of its dispatches start here, because it has been requeued or is about to be."""
    running: int = 0
    """The number of its claimed attempts that have a slot."""
    prefetched_claims: dict[AttemptRef, asyncio.Future[GrantedClaim | ClaimRejection | None]] = field(
        default_factory=dict
    )
    """The claims of its dispatches that are still waiting for a slot."""
    grants: Mapping[AttemptRef, ClaimGrant] = field(default_factory=dict)
    """The grants that have come with its dispatches, unless the message has been returned before."""
    size: int = 1
    """The number of its dispatches."""
    listed: dict[AttemptRef, JobList] = field(default_factory=dict)
    """Its dispatches that are waiting in lists. Each will either start or be added to `prefetched_claims`."""
    prepared: dict[AttemptRef, Callable[[Dispatch], None]] = field(default_factory=dict)
    """The first dispatch of each of its lists that has no slot yet, with what takes that slot."""
    lists_settled: asyncio.Event | None = None
    """Is set when `listed` has become empty, if anything waits for that."""


async def ack_finished_deliveries(batches: Iterable[DispatchDelivery]) -> None:
    """Count one more dispatch as done in each of these broker messages, and acknowledge those that are complete."""
    done: list[DispatchDelivery] = []
    for batch in batches:
        batch.remaining -= 1
        if batch.remaining == 0 and not batch.requeued:
            done.append(batch)
    for subscription, deliveries in _group_by_subscription(done):
        await subscription.ack(deliveries)


async def requeue_deliveries(batches: Iterable[DispatchDelivery]) -> None:
    """Return broker messages with unfinished dispatches to their queue.

    The next worker sees them as redelivered, and therefore requests a scheduler's permission before it runs them.
    """
    unfinished = [batch for batch in batches if not batch.requeued and batch.remaining > 0]
    for batch in unfinished:
        batch.requeued = batch.is_withdrawn = True
    for subscription, deliveries in _group_by_subscription(unfinished):
        await subscription.requeue(deliveries)


def _group_by_subscription(batches: list[DispatchDelivery]) -> Iterator[tuple[QueueSubscription, list[BrokerDelivery]]]:
    while batches:
        subscription = batches[0].subscription
        yield subscription, [batch.delivery for batch in batches if batch.subscription is subscription]
        batches = [batch for batch in batches if batch.subscription is not subscription]


class PendingDispatch(NamedTuple):
    """A dispatch that is waiting for a slot."""

    dispatch: Dispatch
    batch: DispatchDelivery
    ref: AttemptRef


@dataclass(slots=True, eq=False)
class ActiveAttempt:
    """An attempt on this worker, from its start until its report is safely stored or the attempt is dropped."""

    assignment: AssignedAttempt
    ref: AttemptRef
    started_s: float
    """When the work started, on the event loop's clock."""
    claimed: bool
    batches: list[DispatchDelivery] = field(default_factory=list)
    """The deliveries that are acknowledged after its report: the original one and any duplicates."""
    fence_from_s: float = 0.0
    """The lease is not enforced before this boot-clock time, so that a recovered job can be reattached first."""
    recovered: bool = False
    """Whether an earlier worker process started the attempt, so that its job may already be running."""
    claim_pending: bool = False
    """Whether this is a long direct call that has requested a lease. Its report waits for the reply."""
    task: asyncio.Task[None] | None = None
    """The task that is currently running the attempt."""
    interrupted: bool = False
    """Whether that task was cancelled deliberately, for the assignment's `stop_reason`."""
    timer: asyncio.TimerHandle | None = None
    """The timer that stops the attempt when its timeout expires."""
    result: AttemptResult | None = None
    is_returned: bool = False
    """Whether the attempt's job has not started with its list, so that its grant must be released."""
    finished: bool = False
    """Whether the attempt has run to its end or has been dropped."""
    log_chunks: Sequence[LogChunk] = ()
    """For a direct call, the log chunks that must be sent before the report."""
    flush_log: Callable[[], None] | None = None
    """Adds the text that other threads have passed to `assignment.log`."""

    @property
    def dispatch(self) -> Dispatch:
        return self.assignment.dispatch

    def stop(self, reason: Literal["cancelled", "revoked"]) -> None:
        """Stop the attempt and all of its work."""
        self.assignment.stop_reason = reason
        if self.task is not None and not self.interrupted:
            self.interrupted = True
            self.task.cancel()


MAX_INITIAL_SEQUENCE = 2**30
"""Each worker instance numbers its heartbeats and claims starting from a random number below this."""


@dataclass(frozen=True, slots=True)
class WorkerIdentity:
    """Identifies one instance of a worker. `apps` lists the apps whose calls it serves, if any."""

    name: WorkerName
    instance_id: InstanceId
    kind: TaskKind
    apps: tuple[str, ...]
    site: SiteLayout
    slots: int
    host: str
    member: str | None = None
    detached_jobs: bool = False
    """Whether the worker's jobs keep running without it and without a lease."""
    dedicated: tuple[str, ...] = ()

    @property
    def pool(self) -> str:
        return get_worker_pool(self.name)

    @property
    def task_queues(self) -> list[str]:
        """The task queues that the worker consumes, with its own queue last. A dedicated worker has only its own."""
        return [
            *(() if self.dedicated else task_queues.get_kind_queues(self.kind, self.apps)),
            task_queues.get_worker_queue(self.name),
        ]


def to_progress_report(progress: AttemptProgressSample | None) -> ProgressReport | None:
    """Convert an attempt's progress to its message form, with a current estimate of the remaining time."""
    if progress is None:
        return None
    remaining_s = progress.estimate_remaining_s(time.monotonic())
    return ProgressReport(
        fraction=progress.fraction,
        message=progress.message,
        remaining_s=remaining_s,
        is_waiting=progress.is_waiting,
        is_target_down=progress.is_target_down,
    )


def to_held_attempt(ref: AttemptRef, token: str, instance_id: InstanceId, identity: WorkerIdentity) -> HeartbeatAttempt:
    """Describe an attempt for a heartbeat. `instance_id` is the worker instance to which it was granted."""
    return HeartbeatAttempt(
        run=ref.run,
        n=ref.n,
        attempt=ref.attempt,
        token=token,
        instance_id=None if instance_id == identity.instance_id else instance_id,
    )

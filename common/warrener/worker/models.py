"""The deliveries and attempts in a worker's hands.

The identity of a worker.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from warrener.broker.base import Delivery, Subscription
from warrener.core import task_queues
from warrener.core.ids import AttemptRef, InstanceId, WorkerName
from warrener.core.kinds import TaskKind
from warrener.fs.site import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.heartbeats import HeldAttempt
from warrener.messages.reports import LogChunk
from warrener.messages.usage import ProgressReport
from warrener.scheduling.progress import ProgressPoint
from warrener.worker.executor import Assignment, Cancellable
from warrener.worker.results import AttemptResult


@dataclass(slots=True, eq=False)
class DispatchDelivery:
    """A delivery of orders; settled when nothing depends on it any more, or given back whole."""

    delivery: Delivery
    subscription: Subscription
    report_shard: int
    """The shard that its reports go to: one of the scheduler that sent it."""
    direct: bool
    remaining: int
    """The orders that still need the delivery."""
    started: bool = False
    requeued: bool = False


async def ack_finished_deliveries(batches: Iterable[DispatchDelivery]) -> None:
    """Note that one order of each bundle is done, and settle the bundles without any other."""
    done: list[DispatchDelivery] = []
    for batch in batches:
        batch.remaining -= 1
        if batch.remaining == 0 and not batch.requeued:
            done.append(batch)
    for subscription, deliveries in _group_by_subscription(done):
        await subscription.ack(deliveries)


async def requeue_deliveries(batches: Iterable[DispatchDelivery]) -> None:
    """Return deliveries to their queue; the next worker finds them marked, and claims."""
    unfinished = [batch for batch in batches if not batch.requeued and batch.remaining > 0]
    for batch in unfinished:
        batch.requeued = True
    for subscription, deliveries in _group_by_subscription(unfinished):
        await subscription.requeue(deliveries)


def _group_by_subscription(batches: list[DispatchDelivery]) -> Iterator[tuple[Subscription, list[Delivery]]]:
    while batches:
        subscription = batches[0].subscription
        yield subscription, [batch.delivery for batch in batches if batch.subscription is subscription]
        batches = [batch for batch in batches if batch.subscription is not subscription]


class PendingDispatch(NamedTuple):
    """An order that waits for a slot."""

    dispatch: Dispatch
    batch: DispatchDelivery
    ref: AttemptRef


@dataclass(slots=True, eq=False)
class ActiveAttempt:
    """One attempt in a worker's hands, from its start until its report is safe or it is dropped."""

    assignment: Assignment
    ref: AttemptRef
    started_s: float
    """The beginning of the work, on the loop's clock."""
    claimed: bool
    batches: list[DispatchDelivery] = field(default_factory=list)
    """The deliveries that wait for its report: that of its order, and copies."""
    fence_from_s: float = 0.0
    """The attempt is not fenced before this moment, on the boot clock: a recovered one may still be joined to its
    end."""
    recovered: bool = False
    """An earlier life began it: its job may run before it is performed here."""
    claim_pending: bool = False
    """A direct call has run long and asks for its lease; its report waits for the answer."""
    task: Cancellable | None = None
    """The task that performs it now."""
    interrupted: bool = False
    """Its task was cancelled on purpose, for the assignment's reason to stop."""
    timer: asyncio.TimerHandle | None = None
    """The timer ends it when its timeout is over."""
    timed_out: bool = False
    result: AttemptResult | None = None
    finished: bool = False
    """It was performed to its end, or dropped."""
    log_chunks: Sequence[LogChunk] = ()
    """The pieces of its log that must travel before the report of a direct call."""

    @property
    def dispatch(self) -> Dispatch:
        return self.assignment.dispatch

    def stop(self, reason: Literal["cancelled", "not yours"]) -> None:
        """Stop it, with everything that runs for it."""
        self.assignment.stop_reason = reason
        if self.task is not None and not self.interrupted:
            self.interrupted = True
            self.task.cancel()


MAX_INITIAL_SEQUENCE = 2**30
"""A life numbers its heartbeats and questions from a random number below this."""


@dataclass(frozen=True, slots=True)
class WorkerIdentity:
    """One life of one worker. `apps` are the apps whose calls it serves; empty for other kinds."""

    name: WorkerName
    instance_id: InstanceId
    kind: TaskKind
    apps: tuple[str, ...]
    site: SiteLayout
    slots: int
    host: str
    member: str | None = None
    detached_jobs: bool = False
    """Whether its jobs go on without it, and without a lease."""
    dedicated: tuple[str, ...] = ()

    @property
    def task_queues(self) -> list[str]:
        """The lanes whose orders it takes, its own last; a dedicated one shares none."""
        return [
            *(() if self.dedicated else task_queues.get_kind_queues(self.kind, self.apps)),
            task_queues.get_worker_queue(self.name),
        ]


def to_progress_report(progress: ProgressPoint | None) -> ProgressReport | None:
    """Write how far an attempt is now."""
    if progress is None:
        return None
    remaining_s = progress.estimate_remaining_s(time.monotonic())
    return ProgressReport(
        share=progress.fraction,
        words=progress.message,
        left_s=remaining_s,
        waits=progress.is_waiting,
        down=progress.is_target_down,
    )


def to_held_attempt(ref: AttemptRef, token: str, instance_id: InstanceId, identity: WorkerIdentity) -> HeldAttempt:
    """Write an attempt for a heartbeat, with its proof; `boot` is the life that it was granted to."""
    return HeldAttempt(
        run=ref.run,
        n=ref.n,
        attempt=ref.attempt,
        token=token,
        boot=None if instance_id == identity.instance_id else instance_id,
    )

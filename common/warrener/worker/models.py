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
from warrener.core.ids import AttemptRef, BootId, WorkerName
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.messages.heartbeats import Held
from warrener.messages.reports import LogChunk
from warrener.messages.usage import Progress
from warrener.scheduling.progress import Reached
from warrener.worker.executor import Assignment, Stoppable
from warrener.worker.results import Ending


@dataclass(slots=True, eq=False)
class Bundle:
    """A delivery of orders; settled when nothing depends on it any more, or given back whole."""

    delivery: Delivery
    subscription: Subscription
    home: int
    """The shard that its reports go to: one of the scheduler that sent it."""
    direct: bool
    left: int
    """The orders that still need the delivery."""
    begun: bool = False
    returned: bool = False


async def finish(bundles: Iterable[Bundle]) -> None:
    """Note that one order of each bundle is done, and settle the bundles without any other."""
    done: list[Bundle] = []
    for bundle in bundles:
        bundle.left -= 1
        if bundle.left == 0 and not bundle.returned:
            done.append(bundle)
    for subscription, deliveries in _by_subscription(done):
        await subscription.settle(deliveries)


async def give_back(bundles: Iterable[Bundle]) -> None:
    """Return deliveries to their queue; the next worker finds them marked, and claims."""
    some = [bundle for bundle in bundles if not bundle.returned and bundle.left > 0]
    for bundle in some:
        bundle.returned = True
    for subscription, deliveries in _by_subscription(some):
        await subscription.give_back(deliveries)


def _by_subscription(bundles: list[Bundle]) -> Iterator[tuple[Subscription, list[Delivery]]]:
    while bundles:
        subscription = bundles[0].subscription
        yield subscription, [bundle.delivery for bundle in bundles if bundle.subscription is subscription]
        bundles = [bundle for bundle in bundles if bundle.subscription is not subscription]


class WaitingOrder(NamedTuple):
    """An order that waits for a slot."""

    order: Order
    bundle: Bundle
    ref: AttemptRef


@dataclass(slots=True, eq=False)
class Work:
    """One attempt in a worker's hands, from its start until its report is safe or it is dropped."""

    assignment: Assignment
    ref: AttemptRef
    began_s: float
    """The beginning of the work, on the loop's clock."""
    claimed: bool
    bundles: list[Bundle] = field(default_factory=list)
    """The deliveries that wait for its report: that of its order, and copies."""
    fence_from_s: float = 0.0
    """The attempt is not fenced before this moment, on the boot clock: a recovered one may still be joined to its
    end."""
    recovered: bool = False
    """An earlier life began it: its job may run before it is performed here."""
    asking: bool = False
    """A direct call has run long and asks for its lease; its report waits for the answer."""
    task: Stoppable | None = None
    """The task that performs it now."""
    interrupted: bool = False
    """Its task was cancelled on purpose, for the assignment's reason to stop."""
    timer: asyncio.TimerHandle | None = None
    """The timer ends it when its timeout is over."""
    timed_out: bool = False
    ending: Ending | None = None
    over: bool = False
    """It was performed to its end, or dropped."""
    printed: Sequence[LogChunk] = ()
    """The pieces of its log that must travel before the report of a direct call."""

    @property
    def order(self) -> Order:
        return self.assignment.order

    def stop(self, reason: Literal["cancelled", "not yours"]) -> None:
        """Stop it, with everything that runs for it."""
        self.assignment.stop = reason
        if self.task is not None and not self.interrupted:
            self.interrupted = True
            self.task.cancel()


FIRST_NUMBERS = 2**30
"""A life numbers its heartbeats and questions from a random number below this."""


@dataclass(frozen=True, slots=True)
class Identity:
    """One life of one worker. `apps` are the apps whose calls it serves; empty for other kinds."""

    name: WorkerName
    boot: BootId
    kind: Kind
    apps: tuple[str, ...]
    site: Site
    slots: int
    host: str
    member: str | None = None
    outlives: bool = False
    """Whether its jobs go on without it, and without a lease."""
    dedicated: tuple[str, ...] = ()

    @property
    def lanes(self) -> list[str]:
        """The lanes whose orders it takes, its own last; a dedicated one shares none."""
        return [
            *(() if self.dedicated else task_queues.of_kind(self.kind, self.apps)),
            task_queues.of_worker(self.name),
        ]


def as_sent(reached: Reached | None) -> Progress | None:
    """Write how far an attempt is now."""
    if reached is None:
        return None
    left_s = reached.left_s(time.monotonic())
    return Progress(share=reached.share, words=reached.words, left_s=left_s, waits=reached.waits, down=reached.down)


def as_held(ref: AttemptRef, token: str, boot: BootId, who: Identity) -> Held:
    """Write an attempt for a heartbeat, with its proof; `boot` is the life that it was granted to."""
    return Held(run=ref.run, n=ref.n, attempt=ref.attempt, token=token, boot=None if boot == who.boot else boot)

"""The post: bodies become messages, and an outage is logged once, not at every try.

One life of a worker: its world, its manners, and the things that all of its parts share.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from random import Random
from typing import Any, TypeVar

import structlog

from warrener.broker.base import MAX_BODY_BYTES, Broker, Delivery, Message
from warrener.broker.topology import DEAD_LETTER_EXCHANGE
from warrener.core.backoff import compute_backoff_s
from warrener.core.clock import Clock
from warrener.core.errors import BrokerUnavailableError, UnroutableError
from warrener.core.ids import new_token
from warrener.messages.base import MessageBody, encode
from warrener.messages.heartbeats import HostAttributes
from warrener.messages.signing import DispatchVerifier
from warrener.runtime.crash_points import crash_point
from warrener.worker.failover import FailoverCoordinator
from warrener.worker.host.load import HostSample, LoadThresholds
from warrener.worker.models import WorkerIdentity
from warrener.worker.persistence.spool import WorkerStorage
from warrener.worker.slots import ResourcePool

_MAX_REASON_CHARS = 1000

T = TypeVar("T")
log = structlog.get_logger("warrener.worker")


class WorkerPublisher:
    """Sends the messages of a worker. They go nowhere while another one may have its name."""

    def __init__(self, broker: Broker, rng: Random, can_publish: Callable[[], bool] = lambda: True) -> None:
        self._broker, self._can_publish = broker, can_publish
        self._rng = rng
        self._broker_down = False
        self._unroutable_keys: set[str] = set()

    async def send(
        self,
        exchange: str,
        key: str,
        body: MessageBody,
        *,
        durable: bool = True,
        mandatory: bool = True,
        expires: timedelta | None = None,
    ) -> bool:
        """Publish a body; return whether the broker has it. An outage is logged at its beginning and its end."""
        return await self._publish(
            Message(
                exchange, key, body.KIND, encode(body), new_token(self._rng),
                durable=durable, mandatory=mandatory, expires=expires,
            )
        )  # fmt: skip

    async def send_to_dead_letter(self, delivery: Delivery, reason: str) -> None:
        """Park a copy of an unusable message, where people find it; try until the broker has it."""
        headers: Mapping[str, str] = {
            **delivery.headers,
            "reason": " ".join(reason.split())[:_MAX_REASON_CHARS],
            "origin_exchange": delivery.exchange,
            "origin_routing_key": delivery.routing_key,
            "origin_kind": delivery.kind,
        }
        log.warning("parked a message", queue=delivery.queue, kind=delivery.kind, reason=reason)
        tries = 0
        while not await self._publish(
            Message(
                DEAD_LETTER_EXCHANGE,
                "",
                delivery.kind,
                delivery.body[:MAX_BODY_BYTES],
                new_token(self._rng),
                headers=headers,
            )
        ):
            tries += 1
            await asyncio.sleep(compute_backoff_s(tries, self._rng, initial_s=1, max_s=30))
        crash_point("worker.parked")

    async def retry_until_available(self, operation: Callable[[], Awaitable[T]]) -> T:
        """Repeat a step that needs the broker until it succeeds.

        A success does not prove that the broker is there, because a subscription may begin without one. So only
        messages that were sent tell of its return.
        """
        tries = 0
        while True:
            try:
                result = await operation()
            except BrokerUnavailableError as error:
                tries += 1
                self.log_outage(error)
                await asyncio.sleep(compute_backoff_s(tries, self._rng, initial_s=0.5, max_s=10))
            else:
                return result

    async def _publish(self, message: Message) -> bool:
        if not self._can_publish():
            return False
        try:
            await self._broker.publish(message)
        except UnroutableError as error:
            if message.routing_key not in self._unroutable_keys:
                self._unroutable_keys.add(message.routing_key)
                log.warning("nobody listens", exchange=message.exchange, key=message.routing_key, error=str(error))
            return False
        except BrokerUnavailableError as error:
            self.log_outage(error)
            return False
        self._unroutable_keys.discard(message.routing_key)
        self._log_recovery()
        return True

    def log_outage(self, error: BrokerUnavailableError) -> None:
        """Log once that the broker is away."""
        if not self._broker_down:
            log.warning("the broker does not answer; going on, and trying again", error=str(error))
        self._broker_down = True

    def _log_recovery(self) -> None:
        if self._broker_down:
            log.info("the broker answers again")
        self._broker_down = False


DEFAULT_LEASE_S = 30.0

_RECANCEL_INTERVAL_S = 7.0
"""When to cancel lasting tasks again: before Python 3.12, `asyncio.wait_for` may swallow the first cancellation."""


@dataclass(frozen=True, slots=True)
class WorkerDependencies:
    """The world of a worker: its broker, its clock, its host.

    `spool`: None for the folder of its site. `load` is the load of the host per core, as people know it.
    """

    broker: Broker
    verifier: DispatchVerifier
    clock: Clock
    rng: Random
    spool: WorkerStorage | None = None
    attributes: HostAttributes = field(default_factory=HostAttributes)
    load: Callable[[], float] = lambda: 0.0
    sample_host: Callable[[], HostSample | None] = lambda: None
    failover: FailoverCoordinator | None = None
    """Holds the name of a worker that others could replace."""
    resource_pool: ResourcePool | None = None


@dataclass(frozen=True, slots=True)
class WorkerConfig:
    """The manners of a worker.

    `grace_s`: how long running attempts may go on after a stop; reports take up to three seconds more. `max_slots`:
    the most slots that it may ever have. `thresholds` returns the loads of the host from which on slots stay empty;
    None: the load does not count.
    """

    lease_s: float = DEFAULT_LEASE_S
    grace_s: float = 15.0
    max_slots: int | None = None
    thresholds: Callable[[], LoadThresholds] | None = None


class WorkerInstance:
    """One life of a worker, shared by its parts: the identity, the clock, the chance, the way out, and the tasks."""

    def __init__(self, identity: WorkerIdentity, dependencies: WorkerDependencies) -> None:
        self.identity, self.clock, self.rng = identity, dependencies.clock, dependencies.rng
        self.publisher = WorkerPublisher(
            dependencies.broker,
            dependencies.rng,
            dependencies.failover.has_valid_lease if dependencies.failover else lambda: True,
        )
        self.stopping = asyncio.Event()
        """Set to end the worker as planned."""
        self._main: asyncio.Task[Any] | None = None
        self._group: asyncio.TaskGroup | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def attach_task_group(self, group: asyncio.TaskGroup) -> None:
        """Let the tasks of this life belong to a group of the current task from now on."""
        self._main, self._group = asyncio.current_task(), group

    def is_stopping(self) -> bool:
        """Return whether the worker stops, or never began."""
        return self.stopping.is_set() or self._main is None or self._main.cancelling() > 0

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
        """Start a task, unless the worker is ending at once."""
        assert self._group is not None
        try:
            task = self._group.create_task(coroutine)
        except RuntimeError:
            coroutine.close()
            return None
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def cancel_tasks(self, tasks: Iterable[asyncio.Task[None]]) -> None:
        """Cancel these parts and all other tasks, and wait for their ends."""
        self._tasks.update(tasks)
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks, timeout=_RECANCEL_INTERVAL_S)
            self._tasks = {task for task in self._tasks if not task.done()}

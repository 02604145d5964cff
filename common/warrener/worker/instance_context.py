"""The configuration, dependencies and message publisher that the components of one worker instance share.

A worker instance is one start of a worker process. Each one has a new instance ID.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from random import Random
from typing import Any, TypeVar

import structlog

from warrener.broker.base import MAX_BODY_BYTES, Broker, BrokerDelivery, Message
from warrener.broker.topology import get_upstream_exchange
from warrener.core.backoff import compute_backoff_s
from warrener.core.clock import Clock
from warrener.core.concurrency import RECANCEL_INTERVAL_S
from warrener.core.errors import BrokerUnavailableError, UnroutableError
from warrener.messages.base import MessageBody, encode
from warrener.messages.heartbeats import HostAttributes
from warrener.messages.signing import DispatchVerifier
from warrener.model.ids import new_token
from warrener.runtime.crash_points import crash_point
from warrener.worker.host.load_throttle import HostLoadSample, LoadThresholds
from warrener.worker.models import WorkerIdentity
from warrener.worker.persistence.spool import WorkerStorage
from warrener.worker.slots import JobResourceAllocator
from warrener.worker.standby_takeover import WorkerFailoverCoordinator

_MAX_REASON_CHARS = 1000

T = TypeVar("T")
log = structlog.get_logger("warrener.worker")


class WorkerPublisher:
    """Publishes a worker's messages to its pool's upstream exchange, and logs each broker outage only once.

    Nothing is published while `can_publish` returns false, which means that another worker may have taken over this
    worker's name.
    """

    def __init__(self, broker: Broker, pool: str, rng: Random, can_publish: Callable[[], bool]) -> None:
        self._broker = broker
        self._can_publish = can_publish
        self._exchange = get_upstream_exchange(pool)
        self._rng = rng
        self._broker_down = False
        self._unroutable_keys: set[str] = set()

    async def send(
        self,
        key: str,
        body: MessageBody,
        *,
        durable: bool = True,
        mandatory: bool = True,
        expires: timedelta | None = None,
    ) -> bool:
        """Publish a message, and return whether the broker accepted it."""
        return await self._publish(
            Message(
                self._exchange, key, body.KIND, encode(body), new_token(self._rng),
                durable=durable, mandatory=mandatory, expires=expires,
            )
        )  # fmt: skip

    async def send_control(self, key: str, body: MessageBody) -> bool:
        """Publish a control message, which is not durable and may have no receiver."""
        return await self.send(key, body, durable=False, mandatory=False)

    async def send_to_dead_letter(self, delivery: BrokerDelivery, reason: str) -> None:
        """Publish a copy of an unusable message for the schedulers to store, retrying until the broker accepts it."""
        headers: Mapping[str, str] = {
            **delivery.headers,
            "reason": " ".join(reason.split())[:_MAX_REASON_CHARS],
            "origin_exchange": delivery.exchange,
            "origin_routing_key": delivery.routing_key,
            "origin_kind": delivery.kind,
        }
        log.warning(
            "sending a message to the dead-letter queue", queue=delivery.queue, kind=delivery.kind, reason=reason
        )
        tries = 0
        while not await self._publish(
            Message(
                self._exchange,
                "rejected",
                delivery.kind,
                delivery.body[:MAX_BODY_BYTES],
                new_token(self._rng),
                headers=headers,
            )
        ):
            tries += 1
            await asyncio.sleep(compute_backoff_s(tries, self._rng, initial_s=1, max_s=30))
        crash_point("worker.dead-lettered")

    async def retry_until_available(self, operation: Callable[[], Awaitable[T]]) -> T:
        """Retry an operation that needs the broker until it succeeds.

        A success is not logged as the end of the outage, because a subscription can be set up without a connection.
        Only a published message proves that the broker is back.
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
                log.warning(
                    "message is unroutable, no queue is bound",
                    exchange=message.exchange,
                    key=message.routing_key,
                    error=str(error),
                )
            return False
        except BrokerUnavailableError as error:
            self.log_outage(error)
            return False
        self._unroutable_keys.discard(message.routing_key)
        self._log_recovery()
        return True

    def log_outage(self, error: BrokerUnavailableError) -> None:
        """Log that the broker is unavailable, once per outage."""
        if not self._broker_down:
            log.warning("broker unavailable, retrying", error=str(error))
        self._broker_down = True

    def _log_recovery(self) -> None:
        if self._broker_down:
            log.info("broker available again")
        self._broker_down = False


DEFAULT_LEASE_S = 30.0


@dataclass(frozen=True, slots=True)
class WorkerDependencies:
    """The external dependencies of a worker, such as its broker, its clock and its host.

    If `spool` is `None`, the spool directory at the worker's site is used. `load` returns the host's conventional load
    average per core.
    """

    broker: Broker
    verifier: DispatchVerifier
    clock: Clock
    rng: Random
    spool: WorkerStorage | None = None
    attributes: HostAttributes = field(default_factory=HostAttributes)
    load: Callable[[], float] = lambda: 0.0
    sample_host: Callable[[], HostLoadSample | None] = lambda: None
    failover: WorkerFailoverCoordinator | None = None
    """Holds the active role, if the worker can be replaced by a standby."""
    resource_pool: JobResourceAllocator | None = None


@dataclass(frozen=True, slots=True)
class WorkerConfig:
    """The configuration of a worker.

    Attributes:
        lease_s: The lease duration from the settings.
        grace_s: How long running attempts may continue at shutdown, before they are stopped and handed back.
        keep_jobs: Whether jobs on this host keep running at shutdown, for the next worker process to recover.
        thresholds: Returns the thresholds for load-based throttling. `None` disables throttling.
    """

    lease_s: float = DEFAULT_LEASE_S
    grace_s: float = 15.0
    thresholds: Callable[[], LoadThresholds] | None = None
    keep_jobs: bool = False


class WorkerInstanceContext:
    """The objects that all components of a running worker share: identity, broker, clock, publisher and task group."""

    def __init__(self, identity: WorkerIdentity, dependencies: WorkerDependencies) -> None:
        self.identity = identity
        self.clock = dependencies.clock
        self.rng = dependencies.rng
        self.broker = dependencies.broker
        self.verifier = dependencies.verifier
        self.publisher = WorkerPublisher(
            dependencies.broker,
            identity.pool,
            dependencies.rng,
            dependencies.failover.has_valid_lease if dependencies.failover else lambda: True,
        )
        self.stopping = asyncio.Event()
        """Set this to shut the worker down cleanly."""
        self._main: asyncio.Task[Any] | None = None
        self._group: asyncio.TaskGroup | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    def attach_task_group(self, group: asyncio.TaskGroup) -> None:
        """Use a task group of the current task for all tasks that are spawned from now on."""
        self._main = asyncio.current_task()
        self._group = group

    def is_stopping(self) -> bool:
        """Return whether the worker is shutting down or has not started."""
        return self.stopping.is_set() or self._main is None or self._main.cancelling() > 0

    def spawn(self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T] | None:
        """Start a task in the worker's task group. Returns `None` if the group is already aborting."""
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
        """Cancel the given tasks and all spawned tasks, and wait for them to finish."""
        self._tasks.update(tasks)
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks, timeout=RECANCEL_INTERVAL_S)
            self._tasks = {task for task in self._tasks if not task.done()}

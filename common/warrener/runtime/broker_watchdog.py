"""The broker watchdog, and `monitor_service`, which runs it and the health endpoint for every service.

A broker connection can appear healthy although it delivers nothing. To detect this, the watchdog sends itself a small
probe message every ten seconds. The probe takes the same path as other messages: out through the publishing connection,
through the exchange, and back through the consuming connection.

Missing probes are ignored while the broker is known to be down or blocked. The client reconnects automatically in that
case, and restarting the service would not help.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from random import Random, SystemRandom
from typing import Protocol

import structlog

from warrener.broker.base import Broker, BrokerDelivery, Message
from warrener.broker.topology import CONTROL_EXCHANGE, get_control_queue
from warrener.config.settings import Settings
from warrener.core.concurrency import unwrap_single_error
from warrener.core.errors import BrokerUnavailableError
from warrener.membership.base import ClusterMembership
from warrener.model.ids import new_token
from warrener.runtime.health import HealthCheck, HealthChecker, open_health_socket, serve_health
from warrener.runtime.messaging import consume_forever
from warrener.runtime.metrics import export_metrics
from warrener.runtime.service import schedule_forced_exit

log = structlog.get_logger(__name__)

PROBE_KIND = "probe/1"


@dataclass(frozen=True, slots=True)
class BrokerWatchdogConfig:
    """The timing of a `BrokerWatchdog`.

    Attributes:
        interval_s: The time between two probes.
        lost_after_s: How long no probe may arrive before that counts as a failure and the watchdog reconnects.
        max_failures: The number of consecutive failures at which the watchdog gives up and the service exits.
    """

    interval_s: float = 10.0
    lost_after_s: float = 30.0
    max_failures: int = 3


class ProbeRoute(Protocol):
    """A worker's own way of probing its connections, which it needs because it cannot declare a queue for probes."""

    on_probe: Callable[[], None]

    async def send_probe(self) -> None:
        """Publish a probe. Raise `BrokerUnavailableError` if the broker does not accept it."""

    def get_error(self) -> str:
        """Return why probes cannot arrive even over a working connection, or an empty string."""


class BrokerWatchdog:
    """Detects broker connections that look healthy but deliver nothing, by sending itself periodic probe messages.

    `service_name` becomes part of the probe queue's name. No such queue is used if `route` is given.
    """

    def __init__(
        self,
        broker: Broker,
        service_name: str,
        rng: Random,
        config: BrokerWatchdogConfig | None = None,
        route: ProbeRoute | None = None,
    ) -> None:
        self._route = route
        self._broker = broker
        self._service_name = service_name
        self._rng = rng
        self._config = config or BrokerWatchdogConfig()
        token = new_token(rng)
        self._topic = f"probe.{token}"
        self._queue = get_control_queue(f"{service_name}.{token}", self._topic)
        self._last_probe_s: float | None = None
        self._silence_start_s = 0.0  # Time before this does not count as silence.
        self._failure_count = 0
        self._last_error = ""  # The most recent error since a probe last arrived.

    def get_probe_age_s(self) -> float | None:
        """Return the seconds since the last probe arrived, or `None` if none has arrived yet."""
        return None if self._last_probe_s is None else max(0.0, _now_s() - self._last_probe_s)

    def get_error(self) -> str:
        """Return an error message if no probe has arrived recently, and an empty string otherwise."""
        if self._route is not None and (error := self._route.get_error()):
            return error
        age_s = self.get_probe_age_s()
        if age_s is None:
            return "no probe message has arrived through the broker yet"
        if age_s > self._config.lost_after_s:
            return f"no probe message has arrived through the broker for {age_s:.0f} s"
        return ""

    async def run(self) -> None:
        """Monitor the broker until cancelled. Raise `BrokerUnavailableError` if the service should be restarted."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._receive_probes())
            tasks.create_task(self._monitor(tasks))

    def _record_probe(self) -> None:
        self._last_probe_s = _now_s()
        self._failure_count = 0
        self._last_error = ""

    async def _receive_probes(self) -> None:
        if self._route is not None:
            self._route.on_probe = self._record_probe
            return

        async def on_probe(_: Sequence[BrokerDelivery]) -> None:
            self._record_probe()

        def on_unavailable(error: BrokerUnavailableError) -> None:
            self._last_error = str(error)

        # A probe is sent as soon as the subscription exists, at startup and after each outage.
        await consume_forever(
            self._broker,
            [self._queue],
            on_probe,
            rng=self._rng,
            prefetch=10,
            on_subscribed=self._send_probe,
            on_unavailable=on_unavailable,
        )

    async def _monitor(self, tasks: asyncio.TaskGroup) -> None:
        self._silence_start_s = checked_s = _now_s()
        while True:
            await asyncio.sleep(self._config.interval_s)
            tasks.create_task(self._send_probe())  # The broker client's timeouts bound this task.
            now_s = _now_s()
            is_down = self._broker.get_error() or (self._route is not None and self._route.get_error())
            if is_down or now_s - checked_s > 2 * self._config.interval_s:
                self._silence_start_s = now_s  # The broker is down, or this process was suspended.
            checked_s = now_s
            self._check_silence(now_s)

    async def _send_probe(self) -> None:
        try:
            if self._route is not None:
                await self._route.send_probe()
                return
            await self._broker.publish(
                Message(
                    CONTROL_EXCHANGE, self._topic, PROBE_KIND, b"{}", new_token(self._rng), durable=False, priority=9
                )
            )
        except BrokerUnavailableError as error:
            self._last_error = str(error)

    def _check_silence(self, now_s: float) -> None:
        silent_s = now_s - max(self._silence_start_s, self._last_probe_s or 0.0)
        if silent_s < self._config.lost_after_s:
            return
        self._failure_count += 1
        reason = self._last_error or "its connections look healthy"
        if self._failure_count >= self._config.max_failures:
            raise BrokerUnavailableError(
                f"{self._service_name} receives no messages from the broker ({reason}), and reconnecting "
                f"{self._failure_count - 1} times did not help; exiting so that its supervisor restarts it"
            )
        log.warning(
            "no messages from the broker, reconnecting",
            service=self._service_name,
            seconds=round(silent_s),
            reason=reason,
        )
        self._silence_start_s = now_s
        self._broker.reconnect(f"no probe came back for {silent_s:.0f} s")


def _now_s() -> float:
    return asyncio.get_running_loop().time()


@asynccontextmanager
async def monitor_service(
    settings: Settings,
    service: str,
    name: str,
    *,
    broker: Broker,
    check_store: HealthCheck | None = None,
    watch: Callable[[], Coroutine[None, None, None]] | None = None,
    membership: ClusterMembership | None = None,
    requires_membership: bool = False,
    extra_checks: Mapping[str, HealthCheck] | None = None,
    probe_route: ProbeRoute | None = None,
    sends_probes: bool = True,
) -> AsyncIterator[None]:
    """Run the broker watchdog and the health endpoint of a service while the context is open.

    `name` is the prefix of the names of the service's own queues. The health of the service's dependencies is also
    exported as metrics. `watch` runs as long as the context is open. A worker passes its inbox as `probe_route`. A
    process that only hosts workers, each with its own watchdog, turns `sends_probes` off.

    Raises:
        InvalidSettingsError: If `WARRENER_HEALTH` cannot be used.
        BrokerUnavailableError: If the service should be restarted. The body of the context is cancelled first.
    """
    has_watchdog = sends_probes and not settings.has_memory_broker
    watchdog = BrokerWatchdog(broker, name, SystemRandom(), route=probe_route) if has_watchdog else None
    dependency_checks = _build_health_checks(broker, watchdog, check_store, membership)
    checks = {**dependency_checks, **(extra_checks or {})}
    optional = frozenset() if requires_membership else frozenset({"gossip"})
    with (
        open_health_socket(settings, name) as sock,
        export_metrics(HealthChecker(service, name, dependency_checks).collect_metrics),
    ):
        health = HealthChecker(
            service, name, checks, optional=optional, probe_age_s=watchdog.get_probe_age_s if watchdog else lambda: None
        )
        with unwrap_single_error():
            async with asyncio.TaskGroup() as tasks:
                background = []
                if sock is not None:
                    background.append(tasks.create_task(serve_health(health, sock)))
                if watchdog is not None:
                    background.append(tasks.create_task(_run_watchdog(watchdog, service, settings)))
                if watch is not None:
                    background.append(tasks.create_task(watch()))
                try:
                    yield
                finally:
                    for task in background:
                        task.cancel()


async def _run_watchdog(watchdog: BrokerWatchdog, service: str, settings: Settings) -> None:
    """Run the broker watchdog. If it gives up on the broker, stop the service, by force after its stop timeout."""
    try:
        await watchdog.run()
    except BaseExceptionGroup as group:
        schedule_forced_exit(settings.stop_timeout, service)
        raise group.exceptions[0] from None


def _build_health_checks(
    broker: Broker,
    watchdog: BrokerWatchdog | None,
    check_store: HealthCheck | None,
    membership: ClusterMembership | None,
) -> Mapping[str, HealthCheck]:
    checks: dict[str, HealthCheck] = {}

    async def check_broker() -> str:
        return broker.get_error() or (watchdog.get_error() if watchdog else "")

    checks["broker"] = check_broker
    if check_store is not None:
        checks["store"] = check_store
    if membership is not None:

        async def check_membership() -> str:
            await membership.list_members()
            return ""

        checks["gossip"] = check_membership
    return checks

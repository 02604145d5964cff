"""The autoscaler service on the in-process broker: leader election, and the handling of driver failures."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path
from random import Random
from typing import NoReturn

import pytest

from tests.support.worker_harness import LoopClock
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker, MemoryBrokerServer
from warrener.broker.topology import ALERTS_QUEUE, CONTROL_EXCHANGE, get_control_queue
from warrener.config.settings import Settings
from warrener.core.errors import GatewayUnavailableError
from warrener.messages.base import decode, encode
from warrener.messages.control import AutoscalerStatus, QueueDemand, SchedulerDemand
from warrener.messages.events import AlertMessage
from warrener.model.ids import new_token
from warrener_plugins.autoscaler import service as turn
from warrener_plugins.autoscaler.config import AutoscalerConfig, ProcessDriverConfig, ScalingGroupConfig
from warrener_plugins.autoscaler.drivers.base import ScalingDriverError, ScalingGroupMembers
from warrener_plugins.autoscaler.service import AutoscalerService


async def fail_to_list_workers() -> NoReturn:
    """Act as a gateway that is down, which must not keep the autoscaler from scaling."""
    raise GatewayUnavailableError("no gateway responds")


class FakeDriver:
    """A driver that only stores a worker count. If `fails` is set, `scale` raises an error with that message."""

    lock_name = "jobs"

    def __init__(self) -> None:
        self.count = 0
        self.scaled = asyncio.Event()
        self.error = ""
        self.may_list = asyncio.Event()
        self.may_list.set()

    async def list_members(self) -> ScalingGroupMembers:
        await self.may_list.wait()
        return ScalingGroupMembers(frozenset(str(number) for number in range(self.count)))

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        if self.error:
            raise ScalingDriverError(self.error)
        self.count = count
        self.scaled.set()


class AutoscalerTestbed:
    """A broker with autoscaler services on it. The testbed publishes demand in place of a scheduler."""

    def __init__(self, tmp_path: Path) -> None:
        self.node = MemoryBrokerServer()
        self.broker = MemoryBroker(self.node)
        self.rng = Random(1)
        self.settings = Settings(state=tmp_path, host="here")
        self._tasks: dict[str, tuple[asyncio.Task[None], MemoryBroker]] = {}

    def start(self, instance_name: str, driver: FakeDriver, *, every: str = "50ms") -> None:
        group = ScalingGroupConfig(serves=("job",), maximum=3, slots=1, processes=ProcessDriverConfig())
        rules = AutoscalerConfig(every=every, groups={"jobs": group})
        broker = MemoryBroker(self.node)
        service = AutoscalerService(
            rules,
            {"jobs": driver},
            broker=broker,
            list_workers=fail_to_list_workers,
            clock=LoopClock(),
            settings=self.settings,
            instance_name=instance_name,
            rng=Random(instance_name),
        )
        self._tasks[instance_name] = asyncio.create_task(service.run()), broker

    async def end(self, instance_name: str) -> None:
        task, broker = self._tasks.pop(instance_name)
        task.cancel()
        await asyncio.wait([task])
        await broker.close()

    async def demand(self, queued: int) -> None:
        task_queues = {"job": QueueDemand(in_flight=0, ready=queued, queued=queued)} if queued else {}
        body = encode(SchedulerDemand(scheduler="s", task_queues=task_queues))
        await self.broker.publish(
            Message(
                CONTROL_EXCHANGE,
                "demand",
                SchedulerDemand.KIND,
                body,
                new_token(self.rng),
                durable=False,
                mandatory=False,
            )
        )

    async def wait_for_status(self, condition: Callable[[AutoscalerStatus], bool]) -> AutoscalerStatus:
        """Wait until an autoscaler publishes a status that satisfies the condition, and return it."""
        subscription = await self.broker.subscribe(
            [get_control_queue(f"test-{new_token(self.rng)}", "autoscaler")], prefetch=100
        )
        try:
            async with asyncio.timeout(20):
                while True:
                    deliveries = await subscription.receive(100)
                    await subscription.ack(deliveries)
                    for delivery in deliveries:
                        status = decode(delivery.kind, delivery.body, AutoscalerStatus)
                        if condition(status):
                            return status
        finally:
            await subscription.close()

    async def close(self) -> None:
        for instance_name in list(self._tasks):
            await self.end(instance_name)
        await self.broker.close()


@pytest.fixture
async def testbed(tmp_path: Path) -> AsyncIterator[AutoscalerTestbed]:
    place = AutoscalerTestbed(tmp_path)
    try:
        yield place
    finally:
        await place.close()


async def test_only_leader_scales_and_standby_takes_over(testbed: AutoscalerTestbed) -> None:
    first, second = FakeDriver(), FakeDriver()
    testbed.start("a", first)
    await testbed.wait_for_status(lambda status: status.is_leader)
    testbed.start("b", second)
    await testbed.demand(9)
    async with asyncio.timeout(10):
        await first.scaled.wait()
    assert (first.count, second.count) == (3, 0)
    await testbed.end("a")
    await testbed.wait_for_status(lambda status: status.autoscaler_id == "b" and status.is_leader)
    await testbed.demand(9)  # Real schedulers publish their demand periodically.
    text = await testbed.wait_for_status(
        lambda status: status.autoscaler_id == "b" and status.is_leader and bool(status.action)
    )
    assert text.action.startswith("0 → 3: 9 queued")
    assert second.count == 3


async def test_leadership_is_kept_with_long_poll_interval(testbed: AutoscalerTestbed) -> None:
    driver = FakeDriver()
    testbed.start("a", driver, every="1h")
    await testbed.wait_for_status(lambda status: status.is_leader)
    await testbed.demand(9)
    async with asyncio.timeout(10):
        await driver.scaled.wait()


async def test_leadership_is_kept_while_driver_is_slow(
    testbed: AutoscalerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(turn, "LEADERSHIP_TTL_S", 2.0)
    driver = FakeDriver()
    driver.may_list.clear()
    testbed.start("a", driver)
    await testbed.wait_for_status(lambda status: status.is_leader)
    first = asyncio.get_running_loop().time()
    await testbed.wait_for_status(
        lambda status: status.is_leader and asyncio.get_running_loop().time() - first > turn.LEADERSHIP_TTL_S
    )
    await testbed.demand(9)
    driver.may_list.set()
    async with asyncio.timeout(10):
        await driver.scaled.wait()


async def test_driver_error_raises_alert_that_resolves_on_recovery(
    testbed: AutoscalerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_plugins.autoscaler.service._FIRST_BACKOFF_S", 0.1)
    monkeypatch.setattr("warrener_plugins.autoscaler.service._HEALTHY_AFTER_S", 0.1)
    alerts = await testbed.broker.subscribe([ALERTS_QUEUE], prefetch=10)

    async def next_alert() -> AlertMessage:
        async with asyncio.timeout(20):
            (delivery,) = await alerts.receive(1)
        await alerts.ack([delivery])
        return decode(delivery.kind, delivery.body, AlertMessage)

    driver = FakeDriver()
    driver.error = "the pond is frozen"
    testbed.start("a", driver)
    await testbed.wait_for_status(lambda status: status.is_leader)
    await testbed.demand(9)
    text = await testbed.wait_for_status(lambda status: bool(status.error))
    assert (text.error, text.running, text.desired) == ("the pond is frozen", 0, 3)
    alert = await next_alert()
    assert (alert.alert_kind, alert.subject, alert.text, alert.resolved) == (
        "worker-fleet-error", "jobs on here", "the pond is frozen", False,
    )  # fmt: skip
    driver.error = ""
    assert (await next_alert()).resolved
    assert driver.count == 3

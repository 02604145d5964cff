"""Tests that the backlog of unsent messages is bounded."""

from __future__ import annotations

import asyncio
import itertools

from structlog.testing import capture_logs

from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import DISPATCH_EXCHANGE, get_dispatch_queue
from warrener.core.errors import BrokerBlockedError
from warrener_services.scheduler.loop import publisher as module
from warrener_services.scheduler.loop.publisher import MAX_UNSENT, MAX_UNSENT_BYTES, OutboxPublisher

_numbers = itertools.count()


class BlockedBroker(MemoryBroker):
    """A broker that rejects all messages with a memory alarm until the test unblocks it."""

    def __init__(self) -> None:
        super().__init__()
        self.unblocked = asyncio.Event()

    async def publish(self, message: Message) -> None:
        if not self.unblocked.is_set():
            await asyncio.sleep(0)
            raise BrokerBlockedError("the broker is blocked: memory alarm")
        await super().publish(message)

    def get_error(self) -> str:
        return "" if self.unblocked.is_set() else "the broker is blocked: memory alarm"


def make_dispatch_message(size_bytes: int = 1) -> Message:
    return Message(DISPATCH_EXCHANGE, "job", "dispatches/1", b"x" * size_bytes, f"m{next(_numbers)}")


async def test_tick_loop_waits_on_full_backlog_until_broker_recovers() -> None:
    broker = BlockedBroker()
    await broker.declare([get_dispatch_queue("job")])
    async with asyncio.TaskGroup() as tasks:
        publisher = OutboxPublisher(broker, tasks)
        publisher.publish([make_dispatch_message() for _ in range(MAX_UNSENT - 1)], [])
        await publisher.wait_for_capacity(asyncio.Event())
        publisher.publish([make_dispatch_message()], [])
        waiting = asyncio.create_task(publisher.wait_for_capacity(asyncio.Event()))
        await asyncio.wait([waiting], timeout=0.05)
        assert not waiting.done()
        broker.unblocked.set()
        async with asyncio.timeout(20):
            await waiting
            await publisher.wait_until_idle(asyncio.Event())
    assert len(publisher.take_confirmed(force=True)) == MAX_UNSENT


async def test_backlog_of_large_messages_is_limited_by_bytes() -> None:
    broker = BlockedBroker()
    await broker.declare([get_dispatch_queue("job")])
    async with asyncio.TaskGroup() as tasks:
        publisher = OutboxPublisher(broker, tasks)
        large = [make_dispatch_message(1024 * 1024) for _ in range(MAX_UNSENT_BYTES // 1024 // 1024)]
        publisher.publish(large, [])
        waiting = asyncio.create_task(publisher.wait_for_capacity(asyncio.Event()))
        await asyncio.wait([waiting], timeout=0.05)
        assert not waiting.done()
        broker.unblocked.set()
        async with asyncio.timeout(20):
            await waiting


async def test_dropped_best_effort_messages_free_capacity() -> None:
    async with asyncio.TaskGroup() as tasks:
        publisher = OutboxPublisher(BlockedBroker(), tasks)
        publisher.publish([], [make_dispatch_message() for _ in range(MAX_UNSENT)])
        async with asyncio.timeout(20):
            await publisher.wait_until_idle(asyncio.Event())


async def test_long_wait_logs_its_reason(monkeypatch) -> None:
    monkeypatch.setattr(module, "_WARN_AFTER_S", 0.01)
    monkeypatch.setattr(module, "_POLL_INTERVAL_S", 0.01)
    broker = BlockedBroker()
    await broker.declare([get_dispatch_queue("job")])
    with capture_logs() as logs:
        async with asyncio.TaskGroup() as tasks:
            publisher = OutboxPublisher(broker, tasks)
            publisher.publish([make_dispatch_message() for _ in range(MAX_UNSENT)], [])
            waiting = asyncio.create_task(publisher.wait_for_capacity(asyncio.Event()))
            while not logs:
                await asyncio.sleep(0)
            broker.unblocked.set()
            async with asyncio.timeout(20):
                await waiting
    assert logs[0]["reason"] == "the broker is blocked: memory alarm"
    assert [line["event"] for line in logs] == [
        "waiting for broker to accept messages", "broker is accepting messages again",
    ]  # fmt: skip


async def test_shutdown_does_not_wait_for_broker(monkeypatch) -> None:
    monkeypatch.setattr(module, "_POLL_INTERVAL_S", 0.01)
    broker, until = BlockedBroker(), asyncio.Event()
    await broker.declare([get_dispatch_queue("job")])
    async with asyncio.TaskGroup() as tasks:
        publisher = OutboxPublisher(broker, tasks)
        publisher.publish([make_dispatch_message() for _ in range(MAX_UNSENT)], [])
        waiting = [
            asyncio.create_task(wait(until)) for wait in (publisher.wait_for_capacity, publisher.wait_until_idle)
        ]
        until.set()
        async with asyncio.timeout(20):
            await asyncio.gather(*waiting)
        broker.unblocked.set()

"""Tests for what the gossip service publishes and when, and for how it handles Serf and broker outages."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from random import Random

import pytest
from structlog.testing import capture_logs

from tests.support.waiting import wait_until
from warrener.broker.base import MAX_BODY_BYTES, Message, QueueDeclaration
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import CONTROL_EXCHANGE, get_control_queue
from warrener.core.errors import BrokerUnavailableError, MembershipUnavailableError
from warrener.membership.base import GossipMember, MembershipChange, MemberStatus
from warrener.membership.health_listener import HealthListener, OutageTracker
from warrener.messages.base import decode, encode
from warrener.messages.control import MembershipUpdate
from warrener.messages.heartbeats import HeartbeatRequest
from warrener_services.gossip.membership_publisher import (
    MembershipPublisher,
    MembershipUpdateBuffer,
    encode_update,
)

A, B = (
    GossipMember("a", MemberStatus.ALIVE, "10.0.0.1:7946"),
    GossipMember("b", MemberStatus.ALIVE, "10.0.0.2:7946", {"free": "1"}),
)
B_FAILED = GossipMember("b", MemberStatus.FAILED, "10.0.0.2:7946", {"free": "1"})


class ScriptedMembership:
    """A membership source whose `watch_changes` yields the changes and raises the exceptions in `script`."""

    def __init__(self) -> None:
        self.script: asyncio.Queue[MembershipChange | Exception] = asyncio.Queue()
        self.begun = 0

    async def watch_changes(self) -> AsyncIterator[MembershipChange]:
        self.begun += 1
        while True:
            step = await self.script.get()
            if isinstance(step, Exception):
                raise step
            yield step

    async def list_members(self) -> Sequence[GossipMember]:
        return ()

    async def get_local_name(self) -> str | None:
        return None

    async def set_tags(self, tags: Mapping[str, str | None]) -> None:
        return

    async def close(self) -> None:
        return


class FlakyBroker(MemoryBroker):
    """An in-memory broker that fails a configurable number of publish and subscribe calls."""

    def __init__(self) -> None:
        super().__init__()
        self.refuse_publishing = 0
        self.refuse_subscribing = 0
        self.refused = asyncio.Semaphore(0)

    async def publish(self, message: Message) -> None:
        if self.refuse_publishing and message.kind == MembershipUpdate.KIND:
            self.refuse_publishing -= 1
            self.refused.release()
            raise BrokerUnavailableError("no confirm")
        await super().publish(message)

    async def subscribe(self, queues: Sequence[QueueDeclaration], *, prefetch: int, on_queue_lost: object = None):
        if self.refuse_subscribing and queues[0].name == "control.gossip-1":
            self.refuse_subscribing -= 1
            self.refused.release()
            raise BrokerUnavailableError("no connection")
        return await super().subscribe(queues, prefetch=prefetch)


class RecordingListener(HealthListener):
    """Records each notification that a component became unavailable or available."""

    def __init__(self) -> None:
        self.received: list[str] = []

    def on_unavailable(self, component: str, reason: str) -> None:
        self.received.append("away")

    def on_available(self, component: str) -> None:
        self.received.append("back")


@dataclass
class GossipTestbed:
    """A running `MembershipPublisher`, and a subscription that receives its messages as a scheduler would."""

    gossip: ScriptedMembership = field(default_factory=ScriptedMembership)
    broker: FlakyBroker = field(default_factory=FlakyBroker)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[GossipTestbed]:
        self.subscription = await self.broker.subscribe([get_control_queue("scheduler-1", "member")], prefetch=1000)
        service = MembershipPublisher(
            membership=self.gossip, broker=self.broker, process_id="gossip-1", rng=Random(1), initial_backoff_s=0.001
        )
        running = asyncio.create_task(service.run())
        try:
            yield self
        finally:
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running
            await self.broker.close()

    def emit_change(self, *members: GossipMember, full: bool = False) -> None:
        self.gossip.script.put_nowait(MembershipChange(members, is_snapshot=full))

    async def next_message(self) -> MembershipUpdate:
        """Return the next update, skipping the empty ones that are published while Serf is unavailable."""
        while True:
            async with asyncio.timeout(10):
                (delivery,) = await self.subscription.receive(1)
            await self.subscription.ack([delivery])
            update = decode(delivery.kind, delivery.body, MembershipUpdate)
            if update.members or update.is_snapshot:
                return update

    async def call(self) -> None:
        body = encode(HeartbeatRequest())
        await self.broker.publish(
            Message(CONTROL_EXCHANGE, "heartbeat-request", HeartbeatRequest.KIND, body, "m1", mandatory=False)
        )


@pytest.fixture
async def testbed() -> AsyncIterator[GossipTestbed]:
    async with GossipTestbed().running() as world:
        yield world


def names(message: MembershipUpdate) -> dict[str, str]:
    return {member.name: member.status for member in message.members}


async def test_snapshot_is_published_as_full_update(testbed):
    testbed.emit_change(A, B, full=True)
    message = await testbed.next_message()
    assert message.is_snapshot
    assert [member.model_dump() for member in message.members] == [
        {"name": "a", "status": "alive", "address": "10.0.0.1:7946", "tags": {}},
        {"name": "b", "status": "alive", "address": "10.0.0.2:7946", "tags": {"free": "1"}},
    ]


async def test_change_is_published_immediately_with_only_changed_member(testbed):
    testbed.emit_change(A, B, full=True)
    await testbed.next_message()
    testbed.emit_change(B_FAILED)
    message = await testbed.next_message()
    assert not message.is_snapshot
    assert names(message) == {"b": "failed"}


async def test_unchanged_member_is_not_published(testbed):
    testbed.emit_change(A, B, full=True)
    await testbed.next_message()
    testbed.emit_change(A)
    testbed.emit_change(B_FAILED)
    assert names(await testbed.next_message()) == {"b": "failed"}


async def test_snapshot_is_published_even_if_nothing_changed(testbed):
    testbed.emit_change(A, full=True)
    first = await testbed.next_message()
    testbed.emit_change(A, full=True)
    assert await testbed.next_message() == first


async def test_heartbeat_request_is_answered_with_snapshot(testbed):
    testbed.emit_change(A, B, full=True)
    await testbed.next_message()
    testbed.emit_change(B_FAILED)
    await testbed.next_message()
    await testbed.call()
    message = await testbed.next_message()
    assert message.is_snapshot
    assert names(message) == {"a": "alive", "b": "failed"}


async def test_publishing_without_subscribers_is_not_an_error(testbed):
    testbed.emit_change(A, full=True)
    (delivery,) = await testbed.subscription.receive(1)
    assert (delivery.exchange, delivery.routing_key) == (CONTROL_EXCHANGE, "member")
    await testbed.subscription.close()
    # There is no subscriber now. The message must be dropped without being returned or raising an error.
    testbed.emit_change(A, full=True)
    testbed.subscription = await testbed.broker.subscribe([get_control_queue("scheduler-2", "member")], prefetch=10)
    testbed.emit_change(B_FAILED)
    while names(await testbed.next_message()).get("b") != "failed":
        pass


async def test_membership_outage_is_logged_once_and_retried():
    with capture_logs() as logs:
        async with GossipTestbed().running() as world:
            for _ in range(4):
                world.gossip.script.put_nowait(MembershipUnavailableError("the agent cannot be reached"))
            world.emit_change(A, full=True)
            assert names(await world.next_message()) == {"a": "alive"}
            assert world.gossip.begun == 5
    about = [line for line in logs if line.get("component") == "gossip"]
    assert [line["log_level"] for line in about] == ["warning", "info"]
    assert about[0]["reason"] == "the agent cannot be reached"


async def test_heartbeat_request_during_membership_outage_gets_no_stale_snapshot(testbed):
    testbed.emit_change(A, B, full=True)
    await testbed.next_message()
    testbed.gossip.script.put_nowait(MembershipUnavailableError("gone"))
    await wait_until(lambda: testbed.gossip.begun >= 2)
    await testbed.call()
    (calls,) = testbed.broker.node.route(CONTROL_EXCHANGE, "heartbeat-request")
    await wait_until(lambda: not len(calls))
    testbed.emit_change(A, full=True)
    assert names(await testbed.next_message()) == {"a": "alive"}


async def test_changes_during_membership_outage_are_logged(testbed):
    testbed.emit_change(A, B, full=True)
    await testbed.next_message()
    with capture_logs() as logs:
        testbed.gossip.script.put_nowait(MembershipUnavailableError("gone"))
        testbed.emit_change(A, B_FAILED, full=True)
        await testbed.next_message()
    assert [(line["member"], line["change"]) for line in logs if "change" in line] == [("b", "failed")]


async def test_broker_outage_is_logged_once_and_followed_by_snapshot():
    with capture_logs() as logs:
        async with GossipTestbed().running() as world:
            world.emit_change(A, B, full=True)
            await world.next_message()
            world.broker.refuse_publishing = 3
            world.emit_change(B_FAILED)
            message = await world.next_message()
            assert message.is_snapshot
            assert names(message) == {"a": "alive", "b": "failed"}
            world.emit_change(B)
            await world.next_message()  # By now, the broker's recovery has been logged.
    about = [line for line in logs if line.get("component") == "broker"]
    assert [line["log_level"] for line in about] == ["warning", "info"]


async def test_broker_outage_lasts_through_membership_outage_until_publishing_succeeds():
    with capture_logs() as logs:

        def list_broker_levels() -> list[str]:
            return [line["log_level"] for line in logs if line.get("component") == "broker"]

        async with GossipTestbed().running() as world:
            world.emit_change(A, B, full=True)
            await world.next_message()
            world.broker.refuse_publishing = 1_000_000
            world.emit_change(B_FAILED)
            await world.broker.refused.acquire()
            world.gossip.script.put_nowait(MembershipUnavailableError("gone"))
            await wait_until(lambda: world.gossip.begun >= 2)
            assert list_broker_levels() == ["warning"]
            world.broker.refuse_publishing = 0
            world.gossip.script.put_nowait(MembershipUnavailableError("still gone"))
            await wait_until(lambda: list_broker_levels() == ["warning", "info"])


def test_component_is_available_once_main_caller_has_succeeded_and_none_is_failing():
    listener = RecordingListener()
    tracker = OutageTracker("broker", listener, main_caller="publishing")
    tracker.record_success("listening")
    assert listener.received == []
    tracker.record_failure("publishing", BrokerUnavailableError("x"))
    tracker.record_failure("listening", BrokerUnavailableError("x"))
    tracker.record_success("publishing")
    assert listener.received == ["away", "away"]
    tracker.record_success("listening")
    assert listener.received == ["away", "away", "back"]


async def test_broker_unavailable_at_startup_is_retried():
    world = GossipTestbed()
    world.broker.refuse_subscribing = 3
    async with world.running():
        for _ in range(3):
            await world.broker.refused.acquire()
        world.emit_change(A, full=True)
        await world.next_message()
        await wait_until(lambda: world.broker.node.route(CONTROL_EXCHANGE, "heartbeat-request"))
        await world.call()
        assert (await world.next_message()).is_snapshot


async def test_changes_are_coalesced_while_broker_is_slow():
    publisher = MembershipUpdateBuffer()
    publisher.apply_change(MembershipChange([A, B], is_snapshot=True))
    assert await publisher.wait_for_update() == MembershipChange((A, B), is_snapshot=True)
    publisher.apply_change(MembershipChange([B_FAILED], is_snapshot=False))
    publisher.apply_change(MembershipChange([A], is_snapshot=False))
    publisher.apply_change(MembershipChange([B], is_snapshot=False))
    assert await publisher.wait_for_update() == MembershipChange((B,), is_snapshot=False)


async def test_stale_snapshot_is_not_published():
    publisher = MembershipUpdateBuffer()
    publisher.apply_change(MembershipChange([A], is_snapshot=True))
    publisher.mark_stale()
    publisher.request_snapshot()
    assert await publisher.wait_for_update() == MembershipChange((), is_snapshot=False)
    publisher.apply_change(MembershipChange([A, B], is_snapshot=True))
    assert await publisher.wait_for_update() == MembershipChange((A, B), is_snapshot=True)


def test_oversized_snapshot_is_split_into_partial_updates():
    members = [GossipMember(f"m{n}", MemberStatus.ALIVE, "", {"note": "x" * 480}) for n in range(3000)]
    bodies = list(encode_update(MembershipChange(members, is_snapshot=True)))
    read = [decode(MembershipUpdate.KIND, body, MembershipUpdate) for body in bodies]
    assert len(bodies) > 1
    assert max(map(len, bodies)) <= MAX_BODY_BYTES
    assert not any(message.is_snapshot for message in read)
    assert [seen.name for message in read for seen in message.members] == [m.name for m in members]

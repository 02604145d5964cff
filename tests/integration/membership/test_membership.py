"""Joins, failures, tag changes and leaves reach the scheduler from real Serf agents within their time limits."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import pytest

from tests.support.servers.serf import SerfAgent
from warrener.api.admin import WorkerView
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import get_control_queue
from warrener.membership.factory import open_membership
from warrener.membership.tags import WorkerGossipTag
from warrener.messages.base import decode
from warrener.messages.control import MembershipUpdate
from warrener.messages.heartbeats import Heartbeat
from warrener.model.ids import WorkerName
from warrener.model.task_kinds import TaskKind
from warrener.worker.host.tag_publisher import GossipTagPublisher
from warrener_services.gateway.state.cluster_status import GossipMemberRegistry
from warrener_services.gossip.membership_publisher import MembershipPublisher
from warrener_services.scheduler.state.workers.registry import WorkerRegistry

pytestmark = [pytest.mark.serf, pytest.mark.slow]

FAILURE_KNOWN_WITHIN_S = 15.0
BACK_WITHIN_S = 60.0
UPDATE_TIMEOUT_S = 8.0


class Listener:
    """Consumes the updates that the gossip service publishes, as a scheduler and a gateway do."""

    def __init__(self, broker: MemoryBroker) -> None:
        self.registry, self.members = WorkerRegistry(), GossipMemberRegistry()
        self._broker = broker
        self._changed = asyncio.Condition()

    def record_heartbeat(self, member: str) -> None:
        """Record a heartbeat from a worker on this member's host."""
        heartbeat = Heartbeat(
            worker="job-a",
            instance_id="b1",
            seq=1,
            task_kind=TaskKind.JOB,
            site="local",
            host="h",
            member=member,
            slots=4,
            free=4,
        )
        self.registry.record_heartbeat(heartbeat, datetime.now(UTC))
        self.worker = WorkerView(
            name=heartbeat.worker,
            instance_id=heartbeat.instance_id,
            kind=heartbeat.task_kind,
            site=heartbeat.site,
            host=heartbeat.host,
            member=member,
            slots=heartbeat.slots,
            free=heartbeat.free,
            last_heartbeat_at=datetime.now(UTC),
        )

    async def listen(self) -> None:
        listener = await self._broker.subscribe([get_control_queue("scheduler-1", "member")], prefetch=100)
        while True:
            deliveries = await listener.receive(100)
            async with self._changed:
                for delivery in deliveries:
                    message = decode(delivery.kind, delivery.body, MembershipUpdate)
                    self.registry.record_members(message, datetime.now(UTC))
                    self.members.record_update(message, datetime.now(UTC))
                self._changed.notify_all()
            await listener.ack(deliveries)

    async def until(self, condition: Callable[[], object], *, within_s: float) -> float:
        """Wait until the condition holds, and return the elapsed seconds."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        async with asyncio.timeout(within_s), self._changed:
            await self._changed.wait_for(condition)
        return loop.time() - began_s

    def status(self, member: str) -> str | None:
        return next((item.status for item in self.members.list(datetime.now(UTC)) if item.name == member), None)


@asynccontextmanager
async def listener_at(url: str) -> AsyncIterator[Listener]:
    membership, broker = open_membership(url), MemoryBroker()
    listener = Listener(broker)
    service = MembershipPublisher(
        membership=membership, broker=broker, process_id="gossip-1", rng=Random(1), initial_backoff_s=0.05
    )
    tasks = [asyncio.create_task(listener.listen()), asyncio.create_task(service.run())]
    try:
        yield listener
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await broker.close()
        await membership.close()


async def test_joins_failures_tags_and_leaves_reach_scheduler_in_time(
    tmp_path: Path, record_property: Callable[[str, object], None]
) -> None:
    async with AsyncExitStack() as stack:
        agents = [SerfAgent(tmp_path, name) for name in ("hare", "doe", "buck")]
        for number, agent in enumerate(agents):
            if number:
                agent._extra_config["start_join"] = [agents[0].address]
            stack.push_async_callback(asyncio.to_thread, agent.stop)
        await asyncio.to_thread(agents[0].start)
        listener = await stack.enter_async_context(listener_at(agents[0].rpc_url))
        for agent in agents[1:]:
            await asyncio.to_thread(agent.start)
        took = {"join": await listener.until(lambda: listener.status("doe") == "alive", within_s=UPDATE_TIMEOUT_S)}
        listener.record_heartbeat("doe")

        beside = open_membership(agents[1].rpc_url)
        tag = [WorkerGossipTag(TaskKind.JOB, 4, "local")]
        tag_publisher = asyncio.create_task(
            GossipTagPublisher(beside, WorkerName("job-a"), lambda: tag[0], float).run()
        )

        def slots() -> int | None:
            worker = listener.members.add_gossip_status(listener.worker)
            return None if worker.tag is None else worker.tag.slots

        await listener.until(lambda: slots() == 4, within_s=UPDATE_TIMEOUT_S)
        tag[0] = WorkerGossipTag(TaskKind.JOB, 1, "local")
        took["tag"] = await listener.until(lambda: slots() == 1, within_s=UPDATE_TIMEOUT_S + 10)
        tag_publisher.cancel()
        await asyncio.wait([tag_publisher])
        await beside.close()

        agents[1].kill()
        took["failed"] = await listener.until(
            lambda: listener.registry.list_lost() == {"job-a"}, within_s=FAILURE_KNOWN_WITHIN_S
        )
        assert listener.registry.list_available("job", datetime.now(UTC)) == []
        listener.record_heartbeat("doe")  # A heartbeat proves that the worker is alive, whatever gossip reports.
        assert listener.registry.list_lost() == set()
        assert listener.status("doe") == "failed"

        await asyncio.to_thread(agents[1].start)
        took["back"] = await listener.until(lambda: listener.status("doe") == "alive", within_s=BACK_WITHIN_S)

        listener.record_heartbeat("buck")
        await asyncio.to_thread(agents[2].stop)
        took["left"] = await listener.until(lambda: listener.status("buck") == "left", within_s=UPDATE_TIMEOUT_S)
        assert listener.registry.list_lost() == set(), "who leaves as planned has not failed"
        for what, seconds in took.items():
            record_property(what, round(seconds, 1))


async def test_frozen_host_is_marked_failed_and_recovers_when_resumed(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        first = SerfAgent(tmp_path, "hare")
        stack.push_async_callback(asyncio.to_thread, first.stop)
        await asyncio.to_thread(first.start)
        listener = await stack.enter_async_context(listener_at(first.rpc_url))
        second = SerfAgent(tmp_path, "doe", join=first.address)
        stack.push_async_callback(asyncio.to_thread, second.stop)
        await asyncio.to_thread(second.start)
        await listener.until(lambda: listener.status("doe") == "alive", within_s=UPDATE_TIMEOUT_S)
        listener.record_heartbeat("doe")
        second.pause()
        await listener.until(lambda: listener.registry.list_lost() == {"job-a"}, within_s=FAILURE_KNOWN_WITHIN_S)
        second.unpause()
        await listener.until(lambda: listener.status("doe") == "alive", within_s=BACK_WITHIN_S)
        assert listener.registry.list_lost() == set()

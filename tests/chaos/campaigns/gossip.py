"""The `gossip` campaign: Serf agents freeze, die or are partitioned, and membership updates are forged.

None of this may cause a live attempt to be requeued.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import aio_pika
from aio_pika.abc import AbstractIncomingMessage

from tests.chaos.campaign import Campaign
from tests.support.servers.virtual_hosts import VirtualHost
from warrener.broker.topology import CONTROL_EXCHANGE
from warrener.core.errors import MembershipUnavailableError
from warrener.membership.serf.rpc.client import SerfClient
from warrener.messages.base import decode, encode
from warrener.messages.control import GossipMemberInfo, MembershipUpdate

_STATUS_TIMEOUT_S = 30.0


@dataclass(slots=True)
class _MembershipObserver:
    """Follows the membership updates on the broker, and counts each member's failures. It ignores forged updates."""

    exchange: aio_pika.abc.AbstractExchange
    status: dict[str, str] = field(default_factory=dict)
    failure_counts: dict[str, int] = field(default_factory=dict)

    def handle_message(self, message: AbstractIncomingMessage) -> None:
        if message.type != MembershipUpdate.KIND or message.message_id == "false-report":
            return
        for member in decode(MembershipUpdate.KIND, message.body, MembershipUpdate).members:
            if member.status in ("failed", "left") and self.status.get(member.name) == "alive":
                self.failure_counts[member.name] = self.failure_counts.get(member.name, 0) + 1
            self.status[member.name] = member.status

    async def publish_forged(self, body: MembershipUpdate) -> None:
        message = aio_pika.Message(encode(body), type=MembershipUpdate.KIND, message_id="false-report")
        await self.exchange.publish(message, "member", mandatory=False)


async def inject_gossip_faults(campaign: Campaign) -> None:
    """Make members appear to fail and recover in every possible way. Each flap of one member counts as a trial."""
    faults: list[Callable[[Campaign, _MembershipObserver, list[VirtualHost]], Awaitable[None]]] = [
        _split,
        _freeze,
        _kill,
        _force,
        _lie,
    ]
    left, number = campaign.get_trial_count(200, 6), 0
    async with _observe_membership(campaign) as observer:
        while left > 0:
            fault = faults[number % len(faults)]
            number += 1
            name = fault.__name__.strip("_")
            hosts = campaign.rng.sample(campaign.installation.worker_hosts, min(left, _get_max_hosts(campaign, name)))
            before = sum(observer.failure_counts.values())
            trial = campaign.begin_trial(name, ", ".join(host.name for host in hosts))
            unreachable = asyncio.create_task(_track_max_unreachable(campaign))
            await fault(campaign, observer, hosts)
            unreachable.cancel()
            flaps = len(hosts) if name == "lie" else sum(observer.failure_counts.values()) - before
            left -= max(flaps, 1)
            campaign.record_metric(f"{name}: members reported as failed", flaps, target=name)
            campaign.end_trial(name, name, trial, trials=flaps)
            await asyncio.sleep(campaign.rng.uniform(1, 2))


def _get_max_hosts(campaign: Campaign, fault: str) -> int:
    """Return how many hosts a fault may affect. If a majority of agents is down, the rest cannot agree on that."""
    worker_hosts = len(campaign.installation.worker_hosts)
    return max(1, worker_hosts // 2) if fault in ("freeze", "kill", "split") else worker_hosts


async def _split(campaign: Campaign, observer: _MembershipObserver, hosts: list[VirtualHost]) -> None:
    """Partition the agents from all other agents, without affecting the workers' connections to the broker."""
    for host in hosts:
        await asyncio.to_thread(host.block_port, campaign.installation.agents[host.name].port)
    await _wait_for_status(campaign, observer, hosts, "failed")
    for host in hosts:
        await asyncio.to_thread(host.heal)
    await _wait_for_status(campaign, observer, hosts, "alive")


async def _freeze(campaign: Campaign, observer: _MembershipObserver, hosts: list[VirtualHost]) -> None:
    for host in hosts:
        campaign.installation.agents[host.name].pause()
    await _wait_for_status(campaign, observer, hosts, "failed")
    for host in hosts:
        campaign.installation.agents[host.name].unpause()
    await _wait_for_status(campaign, observer, hosts, "alive")


async def _kill(campaign: Campaign, observer: _MembershipObserver, hosts: list[VirtualHost]) -> None:
    for host in hosts:
        await asyncio.to_thread(campaign.installation.agents[host.name].kill)
    await _wait_for_status(campaign, observer, hosts, "failed")
    for host in hosts:
        await asyncio.to_thread(campaign.installation.agents[host.name].start)
    await _wait_for_status(campaign, observer, hosts, "alive")


async def _force(campaign: Campaign, observer: _MembershipObserver, hosts: list[VirtualHost]) -> None:
    """Make one agent force the members to leave. They are alive, so they refute it."""
    agent = campaign.installation.agents[campaign.installation.scheduler_hosts[0].name]
    for host in hosts:
        try:
            async with asyncio.timeout(5):
                async with await SerfClient.connect(
                    agent.location.address, agent.rpc_port, auth_key=agent.rpc_auth
                ) as serf:
                    await serf.request("force-leave", {"Node": host.name})
        except (MembershipUnavailableError, TimeoutError, OSError):
            continue
    await asyncio.sleep(1)
    await _wait_for_status(campaign, observer, hosts, "alive")


async def _lie(campaign: Campaign, observer: _MembershipObserver, hosts: list[VirtualHost]) -> None:
    """Repeatedly publish forged updates that report the members as failed, as a compromised host could."""
    for _ in range(5):
        await observer.publish_forged(
            MembershipUpdate(members=[GossipMemberInfo(name=host.name, status="failed") for host in hosts])
        )
        await asyncio.sleep(campaign.rng.uniform(0.2, 1))
    await observer.publish_forged(MembershipUpdate(members=[], is_snapshot=True))


async def _wait_for_status(
    campaign: Campaign, observer: _MembershipObserver, hosts: list[VirtualHost], status: str
) -> None:
    async def seen() -> bool:
        return all((observer.status.get(host.name) == "alive") is (status == "alive") for host in hosts)

    await campaign.time_until(seen, within_s=_STATUS_TIMEOUT_S)


async def _track_max_unreachable(campaign: Campaign) -> None:
    """Record the peak number of unreachable tasks when cancelled, to show that the fault had an effect."""
    maximum = 0
    try:
        while True:
            maximum = max(
                maximum, await campaign.inspector.count("SELECT count(*) FROM tasks WHERE state = 'unreachable'") or 0
            )
            await asyncio.sleep(0.3)
    finally:
        campaign.record_metric("tasks marked unreachable", maximum, target="gossip")


@asynccontextmanager
async def _observe_membership(campaign: Campaign) -> AsyncIterator[_MembershipObserver]:
    connection = await aio_pika.connect(campaign.installation.rabbitmq.url)
    async with connection:
        channel = await connection.channel(on_return_raises=False)
        observer = _MembershipObserver(await channel.get_exchange(CONTROL_EXCHANGE, ensure=False))
        queue = await channel.declare_queue("chaos-membership", exclusive=True)
        await queue.bind(CONTROL_EXCHANGE, "member")

        async def on_message(message: AbstractIncomingMessage) -> None:
            observer.handle_message(message)

        await queue.consume(on_message, no_ack=True)
        worker_hosts = campaign.installation.worker_hosts

        async def all_known() -> bool:
            return all(observer.status.get(host.name) == "alive" for host in worker_hosts)

        if await campaign.time_until(all_known, within_s=120) is None:
            campaign.record_violation("gossip did not report every host as alive before the first fault")
        yield observer

"""The `partitions` and `loss` campaigns: services are cut off from the broker, or lose some of their packets."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

from scripts.orchestrator.history.log import HistoryEntry, now_s
from tests.chaos.campaign import Campaign
from tests.support.servers.virtual_hosts import VirtualHost
from warrener.model.ids import get_run_shard

DETECTION_GOAL_S = 20.0
RECOVERY_GOAL_S = 10.0
_BROKER_UNAVAILABLE_LOG = '"broker unreachable'


async def inject_partitions(campaign: Campaign) -> None:
    """Cut most worker hosts and one scheduler host off from the broker simultaneously, for a long or a short time."""
    installation = campaign.installation
    left, number = campaign.get_trial_count(100, 5), 0
    while left > 0:
        number += 1
        worker_hosts = campaign.rng.sample(
            installation.worker_hosts, max(1, min(len(installation.worker_hosts) * 4 // 5, (left + 1) // 2))
        )
        hosts = [*worker_hosts, installation.scheduler_hosts[-1]]
        names = [name for host in hosts for name in installation.list_services_on(host)]
        left -= len(names)
        short = number % 3 == 0
        downtime_s = campaign.rng.uniform(2, 12) if short else campaign.rng.uniform(20, 24)
        await _partition_hosts(campaign, hosts, names, downtime_s, noticed=not short)
        await asyncio.sleep(campaign.rng.uniform(1, 2))


async def _partition_hosts(
    campaign: Campaign, hosts: list[VirtualHost], names: list[str], downtime_s: float, *, noticed: bool
) -> None:
    installation, servers = campaign.installation, campaign.installation.servers
    recovery_checks = {name: await _make_recovery_check(campaign, name) for name in names}
    logs = {name: _get_size(installation.directory / f"{name}.log") for name in names}
    trials = {name: campaign.begin_trial("partition", name) for name in names}
    cut_s = now_s()
    for host in hosts:
        await asyncio.to_thread(host.block, servers.address, installation.rabbitmq.port)
    seen: dict[str, float] = {}
    while now_s() - cut_s < downtime_s:
        for name in names:
            if name not in seen and _BROKER_UNAVAILABLE_LOG in _read_from(
                installation.directory / f"{name}.log", logs[name]
            ):
                seen[name] = now_s() - cut_s
        await asyncio.sleep(0.2)
    for host in hosts:
        await asyncio.to_thread(host.heal)
    healed_s = now_s()
    took = await asyncio.gather(*(campaign.wait_for_start(recovery_checks[name], healed_s) for name in names))
    for name, took_s in zip(names, took, strict=True):
        if noticed and name not in seen:
            campaign.count("partitions that healed unnoticed")
        elif noticed:
            campaign.record_metric("partition detected, s", seen[name], target=name, goal=DETECTION_GOAL_S)
        campaign.record_metric("partition healed to new work, s", took_s, target=name, goal=RECOVERY_GOAL_S)
        campaign.end_trial("partition", name, trials[name])


async def _make_recovery_check(campaign: Campaign, name: str) -> Callable[[HistoryEntry], bool]:
    kind, _, host = name.partition("-")
    if kind == "scheduler":
        rows = await campaign.inspector.fetch_rows("SELECT shard FROM shards WHERE leader = $1", name) or []
        shards = {row["shard"] for row in rows}
        return lambda line: not shards or get_run_shard(line["run"]) in shards
    return lambda line: bool(line["kind"] == kind and line["host"] == host)


def _get_size(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0


def _read_from(path: Path, offset: int) -> str:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read().decode(errors="replace")


async def inject_packet_loss(campaign: Campaign) -> None:
    """Make half of the hosts, sometimes including the server host, drop a fraction of their incoming packets."""
    installation = campaign.installation
    left = campaign.get_trial_count(60, 4)
    everybody = [*installation.worker_hosts, *installation.scheduler_hosts, installation.servers]
    while left > 0:
        hosts = campaign.rng.sample(everybody, min(left, len(everybody) // 2))
        left -= len(hosts)
        shares = {host: campaign.rng.choice((0.02, 0.1, 0.25)) for host in hosts}
        trials = {host: campaign.begin_trial("loss", host.name, share=share) for host, share in shares.items()}
        for host, share in shares.items():
            await asyncio.to_thread(host.drop_packets, share)
        lossy_s = now_s()
        took_s = await campaign.wait_for_new_work(lossy_s)
        campaign.record_metric("new work during packet loss, s", took_s, target="all hosts")
        await asyncio.sleep(campaign.rng.uniform(5, 10))
        for host in hosts:
            await asyncio.to_thread(host.heal)
            campaign.end_trial("loss", host.name, trials[host])

"""The `kills` campaign: random services are killed with SIGKILL under load, several at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from scripts.orchestrator.history.log import HistoryEntry, now_s
from scripts.orchestrator.history.recorder import GIVE_UP_S
from tests.chaos.campaign import Campaign
from tests.support.spool import tear_journal
from warrener.model.ids import get_run_shard

RECOVERY_GOAL_S = 5.0
_OFFERED_PER_S = 4.0
KILLS_PER_WAVE = 4
"""The number of services that are killed at about the same time."""


async def inject_kills(campaign: Campaign) -> None:
    """Kill services in waves. A wave ends when each of its services has started new work."""
    names = campaign.installation.services
    left = campaign.get_trial_count(500, 12)
    while left > 0:
        await asyncio.sleep(campaign.rng.uniform(0.1, 0.8))
        wave = campaign.rng.sample(names, min(left, KILLS_PER_WAVE, len(names)))
        left -= len(wave)
        async with asyncio.TaskGroup() as tasks:
            for name in wave:
                late_s, downtime_s = campaign.rng.uniform(0, 0.3), campaign.rng.uniform(0, 1)
                tasks.create_task(
                    kill_and_restart(campaign, name, delay_s=late_s, downtime_s=downtime_s, goal_s=RECOVERY_GOAL_S)
                )


async def kill_and_restart(
    campaign: Campaign, name: str, *, delay_s: float, downtime_s: float, goal_s: float | None
) -> None:
    """Kill one service, restart it, and measure how long it takes to do new work.

    Pass `goal_s=None` if other faults happen concurrently. The broker alone may then be down for half a minute.
    """
    installation = campaign.installation
    await asyncio.sleep(delay_s)
    is_recovered = await _make_recovery_check(campaign, name)
    trial = campaign.begin_trial("kill", name)
    await asyncio.to_thread(installation.kill, name)
    _tear_journal(campaign, name)
    await asyncio.sleep(downtime_s)
    restarted_s = now_s()
    await asyncio.to_thread(installation.restart, name)
    if name.startswith("job-"):
        campaign.history.append("restarted", target=name, host=name.partition("-")[2])
    took_s = await _time_recovery(campaign, name, is_recovered, restarted_s)
    campaign.record_metric("restart to new work, s", took_s, target=name, goal=goal_s)
    campaign.end_trial("kill", name, trial)


def _tear_journal(campaign: Campaign, name: str) -> None:
    """Leave a torn last record if the killed service is a worker. A real kill hardly ever interrupts an append."""
    for directory in campaign.installation.directory.glob(f"hosts/*/site/spool/{name}"):
        with suppress(OSError):  # Another fault may have filled the disk.
            tear_journal(directory, campaign.rng)


async def _time_recovery(
    campaign: Campaign, name: str, is_recovered: Callable[[HistoryEntry], bool], restarted_s: float
) -> float | None:
    """Return the seconds from a service's restart to its first new work.

    A worker is offered extra tasks. Which worker gets the next task of the normal load is random, and unrelated to the
    restart.
    """
    kind = name.partition("-")[0]
    if kind in ("job", "call"):
        async with campaign.traffic.submit_in_background(campaign.load.generate_uniform(kind), rate=_OFFERED_PER_S):
            return await campaign.wait_for_start(is_recovered, restarted_s)
    if kind == "scheduler":
        return await campaign.wait_for_start(is_recovered, restarted_s)

    async def accepts() -> bool:
        return campaign.traffic.gateway_accepted_s > restarted_s

    return await campaign.time_until(accepts, within_s=GIVE_UP_S)


async def _make_recovery_check(campaign: Campaign, name: str) -> Callable[[HistoryEntry], bool]:
    """Return a predicate that is true for a start entry which proves that the service has recovered."""
    kind, _, host = name.partition("-")
    killed_s, traffic = now_s(), campaign.traffic

    def is_new(line: HistoryEntry) -> bool:
        return traffic.get_submitted_s(line["run"]) >= killed_s

    if kind == "scheduler":
        rows = await campaign.inspector.fetch_rows("SELECT shard FROM shards WHERE leader = $1", name) or []
        shards = {row["shard"] for row in rows}
        return lambda line: is_new(line) and (not shards or get_run_shard(line["run"]) in shards)
    return lambda line: bool(line["kind"] == kind and line["host"] == host)

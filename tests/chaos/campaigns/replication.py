"""The `quorum` and `standby` campaigns: a replicated broker or database loses its leader under load.

`--trials` is the minimum number of runs. The load continues until every fault has been injected and repaired. Services
use the default timeouts and are never restarted. All times are measured from the fault, not from its repair.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise

from scripts.orchestrator.history.log import now_s
from tests.chaos.campaign import Campaign
from tests.support.waiting import wait_until

PAUSE_GOAL_S = 30.0
_GIVE_UP_S = 120.0
_RUNS_BETWEEN_FAULTS = 20
_PROMOTION_DELAY_S = 5.0
"""The time that a failover manager would need to notice the failure."""
_ISOLATION_S = 17.0
"""Longer than the timeout of a scheduler's write, so that it cancels and retries a commit that the standby lacks."""


async def inject_broker_node_failures(campaign: Campaign) -> None:
    """Kill the node that leads the queue of jobs, and later freeze the next leader, which closes no connection."""
    cluster = campaign.installation.rabbitmq_cluster
    assert cluster is not None
    async with _keep_loaded(campaign):
        for fault in ("kill", "freeze"):
            await _wait_for_runs(campaign, len(campaign.traffic.sent) + _RUNS_BETWEEN_FAULTS)
            leader = await asyncio.to_thread(cluster.find_leader, "dispatches.job")
            trial = campaign.begin_trial(fault, leader.name)
            await asyncio.to_thread(leader.kill if fault == "kill" else leader.pause)
            # Killing a frozen node closes its connections, which must not be what lets the services recover in time.
            downtime = asyncio.sleep(PAUSE_GOAL_S + 5 if fault == "freeze" else 0)
            await asyncio.gather(_measure_recovery(campaign, fault, now_s()), downtime)
            await asyncio.to_thread(leader.kill)
            await asyncio.to_thread(leader.start)
            campaign.end_trial(fault, leader.name, trial)


async def inject_primary_failures(campaign: Campaign) -> None:
    """Fail the primary in four ways. Each time, promote the standby and then rebuild the old primary as its standby."""
    installation = campaign.installation
    pair = installation.postgresql_pair
    assert pair is not None
    async with _keep_loaded(campaign):
        for fault in ("kill", "freeze", "cut", "isolate"):
            await _wait_for_runs(campaign, len(campaign.traffic.sent) + _RUNS_BETWEEN_FAULTS)
            host = next(host for host in installation.hosts if host.location == pair.primary.location)
            trial = campaign.begin_trial(fault, host.name)
            if fault == "isolate":  # The services can still reach the old primary, even after the promotion.
                await asyncio.to_thread(host.block, pair.standby.location.address)
            else:
                await asyncio.to_thread({"kill": pair.primary.kill, "freeze": host.freeze, "cut": host.cut}[fault])
            failed_s = now_s()
            await asyncio.sleep(_ISOLATION_S if fault == "isolate" else _PROMOTION_DELAY_S)
            await asyncio.to_thread(pair.promote)
            campaign.record_metric(f"{fault}: standby promoted, s", now_s() - failed_s, target=host.name)
            await campaign.inspector.switch_to(pair.primary.url)
            await _measure_recovery(campaign, fault, failed_s)
            await asyncio.to_thread(pair.standby.kill)
            await asyncio.to_thread(host.heal)
            await asyncio.to_thread(pair.rebuild_standby)
            campaign.end_trial(fault, host.name, trial)


@asynccontextmanager
async def _keep_loaded(campaign: Campaign) -> AsyncIterator[None]:
    """Submit runs while the context is open and until there are enough. Then check that no service has exited."""
    async with campaign.traffic.submit_in_background(campaign.load.generate_mixed(), rate=1):
        await campaign.warm_up()
    loaded_s = now_s()
    rate = 2 if campaign.options.short else 8
    async with campaign.traffic.submit_in_background(campaign.load.generate_mixed(), rate=rate):
        yield
        await _wait_for_runs(campaign, campaign.get_trial_count(1_000, 50))
        stopped_s = now_s()
    campaign.history.poll()
    for kind in ("job", "call"):
        starts_s = [line["at"] for line in campaign.history.list_starts_since(loaded_s) if line["kind"] == kind]
        pause_s = max(later - earlier for earlier, later in pairwise(sorted([loaded_s, *starts_s, stopped_s])))
        campaign.record_metric("longest time without a start, s", pause_s, target=kind, goal=PAUSE_GOAL_S)
    for name, process in campaign.installation.processes.items():
        if not process.running:
            campaign.record_violation(f"{name} exited with {process.returncode}")


async def _wait_for_runs(campaign: Campaign, count: int) -> None:
    await wait_until(lambda: len(campaign.traffic.sent) >= count, timeout_s=_GIVE_UP_S + count, interval_s=0.2)


async def _measure_recovery(campaign: Campaign, fault: str, failed_s: float) -> None:
    """Record when runs that were submitted after the fault start, and when the earlier ones have all finished."""
    traffic, earlier = campaign.traffic, list(campaign.traffic.sent)

    async def measure_new_work(kind: str) -> None:
        took_s = await campaign.wait_for_start(
            lambda line: line["kind"] == kind and traffic.get_submitted_s(line["run"]) > failed_s,
            failed_s,
            within_s=_GIVE_UP_S,
        )
        campaign.record_metric(f"{fault}: new work started, s", took_s, target=kind, goal=PAUSE_GOAL_S)

    async def have_finished() -> bool:
        await asyncio.sleep(0.2)
        unfinished = "SELECT count(*) FROM runs WHERE finished_at IS NULL AND id = ANY($1::text[])"
        return await campaign.inspector.count(unfinished, earlier) == 0

    async def measure_earlier_runs() -> None:
        waited_s = await campaign.time_until(have_finished, within_s=_GIVE_UP_S)
        took_s = None if waited_s is None else now_s() - failed_s
        campaign.record_metric(f"{fault}: earlier runs finished, s", took_s, target=f"{len(earlier)} runs")

    await asyncio.gather(measure_new_work("job"), measure_new_work("call"), measure_earlier_runs())
    for message in await campaign.inspector.find_inconsistencies():
        campaign.record_violation(f"after {fault}: {message}")

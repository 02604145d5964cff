"""`clock`: hosts whose clocks are wrong when their programs start, by an hour to two years, and step while these run.

Steady clocks stay true, as on a real host. On every second worker host no program is ever ended: whatever is taken from
such a host was taken because of a clock, and is wrong.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

from tests.chaos.campaign import Campaign
from tests.support.history.log import now_s
from tests.support.servers.virtual_hosts import Host

FAKETIME = next(iter(Path("/usr/lib").glob("*/faketime/libfaketime.so.1")), None)
_HOUR_S, _DAY_S = 3_600, 86_400
_WRONG_S = (-800 * _DAY_S, -_DAY_S, -_HOUR_S, _HOUR_S, _DAY_S, 800 * _DAY_S)
LEASE_S = 12
"""Longer than both schedulers are away when they start anew together. A shorter one ends whatever the clocks say."""
_STEPS_S = (*_WRONG_S, -LEASE_S - 1, LEASE_S + 1, 0, 0)
_TAKEN = """
SELECT run, name, attempt FROM tasks WHERE kind = 'job' AND name <> 'again' AND attempt > 1 AND run IN
  (SELECT id FROM runs WHERE owner = 'chaos')"""


def wrong_clocks(folder: Path, host: str) -> dict[str, str]:
    """Return what makes a program believe in its host's clock, which is wrong from the beginning and may step."""
    if FAKETIME is None:
        raise SystemExit("chaos clock needs libfaketime; as root: apt-get install faketime")
    if not _clock_of(folder, host).exists():
        _set(folder, host, Random(host).choice(_WRONG_S))
    return {
        "LD_PRELOAD": str(FAKETIME),
        "FAKETIME_TIMESTAMP_FILE": str(_clock_of(folder, host)),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }


async def clock(campaign: Campaign) -> None:
    """End all programs of some hosts, and start them under another wrong clock; let the clocks of others step."""
    deployment, rng = campaign.deployment, campaign.rng
    steady, restarted = deployment.meadows[::2], [*deployment.meadows[1::2], *deployment.heads]
    left = campaign.trials(40, 4)
    while left > 0:
        hosts = [*rng.sample(restarted, min(left, 2)), *rng.sample(steady, 1)][:left]
        left -= len(hosts)
        trials = {host: _begin(campaign, host, anew=host in restarted) for host in hosts}
        await asyncio.gather(*(_start_anew(campaign, host) for host in hosts if host in restarted))
        changed_s = now_s()
        took_s = await campaign.new_work(changed_s)
        campaign.figure("new work under other clocks, s", took_s, target="everybody")
        await asyncio.sleep(rng.uniform(3, 6))
        for host, trial in trials.items():
            campaign.over("clock", host.name, trial)
    await _judge(campaign, {host.name for host in steady})


def _begin(campaign: Campaign, host: Host, *, anew: bool) -> int:
    ahead_s = campaign.rng.choice(_WRONG_S if anew else _STEPS_S)
    trial = campaign.begins("clock", host.name, ahead_s=ahead_s, anew=anew)
    _set(campaign.deployment.folder, host.name, ahead_s)
    return trial


async def _start_anew(campaign: Campaign, host: Host) -> None:
    deployment = campaign.deployment
    names = deployment.programs_on(host)
    for name in names:
        await asyncio.to_thread(deployment.kill, name)
    await asyncio.sleep(campaign.rng.uniform(0, 1))
    for name in names:
        await asyncio.to_thread(deployment.again, name)


async def _judge(campaign: Campaign, steady: set[str]) -> None:
    """Find the attempts that were taken from hosts where nothing was ended."""
    campaign.history.look()
    where = {(line["run"], line["task"], line["attempt"]): line["host"] for line in campaign.history.starts}
    for row in await campaign.eye.rows(_TAKEN) or []:
        for attempt in range(1, row["attempt"]):
            host = where.get((row["run"], row["name"], attempt))
            if host in steady:
                campaign.wrong(f"{row['run']}/{row['name']}/{attempt} was taken from {host}, which lived", "doubled")


def _clock_of(folder: Path, host: str) -> Path:
    return folder / f"clock-{host}"


def _set(folder: Path, host: str, ahead_s: int) -> None:
    _clock_of(folder, host).write_text(f"{ahead_s:+d}\n")

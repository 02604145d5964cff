"""The `clock` campaign: services start with clocks that are off by an hour to two years, and clocks jump later.

Monotonic clocks stay correct, as on a real host. On every second worker host, no service is ever killed. If an attempt
on such a host is requeued, a wrong clock must have caused it, and that is a violation.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

from scripts.orchestrator.history.log import now_s
from tests.chaos.campaign import Campaign
from tests.support.servers.virtual_hosts import VirtualHost

FAKETIME = next(iter(Path("/usr/lib").glob("*/faketime/libfaketime.so.1")), None)
_HOUR_S, _DAY_S = 3_600, 86_400
_OFFSETS_S = (-800 * _DAY_S, -_DAY_S, -_HOUR_S, _HOUR_S, _DAY_S, 800 * _DAY_S)
LEASE_S = 12
"""This is longer than the downtime when both schedulers restart together. A shorter lease would expire regardless."""
_STEPS_S = (*_OFFSETS_S, -LEASE_S - 1, LEASE_S + 1, 0, 0)
_REQUEUED_QUERY = """
SELECT run, name, attempt FROM tasks WHERE kind = 'job' AND name <> 'again' AND attempt > 1 AND run IN
  (SELECT id FROM runs WHERE owner = 'chaos')"""


def get_faketime_env(directory: Path, host: str) -> dict[str, str]:
    """Return the libfaketime variables that give a process its host's clock, which starts out wrong and may jump."""
    if FAKETIME is None:
        raise SystemExit("The clock campaign needs libfaketime. Run as root: apt-get install faketime")
    if not _get_clock_file(directory, host).exists():
        _set_clock_offset(directory, host, Random(host).choice(_OFFSETS_S))
    return {
        "LD_PRELOAD": str(FAKETIME),
        "FAKETIME_TIMESTAMP_FILE": str(_get_clock_file(directory, host)),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }


async def inject_clock_skew(campaign: Campaign) -> None:
    """Restart all services of some hosts with a different clock offset, and make the clocks of other hosts jump."""
    installation, rng = campaign.installation, campaign.rng
    steady, restarted = (
        installation.worker_hosts[::2],
        [*installation.worker_hosts[1::2], *installation.scheduler_hosts],
    )
    left = campaign.get_trial_count(40, 4)
    while left > 0:
        hosts = [*rng.sample(restarted, min(left, 2)), *rng.sample(steady, 1)][:left]
        left -= len(hosts)
        trials = {host: _begin_trial(campaign, host, restart=host in restarted) for host in hosts}
        await asyncio.gather(*(_restart_services(campaign, host) for host in hosts if host in restarted))
        changed_s = now_s()
        took_s = await campaign.wait_for_new_work(changed_s)
        campaign.record_metric("clock change to new work, s", took_s, target="all hosts")
        await asyncio.sleep(rng.uniform(3, 6))
        for host, trial in trials.items():
            campaign.end_trial("clock", host.name, trial)
    await _check_no_requeues(campaign, {host.name for host in steady})


def _begin_trial(campaign: Campaign, host: VirtualHost, *, restart: bool) -> int:
    ahead_s = campaign.rng.choice(_OFFSETS_S if restart else _STEPS_S)
    trial = campaign.begin_trial("clock", host.name, ahead_s=ahead_s, restarted=restart)
    _set_clock_offset(campaign.installation.directory, host.name, ahead_s)
    return trial


async def _restart_services(campaign: Campaign, host: VirtualHost) -> None:
    installation = campaign.installation
    names = installation.list_processes_on(host)
    for name in names:
        await asyncio.to_thread(installation.kill, name)
    await asyncio.sleep(campaign.rng.uniform(0, 1))
    for name in names:
        await asyncio.to_thread(installation.restart, name)


async def _check_no_requeues(campaign: Campaign, steady: set[str]) -> None:
    """Record a violation for each attempt that was requeued from a host on which nothing was killed."""
    campaign.history.poll()
    where = {(line["run"], line["task"], line["attempt"]): line["host"] for line in campaign.history.starts}
    for row in await campaign.inspector.fetch_rows(_REQUEUED_QUERY) or []:
        for attempt in range(1, row["attempt"]):
            host = where.get((row["run"], row["name"], attempt))
            if host in steady:
                campaign.record_violation(
                    f"{row['run']}/{row['name']}/{attempt} was requeued although {host} was healthy", "duplicated"
                )


def _get_clock_file(directory: Path, host: str) -> Path:
    return directory / f"clock-{host}"


def _set_clock_offset(directory: Path, host: str, ahead_s: int) -> None:
    _get_clock_file(directory, host).write_text(f"{ahead_s:+d}\n")

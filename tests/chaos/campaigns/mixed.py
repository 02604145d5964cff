"""The `disk` campaign, which fills the disks of workers, and the `mixed` campaign, which combines all faults."""

from __future__ import annotations

import asyncio
import signal
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from scripts.orchestrator.history.log import now_s
from tests.chaos.campaign import Campaign
from tests.chaos.campaigns import server_failures
from tests.chaos.campaigns.service_kills import kill_and_restart
from tests.support.servers.virtual_hosts import VirtualHost
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import WorkerName

SMALL_DISK_BYTES = 4 * 1024 * 1024


# ── disk ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def inject_full_disks(campaign: Campaign) -> None:
    """Repeatedly fill the disks of two worker hosts completely, and then free the space."""
    hosts = campaign.installation.worker_hosts[:2]
    for _ in range(0, campaign.get_trial_count(20, 2), len(hosts)):
        trials = {host: campaign.begin_trial("disk full", host.name) for host in hosts}
        for host in hosts:
            await asyncio.to_thread(_fill_disk, campaign.installation.get_state_dir(host))
        await asyncio.sleep(campaign.rng.uniform(4, 8))
        for host in hosts:
            (campaign.installation.get_state_dir(host) / "fill").unlink()
        free_s = now_s()
        for host in hosts:
            took_s = await campaign.wait_for_new_work(free_s, kind="job", host=host.name)
            campaign.record_metric("space freed to new job, s", took_s, target=host.name)
            campaign.end_trial("disk full", host.name, trials[host])


def _fill_disk(directory: Path) -> None:
    with (directory / "fill").open("wb", buffering=0) as file:
        for size in (65_536, 4_096, 1):
            while True:
                try:
                    file.write(b"\0" * size)
                except OSError:
                    break


def mount_small_disks(directory: Path) -> None:
    """Give each of the first two worker hosts its own small disk. This is called before anything starts."""
    for number in (1, 2):
        state = directory / "hosts" / f"node-{number}"
        state.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={SMALL_DISK_BYTES}", "small", str(state)], check=True)


# ── mixed ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def inject_mixed_faults(campaign: Campaign) -> None:
    """Inject random faults, up to three at a time, for the configured number of minutes."""
    minutes = 0.5 if campaign.options.short else campaign.options.minutes
    ends_s, busy = now_s() + 60 * minutes, set[str]()
    async with asyncio.TaskGroup() as tasks:
        while now_s() < ends_s:
            await asyncio.sleep(campaign.rng.uniform(0.5, 3))
            name, target, inject = _choose_fault(campaign)
            if target not in busy and len(busy) < 3:
                busy.add(target)
                tasks.create_task(_run_fault(campaign, name, target, inject, busy))


FaultAction = Callable[[], Awaitable[object]]


async def _run_fault(campaign: Campaign, name: str, target: str, inject: FaultAction, busy: set[str]) -> None:
    if name == "kill":
        await inject()  # `kill_and_restart` records the trial itself.
    else:
        trial = campaign.begin_trial(name, target)
        await inject()
        campaign.end_trial(name, target, trial)
    busy.discard(target)


def _choose_fault(campaign: Campaign) -> tuple[str, str, FaultAction]:
    """Return the name of a random fault, its target, and the function that injects it."""
    installation, rng = campaign.installation, campaign.rng
    host = rng.choice([*installation.worker_hosts, *installation.scheduler_hosts])
    worker_host = rng.choice(installation.worker_hosts)
    name = rng.choice(installation.list_services_on(host))
    of_broker = rng.choice(server_failures.BROKER_FAULTS)
    of_database = rng.choice(server_failures.DATABASE_FAULTS)
    faults: list[tuple[int, str, str, FaultAction]] = [
        (
            6,
            "kill",
            host.name,
            lambda: kill_and_restart(campaign, name, delay_s=0, downtime_s=rng.uniform(0, 1), goal_s=None),
        ),
        (2, "power", host.name, lambda: _power_cycle(campaign, host)),
        (2, "cable", host.name, lambda: _apply_temporarily(campaign, host.unplug, host.heal, 2, 15)),
        (2, "cut", host.name, lambda: _apply_temporarily(campaign, host.cut, host.heal, 2, 15)),
        (2, "freeze host", host.name, lambda: _apply_temporarily(campaign, host.freeze, host.thaw, 1, 15)),
        (2, "freeze service", host.name, lambda: _freeze_service(campaign, name)),
        (2, "loss", host.name, lambda: _apply_temporarily(campaign, lambda: host.drop_packets(0.2), host.heal, 3, 10)),
        (2, "agent", host.name, lambda: _restart_agent(campaign, host)),
        (2, "spoilt files", worker_host.name, lambda: _corrupt_worker_files(campaign, worker_host)),
        (2, of_broker.__name__.strip("_"), "broker", lambda: of_broker(campaign)),
        (2, of_database.__name__.removeprefix("_db_"), "database", lambda: of_database(campaign)),
    ]
    _, fault, target, inject = rng.choices(faults, [share for share, *_ in faults])[0]
    return fault, target, inject


async def _apply_temporarily(
    campaign: Campaign, begin: Callable[[], None], end: Callable[[], None], min_s: float, max_s: float
) -> None:
    await asyncio.to_thread(begin)
    await asyncio.sleep(campaign.rng.uniform(min_s, max_s))
    await asyncio.to_thread(end)


async def _power_cycle(campaign: Campaign, host: VirtualHost) -> None:
    await asyncio.to_thread(campaign.installation.power_off, host)
    await asyncio.sleep(campaign.rng.uniform(1, 15))
    await asyncio.to_thread(campaign.installation.power_on, host)


async def _freeze_service(campaign: Campaign, name: str) -> None:
    campaign.installation.signal(name, signal.SIGSTOP)
    await asyncio.sleep(campaign.rng.uniform(1, 15))
    campaign.installation.signal(name, signal.SIGCONT)


async def _restart_agent(campaign: Campaign, host: VirtualHost) -> None:
    agent = campaign.installation.agents.get(host.name)
    if agent is not None:
        await asyncio.to_thread(agent.kill)
        await asyncio.sleep(campaign.rng.uniform(0, 10))
        await asyncio.to_thread(agent.start)


async def _corrupt_worker_files(campaign: Campaign, worker_host: VirtualHost) -> None:
    """Kill a host's job worker, corrupt about half of its files and those of its runners, and restart it."""
    installation, name = campaign.installation, f"job-{worker_host.name}"
    await asyncio.to_thread(installation.kill, name)
    site = SiteLayout(worker_host.name, installation.get_state_dir(worker_host) / "site")
    files = sorted((*site.attempts_dir.glob("*/*"), *site.get_spool_dir(WorkerName(name)).glob("*")))
    if not files:
        campaign.record_violation(f"{name} has no files to corrupt")
    for path in files:
        if campaign.rng.random() < 0.5:
            with suppress(OSError), path.open("r+b") as file:  # The runner may delete the file.
                file.write(campaign.rng.randbytes(campaign.rng.randrange(1, 200)))
    await asyncio.to_thread(installation.restart, name)

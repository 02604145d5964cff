"""The `hosts` and `freezes` campaigns: worker hosts lose power or network, or freeze for longer than their leases."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from scripts.orchestrator.history.log import now_s
from tests.chaos.campaign import Campaign
from tests.support.servers.virtual_hosts import VirtualHost

MAX_DETECTION_S = 15.0
MAX_REQUEUE_S = 40.0
"""The times that the guarantee about dead workers promises."""
MAIL_GOAL_S = 20.0
_LEASE_MARGIN_S = 5.0
"""How long the scheduler waits after a lease has expired."""
_STABLE_AFTER_S = 300.0
"""How long after its last failure a flapping host is considered stable again."""
_SPARED_FROM = 6
"""From this attempt on, a task's host is spared. After ten lost attempts, the task would fail as documented."""


@dataclass(slots=True)
class _HostFailure:
    """A failed host, and the attempts that it held as (run, task name, attempt)."""

    host: VirtualHost
    fault: str
    held: list[tuple[str, str, int]]
    trial: int = 0
    at_s: float = 0.0
    detected_s: float | None = None
    requeued_s: dict[tuple[str, str], float] = field(default_factory=dict)


# ── hosts ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def inject_host_failures(campaign: Campaign) -> None:
    """Fail half of the worker hosts at a time, alternating between a power cut and a pulled cable."""
    left = campaign.get_trial_count(20, 2)
    while left > 0:
        victims = await _choose_victims(campaign, min(left, max(1, len(campaign.installation.worker_hosts) // 2)))
        left -= len(victims)
        failures = [
            _HostFailure(
                host, ("power", "cable")[(campaign.trial_count + number) % 2], await _list_attempts_on(campaign, host)
            )
            for number, host in enumerate(victims)
        ]
        await asyncio.gather(*(_fail_host(campaign, failure) for failure in failures))
        await _wait_for_requeues(campaign, failures)
        await _record_results(campaign, failures)
        await asyncio.gather(*(_restore_host(campaign, failure) for failure in failures))
        if left > 0:
            await _wait_for_requeued_work(campaign)


async def _wait_for_requeued_work(campaign: Campaign) -> None:
    """Wait for the requeued tasks to finish. Otherwise they pile up until half of the hosts cannot run them all."""

    async def has_ended() -> bool:
        again = "SELECT 1 FROM tasks WHERE name = 'long' AND attempt > 1 AND finished_at IS NULL"
        return not await campaign.inspector.fetch_rows(again)

    await campaign.time_until(has_ended, within_s=90)


async def _choose_victims(campaign: Campaign, count: int) -> Sequence[VirtualHost]:
    """Choose hosts that are running long tasks, once enough of them are. Skip hosts whose tasks were lost often."""
    worker_hosts = campaign.installation.worker_hosts

    async def busy() -> list[VirtualHost]:
        held = [(host, [attempt for _, _, attempt in await _list_attempts_on(campaign, host)]) for host in worker_hosts]
        return [host for host, attempts in held if attempts and max(attempts) < _SPARED_FROM]

    async def has_enough() -> bool:
        return len(await busy()) >= count

    await campaign.time_until(has_enough, within_s=30)
    found = await busy() or await _wait_for_busy_host(campaign, busy)
    return campaign.rng.sample(found, min(count, len(found)))


async def _wait_for_busy_host(
    campaign: Campaign, busy: Callable[[], Awaitable[list[VirtualHost]]]
) -> list[VirtualHost]:
    """Wait longer for any busy host, because a host that has failed often gets no work for a while."""

    async def has_any() -> bool:
        return bool(await busy())

    if await campaign.time_until(has_any, within_s=120) is None:
        raise SystemExit(f"no host is receiving work any more; see the logs in {campaign.installation.directory}")
    return await busy()


async def _list_attempts_on(campaign: Campaign, host: VirtualHost) -> list[tuple[str, str, int]]:
    """Return the attempts of long tasks that are running on a host."""
    rows = await campaign.inspector.fetch_rows(
        "SELECT run, name, attempt FROM tasks WHERE state = 'running' AND name = 'long' AND worker = ANY($1::text[])",
        [f"job-{host.name}", f"call-{host.name}"],
    )
    return [(row["run"], row["name"], row["attempt"]) for row in rows or []]


async def _fail_host(campaign: Campaign, failure: _HostFailure) -> None:
    failure.trial = campaign.begin_trial(failure.fault, failure.host.name, held=len(failure.held))
    failure.at_s = now_s()
    if failure.fault == "power":
        await asyncio.to_thread(campaign.installation.power_off, failure.host)
    else:
        await asyncio.to_thread(failure.host.unplug)


async def _wait_for_requeues(campaign: Campaign, failures: Sequence[_HostFailure]) -> None:
    """Poll until every attempt that the failed hosts held has restarted elsewhere, or until the timeout."""
    ends_s = now_s() + MAX_REQUEUE_S + 10

    def list_open() -> bool:
        return any(len(failure.requeued_s) < len(failure.held) for failure in failures)

    while list_open() and now_s() < ends_s:
        rows = (
            await campaign.inspector.fetch_rows("SELECT run, name, attempt, state FROM tasks WHERE name = 'long'") or []
        )
        states = {(row["run"], row["name"], row["attempt"]): row["state"] for row in rows}
        campaign.history.poll()
        for failure in failures:
            _update_failure(campaign, failure, states)
        await asyncio.sleep(0.2)


def _update_failure(campaign: Campaign, failure: _HostFailure, states: dict[tuple[str, str, int], str]) -> None:
    # Ignore attempts that finished just as the host failed.
    failure.held = [attempt for attempt in failure.held if states.get(attempt) != "succeeded"]
    if failure.detected_s is None and any(
        states.get(attempt, "gone") in ("unreachable", "gone") for attempt in failure.held
    ):
        failure.detected_s = now_s() - failure.at_s
    held = {(run, task): attempt for run, task, attempt in failure.held}
    for line in campaign.history.list_starts_since(failure.at_s):
        task = line["run"], line["task"]
        if task in held and task not in failure.requeued_s and line["host"] != failure.host.name:
            failure.requeued_s[task] = line["at"] - failure.at_s


async def _record_results(campaign: Campaign, failures: Sequence[_HostFailure]) -> None:
    for failure in failures:
        limit = MAX_DETECTION_S if campaign.options.serf else None
        if failure.held:  # The failure is detected through the states of the held attempts.
            campaign.record_metric(
                f"{failure.fault}: detected, s", failure.detected_s, target=failure.host.name, limit=limit
            )
        for run, task, _ in failure.held:
            took_s = failure.requeued_s.get((run, task))
            campaign.record_metric(f"{failure.fault}: requeued, s", took_s, target=f"{run}/{task}", limit=MAX_REQUEUE_S)
        mailed_s = campaign.get_mail_delay_s(failure.host.name, failure.at_s)
        if campaign.history.mails and not _was_flapping(campaign, failure):
            campaign.record_metric(
                f"{failure.fault}: email sent, s", mailed_s, target=failure.host.name, goal=MAIL_GOAL_S
            )
        for process in await asyncio.to_thread(_list_surviving_processes, campaign, failure):
            campaign.record_violation(f"{failure.host.name} still runs a requeued task: {process}", "stuck")
        campaign.end_trial(failure.fault, failure.host.name, failure.trial)


def _was_flapping(campaign: Campaign, failure: _HostFailure) -> bool:
    """Return whether the host was recently reported as flapping, in which case its failures cause no email."""
    mailed_s = campaign.get_mail_delay_s(f"flapping: {failure.host.name}", failure.at_s - _STABLE_AFTER_S)
    return mailed_s is not None and mailed_s < _STABLE_AFTER_S


def _list_surviving_processes(campaign: Campaign, failure: _HostFailure) -> list[str]:
    """Return the processes of requeued attempts that are still running on the failed host."""
    runs = [run for run, task in failure.requeued_s]
    on_host = {str(pid) for pid in failure.host.pids()}
    return (
        [
            line
            for line in campaign.installation.list_job_processes(runs, with_suspended=False)
            if line.partition(" ")[0] in on_host
        ]
        if runs
        else []
    )


async def _restore_host(campaign: Campaign, failure: _HostFailure) -> None:
    back_s = now_s()
    if failure.fault == "power":
        await asyncio.to_thread(campaign.installation.power_on, failure.host)
    else:
        await asyncio.to_thread(failure.host.heal)
    # Pin a job to the host. Other work avoids a host with a recent failure while other hosts have capacity.
    await campaign.traffic.submit(campaign.load.make_pinned(failure.host.name))
    took_s = await campaign.wait_for_start(lambda line: line["host"] == failure.host.name, back_s)
    campaign.record_metric(f"{failure.fault}: recovered, s", took_s, target=failure.host.name)


# ── freezes ──────────────────────────────────────────────────────────────────────────────────────────────────────


async def inject_freezes(campaign: Campaign) -> None:
    """Freeze workers or their whole hosts until their attempts are requeued, and then resume them."""
    lease_s = campaign.options.lease_s or 3.0
    left = campaign.get_trial_count(100, 4)
    while left > 0:
        victims = await _choose_victims(campaign, min(left, max(2, len(campaign.installation.worker_hosts) * 2 // 3)))
        left -= len(victims)
        downtime_s = lease_s + _LEASE_MARGIN_S + campaign.rng.uniform(0.5, 3)
        faults = [campaign.rng.choice(("host", "program")) for _ in victims]
        await asyncio.gather(
            *(_freeze(campaign, host, fault, downtime_s) for host, fault in zip(victims, faults, strict=True))
        )
        await asyncio.sleep(campaign.rng.uniform(1, 2))


async def _freeze(campaign: Campaign, host: VirtualHost, fault: str, downtime_s: float) -> None:
    held = await _list_attempts_on(campaign, host)
    trial = campaign.begin_trial(f"freeze {fault}", host.name, held=len(held))
    names = campaign.installation.list_processes_on(host)
    if fault == "host":
        await asyncio.to_thread(host.freeze)
    else:
        for name in names:
            campaign.installation.signal(name, signal.SIGSTOP)
    await asyncio.sleep(downtime_s)
    if fault == "host":
        await asyncio.to_thread(host.thaw)
    else:
        for name in names:
            campaign.installation.signal(name, signal.SIGCONT)
    campaign.end_trial(f"freeze {fault}", host.name, trial, trials=1 if held else 0)

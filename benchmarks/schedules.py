"""Benchmarks for very many schedules on one scheduler."""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from sqlalchemy import select

from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from benchmarks.metrics import percentile
from tests.support.load.bulk_deploy import deploy_workflows
from tests.support.waiting import wait_until
from warrener.formats.timezones import MAX_DATETIME
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.schedule import load_schedule, serialize_schedule
from warrener_services.control_plane.db import tables
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.schedules import (
    WorkflowDeploymentRow,
    build_schedule_name,
    get_schedule_shard,
)
from warrener_services.control_plane.runs.run_admission import build_definition_row

_MINUTE = timedelta(minutes=1)
_DUE_PER_S, _BUSY_S = 850, 20
_DEPLOY_DURATION = timedelta(milliseconds=6)
_RESTART_DURATION = timedelta(seconds=10)


async def schedules(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure how late per-minute schedules of one call start, both all due at once and spread over the minute.

    The `first` figures are for the first minute after the scheduler of a fleet has restarted.
    """
    together = await _measure_lateness(installation, tasks, ["together_first", "together"], jitter_s=0)
    return together | await _measure_lateness(installation, tasks, ["spread_first", "spread"], jitter_s=60)


async def dailies(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure startup and lateness with many daily schedules of one workflow, 850 of them due per second for 20 s."""
    now, due = datetime.now(UTC), min(tasks, _DUE_PER_S * _BUSY_S)
    await _write_dailies(installation, "quiet", tasks - due, now + timedelta(hours=12))
    start_s, rss_mib = await _restart_scheduler(installation), installation.get_rss_mib()
    due_at = await _write_dailies(installation, "busy", due, datetime.now(UTC) + _MINUTE + timedelta(seconds=10))
    last = max(due_at.values())
    await asyncio.sleep((last - datetime.now(UTC)).total_seconds())
    await wait_until(
        lambda: installation.store.read(
            lambda tx: not tx.schedules.list_due(range(installation.settings.shards), last, 1)
        )
    )
    occurrences = await installation.store.read(
        lambda tx: [tx.occurrences.list_history(name, MAX_DATETIME, 2)[0] for name in [*due_at][::10]]
    )
    runs = [occurrence.run for occurrence in occurrences if occurrence.run]
    await wait_until(lambda: installation.store.read(lambda tx: all(tx.runs.get_finished_flags(runs).values())))
    starts = [
        ((await installation.list_tasks(occurrence.run))[0].started_at if occurrence.run else None, occurrence.schedule)
        for occurrence in occurrences
    ]
    late_s = [((started_at or MAX_DATETIME) - due_at[name]).total_seconds() for started_at, name in starts]
    return {
        "schedules": tasks,
        "start_s": round(start_s, 1),
        "rss_mib": round(rss_mib),
        "started_p99_s": percentile(late_s, 99),
    }


async def _write_dailies(
    installation: BenchmarkInstallation, name: str, number: int, about: datetime
) -> dict[str, datetime]:
    """Insert schedules in the state that a scheduler leaves after first loading them, and return their due times."""
    now, logical = datetime.now(UTC), about.replace(second=0, microsecond=0)
    template = make_call_workflow("noop", 1) | {
        "schedule": {"cron": f"{logical.minute} {logical.hour} * * *", "jitter": _BUSY_S}
    }
    definition, rule = WorkflowDefinition.parse(template), serialize_schedule(template) or ""
    names = [build_schedule_name("default", f"{name}-{n}") for n in range(number)]
    due_at = {name: load_schedule(rule).get_due_time(name, logical) for name in names}

    def write(some: list[str], tx: Any) -> None:
        tx.write(ChangeSet(runs=RunChanges(definitions=[build_definition_row(definition)])))
        versions = [
            WorkflowDeploymentRow(item, 1, definition.digest, rule, now, "clock", "", now)._asdict() for item in some
        ]
        same = {"version": 1, "pause_reason": "", "cursor": now, "next_at": logical, "waiting": 0, "is_lagging": False}
        rows = [
            same
            | {"name": item, "shard": get_schedule_shard(item, installation.settings.shards), "due_at": due_at[item]}
            for item in some
        ]
        for table, given in ((tables.deployed, versions), (tables.schedules, rows)):
            # Inserting the rows one by one would take an hour.
            tx._connection.execute(table.insert(), given)  # noqa: SLF001

    for first in range(0, number, 5_000):
        await installation.store.transact(partial(write, names[first : first + 5_000]))
    return due_at


async def _restart_scheduler(installation: BenchmarkInstallation) -> float:
    """Restart the scheduler of a fleet, and return the seconds from its start until a run has succeeded."""
    started_s = time.perf_counter()
    if installation.fleet is not None:
        await asyncio.to_thread(installation.fleet.stop, "scheduler")
        started_s = time.perf_counter()
        installation.fleet.start("scheduler")
        installation.pids[0] = installation.fleet.pid("scheduler")
    await installation.run(make_call_workflow("noop", 1), f"restart-{started_s}")
    return time.perf_counter() - started_s


async def _measure_lateness(
    installation: BenchmarkInstallation, number: int, labels: list[str], *, jitter_s: int
) -> dict[str, float]:
    """Deploy schedules, restart the scheduler, and measure one minute for each label."""
    ready_at = datetime.now(UTC) + number * _DEPLOY_DURATION + _RESTART_DURATION
    minutes = [ready_at.replace(second=0, microsecond=0) + (n + 1) * _MINUTE for n in range(len(labels) + 1)]
    ends = {"from": minutes[0].isoformat(), "until": minutes[-1].isoformat()}
    template = make_call_workflow("noop", 1) | {"schedule": {"cron": "* * * * *", "jitter": jitter_s, **ends}}
    names = await deploy_workflows(
        installation.store, (template | {"workflow": f"{labels[-1]}-{n}"} for n in range(number)), datetime.now(UTC)
    )
    await _restart_scheduler(installation)
    if datetime.now(UTC) >= minutes[0]:
        raise SystemExit("the schedules were due before the scheduler had restarted, so the results would be invalid")
    cpu_s = [await _get_cpu_s_at(installation, minute) for minute in minutes]
    await asyncio.sleep(5)
    schedule, results = load_schedule(serialize_schedule(template) or ""), dict[str, float]()
    for n, label in enumerate(labels):
        fired_s, started_s = [], []
        for name, fired_at, started_at in await installation.store.read(partial(_list_starts, minutes[n])):
            due_at = schedule.get_due_time(name, minutes[n])
            fired_s.append((fired_at - due_at).total_seconds())
            started_s.append((started_at - due_at).total_seconds())
        if len(started_s) != len(names):
            raise SystemExit(f"{len(started_s)} of {len(names)} schedules have run, so the results would be invalid")
        results |= {
            f"{label}_fired_p99_s": percentile(fired_s, 99),
            f"{label}_started_p99_s": percentile(started_s, 99),
            f"{label}_cores": round((cpu_s[n + 1] - cpu_s[n]) / _MINUTE.seconds, 3),
        }
    return results | {"rss_mib": round(installation.get_rss_mib())}


def _list_starts(logical_time: datetime, tx: Any) -> list[tuple[str, datetime, datetime]]:
    """Return the schedules that ran for a logical time, each with the times when it fired and when its task started."""
    occurrence, task = tables.occurrences.c, tables.tasks.c
    query = select(occurrence.schedule, occurrence.at, task.started_at).where(
        occurrence.logical_time == logical_time, task.run == occurrence.run, task.started_at.is_not(None)
    )
    return [*tx._connection.execute(query)]  # noqa: SLF001


async def _get_cpu_s_at(installation: BenchmarkInstallation, moment: datetime) -> float:
    await asyncio.sleep((moment - datetime.now(UTC)).total_seconds())
    used_s = installation.get_cpu_s_by_service()
    return used_s.get("scheduler", used_s["client"])

"""Benchmarks for very many schedules on one scheduler."""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from benchmarks.metrics import percentile
from tests.support.load.bulk_deploy import deploy_workflows
from tests.support.waiting import wait_until
from warrener.core.field_types import MAX_DATETIME
from warrener.db import tables
from warrener.db.changes import ChangeSet, RunChanges
from warrener.db.rows.schedules import WorkflowDeploymentRow, build_schedule_name, get_schedule_shard
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.run_admission import build_definition_row
from warrener.workflows.spec.schedule import load_schedule, serialize_schedule

_MINUTE = timedelta(minutes=1)
_DUE_PER_S, _BUSY_S = 850, 20
_DEPLOY_DURATION = timedelta(milliseconds=4)


async def schedules(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure how late per-minute schedules of one call start, both spread over the minute and all due at once."""
    return await _measure_lateness(installation, tasks, "spread", jitter_s=60) | await _measure_lateness(
        installation, tasks, "together", jitter_s=0
    )


async def dailies(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure startup and lateness with many daily schedules of one workflow, 850 of them due per second for 20 s."""
    now, due = datetime.now(UTC), min(tasks, _DUE_PER_S * _BUSY_S)
    await _write_dailies(installation, "quiet", tasks - due, now + timedelta(hours=12))
    start_s = time.perf_counter()
    if installation.fleet is not None:
        await asyncio.to_thread(installation.fleet.stop, "scheduler")
        start_s = time.perf_counter()
        installation.fleet.start("scheduler")
        installation.pids[0] = installation.fleet.pid("scheduler")
    await installation.run(make_call_workflow("noop", 1), "after the start")
    start_s, rss_mib = time.perf_counter() - start_s, installation.get_rss_mib()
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
        tx.write(ChangeSet(runs=RunChanges(definitions=[build_definition_row(definition, now)])))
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


async def _measure_lateness(
    installation: BenchmarkInstallation, number: int, mode: str, *, jitter_s: int
) -> dict[str, float]:
    """Measure the second of two minutes, because in the first one the scheduler has to load each definition."""
    first = (datetime.now(UTC) + number * _DEPLOY_DURATION + _MINUTE).replace(second=0, microsecond=0)
    ends = {"from": first.isoformat(), "until": (first + 2 * _MINUTE).isoformat()}
    template = make_call_workflow("noop", 1) | {"schedule": {"cron": "* * * * *", "jitter": jitter_s, **ends}}
    names = await deploy_workflows(
        installation.store, (template | {"workflow": f"{mode}-{n}"} for n in range(number)), datetime.now(UTC)
    )
    before_s = await _get_cpu_s_at(installation, first + _MINUTE)
    used_s = await _get_cpu_s_at(installation, first + 2 * _MINUTE) - before_s
    await asyncio.sleep(5)
    schedule, triggered_s, started_s = load_schedule(serialize_schedule(template) or ""), [], []
    histories = await installation.store.read(
        lambda tx: [tx.occurrences.list_history(name, MAX_DATETIME, 9) for name in names]
    )
    for occurrence, *others in histories:
        started_at = (
            (await installation.list_tasks(occurrence.run))[0].started_at
            if occurrence.run and len(others) == 1
            else None
        )
        if started_at is None:
            raise SystemExit(f"{occurrence.schedule} did not run twice, so the results would be invalid")
        due_at = schedule.get_due_time(occurrence.schedule, occurrence.logical_time)
        triggered_s.append((occurrence.at - due_at).total_seconds())
        started_s.append((started_at - due_at).total_seconds())
    return {
        f"{mode}_fired_p99_s": percentile(triggered_s, 99),
        f"{mode}_started_p99_s": percentile(started_s, 99),
        f"{mode}_cores": round(used_s / _MINUTE.seconds, 3),
        "rss_mib": round(installation.get_rss_mib()),
    }


async def _get_cpu_s_at(installation: BenchmarkInstallation, moment: datetime) -> float:
    await asyncio.sleep((moment - datetime.now(UTC)).total_seconds())
    used_s = installation.get_cpu_s_by_service()
    return used_s.get("scheduler", used_s["client"])

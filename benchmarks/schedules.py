"""Many schedules on one scheduler."""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from benchmarks.installation import Place, calls
from benchmarks.metrics import percentile
from tests.support.load.bulk_deploy import deploy
from tests.support.waiting import until
from warrener.core.field_types import LATEST
from warrener.db import tables
from warrener.db.base import Changes
from warrener.db.rows.schedules import DeployedRow, home_shard, schedule_name
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row
from warrener.workflow.spec.schedule import rule_text, schedule_of

_MINUTE = timedelta(minutes=1)
_A_SECOND, _BUSY_S = 850, 20
_A_DEPLOY = timedelta(milliseconds=4)


async def schedules(place: Place, tasks: int) -> dict[str, float]:
    """Schedules by the minute, of one call each: how late they start, spread over the minute and all at once."""
    return await _way(place, tasks, "spread", jitter_s=60) | await _way(place, tasks, "together", jitter_s=0)


async def dailies(place: Place, tasks: int) -> dict[str, float]:
    """Daily schedules with one definition, 850 of which are due each second for 20 s; a scheduler starts among them."""
    now, due = datetime.now(UTC), min(tasks, _A_SECOND * _BUSY_S)
    await _write_dailies(place, "quiet", tasks - due, now + timedelta(hours=12))
    start_s = time.perf_counter()
    if place.fleet is not None:
        await asyncio.to_thread(place.fleet.stop, "scheduler")
        start_s = time.perf_counter()
        place.fleet.start("scheduler")
        place.pids[0] = place.fleet.pid("scheduler")
    await place.run(calls("noop", 1), "after the start")
    start_s, rss_mib = time.perf_counter() - start_s, place.rss_mib()
    due_at = await _write_dailies(place, "busy", due, datetime.now(UTC) + _MINUTE + timedelta(seconds=10))
    last = max(due_at.values())
    await asyncio.sleep((last - datetime.now(UTC)).total_seconds())
    await until(lambda: place.store.read(lambda tx: not tx.schedules.due(range(place.settings.shards), last, 1)))
    fires = await place.store.read(lambda tx: [tx.fires.history(name, LATEST, 2)[0] for name in [*due_at][::10]])
    runs = [fire.run for fire in fires if fire.run]
    await until(lambda: place.store.read(lambda tx: all(tx.runs.over(runs).values())))
    starts = [((await place.tasks(fire.run))[0].started_at if fire.run else None, fire.schedule) for fire in fires]
    late_s = [((started_at or LATEST) - due_at[name]).total_seconds() for started_at, name in starts]
    return {
        "schedules": tasks,
        "start_s": round(start_s, 1),
        "rss_mib": round(rss_mib),
        "started_p99_s": percentile(late_s, 99),
    }


async def _write_dailies(place: Place, name: str, number: int, about: datetime) -> dict[str, datetime]:
    """Write schedules as a scheduler leaves them after its first look; return when each is due."""
    now, logical = datetime.now(UTC), about.replace(second=0, microsecond=0)
    like = calls("noop", 1) | {"schedule": {"cron": f"{logical.minute} {logical.hour} * * *", "jitter": _BUSY_S}}
    definition, rule = Definition.parse(like), rule_text(like) or ""
    names = [schedule_name("default", f"{name}-{n}") for n in range(number)]
    due_at = {one: schedule_of(rule).due_at(one, logical) for one in names}

    def write(some: list[str], tx: Any) -> None:
        tx.write(Changes(definitions=[definition_row(definition, now)]))
        versions = [DeployedRow(one, 1, definition.digest, rule, now, "clock", "", now)._asdict() for one in some]
        same = {"version": 1, "paused_for": "", "cursor": now, "next_at": logical, "waiting": 0, "is_troubled": False}
        rows = [
            same | {"name": one, "shard": home_shard(one, place.settings.shards), "due_at": due_at[one]} for one in some
        ]
        for table, given in ((tables.deployed, versions), (tables.schedules, rows)):
            tx._connection.execute(table.insert(), given)  # noqa: SLF001 - one by one they would take an hour

    for first in range(0, number, 5_000):
        await place.store.transact(partial(write, names[first : first + 5_000]))
    return due_at


async def _way(place: Place, number: int, way: str, *, jitter_s: int) -> dict[str, float]:
    """Measure the second of two minutes: in the first one, the scheduler reads each definition."""
    first = (datetime.now(UTC) + number * _A_DEPLOY + _MINUTE).replace(second=0, microsecond=0)
    ends = {"from": first.isoformat(), "until": (first + 2 * _MINUTE).isoformat()}
    like = calls("noop", 1) | {"schedule": {"cron": "* * * * *", "jitter": jitter_s, **ends}}
    names = await deploy(place.store, (like | {"workflow": f"{way}-{n}"} for n in range(number)), datetime.now(UTC))
    before_s = await _cpu_s_at(place, first + _MINUTE)
    used_s = await _cpu_s_at(place, first + 2 * _MINUTE) - before_s
    await asyncio.sleep(5)
    schedule, fired_s, started_s = schedule_of(rule_text(like) or ""), [], []
    ledgers = await place.store.read(lambda tx: [tx.fires.history(name, LATEST, 9) for name in names])
    for fire, *others in ledgers:
        started_at = (await place.tasks(fire.run))[0].started_at if fire.run and len(others) == 1 else None
        if started_at is None:
            raise SystemExit(f"{fire.schedule} has not run twice: a benchmark measures what works")
        due_at = schedule.due_at(fire.schedule, fire.logical_time)
        fired_s.append((fire.at - due_at).total_seconds())
        started_s.append((started_at - due_at).total_seconds())
    return {
        f"{way}_fired_p99_s": percentile(fired_s, 99),
        f"{way}_started_p99_s": percentile(started_s, 99),
        f"{way}_cores": round(used_s / _MINUTE.seconds, 3),
        "rss_mib": round(place.rss_mib()),
    }


async def _cpu_s_at(place: Place, moment: datetime) -> float:
    await asyncio.sleep((moment - datetime.now(UTC)).total_seconds())
    used_s = place.cpu_by()
    return used_s.get("scheduler", used_s["client"])

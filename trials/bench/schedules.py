"""Many schedules on one scheduler."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

from trials.load.deploying import deploy
from warrener.values.instants import LATEST
from warrener.workflows.time.reading import rule_text, schedule_of

from .percentiles import percentile
from .places import Place, calls

_MINUTE = timedelta(minutes=1)
_A_DEPLOY = timedelta(milliseconds=4)


async def schedules(place: Place, tasks: int) -> dict[str, float]:
    """Schedules by the minute, of one call each: how late they start, spread over the minute and all at once."""
    return await _way(place, tasks, "spread", jitter_s=60) | await _way(place, tasks, "together", jitter_s=0)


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

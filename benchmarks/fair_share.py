"""The cost of sharing a fleet: each measure is divided by that of plain calls on the same deployment."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable
from datetime import UTC, datetime
from statistics import median

from benchmarks.backlog import A_RUN, fill
from benchmarks.installation import Place, calls
from benchmarks.multiple_schedulers import flooded, spread_over

_WARM_UP = 4_000
_HEEDED_S = 1.5


async def owners(place: Place, tasks: int) -> dict[str, float]:
    """No-op calls with fair shares, an owner for every 100; `--tasks 1000000` has 10,000 owners."""
    from warrener.db.rows.configuration import FileVersion  # late: earlier commits lack it

    await flooded(place, _WARM_UP, "warm")
    plain = await _per_s(flooded(place, tasks, "plain"))
    file = FileVersion(1, '{"shares":{}}', "bench", datetime.now(UTC))
    await place.store.transact(lambda tx: tx.scheduling.add(file))
    await asyncio.sleep(_HEEDED_S)
    shared = await _per_s(flooded(place, tasks, "owner", by_many=True))
    return {"owners": tasks // A_RUN, **_beside(shared, plain), "rss_mib": round(place.rss_mib())}


async def limited(place: Place, tasks: int) -> dict[str, float]:
    """No-op calls that all take one wide limit; `--on fleet` has two schedulers."""
    if place.fleet is not None:
        place.fleet.start("scheduler@2")
        await spread_over(place, 2)
    await _set_limit(place, 100_000)
    await flooded(place, _WARM_UP, "warm", limits="all")
    plain = await _per_s(flooded(place, tasks, "plain"))
    claimed = await _per_s(flooded(place, tasks, "limited", limits="all"))
    await _set_limit(place, 1_000_000)  # no bound, as with a mere rate: portions are counted, but nothing is claimed
    await asyncio.sleep(_HEEDED_S)
    direct = await _per_s(flooded(place, tasks, "counted", limits="all"))
    return {"tasks": tasks, **_beside(claimed, plain), "ratio_without_claims": round(direct / plain, 2)}


async def blocked(place: Place, tasks: int) -> dict[str, float]:
    """1,000 no-op calls beside `--tasks` more urgent ones that a closed limit blocks; `--on fleet` only."""
    if place.fleet is None:
        raise SystemExit("the blocked tasks are written into PostgreSQL: add --on fleet")
    await _set_limit(place, A_RUN)
    model = await place.run(calls("noop", A_RUN) | {"defaults": {"limits": "all", "priority": 9}}, "model")
    await _set_limit(place, 0)
    rates = []
    for number in (0, tasks):
        await asyncio.to_thread(place.fleet.stop, "scheduler")
        await fill(place.store, place.fleet.store_url, model, "blocked", number, all_ready=True)
        place.fleet.again("scheduler")
        await flooded(place, _WARM_UP, f"warm-{number}")
        rates.append(median([await _per_s(flooded(place, 1_000, f"free-{number}-{n}")) for n in range(21)]))
    return {"blocked": tasks, **_beside(rates[1], rates[0])}


async def _set_limit(place: Place, most: int) -> None:
    from warrener.db.rows.limits import LimitRow

    await place.store.transact(lambda tx: tx.limits.set(LimitRow("all", most, "bench", "", datetime.now(UTC))))


async def _per_s(work: Awaitable[int]) -> float:
    begun = time.perf_counter()
    return await work / (time.perf_counter() - begun)


def _beside(rate: float, plain: float) -> dict[str, float]:
    return {"tasks_per_s": round(rate), "plain_tasks_per_s": round(plain), "ratio": round(rate / plain, 2)}

"""Benchmarks for the cost of fair shares and limits. Each is relative to plain calls on the same installation."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable
from datetime import UTC, datetime

from benchmarks.backlog import TASKS_PER_RUN
from benchmarks.installation import BenchmarkInstallation
from benchmarks.multiple_schedulers import run_noop_tasks, wait_for_even_shards

_WARM_UP = 4_000
_RELOAD_DELAY_S = 1.5


async def owners(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure no-op calls under fair shares, with one owner per 100 calls (`--tasks 1000000` has 10,000 owners)."""
    from warrener_services.control_plane.db.rows.configuration import (
        ConfigFileRow,  # Imported here because earlier commits lack it.
    )

    await run_noop_tasks(installation, _WARM_UP, "warm")
    plain = await _measure_rate(run_noop_tasks(installation, tasks, "plain"))
    file = ConfigFileRow(1, '{"shares":{}}', "bench", datetime.now(UTC))
    await installation.store.transact(lambda tx: tx.scheduling.add(file))
    await asyncio.sleep(_RELOAD_DELAY_S)
    shared = await _measure_rate(run_noop_tasks(installation, tasks, "owner", owner_per_run=True))
    return {
        "owners": tasks // TASKS_PER_RUN,
        **_compare_rates(shared, plain),
        "rss_mib": round(installation.get_rss_mib()),
    }


async def limited(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure no-op calls that all use one large limit. With `--on fleet`, two schedulers share it."""
    if installation.fleet is not None:
        installation.fleet.start("scheduler@2")
        await wait_for_even_shards(installation, 2)
    await _set_limit(installation, 100_000)
    await run_noop_tasks(installation, _WARM_UP, "warm", limits="all")
    plain = await _measure_rate(run_noop_tasks(installation, tasks, "plain"))
    claimed = await _measure_rate(run_noop_tasks(installation, tasks, "limited", limits="all"))
    await _set_limit(
        installation, 1_000_000
    )  # This means unbounded, as for a pure rate limit. Allocations are counted, but the calls need no claims.
    await asyncio.sleep(_RELOAD_DELAY_S)
    direct = await _measure_rate(run_noop_tasks(installation, tasks, "counted", limits="all"))
    return {"tasks": tasks, **_compare_rates(claimed, plain), "ratio_without_claims": round(direct / plain, 2)}


async def _set_limit(installation: BenchmarkInstallation, maximum: int) -> None:
    from warrener_services.control_plane.db.rows.limits import LimitRow

    await installation.store.transact(
        lambda tx: tx.limits.set(LimitRow("all", maximum, "bench", "", datetime.now(UTC)))
    )


async def _measure_rate(work: Awaitable[int]) -> float:
    begun = time.perf_counter()
    return await work / (time.perf_counter() - begun)


def _compare_rates(rate: float, plain: float) -> dict[str, float]:
    return {"tasks_per_s": round(rate), "plain_tasks_per_s": round(plain), "ratio": round(rate / plain, 2)}

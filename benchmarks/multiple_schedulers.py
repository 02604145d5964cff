"""The `schedulers` benchmark: the CPU time of the same work with one scheduler and with four."""

from __future__ import annotations

import asyncio
import sys
import time
from collections import Counter
from collections.abc import Sequence
from statistics import median

import asyncpg

from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from benchmarks.metrics import get_cpu_s
from tests.support.waiting import wait_until
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.shards import ShardLeaseRow

SCHEDULER_COUNT = 4
TASKS_PER_RUN = 100
_CONCURRENCY = 20
_LATENCY_SAMPLES = 50
_WARM_UP = 4_000


async def schedulers(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Compare the CPU seconds per 1,000 no-op calls with 1 and with 4 schedulers (needs `--on fleet`)."""
    if installation.fleet is None:
        raise SystemExit("this benchmark runs each scheduler in its own process: add --on fleet")
    one = await _measure(installation, tasks, "one")
    for number in range(2, SCHEDULER_COUNT + 1):
        installation.fleet.start(f"scheduler@{number}")
        installation.pids.append(installation.fleet.pid(f"scheduler@{number}"))
    await wait_for_even_shards(installation, SCHEDULER_COUNT)
    many = await _measure(installation, tasks, "many")
    grown = {name: many[name] - one[name] for name in ("schedulers", "worker", "client")}
    largest = max(grown, key=lambda name: grown[name])
    print(
        f"of the additional {many['total'] - one['total']:.3f} CPU seconds per 1,000 tasks, the {largest} used "
        f"{grown[largest]:.3f}",
        file=sys.stderr,
    )
    metrics = {
        f"{name}_{count}": round(of[name], 3) for name in one for count, of in ((1, one), (SCHEDULER_COUNT, many))
    }
    return {"tasks": tasks, "ratio": round(many["total"] / one["total"], 2), **metrics}


async def _measure(installation: BenchmarkInstallation, tasks: int, name: str) -> dict[str, float]:
    """Return the CPU seconds per 1,000 tasks by service, the throughput, and the latency of a call when idle."""
    await run_noop_tasks(installation, _WARM_UP, f"warm-{name}")  # Processes are slower until they have warmed up.
    committed = await _count_commits(installation)
    before, begun = _get_cpu_s(installation), time.perf_counter()
    number = await run_noop_tasks(installation, tasks, name)
    seconds = time.perf_counter() - begun
    took = {service: (spent - before[service]) / number * 1000 for service, spent in _get_cpu_s(installation).items()}
    return {
        **took,
        "total": sum(took.values()),
        "tasks_per_s": number / seconds,
        "commits": (await _count_commits(installation) - committed) / number * 1000,
        "alone_ms": await _measure_idle_latency_ms(installation, name),
    }


async def run_noop_tasks(
    installation: BenchmarkInstallation, tasks: int, name: str, *, owner_per_run: bool = False, **defaults: object
) -> int:
    """Submit runs of no-op calls, wait for all of them, and return the number of calls.

    With `owner_per_run`, each run has its own owner.
    """
    workflow = make_call_workflow("noop", TASKS_PER_RUN) | {"defaults": defaults}
    runs: set[RunId] = set()

    async def submit(keys: list[str]) -> None:
        for key in keys:
            (answer,) = await installation.client.submit(
                workflow, [RunSubmission(key=key)], key if owner_per_run else ""
            )
            assert answer.run is not None, answer.problems
            runs.add(answer.run)

    keys = [f"{name}-{number}" for number in range(max(1, tasks // TASKS_PER_RUN))]
    async with asyncio.TaskGroup() as group:
        for first in range(_CONCURRENCY):
            group.create_task(submit(keys[first::_CONCURRENCY]))
    await installation.wait_for_runs(runs)
    return len(keys) * TASKS_PER_RUN


async def _measure_idle_latency_ms(installation: BenchmarkInstallation, name: str) -> float:
    """Return the median time from submission to start on an idle system.

    With four schedulers, three out of four runs belong to a different scheduler than the one that receives the
    submission.
    """
    found: list[float] = []
    for number in range(_LATENCY_SAMPLES):
        started_ns = time.monotonic_ns()
        run = await installation.run(make_call_workflow("stamp", 1), f"alone-{name}-{number}")
        (task,) = await installation.list_tasks(run)
        found.append((int(task.output or 0) - started_ns) / 1e6)
        await asyncio.sleep(0.02)  # Let the system become idle again.
    return median(found)


async def _count_commits(installation: BenchmarkInstallation) -> int:
    """Return the number of transactions that the database has committed, including single statements."""
    assert installation.fleet is not None
    await asyncio.sleep(1.5)  # A PostgreSQL backend publishes its statistics at most once per second.
    connection = await asyncpg.connect(installation.fleet.store_url)
    try:
        return int(await connection.fetchval("SELECT sum(xact_commit) FROM pg_stat_database"))
    finally:
        await connection.close()


def _get_cpu_s(installation: BenchmarkInstallation) -> dict[str, float]:
    assert installation.fleet is not None
    worker = installation.fleet.pid("bench")
    own = sum(get_cpu_s(pid) for pid in installation.pids if pid != worker)
    return {"schedulers": own, "worker": get_cpu_s(worker), "client": time.process_time()}


async def wait_for_even_shards(installation: BenchmarkInstallation, number: int) -> None:
    """Wait until the shards are evenly distributed over `number` schedulers."""

    def even(rows: Sequence[ShardLeaseRow]) -> bool:
        owners = Counter(row.leader for row in rows)
        return len(owners) == number and max(owners.values()) - min(owners.values()) <= 1

    await wait_until(lambda: installation.store.read(lambda tx: tx.shards.list_all()), even, timeout_s=120)
    await asyncio.sleep(3)  # The first second after a scheduler acquires its shards is not representative.

"""The `cache` benchmark: thousands of queries share five cache keys, and each key must be computed only once.

It reproduces the test of the ZooKeeper cluster's dispatcher. The tasks themselves detect overlaps: each one locks the
file of its key, and logs in that file whether it got the lock. The lock is released when the process exits. Three keys
are calls, which die with their workers. The other two are jobs, which outlive their workers.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

from benchmarks.installation import APP, BenchmarkInstallation, start_services
from tests.chaos.kill_loop.installations import FAST_SETTINGS
from tests.support.servers.installation import LocalInstallation
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import TaskFlag
from warrener_services.control_plane.db.rows.tasks import TaskRow

VICTIMS = {"schedulers": ("scheduler", "scheduler@2"), "workers": ("bench", "bench@2", "job_submission")}
_KEYS, _BATCH_SIZE, _WORK_S = 5, 64, 2
_SHELL = (  # The target of a redirection is not an input, so the growing file does not change the cache key.
    "exec 9>>{{ params.file }}; flock -n 9 || echo overlaps >&9; echo starts >&9; "
    f'sleep {_WORK_S}; echo $$ >"$WARRENER_OUTPUT"'
)
_WORK = (
    {"call": {"function": "bench.alone", "args": {"file": "{{ params.file }}", "seconds": _WORK_S}}},
    {"shell": _SHELL},
)


async def cache(directory: Path, queries: int, repeats: int, kill: Sequence[str], within_s: float) -> dict[str, Any]:
    """Run the repeats, each with new keys, and return their totals. Stop after the first repeat with a violation."""
    fleet = LocalInstallation(
        directory, keeps_jobs=False, settings={**FAST_SETTINGS, "PYTHONPATH": str(Path(__file__).parents[1])}
    )
    sums, faults = Counter[str](), list[str]()
    await asyncio.to_thread(fleet.__enter__)
    try:
        fleet.start("scheduler@2", "job_submission")
        fleet.run("bench@2", [sys.executable, "-m", APP])
        async with start_services(fleet, fleet.rabbitmq.url, fleet.store_url) as installation:
            started_s = time.monotonic()
            while sums["repeats"] < repeats and not faults:
                async with asyncio.timeout(within_s):
                    counts = await _run_round(installation, fleet, sums["repeats"], queries, kill)
                print(f"after {time.monotonic() - started_s:.0f} s: {json.dumps(counts)}", file=sys.stderr, flush=True)
                sums.update(counts, repeats=1)
                faults = _find_violations(counts, queries)
            each_s = round((time.monotonic() - started_s) / sums["repeats"], 1)
    finally:
        await asyncio.to_thread(fleet.__exit__, None, None, None)
    return {**sums, "seconds_a_repeat": each_s, "faults": faults, "met": not faults}


def _find_violations(counts: Counter[str], queries: int) -> list[str]:
    conditions = {
        "a query did not succeed": counts["succeeded"] == queries,
        "a key does not have exactly one result": counts["results"] == counts["executed"] == min(_KEYS, queries),
        "two attempts for one key ran at the same time": not counts["overlaps"],
        # An attempt can be lost between its grant and its start.
        "a started attempt is counted as neither executed nor lost": 0
        <= counts["starts"] - counts["executed"]
        <= counts["lost"],
    }
    return [description for description, is_true in conditions.items() if not is_true]


async def _run_round(
    installation: BenchmarkInstallation, fleet: LocalInstallation, number: int, queries: int, kill: Sequence[str]
) -> Counter[str]:
    files = [fleet.directory / f"key-{number}-{key}" for key in range(_KEYS)]
    for file in files:
        file.touch()
        file.chmod(0o666)  # Jobs may run as another user.
    async with asyncio.TaskGroup() as group:
        queries_by_key = [
            group.create_task(_submit_queries(installation, file, _WORK[key % 2], range(key, queries, _KEYS)))
            for key, file in enumerate(files)
        ]
        for sort in kill:
            group.create_task(_kill_one(fleet, VICTIMS[sort], files, Random(f"{sort} {number}")))
    counts = Counter(kills=len(kill), overlaps=0)
    for file, tasks in zip(files, (item.result() for item in queries_by_key), strict=True):
        counts.update(file.read_text().split())
        counts.update((str(task.state) for task in tasks), results=len({task.output for task in tasks}))
        executed = sum(TaskFlag.CACHE_HIT not in task.flags for task in tasks)
        counts.update(executed=executed, lost=sum(task.attempt for task in tasks) - executed)
    return counts


async def _submit_queries(
    installation: BenchmarkInstallation, file: Path, work: dict[str, Any], numbers: range
) -> list[TaskRow]:
    """Submit one run for each query of a key, and return their tasks once all have finished."""
    workflow = {"workflow": "query", "params": {"file": ""}, "tasks": {"query": {**work, "cache": {"ttl": "1d"}}}}
    requests = [RunSubmission(key=f"{file.name}-{n}", params={"file": str(file)}) for n in numbers]
    left: list[TaskRef] = []
    for first in range(0, len(requests), _BATCH_SIZE):
        for answer in await installation.client.submit(workflow, requests[first : first + _BATCH_SIZE]):
            assert answer.run is not None, answer.problems
            left.append(TaskRef(RunId(answer.run), 0))
    ended: dict[TaskRef, TaskRow] = {}
    while left:  # Poll the store, because events are lost when their scheduler is killed.
        rows = await installation.store.read(lambda tx: tx.tasks.load(left[:_BATCH_SIZE]))
        ended |= (new := {ref: row for ref, row in rows.items() if row.finished_at})
        left[:] = [ref for ref in left if ref not in new]
        while not installation.client.events.empty():
            installation.client.events.get_nowait()
        await asyncio.sleep(0 if new else 0.25)
    return [*ended.values()]


async def _kill_one(fleet: LocalInstallation, names: Sequence[str], files: Sequence[Path], rng: Random) -> None:
    """Kill and restart one of these services while the first leader task is running, or just afterwards."""
    while not any(file.stat().st_size for file in files):  # noqa: ASYNC110 - Other processes write the files.
        await asyncio.sleep(0.05)
    await asyncio.sleep(rng.uniform(0, 1.25 * _WORK_S))
    await asyncio.to_thread(fleet.kill, name := rng.choice(names))
    fleet.restart(name)

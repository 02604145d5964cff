"""The test of the ZooKeeper cluster's dispatcher: very many queries over five keys, and each is computed once.

The work itself is the witness. It holds the lock of its key's file, which ends with its process, and writes there
whether it got that. Three keys are calls, which die with their workers; two are jobs, which outlive them.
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

from benchmarks.installation import BENCH, Place, on_fleet
from tests.chaos.kill_loop.installations import PACE
from tests.support.servers.installation import Fleet
from warrener.core.ids import RunId, TaskRef
from warrener.db.rows.tasks import TaskRow
from warrener.messages.submissions import RunRequest

VICTIMS = {"schedulers": ("scheduler", "scheduler@2"), "workers": ("bench", "bench@2", "job_submission")}
_KEYS, _AT_ONCE, _WORK_S = 5, 64, 2
_COUNTS = ("asked", "returned", "waited", "executed", "failed", "lost")
_SHELL = f'exec 9>>"$0"; flock -n 9 || echo overlaps >&9; echo starts >&9; sleep {_WORK_S}; echo $$ >"$WARRENER_OUTPUT"'
_WORK = (
    {"call": {"function": "bench.alone", "args": {"file": "{{ params.file }}", "seconds": _WORK_S}}},
    {"job": {"argv": ["sh", "-c", _SHELL, "{{ params.file }}"]}},
)


async def cache(folder: Path, queries: int, repeats: int, kill: Sequence[str], within_s: float) -> dict[str, Any]:
    """Return the sums of all repeats, each with new keys; stop at the first one with faults."""
    fleet = Fleet(folder, settings={**PACE, "PYTHONPATH": str(Path(__file__).parents[1])})
    sums, faults = Counter[str](), list[str]()
    await asyncio.to_thread(fleet.__enter__)
    try:
        fleet.start("scheduler@2", "job_submission")
        fleet.run("bench@2", [sys.executable, "-m", BENCH.module])
        async with on_fleet(fleet, fleet.rabbitmq.url, fleet.store_url) as place:
            begun_s = time.monotonic()
            while sums["repeats"] < repeats and not faults:
                async with asyncio.timeout(within_s):
                    seen = await _repeat(place, fleet, sums["repeats"], queries, kill)
                print(f"after {time.monotonic() - begun_s:.0f} s: {json.dumps(seen)}", file=sys.stderr, flush=True)
                sums.update(seen, repeats=1)
                faults = _faults(seen, queries)
            each_s = round((time.monotonic() - begun_s) / sums["repeats"], 1)
    finally:
        await asyncio.to_thread(fleet.__exit__, None, None, None)
    return {**sums, "seconds_a_repeat": each_s, "faults": faults, "met": not faults}


def _faults(seen: Counter[str], queries: int) -> list[str]:
    holds = {
        "a query has not succeeded": seen["succeeded"] == queries,
        "a key has not exactly one result": seen["results"] == seen["executed"] == min(_KEYS, queries),
        "two attempts of one key were alive": not seen["overlaps"],
        "the accounting is wrong": queries == seen["asked"] == seen["returned"] + seen["waited"] + seen["executed"],
        # An attempt can be lost between its grant and its start.
        "a start is neither executed nor lost": 0 <= seen["starts"] - seen["executed"] <= seen["lost"],
    }
    return [says for says, is_true in holds.items() if not is_true]


async def _repeat(place: Place, fleet: Fleet, number: int, queries: int, kill: Sequence[str]) -> Counter[str]:
    files, before = [fleet.folder / f"key-{number}-{key}" for key in range(_KEYS)], await _tally(place)
    for file in files:
        file.touch()
        file.chmod(0o666)  # jobs may run as somebody else
    async with asyncio.TaskGroup() as group:
        asked = [
            group.create_task(_query(place, file, _WORK[key % 2], range(key, queries, _KEYS)))
            for key, file in enumerate(files)
        ]
        for sort in kill:
            group.create_task(_kill(fleet, VICTIMS[sort], files, Random(f"{sort} {number}")))
    seen = await _tally(place)
    seen.subtract(before)
    seen.update(kills=len(kill), overlaps=0)
    for file, tasks in zip(files, (one.result() for one in asked), strict=True):
        seen.update(file.read_text().split())
        seen.update((str(task.state) for task in tasks), results=len({task.output for task in tasks}))
    return seen


async def _query(place: Place, file: Path, work: dict[str, Any], numbers: range) -> list[TaskRow]:
    """Submit a run for each query of a key; return their tasks once all have ended."""
    workflow = {"workflow": "query", "params": {"file": ""}, "tasks": {"query": {**work, "cache": {"ttl": "1d"}}}}
    requests = [RunRequest(key=f"{file.name}-{n}", params={"file": str(file)}) for n in numbers]
    left: list[TaskRef] = []
    for first in range(0, len(requests), _AT_ONCE):
        for answer in await place.client.submit(workflow, requests[first : first + _AT_ONCE]):
            assert answer.run is not None, answer.problems
            left.append(TaskRef(RunId(answer.run), 0))
    ended: dict[TaskRef, TaskRow] = {}
    while left:  # by the store: events are lost with their scheduler
        rows = await place.store.read(lambda tx: tx.tasks.load(left[:_AT_ONCE]))
        ended |= (new := {ref: row for ref, row in rows.items() if row.finished_at})
        left[:] = [ref for ref in left if ref not in new]
        while not place.client.heard.empty():
            place.client.heard.get_nowait()
        await asyncio.sleep(0 if new else 0.25)
    return [*ended.values()]


async def _kill(fleet: Fleet, names: Sequence[str], files: Sequence[Path], rng: Random) -> None:
    """Kill one of these programs while the first leader works, or just after; and start it again."""
    while not any(file.stat().st_size for file in files):  # noqa: ASYNC110 - other processes write them
        await asyncio.sleep(0.05)
    await asyncio.sleep(rng.uniform(0, 1.25 * _WORK_S))
    await asyncio.to_thread(fleet.kill, name := rng.choice(names))
    fleet.again(name)


async def _tally(place: Place) -> Counter[str]:
    row = await place.store.read(lambda tx: tx.dispatch.tallies.one("default"))
    return Counter({name: getattr(row, name) if row else 0 for name in _COUNTS})

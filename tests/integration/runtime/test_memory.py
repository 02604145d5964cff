"""A finished run must leave no objects behind in the services or the client."""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest

from tests.support.function_worker import load_app
from tests.support.servers.embedded import start_embedded
from tests.support.waiting import wait_until
from warrener import AsyncClient, GatewayUnavailableError
from warrener_services.control_plane.rules import stored_spec

pytestmark = pytest.mark.slow

ROUNDS = 100
CONCURRENCY = 5
APP = 'import warrener\n@warrener.task(worker="memory")\ndef echo(value): return value\n'
CALL = {"call": {"function": "memory.echo", "args": {"value": "{{ params.value }}"}}}
JOB = {"argv": ["echo", "{{ params.value }}"]}


def count_objects() -> Counter[str]:
    """Count the live objects by type, including strings and others that the garbage collector does not track."""
    gc.unfreeze()
    gc.collect()
    pending = gc.get_objects()
    seen = {id(item): item for item in pending}
    while pending:
        parent = pending.pop()
        # The garbage collector skips the keys of a dict if all of them are strings.
        for item in (*gc.get_referents(parent), *(parent if type(parent) is dict else ())):
            if id(item) not in seen:
                seen[id(item)] = item
                pending.append(item)
    return Counter(type(item).__name__ for item in seen.values())


async def count_retained_objects(state: Path) -> Counter[str]:
    async def run_rounds(values: range) -> None:
        for value in values:
            assert await client.call("memory.echo", value=value) == value
            for name, fields in (("call", CALL), ("job", JOB)):
                workflow = {"workflow": name, "params": {"value": 0}, "tasks": {"only": fields}}
                await (await client.submit(workflow, params={"value": value})).result()

    async def count_after(values: range) -> Counter[str]:
        await asyncio.gather(*(run_rounds(values[n::CONCURRENCY]) for n in range(CONCURRENCY)))
        stored_spec._parsed_specs.clear()  # This cache is bounded, but thousands of runs fit into it.
        return count_objects()

    async with (
        start_embedded(state, slots=CONCURRENCY, apps=[load_app(state, APP)], with_gateway=True) as installation,
        AsyncClient(installation.settings.listen_url, token="") as client,
    ):
        await wait_until(client.get_health, lambda health: health.store, ignore=GatewayUnavailableError)
        # A leak grows in every interval. A statement that is compiled on its first use, or a pending timer, does not.
        before, growth = await count_after(range(ROUNDS)), None
        for interval in range(1, 6):
            after = await count_after(range(interval * ROUNDS, (interval + 1) * ROUNDS))
            growth = after - before if growth is None else growth & (after - before)
            growth = Counter({name: count for name, count in growth.items() if count >= ROUNDS / 2})
            if not growth:
                break
            before = after
    return growth


def measure(state: Path) -> Counter[str]:
    return asyncio.run(count_retained_objects(state))


def test_finished_runs_leave_no_objects_behind(tmp_path: Path) -> None:
    # In this process, earlier tests have filled the caches, and pytest keeps the log records.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        assert pool.submit(measure, tmp_path).result() == {}

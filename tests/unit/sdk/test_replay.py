"""In whatever order its calls and timers end, a replay of a workflow function observes what the first execution did."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from tests.support.driver_host import StubHost
from warrener import as_completed, task, wait, workflow
from warrener.sdk.futures import ACTIVE_RUNNER
from warrener.sdk.workflow_function.call_values import CallValues
from warrener.sdk.workflow_function.driver import Driver


class RandomScheduler(StubHost):
    """The host of a driver, which ends its calls in a random order, and may cancel its run."""

    def __init__(self, rng: Random, history: list[dict[str, Any]]) -> None:
        self.history = history
        self._rng = rng
        self._cancels_at = rng.randrange(200)
        self._names: list[str] = []
        self._active: list[str] = []
        self._driver = Driver(self, CallValues(self, "/no/values", "/no/fetched", ""), "run", {})
        self._driver.receive([*history], len(history))

    def run(self, function: Any, seed: int) -> list[object]:
        """Execute a function, and return what it has observed."""
        seen: list[object] = []
        token = ACTIVE_RUNNER.set(self._driver)
        try:
            _, error = self._driver.run(function, (seed, seen), {})
        finally:
            ACTIVE_RUNNER.reset(token)
        return [*seen, repr(error)]

    def end_turn(self, turn: dict[str, Any]) -> None:
        position = len(self.history)
        ends = {self._names[n]: "cancelled" for n in turn["cancels"] if self._names[n] in self._active}
        recorded = []
        for call in turn["calls"]:
            recorded.append([call["name"], call["signature"], "", len(self._names) if "task" in call else None])
            self._names.append(call["name"])
            self._active.append(call["name"])
            ends |= {} if "task" in call else {call["name"]: "cancelled"}
        for name in self._rng.sample(self._active, min(len(self._active), self._rng.randint(1, 3))):
            ends.setdefault(name, "succeeded")
        self._active = [name for name in self._active if name not in ends]
        entries = [{"calls": recorded}, *({"name": name, "state": state} for name, state in ends.items())]
        if position >= self._cancels_at:
            self._cancels_at = 10**9
            entries.insert(1, {"cancelled_at": position})
        self.history += ({**entry, "time": position + 1.0} for entry in entries)
        self._driver.receive(self.history[position:], -1)

    def abort(self, message: str) -> None:
        pytest.fail(message)


@task
async def step(number: int) -> None:
    pass


@workflow
async def child(number: int) -> None:
    await asyncio.gather(step(number), asyncio.sleep(1))


@workflow
async def concurrent(seed: int, seen: list[object]) -> None:
    rng = Random(seed)
    limit = asyncio.Semaphore(2)

    async def limited(depth: int) -> None:
        async with limit:
            await step(len(seen))
        await act(depth)

    async def take_each(depth: int) -> None:
        for one in asyncio.as_completed([act(depth), act(depth), step.submit(len(seen))]):
            await one

    async def race(depth: int) -> None:
        _, pending = await asyncio.wait([asyncio.create_task(act(depth)) for _ in "abc"], return_when="FIRST_COMPLETED")
        for one in pending:
            one.cancel()

    async def act(depth: int) -> None:
        leaves = [
            lambda: step(len(seen)),
            lambda: step.map([len(seen), 0]),
            lambda: child(len(seen)),
            lambda: child.submit(len(seen)),
            lambda: asyncio.sleep(rng.choice([0, 1, 2])),
        ]
        branches = [
            lambda: asyncio.gather(act(depth - 1), limited(depth - 1)),
            lambda: asyncio.wait_for(act(depth - 1), 5),
            lambda: take_each(depth - 1),
            lambda: race(depth - 1),
        ]
        number = rng.random()
        try:
            with suppress(asyncio.TimeoutError):
                await rng.choice(branches if depth else leaves)()
        finally:
            seen.append((number, asyncio.get_running_loop().time()))
            await step(len(seen))

    await act(3)


@workflow
def polling(_: int, seen: list[object]) -> None:
    futures = step.submit_map(range(12))
    seen += [[future.done() for future in futures], [*map(repr, wait(futures, 5, "FIRST_COMPLETED").done)]]
    with suppress(TimeoutError):
        for future in as_completed(futures, 5):
            seen.append(repr(future))
    step(len(seen))


@pytest.mark.slow
@pytest.mark.parametrize(("function", "count"), [(concurrent, 6), (polling, 3)])
def test_replay_observes_the_same(function: Any, count: int) -> None:
    outcomes = set()
    for seed in range(count):
        history: list[dict[str, Any]] = []
        first = RandomScheduler(Random(seed), history).run(function, seed)
        length = len(history)
        assert (RandomScheduler(Random(seed), history).run(function, seed), len(history)) == (first, length)
        outcomes.add(first[-1])
    assert {"None"} <= outcomes <= {"None", "CancelledError('the workflow was cancelled')"}, outcomes

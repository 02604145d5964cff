"""How long others wait while a very large run is written, paused, resumed, cancelled and rerun."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import dataclass
from random import Random
from typing import Any

from benchmarks.installation import Place, calls
from tests.support.waiting import until
from warrener.core.ids import RunId
from warrener.core.json_utils import compact
from warrener.core.run_states import RunState
from warrener.core.task_states import FINAL, State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.messages.submissions import RunRequest
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row, make_run

_WITHIN_S = 300
_LOOK_EVERY_S = 0.3
_NOBODYS = {"function": "nobody.noop", "args": {}}
"""No worker has this app, so its tasks stay ready."""


@dataclass(slots=True)
class _Asked:
    """An urgent call: when it was sent, and when its result was there."""

    begun_s: float
    ended_s: float = math.inf

    @property
    def waited_s(self) -> float:
        """How long it took, or has taken until now."""
        return min(self.ended_s, time.monotonic()) - self.begun_s


async def large(place: Place, tasks: int) -> dict[str, object]:
    """A run of `--tasks` tasks, and a map of as many items, are written, paused, resumed, cancelled and rerun."""
    found: dict[str, object] = {"tasks": tasks}
    items = {"over": [*range(tasks)], "max_items": tasks}
    workflows: dict[str, dict[str, Any]] = {
        "run": {f"t{n}": {"call": _NOBODYS} for n in range(tasks)},
        "map": {"each": {"for_each": items, "call": _NOBODYS}},
    }
    longest_ms = 0
    for name, made in workflows.items():
        asked: list[_Asked] = []
        asking = asyncio.create_task(_ask(place, name, asked))
        async for what, begun_s, ended_s in _handled(place, name, made):
            waited_ms = round(1000 * max(one.waited_s for one in asked if one.ended_s > begun_s))
            found |= {f"{name}_{what}_s": round(ended_s - begun_s, 1), f"{name}_{what}_others_ms": waited_ms}
            longest_ms = max(longest_ms, waited_ms)
        asking.cancel()
        await asyncio.wait([asking])
    return {**found, "others_ms": longest_ms, "goal": "others_ms <= 1000", "met": longest_ms <= 1000}


async def _ask(place: Place, name: str, asked: list[_Asked]) -> None:
    """Make urgent calls one after another."""
    workflow, number = calls("noop", 1), 0
    while True:
        asked.append(_Asked(time.monotonic()))
        number += 1
        (answer,) = await place.client.submit(workflow, [RunRequest(key=f"{name}-{number}", priority=9)])
        assert answer.run is not None, answer.problems
        while (event := await place.client.heard.get()).run != answer.run or event.state != "succeeded":
            pass
        asked[-1].ended_s = time.monotonic()


async def _handled(place: Place, name: str, tasks: dict[str, Any]) -> AsyncIterator[tuple[str, float, float]]:
    """Do one thing after another to a run; yield each with its beginning and its end."""
    text = compact({"workflow": f"large-{name}", "tasks": tasks})
    definition = await asyncio.to_thread(Definition.accepted, text)  # it takes seconds
    now = await place.store.now()
    run = make_run("bench", definition, RunRequest(key=name), now=now, shards=place.settings.shards, rng=Random())
    changes = Changes(definitions=[definition_row(definition, now)], new_runs=[run])
    begun_s = time.monotonic()
    await place.store.transact(lambda tx: tx.write(changes))
    await _come_to(place, run.id, {RunState.RUNNING}, lambda states: states.keys() <= {State.READY, State.DEFERRED})
    yield "write", begun_s, time.monotonic()
    steps: list[tuple[What, Collection[str], Callable[[dict[str, int]], bool]]] = [
        ("pause", {RunState.RUNNING}, lambda states: State.READY not in states),
        ("resume", {RunState.RUNNING}, lambda states: State.WAITING not in states),
        ("cancel", {RunState.CANCELLED}, lambda states: states.keys() <= FINAL),
        ("rerun", {RunState.RUNNING}, lambda states: states.keys() <= {State.READY, State.DEFERRED}),
    ]
    for what, run_states, is_done in steps:
        begun_s = time.monotonic()
        wish = Wish(run.id, what, await place.store.now())
        await place.store.transact(lambda tx, wish=wish: tx.write(Changes(wanted=[wish])))  # type: ignore[misc]
        await _come_to(place, run.id, run_states, is_done)
        yield what, begun_s, time.monotonic()


async def _come_to(
    place: Place, run: RunId, states: Collection[str], is_done: Callable[[dict[str, int]], bool]
) -> None:
    """Wait until a run is in one of these states, and its tasks are, too."""

    async def look() -> tuple[str, dict[str, int]]:
        await asyncio.sleep(_LOOK_EVERY_S)
        return await place.store.read(lambda tx: (tx.runs.load([run])[run].state, tx.tasks.counts_of_run(run)))

    await until(look, lambda found: found[0] in states and is_done(found[1]), within_s=_WITHIN_S)

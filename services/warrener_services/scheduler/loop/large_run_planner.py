"""Large runs are planned apart from the ticks, and written a part at a tick.

A new run is `accepted` until the store has all of it, and an ended one that goes on has an intent until then. So a
scheduler that takes its shard over meanwhile finds it, and goes on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import structlog

from warrener.core.clock import Clock
from warrener.core.ids import RunId
from warrener_services.scheduler.engine import Engine
from warrener_services.scheduler.loop.planning_process import Apart, EndedEarly
from warrener_services.scheduler.state.large_runs import Growth
from warrener_services.scheduler.state.validation import set_aside
from warrener_services.scheduler.tick.alerts import run_left_aside

log = structlog.get_logger(__name__)

_AHEAD = 2
"""How many parts of a run wait in memory for their tick."""
_PAUSE_S = 0.02


class LargeRuns:
    """Has large runs thought through, one at a time, beside the scheduler's loop."""

    def __init__(self, engine: Engine, apart: Apart, clock: Clock, woken: Callable[[], object]) -> None:
        """`woken` is called whenever a part is ready for a tick."""
        self._engine, self._apart, self._clock, self._woken = engine, apart, clock, woken
        self._asked: asyncio.Queue[RunId] = asyncio.Queue()

    def ask(self, run: RunId) -> None:
        """Ask for the parts of a run that a tick found too large."""
        self._asked.put_nowait(run)

    async def run(self) -> None:
        """Think the runs through that were asked for, until cancelled."""
        while True:
            run = await self._asked.get()
            growth = self._engine.book.growths.get(run)
            if growth is not None:
                await self._grow(run, growth)

    async def _grow(self, run: RunId, growth: Growth) -> None:
        """Hand the parts of a run to the ticks, until the last one is written, or the run is cancelled."""
        book, has_parts = self._engine.book, False
        try:
            async with self._apart(self._engine.source(run, growth, self._clock.now())) as parts:
                async for part in parts:
                    if not await self._has_room(run, growth, _AHEAD):
                        return
                    growth.parts.append(part)
                    has_parts = True
                    book.look_by(self._clock.now())
                    self._woken()
        except EndedEarly as error:
            name = run if growth.intent is None else (run, growth.intent.id)
            set_aside(book, name, str(error), self._clock.now(), run_left_aside(run, str(error)))
            has_parts = False
        if has_parts:
            await self._has_room(run, growth, 0)
        elif book.growths.get(run) is growth:
            del book.growths[run]

    async def _has_room(self, run: RunId, growth: Growth, most: int) -> bool:
        """Wait until fewer parts than `most` wait.

        Return False once ticks take none: after any doubt the book is another one.
        """
        while wanted := self._engine.book.growths.get(run) is growth:
            if len(growth.parts) < most:
                break
            await asyncio.sleep(_PAUSE_S)  # ticks may take them in another thread, which can set no event
        return wanted

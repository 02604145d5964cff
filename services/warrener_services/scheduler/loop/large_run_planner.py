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
from warrener_services.scheduler.engine import SchedulerEngine
from warrener_services.scheduler.loop.planning_process import PlanningAbortedError, PlanningRunner
from warrener_services.scheduler.state.large_runs import ChunkedExpansion
from warrener_services.scheduler.state.validation import quarantine_row
from warrener_services.scheduler.tick.alerts import build_run_quarantined_alert

log = structlog.get_logger(__name__)

_MAX_BUFFERED_CHUNKS = 2
"""How many parts of a run wait in memory for their tick."""
_POLL_INTERVAL_S = 0.02


class LargeRunPlanner:
    """Has large runs thought through, one at a time, beside the scheduler's loop."""

    def __init__(
        self, engine: SchedulerEngine, runner: PlanningRunner, clock: Clock, on_chunk: Callable[[], object]
    ) -> None:
        """`woken` is called whenever a part is ready for a tick."""
        self._engine, self._runner, self._clock, self._on_chunk = engine, runner, clock, on_chunk
        self._requests: asyncio.Queue[RunId] = asyncio.Queue()

    def request(self, run: RunId) -> None:
        """Ask for the parts of a run that a tick found too large."""
        self._requests.put_nowait(run)

    async def run(self) -> None:
        """Think the runs through that were asked for, until cancelled."""
        while True:
            run = await self._requests.get()
            expansion = self._engine.state.expansions.get(run)
            if expansion is not None:
                await self._plan_run(run, expansion)

    async def _plan_run(self, run: RunId, expansion: ChunkedExpansion) -> None:
        """Hand the parts of a run to the ticks, until the last one is written, or the run is cancelled."""
        state, has_chunks = self._engine.state, False
        try:
            async with self._runner(self._engine.build_planning_job(run, expansion, self._clock.now())) as chunks:
                async for chunk in chunks:
                    if not await self._wait_for_capacity(run, expansion, _MAX_BUFFERED_CHUNKS):
                        return
                    expansion.chunks.append(chunk)
                    has_chunks = True
                    state.schedule_poll(self._clock.now())
                    self._on_chunk()
        except PlanningAbortedError as error:
            name = run if expansion.command is None else (run, expansion.command.id)
            quarantine_row(state, name, str(error), self._clock.now(), build_run_quarantined_alert(run, str(error)))
            has_chunks = False
        if has_chunks:
            await self._wait_for_capacity(run, expansion, 0)
        elif state.expansions.get(run) is expansion:
            del state.expansions[run]

    async def _wait_for_capacity(self, run: RunId, expansion: ChunkedExpansion, max_chunks: int) -> bool:
        """Wait until fewer parts than `most` wait.

        Return False once ticks take none: after any doubt the book is another one.
        """
        while is_wanted := self._engine.state.expansions.get(run) is expansion:
            if len(expansion.chunks) < max_chunks:
                break
            await asyncio.sleep(_POLL_INTERVAL_S)  # ticks may take them in another thread, which can set no event
        return is_wanted

"""Plans large runs in the background, and hands their chunks to the ticks, which write one chunk each.

Until the last chunk is written, a run stays `accepted`. A scheduler that takes over the shard therefore finds
the unfinished work and continues it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import structlog

from warrener.core.clock import Clock
from warrener.model.ids import RunId
from warrener_services.scheduler.engine import SchedulerEngine
from warrener_services.scheduler.lifecycle.expansion import NewRunPlanningJob
from warrener_services.scheduler.loop.planning_process import PlanningRunner
from warrener_services.scheduler.state.runs import ChunkedRunExpansion, PlanningAbortedError

log = structlog.get_logger(__name__)

_MAX_BUFFERED_CHUNKS = 2
"""The maximum number of a run's chunks that wait in memory to be written."""
_POLL_INTERVAL_S = 0.02


class LargeRunPlanner:
    """Plans large runs one at a time, concurrently with the tick loop."""

    def __init__(
        self, engine: SchedulerEngine, runner: PlanningRunner, clock: Clock, on_chunk: Callable[[], object]
    ) -> None:
        """Create a planner that calls `on_chunk` whenever a chunk is ready to be written."""
        self._engine = engine
        self._runner = runner
        self._clock = clock
        self._on_chunk = on_chunk
        self._requests: asyncio.Queue[RunId] = asyncio.Queue()

    def request(self, run: RunId) -> None:
        """Queue a run for planning because it is too large for one tick."""
        self._requests.put_nowait(run)

    async def run(self) -> None:
        """Plan the requested runs until cancelled."""
        while True:
            run = await self._requests.get()
            expansion = self._engine.state.runs.expansions.get(run)
            if expansion is not None:
                await self._plan_run(run, expansion)

    async def _plan_run(self, run: RunId, expansion: ChunkedRunExpansion) -> None:
        """Plan a large run, and hand its chunks to the ticks until the last one is written or the run is cancelled."""
        state = self._engine.state
        has_chunks = False
        try:
            async with self._runner(NewRunPlanningJob(run, self._clock.now())) as chunks:
                async for chunk in chunks:
                    if not await self._wait_for_capacity(run, expansion, _MAX_BUFFERED_CHUNKS):
                        return
                    expansion.chunks.append(chunk)
                    has_chunks = True
                    state.schedule_poll(self._clock.now())
                    self._on_chunk()
        except PlanningAbortedError as error:
            expansion.error = error
            state.schedule_poll(self._clock.now())
            self._on_chunk()
            return
        if has_chunks:
            await self._wait_for_capacity(run, expansion, 0)
        elif state.runs.expansions.get(run) is expansion:
            del state.runs.expansions[run]

    async def _wait_for_capacity(self, run: RunId, expansion: ChunkedRunExpansion, max_chunks: int) -> bool:
        """Wait until fewer than `max_chunks` chunks are buffered.

        Returns:
            False if the ticks no longer take chunks of this expansion, for example because the state was reloaded.
        """
        while is_wanted := self._engine.state.runs.expansions.get(run) is expansion:
            if len(expansion.chunks) < max_chunks:
                break
            # Poll, because ticks may run in another thread, which cannot set an asyncio event.
            await asyncio.sleep(_POLL_INTERVAL_S)
        return is_wanted

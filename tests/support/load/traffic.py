"""The traffic: runs submitted by several ways, at a rate; the history has when each was asked for and accepted."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from random import Random

from tests.support.history.log import HistoryLog, now_s
from tests.support.load.clients import LoadClient
from tests.support.load.generator import LoadRequest
from warrener.core.ids import RunId

_DRAIN_TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True)
class SubmittedRun:
    """A run that was accepted: by which way it came, and when it was asked for."""

    request: LoadRequest
    transport: str
    submitted_s: float


class TrafficDriver:
    """Submits, and knows what was accepted."""

    def __init__(self, load_clients: Mapping[str, LoadClient], history: HistoryLog, rng: Random) -> None:
        self._clients, self._rng, self._history = load_clients, rng, history
        self.sent: dict[RunId, SubmittedRun] = {}
        self.gateway_accepted_s = 0.0

    def get_submitted_s(self, run: str) -> float:
        """Return when a run was asked for; 0 for one that is not of this traffic."""
        sent = self.sent.get(RunId(run))
        return 0.0 if sent is None else sent.submitted_s

    @asynccontextmanager
    async def submit_in_background(self, load: Iterator[LoadRequest], *, rate: float) -> AsyncIterator[None]:
        """Submit at a rate as long as the context lasts; at its end, wait until every run is accepted."""
        stop = asyncio.Event()
        flow = asyncio.create_task(self.submit_at_rate(load, rate=rate, stop=stop))
        try:
            yield
            stop.set()
            with suppress(TimeoutError):
                async with asyncio.timeout(_DRAIN_TIMEOUT_S):
                    await flow
        finally:
            flow.cancel()
            await asyncio.wait([flow])
        if not flow.cancelled():
            flow.result()

    async def submit_at_rate(self, load: Iterator[LoadRequest], *, rate: float, stop: asyncio.Event) -> None:
        """Submit a load until it ends, or is over; returns when every run is accepted."""
        async with asyncio.TaskGroup() as tasks:
            for request in load:
                tasks.create_task(self.submit(request))
                with suppress(TimeoutError):
                    async with asyncio.timeout(1 / rate):
                        await stop.wait()
                if stop.is_set():
                    break

    async def submit(self, request: LoadRequest, transport: str = "") -> RunId:
        """Submit one run, perhaps twice, and cancel it if it is one of those; returns when it is accepted."""
        transport = transport or self._rng.choice(sorted(self._clients))
        client = self._clients[transport]
        submitted_s = now_s()
        self._history.append("submitted", key=request.run.key, expected=request.expected)
        for _ in range(2 if request.twice else 1):
            run = await client.submit(request.workflow, request.run)
            self.sent.setdefault(run, SubmittedRun(request, transport, submitted_s))
            self._history.append("accepted", key=request.run.key, run=run)
        if transport == "gateway":
            self.gateway_accepted_s = now_s()
        if request.cancel:
            await asyncio.sleep(self._rng.uniform(0, 0.5))
            await client.cancel(run)
        return run

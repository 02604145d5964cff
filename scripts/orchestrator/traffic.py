"""Submit runs at a fixed rate through several clients, and log each submission and acceptance to the history."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from random import Random

from scripts.orchestrator.clients import LoadClient
from scripts.orchestrator.generator import LoadRequest
from scripts.orchestrator.history.log import HistoryLog, now_s
from warrener.model.ids import RunId

_DRAIN_TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True)
class SubmittedRun:
    """An accepted run, with the client that submitted it and the time of submission."""

    request: LoadRequest
    transport: str
    submitted_s: float


class TrafficDriver:
    """Submits load requests, and keeps track of the accepted runs in `sent`."""

    def __init__(self, load_clients: Mapping[str, LoadClient], history: HistoryLog, rng: Random) -> None:
        self._clients, self._rng, self._history = load_clients, rng, history
        self.sent: dict[RunId, SubmittedRun] = {}
        self.gateway_accepted_s = 0.0

    def get_submitted_s(self, run: str) -> float:
        """Return the time at which a run was submitted, or 0 if this driver did not submit it."""
        sent = self.sent.get(RunId(run))
        return 0.0 if sent is None else sent.submitted_s

    @asynccontextmanager
    async def submit_in_background(self, load: Iterator[LoadRequest], *, rate: float) -> AsyncIterator[None]:
        """Submit `rate` runs per second while the context is open. On exit, wait until all of them are accepted."""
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
        """Submit `rate` runs per second until `load` is exhausted or `stop` is set, and wait until all are accepted."""
        async with asyncio.TaskGroup() as tasks:
            for request in load:
                tasks.create_task(self.submit(request))
                with suppress(TimeoutError):
                    async with asyncio.timeout(1 / rate):
                        await stop.wait()
                if stop.is_set():
                    break

    async def submit(self, request: LoadRequest, transport: str = "") -> RunId:
        """Submit one run and return its ID once it is accepted. Submit it twice or cancel it if the request says so."""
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

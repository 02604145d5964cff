"""The traffic: runs submitted by several ways, at a rate; the history has when each was asked for and accepted."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from random import Random

from tests.support.history.log import History, now_s
from tests.support.load.clients import Client
from tests.support.load.generator import Request
from warrener.core.ids import RunId

_PATIENCE_S = 60.0


@dataclass(frozen=True, slots=True)
class Sent:
    """A run that was accepted: by which way it came, and when it was asked for."""

    request: Request
    way: str
    asked_s: float


class Traffic:
    """Submits, and knows what was accepted."""

    def __init__(self, ways: Mapping[str, Client], history: History, rng: Random) -> None:
        self._ways, self._rng, self._history = ways, rng, history
        self.sent: dict[RunId, Sent] = {}
        self.gateway_accepted_s = 0.0

    def asked_s(self, run: str) -> float:
        """Return when a run was asked for; 0 for one that is not of this traffic."""
        sent = self.sent.get(RunId(run))
        return 0.0 if sent is None else sent.asked_s

    @asynccontextmanager
    async def flowing(self, load: Iterator[Request], *, rate: float) -> AsyncIterator[None]:
        """Submit at a rate as long as the context lasts; at its end, wait until every run is accepted."""
        over = asyncio.Event()
        flow = asyncio.create_task(self.flow(load, rate=rate, over=over))
        try:
            yield
            over.set()
            with suppress(TimeoutError):
                async with asyncio.timeout(_PATIENCE_S):
                    await flow
        finally:
            flow.cancel()
            await asyncio.wait([flow])
        if not flow.cancelled():
            flow.result()

    async def flow(self, load: Iterator[Request], *, rate: float, over: asyncio.Event) -> None:
        """Submit a load until it ends, or is over; returns when every run is accepted."""
        async with asyncio.TaskGroup() as tasks:
            for request in load:
                tasks.create_task(self.one(request))
                with suppress(TimeoutError):
                    async with asyncio.timeout(1 / rate):
                        await over.wait()
                if over.is_set():
                    break

    async def one(self, request: Request, way: str = "") -> RunId:
        """Submit one run, perhaps twice, and cancel it if it is one of those; returns when it is accepted."""
        way = way or self._rng.choice(sorted(self._ways))
        client = self._ways[way]
        asked_s = now_s()
        self._history.note("submitted", key=request.run.key, expected=request.expected)
        for _ in range(2 if request.twice else 1):
            run = await client.submit(request.workflow, request.run)
            self.sent.setdefault(run, Sent(request, way, asked_s))
            self._history.note("accepted", key=request.run.key, run=run)
        if way == "gateway":
            self.gateway_accepted_s = now_s()
        if request.cancel:
            await asyncio.sleep(self._rng.uniform(0, 0.5))
            await client.cancel(run)
        return run

"""A campaign: submit a load at a rate, and follow every run to its end by what the broker says."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random

from tests.support.history.log import History
from tests.support.load.amqp_client import Orchestrator
from tests.support.load.clients import ByBroker
from tests.support.load.generator import Request
from tests.support.load.traffic import Traffic
from warrener.core.run_states import FINAL

ASK_EVERY_S = 3.0
"""How often to ask for the state of runs whose events did not come: a lost event is no lost run."""
_ASKED_AT_ONCE = 200


class Ends:
    """The ends that were heard of, by key."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._known: dict[str, set[str]] = {}
        self.news = asyncio.Event()

    def hear(self, key: str, state: str) -> None:
        """Take in a state; an end is written down when it is first heard."""
        if state in FINAL and state not in self._known.get(key, ()):
            self._known.setdefault(key, set()).add(state)
            self._history.note("heard", key=key, state=state)
            self.news.set()

    def are_missing(self, traffic: Traffic) -> bool:
        """Tell whether something was accepted that has not ended."""
        return len(self._known) < len(traffic.sent)

    def missing(self, traffic: Traffic) -> list[Request]:
        """Return what was accepted and has not ended."""
        return [sent.request for sent in traffic.sent.values() if sent.request.run.key not in self._known]


async def campaign(
    orchestrator: Orchestrator, load: list[Request], history: History, *, rate: float, timeout_s: float
) -> None:
    """Carry a load through; returns when every accepted run has ended, or the time is over."""
    traffic, ends = Traffic({"broker": ByBroker(orchestrator)}, history, Random()), Ends(history)
    listening = asyncio.create_task(_listen(orchestrator, ends))
    try:
        with suppress(TimeoutError):  # what is open by then is lost; the history says so
            async with asyncio.timeout(timeout_s):
                await traffic.flow(iter(load), rate=rate, over=asyncio.Event())
                await _until_ended(orchestrator, traffic, ends)
    finally:
        listening.cancel()


async def _until_ended(orchestrator: Orchestrator, traffic: Traffic, ends: Ends) -> None:
    """Wait for the events; now and then ask for the state of what is still open, by submitting it again."""
    while ends.are_missing(traffic):
        with suppress(TimeoutError):
            async with asyncio.timeout(ASK_EVERY_S):
                while ends.are_missing(traffic):
                    await ends.news.wait()
                    ends.news.clear()
        if still_open := ends.missing(traffic)[:_ASKED_AT_ONCE]:
            workflow = still_open[0].workflow  # all have the same
            for answer in await orchestrator.submit(workflow, [request.run for request in still_open]):
                ends.hear(answer.key, answer.state)


async def _listen(orchestrator: Orchestrator, ends: Ends) -> None:
    while True:
        event = await orchestrator.heard.get()
        ends.hear(event.key, event.state)

"""Submit a load at a fixed rate, and follow each run to its final state through the broker's events."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random

from scripts.orchestrator.amqp_client import AmqpClient
from scripts.orchestrator.clients import AmqpLoadClient
from scripts.orchestrator.generator import LoadRequest
from scripts.orchestrator.history.log import HistoryLog
from scripts.orchestrator.traffic import TrafficDriver
from warrener.model.run_states import FINAL_RUN_STATES

POLL_INTERVAL_S = 3.0
"""How often to poll the state of runs whose events have not arrived. A lost event does not mean a lost run."""
_POLL_BATCH_SIZE = 200


class RunEndTracker:
    """Tracks the final states that were reported for each run key."""

    def __init__(self, history: HistoryLog) -> None:
        self._history = history
        self._known: dict[str, set[str]] = {}
        self.changed = asyncio.Event()

    def record_state(self, key: str, state: str) -> None:
        """Log a final state to the history the first time that it is reported for a key."""
        if state in FINAL_RUN_STATES and state not in self._known.get(key, ()):
            self._known.setdefault(key, set()).add(state)
            self._history.append("notified", key=key, state=state)
            self.changed.set()

    def has_unfinished(self, traffic: TrafficDriver) -> bool:
        """Return whether any accepted run has not finished."""
        return len(self._known) < len(traffic.sent)

    def list_unfinished(self, traffic: TrafficDriver) -> list[LoadRequest]:
        """Return the requests of the accepted runs that have not finished."""
        return [sent.request for sent in traffic.sent.values() if sent.request.run.key not in self._known]


async def run_campaign(
    orchestrator: AmqpClient, load: list[LoadRequest], history: HistoryLog, *, rate: float, timeout_s: float
) -> None:
    """Submit the load, and wait until every accepted run has finished or the timeout expires."""
    traffic, ends = TrafficDriver({"broker": AmqpLoadClient(orchestrator)}, history, Random()), RunEndTracker(history)
    listening = asyncio.create_task(_listen(orchestrator, ends))
    try:
        with suppress(TimeoutError):  # The history will show the unfinished runs as lost.
            async with asyncio.timeout(timeout_s):
                await traffic.submit_at_rate(iter(load), rate=rate, stop=asyncio.Event())
                await _wait_for_runs(orchestrator, traffic, ends)
    finally:
        listening.cancel()


async def _wait_for_runs(orchestrator: AmqpClient, traffic: TrafficDriver, ends: RunEndTracker) -> None:
    """Wait for the runs' events, and periodically poll the unfinished runs by submitting them again."""
    while ends.has_unfinished(traffic):
        with suppress(TimeoutError):
            async with asyncio.timeout(POLL_INTERVAL_S):
                while ends.has_unfinished(traffic):
                    await ends.changed.wait()
                    ends.changed.clear()
        if still_open := ends.list_unfinished(traffic)[:_POLL_BATCH_SIZE]:
            workflow = still_open[0].workflow  # All requests use the same workflow.
            for answer in await orchestrator.submit(workflow, [request.run for request in still_open]):
                ends.record_state(answer.key, answer.state)


async def _listen(orchestrator: AmqpClient, ends: RunEndTracker) -> None:
    while True:
        event = await orchestrator.events.get()
        ends.record_state(event.key, event.state)

"""The real gateway, scheduler engine and event processor on one in-memory database, with a manual clock."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from datetime import timedelta
from functools import cache
from random import Random
from types import SimpleNamespace
from typing import Any, TypeVar
from unittest.mock import patch

import httpx

from tests.reference.properties import ViolationError
from tests.support.event_loop import InlineExecutorLoop
from tests.support.scheduler_harness import SchedulerHarness, run_sync
from warrener.api.links import API_PREFIX
from warrener.broker.base import BrokerDelivery
from warrener.messages.base import MessageBody
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.file_requests import (
    InputQuery,
)
from warrener.messages.files import InputDigests
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.gateway.app import create_app
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.request_limits import RejectedRequestLogger
from warrener_services.gateway.storage.site_files import SiteFileClient
from warrener_services.gateway.submissions import validation
from warrener_services.scheduler.engine import PostCommitActions
from warrener_services.scheduler.events.processor import EventProcessor

T = TypeVar("T")

_MAX_TICKS_AT_ONE_TIME = 200
_FIRST_POLL_S = 0.03
"""A little longer than the gateway's first wait for the scheduler, so that most requests need one poll."""


class BusyLoopError(Exception):
    """The scheduler or the event processor never becomes idle."""


class _VirtualTimeLoop(InlineExecutorLoop):
    """An event loop that jumps to its next timer instead of sleeping."""

    def __init__(self) -> None:
        super().__init__()
        self._now_s = 0.0
        self._selector = self

    def time(self) -> float:
        return self._now_s

    def select(self, timeout_s: float) -> list[Any]:
        self._now_s += timeout_s
        return []

    def _process_events(self, events: list[Any]) -> None:
        """Do nothing, because this loop has no sockets."""


class _CurrentGateway:
    """Forwards to the gateway of the current scenario, because building the app takes longer than many scenarios."""

    gateway: GatewayContext

    def __getattr__(self, name: str) -> Any:
        return getattr(_CurrentGateway.gateway, name)


async def _report_unchanged_inputs(_: SiteFileClient, queries: Sequence[InputQuery], *__: object) -> list[InputDigests]:
    """Answer in place of a job worker. The simulated jobs read no files."""
    return [InputDigests(n=query.n, change="") for query in queries]


@cache
def _get_transport() -> httpx.ASGITransport:
    return httpx.ASGITransport(
        create_app(_CurrentGateway(), tokens=TokenAuthenticator(""), rejections=RejectedRequestLogger())
    )


class Cluster(SchedulerHarness):
    """All services except the workers. `after_tick` is called after each tick of the scheduler."""

    def __init__(self, seed: int, after_tick: Callable[[], None]) -> None:
        super().__init__(seed=seed, shards=2)
        self._after_tick = after_tick
        self._transitions: list[str] = []
        clock = SimpleNamespace(now=lambda: self.now)
        self._gateway = GatewayContext(self.store, None, clock, Random(seed), "gateway", shards=self.config.shards)
        self._event_processor = EventProcessor(self.store, clock.now, self.config.shards, self.config.rng)
        self._event_processor_has_work = False

    def run_until_complete(self, scenario: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine that sends requests to this cluster."""

        async def main() -> T:
            writer = asyncio.create_task(self._gateway.submission_writer.run())
            try:
                return await scenario()
            finally:
                writer.cancel()

        _CurrentGateway.gateway = self._gateway
        # The gateway normally generates run IDs from the system's random source, and IDs break ties between runs.
        with (
            patch.object(validation, "_rng", self._gateway.rng),
            patch.object(SiteFileClient, "query_inputs", _report_unchanged_inputs),
            asyncio.Runner(loop_factory=_VirtualTimeLoop) as runner,
        ):
            return runner.run(main())

    async def request(self, method: str, path: str, body: Any, meanwhile: Callable[[float], None]) -> httpx.Response:
        """Send a request to the gateway. While it waits, `meanwhile` is called with the seconds that have passed."""
        request = httpx.Request(method, f"http://gateway{API_PREFIX}{path}", json=body)
        sending = asyncio.create_task(_get_transport().handle_async_request(request))
        await asyncio.sleep(0.001)
        self.now += timedelta(milliseconds=1)
        if method != "GET":
            self._event_processor_has_work |= self._gateway._wake_event_processor
            self._gateway._wake_event_processor = False
            self.settle(SchedulerWakeupMessage(shards=[*self.epochs], event_processor=True))
        poll_s = _FIRST_POLL_S
        while not (await asyncio.wait([sending], timeout=poll_s))[0]:
            meanwhile(poll_s)
            poll_s = 1.0
        response = sending.result()
        await response.aread()
        return response

    def settle(self, *messages: MessageBody) -> None:
        """Deliver messages, and run the scheduler and the event processor until both are idle.

        Raises:
            ViolationError: If they have left work that only the periodic poll would find.
        """
        self._run_until_idle(*messages)
        if self._transitions:
            self._transitions = []
            self._run_until_idle(SchedulerWakeupMessage(shards=[*self.epochs], event_processor=True))
            if self._transitions:
                raise ViolationError("latency/poll", f"these waited for the periodic poll: {self._transitions}")

    def _run_until_idle(self, *messages: MessageBody) -> None:
        for _ in range(_MAX_TICKS_AT_ONE_TIME):
            self.deliver(*messages)
            messages = ()
            if self._event_processor_has_work:
                due_at = run_sync(self._event_processor.step())
                self._event_processor_has_work = due_at is not None and due_at <= self.now
                if self._event_processor.shards_to_wake:
                    self._event_processor.shards_to_wake.clear()
                    messages = (SchedulerWakeupMessage(shards=[*self.epochs], event_processor=True),)
            if not messages and not self._event_processor_has_work and self.engine.state.next_poll_at > self.now:
                return
        raise BusyLoopError(f"the scheduler is still busy after {_MAX_TICKS_AT_ONE_TIME} ticks without any input")

    def advance_time(self, seconds: float) -> None:
        self.now += timedelta(seconds=seconds)
        self._event_processor_has_work = True

    def restart_scheduler(self) -> None:
        self.crash()
        self.events.clear()  # The new scheduler publishes the most recent events again.
        self._event_processor = EventProcessor(self.store, lambda: self.now, self.config.shards, self.config.rng)
        self._event_processor_has_work = True

    def deliver(self, *bodies: MessageBody | BrokerDelivery) -> PostCommitActions:
        effects = super().deliver(*bodies)
        self._after_tick()
        return effects

    def _tick(
        self, tx: Transaction, deliveries: list[BrokerDelivery], sent: list[str]
    ) -> tuple[PostCommitActions, ChangeSet]:
        effects, changes = super()._tick(tx, deliveries, sent)
        self._event_processor_has_work |= effects.wakes_event_processor
        self._transitions += [
            f"{change.row.name}: {change.old_state} to {change.row.state}"
            for change in changes.tasks.updated
            if change.old_state != change.row.state
        ]
        return effects, changes

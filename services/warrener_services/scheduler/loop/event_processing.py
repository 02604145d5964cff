"""Runs the event processor in the scheduler that leads its shard, and sends its sensor checks to workers."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime, timedelta

from warrener.broker.base import Broker
from warrener.core.clock import Clock
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import BrokerUnavailableError, InvalidMessageError, StoreUnavailableError
from warrener.external.base import validate_output
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.sensors import (
    MAX_SENSOR_CHECKS,
    SENSOR_CHECK_TIMEOUT_S,
    SensorCheckRequest,
    SensorCheckResponse,
    SensorResult,
)
from warrener.model.ids import new_token
from warrener.model.task_queues import TaskQueue
from warrener.runtime.component_restarts import run_with_restarts
from warrener.runtime.messaging import build_hint_message
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.worker_requests import request_reply
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.engine import SchedulerEngine
from warrener_services.scheduler.events.conditions.base import SensorRequest
from warrener_services.scheduler.events.processor import EventProcessor
from warrener_services.scheduler.state.polling import POLL_INTERVAL
from warrener_services.scheduler.state.workers.models import WorkerRecord

_IDLE_PAUSE = timedelta(seconds=30)
"""An idle scheduler signals when it becomes busy, which it also does after wakeups may have been lost."""
_MIN_PAUSE_S = 0.002
_MAX_REQUESTS = 64
_MAX_REQUESTS_PER_TARGET = 4
"""The maximum number of concurrent sensor requests per worker pool and per target, so a hung one blocks no others."""


class EventProcessorLoop:
    """Runs a step of the event processor when `signal` is set, when work is due, and periodically."""

    def __init__(
        self, engine: SchedulerEngine, store: Store, broker: Broker, clock: Clock, config: SchedulerConfig
    ) -> None:
        self._engine = engine
        self._broker = broker
        self._clock = clock
        self._config = config
        self._processor = EventProcessor(
            store, clock.now, config.shards, config.rng, config.cpu_clock, default_target=config.default_target
        )
        self.signal = asyncio.Event()
        self._has_wakeups = asyncio.Event()
        self._in_flight: list[Mapping[str, SensorRequest]] = []
        self._results: dict[str, tuple[SensorRequest, SensorResult]] = {}

    async def run(self) -> None:
        """Process events until cancelled."""
        await run_with_restarts("dispatching", self._run)

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._publish_wakeups())
            while True:
                self.signal.clear()
                if (pause_s := await self._step(tasks)) > 0:
                    await wait_for_event(self.signal, pause_s)
                await asyncio.sleep(_MIN_PAUSE_S)

    async def _step(self, tasks: asyncio.TaskGroup) -> float:
        """Run one step, and return the number of seconds until the next one."""
        results = self._results
        self._results = {}
        due_at: datetime | None = self._clock.now() + POLL_INTERVAL  # This is when a failed step is repeated.
        with suppress(StoreUnavailableError):  # The tick loop already logs database outages.
            if results:
                await self._processor.handle_sensor_results(results)
            due_at = await self._processor.step()
        if self._processor.shards_to_wake:
            self._has_wakeups.set()
        self._send_sensor_checks(tasks)
        state = self._engine.state
        now = self._clock.now()
        # Ticks do not announce the inbox items that are not urgent, and those of other schedulers cannot be seen here.
        pause = POLL_INTERVAL if state.is_busy(now) or state.peers.others else _IDLE_PAUSE
        if due_at is not None:
            pause = min(pause, due_at - now)
        return pause.total_seconds()

    async def _publish_wakeups(self) -> None:
        """Notify the leaders of shards that have wakeups, in a single message. They also poll for them."""
        while True:
            await self._has_wakeups.wait()
            self._has_wakeups.clear()
            shards = sorted(self._processor.shards_to_wake)
            self._processor.shards_to_wake.clear()
            body = SchedulerWakeupMessage(shards=shards, event_processor=True)
            with suppress(BrokerUnavailableError):
                await self._broker.publish(build_hint_message("wake", body, new_token(self._config.rng)))

    def _send_sensor_checks(self, tasks: asyncio.TaskGroup) -> None:
        requests = self._processor.sensors.requests
        fleet = self._engine.state.fleet
        now = self._clock.now()
        groups = defaultdict[tuple[str, str | None, str | None, str], list[str]](list)
        for name in (name for batch in (*self._in_flight, self._results) for name in batch):
            requests.pop(name, None)
        for name, entry in requests.items():
            groups[entry[1:]].append(name)
        for (task_queue, site, circuit, project), names in groups.items():
            eligible = [
                entry
                for entry in fleet.list_known_for(project, TaskQueue(task_queue))
                if site in (None, entry.site) and fleet.is_alive(entry.name, now)
            ]
            pools = fleet.pools.list_serving(project)
            sent = (next(iter(batch.values())) for batch in self._in_flight)
            circuits = [entry.circuit for entry in sent if fleet.pools.list_serving(entry.project) == pools]
            capacity = (
                min(_MAX_REQUESTS_PER_TARGET - circuits.count(circuit), _MAX_REQUESTS - len(circuits))
                if eligible
                else len(names)
            )
            for first in range(0, len(names), MAX_SENSOR_CHECKS)[: max(0, capacity)]:
                batch = {name: requests.pop(name) for name in names[first : first + MAX_SENSOR_CHECKS]}
                if eligible:  # If no worker is eligible, the checks are dropped, and their waits request them again.
                    self._in_flight.append(batch)
                    tasks.create_task(self._request_checks(self._config.rng.choice(eligible), batch))

    async def _request_checks(self, worker: WorkerRecord, requests: Mapping[str, SensorRequest]) -> None:
        config = self._config
        request = SensorCheckRequest(
            instance_id=worker.instance_id,
            token=new_token(config.rng),
            checks=[entry.check for entry in requests.values()],
        )
        try:
            response = await request_reply(
                self._broker,
                config.name,
                worker.name,
                request,
                SensorCheckResponse,
                pools=self._engine.state.fleet.pools,
                timeout_s=SENSOR_CHECK_TIMEOUT_S + 5,
                signer=config.keys.signer,
            )
            results = zip(requests.items(), response.results, strict=False)
            self._results |= {name: (entry, result) for (name, entry), result in results if _is_valid_result(result)}
        except (TimeoutError, BrokerUnavailableError, InvalidMessageError):
            pass  # The waits request these checks again.
        finally:
            self._in_flight.remove(requests)
            self.signal.set()


def _is_valid_result(result: SensorResult) -> bool:
    """Return whether a sensor result's output is within the size limits that a well-behaved worker enforces."""
    try:
        validate_output(result.output)
    except ValueError:
        return False
    return True

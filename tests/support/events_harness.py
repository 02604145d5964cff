"""A scheduler harness with an event processor, and with the real client and gateway app on top of its store."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from functools import cache
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import httpx

from tests.support.scheduler_harness import call, run_sync
from tests.support.schedules_harness import SchedulesHarness
from warrener.client.blocking import get_result
from warrener.client.blocking_connection import BlockingGatewayConnection
from warrener.client.requests import HttpRequest
from warrener.client.sync_client import Client, _CombinedClientApi
from warrener.core.errors import InvalidRequestError
from warrener.formats.json_utils import dump_json
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.ids import RunId, get_run_shard
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.app import create_app
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.request_limits import RejectedRequestLogger
from warrener_services.scheduler.events.processor import EventProcessor


class _CurrentGateway:
    """A proxy for the current request's gateway. It lets tests share one app, which is slow to build."""

    gateway: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(_CurrentGateway.gateway, name)


@cache
def _get_app() -> Any:
    return create_app(_CurrentGateway(), tokens=TokenAuthenticator(""), rejections=RejectedRequestLogger())


class _InProcessConnection(BlockingGatewayConnection):
    token = ""
    remote = None

    def __init__(self, events_harness: EventsHarness) -> None:
        self._harness, self._session = events_harness, None

    async def send(self, request: HttpRequest) -> Any:
        headers = self._harness.client_headers | ({"Content-Type": "application/json"} if request.content else {})
        response = self._harness.send_http(request.method, request.target, content=request.content, headers=headers)
        if response.is_error:
            raise InvalidRequestError(f"{response.status_code} {response.json()['problems']}")
        return response.json()


class InProcessClient(Client):
    """The blocking client, connected directly to the gateway app. Every error is an `InvalidRequestError`."""

    def __init__(self, events_harness: EventsHarness) -> None:
        self._connection = _InProcessConnection(events_harness)
        self._wrapped = _CombinedClientApi(self._connection)

    def _send(self, request: HttpRequest) -> Any:
        return get_result(self._connection.send(request))


class EventsHarness(SchedulesHarness):
    """A scheduler and an event processor on one store. `settle` runs both until they are idle."""

    def __init__(self, now: str = "2026-03-01T12:00:00Z", **more: Any) -> None:
        super().__init__(now, **more)
        self.client = InProcessClient(self)
        self.client_headers: dict[str, str] = {}

    def send_http(self, method: str, target: str, **options: Any) -> httpx.Response:
        """Send a request to the gateway app, with the options of `httpx`."""

        async def send() -> httpx.Response:
            async with httpx.AsyncClient(
                transport=httpx.ASGITransport(_get_app()), base_url="http://gateway"
            ) as client:
                writer = asyncio.create_task(_CurrentGateway.gateway.submission_writer.run())
                try:
                    return await client.request(method, target, **options)
                finally:
                    writer.cancel()

        _CurrentGateway.gateway = self.gateway
        _CurrentGateway.gateway.broker = AsyncMock(get_error=Mock(return_value=""))
        with patch("warrener_services.gateway.kinds.base.PROPAGATION_DELAY_S", 0):
            return asyncio.run(send())

    def crash(self) -> None:
        super().crash()
        self.event_processor = EventProcessor(
            self.store, lambda: self.now, self.config.shards, self.config.rng, self.config.cpu_clock
        )

    def settle(self) -> None:
        for _ in range(500):
            self.deliver(
                *(worker.heartbeat() for worker in self.workers.values()),
                SchedulerWakeupMessage(shards=[*self.epochs], event_processor=True),
            )
            if (
                min(self.transact(lambda tx: tx.events.get_next_due_times()).values(), default=self.now + timedelta(1))
                <= self.now
            ):
                run_sync(self.event_processor.step())
            elif self.engine.state.next_poll_at > self.now:
                return
        raise AssertionError("the dispatcher finds no rest")

    def notice_new_runs(self) -> None:
        self.settle()

    def purge(self, run: RunId) -> None:
        """Delete a finished run from the store, together with the other finished runs of its shard."""
        self.transact(
            lambda tx: tx.retention.delete_rows(
                tx.retention.find_expired_rows(get_run_shard(run), self.now, 100), self.now
            )
        )
        assert not self.transact(lambda tx: tx.runs.load([run]))

    def advance_and_settle(self, **duration: float) -> None:
        self.settle()
        self.now += timedelta(**duration or {"seconds": 1})
        self.settle()

    def start_run(self, tasks: Any, name: str = "w", top: Any = None, owner: str = "me", **request: Any) -> RunId:
        workflow = {"workflow": name, "tasks": tasks, **(top or {})}
        submission = SubmitMessage(
            owner=owner, workflow=workflow, runs=[RunSubmission(key=f"k{next(self._numbers)}", **request)]
        )
        (result,) = self.submit_and_get_reply(submission).results
        assert result.run, result.problems
        self.settle()
        return result.run

    def deploy_workflow(self, name: str, tasks: Any = None, **top: Any) -> None:
        self.client.deploy({"workflow": name, "tasks": tasks or {"a": call()}, **top})
        self.settle()

    def list_in_flight(self, run: str | None = None) -> list[Dispatch]:
        held = {row.attempt_ref for row in self.engine.state.attempts.in_flight.values()}
        return [
            *{
                dispatch.ref: dispatch
                for dispatch in self.dispatches
                if dispatch.ref in held and run in (None, dispatch.run)
            }.values()
        ]

    def start_attempts(self) -> None:
        """Claim the in-flight attempts."""
        for attempt in self.list_in_flight():
            self.grant(next(worker for worker in self.workers.values() if worker.kind == attempt.task_kind), attempt)

    def finish_attempts(self, run: str | None = None, **report: Any) -> None:
        """Report the in-flight attempts as succeeded, or as failed if `report` includes a `cause`."""
        outcome = AttemptOutcome.FAILED if "cause" in report else AttemptOutcome.SUCCEEDED
        for attempt in self.list_in_flight(run):
            worker = next(worker for worker in self.workers.values() if worker.kind == attempt.task_kind)
            self.deliver(worker.report(attempt if attempt.token else self.grant(worker, attempt), outcome, **report))
        self.settle()

    def send_command(self, run: RunId, action: CommandAction, **detail: Any) -> None:
        self.transact(
            lambda tx: tx.write(
                ChangeSet(
                    commands=RunCommandChanges(
                        new=[NewRunCommand(run, action, self.now, detail=dump_json(detail) if detail else None)]
                    )
                )
            )
        )
        self.settle()

    def answer_sensor_checks(self, state: str, **more: Any) -> list[SensorCheck]:
        """Answer the event processor's pending sensor checks with `state`, and return those checks."""
        requests, self.event_processor.sensors.requests = self.event_processor.sensors.requests, {}
        run_sync(
            self.event_processor.handle_sensor_results(
                {name: (request, SensorResult(state=state, **more)) for name, request in requests.items()}
            )
        )
        self.settle()
        return [request.check for request in requests.values()]

    def explain(self, run: RunId, task: str = "a") -> str:
        return str(self.client._send(HttpRequest("GET", f"/runs/{run}/tasks/{task}/explanation")))

    def list_runs_of(self, workflow: str) -> list[RunRow]:
        runs = (run for run in map(self.get_run, self.list_runs()) if run.workflow == workflow)
        return sorted(runs, key=lambda run: (run.accepted_at, len(run.key), run.key))

    def list_alerts(self, kind: str) -> list[tuple[str, bool]]:
        """Return the text of each alert of this kind, together with whether it reports a resolution."""
        rows = run_sync(
            self.store.read_raw(lambda db: db.exec_driver_sql("SELECT kind, text, resolved FROM alerts").all())
        )
        return [(text, bool(is_resolved)) for alert_kind, text, is_resolved in rows if alert_kind == kind]

"""A scheduler harness with the gateway's real routes on top of its store, for testing deployed workflows."""

from __future__ import annotations

import asyncio
from datetime import datetime
from typing import Any

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call
from warrener.api.admin import PauseRequest
from warrener.api.schedules import BackfillRequest, BackfillResponse, DeployRequest, DeployResponse
from warrener.formats.timezones import MAX_DATETIME
from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.schedules import ScheduleOccurrenceRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.kinds.runs import pause_schedule, resume_schedule
from warrener_services.gateway.routes import deployments as routes

SCHEDULE_NAME = "default/w"


def submit_backfill(gateway: GatewayContext, begins: str, ends: str, **more: Any) -> BackfillResponse:
    """Backfill the deployed workflow `w`."""

    async def send() -> BackfillResponse:
        writer = asyncio.create_task(gateway.submission_writer.run())
        try:
            request = BackfillRequest(**{"from": begins, "to": ends, **more})
            return await routes.create_backfill(SCHEDULE_NAME, request, gateway)
        finally:
            writer.cancel()

    return asyncio.run(send())


class SchedulesHarness(SchedulerHarness):
    """Deploys a workflow `w` with one call task, which stays in flight until the test calls `finish_calls`."""

    def __init__(self, now: str = "2026-03-01T11:59:30Z", **more: Any) -> None:
        super().__init__(**more)
        self.now, self.worker = datetime.fromisoformat(now), FakeWorker("hand", slots=2_000)
        self.crash()
        self.add_workers(self.worker)

    def deploy(self, schedule: Any, **top: Any) -> DeployResponse:
        request = DeployRequest(
            workflow={"workflow": "w", "schedule": schedule, "tasks": {"a": call()}, **top}, by="me"
        )
        return asyncio.run(routes.deploy(request, "default", self.gateway))

    def pause(self) -> None:
        asyncio.run(
            pause_schedule(
                KindRequest(self.gateway, SCHEDULE_NAME.partition("/")[2], project="default"), PauseRequest()
            )
        )

    def resume(self) -> None:
        asyncio.run(
            resume_schedule(
                KindRequest(self.gateway, SCHEDULE_NAME.partition("/")[2], project="default"), PauseRequest()
            )
        )

    def backfill(self, begins: str, ends: str, **more: Any) -> BackfillResponse:
        return submit_backfill(self.gateway, begins, ends, **more)

    def advance_to(self, moment: str) -> None:
        """Set the clock to a timestamp, or to a UTC time on the current day, and process everything that is due."""
        self.now = datetime.fromisoformat(moment if "T" in moment else f"{self.now.date()}T{moment}Z")
        self.settle()

    def settle(self) -> None:
        """Tick until nothing is due."""
        for _ in range(200):
            self.deliver(self.worker.heartbeat())
            if self.engine.state.next_poll_at > self.now:
                return
        raise AssertionError("the scheduler finds no rest")

    def list_active_runs(self) -> list[RunId]:
        return sorted(
            run
            for runs in self.transact(lambda tx: tx.schedules.get_active_runs([SCHEDULE_NAME])).values()
            for run in runs
        )

    def finish_calls(self) -> None:
        """Make the in-flight calls succeed, and advance the clock by one second."""
        in_flight = {row.attempt_ref for row in self.engine.state.attempts.in_flight.values()}
        dispatches = [dispatch for dispatch in self.dispatches if dispatch.ref in in_flight]
        self.deliver(
            *(
                self.worker.report(dispatch if dispatch.token else self.grant(self.worker, dispatch))
                for dispatch in dispatches
            )
        )
        self.advance(seconds=1)
        self.settle()

    def list_occurrences(self, name: str = SCHEDULE_NAME) -> list[ScheduleOccurrenceRow]:
        return [*reversed(self.transact(lambda tx: tx.occurrences.list_history(name, MAX_DATETIME, 100_000)))]

    def format_history(self, time_format: str = "%H:%M") -> list[str]:
        """Format each occurrence as its logical time and its state, or the reason if it was skipped."""
        return [
            f"{occurrence.logical_time:{time_format}} "
            f"{occurrence.reason if occurrence.state == 'skipped' else occurrence.state}"
            for occurrence in self.list_occurrences()
        ]

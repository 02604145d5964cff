"""Routes about the whole installation: its health and overview, all tasks, failures, and the workflow schema."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from importlib.metadata import version
from typing import Annotated

from fastapi import APIRouter, Path, Query, Response
from pydantic import Field

from warrener.api.admin import GatewayHealthView, WorkerRestartView
from warrener.api.alerts import DeadLetterReasonView
from warrener.api.base import MAX_PAGE_SIZE, RequestModel
from warrener.api.overview import HostFailureList, OverviewView
from warrener.api.tasks import StatsView, TimedTaskList
from warrener.core.errors import UnavailableError
from warrener.formats.field_types import SanitizeForStorage, UtcDatetime
from warrener.formats.json_utils import Json
from warrener.messages.base import ProjectText
from warrener.messages.heartbeats import HeartbeatRequest
from warrener.model.task_states import TaskState
from warrener.workflows.spec.json_schema import build_json_schema
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.monitoring import build_stats, build_timed_task_list
from warrener_services.gateway.queries.overview import build_host_failures, build_overview
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router
from warrener_services.gateway.worker_restarts import restart_workers

router = create_router()
health_router = APIRouter(tags=["installation"])

_PROBE_TIMEOUT_S = 3.0
_DEFAULT_PERIOD = timedelta(hours=24)
_SinceParam = Annotated[
    UtcDatetime | None, Query(description="The time from which failures are included. The default is 24 hours ago.")
]


class ListAllTasksRequest(RequestModel):
    """The filters for listing the tasks of all runs."""

    project: ProjectText | None = Field(default=None, description="Only this project's tasks.")
    state: list[TaskState] = Field(default=[TaskState.RUNNING], description="Only tasks in one of these states.")
    workflow: Annotated[str, SanitizeForStorage] | None = Field(default=None, description="Only this workflow's tasks.")
    limit: int = Field(default=100, ge=1, le=MAX_PAGE_SIZE)


class StatsRequest(RequestModel):
    """The filters for the statistics of tasks."""

    project: ProjectText | None = Field(default=None, description="Only this project's tasks.")
    workflow: Annotated[str, SanitizeForStorage] | None = Field(default=None, description="Only this workflow's tasks.")
    since: UtcDatetime | None = Field(default=None, description="Only tasks that ended at or after this time.")


@router.get("/tasks", tags=["tasks"], summary="List the tasks of all runs, longest first")
async def list_all_tasks(request: Annotated[ListAllTasksRequest, Query()], gateway: GatewayDep) -> TimedTaskList:
    """List the tasks that have been running or waiting longest or, for final states, that ran longest."""
    now = gateway.clock.now()
    return await gateway.read(lambda tx: build_timed_task_list(tx, request.state, request.workflow, now, request.limit))


@router.get("/stats", tags=["tasks"], summary="Get statistics of tasks")
async def get_stats(request: Annotated[StatsRequest, Query()], gateway: GatewayDep) -> StatsView:
    """Return the counts, run times and queue times of each task in the latest runs."""
    return await gateway.read(lambda tx: build_stats(tx, request.workflow, request.since))


@router.get("/overview", tags=["installation"], summary="Get an overview of the installation")
async def get_overview(gateway: GatewayDep, since: _SinceParam = None) -> OverviewView:
    """Return the numbers of unfinished and finished runs, the recent failures, and the health of the services."""
    now = gateway.clock.now()
    broker_error = await get_broker_error(gateway)
    start = since or now - _DEFAULT_PERIOD
    return await gateway.read(
        lambda tx: build_overview(tx, start, now, broker_error, is_idle=not gateway.has_scheduler)
    )


@router.get("/host-failures", tags=["installation"], summary="List recent failed attempts by host")
async def list_host_failures(
    gateway: GatewayDep,
    since: _SinceParam = None,
    *,
    rates: Annotated[bool, Query(description="Whether to set `succeeded` and `failure_rate`.")] = False,
) -> HostFailureList:
    """List the hosts on which attempts have recently failed or been lost, including attempts that were retried.

    An attempt records only its worker. The host is the one on which that worker has run within the last hour.
    """
    now = gateway.clock.now()
    return await gateway.read(lambda tx: build_host_failures(tx, since or now - _DEFAULT_PERIOD, now, with_rates=rates))


@router.get("/dead-letters/reasons", tags=["dead letters"], summary="Count dead letters by reason")
async def list_dead_letter_reasons(
    gateway: GatewayDep, limit: Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE)] = 100
) -> list[DeadLetterReasonView]:
    """List the reasons of the dead letters, most frequent first."""
    rows = await gateway.read(lambda tx: tx.diagnostics.count_dead_letters_by_reason(limit))
    return build_views(rows, DeadLetterReasonView.from_row)


@health_router.get("/health", summary="Check the gateway's health", responses={503: {"model": GatewayHealthView}})
async def get_health(gateway: GatewayDep, response: Response) -> GatewayHealthView:
    """Report the health of the gateway's database and broker. This route does not require a token.

    The status is 200 if the database is available, and 503 otherwise. While the broker is unavailable, runs are still
    accepted and start later.
    """
    store, error = await asyncio.gather(gateway.store_health(lambda: _check_store(gateway)), get_broker_error(gateway))
    response.status_code = 200 if store else 503
    return GatewayHealthView(store=store, broker=not error, broker_error=error, version=version("warrener"))


@router.post("/workers/{name}/restart", tags=["workers"], summary="Let a worker of functions load its modules again")
async def restart_worker(
    name: Annotated[str, Path(max_length=200, description="A worker, or the `worker` option of its tasks.")],
    gateway: GatewayDep,
) -> list[WorkerRestartView]:
    """Return once the new code gets the calls. Running calls end with the old code, which stays if the import fails."""
    return await restart_workers(gateway, name)


@router.get("/schema", tags=["installation"], summary="Get the JSON Schema of workflow files")
async def get_schema() -> Json:
    """Return the JSON Schema of workflow files, for editors. `warrener validate` performs additional checks."""
    return build_json_schema()


async def _check_store(gateway: GatewayContext) -> bool:
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            await gateway.read(lambda tx: tx.diagnostics.list_dead_letters(1))
    except (UnavailableError, TimeoutError):
        return False
    return not gateway.submission_writer.has_recent_failure


async def get_broker_error(gateway: GatewayContext) -> str:
    """Return the broker's error as of the last second, or an empty string if it is healthy."""
    return await gateway.broker_health(lambda: _check_broker(gateway))


async def _check_broker(gateway: GatewayContext) -> str:
    """Return the broker's current error, or an empty string if it is healthy.

    The check publishes a message, because RabbitMQ reports memory and disk alarms only to publishers.
    """
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            if not gateway.broker.get_error():
                await gateway.publish_control("probe", HeartbeatRequest())
    except (UnavailableError, TimeoutError) as error:
        return gateway.broker.get_error() or str(error) or "the broker did not respond in time"
    return gateway.broker.get_error()

"""Routes that look across all runs: the overview, task queues, failures by host, tasks and their statistics."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated

from fastapi import Query
from pydantic import Field

from warrener.api.alerts import DeadLetterReasonView
from warrener.api.base import MAX_PAGE_SIZE, RequestModel
from warrener.api.overview import HostFailureList, OverviewView, QueueView
from warrener.api.tasks import StatsView, TimedTaskList
from warrener.core.field_types import SanitizeForStorage, UtcDatetime
from warrener.core.task_states import TaskState
from warrener.messages.base import ProjectText
from warrener_services.gateway.explain.queues import list_queue_views
from warrener_services.gateway.queries.monitoring import build_stats, build_timed_task_list
from warrener_services.gateway.queries.overview import build_host_failures, build_overview
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.routes.cluster_status import get_broker_error
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router()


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
    return await gateway.read(lambda tx: build_overview(tx, since or now - _DEFAULT_PERIOD, now, broker_error))


@router.get("/queues", tags=["installation"], summary="List task queues")
async def list_queues(gateway: GatewayDep) -> list[QueueView]:
    """List the task queues that have tasks or workers, starting with the one whose oldest task has waited longest."""
    create_explainer = await gateway.get_explainer_factory()
    return await gateway.read(lambda tx: list_queue_views(create_explainer(tx)))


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

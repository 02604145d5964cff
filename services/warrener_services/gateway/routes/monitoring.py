"""Routes for the tasks of all runs, and for their statistics."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from warrener.api.base import MAX_PAGE_SIZE, RequestModel
from warrener.api.tasks import StatsView, TimedTaskList
from warrener.core.field_types import SanitizeForStorage, UtcDatetime
from warrener.core.task_states import TaskState
from warrener_services.gateway.queries.monitoring import build_stats, build_timed_task_list
from warrener_services.gateway.routes.dependencies import GatewayDep

router = APIRouter(tags=["tasks"])


class ListAllTasksRequest(RequestModel):
    """The filters for listing the tasks of all runs."""

    state: list[TaskState] = Field(default=[TaskState.RUNNING], description="Only tasks in one of these states.")
    workflow: Annotated[str, SanitizeForStorage] | None = Field(default=None, description="Only this workflow's tasks.")
    limit: int = Field(default=100, ge=1, le=MAX_PAGE_SIZE)


class StatsRequest(RequestModel):
    """The filters for the statistics of tasks."""

    workflow: Annotated[str, SanitizeForStorage] | None = Field(default=None, description="Only this workflow's tasks.")
    since: UtcDatetime | None = Field(default=None, description="Only tasks that ended at or after this time.")


@router.get("/tasks", summary="List the tasks of all runs, longest first")
async def list_all_tasks(request: Annotated[ListAllTasksRequest, Query()], gateway: GatewayDep) -> TimedTaskList:
    """List the tasks that have been running or waiting longest or, for final states, that ran longest."""
    now = gateway.clock.now()
    return await gateway.read(lambda tx: build_timed_task_list(tx, request.state, request.workflow, now, request.limit))


@router.get("/stats", summary="Get statistics of tasks")
async def get_stats(request: Annotated[StatsRequest, Query()], gateway: GatewayDep) -> StatsView:
    """Return the counts, run times and queue times of each task in the latest runs."""
    return await gateway.read(lambda tx: build_stats(tx, request.workflow, request.since))

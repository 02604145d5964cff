"""The tasks of a run of any size: page by page, and counted by group."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from warrener.api.base import MAX_PAGE_SIZE, RequestModel
from warrener.api.tasks import TaskGroupPage, TaskPage
from warrener.core.field_types import MAX_INT32, SanitizeForStorage
from warrener.core.task_states import TaskState
from warrener.db.rows.tasks import TaskFilter
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.queries.tasks import build_group_page, build_task_page
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam

router = APIRouter(prefix="/runs/{run}", tags=["tasks"])


class ListTasksRequest(RequestModel):
    """The tasks to list."""

    group: Annotated[str, Field(max_length=1_000), SanitizeForStorage] = Field(
        default="", description="Only tasks of this group, or items of this map."
    )
    state: list[TaskState] = Field(default=[], description="Only tasks in one of these states.")
    after: int | None = Field(default=None, ge=0, le=MAX_INT32, description="Only later tasks: `next` of a page.")
    since: str | None = Field(default=None, description="Only tasks that have changed: `changed` of a first page.")
    limit: int = Field(default=100, ge=1, le=MAX_PAGE_SIZE)


@router.get("/tasks", summary="List the tasks of a run, page by page")
async def list_tasks(run: RunIdParam, asked: Annotated[ListTasksRequest, Query()], gateway: GatewayDep) -> TaskPage:
    """Return tasks by their numbers, items of maps too. With `since`, 409 says that all have to be read anew."""
    filters = TaskFilter(asked.group, frozenset(asked.state), asked.after, limit=asked.limit)
    return await gateway.read(lambda tx: build_task_page(tx, find_run(tx, run).id, filters, asked.since))


@router.get("/groups", summary="Count the tasks of a run by group and state")
async def list_groups(run: RunIdParam, gateway: GatewayDep) -> TaskGroupPage:
    """Return the counts of all tasks, then those of each group and of the items of each map."""
    return await gateway.read(lambda tx: build_group_page(tx, find_run(tx, run).id))

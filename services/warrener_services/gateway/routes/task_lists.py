"""Routes that list a run's tasks in pages and count them by group, for runs of any size."""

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
    """The filters for listing tasks."""

    group: Annotated[str, Field(max_length=1_000), SanitizeForStorage] = Field(
        default="", description="Only tasks of this group, or items of this map."
    )
    state: list[TaskState] = Field(default=[], description="Only tasks in one of these states.")
    after: int | None = Field(
        default=None, ge=0, le=MAX_INT32, description="The pagination cursor. Pass `next` from the previous page."
    )
    since: str | None = Field(
        default=None,
        description="Only tasks that have changed since this cursor. "
        "Pass `changed` from the first page of an earlier listing.",
    )
    limit: int = Field(default=100, ge=1, le=MAX_PAGE_SIZE)


@router.get("/tasks", summary="List the tasks of a run")
async def list_tasks(run: RunIdParam, request: Annotated[ListTasksRequest, Query()], gateway: GatewayDep) -> TaskPage:
    """List one page of a run's tasks, including `for_each` items, ordered by task number.

    If `since` is given, status 409 means that the changes are no longer known, and that the client must read all tasks
    again.
    """
    filters = TaskFilter(request.group, frozenset(request.state), request.after, limit=request.limit)
    return await gateway.read(lambda tx: build_task_page(tx, find_run(tx, run).id, filters, request.since))


@router.get("/groups", summary="Count the tasks of a run by group and state")
async def list_groups(run: RunIdParam, gateway: GatewayDep) -> TaskGroupPage:
    """Return the task counts by state for the whole run, then for each group and for each `for_each` task's items."""
    return await gateway.read(lambda tx: build_group_page(tx, find_run(tx, run).id))

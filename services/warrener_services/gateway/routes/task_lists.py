"""The tasks of a run of any size: page by page, and counted by group."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from warrener.api.base import LIMIT, Asked
from warrener.api.tasks import GroupPage, TaskPage
from warrener.core.field_types import LARGEST, Storable
from warrener.core.task_states import State
from warrener.db.rows.tasks import TaskFilter
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.queries.tasks import group_page, task_page
from warrener_services.gateway.routes.dependencies import TheGateway, TheRun

router = APIRouter(prefix="/runs/{run}", tags=["tasks"])


class TasksAsked(Asked):
    """The tasks to list."""

    group: Annotated[str, Field(max_length=1_000), Storable] = Field(
        default="", description="Only tasks of this group, or items of this map."
    )
    state: list[State] = Field(default=[], description="Only tasks in one of these states.")
    after: int | None = Field(default=None, ge=0, le=LARGEST, description="Only later tasks: `next` of a page.")
    since: str | None = Field(default=None, description="Only tasks that have changed: `changed` of a first page.")
    limit: int = Field(default=100, ge=1, le=LIMIT)


@router.get("/tasks", summary="List the tasks of a run, page by page")
async def tasks(run: TheRun, asked: Annotated[TasksAsked, Query()], gateway: TheGateway) -> TaskPage:
    """Return tasks by their numbers, items of maps too. With `since`, 409 says that all have to be read anew."""
    which = TaskFilter(asked.group, frozenset(asked.state), asked.after, limit=asked.limit)
    return await gateway.read(lambda tx: task_page(tx, find_run(tx, run).id, which, asked.since))


@router.get("/groups", summary="Count the tasks of a run by group and state")
async def groups(run: TheRun, gateway: TheGateway) -> GroupPage:
    """Return the counts of all tasks, then those of each group and of the items of each map."""
    return await gateway.read(lambda tx: group_page(tx, find_run(tx, run).id))

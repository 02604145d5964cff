"""Routes to list a run's tasks, and to get a task's details and the reason why it is waiting."""

from __future__ import annotations

from functools import partial
from typing import Annotated

from fastapi import Query
from pydantic import Field
from starlette.convertors import PathConvertor, register_url_convertor

from warrener.api.base import MAX_PAGE_SIZE, RequestModel
from warrener.api.run_files import JsonTextPage
from warrener.api.tasks import (
    ReferenceView,
    TaskDependenciesView,
    TaskDetailView,
    TaskExplanationView,
    TaskPage,
    TaskSortOrder,
)
from warrener.core.errors import InvalidRequestError
from warrener.formats.field_types import MAX_INT32, SanitizeForStorage
from warrener.model.ids import ITEM_NAME_PATTERN
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.tasks import TaskFilter
from warrener_services.gateway.explain.blocked_tasks import find_pending_map
from warrener_services.gateway.explain.tasks import add_task_wait_reasons, explain_tasks
from warrener_services.gateway.queries.runs import build_task_detail, find_run, find_task
from warrener_services.gateway.queries.tasks import (
    add_task_results,
    build_output_page,
    build_sorted_task_page,
    build_task_dependencies,
    build_task_page,
    get_attempt_spec,
)
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, TaskNameParam, create_router


class _TaskNameConvertor(PathConvertor):
    """Matches a task name in a URL path. An item's key may contain slashes, because a bracket marks its end."""

    regex = f"{ITEM_NAME_PATTERN}|[^/]+"


register_url_convertor("task", _TaskNameConvertor())
router = create_router(prefix="/runs/{run}", tags=["tasks"])

AttemptParam = Annotated[
    int | None, Query(ge=1, le=MAX_INT32, description="The attempt number. Defaults to the latest attempt.")
]


class ListTasksRequest(RequestModel):
    """The filters for listing tasks."""

    group: Annotated[str, Field(max_length=1_000), SanitizeForStorage] = Field(
        default="",
        description="Only tasks of this group of the run's graph, with this `group` field, or of this map.",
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
    search: Annotated[str, Field(max_length=300), SanitizeForStorage] = Field(
        default="", description="Only tasks whose name contains this text, in any case."
    )
    has_note: bool = Field(default=False, description="Only tasks that have succeeded with a warning.")
    wait_reason: bool = Field(default=False, description="Whether to explain the first 100 tasks that are waiting.")
    results: bool = Field(default=False, description="Whether to add the outputs of the first 100 succeeded tasks.")
    sort: TaskSortOrder | None = Field(
        default=None,
        description="`state` puts failed tasks first and tasks in flight next, and `duration` the longest first. "
        "With any `sort`, pages are selected with `offset` instead of `after`, and `since` is not available.",
    )
    offset: int = Field(default=0, ge=0, le=MAX_INT32, description="With `sort`, the number of tasks to skip.")


@router.get("/tasks", summary="List the tasks of a run")
async def list_tasks(run: RunIdParam, request: Annotated[ListTasksRequest, Query()], gateway: GatewayDep) -> TaskPage:
    """List one page of a run's tasks, including `for_each` items, by default ordered by task number.

    If `since` is given, status 409 means that the changes are no longer known, and that the client must read all tasks
    again.
    """
    members = None
    if request.group:
        members = await gateway.graphs.find_group(await gateway.read(lambda tx: find_run(tx, run)), request.group)
    filters = TaskFilter(
        members or request.group,
        frozenset(request.state),
        request.after,
        limit=request.limit,
        search=request.search,
        has_note=request.has_note,
    )
    if (sort := request.sort) is not None:
        if request.after is not None or request.since is not None:
            raise InvalidRequestError("sort: cannot be combined with `after` or `since`; select a page with `offset`")
        build = partial(build_sorted_task_page, sort=sort, offset=request.offset, now=gateway.clock.now())
    elif request.offset:
        raise InvalidRequestError("offset: requires `sort`; without it, select a page with `after`")
    else:
        build = partial(build_task_page, since=request.since)
    create_explainer = await gateway.get_explainer_factory() if request.wait_reason else None

    def read(tx: Transaction) -> TaskPage:
        row = find_run(tx, run)
        page = build(tx, row.id, filters)
        if request.results:
            page = add_task_results(tx, row.id, page)
        if create_explainer is None or row.is_finished:
            return page
        return add_task_wait_reasons(create_explainer(tx), row, page)

    return await gateway.read(read)


@router.get("/tasks/{name:task}", summary="Get a task with its output and attempts")
async def get_task(
    run: RunIdParam,
    name: TaskNameParam,
    gateway: GatewayDep,
    attempt: Annotated[
        int | None, Query(ge=1, le=MAX_INT32, description="Include the task spec that this attempt was given.")
    ] = None,
    *,
    item_outputs: Annotated[bool, Query(description="Whether the output of a map lists those of its items.")] = True,
) -> TaskDetailView:
    """Return a task with its output, its earlier attempts, and any stale reports that were not applied."""

    def read(tx: Transaction) -> TaskDetailView:
        _, task = find_task(tx, run, name)
        detail = build_task_detail(tx, task, with_item_outputs=item_outputs)
        return detail if attempt is None else detail.model_copy(update={"spec": get_attempt_spec(tx, task, attempt)})

    return await gateway.read(read)


@router.get("/tasks/{name:task}/dependencies", summary="List the tasks upstream and downstream of a task")
async def get_task_dependencies(
    run: RunIdParam,
    name: TaskNameParam,
    gateway: GatewayDep,
    limit: Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE, description="The maximum number in each direction.")] = 20,
) -> TaskDependenciesView:
    """Return the tasks that a task depends on directly, and those that depend on it, with their states."""
    return await gateway.read(lambda tx: build_task_dependencies(tx, find_task(tx, run, name)[1], limit))


@router.get("/tasks/{name:task}/output", summary="Read a page of a task's output")
async def get_output_page(
    run: RunIdParam,
    name: TaskNameParam,
    gateway: GatewayDep,
    start: Annotated[int, Query(ge=0, le=MAX_INT32, description="Pass `next` from the previous page.")] = 0,
) -> JsonTextPage:
    """Return a part of the task's output as JSON text. The output of a large map has several pages."""
    return await gateway.read(lambda tx: build_output_page(tx, find_task(tx, run, name)[1], start))


@router.get("/tasks/{name:task}/explanation", summary="Explain why a task is waiting")
async def explain_task(run: RunIdParam, name: TaskNameParam, gateway: GatewayDep) -> TaskExplanationView:
    """Explain why the task is waiting, and what would let it proceed."""
    create_explainer = await gateway.get_explainer_factory()

    def read(tx: Transaction) -> TaskExplanationView:
        found = find_run(tx, run)
        parent_map = find_pending_map(tx, found, name)
        row, task = find_task(tx, found.id, parent_map or name)
        (view,) = explain_tasks(create_explainer(tx), row, [task])
        if parent_map is None:
            return view
        explanation = f"{parent_map} has not created this item yet. {view.explanation}"
        references = [ReferenceView(type="task", name=parent_map, run=row.id), *view.references]
        return TaskExplanationView(
            task=name,
            state=TaskState.WAITING,
            summary="Not created yet",
            explanation=explanation,
            references=references,
        )

    return await gateway.read(read)

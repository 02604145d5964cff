"""The page of one run: a summary with everything that needs attention, and below it one of several views.

The size of the page and the number of its queries do not depend on the size of the run.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from fastapi import APIRouter, Query, Request, Response
from fastapi.responses import RedirectResponse

from warrener.api.descriptions.pilots import format_pilot_totals
from warrener.api.links import build_run_path
from warrener.api.run_graphs import RunGraphView
from warrener.api.runs import AuditEntryView, RunDetailView
from warrener.api.tasks import TaskDetailView
from warrener.core.errors import ConflictError, NotFoundError
from warrener.core.ids import RunId, TaskRef
from warrener.core.run_states import RunState
from warrener.core.task_states import DeferredWaitType, TaskState
from warrener.messages.run_files import MAX_PATH_LENGTH
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explain.runs import list_pilots
from warrener_services.gateway.request_errors import MalformedRequestError, parse_query
from warrener_services.gateway.routes import run_files, run_graphs, runs, tasks
from warrener_services.gateway.routes.dependencies import GatewayDep
from warrener_services.gateway.web.charts.graph import render_graph
from warrener_services.gateway.web.charts.resources import render_resources
from warrener_services.gateway.web.charts.timeline import render_timeline
from warrener_services.gateway.web.formatting import is_tolerated
from warrener_services.gateway.web.live import is_live_render
from warrener_services.gateway.web.log_viewer import load_log_tail
from warrener_services.gateway.web.rendering import get_base_path, render

router = APIRouter()

ViewName = Literal["graph", "timeline", "tasks", "outputs", "files", "resources", "children", "details"]

TASKS_PER_PAGE = 50
MAX_AWAITED_TIMELINE_TASKS = 20_000
"""The number of tasks whose times the first HTML may wait for. Reading them takes about 0.1 s."""
_FAILED_STATES = [TaskState.FAILED, TaskState.EXPIRED]
_FAILURE_LOG_LINES = 12
_MAX_APPROVALS = 3


@dataclass(frozen=True)
class Failure:
    """The failure that a run's page shows.

    Attributes:
        task: The task, which may belong to a child run.
        label: The task's name, after those of the tasks that started its child run.
        log_tail: The last lines of its log.
    """

    task: TaskDetailView
    label: str
    log_tail: str


@router.get("/runs/{run}")
async def show_run(  # noqa: PLR0917 - FastAPI passes arguments by name
    request: Request,
    run: str,
    gateway: GatewayDep,
    view: ViewName = "graph",
    path: Annotated[str, Query(max_length=MAX_PATH_LENGTH)] = "",
    start: Annotated[int, Query(ge=0, le=2**50)] = 0,
) -> Response:
    """Show a run. `path` and `start` select a page of the view `files`."""
    try:
        detail = await load_run(gateway, run)
    except NotFoundError:
        return await show_archived_run(request, gateway, run)
    if detail.id != run:
        # A live page for `last` would turn into the page of another run, together with its buttons.
        query = f"?{request.url.query}" if request.url.query else ""
        return RedirectResponse(get_base_path(request) + build_run_path(detail.id) + query)
    graph = await run_graphs.get_graph(run, gateway)
    if not detail.is_finished:
        explanation = await runs.explain_run(run, gateway, max_tasks=0)
        detail = detail.model_copy(update={"wait_reason": explanation.wait_reason})
    first, pilots = await gateway.read(
        lambda tx: (tx.tasks.load([TaskRef(RunId(run), 0)]), list_pilots(tx, RunId(run)))
    )
    if view == "files":
        context = {} if is_live_render(request) else await _load_files(gateway, detail, path, start)
    elif view == "details" and not is_live_render(request):
        params = await runs.get_params(run, gateway)
        context = {"default_params": {name: value for name, value in params.items() if name not in detail.params}}
    else:
        context = await _load_view(request, gateway, graph, view)
    return render(
        request,
        "run.html",
        status_code=422 if context.get("problems") else 200,
        project=detail.project,
        view=view,
        run=detail,
        graph=graph,
        function_task=(function_task := next((row.name for row in first.values() if row.policy.is_driver), None)),
        root_tasks=[function_task] if function_task else _list_root_tasks(graph),
        failure=await _load_failure(request, gateway, detail, graph),
        approvals=await _list_approvals(gateway, graph),
        overrides=list_overrides(detail),
        pilots=pilots,
        pilot_totals=format_pilot_totals(pilots),
        **context,
    )


async def load_run(gateway: GatewayContext, run: str) -> RunDetailView:
    """Return a run without reading its tasks."""
    detail: RunDetailView = await runs.get_status(run, gateway, Response(), tasks=False)
    return detail


async def show_archived_run(request: Request, gateway: GatewayContext, run: str) -> Response:
    """Show what is left of a run that is not in the database. Raise `NotFoundError` if nothing is."""
    return render(request, "archived_run.html", run=await runs.get_archived_run(run, gateway))


def list_overrides(run: RunDetailView) -> list[AuditEntryView]:
    """Return the actions because of which a run's results may differ from those of a fresh run.

    These are skips, and reruns without the downstream tasks, unless the same tasks were rerun in full afterwards.
    """
    overrides: list[AuditEntryView] = []
    for entry in run.audit_log:
        if entry.problem:
            continue
        if entry.action == "skip" or (entry.action == "rerun" and entry.detail.get("skip_downstream")):
            overrides.append(entry)
        elif entry.action == "rerun":
            rerun = {*entry.detail.get("tasks", ())}
            overrides = [earlier for earlier in overrides if not {*earlier.detail["tasks"]} <= rerun]
    return overrides


def _list_root_tasks(graph: RunGraphView) -> list[str]:
    """Return the tasks without dependencies, or an empty list if the graph does not name all of them."""
    dependent = {edge.downstream for edge in graph.edges}
    roots = [group.task for group in graph.groups if group.name not in dependent]
    return [task for task in roots if task] if all(roots) else []


async def _load_failure(
    request: Request, gateway: GatewayContext, run: RunDetailView, graph: RunGraphView
) -> Failure | None:
    """Return the failure that made a run fail or, if it has not, a failure that has not been tolerated so far."""
    if run.failure is not None:
        run_id, name, label = run.failure.run, run.failure.task, run.failure.label
    elif run.state != RunState.SUCCEEDED and any(graph.counts.get(state) for state in _FAILED_STATES):
        query = tasks.ListTasksRequest(state=_FAILED_STATES, sort="state", limit=10)
        failed = [task for task in (await tasks.list_tasks(run.id, query, gateway)).tasks if not is_tolerated(task)]
        # A map has no log of its own.
        name = next((task.name for task in sorted(failed, key=lambda task: task.items is not None)), "")
        run_id, label = run.id, name
    else:
        return None
    if name:
        with suppress(NotFoundError):  # A rerun can remove a map item at any moment.
            task = await tasks.get_task(run_id, name, gateway, item_outputs=False)
            tail = await load_log_tail(request, gateway, run_id, name, None, lines=_FAILURE_LOG_LINES)
            return Failure(task, label, tail)
    return None


async def _list_approvals(gateway: GatewayContext, graph: RunGraphView) -> Sequence[TaskDetailView]:
    """Return the first few tasks that wait for approval."""
    if not graph.counts.get(TaskState.DEFERRED):
        return []
    query = tasks.ListTasksRequest(state=[TaskState.DEFERRED], sort="state", limit=TASKS_PER_PAGE)
    deferred = (await tasks.list_tasks(graph.run, query, gateway)).tasks
    names = [task.name for task in deferred if task.wait_type == DeferredWaitType.APPROVAL]
    return [await tasks.get_task(graph.run, name, gateway, item_outputs=False) for name in names[:_MAX_APPROVALS]]


async def _load_view(request: Request, gateway: GatewayContext, graph: RunGraphView, view: ViewName) -> dict[str, Any]:
    """Return the template variables of a view."""
    run, base_path = graph.run, get_base_path(request)
    match view:
        case "graph":
            return {"chart": render_graph(graph, base_path)}
        case "timeline":
            zoom = parse_query(run_graphs.TimelineRequest, _read_query(request, "group", "from_s", "to_s"))
            is_deferred = _is_timeline_deferred(request, gateway, graph, zoom.group)
            timeline = None if is_deferred else await run_graphs.get_timeline(run, zoom, gateway)
            return {"chart": timeline and render_timeline(timeline, base_path)}
        case "resources":
            return {"chart": render_resources(await run_graphs.get_resources(run, gateway), base_path)}
        case "tasks" | "outputs":
            return await _load_tasks(request, gateway, run, with_output=view == "outputs")
        case "children":
            query = runs.ListRunsRequest(parent=run, progress=True, wait_reason=True)
            return {"children": await runs.list_runs(query, gateway)}
        case _:
            return {}


def _is_timeline_deferred(request: Request, gateway: GatewayContext, graph: RunGraphView, group: str) -> bool:
    """Return whether to leave a timeline to the page's first live update, so that the rest appears without it."""
    is_valid = not group or any(other.name == group for other in graph.groups)  # Otherwise show the error at once.
    is_slow = gateway.graphs.count_tasks_without_times(RunId(graph.run)) > MAX_AWAITED_TIMELINE_TASKS
    return is_valid and is_slow and not is_live_render(request)


async def _load_tasks(request: Request, gateway: GatewayContext, run: str, *, with_output: bool) -> dict[str, Any]:
    """Return a page of tasks with the filters as they were typed, or the problems with those filters."""
    filters: dict[str, Any] = _read_query(request, "group", "search", "sort")
    if states := [state for state in request.query_params.getlist("state") if state]:
        filters["state"] = states
    fixed = {"limit": TASKS_PER_PAGE, "with_output": with_output, "wait_reason": not with_output}
    defaults = {"sort": "number" if with_output else "state"}
    try:
        query = parse_query(tasks.ListTasksRequest, defaults | filters | _read_query(request, "offset") | fixed)
    except MalformedRequestError as error:
        return {"filters": filters, "problems": error.problems, "page": None}
    page = await tasks.list_tasks(run, query, gateway)
    return {"filters": filters, "problems": (), "page": page, "offset": query.offset, "page_size": query.limit}


async def _load_files(gateway: GatewayContext, run: RunDetailView, path: str, start: int) -> dict[str, Any]:
    """Return a page of a directory, or the reason why it cannot be read."""
    listing, problem = None, ""
    try:
        listing = await run_files.get_file_page(run.id, path, gateway, start)
    except (NotFoundError, ConflictError) as error:
        problem = str(error)
    return {"path": path, "start": start, "listing": listing, "file_problem": problem}


def _read_query(request: Request, *names: str) -> dict[str, str]:
    """Return the query parameters with these names, except for empty ones."""
    return {name: text for name in names if (text := request.query_params.get(name))}

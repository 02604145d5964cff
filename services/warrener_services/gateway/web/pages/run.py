"""The page of one run: a summary with everything that needs attention, and below it one of several views.

The size of the page and the number of its queries do not depend on the size of the run.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from fastapi import APIRouter, Query, Request, Response
from fastapi.responses import RedirectResponse
from pydantic import BaseModel, Field

from warrener.api.descriptions.pilots import format_pilot_totals
from warrener.api.links import build_run_path
from warrener.api.run_graphs import RunGraphView
from warrener.api.runs import AuditEntryView, RunDetailView
from warrener.api.tasks import TaskDetailView
from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.field_types import MAX_INT32, SanitizeForStorage
from warrener.messages.run_files import MAX_PATH_LENGTH
from warrener.model.ids import RunId, TaskRef
from warrener.model.run_states import RunState
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener.model.task_states import DeferredWaitType, TaskFlag, TaskState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explain.runs import list_pilots
from warrener_services.gateway.request_errors import MalformedRequestError, parse_query
from warrener_services.gateway.routes import run_graphs, runs, tasks
from warrener_services.gateway.routes.dependencies import GatewayDep
from warrener_services.gateway.storage.run_reader import open_run
from warrener_services.gateway.web.charts.graph import render_graph
from warrener_services.gateway.web.charts.resources import render_resources
from warrener_services.gateway.web.charts.timeline import render_timeline
from warrener_services.gateway.web.formatting import FAILED_STATES, is_tolerated, list_reruns
from warrener_services.gateway.web.grids import SAMPLES_PER_PAGE, load_sample_grid, may_have_samples
from warrener_services.gateway.web.internal_tasks import hide_in_graph, hide_in_timeline
from warrener_services.gateway.web.live import is_live_render
from warrener_services.gateway.web.log_viewer import Level, load_log_tail, load_run_log
from warrener_services.gateway.web.previews import Preview, load_preview
from warrener_services.gateway.web.rendering import get_base_path, render
from warrener_services.gateway.web.result_tables import ROWS_PER_PAGE, load_result_table
from warrener_services.gateway.web.run_results import RunResults, load_run_results
from warrener_services.gateway.web.sources import load_source

router = APIRouter()

ViewName = Literal["graph", "timeline", "tasks", "grid", "results", "files", "log", "source", "resources", "details"]

TASKS_PER_PAGE = 50
MAX_AWAITED_TIMELINE_TASKS = 20_000
"""The number of tasks whose times the first HTML may wait for. Reading them takes about 0.1 s."""
_FAILURE_LOG_LINES = 12
_MAX_APPROVALS = 3
_LIBRARY_FRAMES = re.compile(r'(?m)(?:^  File "[^"\n]*/(?:(?:site|dist)-packages/|lib/python3).*\n(?:    .*\n)*)+')
_Text = Annotated[str, Field(max_length=MAX_PATH_LENGTH), SanitizeForStorage]


class ViewQuery(BaseModel):
    """The view of a run's page, and the part of it to show. Each view uses only some of the fields."""

    view: ViewName = "graph"
    path: _Text = ""
    group: _Text = ""
    search: _Text = ""
    sort: _Text = ""
    level: Level = ""
    start: int = Field(default=0, ge=0, le=MAX_INT32)
    line: int = Field(default=0, ge=0, le=MAX_INT32)
    back: bool = False
    """Whether the page of the log ends before `start` and `line`, or without them, at the end of the log."""


@dataclass(frozen=True)
class Failure:
    """The failure that a run's page shows.

    Attributes:
        task: The task.
        log_tail: The last lines of its log.
    """

    task: TaskDetailView
    log_tail: str


@router.get("/runs/{run}")
async def show_run(
    request: Request, run: str, gateway: GatewayDep, selection: Annotated[ViewQuery, Query()]
) -> Response:
    """Show a run."""
    try:
        detail = await load_run(gateway, run)
    except NotFoundError:
        return await show_deleted_run(request, gateway, run)
    if detail.id != run:
        # A live page for `last` would turn into the page of another run, together with its buttons.
        query = f"?{request.url.query}" if request.url.query else ""
        return RedirectResponse(get_base_path(request) + build_run_path(detail.id) + query)
    whole_graph = await run_graphs.get_graph(run, gateway)
    graph = hide_in_graph(whole_graph)
    if not detail.is_finished:
        explanation = await runs.explain_run(run, gateway, max_tasks=0)
        detail = detail.model_copy(update={"wait_reason": explanation.wait_reason})
    first, pilots = await gateway.read(
        lambda tx: (tx.tasks.load([TaskRef(RunId(run), 0)]), list_pilots(tx, RunId(run)))
    )
    driver = next((row for row in first.values() if row.policy.is_workflow_function), None)
    function_task = driver.name if driver else None
    view = selection.view
    if is_live_render(request) and view in ("files", "source", "details"):
        context: dict[str, Any] = {}  # What these views load is outside the live regions.
    elif view == "source":
        body = driver.spec.body if driver else {}
        context = {"source": await load_source(gateway, detail.project, body, selection.path)}
    elif view == "grid":
        grid, total = await load_sample_grid(gateway, detail, selection.search, selection.start)
        context = {"grid": grid, "total": total, "page_size": SAMPLES_PER_PAGE}
    else:
        context = await _load_view(request, gateway, detail, whole_graph, selection)
    return render(
        request,
        "run.html",
        status_code=422 if context.get("problems") else 200,
        project=detail.project,
        view=view,
        run=detail,
        graph=graph,
        selection=selection,
        function_task=function_task,
        has_grid=may_have_samples(graph, has_function=bool(driver)),
        result=await load_run_results(gateway, detail, function_task) if view == "graph" else RunResults(),
        root_tasks=[function_task] if function_task else _list_root_tasks(graph),
        failure=await _load_failure(request, gateway, detail, graph),
        approvals=await _list_approvals(gateway, graph),
        overrides=await load_overrides(gateway, detail),
        publish_warning=await _load_publish_warning(gateway, detail) if view == "graph" else "",
        pilots=pilots,
        pilot_totals=format_pilot_totals(pilots),
        **context,
    )


async def load_run(gateway: GatewayContext, run: str) -> RunDetailView:
    """Return a run without reading its tasks."""
    detail: RunDetailView = await runs.get_status(run, gateway, Response(), tasks=False)
    return detail


async def show_deleted_run(request: Request, gateway: GatewayContext, run: str) -> Response:
    """Show what is left of a run that is not in the database. Raise `NotFoundError` if nothing is."""
    return render(request, "deleted_run.html", run=await runs.get_deleted_run(run, gateway))


async def load_overrides(gateway: GatewayContext, run: RunDetailView) -> list[AuditEntryView]:
    """Return the result of `list_overrides`, without the skips of earlier runs whose tasks this run has not kept."""
    overrides = list_overrides(run)
    inherited = [entry for entry in overrides if entry.action == "skip" and entry.run != run.id]
    names = {name for entry in inherited for name in entry.detail["tasks"]}

    def list_repeated(tx: Transaction) -> set[str]:
        numbers = tx.tasks.get_numbers_by_name(RunId(run.id), names)
        rows = tx.tasks.load([TaskRef(RunId(run.id), n) for n in numbers.values()]).values()
        return {
            row.name for row in rows if (row.has_executed or row.has_failed) and TaskFlag.OVERRIDDEN not in row.flags
        }

    repeated = await gateway.read(list_repeated) if names else set()
    return [entry for entry in overrides if entry not in inherited or not repeated.issuperset(entry.detail["tasks"])]


def list_overrides(run: RunDetailView) -> list[AuditEntryView]:
    """Return the actions because of which a run's results may differ from those of a fresh run.

    These are skips, and reruns without the downstream tasks, unless the same tasks were rerun in full afterwards. The
    results that such a rerun has kept also hold only until another kind of linked run compares them again.
    """
    overrides: list[AuditEntryView] = []
    first_entries = list_reruns(run)
    for entry in run.audit_log:
        if entry.problem:
            continue
        is_only = entry.action == "rerun" and entry.detail.get("skip_downstream")
        if entry in first_entries and not is_only:
            overrides = [earlier for earlier in overrides if earlier.action == "skip"]
        if entry.action == "skip" or is_only:
            overrides.append(entry)
        elif entry.action == "rerun":
            rerun = {*entry.detail.get("tasks", ())}
            overrides = [earlier for earlier in overrides if not {*earlier.detail["tasks"]} <= rerun]
    return overrides


async def _load_publish_warning(gateway: GatewayContext, run: RunDetailView) -> str:
    """Return the warning with which a run has published, such as that a newer run's results were left in place."""
    if run.is_finished:
        with suppress(NotFoundError):
            task = await tasks.get_task(run.id, PUBLISH_TASK_NAME, gateway, item_outputs=False)
            return (task.message or "") if task.has_note else ""
    return ""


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
        name = run.failure.task
    elif run.state != RunState.SUCCEEDED and any(graph.counts.get(state) for state in FAILED_STATES):
        query = tasks.ListTasksRequest(state=FAILED_STATES, sort="state", limit=10)
        failed = [task for task in (await tasks.list_tasks(run.id, query, gateway)).tasks if not is_tolerated(task)]
        # A map has no log of its own.
        name = next((task.name for task in sorted(failed, key=lambda task: task.items is not None)), "")
    else:
        return None
    if name:
        with suppress(NotFoundError):  # The run can be deleted at any moment.
            task = await tasks.get_task(run.id, name, gateway, item_outputs=False)
            tail = await load_log_tail(request, gateway, run.id, name, None)
            # A deep library would otherwise push the user's own frames out of the box.
            lines = _LIBRARY_FRAMES.sub("  … frames in libraries …\n", tail).split("\n")
            return Failure(task, "\n".join(lines[-_FAILURE_LOG_LINES:]))
    return None


async def _list_approvals(gateway: GatewayContext, graph: RunGraphView) -> Sequence[TaskDetailView]:
    """Return the first few tasks that wait for approval."""
    if not graph.counts.get(TaskState.DEFERRED):
        return []
    query = tasks.ListTasksRequest(state=[TaskState.DEFERRED], sort="state", limit=TASKS_PER_PAGE)
    deferred = (await tasks.list_tasks(graph.run, query, gateway)).tasks
    names = [task.name for task in deferred if task.wait_type == DeferredWaitType.APPROVAL]
    return [await tasks.get_task(graph.run, name, gateway, item_outputs=False) for name in names[:_MAX_APPROVALS]]


async def _load_view(  # noqa: PLR0911 - one case for each view
    request: Request, gateway: GatewayContext, detail: RunDetailView, graph: RunGraphView, selection: ViewQuery
) -> dict[str, Any]:
    """Return the template variables of a view."""
    run = RunId(graph.run)
    base_path = get_base_path(request)
    match selection.view:
        case "graph":
            return {"chart": render_graph(hide_in_graph(graph), base_path)}
        case "timeline":
            zoom = parse_query(run_graphs.TimelineRequest, _read_query(request, "group", "from_s", "to_s"))
            is_deferred = _is_timeline_deferred(request, gateway, graph, zoom.group)
            timeline = None if is_deferred else await run_graphs.get_timeline(run, zoom, gateway)
            return {"chart": timeline and render_timeline(hide_in_timeline(timeline, graph), base_path)}
        case "resources":
            return {"chart": render_resources(await run_graphs.get_resources(run, gateway), base_path)}
        case "tasks":
            return await _load_tasks(request, gateway, run)
        case "results":
            table = await load_result_table(gateway, run, selection.group, selection.sort, selection.start)
            return {"table": table, "page_size": ROWS_PER_PAGE}
        case "files":
            return await _load_files(gateway, run, selection.path, selection.start)
        case "log":
            return {
                "log": await load_run_log(
                    gateway, run, selection.level, (selection.start, selection.line), is_end=selection.back
                )
            }
        case _:
            params = await runs.get_params(run, gateway)
            return {
                "default_params": {
                    name: value
                    for name, value in params.items()
                    if name not in detail.params or value != detail.params[name]
                }
            }


def _is_timeline_deferred(request: Request, gateway: GatewayContext, graph: RunGraphView, group: str) -> bool:
    """Return whether to leave a timeline to the page's first live update, so that the rest appears without it."""
    is_valid = not group or any(other.name == group for other in graph.groups)  # Otherwise show the error at once.
    is_slow = gateway.graphs.count_tasks_without_times(RunId(graph.run)) > MAX_AWAITED_TIMELINE_TASKS
    return is_valid and is_slow and not is_live_render(request)


async def _load_tasks(request: Request, gateway: GatewayContext, run: str) -> dict[str, Any]:
    """Return a page of tasks with the filters as they were typed, or the problems with those filters."""
    filters: dict[str, Any] = _read_query(request, "group", "search", "sort")
    if states := [state for state in request.query_params.getlist("state") if state]:
        filters["state"] = states
    fixed = {"limit": TASKS_PER_PAGE, "wait_reason": True}
    try:
        query = parse_query(
            tasks.ListTasksRequest, {"sort": "state"} | filters | _read_query(request, "offset") | fixed
        )
    except MalformedRequestError as error:
        return {"filters": filters, "problems": error.problems, "page": None}
    page = await tasks.list_tasks(run, query, gateway)
    return {"filters": filters, "problems": (), "page": page, "offset": query.offset, "page_size": query.limit}


async def _load_files(gateway: GatewayContext, run: str, path: str, start: int) -> dict[str, Any]:
    """Return a page of a directory, or the preview of a file, or the reason why neither can be read."""
    try:
        reader = await open_run(gateway, run)
        page, preview = await load_preview(reader, path, start)
    except (NotFoundError, ConflictError) as error:
        return {"listing": None, "preview": Preview(problem=str(error))}
    return {"listing": page, "preview": preview if page.entries is None else None}


def _read_query(request: Request, *names: str) -> dict[str, str]:
    """Return the query parameters with these names, except for empty ones."""
    return {name: text for name in names if (text := request.query_params.get(name))}

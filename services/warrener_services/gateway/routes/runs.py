"""Routes to submit, list, inspect, wait for and cancel runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Any

from fastapi import Path, Query, Response
from pydantic import AfterValidator, Field, PlainValidator

from warrener.api.base import MAX_PAGE_SIZE, RequestModel
from warrener.api.runs import (
    BulkCommandRequest,
    BulkCommandResult,
    BulkRerunRequest,
    ChoiceView,
    DeletedRunView,
    PollResultsRequest,
    RerunRequest,
    RunDetailView,
    RunPage,
    RunResult,
    RunView,
    SubmitRequest,
    SubmitResponse,
)
from warrener.api.tasks import DependencyPage, DependencyView, RunExplanationView
from warrener.core.errors import (
    ChoiceRequiredError,
    ConflictError,
    ForbiddenError,
    InvalidRequestError,
    OverloadedError,
)
from warrener.formats.field_types import MAX_RESPONSE_ITEMS, SanitizeForStorage, UtcDatetime
from warrener.formats.json_utils import Json, parse_json_object
from warrener.formats.validation_messages import describe_value
from warrener.messages.base import MAX_TAGS, ProjectText, TagText
from warrener.model.ids import RunId, is_run_id
from warrener.model.run_states import RunState
from warrener.scheduling.joins import ON_SUCCEEDED, EdgeCondition
from warrener.workflows.spec.params import fill_defaults, parse_workflow_params
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.monitoring import RunEndPosition
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand, get_operator_cancel_detail
from warrener_services.control_plane.db.rows.runs import RunFilter, RunRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explain.runs import add_wait_reasons, build_run_explanation
from warrener_services.gateway.explain.tasks import MAX_EXPLAINED
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import (
    add_progress,
    build_deleted_run_view,
    build_listed_run_views,
    build_run_detail,
    build_run_page,
    build_run_view,
    build_views,
    check_output_size,
    find_latest_run,
    find_run,
    format_run_not_found,
    list_run_results,
    load_outputs,
)
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router
from warrener_services.gateway.runs.run_commands import format_actor
from warrener_services.gateway.runs.submission_admission import accept_submission
from warrener_services.gateway.state.audit import add_audit_project

router = create_router(tags=["runs"])

_MAX_INLINE_TASKS = 1_000
_DEBOUNCE_S = 0.05
"""How long to wait after a run's first change, so that one response includes the changes that follow it."""
_FIRST_READ_DELAY_S = 0.05
"""How long a request for the result of a new run waits for an event before it queries the database."""
_BATCHING_PER_RUN_S = 0.0001
"""How long a request for the results of many runs collects them, per run. A single result is returned immediately."""
_KeepFinallyParam = Annotated[
    bool,
    Query(description="Let `finally` tasks continue even if the run has already been cancelled."),
]
_WaitParam = Annotated[
    float, Query(ge=0, le=60, allow_inf_nan=False, description="The maximum number of seconds to delay the response.")
]


def _parse_name_value(text: Any) -> tuple[str, str]:
    name, equals, value = str(text).partition("=")
    if not name or not equals:
        raise ValueError(f"expected NAME=VALUE, got {describe_value(str(text))}")
    return name, value


NamedValue = Annotated[
    tuple[str, str], PlainValidator(_parse_name_value, json_schema_input_type=Annotated[str, Field(max_length=1_000)])
]


def _validate_cursor(text: str) -> str:
    if not is_run_id(text) and RunEndPosition.parse(text) is None:
        raise ValueError("expected a full run ID (16 characters), or `next` from the previous page")
    return text


class ListRunsRequest(RequestModel):
    """The filters for listing runs."""

    project: ProjectText | None = Field(default=None, description="Only runs of this project.")
    state: list[RunState] = Field(default=[], description="Only runs in one of these states.")
    owner: Annotated[str, SanitizeForStorage] | None = Field(default=None, description="Only runs of this owner.")
    workflow: Annotated[str, SanitizeForStorage] | None = Field(default=None, description="Only runs of this workflow.")
    tag: list[TagText] = Field(default=[], max_length=MAX_TAGS, description="Only runs with all of these tags.")
    param: list[NamedValue] = Field(
        default=[], max_length=MAX_TAGS, description="Only runs that were given this parameter, as NAME=VALUE."
    )
    output: list[NamedValue] = Field(
        default=[], max_length=MAX_TAGS, description="Only runs in which a task's output has this value, as NAME=VALUE."
    )
    since: UtcDatetime | None = Field(
        default=None, description="Only runs that ended at or after this time, or that are unfinished."
    )
    until: UtcDatetime | None = Field(default=None, description="Only runs that ended before this time.")
    before: Annotated[str, AfterValidator(_validate_cursor)] | None = Field(
        default=None, description="Only runs older than the run with this full ID. Pass `next` from the previous page."
    )
    limit: int = Field(default=50, ge=1, le=MAX_PAGE_SIZE)
    continued: bool = Field(
        default=False, description="Whether to list the runs that a linked run continues. Otherwise only the latest is."
    )
    progress: bool = Field(default=False, description="Whether to set each run's `progress`.")
    wait_reason: bool = Field(
        default=False, description=f"Whether to set `wait_reason` for the first {MAX_EXPLAINED} unfinished runs."
    )


@router.post("/runs", status_code=202, summary="Submit runs of a workflow")
async def submit(request: SubmitRequest, gateway: GatewayDep) -> SubmitResponse:
    """Submit one or more runs of a workflow. The response is sent once the runs are committed.

    The same owner and key always identify the same run, so it is safe to retry the request.
    """
    return await accept_submission(
        gateway, current_access.get().project, request.model_dump_json(exclude_unset=True).encode()
    )


@router.get("/runs", summary="List runs, newest first")
async def list_runs(request: Annotated[ListRunsRequest, Query()], gateway: GatewayDep) -> RunPage:
    """List runs, newest first. To get the next page, pass the response's `next` value as `before`.

    With `since` or `until`, or with states that exclude `succeeded`, runs are sorted by their end, with unfinished runs
    first. One request examines a few thousand runs at most. If it stops for that reason, it sets `searched_until`.
    """
    filters = RunFilter(
        tuple(request.state), request.owner, request.workflow, request.before, request.limit,
        tags=tuple(request.tag), params=tuple(request.param), outputs=tuple(request.output),
        since=request.since, until=request.until, with_continued=request.continued,
    )  # fmt: skip
    create_explainer = await gateway.get_explainer_factory() if request.wait_reason else None

    def read(tx: Transaction) -> RunPage:
        page = build_run_page(tx, filters, with_progress=request.progress)
        if create_explainer is None or all(run.is_finished for run in page.runs):
            return page
        return add_wait_reasons(create_explainer(tx), page)

    return await gateway.read(read)


@router.get(
    "/runs/{run}", response_model=RunDetailView,
    summary="Get a run and its tasks, optionally waiting for a change",
)  # fmt: skip
async def get_status(  # noqa: PLR0917 - FastAPI passes arguments by name
    run: RunIdParam,
    gateway: GatewayDep,
    response: Response,
    wait_s: _WaitParam = 0,
    etag: Annotated[
        str,
        Query(
            description="The `etag` value of the previous response. With `wait_s`, "
            "the response is delayed until it changes."
        ),
    ] = "",
    max_tasks: Annotated[
        int | None,
        Query(
            ge=0,
            le=MAX_RESPONSE_ITEMS,
            description="The maximum number of tasks to return. Failed and running tasks are included first.",
        ),
    ] = None,
    *,
    progress: Annotated[bool, Query(description="Whether to set `progress`.")] = False,
    tasks: Annotated[
        bool,
        Query(
            description="Whether to set `tasks`, `counts`, `cached` and `omitted`. This reads all tasks outside maps."
        ),
    ] = True,
) -> Any:
    """Return a run with its tasks.

    For long polling, set `wait_s` and pass the `etag` value of the previous response. The response is then delayed
    until the run has changed or `wait_s` seconds have passed.
    """
    build_view = partial(
        build_run_detail,
        max_tasks=max_tasks,
        with_progress=progress,
        with_tasks=tasks,
        has_scheduler=gateway.has_scheduler,
    )
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + wait_s
    if wait_s:
        gateway.flush_wakeups()
        run = run if is_run_id(run) else await gateway.read(lambda tx: find_run(tx, run).id)
    with gateway.run_watchers.watch(run) as watcher:
        while True:
            detail = await gateway.read(lambda tx: build_view(tx, find_run(tx, run)))
            if detail.etag != etag or clock() >= deadline_s or gateway.run_watchers.closed:
                break
            await watcher.wait(deadline_s - clock(), debounce_s=_DEBOUNCE_S)
    etag_header = f'"{detail.etag}"'
    # Serializing this many tasks can take seconds, which would block all other requests.
    if len(detail.tasks) > _MAX_INLINE_TASKS:
        body = await asyncio.to_thread(detail.model_dump_json)
        return Response(body, media_type="application/json", headers={"ETag": etag_header})
    response.headers["ETag"] = etag_header
    return detail


@router.get("/deleted-runs/{run}", summary="Get the outcome of a deleted run")
async def get_deleted_run(
    run: Annotated[str, Path(description="The run's full ID.")], gateway: GatewayDep
) -> DeletedRunView:
    """Return the workflow and the final state of a run that has been deleted.

    They are kept for the latest runs of each workflow.
    """
    return await gateway.read(lambda tx: build_deleted_run_view(tx, run))


@router.get("/runs/{run}/params", summary="Get the parameters of a run, including defaults")
async def get_params(run: RunIdParam, gateway: GatewayDep) -> dict[str, Json]:
    """Return the value of each parameter. The run's own `params` has only those that were given at submission."""

    def read(tx: Transaction) -> tuple[str, str | None]:
        row = find_run(tx, run)
        return row.params, tx.runs.get_definition(row.digest)

    given, definition = await gateway.read(read)
    fields = await asyncio.to_thread(parse_json_object, definition or "{}")
    return await asyncio.to_thread(lambda: fill_defaults(parse_workflow_params(fields, []), parse_json_object(given)))


@router.get("/runs/{run}/outputs", summary="Get the outputs of a run's tasks")
async def get_outputs(run: RunIdParam, gateway: GatewayDep) -> dict[str, Json]:
    """Return the outputs of the run's succeeded tasks, by task name. The output of a `for_each` task is a list."""

    def read(tx: Transaction) -> dict[str, Json]:
        row = find_run(tx, run)
        check_output_size(tx, row)
        return load_outputs(tx, [row.id])[row.id]

    return await gateway.read(read)


@router.get("/runs/{run}/dependencies", summary="List the dependencies between a run's tasks")
async def list_dependencies(run: RunIdParam, gateway: GatewayDep) -> DependencyPage:
    """Return the run's dependency graph as a list of edges with their conditions. `for_each` items are not included."""

    def read(tx: Transaction) -> DependencyPage:
        row = find_run(tx, run)
        names = {task.n: task.name for task in tx.tasks.list_by_run(row.id, collapse_maps=True)}
        edges = [edge for edge in tx.tasks.list_run_needs(row.id) if edge[0] in names and edge[1] in names]

        def view(edge: tuple[int, int, EdgeCondition | None]) -> DependencyView:
            upstream, n, condition = edge
            on, cases = condition or ON_SUCCEEDED
            return DependencyView(task=names[n], needs=names[upstream], condition=on, cases=list(cases))

        return DependencyPage(needs=build_views(edges[:MAX_RESPONSE_ITEMS], view))

    return await gateway.read(read)


@router.get("/runs/{run}/explanation", summary="Explain why a run is waiting")
async def explain_run(
    run: RunIdParam,
    gateway: GatewayDep,
    max_tasks: Annotated[
        int, Query(ge=0, le=MAX_EXPLAINED, description="The maximum number of tasks to explain.")
    ] = MAX_EXPLAINED,
) -> RunExplanationView:
    """Explain what the run and its first unfinished tasks are waiting for, and name the main reason."""
    create_explainer = await gateway.get_explainer_factory()
    return await gateway.read(lambda tx: build_run_explanation(create_explainer(tx), find_run(tx, run), max_tasks))


@router.post("/runs/{run}/cancel", status_code=202, summary="Cancel a run")
async def cancel(
    run: RunIdParam,
    gateway: GatewayDep,
    reason: Annotated[
        str,
        Query(max_length=500, description="The reason for the cancellation, which is shown on the run's tasks."),
        SanitizeForStorage,
    ] = "",
    *,
    keep_finally: _KeepFinallyParam = False,
) -> RunView:
    """Cancel a run. The response is sent once the command is committed.

    The run becomes `cancelling`, and then `cancelled` once its workers have stopped its tasks. To wait for that, use
    `POST /runs/results`.
    """
    now = gateway.clock.now()
    actor = format_actor("")

    def write(tx: Transaction) -> RunRow:
        row = find_latest_run(tx, run)
        if problem := _check_cancel(row):
            raise ConflictError(problem)
        detail = get_operator_cancel_detail(row, keep_finally=keep_finally)
        command = NewRunCommand(row.id, "cancel", now, reason or None, detail, actor)
        tx.write(ChangeSet(commands=RunCommandChanges(new=[command])))
        return row

    row = await gateway.write(write)
    gateway.wake({row.shard})
    return build_run_view(row)


@router.post("/runs/cancel", status_code=202, summary="Cancel several runs")
async def cancel_many(
    request: BulkCommandRequest, gateway: GatewayDep, *, keep_finally: _KeepFinallyParam = False
) -> list[BulkCommandResult]:
    """Cancel several runs. The response is sent once all commands are committed in one transaction.

    The result for a run that has already finished contains a `problem`.
    """
    checked = await _check_bulk_request(gateway, request, _check_cancel)
    if not request.dry_run:
        now = gateway.clock.now()
        actor = format_actor(request.name)
        runs = [run for run, _ in checked if run is not None]
        commands = [
            NewRunCommand(
                run.id, "cancel", now, request.reason or None,
                get_operator_cancel_detail(run, keep_finally=keep_finally), actor,
            )
            for run in runs
        ]  # fmt: skip
        await gateway.write(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=commands))))
        if runs:
            gateway.wake({run.shard for run in runs})
    return [
        result if run is None or run.id == result.run else result.model_copy(update={"linked_run": run.id})
        for run, result in checked
    ]


@router.post("/runs/rerun", status_code=202, summary="Rerun the failed and cancelled tasks of several runs")
async def rerun_many(request: BulkRerunRequest, gateway: GatewayDep) -> list[BulkCommandResult]:
    """Continue each of several failed or cancelled runs in a linked run.

    The result for a run contains either the `linked_run`, or the `problem` that has kept it from being started.
    """
    from warrener_services.gateway.runs.linked_runs import rerun_in_linked_run

    async def rerun(run: RunRow) -> dict[str, object]:
        key = request.key and f"{request.key}-{run.chain_id}"
        fields = RerunRequest(name=request.name, reason=request.reason, choose=request.choose, key=key)
        try:
            linked = await rerun_in_linked_run(gateway, run, fields)
        except ChoiceRequiredError as error:
            return {"problem": str(error), "choices": [ChoiceView(**choice._asdict()) for choice in error.choices]}
        except (InvalidRequestError, ForbiddenError, OverloadedError) as error:
            return {"problem": str(error)}
        return {"linked_run": linked.id}

    return [
        result if run is None or request.dry_run else result.model_copy(update=await rerun(run))
        for run, result in await _check_bulk_request(gateway, request, _check_rerun)
    ]


async def _check_bulk_request(
    gateway: GatewayContext, request: BulkCommandRequest, check: Callable[[RunRow], str]
) -> list[tuple[RunRow | None, BulkCommandResult]]:
    """Return a result for each run of a request, with the latest run of its chain unless it has a problem."""
    ids = await _resolve_run_ids(gateway, request.runs)
    create_explainer = await gateway.get_explainer_factory() if request.dry_run else None

    def read(tx: Transaction) -> tuple[dict[RunId, RunRow], dict[str, RunView]]:
        named = tx.runs.load(ids)
        latest = tx.runs.load([row.latest_run for row in named.values() if row.latest_run])
        rows = {run: latest.get(row.latest_run or run, row) for run, row in named.items()}
        if create_explainer is None:
            return rows, {}
        found = [rows[run] for run in ids if run in rows]
        page = RunPage(runs=add_progress(tx, found, build_listed_run_views(tx, found)))
        return rows, {view.id: view for view in add_wait_reasons(create_explainer(tx), page).runs}

    def check_run(run: RunId) -> tuple[RunRow | None, BulkCommandResult]:
        if (row := rows.get(run)) is None:
            return None, BulkCommandResult(run=run, problem=format_run_not_found(run))
        forbidden = _check_access(row)
        if not request.dry_run:
            add_audit_project(row.project, [run], is_forbidden=bool(forbidden))
        problem = forbidden or check(row)
        return None if problem else row, BulkCommandResult(run=run, problem=problem, summary=views.get(row.id))

    rows, views = await gateway.read(read)
    return [*map(check_run, ids)]


def _check_access(run: RunRow) -> str:
    """Return why the caller may not change a run, or an empty string if they may."""
    try:
        current_access.get().check(run.project, run.owner)
    except ForbiddenError as error:
        return f"run {run.id}: {error}"
    return ""


@router.post("/runs/results", summary="Wait for the results of runs")
async def poll_results(request: PollResultsRequest, gateway: GatewayDep) -> list[RunResult]:
    """Wait until at least one of the given runs has finished, and return all available results.

    Repeat the request for the remaining runs. The size of a response is limited, and results that do not fit are
    returned by the next request.
    """
    runs = await _resolve_run_ids(gateway, request.runs)
    batching_s = min(_DEBOUNCE_S, _BATCHING_PER_RUN_S * (len(runs) - 1), request.wait)
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + request.wait
    gateway.flush_wakeups()
    with gateway.run_watchers.watch(*runs) as watcher:
        are_all_new = request.wait > 0 and gateway.run_watchers.without_events.issuperset(runs)
        has_event = are_all_new and await watcher.wait_for_end(min(request.wait, _FIRST_READ_DELAY_S))
        while True:
            if batching_s > 0:
                await asyncio.sleep(batching_s)
            ended = [*map(RunId, watcher.take_ended_runs())]
            found = await gateway.read(
                partial(list_run_results, runs=ended if has_event else runs, with_outputs=request.outputs)
            )
            remaining_s = deadline_s - clock()
            if found or remaining_s <= 0 or gateway.run_watchers.closed:
                return found
            has_event = await watcher.wait_for_end(remaining_s)


async def _resolve_run_ids(gateway: GatewayContext, names: Sequence[str]) -> list[RunId]:
    """Return the distinct IDs that the names refer to. Full IDs are not looked up, so their runs need not exist."""
    ids = {name: RunId(name) for name in names}
    if short_names := [name for name in ids if not is_run_id(name)]:
        ids |= await gateway.read(lambda tx: {name: find_run(tx, name).id for name in short_names})
    return [*dict.fromkeys(ids.values())]


def _check_cancel(run: RunRow) -> str:
    """Return why a run cannot be cancelled, or an empty string if it can."""
    if run.is_finished:
        return f"run {run.id} has already {_FINAL_STATE_TEXT[run.state]}; there is nothing left to cancel"
    return ""


def _check_rerun(run: RunRow) -> str:
    """Return why a run's failed and cancelled tasks cannot be rerun, or an empty string if they can."""
    if not run.is_finished:
        return f"run {run.id} has not finished; wait for it, or cancel it"
    if run.state == RunState.SUCCEEDED:
        return f"run {run.id} has no failed or cancelled tasks; there is nothing to rerun"
    return ""


_FINAL_STATE_TEXT: dict[str, str] = {
    RunState.SUCCEEDED: "succeeded",
    RunState.FAILED: "failed",
    RunState.CANCELLED: "been cancelled",
}

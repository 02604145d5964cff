"""List and describe workflows, whether they are deployed or have only been run, and start runs of them.

A workflow that was never deployed is known only from its runs, and a new run of it copies the definition of one of
them. A workflow belongs to one project, so the runs of another project's workflow with the same name never count.
"""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from cachetools import LRUCache

from warrener.api.runs import RunPage, SubmittedRun
from warrener.api.schedules import TriggerRunRequest
from warrener.api.workflows import (
    ParamView,
    RecentRunView,
    RunDefinitionView,
    StartRunRequest,
    WorkflowDetailView,
    WorkflowPage,
    WorkflowView,
)
from warrener.core.cpu_limit import CpuTimeLimit, get_thread_cpu_s
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError
from warrener.formats.json_utils import Json, parse_json_object
from warrener.formats.validation_messages import format_name, format_path, suggest_name
from warrener.model.ids import RunIdempotencyKey
from warrener.model.run_states import RunState
from warrener.workflows.param_layers import build_layer, get_nested_value, merge_params
from warrener.workflows.param_values import ValueReader, format_param_text
from warrener.workflows.spec.notify import hide_webhook_paths
from warrener.workflows.spec.params import ParamSpec, fill_defaults, flatten_params, parse_workflow_params
from warrener.workflows.spec.schedule import render_schedule_params, try_load_schedule
from warrener.workflows.spec.software import PROJECT_ENVIRONMENT_FIELD
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.monitoring import RecentRun
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import ScheduleRow, WorkflowDeploymentRow, build_schedule_name
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explain.explainer import WaitExplainer
from warrener_services.gateway.explain.runs import add_wait_reasons
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import build_views, find_run, load_run_views
from warrener_services.gateway.runs.submission_admission import accept_submission
from warrener_services.gateway.workflows.deployments import (
    load_latest_rule,
    load_schedule_detail_view,
    load_schedule_views,
    trigger_run,
)
from warrener_services.gateway.workflows.statuses import MAX_WORKFLOWS, build_undeployed_status, list_dependents

_LISTED_RUNS = 20
_MISSING = object()
_EXAMINED_RUNS = 100
"""How many of a workflow's latest runs are listed with it, and how many are examined for its definitions."""
_UPCOMING_OCCURRENCES = 5
_MAX_RETURNED_DEFINITION_CHARS = 256 * 1024
_FileAttacher = Callable[[str, str, dict[str, Json]], Awaitable[tuple[str, dict[str, Json]]]]
"""Takes a project, a definition as JSON and parameters, and returns the last two with the request's files."""


class _DefinitionSummary(NamedTuple):
    """The parts of a stored definition that describe its workflow. `redacted` is `None` if the definition is large."""

    description: str
    params: Mapping[str, ParamSpec]
    redacted: Json
    code: dict[str, Json]
    directory: str | None
    locked_versions: dict[str, str]


_summaries: LRUCache[str, _DefinitionSummary] = LRUCache(32)
"""The summaries by digest. A definition can have many megabytes, and its digest determines its content."""


class _WorkflowSource(NamedTuple):
    """What is known about a workflow. A new run copies the definition of `run`, or else the deployed one."""

    schedule: ScheduleRow | None
    run: RunRow | None
    recent: Sequence[RecentRun]

    @property
    def digest(self) -> str | None:
        if self.run is not None:
            return self.run.digest
        return None if self.schedule is None else self.schedule.deployed.digest


async def list_workflows(
    gateway: GatewayContext, project: str, search: str, after: str, limit: int, *, wait_reason: bool = False
) -> WorkflowPage:
    """List the workflows whose names contain `search` and follow `after`. `wait_reason` sets their `active_run`."""
    create_explainer = await gateway.get_explainer_factory() if wait_reason else None

    now = gateway.clock.now()

    def read(tx: Transaction) -> tuple[list[WorkflowView], list[ScheduleRow], str | None]:
        _limit_to_project(tx, project)
        deployed = {row.deployed.workflow: row for row in tx.schedules.list_by_project(project, "", MAX_WORKFLOWS)}
        known = {*deployed, *map(str, tx.monitoring.list_workflow_names(MAX_WORKFLOWS))}
        names = sorted(name for name in known if name > after and search.lower() in name.lower())
        unfinished = tx.monitoring.count_unfinished_by_workflow()
        suspensions = tx.suspensions.load(now)

        def build(name: str) -> WorkflowView:
            recent = tx.monitoring.list_recent_runs(name, _LISTED_RUNS)
            return WorkflowView(
                name=name,
                status=build_undeployed_status(suspensions, project, name, now),
                recent_runs=build_views(recent, lambda run: RecentRunView.from_row(run, task_count=run.tasks)),
                unfinished=unfinished[name],
            )

        views = build_views(names[:limit], build)
        if create_explainer is not None and any(view.unfinished for view in views):
            views = _add_active_runs(create_explainer(tx), views)
        rows = [deployed[name] for name in names[:limit] if name in deployed]
        return views, rows, names[limit - 1] if len(names) > limit else None

    (views, rows, cursor) = await gateway.read(read)
    deployments = {view.workflow: view for view in await load_schedule_views(gateway, rows)}

    def add_deployment(view: WorkflowView) -> WorkflowView:
        deployment = deployments.get(view.name)
        return view.model_copy(update={"deployment": deployment, "status": deployment.status}) if deployment else view

    return WorkflowPage(workflows=[*map(add_deployment, views)], next=cursor)


async def list_projects(gateway: GatewayContext) -> list[str]:
    """Return the visible projects that have runs or deployments, sorted by name."""
    return await gateway.read(lambda tx: sorted({*tx.monitoring.list_run_projects(), *tx.schedules.list_projects()}))


def _limit_to_project(tx: Transaction, project: str) -> None:
    """Hide the workflows of other projects, which may have the same names. An unlimited transaction is faster."""
    if tx.runs.visible_projects is not None or {*tx.monitoring.list_run_projects()} - {project}:
        tx.limit_to_projects(frozenset(filter(tx.runs.is_visible, [project])))


def _add_active_runs(explainer: WaitExplainer, views: Sequence[WorkflowView]) -> list[WorkflowView]:
    ids = [run.id for view in views for run in view.recent_runs[:1] if run.finished_at is None]
    page = add_wait_reasons(explainer, RunPage(runs=[*load_run_views(explainer.tx, ids).values()]))
    by_workflow = {run.workflow: run for run in page.runs}
    return [view.model_copy(update={"active_run": by_workflow.get(view.name)}) for view in views]


async def describe_workflow(
    gateway: GatewayContext, project: str, name: str, source_run: str | None, *, large_definition: bool = False
) -> WorkflowDetailView:
    """Describe a workflow, with the definition that `start_run` would use. A large one needs `large_definition`.

    Raises:
        NotFoundError: If the workflow or the source run does not exist.
        ConflictError: If the source run belongs to another workflow.
    """
    source = await gateway.read(lambda tx: _find_source(tx, project, name, source_run))
    summary = None if source.digest is None else await _get_summary(gateway, source.digest)
    definition = summary and summary.redacted
    if large_definition and definition is None and source.digest is not None:
        definition = await _load_redacted_definition(gateway, source.digest)
    now = gateway.clock.now()
    deployment = (
        None
        if source.schedule is None
        else await load_schedule_detail_view(gateway, source.schedule, _UPCOMING_OCCURRENCES)
    )
    suspensions, dependents = await gateway.read(
        lambda tx: (tx.suspensions.load(now), list_dependents(tx, project, name))
    )
    return WorkflowDetailView(
        name=name,
        description=summary.description if summary else "",
        status=deployment.status if deployment else build_undeployed_status(suspensions, project, name, now),
        dependents=dependents,
        deployment=deployment,
        source_run=source.run and source.run.id,
        can_start=summary is not None,
        definition=definition,
        code=summary.code if summary else {},
        directory=summary.directory if summary else None,
        locked_versions=summary.locked_versions if summary else {},
        params=await asyncio.to_thread(_build_param_views, summary.params, source, now) if summary else [],
        run_definitions=_list_run_definitions(source.recent),
    )


async def start_run(
    gateway: GatewayContext,
    project: str,
    name: str,
    request: StartRunRequest,
    attach_files: _FileAttacher | None = None,
) -> SubmittedRun:
    """Start a run of a workflow with its deployed definition, or with that of an earlier run.

    Raises:
        NotFoundError: If the workflow or the source run does not exist.
        ConflictError: If there is no definition from which a run can be started.
        InvalidWorkflowError: If the run is invalid. Each problem of a parameter starts with `params.NAME`.
    """
    source = await gateway.read(lambda tx: _find_source(tx, project, name, request.source_run))
    if (digest := source.digest) is None:
        raise ConflictError(
            f"{name} is not deployed, and has no recent run of its own to repeat; submit or deploy its file"
        )
    deployed = source.schedule.deployed if source.schedule and not source.run else None
    if started := await check_version(gateway, name, deployed, request.version, request.key):
        return SubmittedRun(id=started.id, key=started.key, new=False)
    declared = (await _get_summary(gateway, digest)).params
    params = await asyncio.to_thread(parse_param_texts, request.params, request.param_texts, declared)
    params = merge_params(_get_copied_params(request, source.run), params)
    definition = await gateway.read(lambda tx: tx.runs.require_definition(digest))
    if attach_files:
        definition, params = await attach_files(source.run.project if source.run else project, definition, params)
    logical_time = await _find_logical_time(gateway, source, params)
    if source.run is None:
        is_fixed = attach_files or request.version is not None  # A new version may be deployed at any moment.
        changed = await asyncio.to_thread(json.loads, definition) if is_fixed else None
        trigger = TriggerRunRequest(by=request.by, key=request.key, params=params)
        return await trigger_run(gateway, build_schedule_name(project, name), trigger, changed, logical_time)
    owner = source.run.owner if current_access.get().caller.is_built_in else None
    moment = logical_time and logical_time.isoformat()
    fields = json.dumps({"owner": owner, "key": request.key, "params": params, "logical_time": moment})
    body = f'{{"workflow":{definition},{fields.removeprefix("{")}'  # This avoids parsing a large definition twice.
    return (await accept_submission(gateway, source.run.project, body.encode())).runs[0]


async def check_version(
    gateway: GatewayContext, name: str, deployed: WorkflowDeploymentRow | None, seen: int | None, key: str | None
) -> RunRow | None:
    """Raise `ConflictError` if a user has seen another version of a workflow than the deployed one.

    If an earlier request with the same idempotency key has started that version, return its run instead.
    """
    if seen is None or (deployed is not None and deployed.version == seen):
        return None
    if deployed is not None and key is not None:
        caller = current_access.get().caller
        owners = {caller.user, deployed.owner or caller.user} if caller.is_built_in else {caller.user}
        keys = [RunIdempotencyKey(owner, key, deployed.project) for owner in owners]
        if started := await gateway.read(lambda tx: tx.runs.get_by_keys(keys)):
            return next(iter(started.values()))
    change = "has been withdrawn" if deployed is None else f"has been replaced by version {deployed.version}"
    raise ConflictError(f"version {seen} of {name} {change}, so nothing was started")


def _find_source(tx: Transaction, project: str, name: str, source_run: str | None) -> _WorkflowSource:
    schedule_name = build_schedule_name(project, name)
    schedule = tx.schedules.load([schedule_name]).get(schedule_name)
    run = None if source_run is None else find_run(tx, source_run)
    _limit_to_project(tx, project if run is None else run.project)
    recent = tx.monitoring.list_recent_runs(name, _EXAMINED_RUNS)
    if schedule is None and not recent:
        hint = suggest_name(name, tx.monitoring.list_workflow_names(_EXAMINED_RUNS))
        raise NotFoundError(f"no workflow '{format_name(name)}' is deployed in the project {project} or has runs{hint}")
    if run is not None:
        if run.workflow != name:
            raise ConflictError(f"source_run: run {run.id} belongs to the workflow {run.workflow}, not to {name}")
        return _WorkflowSource(schedule, run, recent)
    if schedule is not None and schedule.deployed.digest is not None:
        return _WorkflowSource(schedule, None, recent)
    candidates = [item.id for item in recent]
    caller = current_access.get().caller
    rows = tx.runs.load(candidates[:1] if caller.is_built_in else candidates)
    # Any submitter can reuse a workflow's name, and must not thereby replace the code that the caller repeats.
    newest_first = (rows[item] for item in candidates if item in rows)
    return _WorkflowSource(schedule, min(newest_first, key=lambda run: run.owner != caller.user, default=None), recent)


async def _get_summary(gateway: GatewayContext, digest: str) -> _DefinitionSummary:
    if (summary := _summaries.get(digest)) is None:
        text = await gateway.read(lambda tx: tx.runs.require_definition(digest))
        summary = _summaries[digest] = await asyncio.to_thread(_summarize_definition, text)
    return summary


async def _load_redacted_definition(gateway: GatewayContext, digest: str) -> Json:
    """Return a definition of any size. It is not cached, because only a few commands need a large one."""
    text = await gateway.read(lambda tx: tx.runs.require_definition(digest))
    return await asyncio.to_thread(lambda: hide_webhook_paths(parse_json_object(text)))


def _summarize_definition(text: str) -> _DefinitionSummary:
    """Read the top-level fields of a definition that was validated when it was stored. Its tasks are not parsed."""
    fields = parse_json_object(text)
    params = parse_workflow_params(fields, [])
    redacted = hide_webhook_paths(fields) if len(text) <= _MAX_RETURNED_DEFINITION_CHARS else None
    return _DefinitionSummary(
        description=fields.get("description") or "",
        params=params,
        redacted=redacted,
        code=fields.get("code") or {},
        directory=fields.get("directory"),
        locked_versions=(fields.get(PROJECT_ENVIRONMENT_FIELD) or {}).get("locked_versions", {}),
    )


async def _find_logical_time(
    gateway: GatewayContext, source: _WorkflowSource, params: Mapping[str, Json]
) -> datetime | None:
    """Return the logical time of the run that a new one repeats, if there is one.

    That is the source run, or else a recent run that did not succeed. It must agree with the new run in those
    parameters that the schedule derives from the time, such as `day`. Without any, only the source run counts.
    """
    row = source.schedule
    rule = None if row is None else await gateway.read(lambda tx: load_latest_rule(tx, row))
    schedule = await asyncio.to_thread(try_load_schedule, rule)
    if schedule is None:
        return None
    names = [*_iter_templated_names(schedule.params)]
    candidates = [] if source.run is None else [source.run]
    if names:
        failed = [run.id for run in source.recent if run.state in (RunState.FAILED, RunState.CANCELLED)]
        rows = await gateway.read(lambda tx: tx.runs.load(failed))
        candidates += [rows[run] for run in failed if run in rows]
    defaults = await asyncio.to_thread(_render_scheduled_params, source, gateway.clock.now())
    wanted = merge_params(defaults, params)
    for run in candidates:
        given = parse_json_object(run.params)
        if run.logical_time and all(get_nested_value(given, one) == get_nested_value(wanted, one) for one in names):
            return run.logical_time
    return None


def _iter_templated_names(params: Mapping[str, Json]) -> Iterator[str]:
    """Yield the names of a schedule's parameters that depend on the time, with dots between nested keys."""
    for name, value in params.items():
        if isinstance(value, dict):
            yield from (f"{name}.{key}" for key in _iter_templated_names(value))
        elif TEMPLATE_OPEN in json.dumps(value):
            yield name


def _render_scheduled_params(source: _WorkflowSource, now: datetime) -> Mapping[str, Json]:
    """Return the values that the schedule gives to a run that is started now."""
    schedule = try_load_schedule(source.schedule.deployed.rule) if source.schedule and source.run is None else None
    if schedule is None:
        return {}
    try:
        with CpuTimeLimit(get_thread_cpu_s):
            return render_schedule_params(schedule, now.replace(microsecond=0))
    except InvalidWorkflowError:  # Starting the run reports the problem.
        return schedule.params


def _build_param_views(params: Mapping[str, ParamSpec], source: _WorkflowSource, now: datetime) -> list[ParamView]:
    given = {} if source.run is None else parse_json_object(source.run.params)
    scheduled = _render_scheduled_params(source, now)
    defaults = fill_defaults(params, scheduled)
    fields = flatten_params(params)

    def build(name: str) -> ParamView:
        param = fields[name]
        default = get_nested_value(defaults, name)
        value = get_nested_value(given, name)
        is_scheduled = get_nested_value(scheduled, name, _MISSING) is not _MISSING
        return ParamView.from_row(
            param,
            name=name,
            required=param.required and not is_scheduled,
            default=None if default is None else format_param_text(param, default),
            is_scheduled=is_scheduled,
            value=None if value is None else format_param_text(param, value),
            choices=param.choices and [format_param_text(param, choice) for choice in param.choices],
        )

    return build_views(fields, build)


def _list_run_definitions(recent: Sequence[RecentRun]) -> list[RunDefinitionView]:
    by_digest = defaultdict[str, list[RecentRun]](list)
    for run in recent:
        by_digest[run.digest].append(run)
    return [
        RunDefinitionView(
            digest=digest,
            run_count=len(runs),
            first_at=runs[-1].accepted_at,
            last_at=runs[0].accepted_at,
            last_run=runs[0].id,
        )
        for digest, runs in by_digest.items()
    ]


def _get_copied_params(request: StartRunRequest, source_run: RunRow | None) -> dict[str, Json]:
    """Return the source run's values of the request's `copied_params`."""
    given = parse_json_object(source_run.params) if source_run and request.copied_params else {}
    values = {name: get_nested_value(given, name, _MISSING) for name in request.copied_params}
    if missing := [name for name, value in values.items() if value is _MISSING]:
        raise InvalidWorkflowError(
            [f"{format_path(('params', name))}: no source run has a value to copy; give it one" for name in missing]
        )
    return merge_params(*(build_layer(name, value) for name, value in values.items()))


def parse_param_texts(
    values: Mapping[str, Json], texts: Mapping[str, str], declared: Mapping[str, ParamSpec]
) -> dict[str, Json]:
    """Return a request's `params` together with its parsed `param_texts`, or raise `InvalidWorkflowError`."""
    params = dict(values)
    reader = ValueReader(declared)
    problems = list[str]()
    for name, text in texts.items():
        label = format_path(("params", name))
        if name in values:
            problems.append(f"{label}: is given in both `params` and `param_texts`; remove one")
        try:
            params = merge_params(params, reader.read_text(name, text, label))
        except InvalidWorkflowError as error:
            problems += error.problems
    if problems:
        raise InvalidWorkflowError(problems)
    return params

"""Deploy workflows, trigger their runs, and build the views of their schedules and occurrences.

Each deployment of a changed workflow creates a new version. A run keeps the version with which it started.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Any

from warrener.api.runs import SubmittedRun
from warrener.api.schedules import (
    DailyOccurrenceCountsView,
    DeployRequest,
    DeployResponse,
    ScheduleDetailView,
    ScheduleOccurrencePage,
    ScheduleOccurrenceView,
    ScheduleView,
    TriggerRunRequest,
    UpcomingOccurrenceView,
    WorkflowVersionView,
)
from warrener.core.cpu_limit import MAX_LONG_STEP_S, CpuClock, CpuTimeLimit
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError, StoreRejectedError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.timezones import get_timezone
from warrener.formats.validation_messages import find_non_json, format_name, format_problems, suggest_name
from warrener.model.alerts import AlertKind
from warrener.model.ids import is_valid_name
from warrener.scheduling.timetables.cron import SearchDirection
from warrener.scheduling.timetables.schedule import EPSILON
from warrener.workflows.loader import load_workflow
from warrener.workflows.param_layers import merge_params
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.sources import find_uses_without_directory
from warrener.workflows.spec.base import APPLICATION_FIELD
from warrener.workflows.spec.notify import get_notify_spec, hide_webhook_paths
from warrener.workflows.spec.schedule import (
    describe_schedule,
    has_same_times,
    iter_schedule_warnings,
    load_schedule,
    render_schedule_params,
    serialize_schedule,
    try_load_schedule,
)
from warrener.workflows.yaml_reader import parse_yaml
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, ScheduleChanges
from warrener_services.control_plane.db.rows.alerts import AlertFilter, AlertRow
from warrener_services.control_plane.db.rows.schedules import (
    SCHEDULE_ORIGIN,
    ScheduleOccurrenceRow,
    ScheduleOccurrenceState,
    ScheduleRow,
    WorkflowDeploymentRow,
    build_schedule_name,
    get_schedule_shard,
    new_occurrence,
)
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.control_plane.events.workflow_links import (
    find_loops,
    find_misspelled_datasets,
    get_workflow_links,
    link_workflow,
)
from warrener_services.control_plane.runs.run_admission import build_definition_row, get_owner_rejection
from warrener_services.gateway.config_diff import diff_configs
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.runs.notify_checks import check_recipients
from warrener_services.gateway.runs.submission_admission import (
    DEPLOY_AGAIN,
    admit_submission,
    check_upload,
    enforce_policies,
    find_unplaceable_tasks,
    validate_submission,
)
from warrener_services.gateway.submissions.directory_checks import find_unreachable_directory, list_directory_needs
from warrener_services.gateway.submissions.validation import ValidatedSubmission
from warrener_services.gateway.workflows.statuses import Deployment, build_deployed_status, load_deployments

_MAX_SUGGESTION_CANDIDATES = 300


def get_deployment(tx: Transaction, name: str) -> ScheduleRow:
    """Return a workflow that is deployed or was deployed earlier. Raise `NotFoundError` if there is none."""
    if (row := tx.schedules.load([name]).get(name)) is not None:
        return row
    project, _, workflow = name.partition("/")
    others = [
        other.deployed.workflow for other in tx.schedules.list_by_project(project, "", _MAX_SUGGESTION_CANDIDATES)
    ]
    hint = (
        suggest_name(workflow, others)
        or "; use `warrener deploy FILE` to deploy one, or `warrener workflows schedules` to list them"
    )
    raise NotFoundError(f"no workflow '{format_name(workflow)}' is deployed in the project {project}{hint}")


def get_scheduled_deployment(tx: Transaction, name: str) -> ScheduleRow:
    """Return a deployed workflow that has a schedule.

    Raises:
        NotFoundError: If the workflow was never deployed.
        ConflictError: If it has no schedule.
    """
    row = get_deployment(tx, name)
    if row.deployed.rule is None:
        raise ConflictError(
            f"{row.deployed.workflow} has no schedule; add one and deploy it again. For its `on:` triggers, "
            "see `warrener admin get triggers`"
        )
    return row


def load_deployed_definition(tx: Transaction, deployed: WorkflowDeploymentRow) -> Json:
    """Return the definition of a deployed version, or `None` if that version removed the workflow."""
    text = deployed.digest and tx.runs.get_definition(deployed.digest)
    return json.loads(text) if text else None


def request_schedule_refresh(tx: Transaction, row: ScheduleRow) -> None:
    """Make the scheduler that is responsible for a schedule reload it after this transaction commits."""
    tx.write(ChangeSet(schedules=ScheduleChanges(refreshes=[(row.shard, row.name)])))


async def check_deployment_owner(gateway: GatewayContext, deployed: WorkflowDeploymentRow) -> None:
    """Raise `ConflictError` if the schedulers would reject a deployment's runs because of its owner."""
    if rejection := await gateway.read(lambda tx: get_owner_rejection(tx, deployed.owner, deployed.project)):
        raise ConflictError(rejection)


async def trigger_run(
    gateway: GatewayContext,
    name: str,
    request: TriggerRunRequest,
    changed: Json = None,
    logical_time: datetime | None = None,
) -> SubmittedRun:
    """Start a run of a deployed workflow for a logical time, whose default is the current time.

    The run is recorded in the schedule's history in the same transaction. It waits if the schedule's `overlap` policy
    does not allow another active run. `changed` replaces the deployed definition for this run.
    """
    deployed = (await gateway.read(lambda tx: get_deployment(tx, name))).deployed
    now = gateway.clock.now()
    if (definition := await gateway.read(lambda tx: load_deployed_definition(tx, deployed))) is None:
        raise ConflictError(f"{deployed.workflow} was removed by {format_name(deployed.by)}; deploy it again")
    logical_time = logical_time or now.replace(microsecond=0)
    # A user chooses the parameters, and must not run them with the quota and the cluster account of another.
    keeps_owner = current_access.get().caller.is_built_in
    submission = await _validate_run(
        gateway,
        deployed,
        logical_time,
        request.params,
        keeps_owner=keeps_owner,
        workflow=changed or definition,
        key=request.key,
    )
    (run,) = submission.rows
    run.origin = SCHEDULE_ORIGIN  # Later occurrences then count this run as one of the schedule's runs.
    schedule = None if deployed.rule is None else load_schedule(deployed.rule)
    if schedule is not None and schedule.max_active is not None:
        run.waits_for = "origin"
    zone = get_timezone("UTC") if schedule is None else schedule.zone
    occurrence = new_occurrence(deployed, logical_time, zone, now, origin_type="manual", origin=run.id)
    occurrence = occurrence._replace(state=ScheduleOccurrenceState.STARTED, run=run.id, triggered_by=request.by)
    submission = replace(submission, occurrences=[occurrence])
    return (await admit_submission(gateway, submission, upload_advice=DEPLOY_AGAIN)).runs[0]


async def _validate_run(
    gateway: GatewayContext,
    deployed: WorkflowDeploymentRow,
    logical_time: datetime,
    params: Mapping[str, Json],
    *,
    keeps_owner: bool,
    **extra: Any,
) -> ValidatedSubmission:
    def render_params(rule: str) -> dict[str, Json]:
        with CpuTimeLimit(gateway.cpu_clock):
            return render_schedule_params(load_schedule(rule), logical_time)

    schedule_params = {} if deployed.rule is None else await asyncio.to_thread(render_params, deployed.rule)
    run = {"owner": deployed.owner if keeps_owner else None, "logical_time": logical_time.isoformat()}
    return await validate_submission(
        gateway,
        deployed.project,
        json.dumps({**run, "params": merge_params(schedule_params, params), **extra}).encode(),
        has_stored_owner=keeps_owner,
        new_params=[*params],
    )


_MAX_RECENT_ITEMS = 10
_OVERDUE_AFTER = timedelta(seconds=10)


async def load_schedule_view(gateway: GatewayContext, row: ScheduleRow, count: int = 1) -> ScheduleView:
    """Return the view of a deployed workflow, including its next `count` occurrences."""
    now = gateway.clock.now()
    (deployment,) = await gateway.read(lambda tx: load_deployments(tx, [row], now))
    return await asyncio.to_thread(_build_view, deployment, now, count, has_scheduler=gateway.has_scheduler)


async def load_schedule_views(gateway: GatewayContext, rows: Sequence[ScheduleRow]) -> list[ScheduleView]:
    """Return the views of deployed workflows, without those whose rows are invalid."""
    now = gateway.clock.now()
    deployments = await gateway.read(lambda tx: load_deployments(tx, rows, now))
    build = partial(_build_view, now=now, count=1, has_scheduler=gateway.has_scheduler)
    # Parsing a schedule can take a while, so it must not hold up the database or the event loop.
    return await asyncio.to_thread(build_views, deployments, build)


def _build_view(deployment: Deployment, now: datetime, count: int, *, has_scheduler: bool) -> ScheduleView:
    view = _build_schedule_view(deployment.row, now, count).model_copy(update={"rejection": deployment.rejection or ""})
    return view.model_copy(update={"status": build_deployed_status(deployment, view, now, has_scheduler=has_scheduler)})


def _build_schedule_view(row: ScheduleRow, now: datetime, count: int) -> ScheduleView:
    deployed = row.deployed
    view = ScheduleView(
        workflow=deployed.workflow, project=deployed.project, version=deployed.version, owner=deployed.owner,
        state="removed" if deployed.digest is None else "unscheduled" if deployed.rule is None else "damaged",
    )  # fmt: skip
    if (schedule := try_load_schedule(deployed.rule)) is None:
        return view
    cursor = max(row.cursor, deployed.since)
    # Because of its jitter, this occurrence may not be due yet.
    latest = schedule.timetable.seek(now, SearchDirection.EARLIER)
    is_held = latest is not None and schedule.get_due_time(row.name, latest) > now
    times = islice(schedule.timetable.iter_times(max(cursor, (latest if latest and is_held else now) - EPSILON)), count)
    upcoming = [
        UpcomingOccurrenceView(logical_time=item, due_at=schedule.get_due_time(row.name, item)) for item in times
    ]
    pending = None if row.paused_at else schedule.timetable.seek(cursor)
    is_overdue = pending is not None and schedule.get_due_time(row.name, pending) < now - _OVERDUE_AFTER
    is_held_back = pending is not None and pending <= now and schedule.is_backlog_full(row.waiting)
    fields = {
        "state": "paused" if row.paused_at else "active" if pending or row.waiting else "ended",
        "schedule": json.loads(deployed.rule or "")["schedule"], "zone": schedule.zone.key, "next": upcoming,
        "description": describe_schedule(deployed.rule or ""),
        "waiting": row.waiting, "paused_at": row.paused_at, "pause_reason": row.pause_reason,
        "overdue_since": pending if is_overdue and not is_held_back else None,
        "held_back_since": pending if is_held_back else None,
    }  # fmt: skip
    return ScheduleView(**dict(view) | fields)


def load_latest_rule(tx: Transaction, row: ScheduleRow) -> str | None:
    """Return the schedule to which a workflow's runs belong, as JSON. They outlive its removal."""
    return row.deployed.rule or tx.schedules.get_latest_rule(row.name)


async def load_schedule_detail_view(gateway: GatewayContext, row: ScheduleRow, count: int) -> ScheduleDetailView:
    """Return the result of `load_schedule_view` with the recent versions, the active runs, and the last time zone."""
    view = await load_schedule_view(gateway, row, count)
    details, rule = await gateway.read(lambda tx: (_load_schedule_details(tx, row), load_latest_rule(tx, row)))
    if row.deployed.rule is None and (schedule := await asyncio.to_thread(try_load_schedule, rule)):
        details["zone"] = schedule.zone.key
    return ScheduleDetailView(**dict(view) | details)


def _load_schedule_details(tx: Transaction, row: ScheduleRow) -> dict[str, Any]:
    return {
        "versions": build_views(tx.schedules.list_versions(row.name, _MAX_RECENT_ITEMS), WorkflowVersionView.from_row),
        "active_runs": tx.schedules.get_active_runs([row.name]).get((row.name, SCHEDULE_ORIGIN), ())[
            :_MAX_RECENT_ITEMS
        ],
    }


def build_occurrence_page(tx: Transaction, name: str, before: datetime, limit: int) -> ScheduleOccurrencePage:
    """Build one page of a schedule's history: individual occurrences, and daily counts for older ones.

    Both lists are cut off at the same time, from which the next page continues.
    """
    occurrences = tx.occurrences.list_history(name, before, limit)
    days = tx.occurrences.list_compacted_days(name, before, limit)
    ends = [*(item.logical_time for item in occurrences[limit - 1 :]), *(item.day for item in days[limit - 1 :])]
    if (last := max(ends, default=None)) is not None:
        occurrences = [item for item in occurrences if item.logical_time >= last]
        days = [item for item in days if item.day >= last]
    runs = tx.runs.load([item.run for item in occurrences if item.run is not None])

    def view(occurrence: ScheduleOccurrenceRow) -> ScheduleOccurrenceView:
        state = runs[occurrence.run].state if occurrence.run in runs else occurrence.run_state
        return ScheduleOccurrenceView.from_row(occurrence, run_state=state)

    return ScheduleOccurrencePage(
        occurrences=build_views(occurrences, view),
        compacted=build_views(days, DailyOccurrenceCountsView.from_row),
        next=last,
    )


_MAX_DEFINITION_CHARS = 256 * 1024
"""The maximum length of a deployed workflow as JSON. A scheduler does nothing else while it parses one."""
_TOO_LARGE = (
    f"workflow: too large to deploy (limit: {_MAX_DEFINITION_CHARS:,} characters of JSON); "
    "use `for_each` to generate many tasks from a short definition"
)
_MAX_LISTED_CHANGES = 200
_get_content = attrgetter("digest", "owner", "rule")


async def deploy_workflow(gateway: GatewayContext, project: str, request: DeployRequest) -> DeployResponse:
    """Deploy a workflow under its name. An unchanged workflow keeps its version.

    Raises:
        InvalidWorkflowError: If the workflow is invalid.
        ConflictError: If someone else has deployed another version in the meantime.
    """
    definition = await asyncio.to_thread(_parse_with_cpu_limit, request.workflow, gateway.cpu_clock)
    name = build_schedule_name(project, definition.name)
    now = gateway.clock.now()
    old = (await gateway.read(lambda tx: tx.schedules.load([name]))).get(name)
    version = _build_next_version(None if old is None else old.deployed, name, definition, request, now)
    await check_deployment_owner(gateway, version)
    if old is not None and _get_content(old.deployed) == _get_content(version):
        changes = await _restore_upload(gateway, old.deployed, definition, dry_run=request.dry_run)
        return DeployResponse(**dict(await load_schedule_view(gateway, old, 3)), changes=changes)
    conflict = ConflictError(
        f"someone else has deployed {definition.name} in the meantime; review that version, then deploy again"
    )
    if request.after not in (None, version.version - 1):
        raise conflict
    needs = list_directory_needs(definition)
    problems = [*format_problems(find_uses_without_directory(definition))]
    if APPLICATION_FIELD in definition.definition and definition.directory is not None:
        problems.append(
            "directory: the users of an application must not share a directory; "
            "remove this field, and `warrener deploy` uploads the files that the tasks name"
        )
    if problems := problems + await gateway.read(lambda tx: find_unreachable_directory(tx, project, needs, now)):
        raise InvalidWorkflowError(problems)
    warnings = await _validate_next_run(gateway, version, definition)
    if notify := get_notify_spec(definition.definition):
        warnings += await check_recipients(gateway, notify.to, version.owner, project)
    links = get_workflow_links(project, definition.definition)
    warnings += await gateway.read(lambda tx: [*find_misspelled_datasets(tx.events, project, links)])
    lines = await gateway.read(lambda tx: _describe_changes(tx, old, version, definition))
    if gateway.local_server is not None:
        await gateway.local_server.expect_deployment()
    row = replace(
        old or ScheduleRow(version, name, get_schedule_shard(name, gateway.get_shard_count()), now), deployed=version
    )

    def write(journal: EventJournal) -> None:
        if problems := [*find_loops(journal.rows, project, definition.name, links)]:
            raise InvalidWorkflowError(problems)
        if not request.dry_run:
            stored = build_definition_row(definition)
            problems = check_upload(journal.tx, [project], stored)
            if problems:
                raise InvalidWorkflowError(problems)
            journal.tx.write(ChangeSet(runs=RunChanges(definitions=[stored])))
            journal.tx.schedules.deploy(version, row.shard)
            link_workflow(journal, version, definition.definition)
            request_schedule_refresh(journal.tx, row)
            _resolve_lost_upload(journal.tx, name, now)

    try:
        await gateway.write_journal(write)
    except StoreRejectedError:
        raise conflict from None
    return DeployResponse(**dict(await load_schedule_view(gateway, row, 3)), changes=lines, warnings=warnings)


async def _restore_upload(
    gateway: GatewayContext, deployed: WorkflowDeploymentRow, definition: WorkflowDefinition, *, dry_run: bool
) -> list[str]:
    """Deploy an unchanged workflow, and return the changes. There is one only if it had lost its uploaded files."""
    stored = build_definition_row(definition)
    name = build_schedule_name(deployed.project, deployed.workflow)
    problems = await gateway.read(lambda tx: check_upload(tx, [deployed.project], stored))
    alert = await gateway.read(lambda tx: _find_lost_upload_alert(tx, name))
    if not problems and alert is None:
        return []
    if not dry_run:
        if problems:
            raise InvalidWorkflowError(problems)
        await gateway.write(lambda tx: _resolve_lost_upload(tx, name, gateway.clock.now()))
    return ["+ the uploaded files, which were missing"]


def _find_lost_upload_alert(tx: Transaction, name: str) -> AlertRow | None:
    """Return the unresolved alert with which a migration has asked to deploy a workflow again."""
    found = tx.alerts.list(AlertFilter(kinds=[AlertKind.UPGRADE], subject=f"workflow {name}"))
    return next((row for row in found if row.resolved_at is None), None)


def _resolve_lost_upload(tx: Transaction, name: str, now: datetime) -> None:
    text = "The workflow has been deployed again or removed."
    row = _find_lost_upload_alert(tx, name)
    if row is not None and not tx.alerts.resolve_unprocessed(row.id, text, now):
        tx.write(ChangeSet(alerts=[(replace(row.alert, text=text, resolved=True), now)]))


def undeploy_workflow(journal: EventJournal, name: str, by: str) -> ScheduleRow:
    """Remove a workflow by deploying an empty version, which stops its schedule.

    Raises:
        NotFoundError: If the workflow was never deployed.
    """
    tx = journal.tx
    now = journal.now
    tx.schedules.set_paused(name, None, "")
    row = get_deployment(tx, name)
    old = row.deployed
    if old.digest is not None:
        row.deployed = WorkflowDeploymentRow(name, old.version + 1, None, None, now, old.owner, by, now)
        tx.schedules.deploy(row.deployed, row.shard)
        link_workflow(journal, row.deployed, None)
        request_schedule_refresh(tx, row)
        _resolve_lost_upload(tx, name, now)
    return row


def _parse_with_cpu_limit(workflow: dict[str, Json] | str, cpu_clock: CpuClock) -> WorkflowDefinition:
    with CpuTimeLimit(cpu_clock, MAX_LONG_STEP_S):
        return _parse_definition(workflow)


def _parse_definition(workflow: dict[str, Json] | str) -> WorkflowDefinition:
    if isinstance(workflow, str) and len(workflow) > _MAX_DEFINITION_CHARS:
        raise InvalidWorkflowError([_TOO_LARGE])
    value = parse_yaml(workflow, "workflow")[0] if isinstance(workflow, str) else workflow
    if problems := format_problems(find_non_json(value)):
        raise InvalidWorkflowError(problems)
    if len(dump_json(value)) > _MAX_DEFINITION_CHARS:
        raise InvalidWorkflowError([_TOO_LARGE])
    return load_workflow(workflow) if isinstance(workflow, str) else WorkflowDefinition.parse(workflow)


def _build_next_version(
    old: WorkflowDeploymentRow | None, name: str, definition: WorkflowDefinition, request: DeployRequest, now: datetime
) -> WorkflowDeploymentRow:
    rule = serialize_schedule(definition.definition)
    owner = _choose_owner(old, definition, request)
    if old is None:
        return WorkflowDeploymentRow(name, 1, definition.digest, rule, now, owner, request.by, now)
    since = old.since if has_same_times(old.rule, rule) else now
    return WorkflowDeploymentRow(name, old.version + 1, definition.digest, rule, since, owner, request.by, now)


def _choose_owner(old: WorkflowDeploymentRow | None, definition: WorkflowDefinition, request: DeployRequest) -> str:
    """Return the owner of a new version. A user who changes the deployment of another takes it over."""
    caller = current_access.get().caller
    if request.owner is None:
        if old is not None and (caller.is_admin or caller.owns(old.owner) or old.digest == definition.digest):
            return old.owner
        if caller.is_built_in and "by" in request.model_fields_set and is_valid_name(request.by):
            return request.by
    return caller.resolve_owner(request.owner)


async def _validate_next_run(
    gateway: GatewayContext, version: WorkflowDeploymentRow, definition: WorkflowDefinition
) -> list[str]:
    """Validate the next scheduled run, so that errors surface now rather than when it is due. Return any warnings."""
    if version.rule is None:
        return []
    schedule = await asyncio.to_thread(load_schedule, version.rule)
    warnings = await asyncio.to_thread(lambda: [*iter_schedule_warnings(definition.definition, schedule)])
    if (first := schedule.timetable.seek(version.at)) is None:
        return [
            *warnings,
            "the schedule has no future occurrences; use `warrener workflows backfills create` to run past ones",
        ]
    submission = await _validate_run(gateway, version, first, {}, keeps_owner=True, workflow=definition.definition)
    await enforce_policies(gateway, submission)
    return [*warnings, *await find_unplaceable_tasks(gateway, submission)]


def _describe_changes(
    tx: Transaction, old: ScheduleRow | None, version: WorkflowDeploymentRow, definition: WorkflowDefinition
) -> list[str]:
    if old is None or (before := load_deployed_definition(tx, old.deployed)) is None:
        return [f"+ workflow: {definition.name}"]
    before = hide_webhook_paths(before)
    after = hide_webhook_paths(definition.definition)
    lines = diff_configs({**before, "owner": old.deployed.owner}, {**after, "owner": version.owner})
    more = [f"… and {len(lines) - _MAX_LISTED_CHANGES:,} more"] * (len(lines) > _MAX_LISTED_CHANGES)
    return [*lines[:_MAX_LISTED_CHANGES], *more] or ["~ only the order of fields changed"]

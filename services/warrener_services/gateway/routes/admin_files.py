"""Routes for the targets file and the scheduling policy, and for predicting how a run would execute under them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from warrener.api.admin import (
    ApplyConfigFileRequest,
    ConfigFileVersionView,
    SchedulingPolicyView,
    SuspensionView,
    TargetsFileView,
    TargetView,
)
from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import DryRunView, SubmitRequest
from warrener.core.errors import ConflictError, InvalidWorkflowError
from warrener.core.json_utils import Json, dump_json
from warrener.db.base import Transaction
from warrener.db.queries.configuration import ConfigFileQueries
from warrener.db.rows.alerts import AlertFilter
from warrener.db.rows.configuration import ConfigFileRow
from warrener.db.rows.limits import LimitRow
from warrener.scheduling.alerts import AlertKind
from warrener.scheduling.limits import QUOTA_PREFIX, check_limit_uses
from warrener.workflows import targets_config
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.scheduling_policy import apply_task_classes, parse_scheduling_policy
from warrener.workflows.templates.compiler import estimate_parse_time_s
from warrener_services.gateway.context import PROPAGATION_DELAY_S, GatewayContext
from warrener_services.gateway.dry_run import predict_tasks
from warrener_services.gateway.explain.placement import list_fair_share_views
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.queries.visibility import is_visible_name, list_visible_suspensions
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router
from warrener_services.gateway.submission_admission import enforce_policies, validate_submission
from warrener_services.gateway.submissions.validation import ValidatedSubmission

router = create_router()

_MAX_PLAN_CHARS = 2 * 1024 * 1024


@router.get("/targets", tags=["targets"], summary="Get the targets file")
async def get_targets(gateway: GatewayDep) -> TargetsFileView:
    """Return the current targets file. Its version is 0 if no file has been applied yet.

    Only administrators get the accounts of other owners.
    """
    now = gateway.clock.now()
    row, suspensions = await gateway.read(lambda tx: (tx.targets.get_latest(), tx.suspensions.load(now).list_all()))
    paused = {item.name: item.format_origin() for item in suspensions if item.scope == "target"}
    fields = _get_file_view_fields(row)
    views = _build_target_views(file := fields.get("file", {}))
    for target in (file.get("targets") or {}).values():
        if target and target.get("accounts"):
            accounts = target["accounts"].items()
            target["accounts"] = {owner: account for owner, account in accounts if is_visible_name("owner", owner)}
            if not target["accounts"]:
                del target["account"]  # Clients parse the file, and `per owner` is invalid without accounts.
    return TargetsFileView(**fields, paused=paused, targets=views)


def _build_target_views(file: Mapping[str, Json]) -> list[TargetView]:
    """Summarize the targets of an applied file, including `local` if an application is defined for it."""
    config = targets_config.parse_targets_config(file, is_applied=True)
    views = []
    for name in dict.fromkeys([*config.targets, *(name for places in config.applications.values() for name in places)]):
        target, given = config.targets.get(name), file.get("targets", {}).get(name) or {}
        views.append(
            TargetView(
                name=name,
                type=target and target.type,
                defaults=given.get("defaults", {}),
                max=given.get("max", {}),
                options={option: [*values] for option, values in target.options.items()} if target else {},
                applications=[application for application, places in config.applications.items() if name in places],
                account_count=len(target.accounts) if target else 0,
            )
        )
    return views


@router.put("/targets", tags=["targets"], summary="Replace the targets file")
async def apply_targets(request: ApplyConfigFileRequest, gateway: GatewayDep) -> TargetsFileView:
    """Replace the targets file. The response is sent once the file is committed.

    The new file applies only to runs that are planned afterwards. `after` must be the version that the file replaces.
    If someone else has applied another version in the meantime, nothing is changed.
    """
    targets_config.parse_targets_config(request.file)
    found = await gateway.write(lambda tx: _add_file_version(tx.targets, "targets", request, gateway.clock.now()))
    gateway.invalidate_admin_files()
    return TargetsFileView(**_get_file_view_fields(found), targets=_build_target_views(request.file))


@router.get("/scheduling-policy", tags=["scheduling policy"], summary="Get the scheduling policy")
async def get_scheduling_policy(gateway: GatewayDep) -> SchedulingPolicyView:
    """Return the current scheduling policy, the largest fair-share usages, and everything that is paused or drained."""
    now, policy = gateway.clock.now(), (await gateway.get_admin_files()).scheduling

    def read(tx: Transaction) -> SchedulingPolicyView:
        # The queues page shows the shares and the pauses to all members.
        kind = policy.shares.by if policy.shares else ""
        shares = [share for share in list_fair_share_views(tx, policy, now) if is_visible_name(kind, share.key)]
        del shares[MAX_PAGE_SIZE:]
        paused = build_views(list_visible_suspensions(tx, now), SuspensionView.from_row)
        alerts = tx.alerts.list(AlertFilter(kinds=[AlertKind.RESERVE_BROKEN]))
        broken = sorted({row.alert.subject for row in alerts if row.resolved_at is None})
        return SchedulingPolicyView(
            **_get_file_view_fields(tx.scheduling.get_latest()), shares=shares, paused=paused, broken_reserves=broken
        )

    return await gateway.read(read)


@router.put("/scheduling-policy", tags=["scheduling policy"], summary="Replace the scheduling policy")
async def apply_scheduling_policy(request: ApplyConfigFileRequest, gateway: GatewayDep) -> ConfigFileVersionView:
    """Replace the scheduling policy.

    The response is sent once the policy is committed and the schedulers have had time to read it. Classes and rules
    apply only to runs that are planned afterwards. Fair shares, reserves and `low_priority_share` apply to all runs.
    """
    bounds, now = (file := parse_scheduling_policy(request.file)).quota_limits, gateway.clock.now()

    def write(tx: Transaction) -> ConfigFileRow:
        known = tx.limits.get_maximums()
        problems = [
            f"classes.{name}.limits: {message}"
            for name, task_class in file.classes.items()
            for message in check_limit_uses([limit.to_use() for limit in task_class.limits], known)
        ]
        if problems:
            raise InvalidWorkflowError(problems)
        for name in (name for name in known if name.startswith(QUOTA_PREFIX) and name not in bounds):
            tx.limits.remove(name)
        for name in (name for name in bounds if known.get(name) != bounds[name]):
            tx.limits.set(LimitRow(name, bounds[name], request.by, "max_running in the scheduling policy", now))
        return _add_file_version(tx.scheduling, "scheduling", request, now)

    found = await gateway.write(write)
    gateway.invalidate_admin_files()
    await asyncio.sleep(PROPAGATION_DELAY_S)
    return ConfigFileVersionView(**_get_file_view_fields(found))


@router.post("/dry-runs", tags=["runs"], summary="Predict which tasks would run")
async def dry_run(request: SubmitRequest, gateway: GatewayDep) -> DryRunView:
    """Validate a submission as `POST /runs` does, and say which tasks of its first run would run, and why.

    Nothing is run or stored. A job worker reads the input files, which can take a while if large ones have changed.
    """
    submission, definition, planned = await _plan_submission(request, current_access.get().project, gateway)
    tasks = await predict_tasks(gateway, definition, planned, submission.rows[0])
    return DryRunView(workflow=planned.name, tasks=tasks)


async def _plan_submission(
    request: SubmitRequest, project: str, gateway: GatewayContext
) -> tuple[ValidatedSubmission, WorkflowDefinition, RunPlan]:
    """Validate a submission, and plan its first run as a scheduler would."""
    submission = await validate_submission(gateway, project, request.model_dump_json(exclude_unset=True).encode())
    await enforce_policies(gateway, submission)
    text, run, files = submission.definition.definition, submission.rows[0], await gateway.get_admin_files()
    if len(text) > _MAX_PLAN_CHARS or estimate_parse_time_s(text) > 1:
        raise ConflictError("the workflow would be accepted, but it is too large to predict its execution")
    definition = await asyncio.to_thread(WorkflowDefinition.load_stored, text)
    planned = await asyncio.to_thread(
        lambda: targets_config.apply_targets(
            apply_task_classes(definition.plan(json.loads(run.params), run=get_run_context(run)), files.scheduling),
            files.targets,
        )
    )
    return submission, definition, planned


def _add_file_version(
    versions: ConfigFileQueries, name: str, request: ApplyConfigFileRequest, now: datetime
) -> ConfigFileRow:
    """Store a targets file or scheduling policy as its next version.

    Raise `ConflictError` if `request.after` is not the latest version, because someone else has applied one.
    """
    row, newest = ConfigFileRow(request.after + 1, dump_json(request.file), request.by, now), versions.get_latest()
    if newest is not None and (newest.version, newest.text) == (row.version, row.text):
        return newest  # This is a retry of a request whose response was lost.
    if (0 if newest is None else newest.version) != request.after:
        raise ConflictError(
            f"someone else has applied another {name} file in the meantime; review it, then apply yours again"
        )
    versions.add(row)
    return row


def _get_file_view_fields(row: ConfigFileRow | None) -> dict[str, Any]:
    """Return the API view fields for a stored targets file or scheduling policy, or version 0 if `row` is `None`."""
    if row is None:
        return {"version": 0}
    return {"version": row.version, "file": json.loads(row.text), "by": row.by, "at": row.at}

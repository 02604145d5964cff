"""The kinds whose pause is a suspension: groups of workers, which are drained, and groups of tasks."""

from __future__ import annotations

from datetime import datetime
from typing import cast, get_args

from warrener.api.admin import EndSuspensionRequest, SuspensionRequest, SuspensionView
from warrener.api.base import MAX_PAGE_SIZE
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.model.ids import is_valid_name
from warrener.model.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.model.task_queues import LOCAL_TARGET
from warrener.scheduling.limits import LIMIT_NAME_PATTERN, get_limit_maximum
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.suspensions import (
    WORKER_SCOPES,
    SuspensionRow,
    SuspensionScope,
    list_worker_suspension_keys,
)
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explanation_formatting import format_list
from warrener_services.gateway.kinds.base import (
    KindRequest,
    handles,
    wait_for_schedulers,
)
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.queries.visibility import list_visible_suspensions
from warrener_services.gateway.queries.workers import build_worker_views

_LIST_COMMANDS = {"target": "admin get targets", "class": "admin get policy", "limit": "admin get limits"}


@handles("list", "suspension")
async def list_suspensions(request: KindRequest) -> list[SuspensionView]:
    """List the drains and pauses that are active or scheduled."""
    return build_views(
        await request.gateway.read(lambda tx: list_visible_suspensions(tx, request.gateway.clock.now())),
        SuspensionView.from_row,
    )


@handles("pause", *get_args(SuspensionScope))
async def suspend(request: KindRequest, fields: SuspensionRequest) -> SuspensionView:
    """Stop dispatching new work to the given workers, or stop dispatching the given group of tasks.

    Running attempts continue until they finish. The response is sent once the suspension is committed and the
    schedulers have had time to read it. It persists across restarts.
    """
    gateway = request.gateway
    scope = cast("SuspensionScope", request.kind)
    name = request.name
    known = await list_valid_names(gateway, scope, name)
    if name not in known:
        list_command = _LIST_COMMANDS.get(scope, "workers")
        hint = suggest_name(name, known) or f"; see `warrener {list_command}`"
        raise NotFoundError(f"unknown {scope} {format_name(name)!r}{hint}")
    row = SuspensionRow(scope, name, fields.by, fields.reason, gateway.clock.now(), fields.begins_at, fields.ends_at)
    if fields.ends_at is not None and fields.ends_at <= max(row.at, fields.begins_at or row.at):
        raise InvalidWorkflowError(["the end time must be in the future and after the start time"])
    warning = await gateway.read(lambda tx: _describe_unknown_name(tx, scope, name))

    def write(tx: Transaction) -> SuspensionRow:
        others = tx.suspensions.list_all() if fields.only_new else ()
        existing = next((one for one in others if (one.scope, one.name) == (scope, name)), None)
        if existing is None or (existing.ends_at and existing.ends_at <= row.at):
            tx.suspensions.set(row)
            return row
        if existing.begins_at or existing.ends_at:
            raise ConflictError(
                f"{scope}/{format_name(name)} already has a pause with fixed times, set {existing.format_origin()}; "
                f"nothing was changed. To replace it, run `warrener pause {scope}/{format_name(name)}`"
            )
        return existing

    stored = await gateway.write(write)
    await wait_for_schedulers()
    return SuspensionView.from_row(stored, warning=warning)


@handles("resume", *get_args(SuspensionScope))
async def end_suspension(request: KindRequest, fields: EndSuspensionRequest) -> SuspensionView:
    """End a drain or pause. The response is sent once this is committed, and dispatching resumes in about a second."""
    reference = f"{request.kind}/{request.name}"
    now = request.gateway.clock.now()

    def write(tx: Transaction) -> SuspensionView:
        known = {f"{row.scope}/{row.name}": row for row in tx.suspensions.list_all()}
        if (row := known.get(reference)) is None:
            if fields.at is not None:
                return SuspensionView(scope=request.kind, name=request.name, by=fields.by, at=fields.at)
            others = [other for other, paused in known.items() if paused.name == request.name]
            hint = f"; did you mean {others[0]}?" if others else suggest_name(reference, known)
            raise NotFoundError(
                f"{format_name(reference)} is not paused; `warrener admin get suspensions` lists the pauses{hint}"
            )
        if fields.at not in (None, row.at):
            raise ConflictError(
                f"{format_name(reference)} has since been paused again {row.format_origin()}; nothing was resumed"
            )
        tx.suspensions.delete(row.scope, row.name)
        return SuspensionView.from_row(row, warning=_describe_remaining_drains(tx, row, now))

    return await request.gateway.write(write)


def _describe_remaining_drains(tx: Transaction, ended: SuspensionRow, now: datetime) -> str:
    """Return a warning if other drains still apply to the workers of a drain that has ended."""
    if ended.scope not in WORKER_SCOPES:
        return ""
    workers = [
        row for row in tx.workers.list_recent(now) if (ended.scope, ended.name) in list_worker_suspension_keys(row)
    ]
    drains = {
        f"{drain.scope}/{drain.name}" for view in build_worker_views(tx, workers, now) for drain in view.suspensions
    }
    return f"still paused: {format_list(sorted(drains))}" if drains else ""


async def list_valid_names(gateway: GatewayContext, scope: SuspensionScope, name: str) -> list[str]:
    """Return the names that can be drained or paused in a scope, such as all known hosts for the scope `host`.

    For workflows, owners and projects, `name` itself is returned, because they do not have to exist yet.
    """
    files = await gateway.get_admin_files()
    if scope in WORKER_SCOPES:
        workers = await gateway.read(lambda tx: tx.workers.list_recent(gateway.clock.now()))
        registered = {
            scope_name
            for item in workers
            for name_scope, scope_name in list_worker_suspension_keys(item)
            if name_scope == scope
        }
        return sorted(registered | ({LOCAL_TARGET, *files.targets.targets} if scope == "target" else set()))
    if scope == "limit":
        bounds = await gateway.read(lambda tx: tx.limits.get_maximums())
        return [
            item
            for item in (*bounds, name)
            if LIMIT_NAME_PATTERN.fullmatch(item) and get_limit_maximum(item, bounds) is not None
        ]
    if not is_valid_name(name):
        raise NotFoundError(f"{format_name(name)!r} is not a valid {scope} name: use only a-z, 0-9, _ and -")
    kinds = [kind.value for kind in TaskKind if kind not in WORKERLESS_KINDS]
    return {"class": [*files.scheduling.classes], "kind": kinds}.get(scope, [name])


def _describe_unknown_name(tx: Transaction, scope: SuspensionScope, name: str) -> str:
    """Return a warning if a workflow, an owner or a project is paused before it exists, which may be a typo."""
    match scope:
        case "workflow" if not tx.monitoring.list_recent_runs(name, 1):
            known = [*tx.monitoring.list_workflow_names(MAX_PAGE_SIZE)]
            for project in tx.projects.list_all():
                known += [
                    row.deployed.workflow for row in tx.schedules.list_by_project(project.name, "", MAX_PAGE_SIZE)
                ]
        case "owner" if not tx.users.get(name) and not tx.runs.get_latest(owner=name):
            known = [
                *tx.runs.count_unfinished_by("owner"),
                *(user.name for user in tx.users.list_page("", MAX_PAGE_SIZE)),
            ]
        case "project" if not tx.runs.get_latest(project=name):
            known = [project.name for project in tx.projects.list_all()]
        case _:
            return ""
    return describe_advance_pause(scope, name, known)


def describe_advance_pause(kind: str, name: str, known: list[str]) -> str:
    """Return the warning for the pause of a name, or an empty string if the name is among the known ones."""
    if name in known:
        return ""
    return f"no {kind} {format_name(name)!r} is known yet, so the pause affects nothing now{suggest_name(name, known)}"

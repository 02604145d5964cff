"""Routes to drain workers, hosts and targets so that they get no new work, and to pause groups of tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Annotated

from fastapi import Path

from warrener.api.admin import SuspensionRequest, SuspensionView
from warrener.core.errors import InvalidWorkflowError, NotFoundError
from warrener.core.ids import is_valid_name
from warrener.core.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.core.task_queues import LOCAL_TARGET
from warrener.core.validation_messages import format_name, suggest_name
from warrener.db.rows.suspensions import WORKER_SCOPES, SuspensionRow, SuspensionScope, list_worker_suspension_keys
from warrener.scheduling.limits import LIMIT_NAME_PATTERN, get_limit_maximum
from warrener_services.gateway.context import PROPAGATION_DELAY_S, GatewayContext
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.queries.visibility import list_visible_suspensions
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router(prefix="/suspensions", tags=["suspensions"])

_LIST_COMMANDS = {"target": "admin targets", "class": "admin policy", "limit": "admin limits"}
NameParam = Annotated[
    str, Path(max_length=200, description="The name of the worker, host, target or other item in this scope.")
]


@router.get("", summary="List drains and pauses")
async def list_suspensions(gateway: GatewayDep) -> list[SuspensionView]:
    """List the drains and pauses that are active or scheduled."""
    return build_views(
        await gateway.read(lambda tx: list_visible_suspensions(tx, gateway.clock.now())), SuspensionView.from_row
    )


@router.put("/{scope}/{name}", summary="Drain workers, or pause tasks")
async def suspend(
    scope: SuspensionScope, name: NameParam, request: SuspensionRequest, gateway: GatewayDep
) -> SuspensionView:
    """Stop dispatching new work to the given workers, or stop dispatching the given group of tasks.

    Running attempts continue until they finish. The response is sent once the suspension is committed, and it
    persists across restarts. The schedulers notify the workers within about a second.
    """
    known = await _list_valid_names(gateway, scope, name)
    if name not in known:
        list_command = _LIST_COMMANDS.get(scope, "workers")
        hint = suggest_name(name, known) or f"; see `warrener {list_command}`"
        raise NotFoundError(f"unknown {scope} {format_name(name)!r}{hint}")
    row = SuspensionRow(
        scope, name, request.by, request.reason, gateway.clock.now(), request.begins_at, request.ends_at
    )
    if request.ends_at is not None and request.ends_at <= max(row.at, request.begins_at or row.at):
        raise InvalidWorkflowError(["the end time must be in the future and after the start time"])
    await gateway.write(lambda tx: tx.suspensions.set(row))
    if scope not in WORKER_SCOPES:
        await asyncio.sleep(PROPAGATION_DELAY_S)
    return SuspensionView.from_row(row)


@router.delete("/{scope}/{name}", summary="End a drain or pause")
async def end_suspension(scope: SuspensionScope, name: NameParam, gateway: GatewayDep) -> SuspensionView:
    """End a drain or pause. The response is sent once this is committed, and dispatching resumes in about a second."""
    known = {(row.scope, row.name): row for row in await gateway.read(lambda tx: tx.suspensions.list_all())}
    row = known.get((scope, name))
    if row is None and scope not in ("worker", "host", "target"):
        raise NotFoundError(f"{scope} {format_name(name)!r} is not paused; `warrener admin policy` lists the pauses")
    if row is None:
        raise NotFoundError(f"{scope} {format_name(name)!r} is not drained{_suggest_drain(scope, name, list(known))}")
    await gateway.write(lambda tx: tx.suspensions.delete(scope, name))
    return SuspensionView.from_row(row)


async def _list_valid_names(gateway: GatewayContext, scope: SuspensionScope, name: str) -> list[str]:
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


def _suggest_drain(scope: SuspensionScope, name: str, drained: Sequence[tuple[str, str]]) -> str:
    """Return a hint for a user who tried to end a drain that does not exist, such as a similar name."""
    if scope == "target":
        return "; see `warrener admin targets list`"
    other = "host" if scope == "worker" else "worker"
    if (other, name) in drained:
        return f"; the {other} with that name is drained: {'add' if other == 'host' else 'omit'} --host"
    hint = suggest_name(name, [drained_name for kind, drained_name in drained if kind == scope])
    return hint or ("; nothing is currently drained" if not drained else "; `warrener workers` shows what is drained")

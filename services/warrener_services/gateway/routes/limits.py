"""Routes for named limits, which restrict the concurrency and the start rate of tasks across all runs."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated

from fastapi import Path

from warrener.api.admin import LimitDetailView, LimitHoldRequest, LimitHoldView, LimitView, SetLimitRequest
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError
from warrener.core.validation_messages import format_name, suggest_name
from warrener.db.base import Transaction
from warrener.db.rows.limits import LimitHoldRow, LimitRow
from warrener.scheduling.limits import (
    LIMIT_FAMILY_PATTERN,
    LIMIT_NAME_PATTERN,
    MAX_LIMIT_VALUE,
    QUOTA_PREFIX,
    StartRateLimit,
    get_limit_maximum,
    parse_rate,
)
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explanation_formatting import format_list
from warrener_services.gateway.queries.limits import build_limit_detail, list_hold_views, list_limit_views
from warrener_services.gateway.queries.visibility import filter_limits
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router(prefix="/limits", tags=["limits"])

LimitNameParam = Annotated[
    str,
    Path(
        max_length=200,
        description="The limit's name. A pattern such as `writer:*` defines a separate limit for each matching name.",
    ),
]
HoldIdParam = Annotated[str, Path(pattern=r"^[a-z0-9-]{1,40}$", description="The hold's ID, chosen by the client.")]


@router.get("", summary="List limits")
async def list_limits(gateway: GatewayDep) -> list[LimitView]:
    """List every limit that has been set, or that an unfinished task uses."""
    return await gateway.read(lambda tx: filter_limits(tx, list_limit_views(tx)))


@router.get("/{name}", summary="Get a limit")
async def get_limit(name: LimitNameParam, gateway: GatewayDep) -> LimitDetailView:
    """Return a limit with the tasks that hold it, and the next tasks that are waiting for it."""
    return await gateway.read(lambda tx: build_limit_detail(tx, _get_limit_view(tx, name)))


@router.put("/{name}", summary="Set a limit")
async def set_limit(name: LimitNameParam, request: SetLimitRequest, gateway: GatewayDep) -> LimitView:
    """Create or change a limit. The response is sent once the change is committed.

    Lowering a limit does not stop running tasks. Raising it lets more tasks start within a second.
    """
    if not (LIMIT_NAME_PATTERN.fullmatch(name) or LIMIT_FAMILY_PATTERN.fullmatch(name)):
        message = "use letters and digits, optionally separated by . _ : or -; a pattern ends with *"
        raise InvalidWorkflowError([f"{format_name(name)!r} is not a valid limit name: {message}"])
    _reject_quota_name(name)
    maximum = MAX_LIMIT_VALUE if request.maximum is None else request.maximum
    row = LimitRow(name, maximum, request.by, request.reason, gateway.clock.now(), _parse_rate(request))
    await gateway.write(lambda tx: tx.limits.set(row))
    return await _read_limit_view(gateway, name)


@router.delete("/{name}", summary="Remove a limit")
async def remove_limit(name: LimitNameParam, gateway: GatewayDep) -> LimitView:
    """Delete a limit. Tasks that use it wait until the limit is set again."""
    _reject_quota_name(name)
    view = await _read_limit_view(gateway, name)
    await gateway.write(lambda tx: tx.limits.remove(name))
    return view


@router.put("/{name}/holds/{hold}", summary="Reserve part of a limit")
async def hold_limit(
    name: LimitNameParam, hold: HoldIdParam, request: LimitHoldRequest, gateway: GatewayDep
) -> LimitHoldView:
    """Reserve part of a limit for a period of time, so that tasks cannot use that part.

    Repeat the request until the hold is `granted`. Repeating it also renews the hold.
    """
    now = gateway.clock.now()

    def write(tx: Transaction) -> LimitHoldView:
        tx.limits.lock()
        bounds = tx.limits.get_maximums()
        holds = [row for row in tx.limits.list_holds() if row.name == name or row.id == hold]
        maximum = get_limit_maximum(name, bounds) if LIMIT_NAME_PATTERN.fullmatch(name) else None
        if maximum is None:
            raise NotFoundError(
                f"there is no individual limit {format_name(name)!r}{suggest_name(name, bounds.keys() - {name})}"
            )
        others = [row for row in holds if row.id != hold and row.until > now]
        if (held := sum(row.units for row in others)) + request.units > maximum:
            by = (
                f", and {format_list([row.by for row in others])} hold{'s' * (len(others) == 1)} {held}"
                if others
                else ""
            )
            raise ConflictError(f"cannot hold {request.units} of the limit {name}: its maximum is {maximum}{by}")
        if any(row.name != name for row in holds):
            raise ConflictError(f"hold {hold} belongs to another limit; choose a different ID")
        since = next((row.at for row in holds if row.id == hold), now)
        tx.limits.release_hold(hold)
        tx.limits.add_hold(
            LimitHoldRow(
                hold, name, request.units, request.by, request.reason, since, now + timedelta(seconds=request.seconds)
            )
        )
        return _get_hold_view(tx, name, hold)

    return await gateway.write(write)


@router.delete("/{name}/holds/{hold}", summary="Release a hold")
async def release_limit(name: LimitNameParam, hold: HoldIdParam, gateway: GatewayDep) -> LimitHoldView:
    """End a reservation (hold) on a limit. Tasks can use the reserved units again within a second."""
    view = await gateway.read(lambda tx: _get_hold_view(tx, name, hold))
    await gateway.write(lambda tx: tx.limits.release_hold(hold))
    return view


def _get_hold_view(tx: Transaction, name: str, hold: str) -> LimitHoldView:
    for view in list_hold_views(tx, name) if LIMIT_NAME_PATTERN.fullmatch(name) else ():
        if view.id == hold:
            return view
    raise NotFoundError(f"the limit {format_name(name)} has no hold {hold}; it may have expired")


def _parse_rate(request: SetLimitRequest) -> StartRateLimit | None:
    if request.rate is None and (request.maximum is None or request.burst is not None):
        raise InvalidWorkflowError(["specify a maximum concurrency, a rate, or both; a burst requires a rate"])
    try:
        return None if request.rate is None else parse_rate(request.rate, request.burst)
    except ValueError as error:
        raise InvalidWorkflowError([f"rate: {error}"]) from None


def _reject_quota_name(name: str) -> None:
    if name.startswith(QUOTA_PREFIX):
        raise InvalidWorkflowError([f"{format_name(name)} is a quota; change it with `warrener admin policy apply`"])


async def _read_limit_view(gateway: GatewayContext, name: str) -> LimitView:
    return await gateway.read(lambda tx: _get_limit_view(tx, name))


def _get_limit_view(tx: Transaction, name: str) -> LimitView:
    views = {view.name: view for view in filter_limits(tx, list_limit_views(tx))}
    if name not in views:
        raise NotFoundError(
            f"there is no limit {format_name(name)!r}; `warrener admin limits` lists them{suggest_name(name, views)}"
        )
    return views[name]

"""Routes for named limits, which restrict the concurrency and the start rate of tasks across all runs."""

from __future__ import annotations

from typing import Annotated

from fastapi import Path

from warrener.api.admin import LimitDetailView, LimitView, SetLimitRequest
from warrener.core.errors import InvalidWorkflowError, NotFoundError
from warrener.core.validation_messages import format_name, suggest_name
from warrener.db.base import Transaction
from warrener.db.rows.limits import LimitRow
from warrener.scheduling.limits import (
    LIMIT_FAMILY_PATTERN,
    LIMIT_NAME_PATTERN,
    MAX_LIMIT_VALUE,
    QUOTA_PREFIX,
    StartRateLimit,
    parse_rate,
)
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.limits import build_limit_detail, list_limit_views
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

"""Routes for worker pools. The gateway assigns the names of their broker users, and never learns a password."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from datetime import datetime

from warrener.api.pools import (
    AddWorkerPoolRequest,
    RotateWorkerPoolRequest,
    UpdateWorkerPoolRequest,
    WorkerPoolChangeResponse,
    WorkerPoolView,
)
from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.validation_messages import format_name
from warrener.db.base import Transaction
from warrener.db.rows.pools import PoolRow
from warrener.db.rows.workers import WorkerRow
from warrener_services.gateway.context import PROPAGATION_DELAY_S, GatewayContext
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router(tags=["pools"])


@router.get("/pools", summary="List worker pools")
async def list_pools(gateway: GatewayDep) -> list[WorkerPoolView]:
    """List all worker pools, including `default` and the revoked ones."""
    now = gateway.clock.now()
    pools, workers = await gateway.read(lambda tx: (tx.pools.load(), tx.workers.list_recent(now)))
    return [_build_view(row, workers, now) for row in pools.rows.values()]


@router.post("/pools", summary="Add a worker pool")
async def add_pool(request: AddWorkerPoolRequest, gateway: GatewayDep) -> WorkerPoolChangeResponse:
    """Create a pool, or replace a revoked one. The broker's administrator must then create the pool's user."""

    def change(tx: Transaction, old: PoolRow | None) -> PoolRow:
        if old is not None and old.revoked_at is None:
            raise ConflictError(
                f"the pool {old.name} already exists; change it with `warrener admin pools update {old.name}`, "
                f"or give it a new broker user with `warrener admin pools rotate {old.name}`"
            )
        number = 1 if old is None else old.user_number + 1
        return PoolRow(
            request.name, _validate_projects(tx, request.projects), number, number, request.requires_containers
        )

    return await _change_pool(gateway, request.name, change)


@router.post("/pools/{name}/update", summary="Update a worker pool")
async def update_pool(name: str, request: UpdateWorkerPoolRequest, gateway: GatewayDep) -> WorkerPoolChangeResponse:
    """Change which projects a pool serves, or whether it requires containers. Dispatched tasks are not affected."""

    def change(tx: Transaction, old: PoolRow | None) -> PoolRow:
        row = _require_pool(name, old)
        if "projects" in request.model_fields_set:
            row = row._replace(projects=_validate_projects(tx, request.projects))
        if request.requires_containers is not None:
            row = row._replace(requires_containers=request.requires_containers)
        return row

    return await _change_pool(gateway, name, change)


@router.post("/pools/{name}/rotate", summary="Rotate the broker user of a worker pool")
async def rotate_pool(name: str, request: RotateWorkerPoolRequest, gateway: GatewayDep) -> WorkerPoolChangeResponse:
    """Give a pool another broker user. The earlier ones are accepted until the request is repeated with `finish`."""

    def change(_tx: Transaction, old: PoolRow | None) -> PoolRow:
        row = _require_pool(name, old)
        if row.revoked_at is not None:
            raise ConflictError(f"the pool {name} is revoked; create it again with `warrener admin pools add {name}`")
        if request.finish:
            return row._replace(oldest_user_number=row.user_number)
        return row._replace(user_number=row.user_number + 1)

    return await _change_pool(gateway, name, change)


@router.post("/pools/{name}/revoke", summary="Revoke a worker pool")
async def revoke_pool(name: str, gateway: GatewayDep) -> WorkerPoolChangeResponse:
    """Stop sending work to a pool, and ignore its messages. Its projects do not fall back to the pool `default`."""

    def change(_tx: Transaction, old: PoolRow | None) -> PoolRow:
        row = _require_pool(name, old)
        return row._replace(revoked_at=row.revoked_at or gateway.clock.now())

    return await _change_pool(gateway, name, change)


async def _change_pool(
    gateway: GatewayContext, name: str, change: Callable[[Transaction, PoolRow | None], PoolRow]
) -> WorkerPoolChangeResponse:
    """Store a changed pool, and wait until the schedulers have seen it."""
    now = gateway.clock.now()

    def write(tx: Transaction) -> WorkerPoolChangeResponse:
        old = tx.pools.get_for_update(name)
        row = change(tx, old)
        tx.pools.save(row)
        retired = [user for user in (old.users if old else ()) if row.revoked_at or user not in row.users]
        return WorkerPoolChangeResponse(
            **dict(_build_view(row, tx.workers.list_recent(now), now)), retired_users=retired
        )

    response = await gateway.write(write)
    await asyncio.sleep(PROPAGATION_DELAY_S)
    return response


def _require_pool(name: str, row: PoolRow | None) -> PoolRow:
    if row is None:
        raise NotFoundError(f"there is no pool called '{format_name(name)}'; see `warrener admin pools list`")
    return row


def _validate_projects(tx: Transaction, projects: Sequence[str] | None) -> tuple[str, ...] | None:
    """Reject unknown projects, because a misspelled name would leave the real project's work in the pool `default`.

    An installation without users needs no project rows, so any name is accepted while there are none.
    """
    if projects is None:
        return None
    known = {row.name for row in tx.projects.list_all()} - {DEFAULT_PROJECT}
    if known and (unknown := sorted({*projects} - known - {DEFAULT_PROJECT})):
        raise InvalidRequestError(f"there is no project called '{unknown[0]}'; see `warrener admin projects list`")
    return tuple(sorted({*projects}))


def _build_view(row: PoolRow, workers: Sequence[WorkerRow], now: datetime) -> WorkerPoolView:
    slots = [item.slots for item in workers if item.pool == row.name and item.is_responsive(now) and not row.revoked_at]
    return WorkerPoolView.from_row(row, workers=len(slots), slots=sum(slots))

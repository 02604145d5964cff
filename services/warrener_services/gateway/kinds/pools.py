"""Worker pools. The gateway assigns the names of their broker users, and never learns a password."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime

from warrener.api.pools import (
    RotateWorkerPoolRequest,
    WorkerPoolChangeResponse,
    WorkerPoolView,
)
from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.validation_messages import format_name
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.pools import PoolRow
from warrener_services.control_plane.db.rows.workers import WorkerRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.base import KindRequest, handles, wait_for_schedulers


@handles("list", "pool")
async def list_pools(request: KindRequest) -> list[WorkerPoolView]:
    """List all worker pools, including `default` and the revoked ones."""
    gateway = request.gateway
    now = gateway.clock.now()
    pools, workers = await gateway.read(lambda tx: (tx.pools.load(), tx.workers.list_recent(now)))
    return [_build_view(row, workers, now) for row in pools.rows.values()]


@handles("rotate", "pool")
async def rotate_pool(request: KindRequest, body: RotateWorkerPoolRequest) -> WorkerPoolChangeResponse:
    """Give a pool another broker user. The earlier ones are accepted until the request is repeated with `finish`.

    A revoked pool becomes active again, and accepts only the new user.
    """
    name = request.name

    def change(row: PoolRow) -> PoolRow:
        number = row.user_number + 1
        if row.revoked_at is None:
            return row._replace(oldest_user_number=row.user_number) if body.finish else row._replace(user_number=number)
        if body.finish:
            raise ConflictError(f"the pool {name} is revoked; `warrener admin pools rotate {name}` gives it a new user")
        return row._replace(user_number=number, oldest_user_number=number, revoked_at=None)

    return await _change_pool(request.gateway, request.name, change)


@handles("revoke", "pool")
async def revoke_pool(request: KindRequest) -> WorkerPoolChangeResponse:
    """Stop sending work to a pool, and ignore its messages. Its projects do not fall back to the pool `default`."""

    def change(row: PoolRow) -> PoolRow:
        return row._replace(revoked_at=row.revoked_at or request.gateway.clock.now())

    return await _change_pool(request.gateway, request.name, change)


async def _change_pool(
    gateway: GatewayContext, name: str, change: Callable[[PoolRow], PoolRow]
) -> WorkerPoolChangeResponse:
    """Store a changed pool, and wait until the schedulers have seen it."""
    now = gateway.clock.now()

    def write(tx: Transaction) -> WorkerPoolChangeResponse:
        if (old := tx.pools.get_for_update(name)) is None:
            raise NotFoundError(f"there is no pool called '{format_name(name)}'; see `warrener admin pools list`")
        row = change(old)
        tx.pools.save(row)
        retired = [user for user in old.users if row.revoked_at or user not in row.users]
        return WorkerPoolChangeResponse(
            **dict(_build_view(row, tx.workers.list_recent(now), now)), retired_users=retired
        )

    response = await gateway.write(write)
    await wait_for_schedulers()
    return response


def _build_view(row: PoolRow, workers: Sequence[WorkerRow], now: datetime) -> WorkerPoolView:
    slots = [item.slots for item in workers if item.pool == row.name and item.is_responsive(now) and not row.revoked_at]
    return WorkerPoolView.from_row(row, workers=len(slots), slots=sum(slots))

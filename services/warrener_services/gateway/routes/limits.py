"""Limits: how much work may go on at a time under one name, over all runs."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated

from fastapi import APIRouter, Path

from warrener.api.admin import HoldAsked, HoldView, LimitAsked, LimitDetail, LimitView
from warrener.core.errors import Conflict, InvalidWorkflow, NotFound
from warrener.core.validation import meant, printable
from warrener.db.base import Transaction
from warrener.db.rows.limits import Hold, LimitRow, bounds_in
from warrener.scheduling.limits import FAMILY, LARGEST, NAME, QUOTA, StartRate, bound_of, read_rate
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.explain.formatting import listed
from warrener_services.gateway.queries.limits import hold_views, limit_detail, limit_views
from warrener_services.gateway.routes.dependencies import TheGateway

router = APIRouter(prefix="/limits", tags=["deployment"])

TheName = Annotated[str, Path(max_length=200, description="Its name; `writer:*` is the limit of each such name.")]
TheHold = Annotated[str, Path(pattern=r"^[a-z0-9-]{1,40}$", description="An id that the holder chooses.")]


@router.get("", summary="List limits")
async def limits(gateway: TheGateway) -> list[LimitView]:
    """List every limit that was set, or that an open task names."""
    return await gateway.read(limit_views)


@router.get("/{name}", summary="Show a limit")
async def limit(name: TheName, gateway: TheGateway) -> LimitDetail:
    """Show a limit with the tasks that have it, and the next ones."""
    return await gateway.read(lambda tx: limit_detail(tx, _known(tx, name)))


@router.put("/{name}", summary="Set a limit")
async def set_limit(name: TheName, asked: LimitAsked, gateway: TheGateway) -> LimitView:
    """Answer once the limit is committed. A lower one ends nothing; a higher one lets more begin within a second."""
    if not (NAME.fullmatch(name) or FAMILY.fullmatch(name)):
        says = "a limit's name has letters, digits, and . _ : - between them; a star may follow its beginning"
        raise InvalidWorkflow([f"{printable(name)!r} is no name: {says}"])
    _refuse_quota(name)
    most = LARGEST if asked.most is None else asked.most
    row = LimitRow(name, most, asked.by, asked.reason, gateway.clock.now(), _rate(asked))
    await gateway.write(lambda tx: tx.limits.set(row))
    return await _view(gateway, name)


@router.delete("/{name}", summary="Remove a limit")
async def remove_limit(name: TheName, gateway: TheGateway) -> LimitView:
    """Answer once the limit is gone. Tasks that name it wait until there is one again."""
    _refuse_quota(name)
    view = await _view(gateway, name)
    await gateway.write(lambda tx: tx.limits.remove(name))
    return view


@router.put("/{name}/holds/{hold}", summary="Hold a part of a limit")
async def hold_limit(name: TheName, hold: TheHold, asked: HoldAsked, gateway: TheGateway) -> HoldView:
    """Take a part of a limit from tasks for a time. Repeat the request until it is `granted`, and to renew it."""
    now = gateway.clock.now()

    def write(tx: Transaction) -> HoldView:
        tx.limits.turn()
        bounds, holds = bounds_in(tx.limits), [one for one in tx.limits.holds() if one.name == name or one.id == hold]
        most = bound_of(name, bounds) if NAME.fullmatch(name) else None
        if most is None:
            raise NotFound(f"there is no single limit {printable(name)!r}{meant(name, bounds.keys() - {name})}")
        others = [one for one in holds if one.id != hold and one.until > now]
        if (held := sum(one.weight for one in others)) + asked.weight > most:
            by = f", and {listed([one.by for one in others])} hold{'s' * (len(others) == 1)} {held}" if others else ""
            raise Conflict(f"{asked.weight} of {name} cannot be held: the limit is {most}{by}")
        if any(one.name != name for one in holds):
            raise Conflict(f"the hold {hold} is of another limit; choose another id")
        since = next((one.at for one in holds if one.id == hold), now)
        tx.limits.release(hold)
        tx.limits.hold(
            Hold(hold, name, asked.weight, asked.by, asked.reason, since, now + timedelta(seconds=asked.seconds))
        )
        return _hold(tx, name, hold)

    return await gateway.write(write)


@router.delete("/{name}/holds/{hold}", summary="End a hold")
async def release_limit(name: TheName, hold: TheHold, gateway: TheGateway) -> HoldView:
    """Answer once the hold is gone; tasks have its part within a second."""
    view = await gateway.read(lambda tx: _hold(tx, name, hold))
    await gateway.write(lambda tx: tx.limits.release(hold))
    return view


def _hold(tx: Transaction, name: str, hold: str) -> HoldView:
    for view in hold_views(tx, name) if NAME.fullmatch(name) else ():
        if view.id == hold:
            return view
    raise NotFound(f"{printable(name)} has no hold {hold}; its time may be over")


def _rate(asked: LimitAsked) -> StartRate | None:
    if asked.rate is None and (asked.most is None or asked.burst is not None):
        raise InvalidWorkflow(["give the most that may go on at a time, or a rate, or both; a burst goes with a rate"])
    try:
        return None if asked.rate is None else read_rate(asked.rate, asked.burst)
    except ValueError as error:
        raise InvalidWorkflow([f"rate: {error}"]) from None


def _refuse_quota(name: str) -> None:
    if name.startswith(QUOTA):
        raise InvalidWorkflow([f"{printable(name)} is a quota: change it by `warrener scheduling apply`"])


async def _view(gateway: Gateway, name: str) -> LimitView:
    return await gateway.read(lambda tx: _known(tx, name))


def _known(tx: Transaction, name: str) -> LimitView:
    views = {view.name: view for view in limit_views(tx)}
    if name not in views:
        raise NotFound(f"there is no limit {printable(name)!r}{meant(name, views)}; `warrener limits` lists them")
    return views[name]

"""Limits: how much work may go on at a time under one name, over all runs."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Path

from warrener.client.views.fleet import LimitAsked, LimitDetail, LimitView
from warrener.errors import InvalidWorkflow, NotFound
from warrener.rules.limits import FAMILY, NAME
from warrener.store import Transaction
from warrener.store.limits import LimitRow
from warrener.values.problems import meant, printable
from warrener_services.gateway.gateway import Gateway
from warrener_services.gateway.shown.limits import limit_detail, limit_views

from .given import TheGateway

router = APIRouter(prefix="/limits", tags=["deployment"])

TheName = Annotated[str, Path(max_length=200, description="Its name; `writer:*` is the limit of each such name.")]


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
        says = "a limit's name has letters, digits, and . _ : - between them; a star may stand at its end"
        raise InvalidWorkflow([f"{printable(name)!r} is no name: {says}"])
    row = LimitRow(name, asked.most, asked.by, asked.reason, gateway.clock.now())
    await gateway.write(lambda tx: tx.limits.set(row))
    return await _view(gateway, name)


@router.delete("/{name}", summary="Remove a limit")
async def remove_limit(name: TheName, gateway: TheGateway) -> LimitView:
    """Answer once the limit is gone. Tasks that name it wait until there is one again."""
    view = await _view(gateway, name)
    await gateway.write(lambda tx: tx.limits.remove(name))
    return view


async def _view(gateway: Gateway, name: str) -> LimitView:
    return await gateway.read(lambda tx: _known(tx, name))


def _known(tx: Transaction, name: str) -> LimitView:
    views = {view.name: view for view in limit_views(tx)}
    if name not in views:
        raise NotFound(f"there is no limit {printable(name)!r}{meant(name, views)}; `warrener limits` lists them")
    return views[name]

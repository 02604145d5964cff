"""Drains: workers, hosts and targets that a person wants to get no more work; and pauses of tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Path

from warrener.api.admin import DrainAsked, DrainView
from warrener.core.errors import InvalidWorkflow, NotFound
from warrener.core.ids import is_name
from warrener.core.kinds import WITHOUT_WORKERS, Kind
from warrener.core.task_queues import HERE
from warrener.core.validation import meant, printable
from warrener.db.rows.host_restrictions import OF_WORKERS, Drain, Drained
from warrener.db.rows.limits import bounds_in
from warrener.scheduling.limits import NAME, bound_of
from warrener_services.gateway.context import HEEDED_WITHIN_S, Gateway
from warrener_services.gateway.queries.runs import shown
from warrener_services.gateway.queries.workers import drain_view, names_of, open_drains
from warrener_services.gateway.routes.dependencies import TheGateway

router = APIRouter(prefix="/drains", tags=["deployment"])

_LISTED_BY = {"target": "targets list", "class": "scheduling", "limit": "limits"}
TheName = Annotated[str, Path(max_length=200, description="Its name.")]


@router.get("", summary="List drained workers, hosts and targets")
async def drains(gateway: TheGateway) -> list[DrainView]:
    """List the workers, hosts and targets that get no more work, by the word of a person."""
    return shown(await gateway.read(lambda tx: open_drains(tx, gateway.clock.now())), drain_view)


@router.put("/{what}/{name}", summary="Drain workers, or pause tasks")
async def drain(what: Drained, name: TheName, asked: DrainAsked, gateway: TheGateway) -> DrainView:
    """Answer once the drain is committed: no more work goes there, and running attempts go on to their end.

    The drain outlasts restarts. Schedulers tell the workers within about a second.
    """
    known = await _known(gateway, what, name)
    if name not in known:
        lists = _LISTED_BY.get(what, "workers")
        raise NotFound(
            f"no {what} {printable(name)!r} is known{meant(name, known)}; `warrener {lists}` shows what is there"
        )
    wanted = Drain(what, name, asked.by, asked.reason, gateway.clock.now(), asked.begins_at, asked.ends_at)
    if asked.ends_at is not None and asked.ends_at <= max(wanted.at, asked.begins_at or wanted.at):
        raise InvalidWorkflow(["it would end before it begins: give a later end"])
    await gateway.write(lambda tx: tx.restraints.drain(wanted))
    if what not in OF_WORKERS:
        await asyncio.sleep(HEEDED_WITHIN_S)
    return drain_view(wanted)


@router.delete("/{what}/{name}", summary="Let a worker, a host or a target work again")
async def undrain(what: Drained, name: TheName, gateway: TheGateway) -> DrainView:
    """Answer once the end of the drain is committed; work comes within about a second."""
    known = {(one.what, one.name): one for one in await gateway.read(lambda tx: tx.restraints.drains())}
    one = known.get((what, name))
    if one is None and what not in ("worker", "host", "target"):
        raise NotFound(f"{what} {printable(name)!r} is not paused; `warrener scheduling` shows what is")
    if one is None:
        raise NotFound(f"{what} {printable(name)!r} is not drained{_instead(what, name, list(known))}")
    await gateway.write(lambda tx: tx.restraints.undrain(what, name))
    return drain_view(one)


async def _known(gateway: Gateway, what: Drained, name: str) -> list[str]:
    """Return the names that can be drained or paused. Workflows, owners and projects may be still to come."""
    files = await gateway.files()
    if what in OF_WORKERS:
        heard = {its for one in gateway.roll.call(gateway.clock.now()) for sort, its in names_of(one) if sort == what}
        return sorted(heard | ({HERE, *files.described.targets} if what == "target" else set()))
    if what == "limit":
        bounds = await gateway.read(lambda tx: bounds_in(tx.limits))
        return [one for one in (*bounds, name) if NAME.fullmatch(one) and bound_of(one, bounds) is not None]
    if not is_name(name):
        raise NotFound(f"no {what} can be called {printable(name)!r}: a name has a-z, 0-9 and -")
    kinds = [kind.value for kind in Kind if kind not in WITHOUT_WORKERS]
    return {"class": [*files.scheduling.classes], "kind": kinds}.get(what, [name])


def _instead(what: Drained, name: str, drained: Sequence[tuple[str, str]]) -> str:
    """Name a drain that may have been meant: the host of that name, or one with a similar name."""
    if what == "target":
        return "; `warrener targets list` shows the others"
    other = "host" if what == "worker" else "worker"
    if (other, name) in drained:
        return f"; the {other} of that name is: {'add' if other == 'host' else 'leave out'} --host"
    near = meant(name, [one for kind, one in drained if kind == what])
    return near or ("; nothing is" if not drained else "; `warrener workers` shows the others")

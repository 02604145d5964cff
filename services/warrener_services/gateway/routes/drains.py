"""Drains: workers, hosts and targets that a person wants to get no more work."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

from fastapi import APIRouter, Path

from warrener.client.views.fleet import DrainAsked, DrainView
from warrener.errors import NotFound
from warrener.kinds import Kind
from warrener.lanes import HERE, of_kind, targets_of
from warrener.store.restraints import Drain
from warrener.values.problems import meant, printable
from warrener_services.gateway.gateway import Gateway
from warrener_services.gateway.shown.found import shown
from warrener_services.gateway.shown.worker_states import drain_view

from .given import TheGateway

router = APIRouter(prefix="/drains", tags=["deployment"])

What = Literal["worker", "host", "target"]
TheName = Annotated[str, Path(max_length=200, description="The name of a worker, of a host, or of a target.")]


@router.get("", summary="List drained workers, hosts and targets")
async def drains(gateway: TheGateway) -> list[DrainView]:
    """List the workers, hosts and targets that get no more work, by the word of a person."""
    return shown(await gateway.read(lambda tx: tx.restraints.drains()), drain_view)


@router.put("/{what}/{name}", summary="Drain a worker, a host or a target")
async def drain(what: What, name: TheName, asked: DrainAsked, gateway: TheGateway) -> DrainView:
    """Answer once the drain is committed: no more work goes there, and running attempts go on to their end.

    The drain outlasts restarts. Schedulers tell the workers within about a second.
    """
    known = await _known(gateway, what)
    if name not in known:
        lists = "targets list" if what == "target" else "workers"
        raise NotFound(
            f"no {what} {printable(name)!r} was heard{meant(name, known)}; `warrener {lists}` shows what is there"
        )
    wanted = Drain(what, name, asked.by, asked.reason, gateway.clock.now())
    await gateway.write(lambda tx: tx.restraints.drain(wanted))
    return drain_view(wanted)


@router.delete("/{what}/{name}", summary="Let a worker, a host or a target work again")
async def undrain(what: What, name: TheName, gateway: TheGateway) -> DrainView:
    """Answer once the end of the drain is committed; work comes within about a second."""
    known = {(one.what, one.name): one for one in await gateway.read(lambda tx: tx.restraints.drains())}
    one = known.get((what, name))
    if one is None:
        raise NotFound(f"{what} {printable(name)!r} is not drained{_instead(what, name, list(known))}")
    await gateway.write(lambda tx: tx.restraints.undrain(what, name))
    return drain_view(one)


async def _known(gateway: Gateway, what: What) -> list[str]:
    workers = gateway.roll.call(gateway.clock.now())
    if what == "target":
        heard = {name for worker in workers for name in targets_of(of_kind(Kind(worker.kind), worker.apps))}
        return sorted({HERE, *heard, *(await gateway.described()).targets})
    return sorted({worker.name if what == "worker" else worker.host for worker in workers})


def _instead(what: What, name: str, drained: Sequence[tuple[str, str]]) -> str:
    """Name a drain that may have been meant: the host of that name, or one with a similar name."""
    if what == "target":
        return "; `warrener targets list` shows the others"
    other = "host" if what == "worker" else "worker"
    if (other, name) in drained:
        return f"; the {other} of that name is: {'add' if other == 'host' else 'leave out'} --host"
    near = meant(name, [one for kind, one in drained if kind == what])
    return near or ("; nothing is" if not drained else "; `warrener workers` shows the others")

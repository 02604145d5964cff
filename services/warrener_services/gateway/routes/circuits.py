"""The circuits of targets, frameworks and hosts."""

from __future__ import annotations

import asyncio
import re
from typing import Literal

from fastapi import APIRouter

from warrener.api.base import LIMIT
from warrener.api.data import Affected, CircuitAsked, CircuitView
from warrener.core.errors import Refused
from warrener.core.validation import printable
from warrener.events.circuits import close_circuit, open_circuit
from warrener.scheduling.circuits import NAME
from warrener_services.gateway.context import HEEDED_WITHIN_S
from warrener_services.gateway.routes.dependencies import TheGateway

router = APIRouter(tags=["circuits"])


@router.get("/circuits", summary="List circuits")
async def circuits(gateway: TheGateway) -> list[CircuitView]:
    """List those that are open, or have had faults; all others are closed."""
    return [CircuitView(**one._asdict()) for one in await gateway.read(lambda tx: tx.dispatch.circuits.find(LIMIT))]


@router.post("/circuits/{name}/{what}", summary="Open or close a circuit")
async def steer_circuit(
    name: str, what: Literal["open", "close"], asked: CircuitAsked, gateway: TheGateway
) -> Affected:
    """Answer once schedulers heed it. A circuit that a person has opened gets no probes."""
    if not re.fullmatch(NAME, name):
        raise Refused(f"'{printable(name)}' is no circuit; write target:NAME, framework:NAME or host:NAME")
    if what == "close":
        return Affected(number=int(await gateway.turn(lambda journal: close_circuit(journal, name, asked.by))))
    await gateway.turn(lambda journal: open_circuit(journal, name, f"{asked.by}: {asked.reason or 'opened by hand'}"))
    await asyncio.sleep(HEEDED_WITHIN_S)
    return Affected(number=1)

"""Routes for the circuit breakers of targets, external systems and hosts."""

from __future__ import annotations

import asyncio
import re
from typing import Literal

from fastapi import APIRouter

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.data import AffectedCountResponse, CircuitActionRequest, CircuitView
from warrener.core.errors import InvalidRequestError
from warrener.core.validation import format_name
from warrener.events.circuits import close_circuit, open_circuit
from warrener.scheduling.circuits import CIRCUIT_NAME_PATTERN
from warrener_services.gateway.context import PROPAGATION_DELAY_S
from warrener_services.gateway.routes.dependencies import GatewayDep

router = APIRouter(tags=["circuits"])


@router.get("/circuits", summary="List circuit breakers")
async def list_circuits(gateway: GatewayDep) -> list[CircuitView]:
    """List the circuit breakers that are open or have recorded failures. All others are closed."""
    rows = await gateway.read(lambda tx: tx.events.circuits.find(MAX_PAGE_SIZE))
    return [CircuitView(**row._asdict(), try_at=row.next_try_at) for row in rows]


@router.post("/circuits/{name}/{what}", summary="Open or close a circuit breaker")
async def control_circuit(
    name: str, what: Literal["open", "close"], asked: CircuitActionRequest, gateway: GatewayDep
) -> AffectedCountResponse:
    """Open or close a circuit breaker.

    When a circuit is opened, the response is delayed until the schedulers have seen the change. A circuit that was
    opened manually is not probed for recovery.
    """
    if not re.fullmatch(CIRCUIT_NAME_PATTERN, name):
        raise InvalidRequestError(
            f"'{format_name(name)}' is not a valid circuit name; use target:NAME, framework:NAME or host:NAME"
        )
    if what == "close":
        return AffectedCountResponse(
            number=int(await gateway.write_journal(lambda journal: close_circuit(journal, name, asked.by)))
        )
    await gateway.write_journal(
        lambda journal: open_circuit(journal, name, f"{asked.by}: {asked.reason or 'opened manually'}")
    )
    await asyncio.sleep(PROPAGATION_DELAY_S)
    return AffectedCountResponse(number=1)

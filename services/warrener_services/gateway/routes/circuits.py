"""Routes for the circuit breakers of targets, external systems and hosts."""

from __future__ import annotations

import asyncio
import re

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.datasets_and_events import AffectedCountResponse, CircuitBreakerActionRequest, CircuitBreakerView
from warrener.core.errors import InvalidRequestError
from warrener.core.validation_messages import format_name
from warrener.events import target_circuits
from warrener.scheduling.circuits import CIRCUIT_NAME_PATTERN
from warrener_services.gateway.context import PROPAGATION_DELAY_S
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router(tags=["circuits"])


@router.get("/circuits", summary="List circuit breakers")
async def list_circuits(gateway: GatewayDep) -> list[CircuitBreakerView]:
    """List the circuit breakers that are open or have recorded failures. All others are closed."""
    rows = await gateway.read(lambda tx: tx.events.circuits.find(MAX_PAGE_SIZE))
    return [CircuitBreakerView.from_row(row) for row in rows]


@router.post("/circuits/{name}/open", summary="Open a circuit breaker")
async def open_circuit(name: str, request: CircuitBreakerActionRequest, gateway: GatewayDep) -> AffectedCountResponse:
    """Open a circuit breaker. The response is delayed until the schedulers have seen the change.

    A circuit that was opened manually is not probed for recovery.
    """
    _validate_name(name)
    await gateway.write_journal(
        lambda journal: target_circuits.open_circuit(
            journal, name, f"{request.by}: {request.reason or 'opened manually'}"
        )
    )
    await asyncio.sleep(PROPAGATION_DELAY_S)
    return AffectedCountResponse(count=1)


@router.post("/circuits/{name}/close", summary="Close a circuit breaker")
async def close_circuit(name: str, request: CircuitBreakerActionRequest, gateway: GatewayDep) -> AffectedCountResponse:
    """Close a circuit breaker. The response contains 0 if the circuit was not open."""
    _validate_name(name)
    was_open = await gateway.write_journal(lambda journal: target_circuits.close_circuit(journal, name, request.by))
    return AffectedCountResponse(count=int(was_open))


def _validate_name(name: str) -> None:
    if not re.fullmatch(CIRCUIT_NAME_PATTERN, name):
        raise InvalidRequestError(
            f"'{format_name(name)}' is not a valid circuit name; use target:NAME, external:NAME or host:NAME, "
            "followed by @POOL for a worker pool other than default"
        )

"""The circuit breakers of targets, external systems and hosts."""

from __future__ import annotations

import re

from warrener.api.admin import PauseRequest
from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.datasets_and_events import CircuitBreakerView
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.formats.validation_messages import format_name
from warrener_services.control_plane.events import target_circuits
from warrener_services.control_plane.rules.circuits import CIRCUIT_NAME_PATTERN
from warrener_services.gateway.kinds.base import (
    KindRequest,
    handles,
    wait_for_schedulers,
)
from warrener_services.gateway.kinds.suspensions import describe_advance_pause, list_valid_names


@handles("list", "circuit")
async def list_circuits(request: KindRequest) -> list[CircuitBreakerView]:
    """List the circuit breakers that are open or have recorded failures. All others are closed."""
    rows = await request.gateway.read(lambda tx: tx.events.circuits.find(MAX_PAGE_SIZE))
    return [CircuitBreakerView.from_row(row) for row in rows]


@handles("get", "circuit")
async def get_circuit(request: KindRequest) -> CircuitBreakerView:
    """Return a circuit breaker, whose name is `target:NAME`, `external:NAME` or `host:NAME`."""
    _validate_name(request.name)
    row = await request.gateway.read(lambda tx: tx.events.circuits.get_one(request.name))
    return CircuitBreakerView.from_row(row) if row else CircuitBreakerView(name=request.name, reason="", faults=0)


@handles("pause", "circuit")
async def open_circuit(request: KindRequest, fields: PauseRequest) -> CircuitBreakerView:
    """Open a circuit breaker. It is not probed for recovery, but stays open until it is resumed."""
    warning = await _describe_unknown_name(request)
    reason = f"{fields.by}: {fields.reason or 'opened manually'}"
    row = await request.gateway.write_journal(
        lambda journal: target_circuits.open_circuit(journal, request.name, reason)
    )
    await wait_for_schedulers()
    return CircuitBreakerView.from_row(row, warning=warning)


@handles("resume", "circuit")
async def close_circuit(request: KindRequest, fields: PauseRequest) -> CircuitBreakerView:
    """Close a circuit breaker that is open or has recorded failures."""
    view = await get_circuit(request)
    if not view.opened_at and not view.faults:
        raise NotFoundError(
            f"the circuit {request.name} is not open; `warrener admin get circuits` lists the open ones"
        )
    await request.gateway.write_journal(lambda journal: target_circuits.close_circuit(journal, request.name, fields.by))
    return await get_circuit(request)


async def _describe_unknown_name(request: KindRequest) -> str:
    """Return a warning if a circuit's name may be a typo. Hosts and external systems are known only by their faults."""
    if (await get_circuit(request)).faults:
        return ""
    kind, _, name = request.name.partition("@")[0].partition(":")
    if kind == "target":
        return describe_advance_pause(kind, name, await list_valid_names(request.gateway, "target", name))
    return f"nothing is recorded about {format_name(name)!r} yet; check that your tasks use exactly this name"


def _validate_name(name: str) -> None:
    if not re.fullmatch(CIRCUIT_NAME_PATTERN, name):
        raise InvalidRequestError(
            f"'{format_name(name)}' is not a valid circuit name; use target:NAME, external:NAME or host:NAME, "
            "followed by @POOL for a worker pool other than default"
        )

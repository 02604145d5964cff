"""The lists of alerts and of dead letters, and the page of each."""

from __future__ import annotations

from typing import Annotated, Literal

from fastapi import APIRouter, Query, Request, Response

from warrener.api.alerts import AlertQuery, DeadLetterQuery
from warrener.formats.field_types import SanitizeForStorage
from warrener.model.alerts import Severity
from warrener_services.gateway.kinds import alerts, dead_letters
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.routes import monitoring
from warrener_services.gateway.routes.dependencies import GatewayDep
from warrener_services.gateway.web.rendering import render

router = APIRouter()

_PAGE_SIZE = 50
_LISTED_REASONS = 10
_BeforeParam = Annotated[int | None, Query(ge=1, le=2**62)]


@router.get("/alerts")
async def show_alerts(
    request: Request,
    gateway: GatewayDep,
    *,
    view: Literal["open", "all"] = "open",
    severity: Severity | Literal[""] = "",
    before: _BeforeParam = None,
) -> Response:
    """Show a page of alerts, newest first. By default, it has those that are neither resolved nor acknowledged."""
    query = AlertQuery(
        open_only=view == "open", severity=[severity] if severity else [], before=before, limit=_PAGE_SIZE + 1
    )
    found = await alerts.list_alerts(KindRequest(gateway), query)
    return render(
        request,
        "alerts.html",
        alerts=found[:_PAGE_SIZE],
        has_more=len(found) > _PAGE_SIZE,
        is_first_page=before is None,
        view=view,
        severity=severity,
    )


@router.get("/alerts/{alert}")
async def show_alert(request: Request, alert: str, gateway: GatewayDep) -> Response:
    """Show an alert with its cause and its log excerpt."""
    return render(request, "alert.html", alert=await alerts.get_alert(KindRequest(gateway, alert)))


@router.get("/dead-letters")
async def show_dead_letters(
    request: Request,
    gateway: GatewayDep,
    reason: Annotated[str, SanitizeForStorage] = "",
    before: _BeforeParam = None,
) -> Response:
    """Show the most frequent reasons, and a page of all dead letters or of those with one reason."""
    found = await dead_letters.list_dead_letters(
        KindRequest(gateway), DeadLetterQuery(limit=_PAGE_SIZE + 1, reason=reason or None, before=before)
    )
    return render(
        request,
        "dead_letters.html",
        reasons=await monitoring.list_dead_letter_reasons(gateway, _LISTED_REASONS),
        dead_letters=found[:_PAGE_SIZE],
        has_more=len(found) > _PAGE_SIZE,
        is_first_page=before is None,
        reason=reason,
    )


@router.get("/dead-letters/{dead_letter_id}")
async def show_dead_letter(request: Request, dead_letter_id: str, gateway: GatewayDep) -> Response:
    """Show a dead letter with its headers and its body."""
    return render(
        request, "dead_letter.html", letter=await dead_letters.get_dead_letter(KindRequest(gateway, dead_letter_id))
    )

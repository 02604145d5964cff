"""The pages of a shared installation: projects, their members and secrets, API tokens and the audit log."""

from __future__ import annotations

from typing import Literal

from fastapi import APIRouter, Request, Response

from warrener.api.audit import AuditEventQuery
from warrener.api.users import TokenQuery
from warrener.formats.durations import parse_duration
from warrener.model.users import BUILT_IN_USER, is_user_name
from warrener_services.gateway.kinds import users
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.kinds.secrets import list_secrets
from warrener_services.gateway.request_errors import parse_query
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep
from warrener_services.gateway.routes.users import list_members
from warrener_services.gateway.web.rendering import get_selected_project, render
from warrener_services.gateway.workflows.statuses import list_stopped_by_removal

router = APIRouter()

_PAGE_SIZE = 50


@router.get("/projects")
async def show_projects(request: Request, gateway: GatewayDep) -> Response:
    """Show the caller's projects, from which they choose the one that the other pages show."""
    return render(request, "projects.html", projects=await users.list_projects(KindRequest(gateway)))


@router.get("/members")
async def show_members(request: Request, project: ProjectDep, gateway: GatewayDep) -> Response:
    """Show the users and groups that have a role in a project."""
    members = await list_members(project, gateway)
    stopped = await gateway.read(lambda tx: list_stopped_by_removal(tx, project))
    return render(request, "members.html", project=project, name=project, members=members, stopped=stopped)


@router.get("/secrets")
async def show_secrets(request: Request, project: ProjectDep, gateway: GatewayDep) -> Response:
    """Show the names of a project's secrets."""
    secrets = await list_secrets(KindRequest(gateway, project=project))
    return render(request, "secrets.html", project=project, name=project, secrets=secrets)


@router.get("/tokens")
async def show_tokens(request: Request, gateway: GatewayDep, user: str = "") -> Response:
    """Show the caller's API tokens or, to an administrator, those of `user`. No page contains a token's secret."""
    user = user.strip().lower()
    is_unknown = bool(user) and not is_user_name(user)
    tokens = [] if is_unknown else await users.list_tokens(KindRequest(gateway), TokenQuery(user=user or None))
    projects = await users.list_projects(KindRequest(gateway))
    return render(
        request,
        "tokens.html",
        user=user,
        is_unknown=is_unknown,
        tokens=tokens,
        projects=projects,
        now=gateway.clock.now(),
    )


@router.get("/audit")
async def show_audit_log(
    request: Request, gateway: GatewayDep, since: Literal["", "1h", "24h", "7d", "30d"] = ""
) -> Response:
    """Show a page of audit events. The other query parameters are those of `GET /audit-events`."""
    names = ("project", "user", "search", "rejected_only", "before")
    given = {name: text for name in names if (text := request.query_params.get(name, "").strip())}
    earliest = gateway.clock.now() - parse_duration(since) if since else None
    query = parse_query(AuditEventQuery, {**given, "since": earliest, "limit": _PAGE_SIZE + 1})
    found = await users.list_audit_events(KindRequest(gateway), query)
    return render(
        request,
        "audit.html",
        project=get_selected_project(),
        events=found[:_PAGE_SIZE],
        has_more=len(found) > _PAGE_SIZE,
        query=query,
        since=since,
        built_in_user=BUILT_IN_USER,
    )

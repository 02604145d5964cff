"""FastAPI dependencies and path parameters that several routes share, including the permission check of all routes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Annotated, Any, TypeVar

from fastapi import APIRouter, Depends, Path, Query, Request
from fastapi.routing import APIRoute

from warrener.api.base import AttributedRequest
from warrener.api.links import API_PREFIX
from warrener.core.errors import ForbiddenError, InvalidRequestError, InvalidSettingsError, NotFoundError
from warrener.formats.validation_messages import format_name
from warrener.messages.base import ProjectText
from warrener.model.ids import is_valid_name
from warrener.model.users import Role
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.auth import CALLER_SCOPE_KEY
from warrener_services.gateway.permissions import (
    PUBLIC,
    ROUTE_PERMISSIONS,
    Permission,
    RequestAccess,
    RoleScope,
    current_access,
)
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.state.audit import add_audit_project

GATEWAY_SCOPE_KEY = "warrener.gateway"
"""The entry of a request's ASGI scope that holds the gateway which has received it."""
_PERMISSION_ATTRIBUTE = "warrener_permission"

F = TypeVar("F", bound=Callable[..., Any])


async def _get_gateway(request: Request) -> GatewayContext:
    # This function is async because FastAPI would run a synchronous one in a thread for every request.
    gateway: GatewayContext = request.scope[GATEWAY_SCOPE_KEY]
    return gateway


async def get_caller(request: Request) -> ApiCaller:
    """Return the caller of a request that the middleware has authenticated."""
    caller: ApiCaller = request.scope[CALLER_SCOPE_KEY]
    return caller


def requires(permission: Permission) -> Callable[[F], F]:
    """Return a decorator that declares the permission of a plug-in's route, which has no row in the table."""

    def declare(endpoint: F) -> F:
        setattr(endpoint, _PERMISSION_ATTRIBUTE, permission)
        return endpoint

    return declare


def list_permissions(routers: Iterable[APIRouter], *, are_plugins: bool = False) -> dict[str, Permission]:
    """Return the permissions of all routes of some routers, by method and path.

    Raises:
        InvalidSettingsError: If a route has no permission, or is of a kind that `authorize` cannot protect.
    """
    found = {}
    for route in (route for router in routers for route in router.routes):
        if not isinstance(route, APIRoute):
            raise InvalidSettingsError(
                f"the gateway cannot check permissions for {route!r}; add only FastAPI path operations to a router"
            )
        for method in sorted(route.methods or ()):
            name = f"{method} {API_PREFIX if are_plugins else ''}{route.path_format}"
            declared = getattr(route.endpoint, _PERMISSION_ATTRIBUTE, None)
            permission = declared if are_plugins else ROUTE_PERMISSIONS.get(name)
            if permission is None or (are_plugins and permission == PUBLIC):
                hint = "declare one other than PUBLIC with @requires" if are_plugins else "add it to ROUTE_PERMISSIONS"
                raise InvalidSettingsError(f"the route {name} of {route.endpoint.__module__} has no permission; {hint}")
            found[name] = permission
    return found


async def authorize(request: Request) -> None:
    """Check that the caller may use the request's route, and limit the request's transactions to their projects.

    Raises:
        NotFoundError: If the request names a project or an object that the caller may not see.
        ForbiddenError: If the caller's role is too low.
    """
    route: APIRoute = request.scope["route"]
    name = f"{request.method} {route.path_format}"
    gateway = await _get_gateway(request)
    permission: Permission = getattr(route.endpoint, _PERMISSION_ATTRIBUTE, None) or ROUTE_PERMISSIONS[name]
    if permission == PUBLIC or (name == "GET /metrics" and gateway.metrics.access == "public"):
        return
    access = grant_access(request, permission)
    # To read an object, it is enough that the limited transaction finds it.
    is_read = permission.role is Role.VIEWER or (permission.role is Role.LAUNCHER and request.method == "GET")
    if permission.scope is RoleScope.OBJECT and not is_read:
        # An administrator's object is looked up only for the audit log, so the route reports its own errors.
        with suppress(*((NotFoundError, InvalidRequestError) if access.caller.is_admin else ())):
            project, owner = await gateway.read(lambda tx: _find_object(tx, request.path_params))
            add_audit_project(project, [request.path_params["run"]] if "run" in request.path_params else [])
            access.check(project, owner)


def grant_access(request: Request, permission: Permission) -> RequestAccess:
    """Do the part of `authorize` that needs no database, and return the request's access."""
    caller: ApiCaller = request.scope[CALLER_SCOPE_KEY]
    queried = request.query_params.get("project") if request.scope["query_string"] else None
    selected = request.path_params.get("project") or queried or caller.selected_project
    if selected is not None and not is_valid_name(selected):
        raise InvalidRequestError(f"project: {format_name(selected)!r} is not a valid name; use only a-z, 0-9, _ and -")
    access = RequestAccess(caller, permission, selected)
    current_access.set(access)
    if permission.scope is RoleScope.PROJECT:
        add_audit_project(access.project)
    try:
        access.check_route()
    except ForbiddenError:
        # The body, which could name another project, will not be parsed.
        if permission.scope in (RoleScope.BODY, RoleScope.SECTIONS):
            add_audit_project(access.project)
        raise
    return access


def _find_object(tx: Transaction, path_params: dict[str, Any]) -> tuple[str, str | None]:
    """Return the project of the run or alert in a request's path, and the owner of a run."""
    if "run" in path_params:
        run = find_run(tx, path_params["run"])
        path_params["run"] = run.id  # By the time the route runs, `last` or a prefix could mean another run.
        return run.project, run.owner
    from warrener_services.gateway.queries.alerts import get_alert_row

    return get_alert_row(tx, path_params["alert"]).alert.project, None


def create_router(prefix: str = "", tags: Sequence[str] = ()) -> APIRouter:
    """Create a router for authenticated routes under the API prefix."""
    return APIRouter(prefix=API_PREFIX + prefix, tags=[*tags], dependencies=[Depends(authorize)])


CallerDep = Annotated[ApiCaller, Depends(get_caller)]
GatewayDep = Annotated[GatewayContext, Depends(_get_gateway)]
RunIdParam = Annotated[
    str,
    Path(description="The run's ID, a unique prefix of it, or `last` for the caller's latest run."),
]
TaskNameParam = Annotated[str, Path(description="The task's name.")]


async def _get_project(project: ProjectText | None = None) -> str:
    access = current_access.get()
    project = project or access.project
    access.check(project)
    return project


ProjectDep = Annotated[str, Depends(_get_project)]
"""The project that the request selects, in which the caller has the route's role."""


async def _get_actor(
    by: Annotated[
        str, Query(min_length=1, max_length=100, description="The name to record for the built-in administrator.")
    ] = "somebody",
) -> str:
    return AttributedRequest(by=by).by


ActorDep = Annotated[str, Depends(_get_actor)]
"""The name under which a request is recorded, for a route whose body has no field `by`."""

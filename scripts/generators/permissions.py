"""Generates the table of routes and roles from the gateway's own table."""

from __future__ import annotations

from generators.base import replace_section
from warrener_services.gateway.app import list_route_permissions
from warrener_services.gateway.permissions import CHANGE_RUN, PUBLIC, Permission, RoleScope

FILE = "reference/permissions.md"

_SCOPES = {
    RoleScope.PROJECT: "the selected project",
    RoleScope.OBJECT: "the object's project",
    RoleScope.BODY: "each run's project",
    RoleScope.SECTIONS: "as for the `PUT` of each section",
    RoleScope.LIST: "the selected project, or else any",
    RoleScope.SHARED: "any project",
}


def render_page(page: str) -> str:
    """Return the page with the current tables."""
    tables = {name: ["| request | lowest role | in |", "|---|---|---|"] for name in ("routes", "pages")}
    for route, permission in sorted(list_route_permissions().items(), key=lambda item: item[0].split()[::-1]):
        is_api = route.split()[1].startswith(("/api/", "/health", "/metrics"))
        row = f"| `{route}` | {_describe_role(permission)} | {_SCOPES.get(permission.scope, '')} |"
        tables["routes" if is_api else "pages"].append(row)
    for name, rows in tables.items():
        page = replace_section(page, name, "\n".join(rows))
    return page


def _describe_role(permission: Permission) -> str:
    if permission == CHANGE_RUN:
        return "submitter (own runs), maintainer"
    return permission.role or ("no login" if permission == PUBLIC else "any user")

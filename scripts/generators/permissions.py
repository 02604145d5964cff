"""Generates the routes of each role from the gateway's own table."""

from __future__ import annotations

from collections import defaultdict

from generators.base import replace_section
from warrener_services.gateway.app import list_route_permissions
from warrener_services.gateway.permissions import CHANGE_RUN, PUBLIC, Permission, RoleScope

FILE = "reference/permissions.md"

_OWN_RUNS = "Submitter for their own runs, maintainer for all"
_TITLES = (
    "No login",
    "Any user",
    "Launcher",
    "Viewer in any project",
    "Viewer",
    "Submitter",
    _OWN_RUNS,
    "Maintainer",
    "Admin",
)


def render_page(page: str) -> str:
    """Return the page with a section of routes for each role, from the lowest to the highest."""
    routes = defaultdict(list)
    for route, permission in sorted(list_route_permissions().items(), key=lambda item: item[0].split()[::-1]):
        method, path = route.split()
        routes[_get_title(permission)].append(f"    {method:<7}{path}")
    sections = ["\n".join([f"### {title}", "", *routes[title]]) for title in sorted(routes, key=_TITLES.index)]
    return replace_section(page, "routes", "\n\n".join(sections))


def _get_title(permission: Permission) -> str:
    if permission == CHANGE_RUN:
        return _OWN_RUNS
    if permission.role is None:
        return "No login" if permission == PUBLIC else "Any user"
    return permission.role.capitalize() + (" in any project" if permission.scope is RoleScope.SHARED else "")

"""The routes of the REST API, with one module per resource.

The docstring of each route is published as its description in the OpenAPI document.

FastAPI takes longer to prepare all routes than the rest of the gateway takes to start, so a module is imported at the
first request for one of its paths. Only the routes of a router with the name `public_router` require no token.
"""

from __future__ import annotations

import re
from importlib import import_module

from fastapi import APIRouter

from warrener.api.base import RequestModel
from warrener.api.kinds import KINDS
from warrener.api.links import API_PREFIX

RequestModel.prepare_for_routes()

_KIND_PREFIX = "kind:"

ROUTE_MODULES = {
    "runs": r"deleted-runs|runs(/[^/]+(/(params|outputs|dependencies|explanation|cancel))?)?$",
    "run_commands": r"runs/[^/]+/(rerun|check-inputs|change|skip|throttle|approve|drive)",
    "run_files": r"runs/[^/]+/(files|archive|file-pages|file-origin|task-inputs|directory)",
    "run_graphs": r"runs/[^/]+/(graph|timeline|resources)",
    "tasks": r"runs/[^/]+/tasks",
    "task_logs": r"runs/[^/]+/tasks/.+/logs",
    "monitoring": r"tasks|stats|overview|host-failures|dead-letters/reasons|workers/[^/]+/restart|schema|/health",
    "apply": r"apply",
    "dry_runs": r"dry-runs",
    "workflows": r"workflows",
    "applications": r"application",
    "deployments": r"deployments",
    "uploads": r"uploads",
    "events": r"announcements|sources|signals|hooks|callbacks",
    "users": r"me$|me/|projects/[^/]+/members",
    "cleanups": r"cleanups|usage|runs/[^/]+/delete",
    "cache": r"cache",
    "subscriptions": r"subscriptions",
    "login": r"login",
    "metrics": r"/metrics",
    **{_KIND_PREFIX + name: f"(?:{kind.path_pattern})$" for name, kind in KINDS.items()},
}
"""The modules in routing order, each with a pattern for the start of all its paths, without the API prefix.

The routes of each kind in `warrener.api.kinds` count as one module.
"""

_PATTERNS = {name: re.compile(pattern) for name, pattern in ROUTE_MODULES.items()}


def find_route_modules(path: str) -> tuple[str, ...]:
    """Return the names of the modules that may have a route for a path."""
    relative = path.removeprefix(f"{API_PREFIX}/")
    return tuple(name for name, pattern in _PATTERNS.items() if pattern.match(relative))


def load_routers(modules: tuple[str, ...], *, only_public: bool = False) -> list[APIRouter]:
    """Import some route modules, and return their routers."""
    routers: list[APIRouter] = []
    for module in modules:
        if not module.startswith(_KIND_PREFIX):
            routers += (
                value
                for name, value in vars(import_module(f"{__name__}.{module}")).items()
                if isinstance(value, APIRouter) and (name == "public_router" or not only_public)
            )
        elif not only_public:
            routers.append(import_module(f"{__name__}.kinds").build_kind_router(module.removeprefix(_KIND_PREFIX)))
    return routers

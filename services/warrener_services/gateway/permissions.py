"""The table of the role that each route and page requires, and the rules that apply it to a caller.

Authorization has two layers, and a route needs no code of its own for either:

1. Before a route runs, `routes.dependencies.authorize` checks the caller's role against the route's row. A route
   without a row is never served.
2. That check stores a `RequestAccess` in a context variable. `GatewayContext.read` and `write` then limit each
   transaction to the caller's projects, so another project's object is not found, exactly like one that does not exist.
   A launcher's project is not among them. Only the routes that admit launchers find the launcher's own runs there.

Only a project or a run that is named in a request's body is unknown to the first layer. The functions that validate
submissions and bulk commands pass those to `RequestAccess.check`.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from warrener.api.kinds import KINDS, ObjectKind, Operation, Verb
from warrener.api.links import API_PREFIX
from warrener.core.errors import ForbiddenError, NotFoundError
from warrener.formats.validation_messages import format_name
from warrener.model.users import USER_HEADER, Role
from warrener_services.control_plane.db.queries.base import OwnRuns
from warrener_services.gateway.callers import BUILT_IN_ADMIN, ApiCaller


class RoleScope(Enum):
    """Where a caller must have the role that a route requires."""

    PUBLIC = auto()  # The route needs no login. It verifies its own signature or token, if any.
    INSTALLATION = auto()
    PROJECT = auto()  # In the project that the request selects, or else in the caller's default project.
    OBJECT = auto()  # In the project of the run or alert that the request names.
    BODY = auto()  # In the project of each run in the request's body.
    SECTIONS = auto()  # In any project. Each section of the file in the body also needs the permission of its kind.
    LIST = auto()  # In the project that the request selects, or else in any project.
    SHARED = auto()  # In any project. The route shows resources that projects share.


class Permission(NamedTuple):
    """The lowest role that may use a route, and where the caller must have it. `None` admits users without a role."""

    role: Role | None
    scope: RoleScope


PUBLIC = Permission(None, RoleScope.PUBLIC)
ANY_USER = Permission(None, RoleScope.INSTALLATION)
ADMIN = Permission(Role.ADMIN, RoleScope.INSTALLATION)
LAUNCH_PROJECT = Permission(Role.LAUNCHER, RoleScope.PROJECT)
LAUNCH_OBJECT = Permission(Role.LAUNCHER, RoleScope.OBJECT)
LAUNCH_LIST = Permission(Role.LAUNCHER, RoleScope.LIST)
VIEW_PROJECT = Permission(Role.VIEWER, RoleScope.PROJECT)
USE_PROJECT = Permission(Role.SUBMITTER, RoleScope.PROJECT)
MAINTAIN_PROJECT = Permission(Role.MAINTAINER, RoleScope.PROJECT)
VIEW_OBJECT = Permission(Role.VIEWER, RoleScope.OBJECT)
CHANGE_RUN = Permission(Role.SUBMITTER, RoleScope.OBJECT)
SUBMIT = Permission(Role.SUBMITTER, RoleScope.BODY)
VIEW_LIST = Permission(Role.VIEWER, RoleScope.LIST)
SUBMIT_LIST = Permission(Role.SUBMITTER, RoleScope.LIST)
MAINTAIN_LIST = Permission(Role.MAINTAINER, RoleScope.LIST)
VIEW_SHARED = Permission(Role.VIEWER, RoleScope.SHARED)
_CALL_PERMISSIONS = (SUBMIT, VIEW_PROJECT, USE_PROJECT, LAUNCH_PROJECT, VIEW_OBJECT, LAUNCH_OBJECT, CHANGE_RUN)
"""What the token of a call on a worker allows. It must not become a session or a token of the run's owner."""


def format_kind_route(kind: ObjectKind, verb: Verb) -> str:
    """Return the key of a kind's verb in `ROUTE_PERMISSIONS`."""
    method, segments = kind.get_route(verb)
    return f"{method} {API_PREFIX}/{'/'.join(segments)}"


_KIND_SCOPES = {
    "installation": RoleScope.SHARED,
    "project": RoleScope.PROJECT,
    "projects": RoleScope.LIST,
    "object": RoleScope.OBJECT,
}


def _get_kind_permission(kind: ObjectKind, operation: Operation) -> Permission:
    if operation.role in (None, Role.ADMIN):
        return Permission(operation.role, RoleScope.INSTALLATION)
    return Permission(operation.role, _KIND_SCOPES[operation.scope or kind.scope])


ROUTE_PERMISSIONS: dict[str, Permission] = {
    # The kinds of objects with common verbs
    **{
        format_kind_route(kind, verb): _get_kind_permission(kind, operation)
        for kind in KINDS.values()
        for verb, operation in kind.operations.items()
    },
    "POST /api/v1/apply": Permission(Role.MAINTAINER, RoleScope.SECTIONS),
    # Runs
    "POST /api/v1/runs": SUBMIT,
    "POST /api/v1/dry-runs": SUBMIT,
    "POST /api/v1/runs/cancel": SUBMIT,
    "POST /api/v1/runs/rerun": SUBMIT,
    "GET /api/v1/runs": VIEW_LIST,
    "GET /api/v1/tasks": VIEW_LIST,
    "GET /api/v1/stats": VIEW_LIST,
    "GET /api/v1/overview": VIEW_LIST,
    "POST /api/v1/cleanups": MAINTAIN_PROJECT,
    "GET /api/v1/usage": MAINTAIN_LIST,
    "POST /api/v1/runs/{run}/delete": ADMIN,
    "POST /api/v1/runs/results": VIEW_OBJECT,
    "GET /api/v1/deleted-runs/{run}": VIEW_OBJECT,
    "GET /api/v1/runs/{run}": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/params": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/outputs": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/dependencies": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/explanation": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/graph": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/timeline": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/resources": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/files/{path}": LAUNCH_OBJECT,
    "GET /api/v1/runs/{run}/archive": LAUNCH_OBJECT,
    "GET /api/v1/runs/{run}/file-pages": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/file-origin": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/task-inputs": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/directory": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/tasks": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/tasks/{name}": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/tasks/{name}/dependencies": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/tasks/{name}/output": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/tasks/{name}/explanation": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/tasks/{name}/logs/full": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/tasks/{name}/logs": VIEW_OBJECT,
    "GET /api/v1/runs/{run}/tasks/{name}/logs/text": VIEW_OBJECT,
    "POST /api/v1/runs/{run}/cancel": CHANGE_RUN,
    "POST /api/v1/runs/{run}/rerun": CHANGE_RUN,
    "POST /api/v1/runs/{run}/check-inputs": CHANGE_RUN,
    "POST /api/v1/runs/{run}/skip": CHANGE_RUN,
    "POST /api/v1/runs/{run}/throttle": CHANGE_RUN,
    "POST /api/v1/runs/{run}/approve": CHANGE_RUN,
    "POST /api/v1/runs/{run}/change": CHANGE_RUN,
    "POST /api/v1/runs/{run}/drive": CHANGE_RUN,
    # Workflows, schedules and code
    "GET /api/v1/workflows": VIEW_PROJECT,
    "GET /api/v1/workflows/{name}": VIEW_PROJECT,
    "GET /api/v1/workflows/{name}/state": VIEW_PROJECT,
    "DELETE /api/v1/workflows/{name}/state": MAINTAIN_PROJECT,
    "GET /api/v1/deployments": VIEW_PROJECT,
    "GET /api/v1/deployments/{workflow}": VIEW_PROJECT,
    "GET /api/v1/deployments/{workflow}/occurrences": VIEW_PROJECT,
    "POST /api/v1/workflows/{name}/runs": USE_PROJECT,
    "POST /api/v1/deployments/{workflow}/trigger": USE_PROJECT,
    "POST /api/v1/deployments": MAINTAIN_PROJECT,
    "DELETE /api/v1/deployments/{workflow}": MAINTAIN_PROJECT,
    "POST /api/v1/deployments/{workflow}/backfills": MAINTAIN_PROJECT,
    "GET /api/v1/uploads/directory": USE_PROJECT,
    "POST /api/v1/uploads/state-key": USE_PROJECT,
    "POST /api/v1/uploads/missing": LAUNCH_PROJECT,
    "POST /api/v1/uploads/chunks": LAUNCH_PROJECT,
    "PUT /api/v1/uploads/contents/{content}": LAUNCH_PROJECT,
    "PUT /api/v1/uploads/manifests/{digest}": USE_PROJECT,
    "GET /api/v1/uploads/manifests/{digest}": USE_PROJECT,
    "GET /api/v1/uploads/manifests/{digest}/chunks": PUBLIC,
    "GET /api/v1/uploads/manifests/{digest}/contents/{content}": PUBLIC,
    "PUT /api/v1/uploads/manifests/{digest}/contents/{content}": PUBLIC,
    "POST /api/v1/uploads/manifests/{digest}/missing": PUBLIC,
    "GET /api/v1/uploads/manifests/{digest}/run-values": PUBLIC,
    "PUT /api/v1/uploads/pieces/{name}": PUBLIC,
    # Applications
    "GET /api/v1/applications": LAUNCH_LIST,
    "GET /api/v1/applications/{name}": LAUNCH_PROJECT,
    "POST /api/v1/applications/{name}/runs": LAUNCH_PROJECT,
    "GET /api/v1/application-runs": LAUNCH_LIST,
    "GET /api/v1/application-runs/{run}": LAUNCH_OBJECT,
    "POST /api/v1/application-runs/{run}/cancel": LAUNCH_OBJECT,
    # Datasets, events and the cache
    "GET /api/v1/cache/entries": VIEW_PROJECT,
    "GET /api/v1/subscriptions/{name}/events": VIEW_PROJECT,
    "GET /api/v1/subscriptions/{name}/stream": VIEW_PROJECT,
    "POST /api/v1/announcements": USE_PROJECT,
    "POST /api/v1/signals": USE_PROJECT,
    "POST /api/v1/sources/{source}/events": USE_PROJECT,
    "POST /api/v1/sources/{source}/batches": USE_PROJECT,
    "POST /api/v1/cache/invalidations": MAINTAIN_PROJECT,
    "POST /api/v1/hooks/{source}": PUBLIC,
    "POST /api/v1/callbacks/{token}": PUBLIC,
    # The installation
    "GET /api/v1/host-failures": VIEW_SHARED,
    "POST /api/v1/workers/{name}/restart": MAINTAIN_LIST,
    "GET /health": PUBLIC,
    "GET /api/v1/openapi.json": ANY_USER,
    "GET /api/v1/schema": ANY_USER,
    "GET /metrics": ADMIN,
    "GET /api/v1/dead-letters/reasons": ADMIN,
    # Users
    "GET /api/v1/me": ANY_USER,
    "PUT /api/v1/me/default-project": ANY_USER,
    "DELETE /api/v1/me/projects/{name}": ANY_USER,
    "GET /api/v1/projects/{project}/members": VIEW_PROJECT,
    "PUT /api/v1/projects/{project}/members/{kind}/{name}": MAINTAIN_PROJECT,
    "DELETE /api/v1/projects/{project}/members/{kind}/{name}": MAINTAIN_PROJECT,
    "GET /api/v1/login": PUBLIC,
    "POST /api/v1/login": PUBLIC,
    "POST /api/v1/login-codes": ANY_USER,
    # Pages
    "GET /login": PUBLIC,
    "POST /login": PUBLIC,
    "GET /login/oidc": PUBLIC,
    "GET /login/oidc/callback": PUBLIC,
    "POST /logout": ANY_USER,
    "GET /static/{version}/{name}": ANY_USER,
    "GET /live": ANY_USER,
    "GET /": LAUNCH_LIST,
    "GET /applications": LAUNCH_LIST,
    "GET /applications/{name}": LAUNCH_PROJECT,
    "GET /application-runs/{run}": LAUNCH_OBJECT,
    "GET /runs": VIEW_LIST,
    "GET /runs/cancel": SUBMIT_LIST,
    "GET /runs/rerun": SUBMIT_LIST,
    "GET /runs/{run}": VIEW_OBJECT,
    "GET /runs/{run}/file": LAUNCH_OBJECT,
    "GET /runs/{run}/content": LAUNCH_OBJECT,
    "GET /reports/{run}/{scope}/{code}/{path}": PUBLIC,
    "GET /runs/{run}/tasks/{name}": VIEW_OBJECT,
    "GET /alerts/{alert}": VIEW_OBJECT,
    "GET /workflows": VIEW_LIST,
    "GET /workflows/{name}": VIEW_PROJECT,
    "GET /datasets": VIEW_PROJECT,
    "GET /datasets/{path}": VIEW_PROJECT,
    "GET /workflows/{name}/start": USE_PROJECT,
    "GET /workers": VIEW_SHARED,
    "GET /workers/{name}": VIEW_SHARED,
    "GET /queues": VIEW_SHARED,
    "GET /queues/{name}": VIEW_SHARED,
    "GET /limits/{name}": VIEW_SHARED,
    "GET /alerts": VIEW_SHARED,
    "GET /projects": ANY_USER,
    "GET /tokens": ANY_USER,
    "GET /members": VIEW_PROJECT,
    "GET /secrets": VIEW_PROJECT,
    "GET /audit": MAINTAIN_LIST,
    "GET /dead-letters": ADMIN,
    "GET /dead-letters/{dead_letter_id}": ADMIN,
}
"""The permission of each route, by method and path. The routes of plug-ins declare theirs with `requires`."""


@dataclass(frozen=True, slots=True)
class RequestAccess:
    """What one request may see and do.

    Attributes:
        caller: The authenticated client.
        permission: The permission that the request's route requires.
        selected_project: The project that the request's path, query or header names, if any.
    """

    caller: ApiCaller
    permission: Permission
    selected_project: str | None = None

    @property
    def project(self) -> str:
        """The project of a route that works on one project."""
        return self.selected_project or self.caller.project

    @property
    def is_for_one_project(self) -> bool:
        """Whether the request concerns only `project`."""
        scope = self.permission.scope
        return scope is RoleScope.PROJECT or (scope is RoleScope.LIST and self.selected_project is not None)

    @property
    def visible_projects(self) -> frozenset[str] | None:
        """The projects to which the request's transactions are limited, or `None` if they are not."""
        if not self.caller.is_admin:
            projects = frozenset(name for name in self.caller.roles if not self.caller.is_launcher(name))
            return projects & {self.project} if self.is_for_one_project else projects
        # Alerts about the installation have an empty project.
        return frozenset({self.project, ""}) if self.selected_project and self.is_for_one_project else None

    @property
    def visible_own_runs(self) -> OwnRuns | None:
        """The runs that the request may find outside of `visible_projects`, because its caller has launched them."""
        projects = frozenset(filter(self.caller.is_launcher, self.caller.roles))
        if not projects or self.permission.role is not Role.LAUNCHER:
            return None
        return OwnRuns(self.caller.user, projects & {self.project} if self.is_for_one_project else projects)

    def check_route(self) -> None:
        """Check as much as is known without reading the request's body or the database.

        Raises:
            NotFoundError: If the caller is not a member of the request's project.
            ForbiddenError: If the caller's role is too low.
        """
        (role, scope) = self.permission
        caller = self.caller
        if caller.portal is not None and role is not Role.LAUNCHER:
            raise ForbiddenError(f"a portal's user can only use applications; omit the header {USER_HEADER}")
        if caller.calling_run is not None and self.permission not in _CALL_PERMISSIONS:
            raise ForbiddenError("a task can only start, read and cancel runs; give its worker a WARRENER_TOKEN")
        if role is None or caller.is_admin:
            return
        if scope is RoleScope.INSTALLATION:
            hint = "a token that is limited to a project never has it" if caller.limited_to else "ask an administrator"
            raise ForbiddenError(f"this request needs the role admin; {hint}")
        if self.is_for_one_project:
            self.check(self.project)
        elif scope is not RoleScope.OBJECT and not any(held.includes(role) for held in caller.roles.values()):
            raise ForbiddenError(
                f"this request needs the role {role}, which {caller.user} has in no project; {_ROLE_HINT}"
            )

    def check(self, project: str, owner: str | None = None) -> None:
        """Check the caller's role in a project. To change the run of another `owner`, it must be at least maintainer.

        Raises:
            NotFoundError: If the caller is not a member of the project.
            ForbiddenError: If the caller's role is too low.
        """
        caller = self.caller
        needed = self.permission.role or Role.VIEWER
        subject = "this request"
        if (held := caller.get_role(project)) is None:
            choices = ", ".join(sorted(caller.roles))
            hint = f"select one of your projects ({choices}) with --project" if choices else _ROLE_HINT
            if choices and not caller.limited_to and project == (caller.default_project or ""):
                hint += ", or make one your default with `warrener auth use PROJECT`"
            if not project:
                raise NotFoundError(f"the request names no project, and you have no default project; {hint}")
            raise NotFoundError(
                f"the project '{format_name(project)}' does not exist, or you have no access to it; {hint}"
            )
        if needed in (Role.LAUNCHER, Role.SUBMITTER) and owner is not None and not caller.owns(owner):
            needed = Role.MAINTAINER
            subject = f"changing a run of {owner}"
        if not held.includes(needed):
            raise ForbiddenError(
                f"{subject} needs the role {needed} in the project {project}, where {caller.user} is a {held}; "
                f"{_ROLE_HINT}"
            )


_ROLE_HINT = "a maintainer of the project can assign roles"
UNRESTRICTED = RequestAccess(BUILT_IN_ADMIN, PUBLIC)
"""The access of the gateway's background tasks, and of public routes, which verify their own credentials."""
current_access: ContextVar[RequestAccess] = ContextVar("current_access", default=UNRESTRICTED)
"""The access of the request that is being handled."""


def is_allowed(caller: ApiCaller, route: str, project: str | None = None, owner: str | None = None) -> bool:
    """Return whether a caller may use a route, such as `POST /api/v1/runs/{run}/cancel`. Pages hide the others.

    Args:
        caller: The client.
        route: A key of `ROUTE_PERMISSIONS`.
        project: The project of the request or of its object.
        owner: The owner of the run that the request would change.
    """
    access = RequestAccess(caller, ROUTE_PERMISSIONS[route], project)
    try:
        access.check_route()
        if access.permission.scope is RoleScope.OBJECT or (project and access.permission.scope is RoleScope.BODY):
            access.check(access.project if project is None else project, owner)
    except (ForbiddenError, NotFoundError):
        return False
    return True

"""Users, their API tokens and projects, and the audit log. `projects.py` applies the definitions of users."""

from __future__ import annotations

import asyncio
import json

from warrener.api.admin import ObjectChange
from warrener.api.audit import AuditEventQuery, AuditEventView
from warrener.api.base import MAX_PAGE_SIZE, NamePageQuery
from warrener.api.users import (
    CreateTokenRequest,
    NewTokenView,
    ProjectView,
    TokenQuery,
    TokenView,
    UpdateUserRequest,
    UserView,
)
from warrener.core.errors import ConflictError, ForbiddenError, InvalidRequestError, NotFoundError
from warrener.formats.durations import parse_duration
from warrener.model.users import MAX_TOKENS_PER_USER, Role
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.audit import AuditEventFilter
from warrener_services.control_plane.db.rows.users import ApiTokenRow, UserRow
from warrener_services.control_plane.db.user_changes import change_user
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.kinds.base import KindRequest, handles
from warrener_services.gateway.middleware.users import CACHE_LIFETIME, confirm_caller


async def wait_for_cached_callers() -> None:
    """Wait until no gateway has a user's earlier default project in its cache, and could send a run there."""
    await asyncio.sleep(CACHE_LIFETIME.total_seconds())


@handles("list", "user")
async def list_users(request: KindRequest, query: NamePageQuery) -> list[UserView]:
    """List up to 1,000 users and service accounts by name, starting after the name `after`."""
    rows = await request.gateway.read(lambda tx: tx.users.list_page(query.after, MAX_PAGE_SIZE))
    return [UserView.from_row(row) for row in rows]


@handles("update", "user")
async def update_user(request: KindRequest, body: UpdateUserRequest) -> UserView:
    """Change a user. Users are disabled instead of deleted, so that nobody inherits a name and its runs."""
    caller = request.caller
    gateway = request.gateway

    def write(tx: Transaction) -> UserView:
        confirm_caller(tx, caller, gateway.clock.now())
        return _update_user(tx, request.name, body)

    view = await gateway.write(write)
    if body.default_project is not None:
        await wait_for_cached_callers()
    return view


def _update_user(tx: Transaction, name: str, request: UpdateUserRequest) -> UserView:
    if request.default_project is not None:
        check_project(tx, request.default_project)
    get_user(tx, name)
    if request.oidc_issuer and request.oidc_subject:
        other = tx.users.find_by_oidc_identity(request.oidc_issuer, request.oidc_subject)
        if other is None:
            tx.users.update(name, oidc_groups="[]")
        elif other.name != name:
            raise ConflictError(f"this OIDC identity already belongs to the user {other.name}")
    change_user(tx, name, **request.model_dump(exclude_none=True))
    return UserView.from_row(get_user(tx, name))


@handles("list", "token")
async def list_tokens(request: KindRequest, query: TokenQuery) -> list[TokenView]:
    """List the caller's tokens or, for an administrator, those of `user`. A limited token sees only itself."""
    caller = request.caller
    gateway = request.gateway
    user = query.user
    _check_token_user(caller, user)
    rows = await gateway.read(lambda tx: tx.tokens.list_for_user(get_user(tx, user).name if user else caller.user))
    return [TokenView.from_row(row, project=row.limited_to) for row in rows if _can_manage(caller, row)]


@handles("create", "token")
async def create_token(request: KindRequest, body: CreateTokenRequest) -> NewTokenView:
    """Create a token. Only this response contains its secret. A token that is limited to a project cannot do this."""
    caller = request.caller
    gateway = request.gateway
    if caller.limited_to is not None:
        raise ForbiddenError("a token that is limited to a project cannot create tokens; use one that is not limited")
    _check_token_user(caller, body.user)
    if caller.is_built_in and body.user is None:
        raise InvalidRequestError("the built-in administrator cannot have API tokens; name a user with --user")
    now = gateway.clock.now()
    project = body.project
    lifetime = parse_duration(body.lifetime)

    def write(tx: Transaction) -> NewTokenView:
        confirm_caller(tx, caller, gateway.clock.now())
        user = get_user(tx, body.user or caller.user)
        if user.is_disabled:
            raise ConflictError(f"{user.name} is disabled; run `warrener admin users update {user.name} --enable`")
        if project is not None:
            check_project(tx, project, is_visible=caller.has_role(project, Role.LAUNCHER))
        if sum(row.expires_at > now for row in tx.tokens.list_for_user(user.name)) >= MAX_TOKENS_PER_USER:
            raise ConflictError(f"{user.name} has too many tokens (limit: {MAX_TOKENS_PER_USER}); revoke some first")
        secret, row = tx.tokens.create(
            user.name, body.name, now=now, lifetime=lifetime, limited_to=project, key=body.key or ""
        )
        return NewTokenView.from_row(row, project=project, token=secret)

    return await gateway.write(write)


@handles("delete", "token")
async def revoke_token(request: KindRequest) -> ObjectChange:
    """Revoke a token by its ID. Within five seconds, every gateway ends its open responses and its sessions."""
    caller = request.caller

    def write(tx: Transaction) -> None:
        row = tx.tokens.get(request.name)
        if row is None or not _can_manage(caller, row):
            raise NotFoundError("there is no token with this ID; `warrener auth tokens list` shows the IDs")
        tx.tokens.delete(row.id)

    await request.gateway.write(write)
    return request.describe_deletion()


def _check_token_user(caller: ApiCaller, user: str | None) -> None:
    if user not in (None, caller.user) and not caller.is_admin:
        raise ForbiddenError("managing the tokens of another user needs the role admin; ask an administrator")


def _can_manage(caller: ApiCaller, token: ApiTokenRow) -> bool:
    return token.id == caller.token_id if caller.limited_to else caller.is_admin or token.user == caller.user


@handles("list", "project")
async def list_projects(request: KindRequest) -> list[ProjectView]:
    """List the projects in which the caller has a role."""
    caller = request.caller
    gateway = request.gateway
    rows = await gateway.read(lambda tx: tx.projects.list_all())
    return [ProjectView.from_row(row, role=role) for row in rows if (role := caller.get_role(row.name))]


def get_user(tx: Transaction, name: str) -> UserRow:
    """Return a user, or raise `NotFoundError`."""
    if (user := tx.users.get(name)) is None:
        raise NotFoundError(
            f"there is no user {name!r}; they must first log in with single sign-on, "
            f"or an administrator must add them with `warrener admin set user/{name}`"
        )
    return user


def check_project(tx: Transaction, project: str, *, is_visible: bool = True) -> None:
    """Raise the same `NotFoundError` for a project that does not exist as for one that is not visible."""
    if not is_visible or tx.projects.get(project) is None:
        raise NotFoundError(
            f"the project '{project}' does not exist, or you have no access to it; see `warrener admin projects`"
        )


@handles("list", "audit-event")
async def list_audit_events(request: KindRequest, query: AuditEventQuery) -> list[AuditEventView]:
    """List the requests that changed something or tried to, newest first.

    A maintainer gets the events of the projects that they maintain. An administrator gets all events. A request that
    another gateway has handled can take a second to appear.
    """
    caller = request.caller
    gateway = request.gateway
    # An administrator's setting `project` must not hide the events of the installation.
    selected = query.project or (None if caller.is_admin else caller.selected_project)
    candidates = [selected] if selected else None if caller.is_admin else [*caller.roles]
    projects = candidates and [project for project in candidates if caller.has_role(project, Role.MAINTAINER)]
    filters = AuditEventFilter(projects, **query.model_dump(exclude={"project"}))
    await gateway.audit.flush()
    rows = await gateway.read(lambda tx: tx.audit.find(filters))
    return [AuditEventView.from_row(row, detail=json.loads(row.detail)) for row in rows]

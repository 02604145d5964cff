"""Routes for users, API tokens, projects and their members."""

from __future__ import annotations

import asyncio
from typing import Annotated

from fastapi import Path

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.users import (
    MAX_MEMBERS,
    CreateTokenRequest,
    IdentityView,
    NewTokenView,
    ProjectMemberView,
    ProjectView,
    SetDefaultProjectRequest,
    SetMemberRequest,
    SingleLineText,
    TokenView,
    UpdateUserRequest,
    UserName,
    UserView,
)
from warrener.core.durations import parse_duration
from warrener.core.errors import ConflictError, ForbiddenError, InvalidRequestError, NotFoundError
from warrener.core.users import MAX_TOKENS_PER_USER, MemberKind, Role
from warrener.db.base import Transaction
from warrener.db.rows.users import ApiTokenRow, ProjectMemberRow, UserRow
from warrener.db.user_changes import change_user
from warrener.messages.base import ProjectText
from warrener_services.gateway.audit import add_audit_project
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.middleware.users import CACHE_LIFETIME, confirm_caller
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, create_router

router = create_router(tags=["users and projects"])

_MemberNameParam = Annotated[SingleLineText, Path(min_length=1, description="The name of the user or the OIDC group.")]


@router.get("/me", summary="Identify the caller")
async def get_identity(caller: CallerDep, gateway: GatewayDep) -> IdentityView:
    """Return the caller's name, roles and default project."""
    token = await gateway.read(lambda tx: tx.tokens.get(caller.token_id) if caller.token_id else None)
    return IdentityView.from_row(caller, token_expires_at=token and token.expires_at)


@router.put("/me/default-project", summary="Choose the caller's default project")
async def set_default_project(request: SetDefaultProjectRequest, caller: CallerDep, gateway: GatewayDep) -> UserView:
    """Choose the project of the caller's requests that name none. The response is sent once all gateways use it."""
    _check_own_account(caller)

    def write(tx: Transaction) -> UserView:
        confirm_caller(tx, caller, gateway.clock.now())
        _check_project(tx, request.project, is_visible=caller.has_role(request.project, Role.LAUNCHER))
        tx.users.update(caller.user, default_project=request.project)
        return UserView.from_row(_get_user(tx, caller.user))

    view = await gateway.write(write)
    await _wait_for_cached_callers()
    return view


@router.delete("/me/projects/{name}", summary="Leave a project")
async def leave_project(name: ProjectText, caller: CallerDep, gateway: GatewayDep) -> UserView:
    """End the caller's membership of a project, which also stops being their default project.

    Their runs continue, but their deployments start no new ones. A role that comes from a group cannot be given up.
    The response is sent once all gateways know of the change.
    """
    _check_own_account(caller)
    add_audit_project(name)

    def write(tx: Transaction) -> UserView:
        user = _get_user(tx, caller.user)
        was_member = tx.projects.delete_member(name, MemberKind.USER, user.name)
        if name in tx.projects.get_roles(user, gateway.clock.now()):
            raise ConflictError(
                f"one of your groups is a member of {name}, so you cannot leave it; "
                "ask a maintainer to remove the group, or leave the group at your identity provider"
            )
        if not was_member:
            raise NotFoundError(f"you are not a member of {name}; `warrener auth whoami` lists your projects")
        if user.default_project == name:
            tx.users.update(user.name, default_project=None)
        return UserView.from_row(_get_user(tx, user.name))

    view = await gateway.write(write)
    await _wait_for_cached_callers()
    return view


def _check_own_account(caller: ApiCaller) -> None:
    if caller.is_built_in:
        raise InvalidRequestError("the built-in administrator has no projects of its own; set WARRENER_PROJECT instead")
    if caller.limited_to is not None:
        raise ForbiddenError("a token that is limited to a project cannot change its user; use one that is not limited")


async def _wait_for_cached_callers() -> None:
    """Wait until no gateway has a user's earlier default project in its cache, and could send a run there."""
    await asyncio.sleep(CACHE_LIFETIME.total_seconds())


@router.get("/users", summary="List users")
async def list_users(gateway: GatewayDep, after: SingleLineText = "") -> list[UserView]:
    """List up to 1,000 users and service accounts by name, starting after the name `after`."""
    return [*map(UserView.from_row, await gateway.read(lambda tx: tx.users.list_page(after, MAX_PAGE_SIZE)))]


@router.patch("/users/{name}", summary="Change or disable a user")
async def update_user(name: UserName, request: UpdateUserRequest, caller: CallerDep, gateway: GatewayDep) -> UserView:
    """Change a user. Users are disabled instead of deleted, so that nobody inherits a name and its runs."""

    def write(tx: Transaction) -> UserView:
        confirm_caller(tx, caller, gateway.clock.now())
        return _update_user(tx, name, request)

    view = await gateway.write(write)
    if request.default_project is not None:
        await _wait_for_cached_callers()
    return view


def _update_user(tx: Transaction, name: str, request: UpdateUserRequest) -> UserView:
    if request.default_project is not None:
        _check_project(tx, request.default_project)
    _get_user(tx, name)
    if request.oidc_issuer and request.oidc_subject:
        other = tx.users.find_by_oidc_identity(request.oidc_issuer, request.oidc_subject)
        if other is None:
            tx.users.update(name, oidc_groups="[]")
        elif other.name != name:
            raise ConflictError(f"this OIDC identity already belongs to the user {other.name}")
    change_user(tx, name, **request.model_dump(exclude_none=True))
    return UserView.from_row(_get_user(tx, name))


@router.get("/tokens", summary="List API tokens")
async def list_tokens(caller: CallerDep, gateway: GatewayDep, user: UserName | None = None) -> list[TokenView]:
    """List the caller's tokens or, for an administrator, those of `user`. A limited token sees only itself."""
    _check_token_user(caller, user)
    rows = await gateway.read(lambda tx: tx.tokens.list_for_user(_get_user(tx, user).name if user else caller.user))
    return [TokenView.from_row(row, project=row.limited_to) for row in rows if _can_manage(caller, row)]


@router.post("/tokens", status_code=201, summary="Create an API token")
async def create_token(request: CreateTokenRequest, caller: CallerDep, gateway: GatewayDep) -> NewTokenView:
    """Create a token. Only this response contains its secret. A token that is limited to a project cannot do this."""
    if caller.limited_to is not None:
        raise ForbiddenError("a token that is limited to a project cannot create tokens; use one that is not limited")
    _check_token_user(caller, request.user)
    if caller.is_built_in and request.user is None:
        raise InvalidRequestError("the built-in administrator cannot have API tokens; name a user with --user")
    now = gateway.clock.now()
    project = request.project
    lifetime = parse_duration(request.lifetime)

    def write(tx: Transaction) -> NewTokenView:
        confirm_caller(tx, caller, gateway.clock.now())
        user = _get_user(tx, request.user or caller.user)
        if user.is_disabled:
            raise ConflictError(f"{user.name} is disabled; run `warrener admin users update {user.name} --enable`")
        if project is not None:
            _check_project(tx, project, is_visible=caller.has_role(project, Role.LAUNCHER))
        if sum(row.expires_at > now for row in tx.tokens.list_for_user(user.name)) >= MAX_TOKENS_PER_USER:
            raise ConflictError(f"{user.name} has too many tokens (limit: {MAX_TOKENS_PER_USER}); revoke some first")
        secret, row = tx.tokens.create(user.name, request.name, now=now, lifetime=lifetime, limited_to=project)
        return NewTokenView.from_row(row, project=project, token=secret)

    return await gateway.write(write)


@router.delete("/tokens/{token_id}", summary="Revoke an API token")
async def revoke_token(token_id: SingleLineText, caller: CallerDep, gateway: GatewayDep) -> TokenView:
    """Revoke a token. Within five seconds, every gateway ends its open responses and the sessions started with it."""

    def write(tx: Transaction) -> TokenView:
        if (row := tx.tokens.get(token_id)) is None or not _can_manage(caller, row):
            raise NotFoundError("there is no token with this ID; `warrener auth tokens list` shows the IDs")
        tx.tokens.delete(row.id)
        return TokenView.from_row(row, project=row.limited_to)

    return await gateway.write(write)


def _check_token_user(caller: ApiCaller, user: str | None) -> None:
    if user not in (None, caller.user) and not caller.is_admin:
        raise ForbiddenError("managing the tokens of another user needs the role admin; ask an administrator")


def _can_manage(caller: ApiCaller, token: ApiTokenRow) -> bool:
    return token.id == caller.token_id if caller.limited_to else caller.is_admin or token.user == caller.user


@router.get("/projects", summary="List projects")
async def list_projects(caller: CallerDep, gateway: GatewayDep) -> list[ProjectView]:
    """List the projects in which the caller has a role."""
    rows = await gateway.read(lambda tx: tx.projects.list_all())
    return [ProjectView.from_row(row, role=role) for row in rows if (role := caller.get_role(row.name))]


@router.get("/projects/{project}/members", summary="List a project's members", name="list_project_members")
async def list_members(project: ProjectText, gateway: GatewayDep) -> list[ProjectMemberView]:
    """List the groups and the users that have a role in a project."""
    return [*map(ProjectMemberView.from_row, await gateway.read(lambda tx: _list_members(tx, project)))]


@router.put("/projects/{project}/members/{kind}/{name:path}", summary="Add a member, or change a member's role")
async def set_project_member(
    project: ProjectText,
    kind: MemberKind,
    name: _MemberNameParam,
    request: SetMemberRequest,
    *,
    caller: CallerDep,
    gateway: GatewayDep,
) -> ProjectMemberView:
    """Give a user or an OIDC group a role in a project. A user who has several roles there gets the highest.

    If an administrator adds a user who has no default project, this project becomes their default.
    """
    row = ProjectMemberRow(project, kind, name, request.role)

    def write(tx: Transaction) -> None:
        confirm_caller(tx, caller, gateway.clock.now())
        if sum((other.kind, other.name) != (kind, name) for other in _list_members(tx, project)) >= MAX_MEMBERS:
            raise ConflictError(f"{project} has too many members (limit: {MAX_MEMBERS:,}); use groups instead")
        if kind is MemberKind.USER:
            user = _get_user(tx, name)  # Otherwise, whoever first logs in with this name would get the role.
            if caller.is_admin and user.default_project is None and not user.is_admin:
                tx.users.update(name, default_project=project)
        tx.projects.set_member(row)

    await gateway.write(write)
    return ProjectMemberView.from_row(row)


@router.delete("/projects/{project}/members/{kind}/{name:path}", summary="Remove a member")
async def remove_project_member(
    project: ProjectText, kind: MemberKind, name: _MemberNameParam, caller: CallerDep, gateway: GatewayDep
) -> ProjectMemberView:
    """Remove a user or a group from a project. Their runs continue, but their deployments start no new ones."""

    def write(tx: Transaction) -> ProjectMemberView:
        confirm_caller(tx, caller, gateway.clock.now())
        for row in _list_members(tx, project):
            if (row.kind, row.name) == (kind, name):
                tx.projects.delete_member(project, kind, name)
                return ProjectMemberView.from_row(row)
        raise NotFoundError(f"the {kind} {name!r} is not a member; see `warrener admin projects members {project}`")

    return await gateway.write(write)


def _get_user(tx: Transaction, name: str) -> UserRow:
    if (user := tx.users.get(name)) is None:
        raise NotFoundError(
            f"there is no user {name!r}; they must first log in with single sign-on, "
            f"or an administrator must add them with `warrener admin set user/{name}`"
        )
    return user


def _check_project(tx: Transaction, project: str, *, is_visible: bool = True) -> None:
    if not is_visible or tx.projects.get(project) is None:
        raise NotFoundError(
            f"the project '{project}' does not exist, or you have no access to it; see `warrener admin projects`"
        )


def _list_members(tx: Transaction, project: str) -> list[ProjectMemberRow]:
    _check_project(tx, project)
    return tx.projects.list_members(project)

"""Routes for the caller's own account, and for the members of a project."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated

from fastapi import Path

from warrener.api.users import (
    MAX_MEMBERS,
    IdentityView,
    ProjectMemberView,
    SetDefaultProjectRequest,
    SetMemberRequest,
    SingleLineText,
    UserView,
)
from warrener.core.errors import ConflictError, ForbiddenError, InvalidRequestError, NotFoundError
from warrener.messages.base import ProjectText
from warrener.model.users import MemberKind, Role
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.users import ProjectMemberRow
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.users import check_project, get_user, wait_for_cached_callers
from warrener_services.gateway.middleware.users import confirm_caller
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, create_router
from warrener_services.gateway.state.audit import add_audit_project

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
        check_project(tx, request.project, is_visible=caller.has_role(request.project, Role.LAUNCHER))
        tx.users.update(caller.user, default_project=request.project)
        return UserView.from_row(get_user(tx, caller.user))

    view = await gateway.write(write)
    await wait_for_cached_callers()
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
        user = get_user(tx, caller.user)
        with _keep_a_maintainer(gateway, tx, name):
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
        return UserView.from_row(get_user(tx, user.name))

    view = await gateway.write(write)
    await wait_for_cached_callers()
    return view


def _check_own_account(caller: ApiCaller) -> None:
    if caller.is_built_in:
        raise InvalidRequestError("the built-in administrator has no projects of its own; set WARRENER_PROJECT instead")
    if caller.limited_to is not None:
        raise ForbiddenError("a token that is limited to a project cannot change its user; use one that is not limited")


@router.get("/projects/{project}/members", summary="List a project's members", name="list_project_members")
async def list_members(project: ProjectText, gateway: GatewayDep) -> list[ProjectMemberView]:
    """List the groups and the users that have a role in a project."""

    def read(tx: Transaction) -> list[ProjectMemberView]:
        rows = _list_members(tx, project)
        return [ProjectMemberView.from_row(row, is_disabled=_is_disabled(tx, row)) for row in rows]

    return await gateway.read(read)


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
    name = _normalize_name(kind, name)
    row = ProjectMemberRow(project, kind, name, request.role)

    def write(tx: Transaction) -> None:
        confirm_caller(tx, caller, gateway.clock.now())
        tx.projects.lock_members()
        roles = {(other.kind, other.name): other.role for other in _list_members(tx, project)}
        held = roles.pop((kind, name), None)
        if request.only_new and held not in (None, request.role):
            raise ConflictError(f"name: {name} is already a member, as a {held}; change that role instead")
        if request.seen_role and held not in (request.seen_role, request.role):
            raise ConflictError(
                f"{name} has {f'become a {held}' if held else 'been removed'} meanwhile; nothing was changed"
            )
        if len(roles) >= MAX_MEMBERS:
            raise ConflictError(f"{project} has too many members (limit: {MAX_MEMBERS:,}); use groups instead")
        if kind is MemberKind.USER:
            user = get_user(tx, name)  # Otherwise, whoever first logs in with this name would get the role.
            if caller.is_admin and user.default_project is None and not user.is_admin:
                tx.users.update(name, default_project=project)
        with _keep_a_maintainer(gateway, tx, project):
            tx.projects.set_member(row)

    await gateway.write(write)
    return ProjectMemberView.from_row(row)


@router.delete("/projects/{project}/members/{kind}/{name:path}", summary="Remove a member")
async def remove_project_member(
    project: ProjectText, kind: MemberKind, name: _MemberNameParam, caller: CallerDep, gateway: GatewayDep
) -> ProjectMemberView:
    """Remove a user or a group from a project. Their runs continue, but their deployments start no new ones."""
    name = _normalize_name(kind, name)

    def write(tx: Transaction) -> ProjectMemberView:
        confirm_caller(tx, caller, gateway.clock.now())
        for row in _list_members(tx, project):
            if (row.kind, row.name) == (kind, name):
                with _keep_a_maintainer(gateway, tx, project):
                    tx.projects.delete_member(project, kind, name)
                return ProjectMemberView.from_row(row)
        raise NotFoundError(f"the {kind} {name!r} is not a member; see `warrener admin projects members {project}`")

    return await gateway.write(write)


@contextmanager
def _keep_a_maintainer(gateway: GatewayContext, tx: Transaction, project: str) -> Iterator[None]:
    """Raise `ConflictError`, which undoes the transaction, if a change leaves a project without its last maintainer."""
    tx.projects.lock_members()
    before = _list_maintainers(gateway, tx, project)
    yield
    if before and not _list_maintainers(gateway, tx, project):
        raise ConflictError(f"{before[0]} is the last maintainer of {project}; make somebody else a maintainer first")


def _list_maintainers(gateway: GatewayContext, tx: Transaction, project: str) -> list[str]:
    """Return those who can act as maintainers. Without single sign-on, nobody is in a group."""
    return [
        row.name
        for row in tx.projects.list_members(project)
        if row.role == Role.MAINTAINER
        and not _is_disabled(tx, row)
        and (row.kind == MemberKind.USER or gateway.has_single_sign_on)
    ]


def _is_disabled(tx: Transaction, member: ProjectMemberRow) -> bool:
    return member.kind == MemberKind.USER and get_user(tx, member.name).is_disabled


def _normalize_name(kind: MemberKind, name: str) -> str:
    """Return a name as it is stored. Only those of groups can have capitals and spaces."""
    return name.strip().lower() if kind == MemberKind.USER else name


def _list_members(tx: Transaction, project: str) -> list[ProjectMemberRow]:
    check_project(tx, project)
    return tx.projects.list_members(project)

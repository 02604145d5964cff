"""The client's methods for the caller's own account, and for the members of a project.

Each method raises `ForbiddenError` if the caller's role is too low, and `NotFoundError` for an unknown name or ID.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import quote

from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import build_path
from warrener.core.users import MemberKind

if TYPE_CHECKING:  # Most commands do not need these models, which take a while to build.
    from warrener.api.users import IdentityView, ProjectMemberView, UserView


class UserApi(ClientApiBase):
    """Methods for the caller's account and the members of projects."""

    async def get_identity(self) -> IdentityView:
        """Return the caller's name, roles and default project."""
        from warrener.api.users import IdentityView

        return await self._get(IdentityView, "/me")

    async def set_default_project(self, project: str) -> UserView:
        """Choose the project of the caller's requests that name none. Raise `NotFoundError` without a role in it."""
        from warrener.api.users import UserView

        return await self._put(UserView, "/me/default-project", {"project": project})

    async def leave_project(self, project: str) -> UserView:
        """End the caller's membership of a project. Raise `ConflictError` if one of their groups is a member."""
        from warrener.api.users import UserView

        return await self._delete(UserView, build_path("me", "projects", project))

    async def list_project_members(self, project: str) -> list[ProjectMemberView]:
        """List the groups and the users that have a role in a project."""
        from warrener.api.users import ProjectMemberView

        return await self._get(list[ProjectMemberView], build_path("projects", project, "members"))

    async def set_project_member(
        self, project: str, name: str, role: str, *, is_group: bool = False
    ) -> ProjectMemberView:
        """Make a user or an OIDC group a `viewer`, `submitter` or `maintainer` of a project."""
        from warrener.api.users import ProjectMemberView

        return await self._put(ProjectMemberView, _build_member_path(project, name, is_group=is_group), {"role": role})

    async def remove_project_member(self, project: str, name: str, *, is_group: bool = False) -> ProjectMemberView:
        """Remove a user or an OIDC group from a project. Raise `NotFoundError` if it is not a member."""
        from warrener.api.users import ProjectMemberView

        return await self._delete(ProjectMemberView, _build_member_path(project, name, is_group=is_group))


def _build_member_path(project: str, name: str, *, is_group: bool) -> str:
    members = build_path("projects", project, "members", MemberKind.GROUP if is_group else MemberKind.USER)
    return f"{members}/{quote(name, safe='', errors='replace')}"  # The name of a group may contain slashes.

"""The client's methods for users, API tokens, projects and their members.

Each method raises `ForbiddenError` if the caller's role is too low, and `NotFoundError` for an unknown name or ID.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import HttpRequest, build_path
from warrener.core.errors import InvalidRequestError
from warrener.core.users import DEFAULT_TOKEN_LIFETIME, MemberKind, is_api_token

if TYPE_CHECKING:  # Most commands do not need these models, which take a while to build.
    from warrener.api.users import IdentityView, NewTokenView, ProjectMemberView, ProjectView, TokenView, UserView


class UserApi(ClientApiBase):
    """Methods for users, API tokens and projects."""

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

    async def list_users(self, *, after: str = "") -> list[UserView]:
        """List up to 1,000 users by name, starting after the name `after`. Only administrators may do this."""
        from warrener.api.users import UserView

        return await self._get(list[UserView], "/users", after=after)

    async def update_user(self, /, name: str, **fields: Any) -> UserView:
        """Change a user. The `fields` are those of `UpdateUserRequest`, such as `is_disabled`."""
        from warrener.api.users import UserView

        return await self._send(UserView, HttpRequest("PATCH", build_path("users", name), body=fields))

    async def list_tokens(self, *, user: str | None = None) -> list[TokenView]:
        """List the caller's API tokens or, for an administrator, those of `user`."""
        from warrener.api.users import TokenView

        return await self._get(list[TokenView], "/tokens", user=user)

    async def create_token(
        self, name: str, *, lifetime: str = DEFAULT_TOKEN_LIFETIME, project: str | None = None, user: str | None = None
    ) -> NewTokenView:
        """Create an API token. Its secret is the result's `token`, and cannot be read again.

        Args:
            name: What the token is for.
            lifetime: How long it is valid, such as `12h`. The maximum is `366d`.
            project: The only project in which it works. By default, it has all permissions of its user.
            user: Its user, if an administrator creates it for somebody else.
        """
        from warrener.api.users import NewTokenView

        body = {"name": name, "lifetime": lifetime, "project": project, "user": user}
        return await self._post(NewTokenView, "/tokens", body, idempotent=False)

    async def revoke_token(self, token_id: str) -> TokenView:
        """Revoke an API token, given its ID. Raise `NotFoundError` if the caller has no such token."""
        from warrener.api.users import TokenView

        if is_api_token(token_id):  # Paths appear in logs.
            raise InvalidRequestError(
                "give the token's ID instead of its secret; `warrener auth tokens list` shows the IDs"
            )
        return await self._delete(TokenView, build_path("tokens", token_id))

    async def list_projects(self) -> list[ProjectView]:
        """List the projects in which the caller has a role."""
        from warrener.api.users import ProjectView

        return await self._get(list[ProjectView], "/projects")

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

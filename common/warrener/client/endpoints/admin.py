"""The client methods for logins, the caller's account, the members of a project, and the state of the installation.

Each method raises `ForbiddenError` if the caller's role is too low, and `NotFoundError` for an unknown name or ID.
"""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING
from urllib.parse import quote

from warrener.api.login import LoginOptionsView, LoginTokenView, LoginUrlView
from warrener.client import api_models as api
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import build_path
from warrener.model.users import MemberKind

if TYPE_CHECKING:
    from warrener.api.users import IdentityView, ProjectMemberView, UserView


class AdminApi(ClientApiBase):
    """The client methods that administer the installation."""

    async def get_health(self) -> api.admin.GatewayHealthView:
        """Return whether the gateway can reach the database and the broker.

        Raises:
            GatewayUnavailableError: If the gateway itself is unreachable.
        """
        return await self._connection.get_health()

    async def create_login_url(self, path: str = "/") -> LoginUrlView:
        """Create a link that logs one browser in to the web UI. It works once, within 24 hours.

        Args:
            path: The page to open after the login, without the base path, such as `/runs`.

        Raises:
            ConflictError: If the gateway does not serve the web UI, or does not know its address for browsers.
        """
        return await self._post(LoginUrlView, "/login-codes", {"path": path})

    async def get_login_options(self) -> LoginOptionsView:
        """Return the gateway's address for single sign-on, if it has one. This needs no token."""
        return await self._get(LoginOptionsView, "/login")

    async def create_login_token(self, code: str, verifier: str) -> LoginTokenView:
        """Complete a single sign-on, and return a new API token. This needs no token.

        Args:
            code: The one-time code that the browser has shown.
            verifier: The random text whose SHA-256 digest was the query parameter `challenge` of the login.

        Raises:
            ForbiddenError: If the code is used, has expired, or does not belong to the verifier.
        """
        return await self._post(LoginTokenView, "/login", {"code": code, "verifier": verifier}, idempotent=False)

    async def get_overview(self, *, since: datetime | None = None) -> api.overview.OverviewView:
        """Return the numbers of runs, the failures since a time (by default 24 hours ago), and the services' health."""
        return await self._get(api.overview.OverviewView, "/overview", since=since and since.isoformat())

    async def list_host_failures(
        self, *, since: datetime | None = None, rates: bool = False
    ) -> api.overview.HostFailureList:
        """List the attempts that have failed since a time (by default 24 hours ago), grouped by host.

        With `rates`, each host also has its `failure_rate` and the number of attempts that `succeeded`.
        """
        return await self._get(
            api.overview.HostFailureList, "/host-failures", since=since and since.isoformat(), rates=rates
        )

    async def list_dead_letter_reasons(self, *, limit: int = 100) -> list[api.alerts.DeadLetterReasonView]:
        """Count the dead letters for each of the `limit` most frequent reasons."""
        return await self._get(list[api.alerts.DeadLetterReasonView], "/dead-letters/reasons", limit=limit)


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

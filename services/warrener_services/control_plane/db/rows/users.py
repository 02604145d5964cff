"""Row types for users, their API tokens, projects and the members of projects."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import datetime, timedelta


@dataclass(frozen=True, slots=True)
class UserRow:
    """A person or a service account. Users are disabled instead of deleted, so nobody inherits a name and its runs.

    Attributes:
        name: The name, as validated by `is_user_name`. It is the owner of the user's runs.
        created_at: The time at which the user was added.
        is_admin: Whether the user administers the installation.
        is_service_account: Whether it may submit runs on behalf of its own users.
        can_impersonate: Whether the owners that a service account names are the users of this installation.
        is_disabled: Whether all tokens and sessions of the user are rejected.
        oidc_issuer: The OIDC provider with which the user logs in.
        oidc_subject: The provider's permanent ID for the user.
        oidc_groups: The user's groups at the last login, as a JSON array.
        groups_expire_at: The time from which the groups give no roles, until the user logs in again.
        default_project: The project of requests that name none. Only the user or an administrator changes it. It is
            never derived from memberships, because any maintainer can change those.
    """

    name: str
    created_at: datetime
    is_admin: bool = False
    is_service_account: bool = False
    can_impersonate: bool = False
    is_disabled: bool = False
    oidc_issuer: str | None = None
    oidc_subject: str | None = None
    oidc_groups: str = "[]"
    groups_expire_at: datetime | None = None
    default_project: str | None = None

    @property
    def groups(self) -> list[str]:
        """The names in `oidc_groups`."""
        return list(json.loads(self.oidc_groups))


@dataclass(frozen=True, slots=True)
class ApiTokenRow:
    """An API token. Revoking it deletes the row.

    Attributes:
        id: The public ID.
        digest: The result of `hash_token`. The token itself is not stored.
        user: The user whom it authenticates.
        name: A description of its purpose.
        limited_to: The only project in which it works, or `None` if it has all permissions of its user.
        created_at: The time at which it was created.
        expires_at: The time from which it is rejected.
    """

    id: str
    digest: str
    user: str
    name: str
    limited_to: str | None
    created_at: datetime
    expires_at: datetime

    def get_expiry_warning(self, now: datetime) -> str:
        """Return a warning during the token's last week, or the last quarter of a shorter life, or else nothing."""
        if self.expires_at - now > min(timedelta(days=7), (self.expires_at - self.created_at) / 4):
            return ""
        return f"the token {self.id} expires at {self.expires_at:%Y-%m-%d %H:%M} UTC"


@dataclass(frozen=True, slots=True)
class ProjectRow:
    """A project that an administrator has added. The project `default` exists without a row.

    Attributes:
        max_priority: The highest priority of submitters. Like the quotas, it is `None` if there is no limit.
        max_active_runs: The quota of unfinished runs.
        max_stored_bytes: The quota of stored files.
        stored_bytes: The size of all that it keeps, when that was last measured.
        has_auto_quota: Whether `max_stored_bytes` follows from its disk, and is `None` until that has been measured.
    """

    name: str
    description: str = ""
    max_priority: int | None = None
    max_active_runs: int | None = None
    max_stored_bytes: int | None = None
    stored_bytes: int = 0
    has_auto_quota: bool | None = None

    @property
    def has_storage_quota(self) -> bool:
        return self.max_stored_bytes is not None or bool(self.has_auto_quota)


@dataclass(frozen=True, slots=True)
class ProjectMemberRow:
    """The role of a user or a group in a project. `kind` is a `MemberKind`, and `role` is a `Role` below `admin`."""

    project: str
    kind: str
    name: str
    role: str

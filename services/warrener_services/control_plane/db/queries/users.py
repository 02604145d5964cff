"""SQL queries for the `users`, `api_tokens`, `projects` and `project_members` tables."""

from __future__ import annotations

import secrets
from dataclasses import asdict
from datetime import datetime, timedelta

from sqlalchemy import func, insert, select, update

from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.users import API_TOKEN_PREFIX, MemberKind, Role, hash_token
from warrener_services.control_plane.db.queries.base import BaseQueries, build_upsert
from warrener_services.control_plane.db.rows.users import ApiTokenRow, ProjectMemberRow, ProjectRow, UserRow
from warrener_services.control_plane.db.tables import api_tokens, project_members, projects, users

# Schedulers poll with this query, so it is built once.
_SELECT_LIMITED = select(projects).where(
    func.coalesce(projects.c.max_priority, projects.c.max_active_runs, projects.c.max_stored_bytes).is_not(None)
    | projects.c.has_auto_quota
)


class UserQueries(BaseQueries):
    """Queries for users."""

    def add(self, row: UserRow) -> bool:
        """Store a new user. Return `False` if the name or the OIDC identity is taken."""
        statement = build_upsert(users, self._dialect, keep_existing=True).returning(users.c.name)
        return self._connection.execute(statement, asdict(row)).first() is not None

    def update(self, name: str, /, **fields: object) -> None:
        """Change some fields of a user. The others keep their values, even if another transaction changes them."""
        if fields:
            self._connection.execute(update(users).where(users.c.name == name).values(fields))

    def get(self, name: str) -> UserRow | None:
        """Return a user, who may be disabled."""
        return self._fetch_first(UserRow, select(users).where(users.c.name == name))

    def find_by_oidc_identity(self, issuer: str, subject: str) -> UserRow | None:
        """Return the user with this identity at an OIDC provider, who may be disabled."""
        query = select(users).where(users.c.oidc_issuer == issuer, users.c.oidc_subject == subject)
        return self._fetch_first(UserRow, query)

    def list_page(self, after: str, limit: int) -> list[UserRow]:
        """Return the users whose names follow `after`, by name."""
        return self._fetch_all(UserRow, select(users).where(users.c.name > after).order_by(users.c.name).limit(limit))


class ApiTokenQueries(BaseQueries):
    """Queries for API tokens. They also return tokens that have expired."""

    def create(
        self, user: str, name: str, *, now: datetime, lifetime: timedelta, limited_to: str | None = None, key: str = ""
    ) -> tuple[str, ApiTokenRow]:
        """Generate a token, and return its secret and its row.

        This also deletes the user's expired tokens, and the one with the same idempotency key, whose secret got lost.
        """
        token_id = hash_token(f"{user} {key}")[:12] if key else secrets.token_hex(6)
        secret = API_TOKEN_PREFIX + secrets.token_hex(24)
        row = ApiTokenRow(token_id, hash_token(secret), user, name, limited_to, now, now + lifetime)
        self._delete(
            api_tokens, api_tokens.c.user == user, (api_tokens.c.expires_at <= now) | (api_tokens.c.id == token_id)
        )
        self._connection.execute(insert(api_tokens), asdict(row))
        return secret, row

    def get(self, token_id: str) -> ApiTokenRow | None:
        """Return the token with this ID."""
        return self._fetch_first(ApiTokenRow, select(api_tokens).where(api_tokens.c.id == token_id))

    def find_by_digest(self, digest: str) -> ApiTokenRow | None:
        """Return the token with this digest."""
        return self._fetch_first(ApiTokenRow, select(api_tokens).where(api_tokens.c.digest == digest))

    def list_for_user(self, user: str) -> list[ApiTokenRow]:
        """Return a user's tokens, oldest first."""
        query = select(api_tokens).where(api_tokens.c.user == user)
        return self._fetch_all(ApiTokenRow, query.order_by(api_tokens.c.created_at, api_tokens.c.id))

    def list_essential(self) -> list[ApiTokenRow]:
        """Return the last token to expire of each name, for all enabled administrators and service accounts."""
        owners = select(users.c.name).where(users.c.is_admin | users.c.is_service_account, ~users.c.is_disabled)
        query = select(api_tokens).where(api_tokens.c.user.in_(owners)).order_by(api_tokens.c.expires_at)
        return [*{(row.user, row.name): row for row in self._fetch_all(ApiTokenRow, query)}.values()]

    def delete(self, token_id: str) -> None:
        """Revoke a token, if it exists."""
        self._delete(api_tokens, api_tokens.c.id == token_id)

    def delete_for_user(self, user: str) -> None:
        """Revoke all tokens of a user."""
        self._delete(api_tokens, api_tokens.c.user == user)


class ProjectQueries(BaseQueries):
    """Queries for projects and their members."""

    def set(self, row: ProjectRow) -> None:
        """Store a project, replacing the one with the same name."""
        self._upsert(projects, [asdict(row)])

    def get(self, name: str) -> ProjectRow | None:
        """Return a project. `default` always exists."""
        found = self._fetch_first(ProjectRow, select(projects).where(projects.c.name == name))
        return found or (ProjectRow(name) if name == DEFAULT_PROJECT else None)

    def list_all(self) -> list[ProjectRow]:
        """Return all projects by name, including `default`."""
        found = {row.name: row for row in [ProjectRow(DEFAULT_PROJECT), *self._fetch_all(ProjectRow, select(projects))]}
        return [found[name] for name in sorted(found)]

    def load_limited(self) -> dict[str, ProjectRow]:
        """Return the projects that have a quota or a maximum priority, by name."""
        return {row.name: row for row in self._fetch_all(ProjectRow, _SELECT_LIMITED)}

    def set_stored_bytes(self, name: str, size_bytes: int, auto_quota_bytes: int | None = None) -> None:
        """Record the measured size of a project's files, and its quota if that follows from its disk."""
        query = update(projects).where(projects.c.name == name)
        self._connection.execute(query.values(stored_bytes=size_bytes))
        if auto_quota_bytes is not None:
            self._connection.execute(query.where(projects.c.has_auto_quota).values(max_stored_bytes=auto_quota_bytes))

    def add_stored_bytes(self, name: str, size_bytes: int) -> None:
        """Add to the recorded size of a project's files, or with a negative size, subtract from it."""
        total = projects.c.stored_bytes + size_bytes
        change = update(projects).where(projects.c.name == name, total >= 0)
        self._connection.execute(change.values(stored_bytes=total))

    def lock_members(self) -> None:
        """Keep other transactions that call this from changing members until the commit."""
        self._lock_installation()

    def set_member(self, row: ProjectMemberRow) -> None:
        """Add a member to a project, or change the member's role."""
        self._upsert(project_members, [asdict(row)])

    def delete_member(self, project: str, kind: MemberKind, name: str) -> bool:
        """Remove a member from a project, and return whether there was one."""
        member = project_members.c
        return bool(self._delete(project_members, member.project == project, member.kind == kind, member.name == name))

    def list_members(self, project: str) -> list[ProjectMemberRow]:
        """Return the groups and then the users of a project, by name."""
        member = project_members.c
        query = select(project_members).where(member.project == project).order_by(member.kind, member.name)
        return self._fetch_all(ProjectMemberRow, query)

    def get_roles(
        self, user: UserRow, now: datetime | None, *, without: ProjectMemberRow | None = None
    ) -> dict[str, Role]:
        """Return a user's highest role in each project of which the user or one of the user's groups is a member.

        If `now` is `None`, the groups of the last login count even if they have expired. The membership `without` is
        ignored, which shows what its removal would leave.
        """
        member = project_members.c
        groups = user.groups if now is None or user.groups_expire_at is None or now < user.groups_expire_at else []
        is_user = (member.kind == MemberKind.USER) & (member.name == user.name)
        is_group = (member.kind == MemberKind.GROUP) & self._is_in(member.name, groups)
        roles: dict[str, Role] = {}
        for row in self._fetch_all(ProjectMemberRow, select(project_members).where(is_user | is_group)):
            if row != without and Role(row.role).includes(roles.get(row.project, Role.LAUNCHER)):
                roles[row.project] = Role(row.role)
        return dict(sorted(roles.items()))

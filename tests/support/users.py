"""Creates users, projects and API tokens directly in a test's database, which must already have its schema."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from warrener.model.users import MemberKind
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.users import ProjectMemberRow, ProjectRow, UserRow


async def create_user(
    store: Store, name: str, roles: Mapping[str, str] | None = None, *, limited_to: str | None = None, **fields: Any
) -> str:
    """Return a new API token of a user. The user, with these fields of `UserRow`, and the projects are created."""
    now = datetime.now(UTC)
    fields.setdefault("default_project", next(iter(roles)) if roles and len(roles) == 1 else "default")

    def write(tx: Transaction) -> str:
        tx.users.add(UserRow(name, now, **fields))
        for project, role in (roles or {}).items():
            tx.projects.set(ProjectRow(project))
            tx.projects.set_member(ProjectMemberRow(project, MemberKind.USER, name, role))
        return tx.tokens.create(name, "test", now=now, lifetime=timedelta(days=365), limited_to=limited_to)[0]

    return await store.transact(write)


def bearer(token: str) -> dict[str, str]:
    """Return the header that presents a token."""
    return {"Authorization": f"Bearer {token}"}

"""SQL queries for the `login_codes` and `sessions` tables."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict
from datetime import datetime

from sqlalchemy import or_, select, update

from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.rows.sessions import LoginCodeRow, SessionRow
from warrener_services.control_plane.db.tables import login_codes, sessions


class SessionQueries(BaseQueries):
    """Queries for the web UI's login codes and sessions."""

    def add_code(self, row: LoginCodeRow) -> None:
        """Store a login code."""
        self._upsert(login_codes, [asdict(row)])

    def find_code(self, digests: Collection[str]) -> LoginCodeRow | None:
        """Return the login code that has one of these digests. It may have expired."""
        return self._fetch_first(LoginCodeRow, select(login_codes).where(login_codes.c.digest.in_(digests)))

    def delete_code(self, digest: str) -> bool:
        """Delete a login code, and return whether it existed. Only one of several concurrent callers gets `True`."""
        return bool(self._delete(login_codes, login_codes.c.digest == digest))

    def set(self, row: SessionRow) -> None:
        """Store a session, replacing the one with the same digest."""
        self._upsert(sessions, [asdict(row)])

    def find(self, digests: Collection[str]) -> SessionRow | None:
        """Return the session that has one of these digests. It may have expired."""
        return self._fetch_first(SessionRow, select(sessions).where(sessions.c.digest.in_(digests)))

    def extend(self, digest: str, idle_expires_at: datetime) -> None:
        """Move the idle end of a session, if the session still exists."""
        self._connection.execute(
            update(sessions).where(sessions.c.digest == digest).values(idle_expires_at=idle_expires_at)
        )

    def delete(self, digest: str) -> None:
        """Delete a session, if it exists."""
        self._delete(sessions, sessions.c.digest == digest)

    def delete_for_user(self, user: str) -> None:
        """Delete the login codes and sessions of a user."""
        self._delete(login_codes, login_codes.c.user == user)
        self._delete(sessions, sessions.c.user == user)

    def delete_expired(self, now: datetime) -> None:
        """Delete the login codes and sessions that have expired."""
        self._delete(login_codes, login_codes.c.expires_at <= now)
        self._delete(sessions, or_(sessions.c.expires_at <= now, sessions.c.idle_expires_at <= now))

"""Row types for the web UI's login codes and sessions.

Both are identified by a keyed hash of their secret, so a copy of the database does not allow anybody to log in.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True)
class LoginCodeRow:
    """A one-time login code that has not been used yet, or a report code. It acts as its `user` and `token_id`."""

    digest: str
    expires_at: datetime
    user: str
    token_id: str | None = None


@dataclass(frozen=True, slots=True)
class SessionRow:
    """The session of a browser that has logged in.

    Attributes:
        digest: The keyed hash of the session's cookie.
        expires_at: The end of the session, however active its user is.
        idle_expires_at: The end of the session, unless its user does something before then.
        user: The user who has logged in.
        token_id: The API token that created the login code. The session has its restrictions, and ends with it.
    """

    digest: str
    expires_at: datetime
    idle_expires_at: datetime
    user: str
    token_id: str | None = None

    def is_active(self, now: datetime) -> bool:
        """Return whether the session has not expired."""
        return now < min(self.expires_at, self.idle_expires_at)

"""Authenticate requests with bearer tokens, and describe callers and their roles.

The gateway normally accepts one token. It can accept two while clients migrate from an old token to a new one.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from warrener.core.errors import InvalidSettingsError
from warrener.core.ids import DEFAULT_PROJECT

MIN_TOKEN_LENGTH = 32
TOKEN_HINT = "generate one with: openssl rand -hex 32"  # noqa: S105


class TokenAuthenticator:
    """Checks requests against the comma-separated tokens in `WARRENER_TOKEN`.

    If no token is configured, every client that can open the socket is accepted.
    """

    def __init__(self, setting: str) -> None:
        """Parse the setting. Raise `InvalidSettingsError` if a token is short enough to be guessed."""
        given = [token.strip() for token in setting.split(",")] if setting else []
        if any(len(token) < MIN_TOKEN_LENGTH for token in given):
            raise InvalidSettingsError(
                f"WARRENER_TOKEN: a gateway token must have at least {MIN_TOKEN_LENGTH} characters, "
                f"so that it cannot be guessed; {TOKEN_HINT}"
            )
        self._expected = [f"Bearer {token}".encode() for token in given]

    def is_authenticated(self, scope: Mapping[str, Any]) -> bool:
        """Return whether a request has a valid token, or no token is required."""
        if not self._expected:
            return True
        given = [value for name, value in scope["headers"] if name == b"authorization"]
        return len(given) == 1 and any(hmac.compare_digest(given[0], expected) for expected in self._expected)


class CallerRole(StrEnum):
    """A set of permissions that a caller can have."""

    ADMIN = "admin"  # May do everything, on behalf of any owner.


@dataclass(frozen=True, slots=True)
class ApiCaller:
    """The identity of an authenticated client."""

    project: str
    roles: frozenset[CallerRole]


TOKEN_HOLDER = ApiCaller(DEFAULT_PROJECT, frozenset({CallerRole.ADMIN}))
"""Any client that has the gateway's token. This version has no other kind of caller."""

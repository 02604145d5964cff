"""Authenticate requests with bearer tokens, and describe callers and their roles.

The gateway normally accepts one token. It can accept two while clients migrate from an old token to a new one.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from warrener.core.errors import InvalidSettingsError
from warrener.core.ids import DEFAULT_PROJECT

MIN_TOKEN_LENGTH = 32
TOKEN_HINT = "generate one with: openssl rand -hex 32"  # noqa: S105
TOKEN_SCOPE_KEY = "warrener.token"  # noqa: S105 - the name of an entry
"""The entry of a request's ASGI scope that holds the result of `TokenAuthenticator.authenticate`."""
CONNECTION_SCOPE_KEY = "warrener.connection"
"""The entry that holds the request's `ClientConnection`. Only a request from within this process has none."""


@dataclass(frozen=True, slots=True)
class ClientConnection:
    """The connection on which a request has arrived.

    Attributes:
        is_unix_socket: Whether the permissions of a socket file have admitted the client.
        mark_authenticated: Exempts the connection from the limit on unauthenticated connections.
    """

    is_unix_socket: bool
    mark_authenticated: Callable[[], None]


class TokenAuthenticator:
    """Checks requests against the comma-separated tokens in `WARRENER_TOKEN`.

    If no token is configured, every client of the Unix socket is accepted, and no client of a TCP port.
    """

    def __init__(self, setting: str) -> None:
        """Parse the setting. Raise `InvalidSettingsError` if a token is short enough to be guessed."""
        given = [token.strip() for token in setting.split(",")] if setting else []
        if any(len(token) < MIN_TOKEN_LENGTH for token in given):
            raise InvalidSettingsError(
                f"WARRENER_TOKEN: a gateway token must have at least {MIN_TOKEN_LENGTH} characters, "
                f"so that it cannot be guessed; {TOKEN_HINT}"
            )
        self.accepted: Sequence[str] = given

    def authenticate(self, scope: Mapping[str, Any]) -> str | None:
        """Return the valid token that a request has, an empty string if it needs none, and otherwise `None`."""
        if not self.accepted:
            connection: ClientConnection | None = scope.get(CONNECTION_SCOPE_KEY)
            return "" if connection is None or connection.is_unix_socket else None
        given = get_header(scope, b"authorization").encode("latin-1")
        return next((token for token in self.accepted if hmac.compare_digest(given, f"Bearer {token}".encode())), None)


def get_header(scope: Mapping[str, Any], name: bytes) -> str:
    """Return the value of a request's header, given its name in lowercase. Repeated headers are joined with commas."""
    return b",".join(value for key, value in scope["headers"] if key == name).decode("latin-1")


class CallerRole(StrEnum):
    """A set of permissions that a caller can have."""

    ADMIN = "admin"  # May do everything, on behalf of any owner.


@dataclass(frozen=True, slots=True)
class ApiCaller:
    """The identity of an authenticated client."""

    project: str
    roles: frozenset[CallerRole]


TOKEN_HOLDER = ApiCaller(DEFAULT_PROJECT, frozenset({CallerRole.ADMIN}))
"""Any client that has the gateway's token or a session. This version has no other kind of caller."""

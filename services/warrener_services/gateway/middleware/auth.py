"""Authenticate requests with bearer tokens.

The gateway may have a token of its own, or two while clients migrate to a new one. For users' tokens, see `users`.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from warrener.core.errors import InvalidSettingsError
from warrener.core.users import is_api_token

MIN_TOKEN_LENGTH = 32
TOKEN_HINT = "generate one with: openssl rand -hex 32"  # noqa: S105
TOKEN_SCOPE_KEY = "warrener.token"  # noqa: S105 - the name of an entry
"""The entry of a request's ASGI scope that holds its valid token, an empty string if it needs none, or `None`."""
CALLER_SCOPE_KEY = "warrener.caller"
"""The entry that holds the request's `ApiCaller`, or `None` if the request is anonymous."""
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

    If no token is configured, every client of the Unix socket is accepted, and no client of a TCP port. A user's API
    token in the setting is meant for the clients that share it, and is ignored.
    """

    def __init__(self, setting: str) -> None:
        """Parse the setting. Raise `InvalidSettingsError` if a token is short enough to be guessed."""
        given = [token.strip() for token in setting.split(",")] if setting else []
        given = [token for token in given if not is_api_token(token)]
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

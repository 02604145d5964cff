"""Authenticate requests with bearer tokens.

The gateway may have a token of its own, or two while clients migrate to a new one. For users' tokens, see `users`.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from warrener.core.errors import InvalidSettingsError
from warrener.model.users import is_api_token

MIN_TOKEN_LENGTH = 32
TOKEN_HINT = "generate one with: openssl rand -hex 32"  # noqa: S105
TOKEN_SCOPE_KEY = "warrener.token"  # noqa: S105 - the name of an entry
"""The entry of a request's ASGI scope that holds its valid token, an empty string if it needs none, or `None`."""
CALLER_SCOPE_KEY = "warrener.caller"
"""The entry that holds the request's `ApiCaller`, or `None` if the request is anonymous."""


class TokenAuthenticator:
    """Checks requests against the comma-separated tokens in `WARRENER_TOKEN`.

    If no token is configured, every client of the Unix socket is accepted, and no client of a TCP port. A user's API
    token in the setting is meant for the clients that share it, and is ignored.
    """

    def __init__(self, setting: str, ui_socket: Path | None = None) -> None:
        """Parse the setting. Raise `InvalidSettingsError` if a token is short enough to be guessed.

        Args:
            setting: The tokens.
            ui_socket: A Unix socket that counts as a TCP port, because a tunnel leads to it from one.
        """
        self._ui_socket = str(ui_socket)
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
            return "" if _is_from_unix_socket(scope) and scope["server"][0] != self._ui_socket else None
        given = get_header(scope, b"authorization").encode("latin-1")
        return next((token for token in self.accepted if hmac.compare_digest(given, f"Bearer {token}".encode())), None)


def _is_from_unix_socket(scope: Mapping[str, Any]) -> bool:
    """Return whether the permissions of a socket file have admitted the client. ASGI gives such a server no port."""
    server = scope.get("server")
    return server is not None and server[1] is None


def get_header(scope: Mapping[str, Any], name: bytes) -> str:
    """Return the value of a request's header, given its name in lowercase. Repeated headers are joined with commas."""
    return b",".join(value for key, value in scope["headers"] if key == name).decode("latin-1")

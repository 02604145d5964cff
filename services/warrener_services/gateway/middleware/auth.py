"""The tokens that the gateway takes: one, or two while clients change over from the old one to the new one.

Callers: the senders of requests, and their rights.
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
TOKEN_HINT = "make one with: openssl rand -hex 32"  # noqa: S105


class TokenAuthenticator:
    """The tokens of WARRENER_TOKEN, separated by commas.

    Without a token, every client that can open the socket is let in.
    """

    def __init__(self, setting: str) -> None:
        """Raises InvalidSettings for a token that a stranger could guess."""
        given = [token.strip() for token in setting.split(",")] if setting else []
        if any(len(token) < MIN_TOKEN_LENGTH for token in given):
            raise InvalidSettingsError(
                f"WARRENER_TOKEN: a token of the gateway has at least {MIN_TOKEN_LENGTH} characters, "
                "so that nobody guesses it;"
                f" {TOKEN_HINT}"
            )
        self._expected = [f"Bearer {token}".encode() for token in given]

    def is_authenticated(self, scope: Mapping[str, Any]) -> bool:
        """Tell whether a request carries one of the tokens."""
        if not self._expected:
            return True
        given = [value for name, value in scope["headers"] if name == b"authorization"]
        return len(given) == 1 and any(hmac.compare_digest(given[0], expected) for expected in self._expected)


class Role(StrEnum):
    """The rights of a caller."""

    ADMIN = "admin"  # everything, for every owner


@dataclass(frozen=True, slots=True)
class Caller:
    """A program that may send requests."""

    project: str
    roles: frozenset[Role]


TOKEN_HOLDER = Caller(DEFAULT_PROJECT, frozenset({Role.ADMIN}))
"""The holder of the gateway's token. This version knows no other caller."""

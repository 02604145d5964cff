"""Roles, user names, and the format of API tokens."""

from __future__ import annotations

import hashlib
import re
from enum import StrEnum

from warrener.model.ids import is_valid_name

BUILT_IN_USER = "local"
"""The name of the built-in administrator: a client of the Unix socket, or the holder of the gateway's own token."""
OWNER_SEPARATOR = "--"
"""Joins the name of a service account and that of one of its own users, as in `portal--ada`. No user name has it."""
API_TOKEN_PREFIX = "wrn_"  # noqa: S105 - it is public, so that secret scanners can recognize tokens
_API_TOKEN_PATTERN = re.compile(API_TOKEN_PREFIX.encode() + rb"[0-9a-f]{48}")
_MIN_DISTINCTIVE_CHARS = 16
DEFAULT_TOKEN_LIFETIME = "30d"  # noqa: S105 - a duration
USER_NAME_RULE = f"a user name has up to 64 characters of a-z, 0-9, _ and single -, and is not `{BUILT_IN_USER}`"
MAX_TOKENS_PER_USER = 200
PROJECT_HEADER = "Warrener-Project"
"""The request header with which a client selects its project."""
USER_HEADER = "Warrener-User"
"""The request header with which a portal, which is a service account, acts for one of its own users."""


class Role(StrEnum):
    """A set of permissions. Each role includes those before it. Only `ADMIN` applies to the whole installation."""

    LAUNCHER = "launcher"
    VIEWER = "viewer"
    SUBMITTER = "submitter"
    MAINTAINER = "maintainer"
    ADMIN = "admin"

    def includes(self, other: Role) -> bool:
        """Return whether this role has all permissions of another. Comparison operators would compare the names."""
        return _RANKS[self] >= _RANKS[other]


_RANKS = {role: rank for rank, role in enumerate(Role)}


class MemberKind(StrEnum):
    """Whether a member of a project is a user, or a group of the OIDC provider."""

    USER = "user"
    GROUP = "group"


def is_user_name(text: str) -> bool:
    """Return whether a user may have this name."""
    return is_valid_name(text) and OWNER_SEPARATOR not in text and text != BUILT_IN_USER


def contains_token(data: bytes, own_token: str = "") -> bool:
    """Return whether some data contains an API token, or `own_token`, which may be a shared one without a prefix."""
    has_own_token = len(own_token) >= _MIN_DISTINCTIVE_CHARS and own_token.encode() in data
    return has_own_token or _API_TOKEN_PATTERN.search(data) is not None


class TokenScanner:
    """Applies `contains_token` to data that arrives in chunks, and keeps the result in `has_token`."""

    def __init__(self, own_token: str = "") -> None:
        self._own_token = own_token
        self._tail = b""
        self.has_token = False

    def update(self, chunk: bytes) -> None:
        data = self._tail + chunk
        self.has_token = self.has_token or contains_token(data, self._own_token)
        self._tail = data[-len(self._own_token.encode()) - 64 :]


def is_api_token(token: str) -> bool:
    """Return whether a token is meant to be a user's, as opposed to the gateway's own token."""
    return token.startswith(API_TOKEN_PREFIX)


def hash_token(token: str) -> str:
    """Return the digest under which an API token is stored. Tokens are random, so a slow hash would add nothing."""
    return hashlib.sha256(token.encode()).hexdigest()

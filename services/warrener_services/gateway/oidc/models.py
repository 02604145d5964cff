"""A login that is in progress, its result, and its errors."""

from __future__ import annotations

import base64
import hmac
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Self

from warrener.api.login import is_page_path
from warrener.core.errors import InvalidRequestError, UnavailableError

START_PATH = "/login/oidc"
CALLBACK_PATH = f"{START_PATH}/callback"
LOGIN_TIMEOUT = timedelta(minutes=10)
"""How long a user may take at the provider, and then again to paste the code into `warrener auth login`."""


class LoginRejectedError(InvalidRequestError):
    """The provider or the gateway has refused a login. The message may be shown to an anonymous client."""


class ProviderUnavailableError(UnavailableError):
    """The provider is unreachable or misconfigured. The message may be shown to an anonymous client."""


def format_provider_error(response: Mapping[str, object]) -> str:
    """Return the reason in a provider's error response (RFC 6749, 4.1.2.1 and 5.2)."""
    return (
        ": ".join(str(response[name]) for name in ("error", "error_description") if response.get(name)) or "no reason"
    )


@dataclass(frozen=True, slots=True)
class Identity:
    """A person whom the provider has authenticated.

    Attributes:
        issuer: The provider.
        subject: The provider's permanent ID of the person.
        name: The value of the user name claim, or an empty string. People may be able to choose it freely.
        groups: The person's groups.
        email: The address that the provider has verified, or an empty string.
    """

    issuer: str
    subject: str
    name: str
    groups: frozenset[str]
    email: str


@dataclass(frozen=True, slots=True)
class PendingLogin:
    """A login whose browser has been sent to the provider.

    Only a cookie holds it. Any gateway can therefore complete the login, and anonymous clients cause no writes. The
    cookie needs no signature: `state`, `nonce` and `code_verifier` are derived from its whole content, so a changed
    cookie matches neither the provider's response nor its ID token.

    Attributes:
        next_path: The page to open after the login.
        cli_challenge: The challenge of the `warrener auth login` that waits for this login, or an empty string.
        secret: Random text that only this browser knows.
    """

    next_path: str = "/"
    cli_challenge: str = ""
    secret: str = field(default_factory=lambda: secrets.token_hex(32), repr=False)

    @classmethod
    def decode(cls, cookie: str, state: str) -> Self | None:
        """Return the login in a cookie, or `None` if the cookie is invalid or does not belong to `state`."""
        try:
            next_path, cli_challenge, secret = base64.urlsafe_b64decode(f"{cookie}==").decode("ascii").split(" ")
        except ValueError:
            return None
        login = cls(next_path, cli_challenge, secret)
        return login if is_page_path(next_path) and hmac.compare_digest(login.state.encode(), state.encode()) else None

    def encode(self) -> str:
        """Return the value of the cookie."""
        text = f"{self.next_path} {self.cli_challenge} {self.secret}"
        return base64.urlsafe_b64encode(text.encode()).decode().rstrip("=")

    @property
    def state(self) -> str:
        return self._derive("state")

    @property
    def nonce(self) -> str:
        return self._derive("nonce")

    @property
    def code_verifier(self) -> str:
        return self._derive("code_verifier")

    def _derive(self, purpose: str) -> str:
        return hmac.digest(self.encode().encode(), purpose.encode(), "sha256").hex()

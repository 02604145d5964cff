"""REST models for logging in to the web UI, and for `warrener auth login`."""

from __future__ import annotations

import hashlib
import re
from urllib.parse import unquote

from pydantic import Field, field_validator

from warrener.api.base import RequestModel, ResponseModel
from warrener.formats.field_types import LongString, UtcDatetime

_CODE_PATTERN = r"^[0-9a-f]{32}$"
_PAGE_PATH = re.compile(r"/(?!/)[!-\[\]-~]{0,2000}")
"""A path in printable ASCII, without the backslashes and whitespace that browsers convert to slashes or ignore."""


def is_page_path(path: str) -> bool:
    """Return whether a browser stays within the web UI if it opens this path, with the base path in front of it."""
    segments = re.split(r"[?#]", path)[0].split("/")
    return _PAGE_PATH.fullmatch(path) is not None and ".." not in map(unquote, segments)


class LoginCodeRequest(RequestModel):
    """A request for a link that logs a browser in."""

    path: str = Field(default="/", description="The page to open after the login, such as `/runs?state=failed`.")

    @field_validator("path")
    @classmethod
    def _validate_path(cls, path: str) -> str:
        if not is_page_path(path):
            raise ValueError("must be the percent-encoded path of a page, such as /runs")
        return path


class LoginUrlView(ResponseModel):
    """A link that logs one browser in to the web UI."""

    url: LongString = Field(
        description="The link. Whoever opens it first is logged in as you, so treat it as a secret."
    )
    base_url: LongString = Field(description="The address of the web UI, without a slash at its end.")
    expires_at: UtcDatetime = Field(description="The time until which the link can be used.")


def compute_login_challenge(verifier: str) -> str:
    """Return the public value that binds a login to the client that knows `verifier`, as PKCE does (RFC 7636)."""
    return hashlib.sha256(verifier.encode()).hexdigest()


def is_login_challenge(text: str) -> bool:
    """Return whether a text could be a result of `compute_login_challenge`."""
    return re.fullmatch(r"[0-9a-f]{64}", text) is not None


def is_login_code(text: str) -> bool:
    """Return whether a text has the form of the code that a browser shows after a single sign-on."""
    return re.fullmatch(_CODE_PATTERN, text) is not None


class LoginOptionsView(ResponseModel):
    """How a client without a token can log in."""

    single_sign_on_url: LongString | None = Field(
        description="The page that starts a login, or null if the gateway has no single sign-on."
    )


class LoginTokenRequest(RequestModel):
    """A request to exchange the result of a single sign-on for an API token."""

    code: str = Field(pattern=_CODE_PATTERN, description="The one-time code that the browser has shown.")
    verifier: str = Field(pattern=r"^[!-~]{43,128}$", description="The random text whose digest was the challenge.")


class LoginTokenView(ResponseModel):
    """The API token of a user who has logged in."""

    user: str = Field(description="The name of the user.")
    token: str = Field(description="The secret. It cannot be retrieved again.", repr=False)
    expires_at: UtcDatetime = Field(description="The time from which the token is rejected.")

"""REST models for logging in to the web UI."""

from __future__ import annotations

import re
from urllib.parse import unquote

from pydantic import Field, field_validator

from warrener.api.base import RequestModel, ResponseModel
from warrener.core.field_types import LongString, UtcDatetime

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

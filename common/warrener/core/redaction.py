"""Helpers that hide the credentials in URLs and validate references to secrets.

The database driver accepts `/`, `?` and `#` in a password, whereas `urlsplit` and all other clients treat these
characters as the end of the host. Database URLs therefore need their own patterns.

A secret reference, `secret://NAME`, stands for the content of a file on a worker. Only that worker reads the file.
"""

from __future__ import annotations

import re
from typing import Annotated, Final
from urllib.parse import urlsplit, urlunsplit

from pydantic import AfterValidator, Field

URL_PASSWORD_REGEX = r"""
    (?P<url>(?P<store>(?<=postgres)|(?<=postgresql))? ://(?!\[)[^\s:/]*+) :
    (?: [^\s/@]++
      | (?!\d{1,5}[/?#]) [^\s/@"']*+ (?:/(?!/)[^\s/@"']*+)+
      | (?(store) (?:(?!://|\?\w{1,40}=)[^\s@"])+ | (?!) ) )
    @ (?:[^\s/@"']*+@)*
"""  # noqa: S105
"""A verbose regular expression that matches the password of a URL inside a longer text.

Digits and a `/` after the colon normally mean a port and a path. The database driver reads them as part of a password
unless query parameters follow.
"""

_URL_PASSWORD_PATTERN = re.compile(URL_PASSWORD_REGEX, re.VERBOSE)
_DATABASE_USERINFO_PATTERN = re.compile(
    r"""
    \A (postgres[^:/]*://)
    [^:/]* (?: : (?!\d{1,5}/[^@?]*\?ssl) [^@]* )? @    # as the driver reads it, but for an @ in a certificate's path
    (?P<rest> [^=]*@(?=[^/?#@]*/) | [^/]*@ )?          # the rest of a password with @
    """,
    re.VERBOSE,
)


def strip_credentials(url: str) -> str:
    """Return a URL without credentials or query, for other services, or an empty string if it has no valid host."""
    try:
        parts = urlsplit(_DATABASE_USERINFO_PATTERN.sub(r"\1", url))
        if not parts.hostname or parts.port == 0:  # `port` raises ValueError if mistyped credentials end up there.
            return ""
    except ValueError:
        return ""
    return urlunsplit((parts.scheme, parts.netloc.rpartition("@")[2], parts.path, "", ""))


def has_unescaped_at_sign(database_url: str) -> bool:
    """Return whether an `@` in the password would make the database driver read the rest of it as the host."""
    userinfo = _DATABASE_USERINFO_PATTERN.match(database_url)
    return userinfo is not None and userinfo["rest"] is not None


def redact_url(url: str) -> str:
    """Return a URL for display, with its password or Serf key replaced by `***`.

    If the URL is ambiguous, this function hides too much rather than too little.
    """
    scheme, _, rest = url.partition("://")
    userinfo, _, address = rest.rpartition("@")
    user, has_password, _ = userinfo.partition(":")
    if has_password:
        return f"{scheme}://{user}:***@{address}"
    return f"{scheme}://***@{address}" if userinfo and scheme == "serf" else url


def redact_passwords(text: str) -> str:
    """Replace the password of every URL in a text with `***`."""
    return _URL_PASSWORD_PATTERN.sub(r"\1:***@", text)


SECRET_PREFIX: Final = "secret://"  # noqa: S105
SECRET_NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
SECRET_NAME_RULE: Final = "a name must have 1 to 64 letters, digits, '.', '_' or '-', and begin with a letter or digit"  # noqa: S105


def is_secret_reference(text: str) -> bool:
    """Return whether the entire text is a reference of the form `secret://NAME`."""
    return (
        text.startswith(SECRET_PREFIX) and SECRET_NAME_PATTERN.fullmatch(text.removeprefix(SECRET_PREFIX)) is not None
    )


def _validate_secret_reference(text: str) -> str:
    if not is_secret_reference(text):
        raise ValueError("write secret://NAME, and keep the value in a file of that name in WARRENER_SECRETS")
    return text


SecretReference = Annotated[str, Field(max_length=1_000), AfterValidator(_validate_secret_reference)]

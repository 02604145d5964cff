"""The logins in URLs, kept from those who must not read them.

The store's driver accepts `/`, `?` and `#` in a password, where `urlsplit` and all other clients see the host end.

References to secrets: `secret://NAME` stands for the content of a file of a worker, which alone reads it.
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
"""
"""The password of a URL in a text, as a verbose pattern.

Digits and a `/` behind the colon are a port and a path, but not to the store's driver, unless parameters follow.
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
    """Return the server and the path of a URL, for other programs; empty if it names no server that can be read."""
    try:
        parts = urlsplit(_DATABASE_USERINFO_PATTERN.sub(r"\1", url))
        if not parts.hostname or parts.port == 0:  # what follows the colon of a mistyped login raises as a port
            return ""
    except ValueError:
        return ""
    return urlunsplit((parts.scheme, parts.netloc.rpartition("@")[2], parts.path, "", ""))


def has_unescaped_at_sign(database_url: str) -> bool:
    """Return whether the driver would take the end of a store's password for its host, because of an `@` in it."""
    userinfo = _DATABASE_USERINFO_PATTERN.match(database_url)
    return userinfo is not None and userinfo["rest"] is not None


def redact_url(url: str) -> str:
    """Return a URL for people, with `***` for its password or for Serf's key. In doubt, more is hidden."""
    scheme, _, rest = url.partition("://")
    userinfo, _, address = rest.rpartition("@")
    user, has_password, _ = userinfo.partition(":")
    if has_password:
        return f"{scheme}://{user}:***@{address}"
    return f"{scheme}://***@{address}" if userinfo and scheme == "serf" else url


def redact_passwords(text: str) -> str:
    """Return a text with `***` for the password of every URL in it."""
    return _URL_PASSWORD_PATTERN.sub(r"\1:***@", text)


SECRET_PREFIX: Final = "secret://"
SECRET_NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
SECRET_NAME_RULE: Final = "a name has 1 to 64 letters, digits, '.', '_', '-', and begins with a letter or digit"  # noqa: S105


def is_secret_reference(text: str) -> bool:
    """Tell whether a text names a secret, and is nothing else."""
    return (
        text.startswith(SECRET_PREFIX) and SECRET_NAME_PATTERN.fullmatch(text.removeprefix(SECRET_PREFIX)) is not None
    )


def _validate_secret_reference(text: str) -> str:
    if not is_secret_reference(text):
        raise ValueError("write secret://NAME, and keep the value in a file of that name in WARRENER_SECRETS")
    return text


SecretReference = Annotated[str, Field(max_length=1_000), AfterValidator(_validate_secret_reference)]

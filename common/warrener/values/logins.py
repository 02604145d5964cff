"""The logins in URLs, kept from those who must not read them.

A password may have `/`, `?` and `#`, where `urlsplit` would see the host end: the store's driver accepts them.
"""

from __future__ import annotations

import re

_LOGIN = re.compile(r"\A([^:/]*://)(?:[^:/@]*:[^@]*@)?(?:[^=]*@(?=[^/?#@]*/))?(?:[^/?#]*@)?")
"""A user and a password up to the first `@`; then what a password with `@` leaves before the host."""

_PASSWORD = re.compile(r"(://[^\s:/@\[]*+):(?!@|\d{1,5}/)[^\s/@]*+(?:/(?!/)[^\s/@]*+)*@(?:[^\s/@\"']*+@)*")
"""In a text, digits and a `/` behind the colon are taken for a port and a path."""


def without_login(url: str) -> str:
    """Return the address in a URL, for other programs."""
    return _LOGIN.sub(r"\1", url)


def with_hidden_login(url: str) -> str:
    """Return a URL for people, with `***` for its password or for Serf's key. In doubt, more is hidden."""
    scheme, _, rest = url.partition("://")
    login, _, place = rest.rpartition("@")
    user, has_password, _ = login.partition(":")
    if has_password:
        return f"{scheme}://{user}:***@{place}"
    return f"{scheme}://***@{place}" if login and scheme == "serf" else url


def with_hidden_passwords(text: str) -> str:
    """Return a text with `***` for the password of every URL in it."""
    return _PASSWORD.sub(r"\1:***@", text)

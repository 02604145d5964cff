"""The names that suggest a secret, and the credentials that a process has.

`warrener.formats.redaction` builds on these. They are here because a job's host has only this package.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from warrener.sdk.encoding import MIN_SECRET_PART_CHARS

SECRET_WORD = r"secret(?!(?:e[sd]?|ions?|ory|omes?|ases?|ing|agogues?|ary|aries)(?![a-z]))"  # noqa: S105
"""Matches `secret`, except in some whole words, such as `secreted` and `secretome`."""
SECRET_PARAM_PATTERN = re.compile(
    rf"passw(?:or)?d|passphrase|{SECRET_WORD}|token|credential|webhook|(?:api|access|auth|private)[_-]?key",
    re.IGNORECASE,
)
_URL_PASSWORD_PATTERN = re.compile(r"""://[^\s:/@"']*:([^\s/"']+)@""")
_DSN_PASSWORD_PATTERN = re.compile(r"""(?i)[\s;?&](?:password|pwd)=([^\s;&"']+)""")


def is_credential_name(name: str) -> bool:
    """Return whether the name of an environment variable suggests that it grants access to something."""
    words = {"KEY", "PASS", "PWD", "AUTH", "PAT", "DSN"}.intersection(name.upper().split("_"))
    return bool(words or SECRET_PARAM_PATTERN.search(name))


def list_url_passwords(text: str) -> list[str]:
    """Return the passwords of the URLs and the connection strings in a text."""
    in_urls = _URL_PASSWORD_PATTERN.findall(text) if "://" in text else []
    return in_urls + (_DSN_PASSWORD_PATTERN.findall(text) if "=" in text else [])


def is_path(text: str) -> bool:
    """Return whether a text names a file, or a place in a directory that exists."""
    from warrener.sdk.watching.audit_events import unwatched

    with unwatched():  # The text must not be recorded as a file that a function has looked for.
        path = os.path.expanduser(text) if text.startswith("~/") else text
        parent = os.path.dirname(path)
        return os.path.lexists(path) or (bool(parent.strip("/")) and os.path.isdir(parent))


class _Credentials:
    """The secrets that this process has been given, and the credentials in its environment."""

    def __init__(self) -> None:
        self._given: list[str] = []
        self._latest: tuple[Any, tuple[str, ...]] = (None, ())

    def add(self, secrets: Iterable[str]) -> None:
        self._given += secrets
        self._latest = (None, ())

    def get(self) -> tuple[str, ...]:
        """Return each text that stands for one of them."""
        variables: Any = getattr(os.environ, "_data", os.environ)  # Decoding it would cost more than many a call.
        if variables != self._latest[0]:
            found = [*self._given]
            for name, value in os.environ.items():
                found += [value, *list_url_passwords(value)] if is_credential_name(name) else list_url_passwords(value)
            self._latest = dict(variables), tuple(dict.fromkeys(form for one in found for form in _list_forms(one)))
        return self._latest[1]


@lru_cache(maxsize=1_024)
def _list_forms(secret: str) -> tuple[str, ...]:
    """Return a secret as it is, and as it appears in a URL. A short one or a path has no forms."""
    secret = secret.strip()
    if len(secret) < MIN_SECRET_PART_CHARS or is_path(secret):
        return ()
    if secret.isascii() and secret.isalnum():
        return (secret,)
    from urllib.parse import quote, quote_plus, unquote

    data = os.fsencode(secret)
    forms = (secret, quote(data), quote(data, safe=""), quote_plus(data), unquote(secret))
    return tuple(form for form in forms if len(form) >= MIN_SECRET_PART_CHARS)


CREDENTIALS = _Credentials()

"""The URL of a database, as WARRENER_STORE has it."""

from __future__ import annotations

from sqlalchemy import URL, make_url
from sqlalchemy.exc import (
    ArgumentError,
)

from warrener.errors import InvalidSettings
from warrener.values.logins import is_cut_short

_FILE = "sqlite:///"
_PARAMETERS = {"sslmode", "sslrootcert", "sslcert", "sslkey", "sslcrl"}
"""Options of PostgreSQL's own URLs that are passed on; its client programs, which make backups, know them too."""


def read_url(text: str) -> URL:
    """Read WARRENER_STORE; raises InvalidSettings, which shows no password.

    The text behind `sqlite:///` is a path as it is, without quoting or options.
    """
    path = text.removeprefix(_FILE)
    if path not in (text, "", ":memory:"):
        return URL.create("sqlite", database=path)
    try:
        url = make_url(text)
        if url.get_backend_name() in ("postgresql", "postgres"):
            _refuse_unknown(url)
            if is_cut_short(text):  # errors would show the rest of the password as the host
                raise InvalidSettings("WARRENER_STORE has an @ in its password; write it as %40")
            return url
    except (ValueError, ArgumentError):
        pass  # its text may quote the password: the cause is not kept
    raise InvalidSettings(
        "WARRENER_STORE is no URL of a database; give postgresql://user:password@host:port/database or"
        " sqlite:///path/to/file"
    )


def _refuse_unknown(url: URL) -> None:
    unknown = sorted(url.query.keys() - _PARAMETERS)
    if unknown:
        raise InvalidSettings(
            f"WARRENER_STORE has no parameter {unknown[0][:40]!r}; for an encrypted connection end it with"
            " ?sslmode=verify-full&sslrootcert=/path/to/ca.crt"
        )

"""The places on SSH hosts that staging may use: `sftp://host/absolute/path`, below WARRENER_STAGE_SFTP."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import unquote, urlsplit

from warrener.core.errors import Cause, TaskFailed
from warrener.ssh.connections import Host

READ_ONLY = "ro:"


@dataclass(frozen=True, slots=True)
class SftpPlace:
    """A file on a host. `named`: the host as the settings name it, with its port if the URL has one."""

    host: str
    port: int | None
    path: str

    @property
    def on(self) -> Host:
        return self.host, self.port

    @property
    def named(self) -> str:
        return self.host if self.port is None else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class SftpRoot:
    """A folder on a host that staging may use."""

    host: str
    folder: str
    is_writable: bool

    @classmethod
    def read(cls, text: str) -> SftpRoot:
        """Read `host/folder`, or `ro:host/folder` for one that is only read."""
        host, _, folder = text.removeprefix(READ_ONLY).partition("/")
        return cls(host.lower(), posixpath.normpath(f"/{folder}"), not text.startswith(READ_ONLY))

    def has(self, place: SftpPlace) -> bool:
        return place.named == self.host and is_below(place.path, self.folder)


def find(roots: Sequence[SftpRoot], url: str, *, writing: bool) -> tuple[SftpPlace, SftpRoot]:
    """Find the root of a URL; raises TaskFailed(REFUSED) if staging may not go there."""
    place = _place_of(url)
    for root in roots:
        if root.has(place) and (root.is_writable or not writing):
            return place, root
    opened = ", ".join(f"{root.host}{root.folder}" for root in roots if root.is_writable or not writing)
    raise TaskFailed(
        Cause.REFUSED,
        f"{url} lies outside the folders that staging may {'write' if writing else 'read'} on SSH hosts"
        f" ({opened or 'none'}): an operator can add its folder to the worker's WARRENER_STAGE_SFTP",
    )


def is_below(path: str, folder: str) -> bool:
    """Tell whether a path is a folder, or lies in it."""
    return path == folder or path.startswith(f"{folder.rstrip('/')}/")


def _place_of(url: str) -> SftpPlace:
    scheme = url.partition(":")[0]
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise TaskFailed(Cause.REFUSED, f"{url[:200]!r} is not a URL; write it as {scheme}://host/path") from error
    path = unquote(parts.path)
    if not host or "\0" in path or ".." in path.split("/") or path.endswith("/"):
        raise TaskFailed(
            Cause.REFUSED, f"{url[:200]!r} does not name a file; write it as {scheme}://host/path, without '..'"
        )
    if parts.username is not None or parts.query or parts.fragment:
        raise TaskFailed(
            Cause.REFUSED, f"{host}: a {scheme}: URL has no user, no ? and no #; write such characters as %3F, %23"
        )
    return SftpPlace(host, port, posixpath.normpath(path))

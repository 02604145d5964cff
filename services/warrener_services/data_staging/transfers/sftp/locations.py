"""Parses `sftp://host/absolute/path` URLs, and checks them against the directories in `WARRENER_STAGE_SFTP`."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import unquote, urlsplit

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.ssh.connections import SshHost

READ_ONLY_PREFIX = "ro:"


@dataclass(frozen=True, slots=True)
class SftpLocation:
    """A file on an SSH host. `host_name` is the host as written in the settings, including the URL's port if any."""

    host: str
    port: int | None
    path: str

    @property
    def ssh_host(self) -> SshHost:
        return self.host, self.port

    @property
    def host_name(self) -> str:
        return self.host if self.port is None else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class SftpRoot:
    """A directory on an SSH host that staging may use."""

    host: str
    directory: str
    is_writable: bool

    @classmethod
    def parse(cls, text: str) -> SftpRoot:
        """Parse `host/directory`, or `ro:host/directory` for a read-only root."""
        host, _, directory = text.removeprefix(READ_ONLY_PREFIX).partition("/")
        return cls(host.lower(), posixpath.normpath(f"/{directory}"), not text.startswith(READ_ONLY_PREFIX))

    def contains(self, location: SftpLocation) -> bool:
        return location.host_name == self.host and is_within(location.path, self.directory)


def resolve_location(roots: Sequence[SftpRoot], url: str, *, writing: bool) -> tuple[SftpLocation, SftpRoot]:
    """Parse a URL, and return its location and the root that contains it.

    Raises:
        TaskFailedError: If the URL is invalid or no root allows the access. The cause is `REJECTED`.
    """
    location = _parse_location(url)
    for root in roots:
        if root.contains(location) and (root.is_writable or not writing):
            return location, root
    allowed = ", ".join(f"{root.host}{root.directory}" for root in roots if root.is_writable or not writing)
    raise TaskFailedError(
        FailureCause.REJECTED,
        f"{url} is outside the directories that staging may {'write' if writing else 'read'} on SSH hosts "
        f"({allowed or 'none'}): an operator can add its directory to the worker's WARRENER_STAGE_SFTP",
    )


def is_within(path: str, directory: str) -> bool:
    """Return whether a path equals a directory or is inside it."""
    return path == directory or path.startswith(f"{directory.rstrip('/')}/")


def _parse_location(url: str) -> SftpLocation:
    scheme = url.partition(":")[0]
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise TaskFailedError(
            FailureCause.REJECTED, f"{url[:200]!r} is not a URL; write it as {scheme}://host/path"
        ) from error
    path = unquote(parts.path)
    if not host or "\0" in path or ".." in path.split("/") or path.endswith("/"):
        raise TaskFailedError(
            FailureCause.REJECTED, f"{url[:200]!r} does not name a file; write it as {scheme}://host/path, without '..'"
        )
    if parts.username is not None or parts.query or parts.fragment:
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"{host}: {scheme}: URLs cannot contain a user, ? or #; encode these characters as %3F and %23",
        )
    return SftpLocation(host, port, posixpath.normpath(path))

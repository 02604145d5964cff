"""What the transfers for SSH hosts share: their URLs, the directories that they may use, and direct copies.

A URL has the form `SCHEME://host/absolute/path`, and must be inside one of the directories in `WARRENER_STAGE_SFTP`.
Without that setting, a single user's server allows every host that passes the checks of `StagingConnectionPool`.
"""

from __future__ import annotations

import asyncio
import posixpath
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Self
from urllib.parse import unquote, urlsplit

from warrener.config.settings import SiteSettings
from warrener.config.target_address import list_registered_targets
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.transfers.address_checks import resolve_allowed_addresses
from warrener.fs.project_roots import READ_ONLY_PREFIX, expand_roots
from warrener.plugins import PluginGroup
from warrener.ssh.client import DEFAULT_SSH_PORT, SshDestination, SshHost
from warrener.ssh.connections import SshConnectionPool, uses_own_credentials

_ANY_HOST: Final = "*"


def list_ssh_roots(settings: SiteSettings) -> Sequence[str]:
    """Return the directories on SSH hosts that workflows may use, in the format of `WARRENER_STAGE_SFTP`."""
    return settings.stage_sftp or ([f"{_ANY_HOST}/"] if uses_own_credentials(settings) else [])


class StagingConnectionPool(SshConnectionPool):
    """Connects to the hosts that workflows name.

    A host that the settings do not name must have a known host key, and a public address like a web server. The address
    is that of the host which the SSH configuration substitutes for the name.
    """

    state: Path | None = None
    """The state directory. The hosts of its targets count as named, even if they are added later."""
    named_hosts: frozenset[str] = frozenset()
    private_hosts: frozenset[str] = frozenset()

    @classmethod
    def from_settings(cls, settings: SiteSettings, *, user: str = "") -> Self:
        pool = super().from_settings(settings, user=user)
        named = {AllowedSshDirectory.parse(root).host for root in settings.stage_sftp}
        pool.state = settings.state
        pool.named_hosts = frozenset(named)
        pool.private_hosts = frozenset(map(str.lower, settings.stage_hosts))
        return pool

    async def resolve(self, host: SshHost) -> SshDestination:
        """Return the configuration for a host. Raises `TaskFailedError` if its address is not allowed."""
        destination = await super().resolve(host)
        name = SshLocation(*host, "").host_name
        targets = await asyncio.to_thread(list_registered_targets, self.state) if self.state else ()
        if name in self.named_hosts:
            return destination
        for target in targets:
            if (target.host, target.port) == host:  # A URL in a workflow cannot name the user.
                return await replace(self.client, user=target.user).resolve(host) if target.user else destination
        real_name = destination.get("hostname")
        port = int(destination.get("port"))
        if not {name.lower(), real_name.lower(), f"{real_name.lower()}:{port}"} & self.private_hosts:
            if destination.proxy:
                raise TaskFailedError(
                    FailureCause.REJECTED,
                    f"{name} is behind a proxy, so its address cannot be checked; allow it in WARRENER_STAGE_HOSTS",
                )
            await resolve_allowed_addresses(real_name, port, self.private_hosts)
        return replace(destination, arguments=["-oStrictHostKeyChecking=yes", *destination.arguments])


@dataclass(frozen=True, slots=True)
class SshLocation:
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
class AllowedSshDirectory:
    """A directory on an SSH host that staging may use."""

    host: str
    directory: str
    is_writable: bool

    @classmethod
    def parse(cls, text: str) -> AllowedSshDirectory:
        """Parse `host/directory`, or `ro:host/directory` for a read-only root."""
        host, _, directory = text.removeprefix(READ_ONLY_PREFIX).partition("/")
        return cls(host, posixpath.normpath(f"/{directory}"), not text.startswith(READ_ONLY_PREFIX))

    def contains(self, location: SshLocation) -> bool:
        return self.host.lower() in (location.host_name.lower(), _ANY_HOST) and is_within(location.path, self.directory)


def resolve_location(
    roots: Sequence[AllowedSshDirectory], url: str, *, writing: bool
) -> tuple[SshLocation, AllowedSshDirectory]:
    """Parse a URL, and return its location and the root that contains it.

    Raises:
        TaskFailedError: If the URL is invalid or no root allows the access. The cause is `REJECTED`.
    """
    location = _parse_location(url)
    roots = [replace(root, directory=directory) for root in roots for directory in expand_roots([root.directory])]
    for root in roots:
        if root.contains(location) and (root.is_writable or not writing):
            if root.host == _ANY_HOST:
                return location, replace(root, host=location.host_name)
            # The spelling selects a section of the SSH configuration, so it is not for the workflow to choose.
            return replace(location, host=root.host[: len(location.host)]), root
    allowed = ", ".join(f"{root.host}{root.directory}" for root in roots if root.is_writable or not writing)
    raise TaskFailedError(
        FailureCause.REJECTED,
        f"{url} is outside the directories that staging may {'write' if writing else 'read'} on SSH hosts "
        f"({allowed or 'none'}): an operator can add its directory to the worker's WARRENER_STAGE_SFTP",
    )


def normalize_ssh_url(url: str) -> str:
    """Return a canonical form of a URL that is the same for all SSH schemes."""
    parts = urlsplit(url)
    return f"ssh://{parts.hostname}:{parts.port or DEFAULT_SSH_PORT}{normalize_path(unquote(parts.path))}"


def is_within(path: str, directory: str) -> bool:
    """Return whether a path equals a directory or is inside it."""
    return path == directory or path.startswith(f"{directory.rstrip('/')}/")


def _parse_location(url: str) -> SshLocation:
    scheme = url.partition(":")[0]
    try:
        parts = urlsplit(url)
        host = parts.hostname
        port = parts.port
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
    host = parts.netloc.removeprefix("[")[: len(host)]  # SSH aliases are case-sensitive.
    return SshLocation(host, port, posixpath.normpath(path))


class SshHostToHostCopier(ABC):
    """Copies a file from one SSH host to another without passing it through the worker.

    If `WARRENER_STAGE_DIRECT` is set, the SFTP transfer uses the implementation named `ssh` for large files.

    Args:
        hosts: The worker's SSH connections.
        allowed: The entries of `WARRENER_STAGE_DIRECT`.
    """

    def __init__(self, hosts: SshConnectionPool, allowed: Sequence[str]) -> None:
        self.hosts = hosts
        self.allowed = allowed

    @abstractmethod
    def can_copy(self, source: SshLocation, to: SshLocation) -> bool:
        """Return whether the operator allows direct copies between the hosts of two files."""

    @abstractmethod
    async def copy(self, source: SshLocation, to: SshLocation, size_bytes: int, sha256: str) -> None:
        """Copy a file, and verify the checksum of the copy.

        Raises:
            UnavailableError: If the copy fails. The caller then removes `to`, and copies the file through the worker.
        """


DIRECT_COPIERS: Final = PluginGroup[SshHostToHostCopier](
    "warrener.direct_copiers", "direct copier", SshHostToHostCopier
)

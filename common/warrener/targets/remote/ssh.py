"""Channels to SSH hosts, each a session of the one connection that a host has."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from warrener.core.errors import UnavailableError, describe_error, explain_connection_error
from warrener.ssh.connections import SshConnectionPool, SshHost
from warrener.targets.remote.bootstrap import BOOTSTRAP_SCRIPT
from warrener.targets.remote.channel import ChannelFactory, RpcChannel

_COMMAND = '-I -u -c "import sys; exec(sys.stdin.buffer.read(int(sys.stdin.buffer.readline())))"'
"""Without any character that a login shell, whichever it is, takes for something else."""


def build_url_connector(hosts: SshConnectionPool, url: str, python: str, **options: Any) -> ChannelFactory:
    """Return what makes a channel to the host and folder of a URL (`ssh://host/folder`)."""
    parts = urlsplit(url)
    return build_ssh_connector(hosts, (parts.hostname or "", parts.port), python, {"root": parts.path, **options})


def build_ssh_connector(
    hosts: SshConnectionPool, host: SshHost, python: str, options: Mapping[str, Any]
) -> ChannelFactory:
    """Return what makes a channel to a host.

    `said` is for the `main` of the module that runs there: `serve`, unless `program` names another one.
    """

    async def connect() -> RpcChannel:
        import asyncssh

        try:
            process = await hosts.start_process(host, f"exec {shlex.quote(python)} {_COMMAND}")
        except (asyncssh.Error, TimeoutError) as error:
            raise UnavailableError(
                f"{host[0]} runs no command for us: {explain_connection_error(describe_error(error))}"
            ) from error
        with suppress(BrokenPipeError):  # without a Python the command may have ended by now; the channel says so
            process.stdin.write(b"%d\n" % len(BOOTSTRAP_SCRIPT.encode()) + BOOTSTRAP_SCRIPT.encode())
        channel = RpcChannel(process.stdout, process.stdin, process.close)
        try:
            await channel.handshake(options)
        except UnavailableError as error:
            raise UnavailableError(f"{host[0]}: {error}") from error
        return channel

    return connect

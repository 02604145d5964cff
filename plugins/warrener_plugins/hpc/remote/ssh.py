"""Opens RPC channels over SSH. Each channel is a session on the host's shared connection."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from warrener.config.target_address import parse_target_address
from warrener.core.errors import UnavailableError, describe_error, explain_connection_error
from warrener.ssh.connections import SshConnectionPool, SshHost
from warrener_plugins.hpc.remote.bootstrap import BOOTSTRAP_SCRIPT
from warrener_plugins.hpc.remote.rpc_channel import ChannelFactory, RemoteHelperRpcChannel

_COMMAND = '-I -u -c "import sys; exec(sys.stdin.buffer.read(int(sys.stdin.buffer.readline())))"'
"""The Python arguments. They avoid every character that any login shell would interpret inside the quotes."""


def build_url_connector(hosts: SshConnectionPool, url: str, python: str, **options: Any) -> ChannelFactory:
    """Return a function that opens a channel to the host and directory of a URL (`ssh://host/directory`)."""
    parts = parse_target_address(url)
    return build_ssh_connector(hosts, (parts.host, parts.port), python, {"root": parts.directory, **options})


def build_ssh_connector(
    hosts: SshConnectionPool, host: SshHost, python: str, options: Mapping[str, Any]
) -> ChannelFactory:
    """Return a function that starts a helper on a host and opens a channel to it.

    `options` is passed to the helper's `main` function. The helper is `target_server`, unless `options["module"]`
    names another module.
    """

    async def connect() -> RemoteHelperRpcChannel:
        import asyncssh

        try:
            process = await hosts.start_process(host, f"exec {shlex.quote(python)} {_COMMAND}")
        except (asyncssh.Error, TimeoutError) as error:
            raise UnavailableError(
                f"cannot run a command on {host[0]}: {explain_connection_error(describe_error(error))}"
            ) from error
        # If the host has no Python, the command may already have exited. The handshake reports that.
        with suppress(BrokenPipeError):
            process.stdin.write(b"%d\n" % len(BOOTSTRAP_SCRIPT.encode()) + BOOTSTRAP_SCRIPT.encode())
        channel = RemoteHelperRpcChannel(process.stdout, process.stdin, process.close)
        try:
            await channel.handshake(options)
        except UnavailableError as error:
            raise UnavailableError(f"{host[0]}: {error}") from error
        return channel

    return connect

"""Starts a helper on an SSH host, opens an RPC channel to it, and forwards its log."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any, Final

import structlog

from warrener.config.target_address import parse_target_address
from warrener.core.errors import UnavailableError
from warrener.ssh.client import SshHost
from warrener.ssh.connections import SshConnectionPool
from warrener.ssh.startup import RemotePython
from warrener_plugins.hpc.remote.bootstrap import BOOTSTRAP_SCRIPT
from warrener_plugins.hpc.remote.rpc_channel import ChannelFactory, RemoteHelperRpcChannel, RpcChannelClosedError

log = structlog.get_logger(__name__)

_MAX_LOG_LINES_PER_MINUTE: Final = 1_000


def build_url_connector(hosts: SshConnectionPool, url: str, python: str, **options: Any) -> ChannelFactory:
    """Return a function that opens a channel to the host and directory of a URL (`ssh://host/directory`)."""
    parts = parse_target_address(url)
    return build_ssh_connector(hosts, (parts.host, parts.port), python, {"root": parts.directory, **options})


def build_ssh_connector(
    hosts: SshConnectionPool, host: SshHost, python: str, options: Mapping[str, Any]
) -> ChannelFactory:
    """Return a function that starts a helper on a host and opens a channel to it.

    `options` is passed to the helper's `main` function. The helper is `target_server`, unless `options["module"]`
    names another module. `options["init"]` holds Bash lines that run before Python starts.
    """

    async def connect() -> RemoteHelperRpcChannel:
        session = await RemotePython(hosts, host, python, options.get("init", "")).start(BOOTSTRAP_SCRIPT)
        session.on_error_line = _HelperLogForwarder(host[0]).forward
        channel = RemoteHelperRpcChannel(session.stdout, session, session.close)
        with ExitStack() as undo:
            undo.callback(channel.close)
            try:
                await channel.handshake(options)
            except RpcChannelClosedError as error:
                await session.wait()
                raise UnavailableError(f"{host[0]} reported {session.error_output}: {error}") from error
            except UnavailableError as error:
                raise UnavailableError(f"{host[0]}: {error}") from error
            undo.pop_all()
        return channel

    return connect


class _HelperLogForwarder:
    """Writes a helper's error output to this process's log. The host is not trusted, so the rate is limited."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._minute = 0.0
        self._count = 0

    def forward(self, line: str) -> None:
        try:
            fields = dict(json.loads(line))
            level = logging.getLevelNamesMapping()[str(fields.pop("level")).upper()]
            event = str(fields.pop("event"))
        except (ValueError, TypeError, KeyError, RecursionError):
            level = logging.INFO
            event = "error output on an SSH host"
            fields = {"line": line}
        minute = time.monotonic() // 60
        self._count = self._count + 1 if minute == self._minute else 1
        self._minute = minute
        if self._count <= _MAX_LOG_LINES_PER_MINUTE:
            event = "".join(filter(str.isprintable, event))
            log.log(max(level, logging.DEBUG), event, remote_host=self._host, details=fields)
        elif self._count == _MAX_LOG_LINES_PER_MINUTE + 1:
            log.warning("dropping the log of an SSH host for up to a minute", remote_host=self._host)

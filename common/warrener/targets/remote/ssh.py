"""Channels to SSH hosts, each a session of the one connection that a host has."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from warrener.core.errors import Unavailable, in_short, plain_words
from warrener.ssh.connections import Host, SshHosts
from warrener.targets.remote.bootstrap import START
from warrener.targets.remote.channel import Channel, Connect

_COMMAND = '-I -u -c "import sys; exec(sys.stdin.buffer.read(int(sys.stdin.buffer.readline())))"'
"""Without any character that a login shell, whichever it is, takes for something else."""


def at_url(hosts: SshHosts, url: str, python: str, **said: Any) -> Connect:
    """Return what makes a channel to the host and folder of a URL (`ssh://host/folder`)."""
    there = urlsplit(url)
    return by_ssh(hosts, (there.hostname or "", there.port), python, {"root": there.path, **said})


def by_ssh(hosts: SshHosts, host: Host, python: str, said: Mapping[str, Any]) -> Connect:
    """Return what makes a channel to a host.

    `said` is for the `main` of the module that runs there: `serve`, unless `program` names another one.
    """

    async def connect() -> Channel:
        import asyncssh

        try:
            process = await hosts.begin(host, f"exec {shlex.quote(python)} {_COMMAND}")
        except (asyncssh.Error, TimeoutError) as error:
            raise Unavailable(f"{host[0]} runs no command for us: {plain_words(in_short(error))}") from error
        with suppress(BrokenPipeError):  # without a Python the command may have ended by now; the channel says so
            process.stdin.write(b"%d\n" % len(START.encode()) + START.encode())
        channel = Channel(process.stdout, process.stdin, process.close)
        try:
            await channel.begin(said)
        except Unavailable as error:
            raise Unavailable(f"{host[0]}: {error}") from error
        return channel

    return connect

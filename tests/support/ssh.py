"""Private SSH servers that all tests of a process share, and factories for remote targets that use them."""

from __future__ import annotations

import atexit
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

import psutil

from tests.support.servers.sshd import SshServer
from warrener.config.settings import Settings
from warrener.ssh.client import run_program
from warrener.ssh.connections import SshConnectionPool
from warrener_plugins.hpc.remote.ssh import build_ssh_connector
from warrener_plugins.hpc.remote.target import RemoteTarget

_opened: list[SshConnectionPool] = []


@cache
def get_shared_sshd() -> SshServer:
    """Start an SSH server that stops when this process exits."""
    return _start(SshServer(_make_temp_dir()))


@cache
def get_noisy_sshd(name: str, *, with_sftp: bool = True) -> SshServer:
    """Start an SSH server whose shell prints a greeting before each command. `HOME` is the server's directory."""
    directory = _make_temp_dir()
    (directory / "bin").mkdir()
    (directory / ".bashrc").write_text(f"echo Welcome to {name}" if with_sftp else "printf 'Welcome\\n\\377 no break'")
    variables = f"HOME={directory} TMPDIR={directory} PATH={directory}/bin:/usr/bin:/bin"
    return _start(SshServer(directory, with_sftp=with_sftp, SetEnv=variables))


@contextmanager
def replace_program(server: SshServer, program: str, script: str) -> Iterator[None]:
    """Replace an executable with a shell script, on a server from `get_noisy_sshd`."""
    file = server.directory / "bin" / program
    file.write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{script}\n")
    file.chmod(0o755)
    try:
        yield
    finally:
        file.unlink()


def _make_temp_dir() -> Path:
    directory = Path(tempfile.mkdtemp(prefix="warrener-sshd-"))
    directory.chmod(0o755)
    return directory


def _start(server: SshServer) -> SshServer:
    atexit.register(server.stop)
    server.start()
    return server


def make_remote_target(client: Path, port: int, overrides: Mapping[str, Any]) -> RemoteTarget:
    """Create a remote target for the SSH server on this port, as a worker does each time it starts."""
    hosts = SshConnectionPool(client)
    _opened.append(hosts)
    remote_config = {"worker": "hpc", "orphan_after_s": None, "timeouts": {}, **overrides}
    return RemoteTarget(build_ssh_connector(hosts, ("127.0.0.1", port), sys.executable, remote_config), Random())


def make_ssh_settings(directory: Path, server: SshServer | None = None, **more: Any) -> Settings:
    """Return the settings for a worker that runs its jobs over SSH, in the subdirectory `there` of `directory`."""
    server = server or get_shared_sshd()
    ssh_settings = {"ssh": server.client, "target": f"ssh://127.0.0.1:{server.port}{directory}/there"}
    return Settings(**{"state": directory, "target_python": sys.executable, **ssh_settings, **more})


async def close_hosts() -> None:
    """Close the SSH connections of all targets that `make_remote_target` created."""
    while _opened:
        await _opened.pop().close()


async def cut_connections(hosts: SshConnectionPool) -> None:
    """End the connections that a pool uses, as a network failure would, and wait until its sessions notice."""
    sessions, paths = [*hosts._sessions], {*map(str, hosts._own_sockets)}
    for session in sessions:  # A session may share a connection that another pool has opened.
        with suppress(psutil.Error, ValueError):
            if not session.has_ended:
                argv = psutil.Process(session._process.pid).cmdline()
                paths.add(argv[argv.index("-S") + 1])
    for path in paths:
        await run_program(["ssh", "-F", "/dev/null", "-S", path, "-O", "exit", "unused"])
    for session in sessions:
        assert await session.wait() is not None, f"a session has survived the end of {paths}"

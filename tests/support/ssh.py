"""A private sshd for all tests of a process."""

from __future__ import annotations

import atexit
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

from tests.support.servers.sshd import SshServer
from warrener.config.settings import Settings
from warrener.ssh.connections import SshHosts
from warrener.targets.remote.ssh import by_ssh
from warrener.targets.remote.target import RemoteTarget

_opened: list[SshHosts] = []


@cache
def shared_sshd() -> SshServer:
    """Start a server that ends with this process."""
    return _started(SshServer(_new_folder()))


@cache
def noisy_sshd(name: str, *, with_sftp: bool = True) -> SshServer:
    """Start a server whose account is at home in the server's folder, and whose bash greets before each command."""
    folder = _new_folder()
    (folder / "bin").mkdir()
    (folder / ".bashrc").write_text(f"echo Welcome to {name}" if with_sftp else "printf 'Welcome\\n\\377 no break'")
    variables = f"HOME={folder} TMPDIR={folder} PATH={folder}/bin:/usr/bin:/bin"
    return _started(SshServer(folder, with_sftp=with_sftp, SetEnv=variables))


@contextmanager
def replaced(server: SshServer, program: str, script: str) -> Iterator[None]:
    """Let a noisy server run a script in the place of a program."""
    file = server.folder / "bin" / program
    file.write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{script}\n")
    file.chmod(0o755)
    try:
        yield
    finally:
        file.unlink()


def _new_folder() -> Path:
    folder = Path(tempfile.mkdtemp(prefix="warrener-sshd-"))
    folder.chmod(0o755)
    return folder


def _started(server: SshServer) -> SshServer:
    atexit.register(server.stop)
    server.start()
    return server


def remote_target(client: Path, port: int, said: Mapping[str, Any]) -> RemoteTarget:
    """Make a target on the SSH host at this port, as each life of its worker does."""
    hosts = SshHosts(client)
    _opened.append(hosts)
    told = {"worker": "hpc", "orphan_after_s": None, "patience": {}, **said}
    return RemoteTarget(by_ssh(hosts, ("127.0.0.1", port), sys.executable, told), Random())


def behind_ssh(folder: Path, server: SshServer | None = None, **more: Any) -> Settings:
    """Return the settings of a worker whose jobs run in `there` of a folder, behind SSH."""
    server = server or shared_sshd()
    way = {"ssh": server.client, "jobs_at": f"ssh://127.0.0.1:{server.port}{folder}/there"}
    return Settings(**{"state": folder, "jobs_python": sys.executable, **way, **more})


async def close_hosts() -> None:
    """End the connections of all these targets."""
    while _opened:
        await _opened.pop().close()

"""A private OpenSSH server on 127.0.0.1, with a user key and the client configuration for connecting to it."""

from __future__ import annotations

import getpass
import os
import signal
import socket
from contextlib import suppress
from pathlib import Path

from tests.support.servers.process import (
    HOST,
    ManagedProcess,
    find_free_port,
    find_program,
    list_descendants,
    run_command,
)

_PACKAGES = "openssh-server"


class SshServer:
    """An SSH server that accepts the current user. The `client` directory holds `known_hosts`, `config` and a key."""

    def __init__(self, directory: Path, *, with_sftp: bool = True, user: str = "", **extra_config: str) -> None:
        """Prepare a server. `extra_config` holds additional settings for sshd_config.

        Clients log in as `user`, who must be able to read `directory`, or else as the current user.
        """
        self._user = user or getpass.getuser()
        self.directory, self.client, self.port = directory, directory / "client", find_free_port()
        extra_config = {"Subsystem": "sftp internal-sftp", **extra_config} if with_sftp else extra_config
        if not user and "HOME=" not in (variables := extra_config.get("SetEnv", "")):
            # Otherwise, remote helpers would run the login profile of the person who runs the tests.
            extra_config = {**extra_config, "SetEnv": f"SHELL=/bin/true {variables}"}
        self._extra_config = "".join(f"{name} {value}\n" for name, value in extra_config.items())
        self._server: ManagedProcess | None = None
        self.wrapper: list[str] = []
        """A command that runs the server, for example in another namespace."""

    def start(self) -> None:
        if not self.client.exists():
            self._configure()
        command = [*self.wrapper, _find_binary("sshd"), "-D", "-e", "-f", self.directory / "sshd_config"]
        self._server = ManagedProcess.start("sshd", command, log=self.directory / "sshd.log")
        self._server.wait_until(self._is_listening)

    def stop(self) -> None:
        if self._server is not None:
            self._server.kill()  # This also kills its sessions.

    def drop_connections(self) -> None:
        """Kill the server and all its connections, but not the processes that users started through them."""
        server = self.process
        for pid in (*list_descendants(server.pid), server.pid):
            with suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text().strip().startswith("sshd"):
                    os.kill(pid, signal.SIGKILL)
        server.reap()

    @property
    def process(self) -> ManagedProcess:
        assert self._server is not None
        return self._server

    def _configure(self) -> None:
        self.client.mkdir(parents=True)
        for key in (self.directory / "host_key", self.client / "id_ed25519"):
            run_command(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key)], description="ssh-keygen")
        (self.directory / "authorized_keys").write_text((self.client / "id_ed25519.pub").read_text())
        host_key = (self.directory / "host_key.pub").read_text()
        (self.client / "known_hosts").write_text(f"[{HOST}]:{self.port} {host_key}")
        (self.client / "config").write_text(f"Host *\n  User {self._user}\n")
        (self.directory / "sshd_config").write_text(
            f"ListenAddress {HOST}\nPort {self.port}\nHostKey {self.directory}/host_key\nPidFile none\n"
            f"StrictModes no\nPermitRootLogin yes\nPasswordAuthentication no\nPermitUserRC no\n"
            f"AuthorizedKeysFile {self.directory}/authorized_keys\n{self._extra_config}"
        )
        if os.geteuid() == 0:
            Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)  # sshd refuses to start without this directory.

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            probe.settimeout(1)
            return probe.connect_ex((HOST, self.port)) == 0


def _find_binary(name: str) -> Path:
    return find_program(name, package=_PACKAGES, search_dirs=[Path("/usr/sbin")])

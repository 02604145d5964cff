"""A private sshd of OpenSSH on 127.0.0.1, with a user's key and the files that lead an SSH client to it."""

from __future__ import annotations

import getpass
import os
import signal
import socket
from contextlib import suppress
from pathlib import Path

from tests.support.servers.process import HOST, Process, descendants, find_program, free_port, output_of

_PACKAGES = "openssh-server"


class SshServer:
    """A server to which the present user can log in. `client` has `known_hosts`, `config` and a key."""

    def __init__(self, folder: Path, *, with_sftp: bool = True, **more: str) -> None:
        """`more`: further lines of sshd_config."""
        self.folder, self.client, self.port = folder, folder / "client", free_port()
        more = {"Subsystem": "sftp internal-sftp", **more} if with_sftp else more
        self._more = "".join(f"{name} {value}\n" for name, value in more.items())
        self._server: Process | None = None

    def start(self) -> None:
        if not self.client.exists():
            self._configure()
        command = [_program("sshd"), "-D", "-e", "-f", self.folder / "sshd_config"]
        self._server = Process.start("sshd", command, log=self.folder / "sshd.log")
        self._server.wait_until(self._answers)

    def stop(self) -> None:
        if self._server is not None:
            self._server.kill()  # with its sessions

    def drop(self) -> None:
        """End the server with all connections, and leave alone what their users have started."""
        server = self.process
        for pid in (*descendants(server.pid), server.pid):
            with suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text().strip().startswith("sshd"):
                    os.kill(pid, signal.SIGKILL)
        server.reap()

    @property
    def process(self) -> Process:
        assert self._server is not None
        return self._server

    def _configure(self) -> None:
        self.client.mkdir(parents=True)
        for key in (self.folder / "host_key", self.client / "id_ed25519"):
            output_of(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key)], what="ssh-keygen")
        (self.folder / "authorized_keys").write_text((self.client / "id_ed25519.pub").read_text())
        host_key = (self.folder / "host_key.pub").read_text()
        (self.client / "known_hosts").write_text(f"[{HOST}]:{self.port} {host_key}")
        (self.client / "config").write_text(f"Host *\n  User {getpass.getuser()}\n")
        (self.folder / "sshd_config").write_text(
            f"ListenAddress {HOST}\nPort {self.port}\nHostKey {self.folder}/host_key\nPidFile none\nUsePAM no\n"
            f"StrictModes no\nPermitRootLogin yes\nPasswordAuthentication no\n"
            f"AuthorizedKeysFile {self.folder}/authorized_keys\n{self._more}"
        )
        if os.geteuid() == 0:
            Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)  # sshd refuses to begin without it

    def _answers(self) -> bool:
        with socket.socket() as probe:
            probe.settimeout(1)
            return probe.connect_ex((HOST, self.port)) == 0


def _program(name: str) -> Path:
    return find_program(name, package=_PACKAGES, places=[Path("/usr/sbin")])

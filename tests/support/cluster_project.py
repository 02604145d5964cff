"""An ordinary user's project, with a host behind SSH that may be a Slurm cluster."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.account import get_ordinary_account
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.waiting import wait_until_sync
from warrener.client.remote.installation import INSTALLATIONS_DIR, get_installation_name
from warrener.config.state_directory import read_record

CLUSTER = "slurm+ssh://HPC"


@dataclass
class Project:
    """A directory on the user's machine. The SSH alias `HPC` leads to a host with another home directory."""

    directory: Path
    remote_home: Path
    env: dict[str, str]
    sshd: SshServer

    def start(self, *argv: object, **env: str) -> subprocess.Popen[str]:
        account = get_ordinary_account()
        argv = (account.python, "-m", "warrener_services.cli", *argv[1:]) if argv[0] == "warrener" else argv
        return subprocess.Popen(
            account.wrap_command(*argv), cwd=self.directory, env=self.env | env, text=True, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )  # fmt: skip

    def run(self, *argv: object, exit_code: int = 0, **env: str) -> str:
        process = self.start(*argv, **env)
        try:
            output, _ = process.communicate(timeout=300)
        finally:
            process.kill()
        print(*argv, f"\n{output}")  # noqa: T201
        assert process.returncode == exit_code, output
        return output

    def start_on_login_node(self, host: str, *arguments: str) -> subprocess.Popen[str]:
        """Start a `warrener` command in the project's directory on the cluster, on a node with this host name."""
        account = get_ordinary_account()
        command = account.wrap_command(account.python, "-m", "warrener_services.cli", *arguments)
        return subprocess.Popen(
            ["unshare", "--uts", "sh", "-c", f'hostname {host} && exec "$@"', "sh", *command],
            cwd=self.remote_directory, env=self.env | {"HOME": str(self.remote_home)}, text=True,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip

    def write(self, name: str, **workflow: object) -> None:
        (self.directory / name).write_text(json.dumps({"workflow": "w", **workflow}))

    def read_lines(self, name: str) -> list[str]:
        path = self.directory / name
        return path.read_text().splitlines() if path.exists() else []

    def link_installation(self) -> None:
        """Let `--on HPC` find this installation on the host, which saves the time to install it there."""
        path = Path(INSTALLATIONS_DIR.replace("~", str(self.remote_home)), get_installation_name())
        self.run("mkdir", "-p", path.parent)
        path.symlink_to(get_ordinary_account().python.parents[1])

    @property
    def remote_directory(self) -> Path:
        """The directory that `--on HPC` has created for the project."""
        (directory,) = self.remote_home.glob("warrener-projects/*")
        return directory

    def kill_server(self, directory: Path | None = None) -> None:
        if record := read_record((directory or self.directory) / ".warrener"):
            with suppress(ProcessLookupError):
                os.kill(record.pid, signal.SIGKILL)

    def wait_for_server_exit(self) -> None:
        wait_until_sync(lambda: read_record(self.directory / ".warrener") is None, timeout_s=200)


@contextmanager
def open_project(slurm: SlurmServer | None = None, remote_env: str = "") -> Iterator[Project]:
    """Yield a new project. `remote_env` has further variables of the host, as `NAME=VALUE ...`."""
    account = get_ordinary_account()
    directory, remote = account.make_directory(), account.make_directory()
    variables = f"HOME={remote} {remote_env}" + (f" SLURM_CONF={slurm.env['SLURM_CONF']}" if slurm else "")
    sshd = SshServer(remote / "sshd", user=account.name, SetEnv=variables)
    sshd.start()
    config = sshd.client / "config"
    config.write_text(f"Host HPC\n  HostName 127.0.0.1\n  Port {sshd.port}\n{config.read_text()}")
    subprocess.run(["chown", "-R", account.name, sshd.client], check=True)
    env = {"HOME": str(directory), "PATH": f"{account.python.parent}:/usr/bin:/bin", "WARRENER_SSH": str(sshd.client)}
    env["WARRENER_IDLE_TIMEOUT"] = "0"
    env |= {"WARRENER_LOAD_THROTTLE": "false", "COLUMNS": "200"}
    project = Project(directory, remote, {**(slurm.env if slurm else {}), **env}, sshd)
    try:
        yield project
    finally:
        (directory / "go").touch()
        for served in (directory, *remote.glob("warrener-projects/*")):
            project.kill_server(served)
        sshd.stop()
        print(*project.read_lines(".warrener/server.log"), sep="\n", file=sys.stderr)  # noqa: T201
    assert not any(line.startswith("Traceback") for line in project.read_lines(".warrener/server.log"))

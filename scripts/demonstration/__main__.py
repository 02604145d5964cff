"""Run a command with temporary servers. Usage: python -m demonstration (--slurm | --fleet) COMMAND..."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.support.account import get_ordinary_account
from tests.support.servers.installation import SERVICES, LocalInstallation
from tests.support.servers.process import ServerError, install_cleanup_signal_handlers
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from warrener.local.ui_links import is_private_terminal


def main() -> int:
    install_cleanup_signal_handlers()
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    run_with_servers = {"--slurm": _run_with_slurm, "--fleet": _run_with_fleet}[sys.argv[1]]
    try:
        with tempfile.TemporaryDirectory(prefix="warrener-demo-") as directory:
            return run_with_servers(sys.argv[2:], Path(directory))
    except ServerError as error:
        print(f"demo: {error}", file=sys.stderr)
        return 1


def _run_with_slurm(command: Sequence[str], directory: Path) -> int:
    """Send the command's jobs through SSH to a private Slurm cluster, and list them at the end."""
    directory.chmod(0o755)  # The jobs run under another account.
    account, slurm = get_ordinary_account(), SlurmServer(directory)
    home = account.make_directory()
    print("Starting a private Slurm cluster, and an SSH server for its login node")
    with ExitStack() as servers:
        servers.callback(slurm.stop)
        slurm.start()
        sshd = SshServer(home / "sshd", user=account.name, SetEnv=f"HOME={home} SLURM_CONF={slurm.env['SLURM_CONF']}")
        servers.callback(sshd.stop)
        sshd.start()
        target = f"slurm+ssh://127.0.0.1:{sshd.port}"
        exit_code = _run([*command, "--target", target], {"WARRENER_SSH": str(sshd.client)})
        print(f"\n$ squeue --states=all\n{slurm.run('squeue', '--states=all')}")
        return exit_code


def _run_with_fleet(command: Sequence[str], directory: Path) -> int:
    """Run each service as a separate process, with access to the current directory, and list the workers at the end."""
    settings = {"WARRENER_STAGE_ROOTS": str(Path.cwd()), "WARRENER_SITE_ROOT": str(Path.cwd() / ".warrener/site")}
    print("Starting private RabbitMQ, PostgreSQL and Serf servers")
    with LocalInstallation(directory, with_serf=True, settings=settings) as fleet:
        print(f"Starting {', '.join(SERVICES)}")
        fleet.start()
        fleet.wait_until("gateway", (fleet.state / "gateway.sock").exists)
        is_watched = sys.stdin.isatty() and is_private_terminal(sys.stdout)
        if is_watched:
            _run(["warrener", "ui"], fleet.settings)
        exit_code = _run(command, fleet.settings)
        _run(["warrener", "workers"], fleet.settings)
        if is_watched:
            _run(["warrener", "ui", "last", "--no-browser"], fleet.settings)
            print("Open this link to see the run and the workers. Press Enter to stop the servers.")
            sys.stdin.readline()
        return exit_code


def _run(command: Sequence[str], settings: Mapping[str, str]) -> int:
    print(f"\n$ {shlex.join(command)}")
    return subprocess.run(command, env={**os.environ, **settings}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())

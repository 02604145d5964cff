"""Slurm's accounting: its daemon, with a MariaDB of its own, on 127.0.0.1 and in a folder of their own."""

from __future__ import annotations

import secrets
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

from trials.servers.process import HOST, FleetError, Process, find_program, free_port

_PACKAGES = "slurmdbd mariadb-server"
_SBIN = (Path("/usr/sbin"),)
_CONFIGURATION = """\
AuthType=auth/munge
AuthInfo=socket={folder}/munge/socket
DbdHost={host}
DbdAddr={address}
DbdPort={port}
SlurmUser=root
StorageType=accounting_storage/mysql
StorageHost={address}
StoragePort={database_port}
StorageUser=slurm
StoragePass={password}
StorageLoc=slurm
PidFile={folder}/slurmdbd.pid
"""


class Accounting:
    """The daemon and its database, for the Slurm in this folder. The daemon can be ended, and started again."""

    def __init__(self, folder: Path, host: str) -> None:
        self._folder, self._host = folder, host
        self._port, self._database_port = free_port(), free_port()
        self._database: Process | None = None
        self._daemon: Process | None = None

    @property
    def settings(self) -> Mapping[str, object]:
        """The lines of slurm.conf that lead there."""
        return {
            "AccountingStorageType": "accounting_storage/slurmdbd",
            "AccountingStorageHost": HOST,
            "AccountingStoragePort": self._port,
            "AccountingStoragePass": self._folder / "munge" / "socket",
        }

    def start(self) -> None:
        if self._database is None:
            self._start_database()
        command = [find_program("slurmdbd", package=_PACKAGES, places=_SBIN), "-D"]
        env = {"SLURM_CONF": str(self._folder / "slurm.conf")}
        self._daemon = Process.start("slurmdbd", command, log=self._folder / "slurmdbd.log", env=env)

    @property
    def daemon(self) -> Process:
        if self._daemon is None:
            raise FleetError("this accounting has not been started")
        return self._daemon

    def stop_daemon(self) -> None:
        """Let accounting be away; its database stays."""
        if self._daemon is not None:
            self._daemon.stop(grace_s=5)
            self._daemon = None

    def stop(self) -> None:
        self.stop_daemon()
        if self._database is not None:
            self._database.stop(grace_s=10)
            self._database = None

    def _start_database(self) -> None:
        place, password = self._folder / "database", secrets.token_hex(16)
        place.mkdir(mode=0o700)
        shutil.chown(place, "mysql", "mysql")
        install = find_program("mariadb-install-db", package=_PACKAGES, places=_SBIN)
        options = ["--no-defaults", f"--datadir={place}", "--user=mysql"]
        subprocess.run([install, *options, "--skip-test-db"], check=True, capture_output=True)
        first = self._folder / "first.sql"
        first.write_text(f"CREATE USER slurm IDENTIFIED BY '{password}';\nGRANT ALL ON slurm.* TO slurm;\n")
        shutil.chown(first, "mysql", "mysql")
        first.chmod(0o400)
        server = find_program("mariadbd", package=_PACKAGES, places=_SBIN)
        command = [
            server, *options, f"--bind-address={HOST}", f"--port={self._database_port}", f"--socket={place}/socket",
            f"--pid-file={place}/pid", f"--init-file={first}", "--innodb-lock-wait-timeout=900",
            "--innodb-flush-log-at-trx-commit=0", "--skip-name-resolve",
        ]  # fmt: skip
        self._database = Process.start("mariadbd", command, log=self._folder / "mariadbd.log")
        self._database.wait_until((place / "socket").exists)
        configuration = self._folder / "slurmdbd.conf"
        configuration.touch(0o600)
        text = _CONFIGURATION.format(
            folder=self._folder, host=self._host, address=HOST, port=self._port, password=password,
            database_port=self._database_port,
        )  # fmt: skip
        configuration.write_text(text)

"""A private Slurm cluster on 127.0.0.1 that has its own directory and needs neither systemd nor cgroups.

The daemons run as root, because slurmd switches to the user of each job. Accounting is optional. It adds slurmdbd and a
private MariaDB server.
"""

from __future__ import annotations

import os
import secrets
import shutil
import socket
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests.support.servers.process import HOST, ManagedProcess, ServerError, find_free_port, find_program, run_command

_ACCOUNTING_PACKAGES = "slurmdbd mariadb-server"
_SBIN = (Path("/usr/sbin"),)
_SLURMDBD_CONFIGURATION = """\
AuthType=auth/munge
AuthInfo=socket={directory}/munge/socket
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
PidFile={directory}/slurmdbd.pid
"""


class SlurmAccounting:
    """slurmdbd and its database, for the Slurm cluster in `directory`. The daemon can be stopped and restarted."""

    def __init__(self, directory: Path, host: str) -> None:
        self._directory, self._host = directory, host
        self._port, self._database_port = find_free_port(), find_free_port()
        self._database: ManagedProcess | None = None
        self._daemon: ManagedProcess | None = None

    @property
    def settings(self) -> Mapping[str, object]:
        """The settings in slurm.conf that point to this accounting daemon."""
        return {
            "AccountingStorageType": "accounting_storage/slurmdbd",
            "AccountingStorageHost": HOST,
            "AccountingStoragePort": self._port,
            "AccountingStoragePass": self._directory / "munge" / "socket",
        }

    def start(self) -> None:
        if self._database is None:
            self._start_database()
        command = [find_program("slurmdbd", package=_ACCOUNTING_PACKAGES, search_dirs=_SBIN), "-D"]
        env = {"SLURM_CONF": str(self._directory / "slurm.conf")}
        self._daemon = ManagedProcess.start("slurmdbd", command, log=self._directory / "slurmdbd.log", env=env)

    @property
    def daemon(self) -> ManagedProcess:
        if self._daemon is None:
            raise ServerError("this accounting has not been started")
        return self._daemon

    def stop_daemon(self) -> None:
        """Stop slurmdbd, and keep its database running."""
        if self._daemon is not None:
            self._daemon.stop(grace_s=5)
            self._daemon = None

    def stop(self) -> None:
        self.stop_daemon()
        if self._database is not None:
            self._database.stop(grace_s=10)
            self._database = None

    def _start_database(self) -> None:
        data_dir, password = self._directory / "database", secrets.token_hex(16)
        data_dir.mkdir(mode=0o700)
        shutil.chown(data_dir, "mysql", "mysql")
        install = find_program("mariadb-install-db", package=_ACCOUNTING_PACKAGES, search_dirs=_SBIN)
        options = ["--no-defaults", f"--datadir={data_dir}", "--user=mysql"]
        subprocess.run([install, *options, "--skip-test-db"], check=True, capture_output=True)
        first = self._directory / "first.sql"
        first.write_text(f"CREATE USER slurm IDENTIFIED BY '{password}';\nGRANT ALL ON slurm.* TO slurm;\n")
        shutil.chown(first, "mysql", "mysql")
        first.chmod(0o400)
        server = find_program("mariadbd", package=_ACCOUNTING_PACKAGES, search_dirs=_SBIN)
        command = [
            server, *options, f"--bind-address={HOST}", f"--port={self._database_port}", f"--socket={data_dir}/socket",
            f"--pid-file={data_dir}/pid", f"--init-file={first}", "--innodb-lock-wait-timeout=900",
            "--innodb-flush-log-at-trx-commit=0", "--skip-name-resolve",
        ]  # fmt: skip
        self._database = ManagedProcess.start("mariadbd", command, log=self._directory / "mariadbd.log")
        self._database.wait_until((data_dir / "socket").exists)
        configuration = self._directory / "slurmdbd.conf"
        configuration.touch(0o600)
        text = _SLURMDBD_CONFIGURATION.format(
            directory=self._directory, host=self._host, address=HOST, port=self._port, password=password,
            database_port=self._database_port,
        )  # fmt: skip
        configuration.write_text(text)


_FIRST_CGROUP_CONF_VERSION = 23
"""From this Slurm release on, cgroups must be disabled explicitly. Earlier releases do not know the setting."""
_PACKAGES = "slurmctld slurmd slurm-client munge"
_CONFIGURATION = """\
ClusterName={name}
SlurmctldHost={host}({address})
SlurmctldPort={port}
SlurmUser=root
AuthType=auth/munge
AuthInfo=socket={munge_dir}/socket,cred_expire={requeue_s}
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
StateSaveLocation={directory}/state
SlurmdSpoolDir={directory}/spool-%n
SlurmctldPidFile={directory}/slurmctld.pid
SlurmdPidFile={directory}/slurmd-%n.pid
SlurmdParameters=config_overrides
ReturnToService=2
{more}
NodeName={nodes} NodeHostname={host} NodeAddr={address} Port={ports} CPUs={cpus} RealMemory=8000 {gres}
PartitionName=main Nodes=ALL Default=YES DefMemPerCPU=100 State=UP
"""


class SlurmServer:
    """A Slurm cluster whose controller can be frozen or killed, and restarted with the same state.

    Args:
        extra_config: Additional settings for slurm.conf.
        accounts: Whether to enable job accounting, which `sacct` needs.
        requeue_s: How long a requeued job waits before it can start. This equals the lifetime of its credential.
        gpus: The number of GPUs of each node, at most 2. Ordinary device files stand for them.
        primary: A running cluster whose authentication and accounting this one shares, under the name `second`.
    """

    def __init__(
        self, directory: Path, *, nodes: int = 1, cpus: int = 8, extra_config: Mapping[str, object] | None = None,
        accounts: bool = False, requeue_s: int = 120, gpus: int = 0, primary: SlurmServer | None = None,
    ) -> None:  # fmt: skip
        self.directory, self._nodes, self._cpus = directory, nodes, cpus
        self.accounting: SlurmAccounting | None = SlurmAccounting(directory, _get_hostname()) if accounts else None
        self._gpus, self._primary, self._name = gpus, primary, "second" if primary else "trial"
        accounting = (primary or self).accounting
        settings = {**(extra_config or {}), **(accounting.settings if accounting is not None else {})}
        settings.setdefault("SchedulerParameters", "sched_min_interval=20000,batch_sched_delay=0")
        settings.setdefault("MailProg", "/bin/true")
        if gpus:
            settings["GresTypes"] = "gpu"
        self._requeue_s = requeue_s
        self._extra_config = "\n".join(f"{name}={value}" for name, value in settings.items())
        self._munged: ManagedProcess | None = None
        self._controller: ManagedProcess | None = None
        self._daemons: list[ManagedProcess] = []

    @property
    def env(self) -> dict[str, str]:
        """The environment variable that points Slurm's commands to this cluster."""
        return {"SLURM_CONF": str(self.directory / "slurm.conf")}

    def start(self) -> None:
        if os.geteuid() != 0:
            raise ServerError("a private Slurm needs root: its nodes become the user of each job")
        if self._primary is not None:
            self._configure()
            self._primary.controller.wait_until(self._register_cluster)
        elif self._munged is None:
            self._configure()
            self._start_munge()
            if self.accounting is not None:
                self.accounting.start()
                self.accounting.daemon.wait_until(self._register_cluster)
        self.start_controller()
        if not self._daemons:
            self._daemons = [self._start_node(f"n{number}") for number in range(1, self._nodes + 1)]
        self.controller.wait_until(self._is_ready)

    def stop(self) -> None:
        for process in (*self._daemons, self._controller, self._munged):
            if process is not None:
                process.thaw()
                process.stop(grace_s=3)  # slurmd would wait longer than this for jobs that have just ended.
        self._daemons, self._controller, self._munged = [], None, None
        if self.accounting is not None:
            self.accounting.stop()

    def start_controller(self) -> None:
        """Start the controller with the state that the previous controller saved."""
        command = [_find_binary("slurmctld"), "-D", "-f", self.directory / "slurm.conf"]
        self._controller = ManagedProcess.start(
            "slurmctld", command, log=self.directory / "slurmctld.log", env=self.env
        )

    @property
    def controller(self) -> ManagedProcess:
        if self._controller is None:
            raise ServerError("this Slurm has not been started")
        return self._controller

    def run(self, *command: str) -> str:
        """Run a Slurm command and return its output."""
        return run_command(
            [str(_find_binary(command[0])), *command[1:]], description=command[0], env={**os.environ, **self.env}
        )

    def count_jobs(self) -> int:
        """Return how many jobs the controller knows, including those that ended within `MinJobAge`."""
        return len(self.run("squeue", "-h", "-r", "-t", "all").splitlines())

    def _configure(self) -> None:
        (self.directory / "state").mkdir(parents=True, exist_ok=True)
        ports = [find_free_port() for _ in range(self._nodes)]
        names = [f"n{number}" for number in range(1, self._nodes + 1)]
        text = _CONFIGURATION.format(
            host=_get_hostname(), address=HOST, port=find_free_port(), directory=self.directory,
            nodes=",".join(names), ports=",".join(map(str, ports)), cpus=self._cpus, more=self._extra_config,
            requeue_s=self._requeue_s, name=self._name, munge_dir=(self._primary or self).directory / "munge",
            gres=f"Gres=gpu:{self._gpus}" if self._gpus else "",
        )  # fmt: skip
        if devices := ("/dev/zero", "/dev/full")[: self._gpus]:
            (self.directory / "gres.conf").write_text("".join(f"Name=gpu File={device}\n" for device in devices))
        (self.directory / "slurm.conf").write_text(text)
        version = run_command([str(_find_binary("slurmctld")), "-V"], description="slurmctld -V").split()[-1]
        if int(version.split(".")[0]) >= _FIRST_CGROUP_CONF_VERSION and "task/cgroup" not in text:
            (self.directory / "cgroup.conf").write_text("CgroupPlugin=disabled\n")

    def _start_munge(self) -> None:
        munge_dir = self.directory / "munge"
        munge_dir.mkdir(mode=0o755)
        key = munge_dir / "key"
        key.write_bytes(secrets.token_bytes(64))
        key.chmod(0o400)
        command = [
            _find_binary("munged"), "--foreground", "--force", f"--key-file={key}", f"--socket={munge_dir}/socket",
            f"--pid-file={munge_dir}/pid", f"--log-file={munge_dir}/log", f"--seed-file={munge_dir}/seed",
        ]  # fmt: skip
        self._munged = ManagedProcess.start("munged", command, log=self.directory / "munged.log")
        self._munged.wait_until((munge_dir / "socket").exists)

    def _start_node(self, name: str) -> ManagedProcess:
        (self.directory / f"spool-{name}").mkdir(exist_ok=True)
        command = [_find_binary("slurmd"), "-D", "-N", name, "-f", self.directory / "slurm.conf"]
        return ManagedProcess.start("slurmd", command, log=self.directory / f"slurmd-{name}.log", env=self.env)

    def _register_cluster(self) -> bool:
        """Register this cluster with the accounting daemon, and return whether it is now registered."""
        command = [str(_find_binary("sacctmgr")), "-i", "add", "cluster", self._name]
        result = subprocess.run(command, env={**os.environ, **self.env}, capture_output=True, text=True, check=False)
        return "already exists" in result.stdout or result.returncode == 0

    def _is_ready(self) -> bool:
        command = [str(_find_binary("sinfo")), "-h", "-o", "%t %D"]
        result = subprocess.run(command, env={**os.environ, **self.env}, capture_output=True, text=True, check=False)
        return result.stdout.strip() == f"idle {self._nodes}"


def _get_hostname() -> str:
    return socket.gethostname().partition(".")[0]


def _find_binary(name: str) -> Path:
    return find_program(name, package=_PACKAGES, search_dirs=[Path("/usr/sbin")])

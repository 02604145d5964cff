"""A private Slurm: a controller and nodes on 127.0.0.1, in a folder of their own, without systemd and control groups.

Its daemons run as root, for a node's daemon becomes the user of each job.
"""

from __future__ import annotations

import os
import secrets
import socket
import subprocess
from collections.abc import Mapping
from pathlib import Path

from trials.servers.process import HOST, FleetError, Process, find_program, free_port, output_of
from trials.servers.slurm_accounting import Accounting

_WANTS_NO_GROUPS = 23
"""From this release on, a node has to be told that it has no control groups; earlier ones do not know the word."""
_PACKAGES = "slurmctld slurmd slurm-client munge"
_CONFIGURATION = """\
ClusterName=trial
SlurmctldHost={host}({address})
SlurmctldPort={port}
SlurmUser=root
AuthType=auth/munge
AuthInfo=socket={folder}/munge/socket,cred_expire={requeue_s}
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
JobAcctGatherType=jobacct_gather/none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool-%n
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd-%n.pid
SlurmdParameters=config_overrides
SchedulerParameters=sched_min_interval=20000,batch_sched_delay=0
ReturnToService=2
MailProg=/bin/true
{more}
NodeName={nodes} NodeHostname={host} NodeAddr={address} Port={ports} CPUs={cpus} RealMemory=8000
PartitionName=main Nodes=ALL Default=YES DefMemPerCPU=100 State=UP
"""


class SlurmServer:
    """A Slurm whose controller can be frozen, killed and started again with the same state.

    `more`: further lines of slurm.conf. `accounts`: whether it keeps accounts of its jobs, for `sacct`.
    `requeue_s`: how long a job waits that was put back into the queue, which is the life of its credential.
    """

    def __init__(
        self, folder: Path, *, nodes: int = 1, cpus: int = 8, more: Mapping[str, object] | None = None,
        accounts: bool = False, requeue_s: int = 120,
    ) -> None:  # fmt: skip
        self.folder, self._nodes, self._cpus = folder, nodes, cpus
        self.accounting = Accounting(folder, _host()) if accounts else None
        settings = {**(more or {}), **(self.accounting.settings if self.accounting is not None else {})}
        self._requeue_s = requeue_s
        self._more = "\n".join(f"{name}={value}" for name, value in settings.items())
        self._munged: Process | None = None
        self._controller: Process | None = None
        self._daemons: list[Process] = []

    @property
    def env(self) -> dict[str, str]:
        """The variable that leads Slurm's commands here."""
        return {"SLURM_CONF": str(self.folder / "slurm.conf")}

    def start(self) -> None:
        if os.geteuid() != 0:
            raise FleetError("a private Slurm needs root: its nodes become the user of each job")
        if self._munged is None:
            self._configure()
            self._start_munge()
            if self.accounting is not None:
                self.accounting.start()
                self.accounting.daemon.wait_until(self._knows_the_cluster)
        self.start_controller()
        if not self._daemons:
            self._daemons = [self._start_node(f"n{number}") for number in range(1, self._nodes + 1)]
        self.controller.wait_until(self._is_ready)

    def stop(self) -> None:
        for process in (*self._daemons, self._controller, self._munged):
            if process is not None:
                process.thaw()
                process.stop(grace_s=3)  # a node waits longer for jobs that have just ended
        self._daemons, self._controller, self._munged = [], None, None
        if self.accounting is not None:
            self.accounting.stop()

    def start_controller(self) -> None:
        """Start the controller with the state that an earlier one has left."""
        command = [_program("slurmctld"), "-D", "-f", self.folder / "slurm.conf"]
        self._controller = Process.start("slurmctld", command, log=self.folder / "slurmctld.log", env=self.env)

    @property
    def controller(self) -> Process:
        if self._controller is None:
            raise FleetError("this Slurm has not been started")
        return self._controller

    def run(self, *command: str) -> str:
        """Run one of Slurm's commands, and return what it prints."""
        return output_of([str(_program(command[0])), *command[1:]], what=command[0], env={**os.environ, **self.env})

    def _configure(self) -> None:
        (self.folder / "state").mkdir(parents=True, exist_ok=True)
        ports = [free_port() for _ in range(self._nodes)]
        names = [f"n{number}" for number in range(1, self._nodes + 1)]
        text = _CONFIGURATION.format(
            host=_host(), address=HOST, port=free_port(), folder=self.folder,
            nodes=",".join(names), ports=",".join(map(str, ports)), cpus=self._cpus, more=self._more,
            requeue_s=self._requeue_s,
        )  # fmt: skip
        (self.folder / "slurm.conf").write_text(text)
        version = output_of([str(_program("slurmctld")), "-V"], what="slurmctld -V").split()[-1]
        if int(version.split(".")[0]) >= _WANTS_NO_GROUPS:
            (self.folder / "cgroup.conf").write_text("CgroupPlugin=disabled\n")

    def _start_munge(self) -> None:
        place = self.folder / "munge"
        place.mkdir(mode=0o755)
        key = place / "key"
        key.write_bytes(secrets.token_bytes(64))
        key.chmod(0o400)
        command = [
            _program("munged"), "--foreground", "--force", f"--key-file={key}", f"--socket={place}/socket",
            f"--pid-file={place}/pid", f"--log-file={place}/log", f"--seed-file={place}/seed",
        ]  # fmt: skip
        self._munged = Process.start("munged", command, log=self.folder / "munged.log")
        self._munged.wait_until((place / "socket").exists)

    def _start_node(self, name: str) -> Process:
        (self.folder / f"spool-{name}").mkdir(exist_ok=True)
        command = [_program("slurmd"), "-D", "-N", name, "-f", self.folder / "slurm.conf"]
        return Process.start("slurmd", command, log=self.folder / f"slurmd-{name}.log", env=self.env)

    def _knows_the_cluster(self) -> bool:
        """Let the accounting know this cluster; return whether it does."""
        command = [str(_program("sacctmgr")), "-i", "add", "cluster", "trial"]
        answer = subprocess.run(command, env={**os.environ, **self.env}, capture_output=True, text=True, check=False)
        return "already exists" in answer.stdout or answer.returncode == 0

    def _is_ready(self) -> bool:
        command = [str(_program("sinfo")), "-h", "-o", "%t %D"]
        answer = subprocess.run(command, env={**os.environ, **self.env}, capture_output=True, text=True, check=False)
        return answer.stdout.strip() == f"idle {self._nodes}"


def _host() -> str:
    return socket.gethostname().partition(".")[0]


def _program(name: str) -> Path:
    return find_program(name, package=_PACKAGES, places=[Path("/usr/sbin")])

"""A private Grid Engine cluster with one host, from the Debian packages that `scripts/setup gridengine` unpacks.

Grid Engine has no authentication and listens on every address, so the cluster gets a network namespace that has only
a loopback interface. Its jobs see this machine's files, but cannot connect to its servers. A mount namespace overlays
the packages on /usr, because their paths are compiled in, and a UTS namespace provides a host name that resolves.

An idle process holds the namespaces, so that they outlive a killed daemon. The client commands on the `PATH` of
`GridEngineServer.env` are scripts that enter them.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from tests.support.servers.process import (
    HOST,
    ManagedProcess,
    MissingProgramError,
    NetworkLocation,
    ServerError,
    run_command,
)

PACKAGES = Path(__file__).parents[3] / ".warrener/gridengine"
QUEUE = "all.q"
SLOTS = 16

_HOST_NAME = "gridengine"
_SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"
_CLIENTS = ("qacct", "qalter", "qconf", "qdel", "qhold", "qhost", "qmod", "qrls", "qselect", "qstat", "qsub")
_UNSHARE = ("unshare", "--net", "--uts", "--mount", "--propagation", "slave")
# These two directories exist only inside the mount namespace.
_PROGRAMS = Path("/usr/lib/gridengine")
_RESOURCES = Path("/usr/share/gridengine/util/resources")

_NAMESPACE_SETUP = f"""\
ip link set lo up
hostname {_HOST_NAME}
mount -t overlay overlay -o lowerdir=usr:/usr /usr
"""
"""Shell commands that prepare new namespaces. Their working directory must be `PACKAGES`."""

_CLIENT_SCRIPT = """\
#!/bin/sh
if ! read -r pid 2>/dev/null <{pid_file}; then
    echo "error: this Grid Engine cluster is not running" >&2
    exit 1
fi
export {variables}
exec {nsenter} --target "$pid" --net --uts --mount /usr/bin/env --chdir="$PWD" {program} "$@"
"""


@cache
def get_skip_reason() -> str:
    """Return why this machine cannot run the cluster, or an empty string."""
    if not (PACKAGES / ".complete").exists():
        return "Grid Engine is not unpacked. Run `scripts/setup gridengine` as root."
    if os.geteuid() != 0:
        return "The Grid Engine test cluster needs root. Run the tests with sudo."
    command = [*_UNSHARE, "sh", "-ec", _NAMESPACE_SETUP]
    try:
        run_command(command, description="unshare", env={"PATH": _SYSTEM_PATH}, cwd=PACKAGES)
    except (OSError, ServerError, subprocess.TimeoutExpired) as error:
        return f"The Grid Engine test cluster needs namespaces and an overlay mount: {error}"
    return ""


def _replace_settings(text: str, settings: Mapping[str, object]) -> str:
    """Replace the values of settings in Grid Engine's format, which has a name and a value on each line."""
    lines = re.sub(r"\\\n\s*", "", text).splitlines()
    for name, value in settings.items():
        index = [line.split()[:1] for line in lines].index([name])
        lines[index] = f"{name} {value}"
    return "\n".join(lines) + "\n"


class GridEngineServer:
    """A cluster with the queue `all.q` and the parallel environment `smp`. Jobs run as the user who submits them.

    Attributes:
        env: The environment variables with which root can call the client commands by name.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory.resolve()
        self._root = self.directory / "sge"
        self._pid_file = self.directory / "namespaces.pid"
        # Fixed ports cannot collide, because each cluster has its own network.
        self._variables = {
            "SGE_ROOT": str(self._root),
            "SGE_CELL": "default",
            "SGE_QMASTER_PORT": "6444",
            "SGE_EXECD_PORT": "6445",
        }
        self.env = {**self._variables, "PATH": f"{self.directory / 'bin'}:{os.environ.get('PATH', _SYSTEM_PATH)}"}
        self._namespaces: ManagedProcess | None = None
        self._qmaster: ManagedProcess | None = None
        self._execd: ManagedProcess | None = None

    def start(self) -> None:
        """Start the daemons that are not running, with their earlier state, and wait until the queue accepts jobs."""
        if reason := get_skip_reason():
            raise MissingProgramError(reason)
        is_new = not self._root.exists()
        if is_new:
            self._create_files()
        if self._namespaces is None:
            self._create_namespaces()
        if is_new:
            self._create_cell()
        if self._qmaster is None or not self._qmaster.running:
            self._qmaster = self._start_daemon("sge_qmaster")
            self._qmaster.wait_until(lambda: bool(self._try_run("qconf", "-sh")))
        if is_new:
            self._configure_cluster()
        if self._execd is None or not self._execd.running:
            self._execd = self._start_daemon("sge_execd")
        self._execd.wait_until(self._is_queue_available, timeout_s=120)

    def stop(self) -> None:
        """Kill the running jobs, and stop the daemons. Pending jobs are still queued after the next `start`."""
        if self._execd is not None:
            self._execd.kill()  # The jobs would outlive a graceful shutdown.
        if self._qmaster is not None:
            self._qmaster.stop(grace_s=5)
        self._pid_file.unlink(missing_ok=True)
        if self._namespaces is not None:
            self._namespaces.kill()
        self._namespaces = self._qmaster = self._execd = None

    def kill_controller(self) -> None:
        """Kill sge_qmaster. Running jobs continue, and all clients except qacct fail until the next `start`.

        That `start` takes about 30 s, because sge_execd waits that long before it reconnects.
        """
        if self._qmaster is not None:
            self._qmaster.kill()

    def run(self, *argv: str) -> str:
        """Run a client command and return its standard output. Raise `ServerError` if it fails."""
        return run_command(argv, description=shlex.join(argv), env={**os.environ, **self.env}, cwd=self.directory)

    def _try_run(self, *argv: str) -> str:
        """Return the output of a client command, or an empty string if it fails."""
        try:
            return self.run(*argv)
        except ServerError:
            return ""

    def _is_queue_available(self) -> bool:
        # A queue is in the state `u`, for unknown, until its sge_execd has reported.
        return bool(self._try_run("qselect")) and not self._try_run("qselect", "-qs", "u")

    def _create_files(self) -> None:
        for name in ("default/common", "qmaster/job_scripts", "execd"):
            (self._root / name).mkdir(parents=True)
        for name in ("bin", "lib", "utilbin"):
            shutil.copytree(PACKAGES / "var/lib/gridengine" / name, self._root / name, symlinks=True)
        (self._root / "util").symlink_to(_RESOURCES.parent)
        # Grid Engine requires that the host's own name is the first one of its address.
        (self.directory / "hosts").write_text(f"{HOST} {_HOST_NAME} localhost\n")
        (self.directory / "bin").mkdir()
        for name in _CLIENTS:
            script = self.directory / "bin" / name
            text = _CLIENT_SCRIPT.format(
                pid_file=shlex.quote(str(self._pid_file)),
                variables=shlex.join(self._list_assignments()),
                nsenter=shutil.which("nsenter", path=_SYSTEM_PATH),
                program=_PROGRAMS / name,
            )
            script.write_text(text)
            script.chmod(0o755)

    def _list_assignments(self) -> list[str]:
        return [f"{name}={value}" for name, value in self._variables.items()]

    def _create_namespaces(self) -> None:
        self._pid_file.unlink(missing_ok=True)
        script = _NAMESPACE_SETUP + 'mount --bind "$1" /etc/hosts\necho $$ >"$2"\nexec sleep infinity\n'
        self._namespaces = ManagedProcess.start(
            "Grid Engine's namespaces",
            [*_UNSHARE, "sh", "-ec", script, "sh", self.directory / "hosts", self._pid_file],
            log=self.directory / "namespaces.log",
            env={"PATH": _SYSTEM_PATH},
            cwd=PACKAGES,
        )
        self._namespaces.wait_until(self._pid_file.exists)

    def _get_location(self) -> NetworkLocation:
        """Return the prefix for daemons. It clears the environment, because jobs inherit that of sge_execd."""
        if self._namespaces is None:
            raise ServerError("this Grid Engine cluster has not been started")
        # SGE_ND keeps the daemons in the foreground.
        variables = (f"PATH={_SYSTEM_PATH}", "SGE_ND=true", *self._list_assignments())
        nsenter = ("nsenter", "--target", str(self._namespaces.pid), "--net", "--uts", "--mount")
        return NetworkLocation(prefix=("env", "-i", *variables, *nsenter))

    def _start_daemon(self, name: str) -> ManagedProcess:
        log = self.directory / f"{name}.log"
        return ManagedProcess.start(name, [_PROGRAMS / name], log=log, location=self._get_location())

    def _create_cell(self) -> None:
        """Write the state that sge_qmaster needs for its first start."""
        defaults, common = PACKAGES / "usr/share/gridengine", self._root / "default/common"
        spool = f"{common};{self._root / 'qmaster'}"
        bootstrap = {
            "admin_user": "none",
            "spooling_method": "classic",
            "spooling_lib": "libspoolc",
            "spooling_params": spool,
            "qmaster_spool_dir": self._root / "qmaster",
        }
        (common / "bootstrap").write_text(_replace_settings((defaults / "default-bootstrap").read_text(), bootstrap))
        (common / "act_qmaster").write_text(f"{_HOST_NAME}\n")
        settings = {
            "execd_spool_dir": self._root / "execd",
            "mailer": "/bin/true",
            "min_uid": 0,
            "min_gid": 0,
            "login_shells": "none",
            "load_report_time": "00:00:02",
            # Otherwise the end of a job would kill the jobs of other clusters that got the same additional group ID.
            "execd_params": "ENABLE_ADDGRP_KILL=false",
            "reporting_params": "accounting=true reporting=false flush_time=00:00:01 accounting_flush_time=00:00:00",
        }
        configuration = self.directory / "global"
        configuration.write_text(_replace_settings((defaults / "default-configuration").read_text(), settings))
        for program, *arguments in (
            ("spoolinit", "classic", "libspoolc", spool, "init"),
            ("spooldefaults", "configuration", str(configuration)),
            ("spooldefaults", "complexes", str(_RESOURCES / "centry")),
            ("spooldefaults", "usersets", str(_RESOURCES / "usersets")),
            ("spooldefaults", "managers", "root"),
        ):
            run_command(self._get_location().wrap_command([_PROGRAMS / program, *arguments]), description=program)

    def _configure_cluster(self) -> None:
        self.run("qconf", "-as", _HOST_NAME)
        scheduler = {
            "schedule_interval": "0:0:1",
            "flush_submit_sec": 1,
            "flush_finish_sec": 1,
            "job_load_adjustments": "NONE",
            "schedd_job_info": "true",
        }
        self._load_settings("-Msconf", _replace_settings(self.run("qconf", "-ssconf"), scheduler))
        self.run("qconf", "-Ap", str(_RESOURCES / "pe/smp"))
        queue = {
            "qname": QUEUE,
            "hostlist": _HOST_NAME,
            "slots": SLOTS,
            "pe_list": "smp",
            "shell": "/bin/sh",
            "load_thresholds": "NONE",  # Other tests keep the machine busy.
        }
        self._load_settings("-Aq", _replace_settings(self.run("qconf", "-sq"), queue))

    def _load_settings(self, option: str, text: str) -> None:
        file = self.directory / "qconf-input"
        file.write_text(text)
        self.run("qconf", option, str(file))

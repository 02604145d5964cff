"""A private HTCondor pool on 127.0.0.1, from the Debian packages that `scripts/setup htcondor` unpacks.

HTCondor refuses the jobs of root, but the jobs of a test need the test's files. So the daemons, the jobs and the client
commands run in user namespaces in which the current user appears as `USER`. To the rest of the machine, they are
still processes of the current user. The client commands on the `PATH` of `HtCondorServer.env` are scripts that create
such a namespace.

The pool has no condor_master, because that would restart a killed condor_schedd by itself.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

from tests.support.servers.process import (
    HOST,
    ManagedProcess,
    MissingProgramError,
    NetworkLocation,
    ServerError,
    find_free_port,
    is_listening,
    run_command,
)

PACKAGES = Path(__file__).parents[3] / ".warrener/htcondor"
RELEASE = PACKAGES / "usr"
CPUS = 16
MEMORY_MB = 16_384
USER = "daemon"
"""The owner of all jobs. It must not be `nobody`, because all other users appear as `nobody` in the namespaces."""

_SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"
_UNSHARE = ("unshare", f"--map-user={USER}", f"--map-group={USER}")
_DAEMONS = ("collector", "negotiator", "startd", "schedd")

_CLIENT_SCRIPT = """\
#!/bin/sh
export CONDOR_CONFIG={configuration}
exec {command} "$@"
"""

_CONFIGURATION = """\
RELEASE_DIR = {release}
LIBEXEC = {release}/libexec/condor
LOCAL_DIR = {directory}
ETC = $(LOCAL_DIR)/etc
LOCK = $(LOCAL_DIR)/lock
RUN = $(LOCAL_DIR)/run
CREATE_LOCKS_ON_LOCAL_DISK = false
LOCAL_CONFIG_DIR =
USER_CONFIG_FILE =

CONDOR_HOST = {address}
COLLECTOR_HOST = {address}:{port}
NETWORK_INTERFACE = {address}
NETWORK_HOSTNAME = localhost
BIND_ALL_INTERFACES = false
ENABLE_IPV6 = false
USE_SHARED_PORT = false

# Clients prove who they are by creating a file.
SEC_DEFAULT_AUTHENTICATION = REQUIRED
SEC_DEFAULT_AUTHENTICATION_METHODS = FS
ALLOW_READ = {user}@*
ALLOW_WRITE = {user}@*
ALLOW_DAEMON = {user}@*
ALLOW_NEGOTIATOR = {user}@*
ALLOW_ADMINISTRATOR = {user}@*
# Only the children of one condor_master could share this session.
SEC_USE_FAMILY_SESSION = false

# The daemons must neither change nor probe the machine.
DISCARD_SESSION_KEYRING_ON_STARTUP = false
BASE_CGROUP =
MOUNT_UNDER_SCRATCH =
BENCHMARKS_JOBLIST =
STARTD_DETECT_GPUS =
DOCKER =
SINGULARITY =
JAVA =
ENABLE_URL_TRANSFERS = false
MAIL = /bin/true
SENDMAIL = /bin/true

# The condor_procd of a killed condor_schedd would be in the way of the next one.
SCHEDD.USE_PROCD = false
SHADOW.USE_PROCD = false

NUM_CPUS = {cpus}
MEMORY = {memory_mb}
NUM_SLOTS_TYPE_1 = 1
SLOT_TYPE_1 = 100%
SLOT_TYPE_1_PARTITIONABLE = true

# If condor_schedd and the negotiator authenticated to each other at the same moment, both would block for 20 s.
SCHEDD_SEND_RESCHEDULE = false
NEGOTIATOR_INTERVAL = 1
NEGOTIATOR_MIN_INTERVAL = 1
NEGOTIATOR_CYCLE_DELAY = 1
NEGOTIATOR_UPDATE_INTERVAL = 5
SCHEDD_INTERVAL = 5
SCHEDD_MIN_INTERVAL = 1
PERIODIC_EXPR_INTERVAL = 2
UPDATE_INTERVAL = 5
"""


@cache
def get_skip_reason() -> str:
    """Return why this machine cannot run the pool, or an empty string."""
    if not (PACKAGES / ".complete").exists():
        return "HTCondor is not unpacked. Run `scripts/setup htcondor` as root."
    try:
        run_command([*_UNSHARE, "true"], description="unshare", env={"PATH": _SYSTEM_PATH})
    except (OSError, ServerError, subprocess.TimeoutExpired) as error:
        return f"The HTCondor test pool needs user namespaces and util-linux 2.36 or newer: {error}"
    return ""


class HtCondorServer:
    """A pool with one partitionable slot, whose condor_schedd can be killed and restarted with the same state.

    Attributes:
        env: The environment variables with which the current user can call the client commands by name.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory.resolve()
        self._configuration = self.directory / "condor_config"
        self._port = find_free_port()
        self._daemons: dict[str, ManagedProcess] = {}
        self.env = {
            "CONDOR_CONFIG": str(self._configuration),
            "PATH": f"{self.directory / 'bin'}:{os.environ.get('PATH', _SYSTEM_PATH)}",
        }

    def start(self) -> None:
        """Start the daemons that are not running, with their earlier state, and wait until the pool accepts jobs."""
        if reason := get_skip_reason():
            raise MissingProgramError(reason)
        if not self._daemons:
            self._create_files()
        for name in _DAEMONS:
            if name not in self._daemons or not self._daemons[name].running:
                self._daemons[name] = self._start_daemon(name)
            if name == "collector":  # The other daemons register with it as soon as they start.
                self._daemons[name].wait_until(partial(is_listening, self._port))
        for name in ("negotiator", "startd", "schedd"):
            self._daemons[name].wait_until(partial(self._responds, "condor_status", f"-{name}", "-af", "Name"))
        # The collector may still list a condor_schedd that was killed.
        self._daemons["schedd"].wait_until(partial(self._responds, "condor_q", "-totals"))

    def stop(self) -> None:
        """Remove all jobs, and kill the daemons and any job that is still running."""
        if schedd := self._daemons.get("schedd"):
            # After the next `start`, a job that was only killed would count as running until its lease expires.
            with suppress(ServerError):  # condor_rm fails if there are no jobs, or if condor_schedd is not running.
                self.run("condor_rm", "-all")
                schedd.wait_until(lambda: not self._responds("condor_q", "-af", "ClusterId"), timeout_s=10)
        while self._daemons:
            self._daemons.popitem()[1].kill()

    def kill_controller(self) -> None:
        """Kill condor_schedd and its shadows. Running jobs continue, and the next `start` reconnects to them."""
        if schedd := self._daemons.get("schedd"):
            schedd.kill()

    def run(self, *argv: str) -> str:
        """Run a client command and return its standard output. Raise `ServerError` if it fails."""
        return run_command(argv, description=shlex.join(argv), env={**os.environ, **self.env}, cwd=self.directory)

    def _responds(self, *argv: str) -> bool:
        """Return whether a client command succeeds and prints something."""
        with suppress(ServerError):
            return bool(self.run(*argv).strip())
        return False

    def _create_files(self) -> None:
        for name in ("bin", "etc", "execute", "lock", "log", "run", "spool"):
            (self.directory / name).mkdir(parents=True, exist_ok=True)
        text = _CONFIGURATION.format(
            release=RELEASE,
            directory=self.directory,
            address=HOST,
            port=self._port,
            user=USER,
            cpus=CPUS,
            memory_mb=MEMORY_MB,
        )
        self._configuration.write_text(text)
        unshare = [shutil.which("unshare", path=_SYSTEM_PATH) or "unshare", *_UNSHARE[1:]]
        for program in (RELEASE / "bin").glob("condor_*"):
            script = self.directory / "bin" / program.name
            command = shlex.join([*unshare, str(program)])
            script.write_text(
                _CLIENT_SCRIPT.format(configuration=shlex.quote(str(self._configuration)), command=command)
            )
            script.chmod(0o755)

    def _start_daemon(self, name: str) -> ManagedProcess:
        # The environment is cleared, so that the daemons do not depend on the test that happens to start them.
        prefix = ("env", "-i", f"PATH={_SYSTEM_PATH}", f"CONDOR_CONFIG={self._configuration}", *_UNSHARE)
        options = ["-f", "-t"]  # Stay in the foreground, and log to standard error.
        if name == "collector":
            options += ["-p", str(self._port)]
        return ManagedProcess.start(
            f"condor_{name}",
            [RELEASE / "sbin" / f"condor_{name}", *options],
            log=self.directory / f"condor_{name}.log",
            cwd=self.directory,
            location=NetworkLocation(prefix=prefix),
        )

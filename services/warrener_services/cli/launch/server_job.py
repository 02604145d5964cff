"""Keeps a project's server in a Slurm job, for clusters whose login nodes forbid long processes.

    python -m warrener_services.cli.launch.server_job PROJECT        the job

The job submits its successor, which Slurm starts when most of this job's time has passed, or when this job ends in any
other way. It then takes the project over from whichever server has it, and starts its own. The jobs of the runs
continue throughout, as after any restart of a server. The last server job cancels its successor.

While the first job waits in the queue, a server on the login node does the work, so that no command has to wait for it.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from warrener.client.local_server import LocalServerSession
from warrener.client.remote.locations import read_private_json, write_private_json
from warrener.config import state_directory as states
from warrener.config.config_file import NO_CONFIGURATION
from warrener.core.errors import InvalidSettingsError, WarrenerError
from warrener.core.system.processes import list_descendants
from warrener_services.cli.launch.other_hosts import request_handover

OPTIONS_VARIABLE = "WARRENER_SERVER_JOB"
_RECORD_FILE = "server-job.json"
"""The file in the state directory that names the latest `job` and its `server`, or the jobs that have `ended`."""
_LOG_FILE = "server-job.log"
_START_TIMEOUT_S = 20.0
_TAKEOVER_TIMEOUT_S = 300.0
_POLL_S = 1.0
_SLURM_TIMEOUT_S = 60.0
_MAX_STARTS = 10
_HANDOVER_FRACTION = 0.9


def has_job_server(state: Path) -> bool:
    """Return whether the server that holds, or last held, a state directory belongs to a server job."""
    record = states.read_record(state)
    return record is not None and read_private_json(state / _RECORD_FILE).get("server") == [record.host, record.pid]


def ensure_job(state: Path) -> str:
    """Submit the server job unless it is queued or running, and return its ID. Raises `InvalidSettingsError`."""
    with states.hold_start_lock(state):
        ended = read_private_json(state / _RECORD_FILE).get("ended", ())
        return next((job for job in _list_jobs(state) if job not in ended), None) or _submit(state)


def wait_for_job_server(state: Path, notify: Callable[[str], None]) -> None:
    """Submit the server job if necessary, and give it a moment to start its server. Raises `InvalidSettingsError`."""
    previous = states.read_record(state)
    job = ensure_job(state)
    deadline_s = time.monotonic() + _START_TIMEOUT_S
    while not (has_job_server(state) and states.read_record(state) != previous):
        if time.monotonic() > deadline_s:
            notify(f"The server runs on the login node until Slurm starts its job {job}{_quote_reason(job)}.")
            return
        time.sleep(_POLL_S / 5)


def _quote_reason(job: str) -> str:
    """Return Slurm's reason why a job is pending, in parentheses, or an empty string."""
    with suppress(InvalidSettingsError):
        reason = _run_slurm("squeue", "--noheader", f"--job={job}", "--states=PENDING", "--format=%r").strip()
        if reason not in ("", "None"):
            return f" ({reason})"
    return ""


def _list_jobs(state: Path) -> list[str]:
    arguments = ["--noheader", f"--user={os.geteuid()}", f"--name={_get_job_name(state)}", "--format=%i"]
    return _run_slurm("squeue", *arguments, "--states=PENDING,CONFIGURING,RUNNING").split()


def _get_job_name(state: Path) -> str:
    return f"warrener-server-{hashlib.sha256(os.fsencode(state.resolve())).hexdigest()[:8]}"


def _submit(state: Path, *further: str) -> str:
    text = os.environ[OPTIONS_VARIABLE]
    options = [] if text == "true" else shlex.split(text)
    defaults = ["--ntasks=1", "--time=12:00:00"] + ([] if "--mem" in text else ["--mem=2G"])
    command = shlex.join([sys.executable, "-P", "-m", f"{__package__}.server_job", str(state.parent)])
    log = str(state / _LOG_FILE).replace("%", "%%")
    own = [
        f"--job-name={_get_job_name(state)}",
        f"--output={log}",
        "--open-mode=append",
        "--export=ALL",
        "--no-requeue",
    ]
    output = _run_slurm("sbatch", *defaults, *options, *own, *further, "--parsable", f"--wrap=exec {command}")
    return output.split()[-1].partition(";")[0]


def _run_slurm(*command: str) -> str:
    try:
        result = subprocess.run(  # noqa: S603 - the user's own options
            command, env=os.environ | {"SLURM_TIME_FORMAT": "%s"}, stdin=subprocess.DEVNULL, capture_output=True,
            text=True, timeout=_SLURM_TIMEOUT_S, check=False,
        )  # fmt: skip
    except (OSError, subprocess.TimeoutExpired) as error:
        raise InvalidSettingsError(f"server_job: {command[0]} cannot be used: {error}") from None
    if result.returncode:
        raise InvalidSettingsError(f"server_job: {result.stderr.strip()}; check the options in this setting")
    return result.stdout


def _take_over(state: Path, job: str) -> int:
    """Replace the project's server with one in this job, and return its process ID."""
    deadline_s = time.monotonic() + _TAKEOVER_TIMEOUT_S
    write_private_json(state / _RECORD_FILE, {"job": job})
    while True:
        session = LocalServerSession(NO_CONFIGURATION, state.parent, creates_state=True, read_only=False)
        try:
            with states.hold_start_lock(state):  # No command may start the next server meanwhile.
                request_handover(state)
            session.connect()
            assert session.record is not None
            if session.record.pid in list_descendants():
                session.keep_running()
                session.get_gateway()
                write_private_json(
                    state / _RECORD_FILE, {"job": job, "server": [session.record.host, session.record.pid]}
                )
                return session.record.pid
        except states.ServerOnOtherHostError:  # It was killed, and its record is not yet stale.
            if time.monotonic() > deadline_s:
                raise
        finally:
            session.close(wait=False)
        time.sleep(_POLL_S)


def _submit_successor(state: Path, job: str) -> str | None:
    """Return the ID of the job that follows this one, or None if Slurm has refused it."""
    try:
        dependency = f"afterany:{job}"
        start, end = _run_slurm("squeue", "--noheader", f"--job={job}", "--format=%S %e").split()
        if start.isdigit() and end.isdigit():  # Otherwise there is no time limit.
            minutes = int(_HANDOVER_FRACTION * (int(end) - int(start)) / 60)
            dependency += f"?after:{job}+{max(1, minutes)}"
        return _submit(state, f"--dependency={dependency}")
    except WarrenerError as error:
        sys.stderr.write(f"The job has no successor for now: {error}\n")
        return None


def main(project: str) -> None:
    """Serve a project until its runs have finished, or until the next job takes it over."""
    import psutil

    state = Path(project, states.STATE_DIR_NAME)
    job = os.environ["SLURM_JOB_ID"]
    # The runs' jobs would inherit the resources of this one.
    for name in [name for name in os.environ if name.startswith("SLURM") and name != "SLURM_CONF"]:
        del os.environ[name]
    os.chdir(project)
    successor = _submit_successor(state, job)  # The takeover can take a minute, in which this job may be killed.
    server = None
    for _ in range(_MAX_STARTS):
        try:
            server = _take_over(state, job)
        except Exception:
            if server is None and successor is not None:  # Jobs that all fail like this must not form an endless chain.
                _run_slurm("scancel", successor)
            raise
        signal.signal(signal.SIGTERM, lambda *_, server=server: _stop(server))
        while psutil.pid_exists(server):
            time.sleep(_POLL_S if successor else 60 * _POLL_S)
            successor = successor or _submit_successor(state, job)
        with states.hold_start_lock(state):
            if read_private_json(state / _RECORD_FILE).get("job") != job:
                return
            # Otherwise the server has crashed, or a command that counts on this job has started another one.
            if states.read_record(state) is None:
                write_private_json(state / _RECORD_FILE, {"ended": [job, successor]})
                break
    else:
        sys.stderr.write("The server keeps stopping, so this job gives up. The next command resumes the runs.\n")
    if successor is not None:
        _run_slurm("scancel", successor)


def _stop(server: int) -> None:
    """Let the server stop before this job does. The successor stays."""
    import psutil

    with suppress(psutil.Error):
        process = psutil.Process(server)
        process.terminate()
        process.wait(_SLURM_TIMEOUT_S)
    sys.exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])

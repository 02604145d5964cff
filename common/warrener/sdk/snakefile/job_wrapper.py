"""Runs the script of one job: `python wrapper.zip FINGERPRINT`, in the directory of a `Session`.

A job may outlive the Snakemake that has submitted it. So it holds a lock while it can write, does not start once its
session is being closed, and records its success for the next Snakemake.
"""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

JOBS_LOCK = "jobs.lock"
OPEN_MARKER = "open"
ENVVARS_FILE = "envvars.json"
SCRIPT_SUFFIX = ".sh"
OUTPUTS_SUFFIX = ".outputs"
"""A file with this suffix has the absolute path of each output of a job, by the name that Snakemake has for it."""
RECORD_SUFFIX = ".finished"
"""A file with this suffix has `[name, path, stamp]` for each output that a successful job has left."""
_CLOSED_MESSAGE = "This job has not run, because the Snakemake that submitted it has ended, and another has taken over."


def read_stamp(path: str) -> list[int] | None:
    """Return the size and the modification time of a file, or None if it does not exist."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return [status.st_size, status.st_mtime_ns]


def run_job(session: Path, fingerprint: str) -> int:
    """Run a job unless it has succeeded before, and return its exit code."""
    job = session / fingerprint
    try:
        locks = [_lock(session / JOBS_LOCK, fcntl.LOCK_SH), _lock(job.with_suffix(OUTPUTS_SUFFIX), fcntl.LOCK_EX)]
    except FileNotFoundError:
        sys.exit(_CLOSED_MESSAGE)
    if not (session / OPEN_MARKER).exists():
        sys.exit(_CLOSED_MESSAGE)
    if job.with_suffix(RECORD_SUFFIX).exists():
        return 0
    outputs = json.loads(os.pread(locks[1], os.fstat(locks[1]).st_size, 0))
    argv = ["bash", str(job.with_suffix(SCRIPT_SUFFIX))]
    if (session / ENVVARS_FILE).exists():
        from warrener.sdk.snakefile.envvars import run_with_envvars

        code = run_with_envvars(session / ENVVARS_FILE, argv, locks)
    else:
        signal.signal(signal.SIGTERM, lambda *_: None)  # The job gets the signal too, and removes its outputs.
        code = subprocess.call(argv, pass_fds=locks)  # noqa: S603
    if code == 0:
        stamps = [[name, path, stamp] for name, path in outputs.items() if (stamp := read_stamp(path))]
        job.with_suffix(".new").write_text(json.dumps(stamps))
        job.with_suffix(".new").replace(job.with_suffix(RECORD_SUFFIX))
    return code if code >= 0 else 128 - code


def _lock(path: Path, kind: int) -> int:
    descriptor = os.open(path, os.O_RDWR)  # NFS locks only a file that is open in the matching mode.
    fcntl.flock(descriptor, kind)
    return descriptor


if __name__ == "__main__":
    os._exit(run_job(Path(sys.argv[0]).parent, sys.argv[1]))  # A thread may still hold the lock of a stream.

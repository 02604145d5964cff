"""Finds out from inside a job what Slurm has done to it."""

from __future__ import annotations

import os
import select
import signal
import sys
import time

from warrener.core.system.files import watch_opening
from warrener.core.system.processes import ProcessStatus, list_pids, read_environment
from warrener.core.system.supervision import has_process_marker
from warrener.runner.files import read_bytes, split_pair
from warrener.runner.output import FILE_BYTES
from warrener.runner.processes import KILL_TIMEOUT_S, send_signal

PREEMPTION_QUERY_TIMEOUT_S = 30.0
MEMORY_KILL_MESSAGE = b"error: Exceeded job memory limit"
GPUS_VARIABLE = "SLURM_JOB_GPUS"


def is_in_job() -> bool:
    """Return whether this process belongs to a job that Warrener has submitted to Slurm."""
    return "SLURM_ARRAY_TASK_ID" in os.environ


def get_granted(cpus: int, time_s: float) -> tuple[int, float]:
    """Return the cores and the time of a job that has requested these. Slurm may grant more cores, or less time."""
    left_s = float(os.environ.get("SLURM_JOB_END_TIME", "inf")) - time.time()
    return int(os.environ.get("SLURM_CPUS_ON_NODE", cpus)), min(time_s, left_s)


def describe_share(cpus: int, memory_bytes: int, gpus: int | None) -> None:
    """Make Slurm's variables describe a part of this job, in which `srun` then starts its steps."""
    env = os.environ
    count = str(cpus)
    if env.get("OMP_NUM_THREADS", "") == env.get("SLURM_CPUS_PER_TASK"):
        env["OMP_NUM_THREADS"] = count
    env.update(SLURM_CPUS_PER_TASK=count, SRUN_CPUS_PER_TASK=count, SLURM_CPUS_ON_NODE=count)
    env.update(SLURM_JOB_CPUS_PER_NODE=count, SLURM_OVERLAP="1")
    env.pop("SLURM_TRES_PER_TASK", None)
    if memory_bytes:
        env.pop("SLURM_MEM_PER_CPU", None)
        env["SLURM_MEM_PER_NODE"] = str(max(1, memory_bytes >> 20))
    if gpus is not None:
        env["SLURM_GPUS_ON_NODE"] = str(gpus)


class StepPreemptionDetector:
    """Finds out whether Slurm has terminated this job's steps at the start of a preemption's grace time.

    The batch script gets no signal then, and a step that handles SIGTERM may exit with 0. The worker cannot ask later,
    because accounting records such a job as completed. To spare the controller, it is asked only if `srun` may have
    run, which inotify reports even if a program such as `mpirun` has started it.
    """

    def __init__(self) -> None:
        self._events: int | None = None
        self.was_preempted = False
        self.reset()

    def reset(self) -> None:
        """Forget earlier steps. A pilot does this before it forks a runner, because a user gets only a few watches."""
        if self.may_have_steps():
            if self._events is not None:
                os.close(self._events)
            self._events = watch_opening([os.fsencode(f"{path}/srun") for path in os.get_exec_path()])

    def may_have_steps(self) -> bool:
        return is_in_job() and (self._events is None or bool(select.select([self._events], [], [], 0)[0]))

    def is_preempted(self) -> bool:
        """Return whether a step may have been cut short. The result is false if Slurm does not answer."""
        self.was_preempted = self.may_have_steps() and is_job_preempted()
        return self.was_preempted


def kill_pilot_leftovers(output: bytes, marker: int = 0) -> None:
    """Kill the processes with a marker, and the steps that `srun` has started for the job with this result file.

    Steps are not the runner's descendants. If `srun` is killed, Slurm lets them run until the pilot ends.
    """

    def is_leftover(pid: int) -> bool:
        env = dict(map(split_pair, read_environment(pid)))
        is_step = b"SLURM_STEP_ID" in env and env.get(b"WARRENER_OUTPUT") == output
        return (is_step or has_process_marker(pid, marker)) and ProcessStatus(pid).is_running

    deadline_s = time.monotonic() + KILL_TIMEOUT_S
    while time.monotonic() < deadline_s and (left := list(filter(is_leftover, list_pids()))):
        for pid in left:
            send_signal(pid, signal.SIGKILL)


def query_slurm(*argv: str) -> list[bytes]:
    """Return the words that a Slurm command prints, or none if it fails."""
    import subprocess

    defaults = ("SQUEUE_", "SLURM_CLUSTERS", "SLURM_TIME_FORMAT")
    env = {name: value for name, value in os.environ.items() if not name.startswith(defaults)}
    try:
        return subprocess.check_output(argv, env=env, timeout=PREEMPTION_QUERY_TIMEOUT_S).split()  # noqa: S603
    except (OSError, subprocess.SubprocessError) as error:
        sys.stderr.write(f"warning: cannot check whether Slurm has preempted this job: {error}\n")
        return []


def is_job_preempted() -> bool:
    """Return whether this Slurm job is in the grace time of a preemption."""
    job = f"{os.environ['SLURM_ARRAY_JOB_ID']}_{os.environ['SLURM_ARRAY_TASK_ID']}"
    words = query_slurm("squeue", "--all", "-h", "-t", "all", "-j", job, "-O", "PreemptTime")
    return any(b"T" in word and word.translate(None, b"-T:").isdigit() for word in words)


def read_preemption_grace_s() -> int | None:
    """Return the grace time of this job's partition, or `None` if Slurm does not terminate jobs to preempt them."""
    partition = os.environ.get("SLURM_JOB_PARTITION", "")
    fields = dict(map(split_pair, query_slurm("scontrol", "--all", "show", "partition", partition)))
    modes = fields.get(b"PreemptMode", b"")
    grace_s = int(fields.get(b"GraceTime", 0))
    return grace_s if b"CANCEL" in modes or b"REQUEUE" in modes else None


def is_slurm_memory_kill(output: bytes) -> bool:
    """Return whether Slurm's messages say that it has killed a job or a step for its memory."""
    is_by_polling = b": error: " in output and b" exceeded " in output and b" memory limit (" in output
    return is_by_polling or (b"srun: error: " in output and b": Out Of Memory\n" in output)


def count_memory_kills() -> int:
    """Count Slurm's reports of kills by polling in the batch job's own log, which a command cannot redirect."""
    return read_bytes(os.environ.get("WARRENER_BATCH_LOG", ""), FILE_BYTES).count(MEMORY_KILL_MESSAGE)

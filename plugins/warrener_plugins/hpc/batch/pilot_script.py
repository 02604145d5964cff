"""The command of a pilot: it takes attempts from a queue in the shared directory, and gives each to a runner.

    python -I -S pilot_script.py <the pilot's attempt directory> <queue> <attempts> <PilotSize as JSON> <idle seconds>

Each entry of the queue is a file with a `PilotRequest`. Its name is a sort key, a dot, and the attempt's name. Several
pilots read one queue, and claim an attempt as any batch job does. A pilot has two files of its own:

    usage   the fields of `PilotUsage`; it is updated before the worker is told that an attempt has started or ended
    drain   the worker creates this to make the pilot exit as soon as it is idle

A runner whose attempt has ended writes its PID to a pipe. If an attempt with the same share of the pilot is waiting,
the runner gets that one, which saves a fork. Otherwise it exits, as it does for the reasons in `runner/fork_server.py`.

A node has only the modules in `job_array_files.NODE_MODULES`.
"""

from __future__ import annotations

import json
import os
import select
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple, NoReturn

if not __package__:
    sys.path.append(str(Path(__file__).parents[3]))

from warrener.core.system.process_settings import read_inherited_settings, restrict_cpus, set_process_title
from warrener.core.system.supervision import set_subreaper
from warrener.runner import slurm
from warrener.runner.batch import PilotJobRunner
from warrener.runner.factory import can_run_another, create_runner
from warrener.runner.files import (
    CHUNK_BYTES,
    SPEC_BYTES,
    claim_attempt,
    read_bytes,
    read_spec,
    read_text,
    remove_file,
    write_all,
    write_atomically,
)
from warrener.runner.processes import RECEIVED_SIGNALS, send_signal, set_up_process
from warrener_plugins.hpc.batch import compute_node_script

CPU_VARIABLES = "WARRENER_BATCH_CPU_VARIABLES"
"""The variable that names those in which the batch system gives a job's number of cores, separated by commas."""
_MIN_POLL_S = 0.05
_MAX_POLL_S = 2.0
_USAGE_INTERVAL_S = 10.0
_PAUSE_S = compute_node_script.SECRETS_TIMEOUT_S
"""For how long a pilot takes no attempts after it has lost one for a reason that would also apply to the next."""
_GPU_VARIABLES = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL", "ZE_AFFINITY_MASK")


class PilotSize(NamedTuple):
    """An amount of a pilot's resources. The memory is 0 on a cluster that does not allocate it."""

    cpus: int
    memory_bytes: int
    gpus: int
    time_s: float

    def covers(self, need: PilotSize) -> bool:
        return all(wanted <= available for wanted, available in zip(need, self, strict=True))

    def subtract(self, need: PilotSize) -> PilotSize:
        """Return what a job leaves for others. It takes none of their time."""
        cpus, memory_bytes, gpus = (max(0, self[index] - need[index]) for index in range(3))
        return PilotSize(int(cpus), int(memory_bytes), int(gpus), self.time_s)


class PilotRequest(NamedTuple):
    """An attempt's request for a place in a pilot. `entry` is its path in the queue."""

    entry: str
    need: PilotSize
    has_secrets: bool

    @property
    def attempt(self) -> str:
        return self.entry.rpartition(".")[2]

    @staticmethod
    def read(path: Path) -> PilotRequest | None:
        """Return the request in a file, or `None` if that is missing or damaged."""
        with suppress(OSError, ValueError, TypeError, OverflowError):
            entry, (cpus, memory_bytes, gpus, time_s), has_secrets = json.loads(read_text(str(path)))
            need = PilotSize(int(cpus), int(memory_bytes), int(gpus), float(time_s))
            return PilotRequest(str(entry), need, bool(has_secrets))
        return None


def select_next(queue: Iterable[PilotRequest], total: PilotSize, running: Iterable[PilotSize]) -> PilotRequest | None:
    """Return the request that a pilot should start now, if any. `total` has the time that the pilot has left.

    The first request that must wait for others to finish reserves its resources, so that small jobs cannot starve it.
    """
    free = total
    is_reserved = False
    for need in running:
        free = free.subtract(need)
    for request in queue if free.cpus else ():
        if free.covers(request.need):
            return request
        if not is_reserved and total.covers(request.need):
            free = free.subtract(request.need)
            is_reserved = True
    return None


class _RunningJob(NamedTuple):
    """A claimed attempt. Its cores and GPUs are positions among those of the pilot."""

    request: PilotRequest
    directory: Path
    cores: Sequence[int]
    gpus: Sequence[int]
    marker: int

    @property
    def share(self) -> object:
        """What determines the cores and the variables of its runner."""
        return self.cores, self.gpus, self.request.need.memory_bytes


class Pilot:
    """Runs attempts until it has been idle for `idle_s`, or is terminated. Its working directory has its own files."""

    def __init__(self, queue: Path, attempts: Path, size: PilotSize, idle_s: float) -> None:
        self._queue = queue
        self._attempts = attempts
        self._idle_s = idle_s
        cpus, time_s = slurm.get_granted(size.cpus, size.time_s)
        self._size = size._replace(cpus=cpus, time_s=time_s)
        self._directory = Path.cwd()
        self._owner = f"{self._directory.name} {read_text('owner').partition(' ')[2]}"
        self._wakeup = set_up_process()
        set_subreaper(enabled=False)
        self._preemption = slurm.StepPreemptionDetector()
        self._requests: dict[str, PilotRequest | None] = {}
        self._running: dict[int, _RunningJob] = {}
        self._idle: dict[int, _RunningJob] = {}
        """The runners that are waiting for another attempt, with their last one."""
        self._request_pipes: dict[int, int] = {}
        """The descriptor through which each runner gets its further attempts."""
        self._ends_read_fd, self._ends_write_fd = os.pipe()
        os.set_blocking(self._ends_read_fd, False)
        self._started_s = self._changed_s = self._counted_s = self._paused_until_s = time.monotonic()
        self._job_count = 0
        self._busy_cpu_s = 0.0

    def run(self) -> None:
        self._write_usage()
        while True:
            self._reap()
            is_stopping = self._is_stopping()
            if not is_stopping:
                self._start_jobs()
            for pid in list(self._idle):
                self._dismiss(pid)
            quiet_s = time.monotonic() - self._changed_s
            # Whatever an idle pilot leaves in the queue needs more time than it has left, and so needs a new pilot.
            if not self._running and (
                is_stopping or self._requests or quiet_s > self._idle_s or Path("drain").exists()
            ):
                break
            if time.monotonic() - self._counted_s > _USAGE_INTERVAL_S:
                self._write_usage()
                self._wake_stopped_runners()
            # New jobs are most likely just after others have ended. At other times, the file server is spared.
            pause_s = min(max(_MIN_POLL_S, quiet_s / 10), _MAX_POLL_S)
            if self._wakeup in select.select([self._wakeup, self._ends_read_fd], [], [], pause_s)[0]:
                os.read(self._wakeup, CHUNK_BYTES)
        if self._requests and not (self._job_count or is_stopping):
            sys.exit(f"no waiting task fits the {self._size.cpus} cores and {self._size.time_s:.0f} s that it has got")

    def _is_stopping(self) -> bool:
        return signal.SIGTERM in RECEIVED_SIGNALS or time.monotonic() < self._paused_until_s

    def _iter_requests(self) -> Iterator[PilotRequest]:
        for name in list(self._requests):
            if request := self._requests[name] or PilotRequest.read(self._queue / name):
                self._requests[name] = request
                yield request._replace(entry=str(self._queue / name))
            else:
                del self._requests[name]

    def _start_jobs(self) -> None:
        if sum(len(job.cores) for job in self._running.values()) >= self._size.cpus:
            return
        with suppress(OSError):  # The running jobs may outlast an outage of the file server.
            self._requests = {name: self._requests.get(name) for name in sorted(os.listdir(self._queue))}  # noqa: PTH208
        total = self._size._replace(time_s=self._size.time_s - (time.monotonic() - self._started_s))
        while request := select_next(
            self._iter_requests(), total, [job.request.need for job in self._running.values()]
        ):
            del self._requests[Path(request.entry).name]
            if not self._is_stopping() and self._claim(request):
                self._start(request)

    def _claim(self, request: PilotRequest) -> bool:
        try:
            is_claimed = compute_node_script.claim_attempt(str(self._attempts / request.attempt), self._owner)
        except OSError as error:
            if (self._attempts / request.attempt).exists():
                if not self._running:
                    sys.exit(f"cannot claim a task: {error}")
                return False
            is_claimed = False
        remove_file(request.entry)
        return is_claimed

    def _start(self, request: PilotRequest) -> None:
        directory = self._attempts / request.attempt
        others = self._running.values()
        cores = sorted(set(range(self._size.cpus)).difference(*(job.cores for job in others)))
        gpus = sorted(set(range(self._size.gpus)).difference(*(job.gpus for job in others)))
        marker = int.from_bytes(os.urandom(7), "big")
        job = _RunningJob(request, directory, cores[: request.need.cpus], gpus[: request.need.gpus], marker)
        self._job_count += 1
        self._write_usage()
        try:
            pid = self._reuse_runner(job) or self._fork_runner(job)
        except OSError as error:
            self._finish(job, f"the pilot cannot start a process: {error}\n")
            self._paused_until_s = time.monotonic() + _PAUSE_S
            return
        self._running[pid] = job
        self._changed_s = time.monotonic()

    def _reuse_runner(self, job: _RunningJob) -> int | None:
        """Give an attempt to an idle runner that has its share, and return that runner's PID if there is one."""
        for pid, last_job in self._idle.items():
            if last_job.share == job.share:
                message = json.dumps([job.request.entry, job.request.has_secrets, job.marker])
                with suppress(BrokenPipeError):  # The runner has just been killed.
                    write_all(self._request_pipes[pid], message.encode() + b"\n")
                    del self._idle[pid]
                    return pid
        return None

    def _fork_runner(self, job: _RunningJob) -> int:
        self._preemption.reset()
        read_fd, write_fd = os.pipe()
        with open(read_fd, "rb") as requests:  # noqa: PTH123 - it is a descriptor
            try:
                pid = os.fork()
            except OSError:
                os.close(write_fd)
                raise
            if pid == 0:
                os.close(write_fd)
                self._become_runner(job, requests)
        self._request_pipes[pid] = write_fd
        return pid

    def _become_runner(self, job: _RunningJob, requests: Iterable[bytes]) -> NoReturn:
        """Run attempts in a forked child. Its exit code tells whether the pilot must pause."""
        must_pause = False
        try:
            for pipe in self._request_pipes.values():  # Otherwise no runner would see the end of its requests.
                os.close(pipe)
            self._run_attempts(job, iter(requests))
            must_pause = self._preemption.was_preempted
        except SystemExit as error:  # No worker has delivered the secrets.
            must_pause = True
            write_atomically("runner.log", str(error))
        except BaseException:  # noqa: BLE001 - the child must never return to the pilot's loop
            write_atomically("runner.log", traceback.format_exc())
        finally:
            os._exit(must_pause)

    def _run_attempts(self, job: _RunningJob, requests: Iterator[bytes]) -> None:
        wakeup = set_up_process()
        self._restrict_to_share(job)
        settings = read_inherited_settings()
        while self._run_attempt(job, wakeup) and not self._preemption.may_have_steps():
            os.chdir(self._directory)
            if read_inherited_settings() != settings or RECEIVED_SIGNALS - {signal.SIGCHLD}:
                return
            os.write(self._ends_write_fd, b"%d\n" % os.getpid())
            if not (message := next(requests, b"")):
                return
            entry, has_secrets, marker = json.loads(message)
            request = job.request._replace(entry=entry, has_secrets=has_secrets)
            job = job._replace(request=request, directory=self._attempts / request.attempt, marker=marker)

    def _run_attempt(self, job: _RunningJob, wakeup: int) -> bool:
        """Run an attempt, and return whether it has left this process fit for another."""
        os.chdir(job.directory)
        set_process_title(b"runner " + bytes(job.directory))
        handler = signal.signal(signal.SIGTERM, signal.SIG_DFL)
        secrets = compute_node_script.announce_start(has_secrets=job.request.has_secrets).split(b"\0")[:-2]
        signal.signal(signal.SIGTERM, handler)
        if signal.SIGTERM in RECEIVED_SIGNALS or not claim_attempt():
            return False
        spec = read_spec() | {"process_marker": [b"%d" % job.marker]}
        del spec["end_event_file"]
        if job.request.need.memory_bytes:
            spec["max_memory_bytes"] = [b"%d" % job.request.need.memory_bytes]
        with ExitStack() as stack:
            with suppress(KeyError, OSError):  # Scripts assume that no other job uses the one that the cluster sets.
                shared = os.environ["TMPDIR"]
                os.environ["TMPDIR"] = own = tempfile.mkdtemp(dir=shared)
                stack.callback(os.environ.update, TMPDIR=shared)
                stack.callback(shutil.rmtree, own, ignore_errors=True)
            job_runner = create_runner(PilotJobRunner, spec, secrets, wakeup)
            job_runner.run_in_pilot(self._preemption)
        return can_run_another(job_runner, spec, secrets)

    def _restrict_to_share(self, job: _RunningJob) -> None:
        """Make this process look like a batch job that has only one attempt's resources."""
        env = os.environ
        gpu_variables = [*_GPU_VARIABLES]
        if slurm.is_in_job():
            slurm.describe_share(
                len(job.cores), job.request.need.memory_bytes, len(job.gpus) if self._size.gpus else None
            )
            gpu_variables.append(slurm.GPUS_VARIABLE)
        for name in ["OMP_NUM_THREADS", *env.pop(CPU_VARIABLES, "").split(",")]:
            if env.get(name) == str(self._size.cpus):
                env[name] = str(len(job.cores))
        for name in env.keys() & gpu_variables if self._size.gpus else ():
            env[name] = ",".join(gpu for index, gpu in enumerate(env[name].split(",")) if index in job.gpus)
        restrict_cpus(list(job.cores), self._size.cpus)

    def _reap(self) -> None:
        """Finish the attempts whose runners have reported their end, or have exited."""
        reported = []
        with suppress(BlockingIOError):
            reported = [int(pid) for pid in os.read(self._ends_read_fd, CHUNK_BYTES).split()]
        self._idle = {pid: self._running[pid] for pid in reported if pid in self._running}
        ended = set(self._idle)
        with suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                pid, status = child
                if os.WEXITSTATUS(status):
                    self._paused_until_s = time.monotonic() + _PAUSE_S
                if pid in self._running:
                    self._dismiss(pid)
                    ended.add(pid)
        if ended:
            self._write_usage()
            for pid in ended:
                self._finish(self._running.pop(pid))
            self._changed_s = time.monotonic()

    def _dismiss(self, pid: int) -> None:
        """Give a runner no further attempts, which makes it exit."""
        self._idle.pop(pid, None)
        os.close(self._request_pipes.pop(pid))

    def _finish(self, job: _RunningJob, problem: str = "") -> None:
        """Tell the worker that an attempt has ended. If its runner has died, first kill what that has left behind."""
        if not (job.directory / "exit.json").exists():
            spec = read_bytes(f"{job.directory}/spec", SPEC_BYTES)
            slurm.kill_pilot_leftovers(spec.partition(b"\0env=WARRENER_OUTPUT=")[2].partition(b"\0")[0], job.marker)
        sys.stderr.write(problem)
        with suppress(OSError):  # This needs no disk space. Without it, the attempt is lost when the pilot ends.
            os.link(job.directory / "owner", job.directory / "released")
        compute_node_script.write_event(str(job.directory), "ended")

    def _wake_stopped_runners(self) -> None:
        for pid, job in self._running.items():
            if (job.directory / "stop").exists():
                send_signal(pid, signal.SIGCONT)  # The job may have suspended its runner.

    def _write_usage(self) -> None:
        now_s = time.monotonic()
        self._busy_cpu_s += (now_s - self._counted_s) * sum(len(job.cores) for job in self._running.values())
        self._counted_s = now_s
        with suppress(OSError):
            usage = self._size.cpus, self._job_count, now_s - self._started_s, self._busy_cpu_s
            write_atomically("usage", json.dumps(usage))


def main(directory: str, queue: str, attempts: str, size: str, idle_s: str) -> None:
    """Run a pilot. The module's docstring describes the arguments."""
    os.chdir(directory)
    for number in (signal.SIGUSR1, signal.SIGUSR2):  # The user's batch options may request a warning signal.
        signal.signal(number, lambda *_: None)
    Pilot(Path(queue), Path(attempts), PilotSize(*json.loads(size)), float(idle_s)).run()


if __name__ == "__main__":
    main(*sys.argv[1:])

"""The runner: a small process that supervises the process tree of one attempt's command until it exits.

    python -I -S runner.py <attempt directory> [--time-reduced]

On compute nodes it is started as shown above. On the worker's host it is forked by `fork_server.py`, which lets it run
one attempt after another. It outlives its worker and there is one for every running job, so it must stay small: it
imports only `core/system.py` from warrener, and as little as possible from the standard library.

**Files.** The worker and the runner communicate through files in the attempt directory, each of which is replaced by an
atomic rename. The command runs as the same user and could tamper with them, so they are opened without following
symlinks, without blocking, and only if they are regular files.

    spec        what to run, as NUL-terminated `key=value` records; it is written before the runner starts, and
                its last record, `metadata`, is for the worker
    lease       when the lease expires on the boot-time clock, and the boot ID that this time refers to
    stop        the reason for a stop request; SIGTERM makes the runner check this file
    unstarted   an empty file that the runner removes; it is the only proof that the command never started
    runner      the PID, start time and boot ID of the attempt's only runner; it is created atomically
    log.N       the start and the end of the command's output (see `JobOutputRecorder`)
    out/        the only directory here that the command is told about, for its result and its progress
    exit.json   the exit report; once it exists, none of the command's processes is left

Secrets arrive through a pipe as `NAME=value` records followed by an empty one, and are never written to disk.
On the worker's host, so do the job's other variables; see `attempt_dir.open_secrets_pipe`.

**Power failures.** A job without a lease must never run twice, so its claim is synced before the command starts, and
its exit report is synced too. A job with a lease is retried if it is lost, so its files are synced only to save the
result of a long run. The job's result file is always synced before the exit report is written.

**Cleanup.** The runner is a child subreaper. Every process that the command starts remains its descendant, however
often it forks or creates sessions, so nothing is left once the runner has no children. If the runner itself is killed,
the kernel kills the command and its process group (see `system.open_kill_pipe`), and whoever is waiting for the attempt
kills the remaining processes. They are recognized by an inherited marker (see `system.set_process_marker`). macOS
has no subreapers, so the runner searches for the command's processes there (see `system.track_orphans`).

**Steps.** A job may have a `before` command and an `after` command in addition to the main one. The runner executes
these steps in order, and a stop request or a lost lease ends all of them. When a step ends, all of its processes
are killed.

**Resources.** Limits are enforced by cgroups, if the worker has created them. The runner stays outside the cgroups so
that it survives to report what happened. Without cgroups, it kills a job whose resident memory exceeds the limit.
On a shared host, it also stops a job that uses up the disk or the processes (see `host_limits.py`).

**Containers.** Subclasses in `container_runner.py` and `sandbox_runner.py` run the jobs with an image or a sandbox.

**Leases.** When its lease expires, a job is suspended, because its task may now start elsewhere. It continues if the
lease is extended after all. Otherwise it is killed without running again, not even to handle a signal.
A worker can lift the lease of a running job that only waits for it, by making it infinite, and set a new one later.
A job that runs on another host than its worker has no lease. Instead, its runner periodically checks that a
worker is still responsible for it (see `OrphanedJobDetector`).

**Shutdowns.** A host that shuts down signals its processes in no particular order. If a command ends as such a signal
would end it, the runner therefore waits a moment for its own signal, before it reports a failure of the command.

**Purges.** A job may wait in a queue for days, so it starts only if all the paths in its `input_list` still exist.

**Batch systems.** On a compute node the runner takes the place of a batch script (see `JobRunner.run_as_batch_job`),
or runs attempts for a pilot (see `JobRunner.run_in_pilot`).

The main loop is a single poll on the output pipes and the signal wakeup descriptor. Its timeout is capped, because poll
does not count the time during which the machine is suspended, whereas the lease does.
"""

from __future__ import annotations

import os
import resource
import select
import signal
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from warrener.targets import host_limits
if TYPE_CHECKING or __package__:
    from warrener.core import system
else:
    sys.path += [os.path.dirname(__file__), os.path.join(os.path.dirname(__file__), "../core")]
    import system

# pathlib and contextlib would take longer to import than all the rest.
# ruff: noqa: PTH104, PTH106, PTH108, PTH113, PTH114, PTH116, PTH118, PTH120, PTH208, SIM105

IGNORED_SIGNALS = (signal.SIGPIPE, signal.SIGXFSZ)
HANDLED_SIGNALS = (signal.SIGTERM, signal.SIGCHLD, signal.SIGHUP, signal.SIGINT)
RECEIVED_SIGNALS: set[int] = set()
MIN_SYNCED_DURATION_S = 1.0
MAX_REUSABLE_SPEC_BYTES = 256 * 1024  # The kernel includes the runner's peak memory in that of every later command.
MAX_POLL_S = 5.0
HEARTBEAT_INTERVAL_S = 60.0
POLLS_PER_HEARTBEAT = 12  # A runner that polls the `stop` file writes a heartbeat once per this many polls.
SUSPENDED_POLL_S = 0.5
MAX_SUSPENDING_S = 3.0  # The scheduler requeues the task soon after its lease expires.
LEFTOVER_GRACE_S = 0.1  # A `tee` after the command may still be writing what it has read.
BATCH_POLL_S = 1.0  # The start of a suspension is known with this precision.
TERMINATION_WAIT_S = 1.0  # The longest expected time between a batch system's SIGCONT and its SIGTERM.
PREEMPTION_QUERY_TIMEOUT_S = 30.0
MIN_POLLED_GRACE_S = 60
POLLS_PER_GRACE = 4  # Polling for a shorter grace time would burden the controller.
IGNORES_SIGTERM_NOTE = (
    b"note: this job ignores SIGTERM, with which Slurm preempts jobs here, so that it can get its checkpoint signal; "
    b"if it stops its own processes with SIGTERM, use `checkpoint: {signal: TERM}`\n"
)
MIN_SAMPLE_INTERVAL_S = 0.05
MEMORY_CHECK_INTERVAL_S = 0.5
MAX_NEW_PROCESSES = 4
MAX_SAMPLING_LOAD = 0.02  # The share of a core that measuring a job's memory may take.
# The interval is long to spare the file server. It is shortened if the orphan timeout is short.
WORKER_CHECK_INTERVAL_S = 300.0
KILL_TIMEOUT_S = 30.0  # A process may be stuck in the kernel, so the wait for it must be limited.
CHUNK_BYTES = 64 * 1024
FILE_BYTES = 1024 * 1024  # The maximum amount of output in one log file.
MAX_INPUT_LIST_BYTES = 256 * 1024 * 1024
SMALL_BYTES = 64 * 1024
END_BYTES = 4096  # Reserved for `exit.json`, so that a full disk cannot prevent the exit report.
SPEC_BYTES = 16 * 1024 * 1024  # More than the kernel accepts for arguments and environment.
PARTS = (("before", "before"), ("main", "argv"), ("after", "after"))  # Each step, with the spec key of its command.
ATTEMPT_VARIABLES = (b"WARRENER_", b"TRACEPARENT", b"GIT_CEILING_DIRECTORIES")
"""How the variables begin that differ between equal jobs."""
SHELLS = ("sh", "ash", "bash", "dash", "ksh", "zsh")
ERRNO_MESSAGES = {
    2: "there is no such file",
    7: "its arguments and environment are too long",
    8: "it is neither a binary for this machine nor a script that begins with #!",
    13: "permission denied: is it executable?",
    79: (
        "the file exists, but its interpreter does not: check its #! line (including for Windows line endings), "
        "or the dynamic loader if it is a binary"
    ),
}
ABANDONED_STEP_MESSAGE = b"srun: error: Timed out waiting for job step to complete"
MEMORY_KILL_MESSAGE = b"error: Exceeded job memory limit"
EXTERNAL_STOP_MESSAGE = "the runner received SIGTERM from a process other than its worker; the command was stopped"
PILOT_MEMORY_MESSAGE = "its pilot ran out of memory"
LIMIT_STOP_REASON = "limit"  # The job has reached a limit of its host, which the error names.
NO_INTERPRETER = 79  # ELIBACC. The kernel reports ENOENT in this case, as if the command itself were missing.


class JobOutputRecorder:
    """Writes the command's stdout and stderr, interleaved as they are read, to `log.0`, `log.1` and so on.

    Each file starts with a line that gives the number of stdout and stderr bytes before the file. Chunks follow, each
    consisting of `o` or `e` for the stream, a four-byte length, and the data. The number of files is limited: half of
    them hold the start of the output, and half hold the latest output. Disk and memory usage are therefore bounded
    however long the output is.
    """

    def __init__(self, max_log_bytes: int) -> None:
        self._max_file_bytes = max(1, min(FILE_BYTES, max_log_bytes // 8))
        self._max_files = max(4, max_log_bytes // self._max_file_bytes)
        self._file_numbers: list[int] = []
        self._next = 0
        self._file = -1
        self._size = 0  # Bytes written to the current file, including headers.
        self._text_bytes = 0  # Bytes of command output in the current file.
        self._stream_offsets = [0, 0]
        try:
            self._open_next_file()  # Create the file before the command can put something at its path.
        except OSError:
            pass  # A full disk must not stop the command.

    def append(self, stream: int, chunk: bytes) -> None:
        """Record a chunk of output. `stream` is 0 for stdout and 1 for stderr."""
        while chunk:
            try:
                if self._file < 0 or self._text_bytes >= self._max_file_bytes:
                    self._open_next_file()
                piece = chunk[: self._max_file_bytes - self._text_bytes]
                self._write(b"oe"[stream : stream + 1] + len(piece).to_bytes(4, "big") + piece)
            except OSError:
                self.close()  # The header line of the next file shows how much was dropped.
                self._stream_offsets[stream] += len(chunk)
                return
            self._text_bytes += len(piece)
            self._stream_offsets[stream] += len(piece)
            chunk = chunk[len(piece) :]

    @property
    def is_empty(self) -> bool:
        """Whether the command has printed nothing."""
        return not any(self._stream_offsets)

    def free_space(self) -> None:
        """Delete the newer half of the files, to make space for the exit report on a full disk."""
        self.close()
        while len(self._file_numbers) > self._max_files // 2:
            remove_file(f"log.{self._file_numbers.pop()}")

    def _open_next_file(self) -> None:
        self.close()
        number, self._next = self._next, self._next + 1
        self._file = create_file(f"log.{number}")
        self._file_numbers.append(number)
        try:
            self._write(b"%d %d\n" % tuple(self._stream_offsets))
        except OSError:
            self.close()
            remove_file(f"log.{self._file_numbers.pop()}")
            raise
        if len(self._file_numbers) > self._max_files:
            remove_file(f"log.{self._file_numbers.pop(self._max_files // 2)}")

    def close(self) -> None:
        """Close the current file."""
        if self._file >= 0:
            os.close(self._file)
        self._file = -1
        self._size = 0
        self._text_bytes = 0

    def _write(self, data: bytes) -> None:
        """Write all of the data, or none of it if an error occurs."""
        try:
            write_all(self._file, data)
        except OSError:
            os.ftruncate(self._file, self._size)
            raise
        self._size += len(data)


class ResourceUsageMonitor:
    """Measures the resource usage of the command and all of its processes.

    Their combined resident memory is read from a cgroup, or else from the processes. It is sampled each time the run
    time has grown by a tenth, so a shorter peak may be missed. A limit that no cgroup enforces is checked more often.
    """

    def __init__(self, spec: dict[str, list[bytes]]) -> None:
        self._groups = [os.fsdecode(group) for group in spec.get("cgroup", [])]
        self._max_bytes = float(spec.get("max_memory_bytes", [b"inf"])[0])
        self._was_over_limit = False
        self._started = time.monotonic()
        self._next = self._started + MIN_SAMPLE_INTERVAL_S
        self._peak_bytes = self._read_bytes = self._written_bytes = 0
        self._cpu_s = 0.0
        self._oom_kills = 0
        self._outer_groups: list[str] = []
        self._process_count = 0
        self.avoids_forks = False
        """Whether to skip samples while processes multiply.

        Measuring a process waits until it has finished forking. In a fork bomb, that takes many seconds.
        """

    def include_batch_job(self) -> None:
        """Also measure the cgroup in which Slurm keeps all steps of this job on this node, if there is one."""
        job, is_in_step, _ = system.find_memory_cgroup(os.getpid()).rpartition("/step_batch")
        self._outer_groups = [job] if is_in_step else []

    def include_container(self) -> None:
        """Also measure the cgroup of the container or the pilot in which this process runs."""
        roots = (system.find_memory_cgroup(os.getpid()), "/sys/fs/cgroup/memory", "/sys/fs/cgroup")
        self._outer_groups = [root for root in roots if root and os.access(f"{root}/memory.stat", os.R_OK)][:1]

    def inspect_batch_output(self, chunk: bytes) -> None:
        """Notice that a step has run out of memory. It may be on another node, and Slurm calls the job just FAILED."""
        self._oom_kills += is_slurm_memory_kill(chunk)

    def record_oom_kill(self) -> None:
        self._oom_kills += 1

    def blame_peak(self) -> bool:
        """Count a failure as out of memory if the job has exceeded its limit, and return whether it now is one."""
        self._oom_kills += self._peak_bytes > self._max_bytes
        return self.check_out_of_memory()

    def count_oom_kills(self) -> int:
        return sum(self._sum_counters(name, (b"oom_kill",)) for name in ("memory.events", "memory.oom_control"))

    def add_process(self, used: resource.struct_rusage) -> None:
        """Count the usage of a process that has exited, which includes that of the children that it waited for."""
        self._peak_bytes = max(self._peak_bytes, used.ru_maxrss * system.MAXRSS_UNIT_BYTES)
        self._cpu_s += used.ru_utime + used.ru_stime
        self._read_bytes += used.ru_inblock * 512
        self._written_bytes += used.ru_oublock * 512

    def enter_cgroups(self) -> None:
        """Move this process into the cgroups. Raises `OSError` on failure."""
        for group in self._groups:
            file = os.open(f"{group}/cgroup.procs", os.O_WRONLY | os.O_CLOEXEC)
            os.write(file, b"0")
            os.close(file)

    def sample(self, now: float) -> bool:
        """Sample the memory usage if a sample is due, and return whether the runner must kill the job for it."""
        if now < self._next:
            return False
        cpu_s = time.process_time()
        used_bytes = self._measure_memory_bytes()
        self._peak_bytes = max(self._peak_bytes, used_bytes)
        interval_s = (now - self._started) / 5
        is_over_limit = False
        if self._max_bytes != float("inf") and not self._groups:
            is_over_limit = used_bytes > self._max_bytes
            interval_s = min(interval_s, MEMORY_CHECK_INTERVAL_S)
        interval_s = 0.0 if is_over_limit else max(interval_s, (time.process_time() - cpu_s) / MAX_SAMPLING_LOAD)
        self._next = now + max(MIN_SAMPLE_INTERVAL_S, interval_s)
        # Processes are measured one after another, so one sample can be too high while they fork or exit.
        must_kill = is_over_limit and self._was_over_limit
        self._was_over_limit = is_over_limit
        self._oom_kills += must_kill
        return must_kill

    def _list_processes(self) -> list[int]:
        return system.list_descendants()

    def _measure_memory_bytes(self) -> int:
        """Return the memory in use, or 0 if it is neither a new peak nor above the limit."""
        if self._groups or self._outer_groups:
            # The page cache is not counted, because the kernel keeps files in memory as long as there is space.
            used_bytes = self._sum_counters("memory.stat", (b"total_rss", b"total_shmem"))  # These are of cgroup v1.
            return used_bytes or self._sum_counters("memory.stat", (b"anon", b"shmem"))
        pids = self._list_processes()
        is_forking = len(pids) > self._process_count + MAX_NEW_PROCESSES
        self._process_count = len(pids)
        if is_forking and self.avoids_forks:
            return 0
        upper_bound = sum(map(system.read_resident_bytes, pids))
        # The kernel records the peak of each process, so a single one is measured only to enforce the limit.
        threshold = min(self._peak_bytes, self._max_bytes) if len(pids) > 1 else self._max_bytes
        return system.measure_memory_bytes(pids) if upper_bound > threshold else 0

    def get_next_sample_delay_s(self, now: float) -> float:
        """Return the time until the next sample is due."""
        return max(0.0, self._next - now)

    def check_out_of_memory(self) -> bool:
        """Return whether a process was killed for its memory, by the kernel or by the runner."""
        self._oom_kills = self._oom_kills or self.count_oom_kills()
        return self._oom_kills > 0

    def close(self) -> str:
        """Remove the cgroups and return the usage fields of the exit report as JSON. All processes must have exited."""
        killed = self.check_out_of_memory()
        for group in self._groups:
            try:
                os.rmdir(group)
            except OSError:
                pass  # The worker tries again when it cleans up the attempt.
        return (
            f'"out_of_memory": {"true" if killed else "false"}, '
            f'"memory_bytes": {self._peak_bytes}, "cpu_s": {self._cpu_s:.3f}, '
            f'"read_bytes": {self._read_bytes}, "written_bytes": {self._written_bytes}'
        )

    def _sum_counters(self, name: str, keys: tuple[bytes, ...]) -> int:
        """Sum the values of the given keys in the named file of every cgroup."""
        groups = self._groups or self._outer_groups
        lines = [line.split() for group in groups for line in read_bytes(f"{group}/{name}", SMALL_BYTES).split(b"\n")]
        return sum(int(line[1]) for line in lines if len(line) == 2 and line[0] in keys)  # noqa: PLR2004


class OrphanedJobDetector:
    """Detects that no worker monitors a remote job any more, because the worker's heartbeat file stays unchanged."""

    def __init__(self, file: str, orphan_after_s: float) -> None:
        self._file = file
        self._orphan_after_s = orphan_after_s
        self._last_content = read_bytes(file, SPEC_BYTES)
        self._last_change = self._next = time.monotonic()

    def is_orphaned(self, now: float) -> bool:
        """Return whether the worker's heartbeat file has been unchanged for too long.

        The file is read only at intervals.
        """
        if now < self._next:
            return False
        # Add jitter, because many runners start at the same time.
        self._next = now + min(WORKER_CHECK_INTERVAL_S, self._orphan_after_s / 10) * (0.75 + os.urandom(1)[0] / 512)
        content = read_bytes(self._file, SPEC_BYTES)
        if content and content != self._last_content:
            self._last_content = content
            self._last_change = now
        return now - self._last_change >= self._orphan_after_s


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
            self._events = system.watch_opening([os.fsencode(f"{path}/srun") for path in os.get_exec_path()])

    def may_have_steps(self) -> bool:
        return self._events is None or bool(select.select([self._events], [], [], 0)[0])

    def is_preempted(self) -> bool:
        """Return whether a step may have been cut short. The result is false if Slurm does not answer."""
        self.was_preempted = self.may_have_steps() and is_job_preempted()
        return self.was_preempted


def kill_pilot_leftovers(output: bytes, marker: int = 0) -> None:
    """Kill the processes with a marker, and the steps that `srun` has started for the job with this result file.

    Steps are not the runner's descendants. If `srun` is killed, Slurm lets them run until the pilot ends.
    """

    def is_leftover(pid: int) -> bool:
        env = dict(map(_split_pair, system.read_environment(pid)))
        is_step = b"SLURM_STEP_ID" in env and env.get(b"WARRENER_OUTPUT") == output
        return (is_step or system.has_process_marker(pid, marker)) and system.ProcessStatus(pid).is_running

    deadline_s = time.monotonic() + KILL_TIMEOUT_S
    while time.monotonic() < deadline_s and (left := list(filter(is_leftover, system.list_pids()))):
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
    fields = dict(map(_split_pair, query_slurm("scontrol", "--all", "show", "partition", partition)))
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


class JobRunner:
    """Runs one attempt, from reading its spec to writing its exit report."""

    _command_oom_score = b"500"  # The OOM killer should choose the command rather than its runner.
    _has_abandoned_step = _has_run_srun = False
    _next_srun_check = 0.0
    _limits: host_limits.HostLimits | None = None
    _exceeded_limit: host_limits.DiskLimit | host_limits.ProcessLimit | None = None
    _pool_usage: ResourceUsageMonitor | None = None
    run_in_place: Callable[[dict[bytes, bytes]], None] | None = None
    """Takes the place of executing the main command, in a process of `warrener.sdk.preload`. It never returns."""

    def __init__(self, spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int) -> None:
        self._parts = {part: spec[name] for part, name in PARTS if name in spec}
        self._argv = spec["argv"]
        self._skip_exit = int(spec["skip_exit"][0]) if "skip_exit" in spec else 0
        self._after_timeout_s = float(spec["after_timeout_s"][0]) if "after_timeout_s" in spec else None
        self._after_always = "after_always" in spec
        # The checkpoint signal, the time allowed for the final checkpoint, and the optional interval.
        checkpoint = spec["checkpoint"][0].split() if "checkpoint" in spec else []
        self._checkpoint_signal, self._checkpoint_grace_s = (
            (int(getattr(signal, f"SIG{checkpoint[0].decode()}")), float(checkpoint[1])) if checkpoint else (0, 0.0)
        )
        self._checkpoint_interval_s = float(checkpoint[2]) if len(checkpoint) > 2 else None  # noqa: PLR2004
        self._checkpoint_at: float | None = None
        self._end_at: float | None = None  # When the time allowed for the final checkpoint ends.
        self._part_results: list[str] = []  # The result of each step, as JSON.
        self._directory = spec["cwd"][0]
        self._input_list = os.fsdecode(spec.get("input_list", [b""])[0])
        self._env = dict(_split_pair(record) for record in spec.get("env", []) + secrets)
        self._max_log_bytes = max(2, int(spec["max_log_bytes"][0]))
        self._timeout_s = float(spec["timeout_s"][0]) if "timeout_s" in spec else None
        self._grace_s = float(spec["grace_s"][0])
        self._usage = ResourceUsageMonitor(spec)
        # How often to check for a stop request, if the worker cannot send signals.
        self._stop_poll_interval_s = float(spec["stop_poll_interval_s"][0]) if "stop_poll_interval_s" in spec else None
        self._orphan_detector = None
        if "worker_heartbeat_file" in spec:
            self._orphan_detector = OrphanedJobDetector(
                os.fsdecode(spec["worker_heartbeat_file"][0]), float(spec["orphan_after_s"][0])
            )
        # The file that notifies the worker that the job has finished.
        self._event_file = spec["end_event_file"][0] if "end_event_file" in spec else None
        self._max_file_bytes = int(spec.get("max_file_bytes", [b"0"])[0])
        self._process_settings = [setting.decode() for setting in spec.get("process_setting", [])]
        self._marker = int(spec["process_marker"][0])
        self._wakeup = wakeup
        self._poll = select.poll()
        self._poll.register(wakeup, select.POLLIN)
        self._recorder: JobOutputRecorder | None = None
        self._pipes: list[int] = []  # The read ends of stdout and stderr.
        self._exec_error_pipe = -1  # Receives the error if the command cannot be started.
        self._kill_pipe: tuple[int, ...] = ()
        self._command = self._earlier_oom_kills = 0
        self._status: int | None = None
        self._no_children = True  # Whether all child processes have exited.
        self._started = self._ended = time.monotonic()
        self._kill_at: float | None = None
        self._lease = read_lease()
        self._is_leased = self._lease != float("inf")
        self._max_suspension_s = float(spec.get("max_suspension_s", [b"0"])[0])
        self._stop_reason: str | None = None
        self._error: str | None = None
        self._reserved_fd = reserve_space()
        self._is_batch_job = self._is_suspended = self._ignores_sigterm = False
        self._pilot_usage: ResourceUsageMonitor | None = None
        self._preemption_poll_s = float("inf")
        self._preemption: StepPreemptionDetector | None = None
        self._last_running = self._started  # The latest time at which the job is known not to have been suspended.
        self._continued = float("-inf")  # When the last SIGCONT arrived.

    def add_host_limits(self, limits: host_limits.HostLimits) -> None:
        """Keep the job from using up what others need."""
        self._limits = limits
        self._usage.avoids_forks = limits.processes is not None
        self._pool_usage = ResourceUsageMonitor({})
        self._pool_usage.include_container()
        self._earlier_oom_kills = self._pool_usage.count_oom_kills()

    @property
    def has_processes(self) -> bool:
        """Whether any of the job's processes is left. After `run`, this means that one could not be killed."""
        return not self._no_children

    def run(self) -> str:
        """Run the attempt's steps in order, and write and return the exit report."""
        has_lease = self._is_leased
        started = time.monotonic()
        try:
            if not has_lease:
                sync_paths(b".")
            if self._input_list and is_purged(os.fsdecode(self._directory), self._input_list):
                self._stop_reason = "purged"
            self._run_steps()
            self._blame_pool_memory()
            self._release_disk()
        except Exception as error:  # The exit report must be written in every case. The traceback goes to the log.
            self._error = f"the runner failed: {type(error).__name__}: {error}; see runner.log in the attempt directory"
            raise
        finally:
            report = self._finish(sync=not has_lease)
            self._write_end_event()
        if has_lease and time.monotonic() - started >= MIN_SYNCED_DURATION_S:
            sync_paths(b"spec", b"exit.json", b".", b"..")
        return report

    def _run_steps(self) -> None:
        before = self._run_part("before") if "before" in self._parts else 0
        if before == 0:
            self._run_part("main")
        if "after" in self._parts and (before == 0 or (self._after_always and before != self._skip_exit)):
            self._run_after(ran=before == 0)

    def _blame_pool_memory(self) -> None:
        """Name the reason if the job was killed while the kernel was freeing memory in the worker's own cgroup."""
        if self._limits is None or self._pool_usage is None:
            return
        if self._stop_reason is not None or self._usage.check_out_of_memory():
            return
        was_killed = self._get_exit_code() in (-signal.SIGKILL, 128 + signal.SIGKILL)
        if was_killed and self._pool_usage.count_oom_kills() > self._earlier_oom_kills:
            self._usage.record_oom_kill()
            self._stop_reason = LIMIT_STOP_REASON
            self._error = self._limits.describe_memory_kill()

    def _release_disk(self) -> None:
        """Delete the files of a job that has ended, if it has filled the disk."""
        if self._limits is None:
            return
        limit = self._limits.disk
        while self._exceeded_limit is not limit and not self._enforce(limit):
            if not limit.is_suspected:
                return
            time.sleep(max(0.0, limit.due_at - time.monotonic()))
        limit.delete_files()

    def _check_limits(self) -> bool:
        """Make those checks of the host's limits that are due, and return whether the job has exceeded one."""
        now = time.monotonic()
        due = [limit for limit in self._limits or () if now >= limit.due_at]
        return self._exceeded_limit is not None or any(map(self._enforce, due))

    def _enforce(self, limit: host_limits.DiskLimit | host_limits.ProcessLimit) -> bool:
        """End the job without a grace time if it has exceeded a limit, and return whether it has."""
        error = limit.check()
        if not error:
            return False
        if self._command and self._status is None:
            send_signal(-self._command, signal.SIGKILL)
        self._exceeded_limit = limit
        self._stop_reason = LIMIT_STOP_REASON
        self._error = error
        self._kill_at = time.monotonic()
        self._end_at = None
        return True

    def run_as_batch_job(self, *, is_time_reduced: bool) -> int:
        """Run the attempt with this process's environment, and return the exit code for the batch system's records.

        Time in which the job is suspended does not count. With `is_time_reduced`, the batch system grants no time
        beyond the timeout, so the command is stopped early enough for its last checkpoint and its `after` command.
        """
        os.environ["WARRENER_BATCH_LOG"] = os.path.realpath("/dev/stderr")  # The runners in a pilot inherit this.
        self._enter_batch_job()
        self._usage.include_batch_job()
        self._preemption = StepPreemptionDetector() if "SLURM_ARRAY_TASK_ID" in os.environ else None
        if self._checkpoint_signal and self._preemption is not None:
            self._prepare_for_preemption()
        if is_time_reduced and self._timeout_s is not None:
            after_s = min(self._after_timeout_s or 0.0, self._timeout_s / 10)
            self._timeout_s -= min(self._checkpoint_grace_s + self._grace_s + after_s, self._timeout_s / 2)
        self.run()
        code = self._get_exit_code()
        if "before" in self._parts and len(self._part_results) == 1 and code == self._skip_exit:
            code = 0
        return 128 - code if code < 0 else code or int(bool(self._stop_reason or self._error))

    def _prepare_for_preemption(self) -> None:
        """Make sure that the command is still alive when it is told to save its checkpoint.

        Slurm does not tell a batch script that its grace time has begun, not even with `--signal`, so the runner polls.
        Without that time, the only warning is a SIGTERM to every process, which the command must survive.
        """
        grace_s = read_preemption_grace_s()
        if grace_s is not None and grace_s >= MIN_POLLED_GRACE_S:
            self._preemption_poll_s = grace_s / POLLS_PER_GRACE
        elif grace_s is not None:
            self._ignores_sigterm = self._checkpoint_signal != signal.SIGTERM

    def run_in_pilot(self, preemption: StepPreemptionDetector) -> None:
        """Run the attempt in a batch job that other attempts share."""
        self._enter_batch_job()
        self._preemption = preemption
        self._pilot_usage = ResourceUsageMonitor({})
        if "/step_batch" in system.find_memory_cgroup(os.getpid()):
            self._pilot_usage.include_container()  # With cgroup v1, the job's cgroup does not count the kills in it.
        self._earlier_oom_kills = self._pilot_usage.count_oom_kills()
        self.run()

    def _enter_batch_job(self) -> None:
        unset = self._env.pop(b"WARRENER_UNSET_ENV", b"").split()  # The server has them, but not the run's command.
        inherited = {name: value for name, value in os.environb.items() if name not in unset}
        self._is_batch_job = True
        self._env = {**inherited, **self._env}
        for number in (signal.SIGTSTP, signal.SIGCONT, signal.SIGUSR1, signal.SIGUSR2):
            signal.signal(number, self._handle_batch_signal)

    def _handle_batch_signal(self, number: int, _frame: object) -> None:
        now = time.monotonic()
        if number == signal.SIGTSTP:  # Slurm announces SIGSTOP with this signal, which already stops the command.
            self._is_suspended = True
            self._last_running = now
        elif number == signal.SIGCONT:
            self._postpone_deadlines(now - max(self._last_running, self._continued, self._started))
            self._is_suspended = False
            self._continued = now
        elif self._command and self._status is None:  # As with `sbatch --signal=B:USR1`, it is meant for the script.
            self._signal_command(number)

    def _postpone_deadlines(self, pause_s: float) -> None:
        self._started += pause_s if self._status is None else 0.0
        self._end_at, self._kill_at, self._checkpoint_at = (
            None if at is None else at + pause_s for at in (self._end_at, self._kill_at, self._checkpoint_at)
        )

    def _wait_for_shutdown_signal(self) -> bool:
        """Return whether this process has been signalled too. It waits only if the command's end suggests that."""
        is_suspect = self._get_exit_code() in system.SHUTDOWN_EXIT_CODES
        signals = (signal.SIGTERM, signal.SIGHUP) if is_suspect else (signal.SIGTERM,)
        until = time.monotonic() + system.SHUTDOWN_WAIT_S
        while is_suspect and RECEIVED_SIGNALS.isdisjoint(signals) and time.monotonic() < until:
            time.sleep(MIN_SAMPLE_INTERVAL_S)
        return not RECEIVED_SIGNALS.isdisjoint(signals)

    def _detect_outside_stop(self, earlier_memory_kills: int) -> None:
        """Find out whether a command that this runner has not stopped was ended by its host or its batch system."""
        is_signalled = self._wait_for_shutdown_signal()
        if self._is_batch_job:
            self._detect_termination()
            self._check_killed_steps(earlier_memory_kills)
        elif is_signalled and not (reason := read_text("stop")):
            self._stop_reason = ""
            self._error = EXTERNAL_STOP_MESSAGE
        elif is_signalled and self._get_exit_code() in system.SHUTDOWN_EXIT_CODES:  # The worker was the first to react.
            self._stop_reason = reason

    def _detect_termination(self) -> None:
        """Find out whether the command has exited because the batch system is terminating the job.

        Slurm sends SIGCONT to every process, and then SIGTERM. A command that handles SIGTERM may exit with any code,
        even 0, before the signal reaches the runner.

        For a failed command, the worker asks the batch system, which knows nothing about the attempts in a pilot.
        There the runner waits to see whether the whole pilot is being killed, or has run out of memory.
        """
        pilot = self._pilot_usage if self._get_exit_code() else None
        until = (time.monotonic() if pilot else self._continued) + TERMINATION_WAIT_S
        while signal.SIGTERM not in RECEIVED_SIGNALS and time.monotonic() < until:
            time.sleep(MIN_SAMPLE_INTERVAL_S)
        if pilot and pilot.count_oom_kills() > self._earlier_oom_kills:
            self._stop_reason = ""
            self._error = PILOT_MEMORY_MESSAGE
        elif signal.SIGTERM in RECEIVED_SIGNALS or (
            (pilot or self._get_exit_code() == 0) and self._preemption and self._preemption.is_preempted()
        ):
            self._stop_reason = ""
            self._error = EXTERNAL_STOP_MESSAGE

    def _check_killed_steps(self, earlier_memory_kills: int) -> None:
        """Fail a successful command if Slurm has reported a killed step.

        `srun` exits with 0 if it stops waiting for such a step, which happens if a process survives the kill.
        The report of a memory kill names no step, so a suspect in a pilot is repeated as an ordinary job.
        """
        if self._stop_reason is not None or self._get_exit_code():
            return
        if (self._has_run_srun or not self._pilot_usage) and count_memory_kills() > earlier_memory_kills:
            self._status = signal.SIGKILL
            if self._pilot_usage:
                self._stop_reason = ""
                self._error = PILOT_MEMORY_MESSAGE
            else:
                self._usage.record_oom_kill()
        elif self._has_abandoned_step:
            self._status = signal.SIGKILL

    def _run_part(self, part: str) -> int:
        """Run the job's `before`, `main` or `after` command until all of its processes exit, and return its exit code.

        The command is not started if the job has been stopped.
        """
        self._status = self._kill_at = None
        self._has_abandoned_step = self._has_run_srun = False
        earlier_memory_kills = count_memory_kills() if self._is_batch_job else 0
        self._check_stop(signalled=False)
        self._check_deadlines(time.monotonic())
        self._end_at = self._checkpoint_at = None
        if self._stop_reason is None:
            self._argv = self._parts[part]
            self._start()
            if part == "main" and self._checkpoint_interval_s is not None:  # Only now is there a process to signal.
                self._checkpoint_at = self._started + self._checkpoint_interval_s
            self._supervise()
            self._close()
            if self._pilot_usage and self._preemption and self._preemption.may_have_steps():
                kill_pilot_leftovers(self._env[b"WARRENER_OUTPUT"])
            if self._stop_reason is None:
                self._detect_outside_stop(earlier_memory_kills)
            self._blame_pilot_end()
            self._part_results.append(f'["{part}", {self._get_exit_code()}, {self._format_error_json()}]')
        return self._get_exit_code()

    def _blame_pilot_end(self) -> None:
        """Fail a job whose memory has ended its pilot. Repeating it would only disturb the next one."""
        if self._pilot_usage and self._stop_reason == "" and self._get_exit_code() and self._usage.blame_peak():
            self._stop_reason = self._error = None

    def _format_error_json(self) -> str:
        return _quote_json(self._stop_reason or self._error)

    def _run_after(self, *, ran: bool) -> None:
        """Run the job's `after` command with its own timeout.

        The job's reported result remains that of the earlier command, unless the job is stopped during this one.
        """
        if self._stop_reason not in (None, "timeout"):
            return
        end = self._status, self._started, self._ended, self._stop_reason, self._error
        code = self._get_exit_code()
        state = (self._stop_reason or ("failed" if code else "succeeded")) if ran else "skipped"
        exit_text = str(128 - code if code < 0 else code) if ran else ""  # Report signals as shells do.
        self._env |= {b"WARRENER_MAIN_STATE": state.encode(), b"WARRENER_MAIN_EXIT": exit_text.encode()}
        self._stop_reason = self._error = None
        self._started = time.monotonic()
        self._timeout_s = self._after_timeout_s
        self._run_part("after")
        if self._stop_reason in (None, "timeout"):
            self._status, self._started, self._ended, self._stop_reason, self._error = end

    def _start(self) -> None:
        out, out_end = os.pipe()
        err, err_end = os.pipe()
        if self._recorder is None:
            self._recorder = JobOutputRecorder(self._max_log_bytes)
            self._recorder.append(1, IGNORES_SIGTERM_NOTE if self._ignores_sigterm else b"")
        self._pipes = [out, err]
        for pipe in self._pipes:
            os.set_blocking(pipe, False)
            self._poll.register(pipe, select.POLLIN)
        self._no_children = False
        self._create_process(out_end, err_end)
        os.close(out_end)
        os.close(err_end)

    def _create_process(self, out: int, err: int) -> None:
        """Start the current step's command, with the given descriptors as its stdout and stderr."""
        error_read_fd, error_write_fd = os.pipe()
        self._kill_pipe = system.open_kill_pipe()
        system.track_orphans(b"WARRENER_OUTPUT=" + self._env.get(b"WARRENER_OUTPUT", b""))
        runner = os.getpid()
        # Block signals until the child has reset the runner's handlers.
        signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED_SIGNALS)
        self._command = os.fork()
        if self._command == 0:
            self._exec_command(runner, out, err, error_write_fd)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)
        os.close(error_write_fd)
        self._exec_error_pipe = error_read_fd

    def _exec_command(self, runner: int, out: int, err: int, error_write_fd: int) -> None:
        step = b"start"
        try:
            os.setpgid(0, 0)
            system.set_kill_pipe_owner(self._kill_pipe, -os.getpid())
            system.exit_with_parent()
            if os.getppid() != runner:  # The runner died before that took effect.
                os._exit(127)
            for number in IGNORED_SIGNALS + HANDLED_SIGNALS:
                signal.signal(number, signal.SIG_DFL)
            if self._ignores_sigterm:
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            system.set_oom_score(self._command_oom_score)
            system.set_process_marker(0, self._marker)
            os.dup2(out, 1)
            os.dup2(err, 2)
            step = b"cgroup"
            self._usage.enter_cgroups()
            system.apply_process_settings(self._process_settings)
            if self._max_file_bytes:
                set_rlimit(resource.RLIMIT_FSIZE, self._max_file_bytes)
            if self._limits and self._limits.processes:
                set_rlimit(resource.RLIMIT_NPROC, self._limits.processes.max_total)
                system.set_idle_priority()  # Otherwise many busy processes would starve the worker and this runner.
            step = b"chdir"
            os.chdir(self._directory)
            step = b"command"
            if self.run_in_place is not None and self._argv is self._parts["main"]:
                self.run_in_place(
                    {name: value for name, value in self._env.items() if name.startswith(ATTEMPT_VARIABLES)}
                )
            if b"SSH_CLIENT" in self._env and self._env.get(b"SHLVL", b"0") == b"0":
                self._env[b"SHLVL"] = b"1"  # Otherwise `bash -c` assumes that sshd has started it, and runs ~/.bashrc.
            self._execute(error_write_fd)
        except OSError as error:
            report_start_error(error_write_fd, step, self._argv[0], error)
        finally:
            os._exit(127)

    def _execute(self, error_fd: int) -> None:  # noqa: ARG002 - a sandbox passes it on
        execute(self._argv, self._env)

    def _supervise(self) -> None:
        last_heartbeat = last_stop_check = last_preemption_check = time.monotonic()
        heartbeat_interval_s = (
            HEARTBEAT_INTERVAL_S
            if self._stop_poll_interval_s is None
            else POLLS_PER_HEARTBEAT * self._stop_poll_interval_s
        )
        while True:
            self._reap()
            now = time.monotonic()
            self._last_running = self._last_running if self._is_suspended else now
            if self._usage.sample(now) and self._status is None:
                self._signal_command(signal.SIGKILL)  # It must not survive its children, and report success.
                return
            if now >= last_heartbeat + heartbeat_interval_s:
                last_heartbeat = now
                touch_heartbeat()
            if self._stop_poll_interval_s is not None and now >= last_stop_check + self._stop_poll_interval_s:
                last_stop_check = now
                self._check_stop(signalled=False)
            if now >= last_preemption_check + self._preemption_poll_s:
                self._check_stop(signalled=is_job_preempted())
                last_preemption_check = time.monotonic()
            self._poll_for_srun(now)
            if self._no_children or (self._kill_at is not None and now >= self._kill_at):
                return
            if self._status is not None:
                if self._kill_at is None:
                    self._schedule_leftover_kill(now)
            else:
                self._check_deadlines(now)
            for pipe, _ in self._poll.poll(self._get_poll_timeout_ms()):
                if pipe == self._wakeup:
                    self._check_stop(signalled=signal.SIGTERM in self._read_signals())
                elif not self._pump(pipe):
                    self._poll.unregister(pipe)

    def _schedule_leftover_kill(self, now: float) -> None:
        self._kill_at = now + LEFTOVER_GRACE_S
        if self._limits and self._limits.processes:  # The command may have given up because it could not fork.
            self._enforce(self._limits.processes)

    def _poll_for_srun(self, now: float) -> None:
        """Note whether this attempt in a pilot has steps. `srun` waits for a killed step for at least 2 s."""
        if not self._pilot_usage or self._has_run_srun or now < self._next_srun_check:
            return
        self._next_srun_check = now + BATCH_POLL_S / 2
        if self._preemption and self._preemption.may_have_steps():
            self._has_run_srun = any(system.ProcessStatus(pid).name == "srun" for pid in system.list_descendants())

    def _pump(self, pipe: int) -> bool:
        """Record one chunk from a pipe, and return whether the pipe is still open."""
        try:
            chunk = os.read(pipe, CHUNK_BYTES)
        except BlockingIOError:
            return True
        self._record(self._pipes.index(pipe), chunk)
        return bool(chunk)

    def _record(self, stream: int, chunk: bytes) -> None:
        assert self._recorder is not None
        self._recorder.append(stream, chunk)
        if self._is_batch_job:
            self._usage.inspect_batch_output(chunk)
            self._has_abandoned_step |= ABANDONED_STEP_MESSAGE in chunk and stream == 1

    def _drain(self, pipe: int) -> None:
        """Log the output that is left in a pipe after a command has exited, without waiting for the pipe to close."""
        end = time.monotonic() + 1.0
        try:
            while time.monotonic() < end and (chunk := os.read(pipe, CHUNK_BYTES)):
                self._record(self._pipes.index(pipe), chunk)
        except BlockingIOError:
            pass

    def _has_lease(self) -> bool:
        is_lifted = self._is_leased and self._lease == float("inf")
        if is_lifted or system.get_uptime_s() >= self._lease:
            try:
                self._lease = read_lease()
            except (ValueError, IndexError):
                pass  # The file is damaged, so the lease counts as not extended.
        return system.get_uptime_s() < self._lease

    def _wait_for_lease(self) -> bool:
        """Suspend the job, and continue it when its lease is extended. Return False if it must be killed instead."""
        since = time.monotonic()
        suspended = self._suspend()
        while suspended is not None and not read_text("stop") and signal.SIGTERM not in RECEIVED_SIGNALS:
            pause_s = time.monotonic() - since
            if self._has_lease():
                self._postpone_deadlines(pause_s)
                if self._recorder is not None:
                    self._recorder.append(1, b"note: suspended for %.0f s, while no scheduler responded\n" % pause_s)
                for pid in reversed(suspended):  # A parent must not find its child stopped.
                    send_signal(pid, signal.SIGCONT)
                return True
            if pause_s >= self._max_suspension_s or not os.access("lease", os.F_OK) or self._check_limits():
                break
            touch_heartbeat()
            select.select([self._wakeup], [], [], SUSPENDED_POLL_S)
            self._read_signals()
        return False

    def _suspend(self) -> list[int] | None:
        """Stop all of the job's processes and return them, parents first, or return `None` if that is impossible."""
        stopped = set[int]()
        deadline = time.monotonic() + MAX_SUSPENDING_S
        while (pids := self.list_job_processes()) is not None and time.monotonic() < deadline:
            if stopped.issuperset(pids):
                return pids
            for pid in pids:
                try:
                    os.kill(pid, signal.SIGSTOP)
                except ProcessLookupError:
                    pass
                except PermissionError:
                    return None
            stopped.update(pids)
            time.sleep(MIN_SAMPLE_INTERVAL_S)  # A process may have been about to fork.
        return None

    def list_job_processes(self) -> list[int] | None:
        return system.list_descendants()

    def _check_deadlines(self, now: float) -> None:
        if self._check_limits():
            return
        if not self._has_lease():
            if not self._wait_for_lease() and self._exceeded_limit is None:
                self._stop_reason = read_text("stop") or "lease"
                self._kill_at = now
                self._end_at = None
            return
        if self._end_at is not None and now >= self._end_at:
            self._end_at = None
            self._terminate(self._stop_reason or "", self._grace_s)
        if self._stop_reason is not None:
            return
        if self._checkpoint_at is not None and self._checkpoint_interval_s is not None and now >= self._checkpoint_at:
            self._checkpoint_at = now + self._checkpoint_interval_s
            self._signal_command(self._checkpoint_signal)
        if self._orphan_detector is not None and self._orphan_detector.is_orphaned(now):
            self._terminate("orphaned", self._grace_s)
        elif self._timeout_s is not None and now >= self._started + self._timeout_s:
            self._stop_after_checkpoint("timeout")

    def _stop_after_checkpoint(self, reason: str) -> None:
        if self._checkpoint_signal and self._command:
            self._stop_reason = reason
            self._end_at = time.monotonic() + self._checkpoint_grace_s
            self._signal_command(self._checkpoint_signal)
        else:
            self._terminate(reason, self._grace_s)

    def _signal_command(self, number: int) -> None:
        for pid in select_signal_receivers(self._command, number):
            send_signal(pid, number)

    def _get_poll_timeout_ms(self) -> int:
        pause = min(
            MAX_POLL_S, self._stop_poll_interval_s or MAX_POLL_S, self._usage.get_next_sample_delay_s(time.monotonic())
        )
        if self._status is None:
            pause = min(pause, self._lease - system.get_uptime_s())
            for limit in self._limits or ():
                pause = min(pause, limit.due_at - time.monotonic())
        if self._is_batch_job:
            pause = min(pause, BATCH_POLL_S)
        if self._kill_at is not None:
            pause = min(pause, self._kill_at - time.monotonic())
        elif self._end_at is not None:
            pause = min(pause, self._end_at - time.monotonic())
        elif self._stop_reason is None:
            if self._checkpoint_at is not None:
                pause = min(pause, self._checkpoint_at - time.monotonic())
            if self._timeout_s is not None:
                pause = min(pause, self._started + self._timeout_s - time.monotonic())
        return max(0, int(pause * 1000) + 1)

    def _check_stop(self, *, signalled: bool) -> None:
        if self._stop_reason is not None or self._status is not None:
            return
        reason = read_text("stop")
        if reason:
            self._terminate(reason, self._grace_s)
        elif signalled:
            self._error = EXTERNAL_STOP_MESSAGE
            if self._is_batch_job:
                self._stop_after_checkpoint("")
            else:
                self._terminate("", self._grace_s)

    def _terminate(self, reason: str, grace_s: float) -> None:
        self._stop_reason = reason
        self._kill_at = time.monotonic() + grace_s
        for pid in system.list_descendants() if self._command else []:
            send_signal(pid, signal.SIGTERM)
            send_signal(pid, signal.SIGCONT)

    def _reap(self) -> None:
        try:
            while True:
                pid, status, used = os.wait4(-1, os.WNOHANG)
                if pid == 0:
                    return
                self._usage.add_process(used)
                if pid == self._command:
                    self._status = status
                    self._ended = time.monotonic()
        except ChildProcessError:
            self._no_children = self._no_children or not system.has_orphans()

    def _kill_all(self) -> None:
        """Kill all descendants and wait until they have exited.

        Whole process groups are killed, because no fork can escape that, and the runner raises its priority so that it
        kills faster than the job can fork.
        """
        self._reap()
        if self._no_children:
            return
        priority = os.getpriority(os.PRIO_PROCESS, 0)
        try:
            os.setpriority(os.PRIO_PROCESS, 0, -20)
        except OSError:
            pass  # Only root may do this. Without it, the loop below takes longer to stop a fork bomb.
        deadline = time.monotonic() + KILL_TIMEOUT_S
        killed: set[int] = set()
        while not self._no_children:
            pids = system.list_descendants()
            for group in {get_process_group(pid) for pid in pids} - {0, os.getpgrp()}:
                send_signal(-group, signal.SIGKILL)
            for pid in pids:
                send_signal(pid, signal.SIGKILL)
            self._reap()
            if killed.issuperset(pids) and not self._no_children:
                select.select([self._wakeup], [], [], 0.02)
                self._read_signals()
            killed.update(pids)
            if time.monotonic() > deadline:
                self._error = f"processes {sorted(pids)[:10]} could not be killed; check them on the job's host"
                break
        os.setpriority(os.PRIO_PROCESS, 0, priority)

    def _read_signals(self) -> bytes:
        try:
            return os.read(self._wakeup, 4096)  # One byte per signal, which holds the signal number.
        except BlockingIOError:
            return b""

    def _close(self) -> None:
        """Kill the remaining processes of a step, and record the rest of its output."""
        self._kill_all()
        for pipe in self._pipes:
            self._drain(pipe)
            try:
                self._poll.unregister(pipe)
            except KeyError:
                pass  # The pipe was already unregistered when its writers closed it.
            os.close(pipe)
        for end in self._kill_pipe:
            os.close(end)
        self._pipes = []
        self._kill_pipe = ()
        if self._exec_error_pipe >= 0:
            os.set_blocking(self._exec_error_pipe, False)
            self._error = self._error or self._read_exec_error()
            os.close(self._exec_error_pipe)
            self._exec_error_pipe = -1

    def _get_exit_code(self) -> int:
        return os.waitstatus_to_exitcode(self._status) if self._status is not None else -signal.SIGKILL

    def _sync_result(self) -> None:
        """Sync the job's result file, so that a power failure cannot leave a successful job without its output."""
        path = self._env.get(b"WARRENER_OUTPUT", b"")
        if os.path.isfile(path) and not os.path.islink(path):
            directory = os.path.dirname(path)
            try:
                sync_paths(path, directory, directory + b"/..")
            except OSError as error:
                self._error = self._error or f"the job's output cannot be written to disk: {error.strerror}"

    def _is_silent(self) -> bool:
        """Return whether the job has left nothing that its worker would have to read."""
        try:
            return self._recorder is not None and self._recorder.is_empty and not os.listdir("out")
        except OSError:
            return False

    def _format_report(self, *, is_silent: bool = False) -> str:
        code = self._get_exit_code()
        parts = f', "parts": [{", ".join(self._part_results)}]' if len(self._parts) > 1 else ""
        seconds = max(0.0, self._ended - self._started) if self._status is not None else 0.0
        return (
            f'{{"exit_code": {code}, "duration_s": {seconds:.3f}, '
            f'"stop_reason": {_quote_json(self._stop_reason)}, "error": {_quote_json(self._error)}{parts}, '
            f'"is_silent": {"true" if is_silent else "false"}, {self._usage.close()}}}\n'
        )

    def _finish(self, *, sync: bool) -> str:
        self._close()
        if self._recorder is not None:
            self._recorder.close()
        self._sync_result()
        end = self._format_report(is_silent=self._is_silent())
        if write_reserved(self._reserved_fd, "exit.json", end, sync=sync):
            return end
        try:
            write_atomically("exit.json", end, sync=sync)
        except OSError:
            if self._recorder is None:
                raise
            self._recorder.free_space()
            write_atomically("exit.json", end, sync=sync)
        return end

    def _write_end_event(self) -> None:
        if self._event_file is not None:
            try:
                os.close(os.open(self._event_file, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
            except OSError:
                pass  # The worker finds out from the batch system instead.

    def _read_exec_error(self) -> str | None:
        try:
            data = os.read(self._exec_error_pipe, 100)
        except BlockingIOError:
            return None
        if not data:
            return None
        step, _, number = data.decode().partition(" ")
        if step == "cgroup":
            return (
                f"cannot apply the resource limits to the command: {_describe_errno(int(number))}; "
                "see `warrener admin doctor`"
            )
        subject = (
            f"the directory {_decode_name(self._directory)}"
            if step == "chdir"
            else f"the command {_decode_name(self._argv[0])}"
        )
        return f"{subject} cannot be {'entered' if step == 'chdir' else 'started'}: {_describe_errno(int(number))}"


FILE_TYPE = 0o170000
REGULAR = 0o100000  # Defined here to avoid the import time of `stat`.


def set_rlimit(kind: int, maximum: int) -> None:
    """Limit a resource for this process and its children. An existing lower hard limit is kept."""
    highest = resource.getrlimit(kind)[1]
    maximum = maximum if highest == resource.RLIM_INFINITY else min(maximum, highest)
    resource.setrlimit(kind, (maximum, maximum))


def execute(argv: list[bytes], env: dict[bytes, bytes]) -> None:
    """Replace this process with a command, searching `PATH`. Raises `OSError` on failure.

    `os.execvpe` is not used, because it would import a module for every job.
    """
    missing = None
    refused = None
    for directory in [b""] if b"/" in argv[0] else env.get(b"PATH", os.fsencode(os.defpath)).split(b":"):
        try:
            path = directory + b"/" + argv[0] if directory else argv[0]
            os.stat(path)  # This fails sooner than `execve`.
            os.execve(path, argv, env)  # noqa: S606 - running without a shell is intended
        except (FileNotFoundError, NotADirectoryError) as error:
            missing = error
        except OSError as error:
            refused = refused or error
    raise refused or missing or FileNotFoundError


def report_start_error(file: int, step: bytes, program: bytes, error: OSError) -> None:
    """Tell the runner why its child cannot become the command."""
    exists = step == b"command" and b"/" in program and os.access(program, os.F_OK)
    number = NO_INTERPRETER if exists and isinstance(error, FileNotFoundError) else error.errno or 0
    os.write(file, b"%s %d" % (step, number))


def read_bytes(name: str, maximum: int, until: bytes = b"") -> bytes:
    """Return up to `maximum` bytes of a file, or nothing if it is missing or is not a regular file.

    With `until`, reading stops after the chunk that has those bytes.
    """
    try:
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        data = b""
        if os.fstat(file).st_mode & FILE_TYPE == REGULAR:
            while len(data) < maximum and (chunk := os.read(file, min(CHUNK_BYTES, maximum - len(data)))):
                data += chunk
                if until and until in data[-len(chunk) - len(until) :]:
                    break
        return data
    finally:
        os.close(file)


def read_text(name: str) -> str:
    """Return the text of a small file, or an empty string if it is missing."""
    return read_bytes(name, SMALL_BYTES).decode("utf-8", "replace").strip()


def is_purged(directory: str, input_list: str) -> bool:
    """Return whether a job has lost its list of inputs, or one of the paths in it."""
    paths, end, _ = read_bytes(input_list, MAX_INPUT_LIST_BYTES, b"\0\0").partition(b"\0\0")
    if not end:
        return not os.access(input_list, os.F_OK)
    missing = set(os.fsdecode(paths).split("\0")) - {""}
    for prefix in {name[: name.rfind("/") + 1] for name in missing}:
        try:  # On a network file system, listing is faster than `stat`.
            missing -= {prefix + entry for entry in os.listdir(os.path.join(directory, prefix))}
        except OSError:
            return True
    return bool(missing)


def create_file(name: str) -> int:
    """Create a new file and open it for writing. Raises `OSError` if it already exists."""
    return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)


def remove_file(name: str) -> None:
    """Remove a file, ignoring errors."""
    try:
        os.unlink(name)
    except OSError:
        pass


def write_all(file: int, data: bytes) -> None:
    """Write all of the data, continuing after short writes. Raises `OSError` on failure."""
    while data:
        data = data[os.write(file, data) :]


def read_lease() -> float:
    """Return the expiry time of the lease, on the boot-time clock."""
    return float(read_text("lease").split()[0])


def write_atomically(name: str, text: str, *, sync: bool = False) -> None:
    """Write a file atomically. The temporary name is random, so a job cannot create it first."""
    new = f".{name}.{os.urandom(8).hex()}"
    file = create_file(new)
    try:
        write_all(file, text.encode())
        if sync:
            os.fsync(file)
        os.rename(new, name)
    except OSError:
        remove_file(new)
        raise
    finally:
        os.close(file)
    if sync:
        sync_paths(b".")


def sync_paths(*paths: bytes) -> None:
    """Flush files and directories to disk. Raises `OSError` on failure."""
    for path in paths:
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            os.fsync(file)
        finally:
            os.close(file)


def reserve_space() -> int:
    """Open an unnamed file with space for the exit report. Returns -1 if the disk is full or does not support it."""
    file = -1
    try:
        file = system.open_unnamed_file(".")
        write_all(file, bytes(END_BYTES))
    except OSError:
        if file >= 0:
            os.close(file)
        return -1
    return file


def write_reserved(file: int, name: str, text: str, *, sync: bool) -> bool:
    """Write a text to the file from `reserve_space`, link it as `name` and close it. Return whether that succeeded."""
    data = text.encode()
    if file < 0:
        return False
    dir_fd = os.open(".", os.O_RDONLY)
    try:
        if len(data) > END_BYTES:
            return False
        os.pwrite(file, data, 0)
        os.ftruncate(file, len(data))
        if sync:
            os.fsync(file)
        remove_file(name)
        system.link_open_file(file, name, dir_fd)
        if sync:
            os.fsync(dir_fd)
    except OSError:
        return False
    finally:
        os.close(dir_fd)
        os.close(file)
    return True


def select_signal_receivers(command: int, number: int) -> list[int]:
    """Return the outermost processes of a command that have a handler for a signal, or else the command itself.

    The shell of a script without a `trap` would die of a signal that is meant for its program. If no process has a
    handler, the programs that block or ignore the signal get it, because they may read it with `signalfd` or `sigwait`.
    """
    receivers = []
    masking = []
    covered = set[int]()
    for pid in (command, *system.list_descendants(command)):
        status = system.ProcessStatus(pid)
        if status.parent in covered:
            covered.add(pid)
        # A shell has a handler for SIGINT even without a trap.
        elif status.caught_signals >> (number - 1) & 1 and not (number == signal.SIGINT and status.name in SHELLS):
            covered.add(pid)
            receivers.append(pid)
        elif status.masked_signals >> (number - 1) & 1 and status.name not in SHELLS:
            masking.append(pid)
    return receivers or masking or [command]


def get_process_group(pid: int) -> int:
    """Return a process's group ID, or 0 if the process no longer exists."""
    try:
        return os.getpgid(pid)
    except ProcessLookupError:
        return 0


def send_signal(pid: int, number: int) -> None:
    """Send a signal, ignoring a missing process or missing permission."""
    try:
        os.kill(pid, number)
    except (ProcessLookupError, PermissionError):
        pass


def touch_heartbeat() -> None:
    """Update the modification time of the `runner` file, which shows other hosts that this process is still alive."""
    try:
        os.utime("runner")
    except OSError:
        pass


def claim_attempt() -> str:
    """Register this process as the attempt's only runner, by creating the `runner` file.

    Returns:
        The content of that file, or an empty string if another runner was first.
    """
    try:
        os.lstat("unstarted")
    except FileNotFoundError:
        return ""
    pid = os.getpid()
    temp_name = f".runner.{os.urandom(8).hex()}"
    record = f"{pid} {system.ProcessStatus(pid).start_time} {system.BOOT_ID}\n"
    file = create_file(temp_name)
    try:
        write_all(file, record.encode())
        os.link(temp_name, "runner")
    except FileExistsError:
        return ""
    finally:
        os.close(file)
        os.unlink(temp_name)
    remove_file("unstarted")
    return record


def set_up_process() -> int:
    """Make this process a runner, and return the descriptor that becomes readable when a signal arrives."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    system.set_subreaper(enabled=True)
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    for number in IGNORED_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    for number in HANDLED_SIGNALS:
        signal.signal(number, lambda received, _: RECEIVED_SIGNALS.add(received))
    return reading


def _split_records(raw: bytes) -> list[bytes]:
    return raw.split(b"\0")[:-1]


def _split_pair(record: bytes) -> tuple[bytes, bytes]:
    name, _, value = record.partition(b"=")
    return name, value


def _decode_name(name: bytes) -> str:
    return name.decode("utf-8", "replace")


def _describe_errno(number: int) -> str:
    return ERRNO_MESSAGES.get(number) or os.strerror(number)


def _quote_json(text: str | None) -> str:
    """Encode a text as JSON. Importing the `json` module would take a third of the startup time."""
    if not text:
        return "null"
    units = text.encode("utf-16-be", "replace")
    codes = [units[i] << 8 | units[i + 1] for i in range(0, len(units), 2)]
    plain = (0x20 <= code < 0x7F and code not in b'"\\' for code in codes)  # noqa: PLR2004 - printable ASCII
    return '"' + "".join(chr(c) if ok else f"\\u{c:04x}" for c, ok in zip(codes, plain, strict=True)) + '"'


def read_spec() -> dict[str, list[bytes]]:
    """Return the values of each key in the `spec` file."""
    return parse_spec(read_bytes("spec", SPEC_BYTES))


def parse_spec(records: bytes) -> dict[str, list[bytes]]:
    """Return the values of each key in a spec."""
    spec: dict[str, list[bytes]] = {}
    for key, value in map(_split_pair, _split_records(records)):
        spec.setdefault(key.decode(), []).append(value)
    return spec


def read_secrets(file: int) -> list[bytes]:
    """Read the records of the job's secrets from a pipe. Raises `EOFError` if its writer has died."""
    secrets = b""
    while chunk := os.read(file, CHUNK_BYTES):
        secrets += chunk
    if secrets and not secrets.endswith(b"\0\0"):
        raise EOFError("the job's secrets are incomplete")
    return _split_records(secrets[:-1])


def redirect_to_null(*descriptors: int) -> None:
    """Replace open descriptors with a newly opened `/dev/null`."""
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors:
        os.dup2(null, descriptor)
    os.close(null)


def notify_worker(file: int, text: str) -> None:
    """Send the worker a copy of a record, so that it neither waits for the record's file nor depends on it."""
    try:
        os.write(file, text.encode())
    except OSError:
        pass  # The worker has already exited. After a restart it reads the file.


def create_runner(spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int) -> JobRunner:
    """Return the runner for the attempt in the current directory."""
    runner_class = JobRunner
    if "container" in spec:
        runner_class = __import__("container_runner").ContainerJobRunner
    elif "sandbox" in spec:
        runner_class = __import__("sandbox_runner").SandboxJobRunner
    return runner_class(spec, secrets, wakeup)


def can_run_another(job: JobRunner, spec: dict[str, list[bytes]], secrets: list[bytes]) -> bool:
    """Return whether a finished job has left neither a process nor data in this one's memory. See `fork_server.py`."""
    spec_bytes = sum(len(value) for values in spec.values() for value in values)
    has_grown = "container" in spec or spec_bytes > MAX_REUSABLE_SPEC_BYTES
    return not (job.has_processes or secrets or has_grown)


def main(directory: str, *options: str) -> None:
    """Run the attempt in a directory, unless another runner has claimed it."""
    os.chdir(directory)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    secrets = read_secrets(0)
    wakeup = set_up_process()
    if record := claim_attempt():
        notify_worker(1, record)
        redirect_to_null(0, 1)
        job = create_runner(read_spec(), secrets, wakeup)
        sys.exit(job.run_as_batch_job(is_time_reduced="--time-reduced" in options))


if __name__ == "__main__":
    sys.modules["runner"] = sys.modules[__name__]
    main(*sys.argv[1:])

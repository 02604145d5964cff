"""Supervises the commands of one attempt, from its spec to its exit report.

The main loop is a single poll on the output pipes and the signal wakeup descriptor. Its timeout is capped, because poll
does not count the time during which the machine is suspended, whereas the lease does.
"""

from __future__ import annotations

import os
import resource
import select
import signal
import time

from warrener.core.system.host import BOOT_ID, get_uptime_s
from warrener.core.system.process_settings import apply_process_settings, set_idle_priority, set_oom_score
from warrener.core.system.processes import has_orphans, list_descendants, track_orphans
from warrener.core.system.supervision import (
    SHUTDOWN_EXIT_CODES,
    SHUTDOWN_WAIT_S,
    exit_with_parent,
    open_kill_pipe,
    set_kill_pipe_owner,
    set_process_marker,
)
from warrener.runner.files import (
    CHUNK_BYTES,
    create_file,
    is_purged,
    read_lease,
    read_text,
    reserve_space,
    split_pair,
    sync_paths,
    touch_heartbeat,
    write_all,
    write_atomically,
    write_reserved,
)
from warrener.runner.job_outputs import JobOutputs
from warrener.runner.leftovers import Leftovers
from warrener.runner.orphans import OrphanedJobDetector
from warrener.runner.output import JobOutputRecorder
from warrener.runner.processes import (
    HANDLED_SIGNALS,
    IGNORED_SIGNALS,
    KILL_TIMEOUT_S,
    RECEIVED_SIGNALS,
    execute,
    find_program,
    get_process_group,
    list_different_settings,
    report_start_error,
    select_signal_receivers,
    send_signal,
    set_rlimit,
    spawn,
)
from warrener.runner.protocol import ATTEMPT_VARIABLES, EXTERNAL_STOP_MESSAGE, LIMIT_STOP_REASON
from warrener.runner.usage import MIN_SAMPLE_INTERVAL_S, ResourceUsageMonitor

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from warrener.runner import host_limits

MIN_SYNCED_DURATION_S = 1.0
MAX_POLL_S = 5.0
HEARTBEAT_INTERVAL_S = 60.0
POLLS_PER_HEARTBEAT = 12  # A runner that polls the `stop` file writes a heartbeat once per this many polls.
SUSPENDED_POLL_S = 0.5
MAX_SUSPENDING_S = 3.0  # The scheduler requeues the task soon after its lease expires.
MAX_NAMED_PROGRAMS = 3
KILL_SIGNALS = (signal.SIGHUP, signal.SIGKILL, signal.SIGTERM)  # They fail the job if they end a substitution.
PARTS = (("before", "before"), ("main", "argv"), ("after", "after"))  # Each step, with the spec key of its command.
SYSTEM_PROGRAM_DIRS = (b"/bin/", b"/usr/bin/")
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


class JobRunner:
    """Runs one attempt, from reading its spec to writing its exit report."""

    _command_oom_score = b"500"  # The OOM killer should choose the command rather than its runner.
    _max_poll_s = MAX_POLL_S
    _is_batch_job = _ignores_sigterm = False
    _limits: host_limits.HostLimits | None = None
    _exceeded_limit: host_limits.DiskLimit | host_limits.ProcessLimit | None = None
    _pool_usage: ResourceUsageMonitor | None = None
    _leftovers: Leftovers | None = None
    """Exists between the exit of a command and the end of its step. Meanwhile the step counts as running."""
    _command_status = 0
    """The wait status of that command."""
    _has_announced_wait = False
    _writer_error = ""
    """Names the background process that had an output open. It fails the job, whatever its later steps do."""
    run_in_place: Callable[[dict[bytes, bytes]], None] | None = None
    """Takes the place of executing the main command, in a process of `function_server.py`. It never returns."""
    spawns = False
    """Whether to start commands without copying this process, which pays for an import only over many jobs."""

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
        self._outputs = JobOutputs(spec)
        self._input_list = os.fsdecode(spec.get("input_list", [b""])[0])
        self._env = dict(split_pair(record) for record in spec.get("env", []) + secrets)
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
        self._process_settings = list_different_settings([one.decode() for one in spec.get("process_setting", [])])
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
        self._reserved_fd = self._reserve_space()
        self.is_short = False
        """Whether the job has ended so soon that repeating it after a power failure costs less than syncing."""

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

    @property
    def has_succeeded(self) -> bool:
        """Whether the main command has exited with 0, and nothing has stopped the job."""
        return self._get_exit_code() == 0 and self._stop_reason is None and self._error is None

    @property
    def has_printed(self) -> bool:
        """Whether the job has a log, or has never been started."""
        return self._recorder is None or not self._recorder.is_empty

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
            self.is_short = has_lease and time.monotonic() - started < MIN_SYNCED_DURATION_S
            report = self._finish(sync=not has_lease)
            self._write_end_event()
        if has_lease and not self.is_short:
            sync_paths(b"spec", b"exit.json", b".", b"..")
        return report

    def _run_steps(self) -> None:
        before = self._run_part("before") if "before" in self._parts else 0
        runs_main = before == 0 and not self._writer_error
        if runs_main:
            self._run_part("main")
        if "after" in self._parts and (runs_main or (self._after_always and before != self._skip_exit)):
            self._run_after(ran=runs_main)
        if self._writer_error and self._stop_reason is None:
            self._stop_reason = "rejected"
            self._error = self._writer_error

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

    def _postpone_deadlines(self, pause_s: float) -> None:
        self._started += pause_s if self._status is None else 0.0
        self._end_at, self._kill_at, self._checkpoint_at = (
            None if at is None else at + pause_s for at in (self._end_at, self._kill_at, self._checkpoint_at)
        )

    def _wait_for_shutdown_signal(self) -> bool:
        """Return whether this process has been signalled too. It waits only if the command's end suggests that."""
        is_suspect = self._get_exit_code() in SHUTDOWN_EXIT_CODES
        signals = (signal.SIGTERM, signal.SIGHUP) if is_suspect else (signal.SIGTERM,)
        until = time.monotonic() + SHUTDOWN_WAIT_S
        while is_suspect and RECEIVED_SIGNALS.isdisjoint(signals) and time.monotonic() < until:
            time.sleep(MIN_SAMPLE_INTERVAL_S)
        return not RECEIVED_SIGNALS.isdisjoint(signals)

    def _examine_end(self) -> None:
        """Find out whether a command that this runner has not stopped was ended by its host."""
        if self._stop_reason is not None or not self._wait_for_shutdown_signal():
            return
        if not (reason := read_text("stop")):
            self._stop_reason = ""
            self._error = EXTERNAL_STOP_MESSAGE
        elif self._get_exit_code() in SHUTDOWN_EXIT_CODES:  # The worker was the first to react.
            self._stop_reason = reason

    def _detect_termination(self) -> None:
        """Find out whether the command has exited because a batch system is terminating the job."""

    def _run_part(self, part: str) -> int:
        """Run the job's `before`, `main` or `after` command until all of its processes exit, and return its exit code.

        The command is not started if the job has been stopped.
        """
        self._status = self._kill_at = None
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
            self._examine_end()
            self._part_results.append(f'["{part}", {self._get_exit_code()}, {self._format_error_json()}]')
        return self._get_exit_code()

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
        state = (self._stop_reason or ("failed" if code or self._writer_error else "succeeded")) if ran else "skipped"
        exit_text = str(128 - code if code < 0 else code) if ran else ""  # Report signals as shells do.
        self._env |= {b"WARRENER_MAIN_STATE": state.encode(), b"WARRENER_MAIN_EXIT": exit_text.encode()}
        self._stop_reason = self._error = None
        self._started = time.monotonic()
        self._timeout_s = self._after_timeout_s
        self._run_part("after")
        if self._stop_reason in (None, "timeout"):
            self._status, self._started, self._ended, self._stop_reason, self._error = end

    def _reserve_space(self) -> int:
        return reserve_space()

    def _open_log(self) -> JobOutputRecorder:
        return JobOutputRecorder(self._max_log_bytes)

    def _start(self) -> None:
        out, out_end = os.pipe()
        err, err_end = os.pipe()
        if self._recorder is None:
            self._recorder = self._open_log()
        self._pipes = [out, err]
        for pipe in self._pipes:
            os.set_blocking(pipe, False)
            self._poll.register(pipe, select.POLLIN)
        self._no_children = False
        if b"SSH_CLIENT" in self._env and self._env.get(b"SHLVL", b"0") == b"0":
            self._env[b"SHLVL"] = b"1"  # Otherwise `bash -c` assumes that sshd has started it, and runs ~/.bashrc.
        if not (self.spawns and self._spawn(out_end, err_end)):
            self._create_process(out_end, err_end)
        os.close(out_end)
        os.close(err_end)

    def _spawn(self, out: int, err: int) -> bool:
        """Start the current step's command, unless it fails to start or needs what only `_create_process` can do."""
        if self._limits or self._max_file_bytes or self._usage.has_cgroups or self.run_in_place is not None:
            return False
        # This process waits until the program has been loaded, which may never happen from a file server.
        program = find_program(self._argv[0], self._env)
        if not program.startswith(SYSTEM_PROGRAM_DIRS) or not self._has_lease():
            return False
        kill_pipe = open_kill_pipe()
        oom_score = set_oom_score(self._command_oom_score)
        marker = set_process_marker(0, self._marker)
        try:
            pid = spawn([program, *self._argv], self._env, self._directory, (out, err), self._process_settings)
            if pid:
                set_kill_pipe_owner(kill_pipe, -pid)
        finally:
            set_process_marker(0, marker)
            set_oom_score(oom_score)
        if not pid:
            for end in kill_pipe:
                os.close(end)
            return False
        self._command, self._kill_pipe = pid, kill_pipe
        return True

    def _create_process(self, out: int, err: int) -> None:
        """Start the current step's command, with the given descriptors as its stdout and stderr."""
        error_read_fd, error_write_fd = os.pipe()
        self._kill_pipe = open_kill_pipe()
        track_orphans(b"WARRENER_OUTPUT=" + self._env.get(b"WARRENER_OUTPUT", b""))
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
            set_kill_pipe_owner(self._kill_pipe, -os.getpid())
            exit_with_parent()
            if os.getppid() != runner:  # The runner died before that took effect.
                os._exit(127)
            for number in IGNORED_SIGNALS + HANDLED_SIGNALS:
                signal.signal(number, signal.SIG_DFL)
            if self._ignores_sigterm:
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            set_oom_score(self._command_oom_score)
            set_process_marker(0, self._marker)
            os.dup2(out, 1)
            os.dup2(err, 2)
            step = b"cgroup"
            self._usage.enter_cgroups()
            apply_process_settings(self._process_settings)
            if self._max_file_bytes:
                set_rlimit(resource.RLIMIT_FSIZE, self._max_file_bytes)
            if self._limits and self._limits.processes:
                set_rlimit(resource.RLIMIT_NPROC, self._limits.processes.max_total)
                set_idle_priority()  # Otherwise many busy processes would starve the worker and this runner.
            step = b"chdir"
            os.chdir(self._directory)
            step = b"command"
            if self.run_in_place is not None and self._argv is self._parts["main"]:
                self.run_in_place(
                    {name: value for name, value in self._env.items() if name.startswith(ATTEMPT_VARIABLES)}
                )
            self._execute(error_write_fd)
        except OSError as error:
            report_start_error(error_write_fd, step, self._argv[0], error)
        finally:
            os._exit(127)

    def _execute(self, error_fd: int) -> None:  # noqa: ARG002 - a sandbox passes it on
        execute(self._argv, self._env)

    def _supervise(self) -> None:
        last_heartbeat = last_stop_check = time.monotonic()
        heartbeat_interval_s = (
            HEARTBEAT_INTERVAL_S
            if self._stop_poll_interval_s is None
            else POLLS_PER_HEARTBEAT * self._stop_poll_interval_s
        )
        while True:
            self._reap()
            now = time.monotonic()
            if self._usage.sample(now) and self._status is None:
                self._signal_command(signal.SIGKILL)  # It must not survive its children, and report success.
                self._command_status = signal.SIGKILL
                break
            if now >= last_heartbeat + heartbeat_interval_s:
                last_heartbeat = now
                touch_heartbeat()
            if self._stop_poll_interval_s is not None and now >= last_stop_check + self._stop_poll_interval_s:
                last_stop_check = now
                self._check_stop(signalled=False)
            self._check_periodically(now)
            if self._no_children or (self._kill_at is not None and now >= self._kill_at):
                break
            if self._status is not None and self._kill_at is None:
                self._handle_exit(self._status)
            self._check_leftovers(now)
            if self._status is None:
                self._check_deadlines(now)
            for pipe, _ in self._poll.poll(self._get_poll_timeout_ms()):
                if pipe == self._wakeup:
                    self._check_stop(signalled=signal.SIGTERM in self._read_signals())
                elif not self._pump(pipe):
                    self._poll.unregister(pipe)
        if self._leftovers is not None:
            self._end_step(self._leftovers)

    def _handle_exit(self, status: int) -> None:
        """React to a child that has exited by itself, and has left processes behind."""
        self._status = None
        self._watch_leftovers(status)

    def _watch_leftovers(self, status: int) -> None:
        self._command_status = status
        self._has_announced_wait = False
        # After a failure, an `after` command or the next attempt may still use what the substitutions write.
        has_result = status == 0 or "after" in self._parts or self._checkpoint_signal != 0
        outputs = self._outputs if has_result else None
        self._leftovers = Leftovers(self._argv, self._env, self._get_session(), outputs)
        if self._limits and self._limits.processes:  # The command may have given up because it could not fork.
            self._enforce(self._limits.processes)

    def _get_session(self) -> int:
        """Return the session in which the command has run."""
        return os.getsid(0)

    def _list_leftovers(self) -> list[int]:
        return list_descendants()

    def _check_leftovers(self, now: float) -> None:
        leftovers = self._leftovers
        if leftovers is None or now < leftovers.due_at:
            return
        if not leftovers.check(self._list_leftovers(), now):
            self._end_step(leftovers)
        elif leftovers.awaited and not self._has_announced_wait:
            self._has_announced_wait = True
            self._announce_wait(leftovers.awaited)

    def _announce_wait(self, programs: list[str]) -> None:
        text = f"waiting for a process substitution ({', '.join(programs[:MAX_NAMED_PROGRAMS])})"
        self._log_note(f"the command has ended; {text}")
        try:
            file = create_file(os.fsdecode(self._env.get(b"WARRENER_PROGRESS", b"")))
            try:
                write_all(file, f"{text}\n".encode())
            finally:
                os.close(file)
        except OSError:
            pass  # A job that reports its own progress needs its last line for a retry.

    def _log_note(self, text: str) -> None:
        assert self._recorder is not None
        self._recorder.append(1, f"note: {text}\n".encode())

    def _end_step(self, leftovers: Leftovers) -> None:
        """Stop waiting for the processes that a command has left, and let the rest of them be killed."""
        self._leftovers = None
        status = self._command_status
        if status == 0 and self._has_announced_wait and self._usage.check_out_of_memory():
            status = signal.SIGKILL  # A substitution may have been killed.
        if status == 0 and self._stop_reason is None:
            self._writer_error = self._writer_error or leftovers.error
            if leftovers.stopped and not leftovers.error:
                names = ", ".join(sorted(leftovers.stopped)[:MAX_NAMED_PROGRAMS])
                self._log_note(f"stopped what the command left running ({names}); to let it finish, add `wait`")
        self._set_status(status)

    def _set_status(self, status: int) -> None:
        self._status = status
        self._ended = self._kill_at = time.monotonic()

    def _check_periodically(self, now: float) -> None:
        """Do what a subclass has to do in each round of the main loop."""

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
        if is_lifted or get_uptime_s() >= self._lease:
            try:
                self._lease = read_lease()
            except (ValueError, IndexError):
                pass  # The file is damaged, so the lease counts as not extended.
        return get_uptime_s() < self._lease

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
        return list_descendants()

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
        command = self._find_command() if self._leftovers is None else 0
        for pid in select_signal_receivers(command, number) if command else ():
            send_signal(pid, number)

    def _find_command(self) -> int:
        """Return the PID of the running command, or 0 if it is unknown."""
        return self._command

    def _get_poll_timeout_ms(self) -> int:
        pause = min(
            self._max_poll_s,
            self._stop_poll_interval_s or MAX_POLL_S,
            self._usage.get_next_sample_delay_s(time.monotonic()),
        )
        if self._status is None:
            pause = min(pause, self._lease - get_uptime_s())
            for limit in self._limits or ():
                pause = min(pause, limit.due_at - time.monotonic())
        if self._leftovers is not None:
            pause = min(pause, self._leftovers.due_at - time.monotonic())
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
            self._stop_for_signal()

    def _stop_for_signal(self) -> None:
        self._terminate("", self._grace_s)

    def _terminate(self, reason: str, grace_s: float) -> None:
        self._stop_reason = reason
        self._kill_at = time.monotonic() + grace_s
        for pid in list_descendants() if self._command else []:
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
                elif self._leftovers is not None and self._leftovers.is_substitution(pid) and status in KILL_SIGNALS:
                    self._command_status = self._command_status or status
        except ChildProcessError:
            self._no_children = self._no_children or not has_orphans()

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
            pids = list_descendants()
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

    def _sync_outputs(self) -> None:
        """Sync the files of a job that may have succeeded, so that a power failure cannot truncate them unnoticed."""
        if self._stop_reason in (None, "timeout") and (self.has_succeeded or len(self._parts) > 1):
            try:
                self._outputs.sync()
            except OSError as error:
                self._part_results.clear()  # No `after` command can make up for this.
                self._error = f"the job's outputs cannot be written to disk: {error.strerror}"

    def _is_silent(self) -> bool:
        """Return whether the job has left nothing that its worker would have to read."""
        try:
            return not self.has_printed and not os.listdir("out")
        except OSError:
            return False

    def _format_report(self, *, is_silent: bool = False) -> str:
        code = self._get_exit_code()
        parts = f', "parts": [{", ".join(self._part_results)}]' if len(self._parts) > 1 else ""
        parts += f', "unsynced_in": "{BOOT_ID}"' if self.is_short else ""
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
        if not self.is_short:
            self._sync_outputs()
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

"""The runner: one small process for each attempt, which holds the command's process tree until its end.

    python -I -S runner.py <attempt folder>

On its worker's host it is forked from the starter (`starter_program.py`), which has this module loaded. Nodes of a
batch system start it as above. It outlives its worker, so it imports nothing of warrener, and as little as it can of
the standard library: it must stay small, as there is one for each running job. Its worker speaks to it by files in the
attempt's folder, each replaced by an atomic rename. The command runs as the same user and could reach them: a file is
opened through no link, without waiting, and only if it is a file.

    spec        what to run: records `key=value`, each ended by NUL; on disk before the runner starts. The last one,
                `note`, is for the worker
    lease       until when, on the boot-time clock (and the boot it was counted in)
    stop        why to end now; SIGTERM makes the runner look
    unstarted   empty; the runner removes it. Only this file proves that the command has never started
    runner      pid, start time and boot of the one runner that this attempt has; appears with its content or not at all
    printed.N   the first half and the newest half of what the command prints (see `Record`)
    end.json    how it ended; after it, nothing of the command is left

Secrets come over standard input, as records `NAME=value`, and are never written down.

How nothing is left behind. The runner is a child subreaper: whatever the command starts, however often it
forks and whatever session it makes, stays below the runner, so "no child is left" means "nothing is left". If
the runner itself is killed, the kernel kills the command (PR_SET_PDEATHSIG), and whoever waits for the
attempt ends the rest. It recognizes them by a mark that they inherit even with a new session and an empty
environment: a number in the soft RLIMIT_LOCKS, a limit that Linux does not enforce.

A job may have a command `before` the main one and one `after` it. They are parts of the attempt: its runner does them
in turn, and a stop or the end of the lease ends all of them. Each part ends with all that it has started.

The command is held to its resources by control groups, if the worker made some, and by the kernel's limits for each
process. The runner stays outside the groups, so that it can tell what became of the command.

A job that runs elsewhere than its worker has no lease. Its runner looks now and then whether anybody still looks after
it (see `Keeper`).

The wait is one poll on the pipes and on the signals' wake-up descriptor. It is capped, because poll does not count the
time that the machine was suspended, and the lease does.
"""

from __future__ import annotations

import ctypes
import os
import resource
import select
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
else:
    import _signal as signal  # `signal` makes enums of all numbers, which takes a third of the start

# pathlib and contextlib would take longer to import than all the rest.
# ruff: noqa: PTH104, PTH106, PTH108, PTH118, PTH208, SIM105

IGNORED_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ)
HANDLED_SIGNALS = (signal.SIGTERM, signal.SIGCHLD)
MAX_POLL_S = 5.0
HEARTBEAT_INTERVAL_S = 60.0
POLLS_PER_HEARTBEAT = 12  # where no signal comes from its worker, it shows life once in so many looks at `stop`
LEASE_GRACE_S = 2.0  # the owner places the task anew soon after the lease: the usual grace could be too long
LEFTOVER_GRACE_S = 0.1  # a `tee` behind the command may still write what it has read
MIN_SAMPLE_INTERVAL_S = 0.05
WORKER_CHECK_INTERVAL_S = 300.0  # and sooner where a job soon counts as orphaned: a file server has other things to do
KILL_TIMEOUT_S = 30.0  # a process that hangs in the kernel cannot be waited for for ever
CHUNK_BYTES = 64 * 1024
FILE_BYTES = 1024 * 1024  # of what is printed, in one file of the record
SMALL_BYTES = 64 * 1024
END_BYTES = 4096  # kept free for `end.json`, which a full disk must not keep from being told
SPEC_BYTES = 16 * 1024 * 1024  # the kernel takes less of arguments and environment
PARTS = (("before", "before"), ("main", "argv"), ("after", "after"))  # each with the name of its command in the spec
PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36
RLIMIT_LOCKS = 10  # the module `resource` does not have it
LIMITS = {"data_bytes": resource.RLIMIT_DATA, "file_bytes": resource.RLIMIT_FSIZE}
ERRNO_MESSAGES = {
    2: "there is no such file",
    7: "its arguments and environment are too long",
    8: "it is not a program: neither a binary of this machine nor a script that begins with #!",
    13: "permission denied: is it executable?",
    79: (
        "the file is there, but its interpreter is not: the program of its #! line (does that line end as on Windows?),"
        " or the loader of a binary"
    ),
}
EXTERNAL_STOP_MESSAGE = "another program than its worker told the runner to end (SIGTERM); the command was ended"
NO_INTERPRETER = 79  # ELIBACC; the kernel says ENOENT, as if the command itself were not there


class OutputRecorder:
    """The output of the command, on both streams and in the order of reading: `printed.0`, `printed.1`, ….

    A file begins with a line: how many bytes of stdout and of stderr came before it. Pieces follow: `o` or `e` for the
    stream, the length in four bytes, the text. The first half of the files is kept, and the newest half: disk and
    memory stay bounded, however long the output is.
    """

    def __init__(self, keep_bytes: int) -> None:
        self._max_file_bytes = max(1, min(FILE_BYTES, keep_bytes // 8))
        self._max_files = max(4, keep_bytes // self._max_file_bytes)
        self._file_numbers: list[int] = []
        self._next = 0
        self._file = -1
        self._size = 0  # of the whole pieces in the file, with their heads
        self._text_bytes = 0  # of what was printed in the file
        self._stream_offsets = [0, 0]
        try:
            self._open_next_file()  # before the command could put something in its place
        except OSError:
            pass  # a full disk must not stop the command

    def append(self, stream: int, chunk: bytes) -> None:
        """Take bytes from a stream (0: stdout, 1: stderr)."""
        while chunk:
            try:
                if self._file < 0 or self._text_bytes >= self._max_file_bytes:
                    self._open_next_file()
                piece = chunk[: self._max_file_bytes - self._text_bytes]
                self._write(b"oe"[stream : stream + 1] + len(piece).to_bytes(4, "big") + piece)
            except OSError:
                self._close_file()  # the next file tells by its first line how much is missing
                self._stream_offsets[stream] += len(chunk)
                return
            self._text_bytes += len(piece)
            self._stream_offsets[stream] += len(piece)
            chunk = chunk[len(piece) :]

    def free_space(self) -> None:
        """Give up the newest half: the disk is full, and the end must still be written."""
        self._close_file()
        while len(self._file_numbers) > self._max_files // 2:
            remove_file(f"printed.{self._file_numbers.pop()}")

    def _open_next_file(self) -> None:
        self._close_file()
        number, self._next = self._next, self._next + 1
        self._file = create_file(f"printed.{number}")
        self._file_numbers.append(number)
        try:
            self._write(b"%d %d\n" % tuple(self._stream_offsets))
        except OSError:
            self._close_file()
            remove_file(f"printed.{self._file_numbers.pop()}")
            raise
        if len(self._file_numbers) > self._max_files:
            remove_file(f"printed.{self._file_numbers.pop(self._max_files // 2)}")

    def _close_file(self) -> None:
        if self._file >= 0:
            os.close(self._file)
        self._file, self._size, self._text_bytes = -1, 0, 0

    def _write(self, data: bytes) -> None:
        """Write all or nothing."""
        try:
            write_all(self._file, data)
        except OSError:
            os.ftruncate(self._file, self._size)
            raise
        self._size += len(data)


class UsageMonitor:
    """The resources that the command uses, with all of its processes.

    Only a control group knows the memory of all of them together. It is looked at each time that the command has run a
    tenth longer, so a shorter peak may be missed. Without a group, the largest process counts.
    """

    def __init__(self, groups: list[bytes]) -> None:
        self._groups = [os.fsdecode(group) for group in groups]
        self._started = self._next = time.monotonic()
        self._peak_bytes = 0

    def enter_cgroups(self) -> None:
        """Let this process enter the groups; raises OSError."""
        for group in self._groups:
            file = os.open(f"{group}/cgroup.procs", os.O_WRONLY | os.O_CLOEXEC)
            os.write(file, b"0")
            os.close(file)

    def sample(self, now: float) -> None:
        """Look at the memory, if it is time."""
        if self._groups and now >= self._next:
            # Files that it has read do not count: the kernel keeps them in memory for as long as there is room.
            self._peak_bytes = max(self._peak_bytes, self._sum_counters("memory.stat", (b"anon", b"rss", b"shmem")))
            self._next = now + max(MIN_SAMPLE_INTERVAL_S, (now - self._started) / 10)

    def get_next_sample_delay_s(self, now: float) -> float:
        """Return how long the next look can wait."""
        return max(0.0, self._next - now) if self._groups else MAX_POLL_S

    def close(self) -> str:
        """Return the fields of the end, and remove the groups: all processes have ended."""
        killed = self._sum_counters("memory.events", (b"oom_kill",)) + self._sum_counters(
            "memory.oom_control", (b"oom_kill",)
        )
        for group in self._groups:
            try:
                os.rmdir(group)
            except OSError:
                pass  # the worker tries again when it forgets the attempt
        used = resource.getrusage(resource.RUSAGE_CHILDREN)
        return (
            f'"out_of_memory": {"true" if killed else "false"}, '
            f'"memory_bytes": {max(self._peak_bytes, used.ru_maxrss * 1024)}, '
            f'"cpu_s": {used.ru_utime + used.ru_stime:.3f}, '
            f'"read_bytes": {used.ru_inblock * 512}, "written_bytes": {used.ru_oublock * 512}'
        )

    def _sum_counters(self, name: str, keys: tuple[bytes, ...]) -> int:
        """Add up the numbers behind some words in a file of the groups."""
        lines = [
            line.split() for group in self._groups for line in read_bytes(f"{group}/{name}", SMALL_BYTES).split(b"\n")
        ]
        return sum(int(line[1]) for line in lines if len(line) == 2 and line[0] in keys)  # noqa: PLR2004 - a word, a number


class OrphanDetector:
    """The worker that looks after the jobs of another host. The file with its words changes as long as there is one."""

    def __init__(self, file: str, orphan_after_s: float) -> None:
        self._file, self._orphan_after_s = file, orphan_after_s
        self._last_content = read_bytes(file, SPEC_BYTES)
        self._last_change = self._next = time.monotonic()

    def is_orphaned(self, now: float) -> bool:
        """Look at the file, if it is time; return whether it has stood still for too long."""
        if now < self._next:
            return False
        # Many runners begin together: their looks spread.
        self._next = now + min(WORKER_CHECK_INTERVAL_S, self._orphan_after_s / 10) * (0.75 + os.urandom(1)[0] / 512)
        content = read_bytes(self._file, SPEC_BYTES)
        if content and content != self._last_content:
            self._last_content, self._last_change = content, now
        return now - self._last_change >= self._orphan_after_s


class JobRunner:
    """The life of one attempt, from its spec to its end."""

    def __init__(self, spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int) -> None:
        self._parts = {part: spec[name] for part, name in PARTS if name in spec}
        self._argv = spec["argv"]
        self._skip_exit = int(spec["skip_exit"][0]) if "skip_exit" in spec else 0
        self._after_s = float(spec["after_s"][0]) if "after_s" in spec else None
        self._after_always = "after_always" in spec
        # The signal for the command to save its state, the time that it has for that at the end, and the interval.
        saves = spec["checkpoint"][0].split() if "checkpoint" in spec else []
        self._save_signal, self._save_s = (int(saves[0]), float(saves[1])) if saves else (0, 0.0)
        self._save_every_s = float(saves[2]) if len(saves) > 2 else None  # noqa: PLR2004 - the third one
        self._save_at: float | None = None
        self._end_at: float | None = None  # when the command had its time to save
        self._part_results: list[str] = []  # of the parts, as JSON
        self._directory = spec["cwd"][0]
        self._env = dict(_split_pair(record) for record in spec.get("env", []) + secrets)
        self._keep_bytes = max(2, int(spec["keep_bytes"][0]))
        self._timeout_s = float(spec["timeout_s"][0]) if "timeout_s" in spec else None
        self._grace_s = float(spec["grace_s"][0])
        self._usage = UsageMonitor(spec.get("group", []))
        # How often it looks whether to end, where no signal comes from its worker.
        self._stop_poll_interval_s = float(spec["heeds_s"][0]) if "heeds_s" in spec else None
        self._orphan_detector = None
        if "keeper" in spec:
            self._orphan_detector = OrphanDetector(os.fsdecode(spec["keeper"][0]), float(spec["orphan_after_s"][0]))
        self._event_file = spec["news"][0] if "news" in spec else None  # a file by which that worker hears of the end
        self._limits = [(kind, int(spec[name][0])) for name, kind in LIMITS.items() if name in spec]
        self._marker = int(spec["mark"][0])
        self._wakeup = wakeup
        self._poll = select.poll()
        self._poll.register(wakeup, select.POLLIN)
        self._recorder: OutputRecorder | None = None
        self._pipes: list[int] = []  # stdout, stderr
        self._exec_error_pipe = -1  # the pipe that tells why the command could not be started
        self._command = 0
        self._status: int | None = None
        self._no_children = True  # no child is left
        self._started = self._ended = time.monotonic()
        self._kill_at: float | None = None
        self._lease = read_lease()
        self._stopped: str | None = None
        self._error: str | None = None
        self._reserved_fd = reserve_space()

    def run(self) -> None:
        """Do the parts of the attempt in their turn, and write the end down."""
        try:
            before = self._run_part("before") if "before" in self._parts else 0
            if before == 0:
                self._run_part("main")
            if "after" in self._parts and (before == 0 or (self._after_always and before != self._skip_exit)):
                self._run_after(ran=before == 0)
        except Exception as error:  # the end must be written in any case; the log has the traceback
            self._error = f"the runner failed: {type(error).__name__}: {error}; see runner.log in its folder"
            raise
        finally:
            self._finish()
            self._write_end_event()

    def _run_part(self, part: str) -> int:
        """Run one part until nothing of it is left, unless the attempt is to end; return its exit code."""
        self._status = self._kill_at = None
        self._check_stop(signalled=False)
        self._check_deadlines(time.monotonic())
        self._end_at = None
        self._save_at = None if self._save_every_s is None or part != "main" else self._started + self._save_every_s
        if self._stopped is None:
            self._argv = self._parts[part]
            self._start()
            self._supervise()
            self._close()
            self._part_results.append(f'["{part}", {self._get_exit_code()}, {self._format_error_json()}]')
        return self._get_exit_code()

    def _format_error_json(self) -> str:
        return _quote_json(self._stopped or self._error)

    def _run_after(self, *, ran: bool) -> None:
        """Run `after` in a time of its own. The end that is told stays that of the main part, unless a stop comes."""
        if self._stopped not in (None, "timeout"):
            return
        end = self._status, self._started, self._ended, self._stopped, self._error
        code = self._get_exit_code()
        state = (self._stopped or ("failed" if code else "succeeded")) if ran else "skipped"
        exit_text = str(128 - code if code < 0 else code) if ran else ""  # as shells have it
        self._env |= {b"WARRENER_MAIN_STATE": state.encode(), b"WARRENER_MAIN_EXIT": exit_text.encode()}
        self._stopped = self._error = None
        self._started, self._timeout_s = time.monotonic(), self._after_s
        self._run_part("after")
        if self._stopped in (None, "timeout"):
            self._status, self._started, self._ended, self._stopped, self._error = end

    def _start(self) -> None:
        error_read_fd, error_write_fd = os.pipe()
        out, out_end = os.pipe()
        err, err_end = os.pipe()
        if self._recorder is None:
            self._recorder = OutputRecorder(self._keep_bytes)
        self._pipes = [out, err]
        for pipe in self._pipes:
            os.set_blocking(pipe, False)
            self._poll.register(pipe, select.POLLIN)
        runner = os.getpid()
        self._no_children = False
        signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED_SIGNALS)  # until the command has no handlers of ours
        self._command = os.fork()
        if self._command == 0:
            self._exec_command(runner, out_end, err_end, error_write_fd)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)
        for end in (out_end, err_end, error_write_fd):
            os.close(end)
        self._exec_error_pipe = error_read_fd

    def _exec_command(self, runner: int, out: int, err: int, error_write_fd: int) -> None:
        step = b"start"
        try:
            os.setpgid(0, 0)
            LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            if os.getppid() != runner:  # it died before the kernel was told
                os._exit(127)
            for number in IGNORED_SIGNALS + HANDLED_SIGNALS:
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            _raise_oom_score()
            set_process_marker(0, self._marker)
            os.dup2(out, 1)
            os.dup2(err, 2)
            step = b"group"
            self._usage.enter_cgroups()
            for kind, maximum in self._limits:
                set_rlimit(kind, maximum)
            step = b"folder"
            os.chdir(self._directory)
            step = b"command"
            execute(self._argv, self._env)
        except OSError as error:
            is_there = step == b"command" and b"/" in self._argv[0] and os.access(self._argv[0], os.F_OK)
            error_number = NO_INTERPRETER if is_there and isinstance(error, FileNotFoundError) else error.errno or 0
            os.write(error_write_fd, b"%s %d" % (step, error_number))
        finally:
            os._exit(127)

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
            self._usage.sample(now)
            if now >= last_heartbeat + heartbeat_interval_s:
                last_heartbeat = now
                touch_heartbeat()
            if self._stop_poll_interval_s is not None and now >= last_stop_check + self._stop_poll_interval_s:
                last_stop_check = now
                self._check_stop(signalled=False)
            if self._no_children or (self._kill_at is not None and now >= self._kill_at):
                return
            if self._status is not None:
                if self._kill_at is None:
                    self._kill_at = now + LEFTOVER_GRACE_S
            else:
                self._check_deadlines(now)
            for pipe, _ in self._poll.poll(self._get_poll_timeout_ms()):
                if pipe == self._wakeup:
                    self._check_stop(signalled=signal.SIGTERM in self._read_signals())
                elif not self._pump(pipe):
                    self._poll.unregister(pipe)

    def _pump(self, pipe: int) -> bool:
        """Take one chunk from a pipe; return whether more may come."""
        try:
            chunk = os.read(pipe, CHUNK_BYTES)
        except BlockingIOError:
            return True
        assert self._recorder is not None
        self._recorder.append(self._pipes.index(pipe), chunk)
        return bool(chunk)

    def _drain(self, pipe: int) -> None:
        """Take the rest of a pipe once its writers are gone; other holders of the pipe are not waited for."""
        assert self._recorder is not None
        end = time.monotonic() + 1.0
        try:
            while time.monotonic() < end and (chunk := os.read(pipe, CHUNK_BYTES)):
                self._recorder.append(self._pipes.index(pipe), chunk)
        except BlockingIOError:
            pass

    def _check_deadlines(self, now: float) -> None:
        if self._end_at is not None and now >= self._end_at:
            self._end_at = None
            self._terminate("timeout", self._grace_s)
        if self._stopped is not None:
            return
        if self._save_at is not None and self._save_every_s is not None and now >= self._save_at:
            self._save_at = now + self._save_every_s
            send_signal(self._command, self._save_signal)
        if self._orphan_detector is not None and self._orphan_detector.is_orphaned(now):
            self._terminate("orphaned", self._grace_s)
            return
        if get_boottime_s() >= self._lease:
            try:
                self._lease = read_lease()
            except (ValueError, IndexError):
                pass  # the file is damaged, so the lease was not extended
        if get_boottime_s() >= self._lease:
            self._terminate("lease", min(self._grace_s, LEASE_GRACE_S))
        elif self._timeout_s is not None and now >= self._started + self._timeout_s:
            if self._save_signal and self._command:
                self._stopped, self._end_at = "timeout", now + self._save_s
                send_signal(self._command, self._save_signal)
            else:
                self._terminate("timeout", self._grace_s)

    def _get_poll_timeout_ms(self) -> int:
        pause = min(
            MAX_POLL_S, self._stop_poll_interval_s or MAX_POLL_S, self._usage.get_next_sample_delay_s(time.monotonic())
        )
        if self._kill_at is not None:
            pause = min(pause, self._kill_at - time.monotonic())
        elif self._end_at is not None:
            pause = min(pause, self._end_at - time.monotonic())
        elif self._stopped is None:
            pause = min(pause, self._lease - get_boottime_s())
            if self._save_at is not None:
                pause = min(pause, self._save_at - time.monotonic())
            if self._timeout_s is not None:
                pause = min(pause, self._started + self._timeout_s - time.monotonic())
        return max(0, int(pause * 1000) + 1)

    def _check_stop(self, *, signalled: bool) -> None:
        if self._stopped is not None or self._status is not None:
            return
        reason = read_text("stop")
        if reason:
            self._terminate(reason, self._grace_s)
        elif signalled:
            self._error = EXTERNAL_STOP_MESSAGE
            self._terminate("", self._grace_s)

    def _terminate(self, reason: str, grace_s: float) -> None:
        self._stopped = reason
        self._kill_at = time.monotonic() + grace_s
        for pid in list_descendants() if self._command else []:
            send_signal(pid, signal.SIGTERM)
            send_signal(pid, signal.SIGCONT)

    def _reap(self) -> None:
        try:
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == 0:
                    return
                if pid == self._command:
                    self._status, self._ended = status, time.monotonic()
        except ChildProcessError:
            self._no_children = True

    def _kill_all(self) -> None:
        """Kill until no child is left: a whole group at a time, as no fork escapes that, and faster than it forks."""
        self._reap()
        if self._no_children:
            return
        priority = os.getpriority(os.PRIO_PROCESS, 0)
        try:
            os.setpriority(os.PRIO_PROCESS, 0, -20)
        except OSError:
            pass  # only root may; the passes below then need longer against a storm of forks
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
                self._error = f"processes {sorted(pids)[:10]} could not be killed; look at them on this host"
                break
        os.setpriority(os.PRIO_PROCESS, 0, priority)

    def _read_signals(self) -> bytes:
        try:
            return os.read(self._wakeup, 4096)  # a byte for each signal: its number
        except BlockingIOError:
            return b""

    def _close(self) -> None:
        """Let nothing of a part go on, and take the rest of what it has said."""
        self._kill_all()
        for pipe in self._pipes:
            self._drain(pipe)
            try:
                self._poll.unregister(pipe)
            except KeyError:
                pass  # its writers had closed it
            os.close(pipe)
        self._pipes = []
        if self._exec_error_pipe >= 0:
            os.set_blocking(self._exec_error_pipe, False)
            self._error = self._error or self._read_exec_error()
            os.close(self._exec_error_pipe)
            self._exec_error_pipe = -1

    def _get_exit_code(self) -> int:
        return os.waitstatus_to_exitcode(self._status) if self._status is not None else -signal.SIGKILL

    def _finish(self) -> None:
        self._close()
        code, parts = (
            self._get_exit_code(),
            f', "parts": [{", ".join(self._part_results)}]' if len(self._parts) > 1 else "",
        )
        seconds = max(0.0, self._ended - self._started) if self._status is not None else 0.0
        end = (
            f'{{"exit_code": {code}, "seconds": {seconds:.3f}, '
            f'"stopped": {_quote_json(self._stopped)}, "error": {_quote_json(self._error)}{parts}, {self._usage.close()}}}\n'
        )
        if write_reserved(self._reserved_fd, "end.json", end):
            return
        try:
            write_atomically("end.json", end, sync=True)
        except OSError:
            if self._recorder is None:
                raise
            self._recorder.free_space()
            write_atomically("end.json", end, sync=True)

    def _write_end_event(self) -> None:
        if self._event_file is not None:
            try:
                os.close(os.open(self._event_file, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
            except OSError:
                pass  # the worker hears of it from the batch system

    def _read_exec_error(self) -> str | None:
        try:
            data = os.read(self._exec_error_pipe, 100)
        except BlockingIOError:
            return None
        if not data:
            return None
        step, _, number = data.decode().partition(" ")
        if step == "group":
            return f"the command cannot be held to its resources: {_describe_errno(int(number))}; see `warrener doctor`"
        subject = (
            f"the folder {_decode_name(self._directory)}"
            if step == "folder"
            else f"the command {_decode_name(self._argv[0])}"
        )
        return f"{subject} cannot be {'entered' if step == 'folder' else 'started'}: {_describe_errno(int(number))}"


LIBC = ctypes.CDLL(None)
FILE_TYPE, REGULAR = 0o170000, 0o100000  # `stat` would take longer to import


def set_rlimit(kind: int, maximum: int) -> None:
    """Bound a resource of this process and of those that it starts; a lower bound of the host stays."""
    highest = resource.getrlimit(kind)[1]
    maximum = maximum if highest == resource.RLIM_INFINITY else min(maximum, highest)
    resource.setrlimit(kind, (maximum, maximum))


def execute(argv: list[bytes], env: dict[bytes, bytes]) -> None:
    """Become a program, found by PATH; raises OSError. `os.execvpe` would import a module for each job."""
    missing, refused = None, None
    for directory in [b""] if b"/" in argv[0] else env.get(b"PATH", os.fsencode(os.defpath)).split(b":"):
        try:
            os.execve(os.path.join(directory, argv[0]), argv, env)  # noqa: S606 - no shell is the point
        except (FileNotFoundError, NotADirectoryError) as error:
            missing = error
        except OSError as error:
            refused = refused or error
    raise refused or missing or FileNotFoundError


def get_boottime_s() -> float:
    """Return seconds since the machine's boot, suspended time included."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def read_bytes(name: str, maximum: int) -> bytes:
    """Return the content of a file, up to a bound; empty if it is missing, or no regular file."""
    try:
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        data = b""
        if os.fstat(file).st_mode & FILE_TYPE == REGULAR:
            while len(data) < maximum and (chunk := os.read(file, min(CHUNK_BYTES, maximum - len(data)))):
                data += chunk
        return data
    finally:
        os.close(file)


def read_text(name: str) -> str:
    """Return the text of a small file; empty if it is missing."""
    return read_bytes(name, SMALL_BYTES).decode("utf-8", "replace").strip()


def create_file(name: str) -> int:
    """Make a file that is not there, and open it to write; raises OSError."""
    return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)


def remove_file(name: str) -> None:
    """Remove a file, if it is there."""
    try:
        os.unlink(name)
    except OSError:
        pass


def write_all(file: int, data: bytes) -> None:
    """Write to the last byte; raises OSError."""
    while data:
        data = data[os.write(file, data) :]


def read_lease() -> float:
    """Return until when the command may run."""
    return float(read_text("lease").split()[0])


def read_start_time(pid: int) -> str:
    """Return a process's start time in ticks since boot: with its number, this names a process for good."""
    return read_text(f"/proc/{pid}/stat").rpartition(")")[2].split()[19]


def write_atomically(name: str, text: str, *, sync: bool = False) -> None:
    """Let a file appear with its whole content. Its temporary name cannot be guessed, so no job can be there first."""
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
        directory = os.open(".", os.O_RDONLY)
        os.fsync(directory)
        os.close(directory)


def reserve_space() -> int:
    """Open an unnamed file with room for the end; -1 if the disk is full, or cannot have one."""
    file = -1
    try:
        file = os.open(".", os.O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o600)
        write_all(file, bytes(END_BYTES))
    except OSError:
        if file >= 0:
            os.close(file)
        return -1
    return file


def write_reserved(file: int, name: str, text: str) -> bool:
    """Write into the reserved room, and give the file its name; return whether that went well."""
    data = text.encode()
    if file < 0 or len(data) > END_BYTES:
        return False
    dir_fd = os.open(".", os.O_RDONLY)
    try:
        os.pwrite(file, data, 0)
        os.ftruncate(file, len(data))
        os.fsync(file)
        remove_file(name)
        # With a folder given, the link goes to the file and not to its entry in /proc.
        os.link(f"/proc/self/fd/{file}", name, src_dir_fd=dir_fd, follow_symlinks=True)
        os.fsync(dir_fd)
    except OSError:
        return False
    finally:
        os.close(dir_fd)
    return True


def list_descendants() -> list[int]:
    """List the processes below this one, parents first.

    This may miss processes that are born or die meanwhile: call it again.
    """
    found = [os.getpid()]
    for pid in found:
        try:
            for thread in os.listdir(f"/proc/{pid}/task"):
                found += [int(child) for child in read_text(f"/proc/{pid}/task/{thread}/children").split()]
        except (FileNotFoundError, ProcessLookupError):
            continue
    return found[1:]


def get_process_group(pid: int) -> int:
    """Return a process's group; 0 if it is gone."""
    try:
        return os.getpgid(pid)
    except ProcessLookupError:
        return 0


def send_signal(pid: int, number: int) -> None:
    """Send a signal, if the process exists and we may."""
    try:
        os.kill(pid, number)
    except (ProcessLookupError, PermissionError):
        pass


def touch_heartbeat() -> None:
    """Leave a sign of life for other hosts of the site, which cannot see this process."""
    try:
        os.utime("runner")
    except OSError:
        pass


def claim_attempt() -> str:
    """Become the one runner of this attempt, and return the record that says so; empty if there is or was another."""
    try:
        os.lstat("unstarted")
    except FileNotFoundError:
        return ""
    pid = os.getpid()
    temp_name = f".runner.{os.urandom(8).hex()}"
    record = f"{pid} {read_start_time(pid)} {BOOT_ID}\n"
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


def install_signal_handlers() -> int:
    """Let SIGTERM and the end of a child wake the poll; return the descriptor to poll."""
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    for number in IGNORED_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    for number in HANDLED_SIGNALS:
        signal.signal(number, lambda *_: None)  # the wake-up descriptor tells
    return reading


def _raise_oom_score() -> None:
    """Have the kernel take the command, and not its runner, when memory runs out."""
    try:
        file = os.open("/proc/self/oom_score_adj", os.O_WRONLY)
        os.write(file, b"500")
        os.close(file)
    except OSError:
        pass


def set_process_marker(pid: int, marker: int) -> None:
    """Mark a process (0: this one) and its future descendants, so that `processes.kill_leftovers` finds them."""
    try:
        resource.prlimit(pid, RLIMIT_LOCKS, (marker, resource.getrlimit(RLIMIT_LOCKS)[1]))
    except (OSError, ValueError):
        pass  # the host has a lower hard limit; the session and the environment still identify most processes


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
    """Quote a text; the module `json` would take a third of the start."""
    if not text:
        return "null"
    units = text.encode("utf-16-be", "replace")
    codes = [units[i] << 8 | units[i + 1] for i in range(0, len(units), 2)]
    plain = (0x20 <= code < 0x7F and code not in b'"\\' for code in codes)  # noqa: PLR2004 - printable ASCII
    return '"' + "".join(chr(c) if ok else f"\\u{c:04x}" for c, ok in zip(codes, plain, strict=True)) + '"'


def main(directory: str) -> None:
    """Run the attempt in a folder, if it has no other runner."""
    os.chdir(directory)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    secrets = b""
    while chunk := os.read(0, CHUNK_BYTES):
        secrets += chunk
    devnull = os.open(os.devnull, os.O_RDWR)
    os.dup2(devnull, 0)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    LIBC.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    wakeup = install_signal_handlers()
    record = claim_attempt()
    if not record:
        return
    try:
        os.write(1, record.encode())  # the worker may go now; it needs no file to know this runner
    except OSError:
        pass  # the worker has gone already: its next life finds this runner by its record
    os.dup2(devnull, 1)
    spec: dict[str, list[bytes]] = {}
    for key, value in map(_split_pair, _split_records(read_bytes("spec", SPEC_BYTES))):
        spec.setdefault(key.decode(), []).append(value)
    JobRunner(spec, _split_records(secrets), wakeup).run()


BOOT_ID = read_text("/proc/sys/kernel/random/boot_id")

if __name__ == "__main__":
    main(sys.argv[1])

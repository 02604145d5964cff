"""The fork server: a small process that runs next to each worker and forks the runners of its jobs.

    python -I -S fork_server.py <attempts directory>

Forking takes a tenth of the time of starting a new interpreter. The server is single-threaded and holds no job state.
It may die at any time: its runners keep running, and the worker starts a new server.

Its standard input is a socket. Each message contains a further socket, which connects a new runner to the worker. The
worker sends the runner an attempt directory and a descriptor with the job's secrets. The runner replies with its
process record once it has claimed the attempt. When the job has ended, the runner either sends the exit report and
waits for another attempt, or exits. The server and idle runners exit when the worker closes their sockets.

A runner takes another attempt only if the last one cannot affect it. It exits instead if

* the job had secrets or a large spec, which would stay in the runner's memory;
* one of the job's processes could not be killed;
* a setting that commands inherit from the runner has changed, for example through `renice $PPID`; or
* it has received a signal other than SIGCHLD. `attempt_dir.pin_runner` relies on this.
"""

from __future__ import annotations

import _socket
import _thread
import ctypes
import fcntl
import os
import resource
import select
import subprocess
import sys
import time
from contextlib import contextmanager, suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
    from collections.abc import Iterator

    from warrener.targets import runner
else:
    import _signal as signal

    sys.path.append(os.path.dirname(__file__))  # noqa: PTH120 - pathlib is avoided, as in the runner
    import runner

MAX_PATH_BYTES = 8192  # Longer than any valid path.
LOG_OPEN_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
PR_SET_NAME = 15
ARGV_START, ARGV_END = map(int, runner.read_text("/proc/self/stat").rpartition(")")[2].split()[45:47])
SYS_IOPRIO_GET = {"x86_64": 252, "aarch64": 31, "ppc64le": 274}.get(os.uname().machine)
WORKER_FD = 3  # The descriptor of a runner's socket.
IDLE_TIMEOUT_S = 10.0
WATCHDOG_INTERVAL_S = 0.1
VFORK_RELEASES_GIL = sys.version_info >= (3, 11, 7)  # Otherwise the watchdog thread could not run.
MAX_REUSABLE_SPEC_BYTES = 256 * 1024  # The kernel includes the runner's peak memory in that of every later command.


class SpawningJobRunner(runner.JobRunner):
    """Starts commands with vfork(2), through `subprocess`, which takes a third of the CPU time of forking Python.

    No Python code can run in such a child, and the main thread is suspended until the command has been loaded. A
    command with cgroups, resource limits or a timeout is therefore still forked.
    """

    def __init__(self, spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int) -> None:
        super().__init__(spec, secrets, wakeup)
        self._has_limits = "cgroup" in spec or bool(self._limits)
        self._is_small = sum(len(value) for values in spec.values() for value in values) <= MAX_REUSABLE_SPEC_BYTES
        self._has_secrets = bool(secrets)
        self._kill_pipe: tuple[int, ...] = ()

    @property
    def is_reusable(self) -> bool:
        """Whether the finished job has left neither processes nor data behind in this process."""
        return self._no_children and self._is_small and not self._has_secrets

    def _create_process(self, out: int, err: int) -> None:
        can_spawn = VFORK_RELEASES_GIL and not self._has_limits and self._timeout_s is None
        if not can_spawn or not self._try_spawn(out, err):
            super()._create_process(out, err)  # This also finds out why a command cannot be started.

    @contextmanager
    def _run_watchdog(self) -> Iterator[None]:
        """Enforce the lease and stop requests from a thread, because a hung file server can block vfork forever.

        Raises:
            RuntimeError: If no thread can be started.
        """
        spawning, checking = _thread.allocate_lock(), _thread.allocate_lock()

        def watch() -> None:
            while not spawning.acquire(timeout=WATCHDOG_INTERVAL_S) and checking.acquire(blocking=False):
                try:
                    self._check_stop(signalled=signal.SIGTERM in signal.sigpending())
                    self._check_deadlines(time.monotonic())
                    for pid in runner.list_descendants() if self._stop_reason is not None else []:
                        runner.send_signal(pid, signal.SIGKILL)
                finally:
                    checking.release()

        with spawning:
            signal.pthread_sigmask(signal.SIG_BLOCK, runner.HANDLED_SIGNALS)  # Only the main thread may receive them.
            try:
                _thread.start_new_thread(watch, ())
            finally:
                signal.pthread_sigmask(signal.SIG_UNBLOCK, runner.HANDLED_SIGNALS)
            try:
                yield
            finally:
                checking.acquire()  # Wait for a check in progress, and prevent further ones.

    def _try_spawn(self, out: int, err: int) -> bool:
        """Start the command with vfork. Return false if it has to be forked instead."""
        # The command can only inherit its marker and its OOM score, so the runner adopts both for a moment.
        own_marker = resource.getrlimit(runner.RLIMIT_LOCKS)[0]
        own_score = runner.read_bytes("/proc/self/oom_score_adj", runner.SMALL_BYTES)
        runner.set_process_marker(0, self._marker)
        runner.set_oom_score(runner.COMMAND_OOM_SCORE)
        try:
            self._kill_pipe = open_kill_pipe()
            with self._run_watchdog():
                process = subprocess.Popen(  # noqa: S603 - running the user's command is intended
                    self._argv, cwd=self._directory, env=self._env, stdout=out, stderr=err, process_group=0
                )
                for end in self._kill_pipe:
                    fcntl.fcntl(end, fcntl.F_SETOWN, -process.pid)
        except (OSError, ValueError, RuntimeError):
            return self._stop_reason is not None
        else:
            self._command = process.pid
            process.returncode = 0  # This keeps `subprocess` from reaping the command.
            return True
        finally:
            runner.set_process_marker(0, own_marker)
            runner.set_oom_score(own_score)

    def _close(self) -> None:
        super()._close()
        for end in self._kill_pipe:
            os.close(end)
        self._kill_pipe = ()


def open_kill_pipe() -> tuple[int, int]:
    """Return a pipe that makes the kernel kill its owner (see F_SETOWN) when this process dies.

    This replaces PR_SET_PDEATHSIG, which only the child itself could set. With O_ASYNC, closing one end of a pipe sends
    a signal to the owner of the other end. Both ends are prepared, because either may be closed first.
    """
    ends = os.pipe()
    for end in ends:
        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
    return ends


def receive(sock: _socket.socket) -> tuple[bytes, int] | None:
    """Return the next message and the descriptor that came with it, or `None` if the worker has closed the socket."""
    try:
        message, sent, _, _ = sock.recvmsg(MAX_PATH_BYTES, _socket.CMSG_SPACE(4), _socket.MSG_CMSG_CLOEXEC)
    except ConnectionResetError:
        return None
    return (message, int.from_bytes(sent[0][2], sys.byteorder)) if message else None


def serve(sock: _socket.socket) -> None:
    """Fork a runner for each message, until the worker closes the socket."""
    while request := receive(sock):
        _, worker_fd = request
        try:
            if os.fork() == 0:
                become_runner(worker_fd)
        except OSError as error:
            runner.notify_worker(worker_fd, f"cannot fork a process: {error.strerror}")
        os.close(worker_fd)


def become_runner(worker_fd: int) -> None:
    """Detach the forked child from the server and run attempts in it. This function does not return."""
    try:
        os.setsid()
        os.dup2(worker_fd, WORKER_FD)
        os.set_inheritable(WORKER_FD, False)
        os.closerange(WORKER_FD + 1, os.sysconf("SC_OPEN_MAX"))
        runner.redirect_to_null(0, 1, 2)
        run_attempts(_socket.socket(fileno=WORKER_FD))
    finally:
        os._exit(0)


def run_attempts(worker: _socket.socket) -> None:
    """Run one attempt after another, for as long as this process can be reused."""
    wakeup, settings = runner.set_up_process(), read_inherited_settings()
    while (request := receive(worker)) and (report := run_attempt(*request, wakeup)):
        os.chdir("/")  # This must precede the check for signals. See `attempt_dir.pin_runner`.
        runner.redirect_to_null(0)  # The command shared this open file, including its flags and locks.
        with suppress(BlockingIOError):
            os.read(wakeup, runner.CHUNK_BYTES)
        if read_inherited_settings() != settings or runner.RECEIVED_SIGNALS - {signal.SIGCHLD}:
            return
        runner.notify_worker(WORKER_FD, report)
        set_process_title(b"runner (idle)")
        if select.select([WORKER_FD, wakeup], [], [], IDLE_TIMEOUT_S)[0] != [WORKER_FD]:
            return


def run_attempt(directory: bytes, secrets_fd: int, wakeup: int) -> str | None:
    """Run an attempt unless another runner has claimed it. Return its exit report, or `None` to end this process."""
    try:
        os.chdir(directory)
        set_process_title(b"runner " + directory)
        secrets = runner.read_secrets(secrets_fd)
        os.close(secrets_fd)
        if not (record := runner.claim_attempt()):
            return None
        runner.notify_worker(WORKER_FD, record)
        job = SpawningJobRunner(runner.read_spec(), secrets, wakeup)
        report = job.run()
    except BaseException:
        os.dup2(os.open(directory + b"/runner.log", LOG_OPEN_FLAGS, 0o600), 2)
        sys.excepthook(*sys.exc_info())
        raise
    return report if job.is_reusable else None


def read_inherited_settings() -> list[object]:
    """Return the settings of this process that another process can change, and that a command would inherit."""
    files = ("limits", "cgroup", "oom_score_adj", "autogroup", "coredump_filter", "timerslack_ns")
    return [
        *(runner.read_bytes(f"/proc/self/{name}", runner.SMALL_BYTES) for name in files),
        os.getpriority(os.PRIO_PROCESS, 0),
        os.sched_getaffinity(0),
        os.sched_getscheduler(0),
        SYS_IOPRIO_GET and runner.LIBC.syscall(SYS_IOPRIO_GET, 1, 0),
    ]


def set_process_title(title: bytes) -> None:
    """Replace the process name and the command line that `ps` shows."""
    runner.LIBC.prctl(PR_SET_NAME, title.partition(b" ")[0], 0, 0, 0)
    ctypes.memset(ARGV_START, 0, ARGV_END - ARGV_START)
    ctypes.memmove(ARGV_START, title, min(len(title), ARGV_END - ARGV_START - 1))


def reap(*_: object) -> None:
    """Reap the runners that have exited, so that they do not remain as zombies."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        pass


if __name__ == "__main__":
    os.chdir("/")
    set_process_title(b"fork-server " + os.fsencode(sys.argv[1]))
    signal.signal(signal.SIGCHLD, reap)
    serve(_socket.socket(fileno=0))

"""The fork server: a small process that runs next to each worker and forks the runners of its jobs.

    python -I -S fork_server.py <attempts directory> [--runner]

Forking takes a tenth of the time of starting a new interpreter. The server is single-threaded and holds no job state.
It may die at any time: its runners keep running, and the worker starts a new server. Python functions have further
servers, which have imported their libraries; see `warrener.sdk.preload`.

Its standard input is a socket. Each message contains a further socket, which connects a new runner to the worker. The
worker sends the runner an attempt directory and a descriptor with the job's secrets. The runner replies with its
process record once it has claimed the attempt. When the job has ended, the runner either sends the exit report and
waits for another attempt, or exits. The server and idle runners exit when the worker closes their sockets.

The sockets are streams. A read never continues past a descriptor, which separates the requests. Each reply is a line.
Without `system.SUPPORTS_FORK_SERVERS`, the worker starts each runner with `--runner`, and its socket as standard input.

A runner takes another attempt only if the last one cannot affect it. It exits instead if

* the job had secrets, a container or a large spec, which would stay in the runner's memory;
* one of the job's processes could not be killed;
* a setting that commands inherit from the runner has changed, for example through `renice $PPID`; or
* it has received a signal other than SIGCHLD. `attempt_dir.pin_runner` relies on this.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import sys
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from warrener.core import system
    from warrener.targets import host_limits, runner
else:
    sys.path.append(os.path.dirname(__file__))  # noqa: PTH120 - pathlib is avoided, as in the runner
    import host_limits
    import runner
    import system

MAX_PATH_BYTES = 8192  # Longer than any valid path.
LOG_OPEN_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
WORKER_FD = 3  # The descriptor of a runner's socket.
IDLE_TIMEOUT_S = 10.0


def receive(sock: socket.socket) -> tuple[bytes, int] | None:
    """Return the next message and the descriptor that came with it, or `None` if the worker has closed the socket."""
    try:
        message, sent, _, _ = sock.recvmsg(MAX_PATH_BYTES, socket.CMSG_SPACE(4))
    except ConnectionResetError:
        return None
    return (message, int.from_bytes(sent[0][2], sys.byteorder)) if message else None


def serve(sock: socket.socket, idle_timeout_s: float | None, is_current: Callable[[], bool]) -> None:
    """Fork a runner for each message, until the worker closes the socket. See `main` for the arguments."""
    while select.select([sock], [], [], idle_timeout_s)[0] and is_current() and (request := receive(sock)):
        _, worker_fd = request
        try:
            if os.fork() == 0:
                become_runner(worker_fd, is_current)
        except OSError as error:
            runner.notify_worker(worker_fd, f"cannot fork a process: {error.strerror}")
        os.close(worker_fd)


def become_runner(worker_fd: int, is_current: Callable[[], bool]) -> None:
    """Detach the forked child from the server and run attempts in it. This function does not return."""
    try:
        os.setsid()
        os.dup2(worker_fd, WORKER_FD)
        os.set_inheritable(WORKER_FD, False)
        system.close_descriptors(WORKER_FD + 1)
        runner.redirect_to_null(0, 1, 2)
        run_attempts(socket.socket(fileno=WORKER_FD), is_current)
    finally:
        os._exit(0)


def run_attempts(worker: socket.socket, is_current: Callable[[], bool]) -> None:
    """Run one attempt after another, for as long as this process can be reused."""
    wakeup = runner.set_up_process()
    settings = system.read_inherited_settings()
    while (request := receive(worker)) and is_current() and (report := run_attempt(*request, wakeup)):
        os.chdir("/")  # This must precede the check for signals. See `attempt_dir.pin_runner`.
        runner.redirect_to_null(0)  # The command shared this open file, including its flags and locks.
        with suppress(BlockingIOError):
            os.read(wakeup, runner.CHUNK_BYTES)
        if system.read_inherited_settings() != settings or runner.RECEIVED_SIGNALS - {signal.SIGCHLD}:
            return
        runner.notify_worker(WORKER_FD, report)
        system.set_process_title(b"runner (idle)")
        readable = select.select([WORKER_FD, wakeup], [], [], IDLE_TIMEOUT_S)[0]
        # If a signal and a request arrive before this process is scheduled, `select` reports only the request.
        if readable != [WORKER_FD] or runner.RECEIVED_SIGNALS - {signal.SIGCHLD}:
            return


def run_attempt(directory: bytes, secrets_fd: int, wakeup: int) -> str | None:
    """Run an attempt unless another runner has claimed it. Return its exit report, or `None` to end this process."""
    try:
        os.chdir(directory)
        system.set_process_title(b"runner " + directory)
        variables = runner.read_secrets(secrets_fd)
        os.close(secrets_fd)
        if not (record := runner.claim_attempt()):
            return None
        runner.notify_worker(WORKER_FD, record)
        spec = runner.read_spec()
        spec["env"] = [one[1:] for one in variables if one[:1] == b"="] + spec.get("env", [])
        secrets = [one for one in variables if one[:1] != b"="]
        job = runner.create_runner(spec, secrets, wakeup)
        if "own_dir" in spec:
            job.add_host_limits(host_limits.HostLimits(spec, job.list_job_processes))
        report = job.run()
    except BaseException:
        os.dup2(os.open(directory + b"/runner.log", LOG_OPEN_FLAGS, 0o600), 2)
        sys.excepthook(*sys.exc_info())
        raise
    return report if runner.can_run_another(job, spec, secrets) else None


def reap(*_: object) -> None:
    """Reap the runners that have exited, so that they do not remain as zombies."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        pass


def main(attempts: str, idle_timeout_s: float | None = None, is_current: Callable[[], bool] = lambda: True) -> None:
    """Run the server, until it has had no request for some time, or until `is_current` returns false."""
    os.chdir("/")
    system.set_process_title(b"fork-server " + os.fsencode(attempts))
    signal.signal(signal.SIGCHLD, reap)
    serve(socket.socket(fileno=0), idle_timeout_s, is_current)


if __name__ == "__main__":
    if "--runner" not in sys.argv:
        main(sys.argv[1])
    elif os.fork() == 0:  # The leader of a process group cannot start a session.
        os.chdir("/")
        become_runner(0, lambda: True)

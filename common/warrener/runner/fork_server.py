"""The fork server: a small process that runs next to each worker and forks the runners of its jobs.

Forking takes a tenth of the time of starting a new interpreter. The server is single-threaded and holds no job state.
It may die at any time: its runners keep running, and the worker starts a new server. Python functions have further
servers; see `function_server.py`.

Its standard input is a socket. Each message contains a further socket, which connects a new runner to the worker. The
worker sends the runner a path, and a descriptor with the rest of the request. The path says what to do:

    a journal              run a list of jobs, with their file work; see `job_list.py`
    an attempt directory   claim the attempt, reply with the process record, supervise the job, and reply with its exit
                           report; this is for jobs that must be on the disk before they start, or that are isolated
    `NO_ATTEMPT`           call a pickled function, and reply with `DONE`; the worker removes directories that way

The server and idle runners exit when the worker closes their sockets.

The sockets are streams. A read never continues past a descriptor, which separates the requests. Each reply is a line.
Without `SUPPORTS_FORK_SERVERS`, the worker starts each runner with `--runner`, and its socket as standard input.

A runner takes another attempt only if the last one cannot affect it. It exits without its last reply if

* the job had secrets, a container or a large spec, which would stay in the runner's memory;
* one of the job's processes could not be killed;
* a setting that commands inherit from the runner has changed, for example through `renice $PPID`; or
* it has received a signal other than SIGCHLD. `attempt_dir.pin_runner` relies on this.
"""

from __future__ import annotations

import gc
import importlib
import marshal
import os
import pickle
import select
import signal
import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress

from warrener.core.system.files import close_descriptors
from warrener.core.system.process_settings import read_inherited_settings, set_process_title
from warrener.runner import list_journal
from warrener.runner.factory import can_run_another, create_runner
from warrener.runner.files import CHUNK_BYTES, claim_attempt, read_spec
from warrener.runner.host_limits import HostLimits
from warrener.runner.job import JobRunner
from warrener.runner.job_list import JobListRunner, RunnerDirectory
from warrener.runner.list_request import decode_list_request
from warrener.runner.processes import RECEIVED_SIGNALS, notify_worker, redirect_to_null, set_up_process
from warrener.runner.protocol import DONE, FORK, NO_ATTEMPT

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


def serve(
    sock: socket.socket,
    idle_timeout_s: float | None = None,
    is_current: Callable[[], bool] = lambda: True,
    handlers: Mapping[bytes, Callable[[socket.socket], object]] | None = None,
) -> None:
    """Fork a process for each message, until the worker closes the socket.

    Args:
        sock: The connection to the worker.
        idle_timeout_s: The server also ends when it has had no request for this long.
        is_current: The server and its runners end when this returns false.
        handlers: What the process does with its socket, for the messages other than `FORK`.
    """
    handlers = {FORK: lambda worker: run_attempts(worker, is_current), **(handlers or {})}
    signal.signal(signal.SIGCHLD, _reap)
    while select.select([sock], [], [], idle_timeout_s)[0] and is_current() and (request := receive(sock)):
        message, worker_fd = request
        try:
            if os.fork() == 0:
                _detach(worker_fd, handlers[message])
        except OSError as error:
            notify_worker(worker_fd, f"cannot fork a process: {error.strerror}")
        os.close(worker_fd)


def _detach(worker_fd: int, handle: Callable[[socket.socket], object]) -> None:
    """Detach the forked child from the server, and let it serve the worker. This function does not return."""
    try:
        os.setsid()
        os.dup2(worker_fd, WORKER_FD)
        os.set_inheritable(WORKER_FD, False)
        close_descriptors(WORKER_FD + 1)
        redirect_to_null(0, 1, 2)
        handle(socket.socket(fileno=WORKER_FD))
    finally:
        os._exit(0)


def run_attempts(worker: socket.socket, is_current: Callable[[], bool]) -> None:
    """Handle one request after another, for as long as this process can be reused."""
    directory = RunnerDirectory()
    try:
        _handle_requests(worker, is_current, directory)
    finally:
        directory.remove()


def _handle_requests(worker: socket.socket, is_current: Callable[[], bool], directory: RunnerDirectory) -> None:
    wakeup = set_up_process()
    settings = read_inherited_settings()
    while (request := receive(worker)) and is_current():
        path, request_fd = request
        with open(request_fd, "rb") as pipe:
            data = pipe.read()
        try:
            if path == NO_ATTEMPT:
                reply = _call(data)
            elif os.path.basename(path).startswith(list_journal.PREFIX.encode()):
                reply = JobListRunner(WORKER_FD, wakeup, settings, directory).run(path, decode_list_request(data))
            else:
                reply = _run_attempt(path, data, wakeup)
        except BaseException:
            if os.getcwd() != "/":
                os.dup2(os.open("runner.log", LOG_OPEN_FLAGS, 0o600), 2)
                sys.excepthook(*sys.exc_info())
            raise
        if not reply:
            return
        os.chdir("/")  # This must precede the check for signals. See `attempt_dir.pin_runner`.
        redirect_to_null(0)  # The command shared this open file, including its flags and locks.
        with suppress(BlockingIOError):
            os.read(wakeup, CHUNK_BYTES)
        if read_inherited_settings() != settings or RECEIVED_SIGNALS - {signal.SIGCHLD}:
            return
        notify_worker(WORKER_FD, reply)
        set_process_title(b"runner (idle)")
        readable = select.select([WORKER_FD, wakeup], [], [], IDLE_TIMEOUT_S)[0]
        # If a signal and a request arrive before this process is scheduled, `select` reports only the request.
        if readable != [WORKER_FD] or RECEIVED_SIGNALS - {signal.SIGCHLD}:
            return


def _run_attempt(directory: bytes, request: bytes, wakeup: int) -> str | None:
    """Run the attempt in a directory. Return the last reply, or `None` to end this process."""
    variables, secrets = marshal.loads(request)  # noqa: S302 - it comes from the worker
    os.chdir(directory)
    set_process_title(b"runner " + directory)
    if not (record := claim_attempt()):
        return None
    notify_worker(WORKER_FD, record)
    spec = read_spec()
    spec["env"] = variables + spec.get("env", [])
    job = create_runner(JobRunner, spec, secrets, wakeup)
    if "own_dir" in spec:
        job.add_host_limits(HostLimits(spec, job.list_job_processes))
    report = job.run()
    return report if can_run_another(job, spec, secrets) else None


def _call(request: bytes) -> str | None:
    """Call a pickled function. If that fails, the worker repeats it, and gets the error."""
    try:
        pickle.loads(request)()  # noqa: S301 - it comes from the worker
    except Exception:  # noqa: BLE001
        return None
    return DONE


def _reap(*_: object) -> None:
    """Reap the runners that have exited, so that they do not remain as zombies."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def main(attempts: str, *options: str) -> None:
    """Run the server. The `options` are either `--runner`, or the modules that the steps of its requests need."""
    os.chdir("/")
    if options == ("--runner",):
        if os.fork() == 0:  # The leader of a process group cannot start a session.
            _detach(0, lambda worker: run_attempts(worker, lambda: True))
        return
    set_process_title(b"fork-server " + os.fsencode(attempts))
    gc.disable()
    for name in ("subprocess", *options):
        importlib.import_module(name)
    gc.freeze()
    gc.enable()
    serve(socket.socket(fileno=0))

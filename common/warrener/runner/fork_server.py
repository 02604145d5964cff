"""The fork server: a small process that runs next to each worker and forks the runners of its jobs.

Forking takes a tenth of the time of starting a new interpreter. The server is single-threaded and holds no job state.
It may die at any time: its runners keep running, and the worker starts a new server. Python functions have further
servers; see `function_server.py`.

Its standard input is a socket. Each message contains a further socket, which connects a new runner to the worker. The
worker sends the runner an attempt directory, and a descriptor with the rest of the request (see `protocol.py`). The
runner then does the whole attempt, so that its file work uses another core than the worker:

1. It calls `prepare`, which stages the inputs and creates the attempt directory. If that fails or takes long, it
   replies `DECLINED` and exits. The worker then does the same itself, where it can wait and be cancelled.
2. It claims the attempt, and replies with its process record.
3. It supervises the job.
4. If the job was short and has succeeded, it calls `collect`. The worker repeats that if it gets no result.
5. It replies with a line of three fields: the exit report, the job's result file in hexadecimal, and the JSON of what
   it has collected. Then it waits for another request.

A request for the directory `NO_ATTEMPT` ends after the first step, with `DONE`. The worker removes directories that way
once their reports are safe. The server and idle runners exit when the worker closes their sockets.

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
import json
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
from warrener.runner.factory import can_run_another, create_runner
from warrener.runner.files import CHUNK_BYTES, claim_attempt, read_bytes, read_spec
from warrener.runner.host_limits import HostLimits
from warrener.runner.job import JobRunner
from warrener.runner.processes import RECEIVED_SIGNALS, notify_worker, redirect_to_null, set_up_process
from warrener.runner.protocol import DECLINED, DONE, FORK, MAX_REPLY_BYTES, NO_ATTEMPT

MAX_PATH_BYTES = 8192  # Longer than any valid path.
LOG_OPEN_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
WORKER_FD = 3  # The descriptor of a runner's socket.
IDLE_TIMEOUT_S = 10.0
_RESULT_FILE = "output.json"
_MAX_FIELD_BYTES = MAX_REPLY_BYTES // 4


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
    """Run one attempt after another, for as long as this process can be reused."""
    wakeup = set_up_process()
    settings = read_inherited_settings()
    while (request := receive(worker)) and is_current() and (reply := _handle_request(*request, wakeup)):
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


def _handle_request(directory: bytes, request_fd: int, wakeup: int) -> str | None:
    """Take the steps of one request. Return the last reply, or `None` to end this process."""
    with open(request_fd, "rb") as pipe:
        variables, secrets, prepare, collect = marshal.loads(pipe.read())  # noqa: S302 - it comes from the worker
    if prepare and not _call(prepare):
        notify_worker(WORKER_FD, DECLINED)
        return None
    if directory == NO_ATTEMPT:
        return DONE
    if prepare and select.select([WORKER_FD], [], [], 0)[0]:
        return None  # The worker has given up, and could not block the start without a directory.
    try:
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
    except BaseException:
        os.dup2(os.open(directory + b"/runner.log", LOG_OPEN_FLAGS, 0o600), 2)
        sys.excepthook(*sys.exc_info())
        raise
    return _build_reply(job, report, collect) if can_run_another(job, spec, secrets) else None


def _build_reply(job: JobRunner, report: str, collect: bytes) -> str:
    names = None
    with suppress(OSError):
        names = os.listdir("out")
    result = read_bytes(f"out/{_RESULT_FILE}", _MAX_FIELD_BYTES) if names == [_RESULT_FILE] else b""
    # The worker may still reject a result file, and then keeps the job's outputs where they are.
    collected = _call(collect) if collect and job.is_short and job.has_succeeded and names == [] else ""
    fields = ("" if job.has_printed else result.hex(), collected)
    return "\t".join([report.rstrip(), *(text if len(text) < _MAX_FIELD_BYTES else "" for text in fields)]) + "\n"


def _call(step: bytes) -> str:
    """Return the result of a step as JSON, or nothing if it fails. The worker then repeats it, and gets the error."""
    try:
        return json.dumps(pickle.loads(step)())  # noqa: S301 - it comes from the worker
    except BaseException:  # noqa: BLE001
        return ""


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

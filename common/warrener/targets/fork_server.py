"""The fork server: a small process that runs next to each worker and forks the runners of its jobs.

    python -I -S fork_server.py <attempts directory>

Forking takes a tenth of the time of starting a new interpreter. The server is single-threaded and holds no job state.
It may die at any time: its runners keep running, and the worker starts a new server.

Its standard input is a socket. Each message contains an attempt directory and the two descriptors that become the
runner's standard input and output. The server exits when its worker closes the socket.
"""

from __future__ import annotations

import _socket
import ctypes
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal

    from warrener.targets import runner
else:
    import _signal as signal

    sys.path.append(os.path.dirname(__file__))  # noqa: PTH120 - pathlib is avoided, as in the runner
    import runner

MAX_PATH_BYTES = 8192  # Longer than any valid path.
LOG_OPEN_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
PR_SET_NAME = 15


def serve(sock: _socket.socket) -> None:
    """Fork a runner for each message, until the worker closes the socket."""
    while True:
        directory, sent, _, _ = sock.recvmsg(MAX_PATH_BYTES, _socket.CMSG_SPACE(8), _socket.MSG_CMSG_CLOEXEC)
        if not directory:
            return
        secrets_fd, reply_fd = memoryview(sent[0][2]).cast("i")
        try:
            if os.fork() == 0:
                become_runner(directory, secrets_fd, reply_fd)
        except OSError as error:
            os.write(reply_fd, f"cannot fork a process: {error.strerror}".encode())
        os.close(secrets_fd)
        os.close(reply_fd)


def become_runner(directory: bytes, secrets_fd: int, reply_fd: int) -> None:
    """Detach the forked child from the server and run an attempt in it. This function does not return."""
    try:
        os.setsid()
        for source, number in ((secrets_fd, 0), (reply_fd, 1), (os.open(os.devnull, os.O_WRONLY), 2)):
            os.dup2(source, number)
        set_process_title(b"runner " + directory)
        runner.main(os.fsdecode(directory))
    except BaseException:  # noqa: BLE001 - the child must never return into the server loop
        log = os.open(directory + b"/runner.log", LOG_OPEN_FLAGS, 0o600)
        os.dup2(log, 2)
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(0)


def set_process_title(title: bytes) -> None:
    """Replace the process name and the command line that `ps` shows."""
    runner.LIBC.prctl(PR_SET_NAME, title.partition(b" ")[0], 0, 0, 0)
    start, end = map(int, runner.read_text("/proc/self/stat").rpartition(")")[2].split()[45:47])
    ctypes.memset(start, 0, end - start)
    ctypes.memmove(start, title, min(len(title), end - start - 1))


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

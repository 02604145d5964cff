"""The program of the starter: a small process beside each worker, from which the runners of its jobs are forked.

    python -I -S fork_server.py <folder of the attempts>

A fork takes a tenth of the time that a new interpreter needs. The starter has one thread and holds nothing of a job. It
may die at any moment: its runners live on, and the worker starts another.

Its standard input is a socket. Each message there is the folder of an attempt, with the two descriptors that its runner
gets as standard input and output. The starter ends when its worker is gone.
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

    sys.path.append(os.path.dirname(__file__))  # noqa: PTH120 - as in the runner
    import runner

MAX_PATH_BYTES = 8192  # more than a path can have
LOG_OPEN_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
PR_SET_NAME = 15


def serve(sock: _socket.socket) -> None:
    """Fork a runner for each message, until the worker is gone."""
    while True:
        directory, sent, _, _ = sock.recvmsg(MAX_PATH_BYTES, _socket.CMSG_SPACE(8), _socket.MSG_CMSG_CLOEXEC)
        if not directory:
            return
        secrets_fd, reply_fd = memoryview(sent[0][2]).cast("i")
        try:
            if os.fork() == 0:
                become_runner(directory, secrets_fd, reply_fd)
        except OSError as error:
            os.write(reply_fd, f"no process can be made: {error.strerror}".encode())
        os.close(secrets_fd)
        os.close(reply_fd)


def become_runner(directory: bytes, secrets_fd: int, reply_fd: int) -> None:
    """Run an attempt, with nothing that belongs to the starter. This does not return."""
    try:
        os.setsid()
        for source, number in ((secrets_fd, 0), (reply_fd, 1), (os.open(os.devnull, os.O_WRONLY), 2)):
            os.dup2(source, number)
        set_process_title(b"runner " + directory)
        runner.main(os.fsdecode(directory))
    except BaseException:  # noqa: BLE001 - this process must not go on as a starter
        log = os.open(directory + b"/runner.log", LOG_OPEN_FLAGS, 0o600)
        os.dup2(log, 2)
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(0)


def set_process_title(title: bytes) -> None:
    """Let `ps` show these words, in place of those that the starter was called with."""
    runner.LIBC.prctl(PR_SET_NAME, title.partition(b" ")[0], 0, 0, 0)
    start, end = map(int, runner.read_text("/proc/self/stat").rpartition(")")[2].split()[45:47])
    ctypes.memset(start, 0, end - start)
    ctypes.memmove(start, title, min(len(title), end - start - 1))


def reap(*_: object) -> None:
    """Let no runner that has ended stay as a zombie."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        pass


if __name__ == "__main__":
    os.chdir("/")
    set_process_title(b"starter " + os.fsencode(sys.argv[1]))
    signal.signal(signal.SIGCHLD, reap)
    serve(_socket.socket(fileno=0))

"""The runner of jobs in a sandbox, and the first process of that sandbox.

The runner stays outside with the attempt's records, and starts Bubblewrap for each step. Bubblewrap alone would report
a signal as an exit code, die of SIGTERM, and end the command's children without their grace time. It therefore runs
with all signals blocked, and starts `main` as process 1. That gets the command and its variables through a
descriptor, and writes two lines to a pipe: an empty one when it has forked the command, and later its wait status.
"""

from __future__ import annotations

import os
import resource
import select
import signal
import sys
import time

from warrener.core.system.files import open_input_pipe
from warrener.core.system.processes import ProcessStatus, list_descendants
from warrener.runner.files import parse_spec
from warrener.runner.job import JobRunner
from warrener.runner.processes import (
    HANDLED_SIGNALS,
    IGNORED_SIGNALS,
    execute,
    report_start_error,
    set_rlimit,
)

START_WAIT_S = 1.0
"""A signal would miss a command that does not exist yet. The wait is short, because the lease may expire meanwhile."""


class SandboxJobRunner(JobRunner):
    """Runs each step of a job in a sandbox."""

    def __init__(self, spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int) -> None:
        super().__init__(spec, secrets, wakeup)
        self._sandbox = spec["sandbox"]
        self._status_pipe = -1
        self._status_end = -1
        self._reply = b""

    def _create_process(self, out: int, err: int) -> None:
        (self._status_pipe, self._status_end) = os.pipe()
        self._reply = b""
        records = [b"argv=" + word for word in self._argv] + [b"env=%s=%s" % pair for pair in self._env.items()]
        if self._limits and self._limits.processes:
            # Since Linux 5.14, this counts only the sandbox's processes. The runner must be able to see an excess.
            records.append(b"max_processes=%d" % (self._limits.processes.max_own * 5 // 4))
        self._request = open_input_pipe(b"\0".join([*records, b""]))
        super()._create_process(out, err)
        os.close(self._request)
        os.close(self._status_end)
        os.set_blocking(self._status_pipe, False)
        self._poll.register(self._status_pipe, select.POLLIN)
        select.select([self._status_pipe], [], [], START_WAIT_S)

    def _execute(self, error_fd: int) -> None:
        descriptors = (self._request, self._status_end, error_fd)
        for descriptor in descriptors:
            os.set_inheritable(descriptor, True)
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
        entry_point = os.path.join(os.path.dirname(__file__), "__main__.py")
        python = (os.path.realpath(sys.executable), "-I", "-S")
        script = map(os.fsencode, (*python, entry_point, "sandbox", *map(str, descriptors)))
        execute([*self._sandbox, b"--as-pid-1", b"--chdir", self._directory, *script], dict(os.environb))

    def _pump(self, pipe: int) -> bool:
        return pipe == self._status_pipe or super()._pump(pipe)

    def _reap(self) -> None:
        known = self._status, self._ended
        super()._reap()
        if known[0] is not None:
            self._status, self._ended = known
        if self._status_pipe < 0:
            return
        try:
            chunk = os.read(self._status_pipe, 16)
        except BlockingIOError:
            return
        self._reply += chunk
        if self._reply.strip().isdigit():
            self._status = int(self._reply) & 0xFFFF
            self._ended = time.monotonic()
        if self._reply != b"\n" or not chunk:
            self._poll.unregister(self._status_pipe)
            os.close(self._status_pipe)
            self._status_pipe = -1

    def _read_exec_error(self) -> str | None:
        failure = None if self._reply or self._stop_reason else "its sandbox cannot be created; see the job's log"
        return super()._read_exec_error() or failure

    def _find_command(self) -> int:
        return next(iter(self._list_leftovers()), 0)  # It is the oldest child of process 1.

    def _get_session(self) -> int:
        return ProcessStatus(next(iter(list_descendants(self._command)), self._command)).session

    def _list_leftovers(self) -> list[int]:
        return list_descendants(self._command)[1:]


def main(request_fd: int, status_fd: int, error_fd: int) -> None:
    """Run the command, report its status, and keep the sandbox alive until all of its processes have exited."""
    with open(request_fd, "rb") as file:
        request = parse_spec(file.read())
    for descriptor in (status_fd, error_fd):
        os.set_inheritable(descriptor, False)
    if (command := os.fork()) == 0:
        try:
            os.setpgid(0, 0)
            os.write(status_fd, b"\n")
            for number in IGNORED_SIGNALS + HANDLED_SIGNALS:
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            for maximum in request.get("max_processes", []):
                set_rlimit(resource.RLIMIT_NPROC, int(maximum))
            execute(request["argv"], dict(record.partition(b"=")[::2] for record in request["env"]))
        except OSError as error:
            report_start_error(error_fd, b"command", request["argv"][0], error)
        finally:
            os._exit(127)
    try:
        while True:
            pid, status = os.wait()
            if pid == command:
                command = 0
                os.write(status_fd, b"%d\n" % status)
    except ChildProcessError:
        os._exit(0)

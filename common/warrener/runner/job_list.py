"""Runs a list of jobs one after another, on the worker's host. A single job is a list of one.

Each stage is done for the whole list: the runner stages all inputs, runs the jobs, and collects their outputs with one
round of syncs. That is several times cheaper than taking each job through all stages.

A running job has an attempt directory like any other. But creating and removing that would cost more than a quick job,
so the runner has one such directory, which it renames for each job. What a quick job leaves there goes into the list's
journal (see `list_journal.py`). A job *keeps* the directory, and the runner makes another, if the job

* is still running after `QUICK_S`, which also ends the list, so that the other jobs can start elsewhere;
* fails; or
* leaves more than a short log and a small result.

The worker touches a directory only once its job has kept it. To stop a list, it closes its side of the socket.
The runner checks this before each job. A list that has no slot yet is staged, and then waits for the worker's word.
"""

from __future__ import annotations

import os
import select
import signal
import time
from collections.abc import Callable
from contextlib import suppress

from warrener.core.system.process_settings import read_inherited_settings, set_process_title
from warrener.runner import list_journal
from warrener.runner.factory import can_run_another, create_runner
from warrener.runner.files import create_file, describe_process, parse_spec, read_bytes, reserve_space, write_all
from warrener.runner.host_limits import HostLimits
from warrener.runner.job import JobRunner
from warrener.runner.list_journal import format_line
from warrener.runner.list_request import START_LIST, FileSteps, ListedJob, ListRequest
from warrener.runner.output import BufferedRecorder
from warrener.runner.processes import RECEIVED_SIGNALS, redirect_to_null
from warrener.runner.protocol import DONE

QUICK_S = 0.1
MAX_HOLD_S = 0.08
"""Ended jobs are collected and reported once the first has waited this long, or when a later one is not quick."""
_MAX_RESULT_BYTES = 32 * 1024
_RESULT_FILE = "out/output.json"
_OWN_FILES = {"spec", "lease", "runner", "out"}


class RunnerDirectory:
    """The attempt directory that a runner lends to one job after another. It is this process's working directory.

    Attributes:
        reserved_fd: The space for the exit report of the job that keeps it.
    """

    def __init__(self) -> None:
        self._spare = self._current = b""
        self._out_mode = 0
        self.reserved_fd = -1

    def lend(self, path: bytes, job: ListedJob) -> None:
        """Make the directory that of a job. Raises `OSError` on failure."""
        if not self._spare:
            self._create(os.path.dirname(path))
        os.chdir(self._spare)
        _overwrite("spec", job.spec)
        _overwrite("lease", job.lease)
        os.rename(self._spare, path)
        self._current = path

    def _create(self, parent: bytes) -> None:
        spare = parent + b"/.new-" + os.urandom(8).hex().encode()
        os.mkdir(spare, 0o700)
        self._spare = spare
        os.chdir(spare)
        os.mkdir("out", 0o700)
        _overwrite("runner", describe_process().encode())
        self._out_mode = os.lstat("out").st_mode
        self.reserved_fd = reserve_space()

    def read_result(self) -> bytes | None:
        """Return a job's result file, which may be empty, or `None` if it has left anything else here."""
        with suppress(OSError):
            if set(os.listdir(".")) != _OWN_FILES or os.lstat("out").st_mode != self._out_mode:
                return None
            if not (names := os.listdir("out")):
                return b""
            result = read_bytes(_RESULT_FILE, _MAX_RESULT_BYTES)
            if len(names) == 1 and 0 < len(result) < _MAX_RESULT_BYTES:
                return result
        return None

    def take_back(self, *, has_result: bool) -> None:
        """Take the directory from a job whose end is in the journal. Raises `OSError` on failure."""
        os.rename(self._current, self._spare)
        if has_result:
            os.unlink(_RESULT_FILE)

    def give_up(self) -> None:
        """Leave the directory and its reserved space to the current job."""
        self._spare = b""
        self.reserved_fd = -1

    def remove(self) -> None:
        """Remove the directory, unless a job has it. Whoever lists the attempts removes what this cannot."""
        if self._spare:
            for name in (b"spec", b"lease", b"runner", _RESULT_FILE.encode()):
                with suppress(OSError):
                    os.unlink(self._spare + b"/" + name)
            with suppress(OSError):
                os.rmdir(self._spare + b"/out")
                os.rmdir(self._spare)
        self._spare = b""


def _overwrite(name: str, data: bytes) -> None:
    # With O_TRUNC, ext4 would write the file to the disk when it is closed.
    file = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
    try:
        write_all(file, data)
        os.ftruncate(file, len(data))
    finally:
        os.close(file)


class ListedJobRunner(JobRunner):
    """Supervises a job that writes no files to its directory until it keeps it.

    Attributes:
        result: After `run`, the job's result file, or `None` if the job has kept its directory.
    """

    result: bytes | None = None
    _is_long = False

    def attach(self, directory: RunnerDirectory, on_long: Callable[[], None]) -> None:
        """Prepare `run`. `on_long` is called when the job turns out not to be quick."""
        self._lent = directory
        self._on_long = on_long
        self._long_at = time.monotonic() + QUICK_S
        self.log = BufferedRecorder(self._max_log_bytes)
        self._reserved_fd = directory.reserved_fd

    def _reserve_space(self) -> int:
        return -1

    def _open_log(self) -> BufferedRecorder:
        return self.log

    def _become_long(self) -> None:
        if not self._is_long:
            self._is_long = True
            self.log.write_to_files()
            self._on_long()

    def _check_periodically(self, now: float) -> None:
        if now >= self._long_at:
            self._become_long()

    def _get_poll_timeout_ms(self) -> int:
        timeout_ms = super()._get_poll_timeout_ms()
        if self._is_long:
            return timeout_ms
        return min(timeout_ms, max(0, int((self._long_at - time.monotonic()) * 1000) + 1))

    def _wait_for_lease(self) -> bool:
        self._become_long()  # Only then does the worker extend the lease.
        return super()._wait_for_lease()

    def _finish(self, *, sync: bool) -> str:
        self._close()
        if self.is_short and self.has_succeeded and self.log.is_in_memory and not (self._is_long or self.has_processes):
            self.result = self._lent.read_result()
        if self.result is not None:
            return self._format_report()
        self._lent.give_up()
        self.log.write_to_files()
        return super()._finish(sync=sync)


class JobListRunner:
    """Runs one list.

    Args:
        worker_fd: The socket to the worker.
        wakeup: The result of `set_up_process`.
        settings: The result of `read_inherited_settings` before this process had any job.
        directory: The directory that the jobs get.
    """

    def __init__(self, worker_fd: int, wakeup: int, settings: list[object], directory: RunnerDirectory) -> None:
        self._worker_fd = worker_fd
        self._wakeup = wakeup
        self._settings = settings
        self._directory = directory
        self._steps: FileSteps | None = None
        self._journal = -1
        self._ended: dict[int, list[bytes]] = {}
        """The report, the result and the log of each job that the worker has yet to hear of."""
        self._collectable: list[int] = []
        self._send_at = float("inf")
        self._is_closed = False
        self._is_reusable = True

    def run(self, journal_path: bytes, request: ListRequest) -> str | None:
        """Run as many of the jobs as possible. Return the last reply, or `None` if this process must end."""
        jobs, steps, has_slot = request
        attempts = os.path.dirname(journal_path)
        record = describe_process().encode()
        self._send(record)
        set_process_title(b"runner " + attempts + b"/" + jobs[0].name)
        try:
            os.makedirs(attempts, 0o700, exist_ok=True)
            self._journal = create_file(os.fsdecode(journal_path))
            lines = (format_line(list_journal.JOB, job.name, _hex(job.spec), _hex(job.lease)) for job in jobs)
            write_all(self._journal, record + b"".join(lines))
        except OSError:
            self._send(DONE.encode())
            return None
        self._steps = steps
        staged = steps.stage() if steps else range(len(jobs))
        self._is_reusable = has_slot or self._wait_for_slot()
        for position, number in enumerate(staged):
            if not self._may_start(is_first=not position) or not self._run_job(number, jobs[number], attempts):
                break
        if not self._is_closed:
            self._send(format_line(list_journal.IDLE))
        self._send_ended(collects=True)
        self._close()
        os.close(self._journal)
        if self._is_reusable:
            return DONE
        self._send(DONE.encode())
        return None

    def _wait_for_slot(self) -> bool:
        """Return whether the list has got its slot, and has not been stopped instead."""
        with suppress(OSError):
            return os.read(self._worker_fd, len(START_LIST)) == START_LIST
        return False

    def _may_start(self, *, is_first: bool) -> bool:
        if self._is_closed:
            return False
        is_changed = not is_first and read_inherited_settings() != self._settings
        if is_changed or RECEIVED_SIGNALS - {signal.SIGCHLD} or self._is_stopped():
            self._is_reusable = False
        return self._is_reusable

    def _is_stopped(self) -> bool:
        """Return whether the worker has stopped the list, or has exited."""
        return bool(select.select([self._worker_fd], [], [], 0)[0])

    def _run_job(self, number: int, listed: ListedJob, attempts: bytes) -> bool:
        """Run a job, and return whether it could be started."""
        path = attempts + b"/" + listed.name
        try:
            write_all(self._journal, format_line(list_journal.START, number))
            self._directory.lend(path, listed)
        except OSError:
            self._is_reusable = False
            return False
        spec = parse_spec(listed.spec)
        spec["env"] = listed.variables + spec.get("env", [])
        job = create_runner(ListedJobRunner, spec, listed.secrets, self._wakeup)
        job.attach(self._directory, lambda: self._hand_over(number, path))
        if "own_dir" in spec:
            job.add_host_limits(HostLimits(spec, job.list_job_processes))
        report = job.run().rstrip().encode()
        self._is_reusable = can_run_another(job, spec, listed.secrets)
        redirect_to_null(0)  # The command shared this open file, including its flags and locks.
        # The worker may still reject a result file, and then keeps the job's outputs where they are.
        if job.is_short and job.has_succeeded and not (job.result or (job.result is None and _has_own_files())):
            self._collectable.append(number)
        if job.result is None:
            self._ended[number] = [report, list_journal.IN_DIRECTORY, b""]
            os.chdir("/")  # This must precede the check for signals. See `attempt_dir.pin_runner`.
        else:
            self._ended[number] = [report, _hex(job.result), _hex(job.log.encode())]
            self._record_end(number, has_result=bool(job.result))
        now = time.monotonic()
        self._send_at = min(self._send_at, now + MAX_HOLD_S)
        if now >= self._send_at:
            self._send_ended(collects=True)
        return True

    def _record_end(self, number: int, *, has_result: bool) -> None:
        try:
            write_all(self._journal, format_line(list_journal.END, number, *self._ended[number], b""))
            self._directory.take_back(has_result=has_result)
        except OSError:  # A worker that is still there gets the result anyway.
            self._is_reusable = False

    def _hand_over(self, number: int, path: bytes) -> None:
        """End the list, and let the worker follow the current job through its directory."""
        set_process_title(b"runner " + path)
        self._send_ended(collects=False)  # The job must not go unsupervised.
        self._close()
        self._send(format_line(list_journal.LONG, number))

    def _send_ended(self, *, collects: bool) -> None:
        collected: dict[int, str] = {}
        if collects and self._steps and self._collectable and not self._is_stopped():
            collected = self._steps.collect(self._collectable)
        lines = (
            format_line(list_journal.END, number, *fields, collected.get(number, "").encode())
            for number, fields in self._ended.items()
        )
        self._send(b"".join(lines))
        self._ended = {}
        self._collectable = []
        self._send_at = float("inf")

    def _close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            with suppress(OSError):
                write_all(self._journal, format_line(list_journal.CLOSED))

    def _send(self, lines: bytes) -> None:
        with suppress(OSError):  # The worker has exited. The next one reads the journal.
            write_all(self._worker_fd, lines)


def _has_own_files() -> bool:
    try:
        return bool(os.listdir("out"))
    except OSError:
        return True


def _hex(data: bytes) -> bytes:
    return data.hex().encode()

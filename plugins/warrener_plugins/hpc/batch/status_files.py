"""Reads and writes the files through which a worker tracks an attempt that runs on a compute node.

Nodes also announce events by creating empty files in one shared directory:

    events/<attempt>.started  a member has claimed the attempt
    events/<attempt>.ended    the runner has written the exit report

A poll of 10,000 attempts therefore lists one directory, and reads only the files of the attempts with new events.
Events can be lost if the disk is full or a job removes them. The next query of the batch system then shows which
attempts to read.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
from collections.abc import Collection, Mapping
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.runner.protocol import EXTERNAL_STOP_MESSAGE
from warrener.targets import attempt_creation
from warrener.targets import attempt_dir as disk
from warrener.targets.base import JobFinished, JobLost
from warrener_plugins.hpc.batch.base import JobArrayMember

_SIGNAL_EXIT_CODES = frozenset(code for number in (signal.SIGTERM, signal.SIGKILL) for code in (-number, 128 + number))
"""Exit codes of a command that the batch system may have killed. Its signal can reach the command before the runner."""
_LAST_LOG_FILE = "log.999999999"
_VERDICT_BYTES = 64 * 1024


class StartedBatchJob(NamedTuple):
    """The batch job that started an attempt: its position in its job array, its job ID, and its compute node."""

    member: JobArrayMember
    id: str
    node: str = ""
    cluster: str = ""

    @property
    def batch_id(self) -> str:
        """The ID of the job's batch. It is empty if the file is damaged."""
        number = "".join(takewhile(str.isdecimal, self.id))
        return f"{number};{self.cluster}" if number and self.cluster else number


class AttemptStatusFiles(NamedTuple):
    """What the status files in an attempt's directory said when they were last read.

    Attributes:
        end: The runner's exit report.
        has_started: Whether a job has claimed the attempt.
        owner: The job that claimed it. This is also `None` if that job has damaged the `owner` file.
        needs_secrets: Whether the member is waiting for its secrets.
        stop_requested: Whether the attempt has been requested to stop.
        heartbeat_mtime: A timestamp that keeps changing while the runner is alive.
        verdict: The final state that a worker inferred from the batch system.
    """

    end: JobFinished | None
    has_started: bool
    owner: StartedBatchJob | None
    needs_secrets: bool
    stop_requested: bool
    heartbeat_mtime: int
    verdict: JobFinished | JobLost | None

    @property
    def is_final(self) -> bool:
        """Whether both the result and its cause are known, so that the batch system need not be consulted.

        No exit code of a failed command rules out that the batch system has killed one of its processes or steps.
        """
        if self.end is None or self.end.stop_reason is not None:
            return self.end is not None
        return not was_signalled(self.end) and (self.end.exit_code == 0 or self.end.error is not None)


def was_signalled(end: JobFinished) -> bool:
    """Return whether an exit report shows that the command or its runner was terminated from outside."""
    return end.error == EXTERNAL_STOP_MESSAGE or end.exit_code in _SIGNAL_EXIT_CODES


def read_status_files(directory: Path) -> AttemptStatusFiles:
    """Read the status files in an attempt directory."""
    owner = _read_owner(directory)
    end = disk.read_exit_status(directory)
    return AttemptStatusFiles(
        end, bool(owner), _parse_owner(owner),
        os.path.lexists(directory / "secrets"), os.path.lexists(directory / "stop"),
        disk.get_heartbeat_mtime(directory), _read_verdict(directory, end),
    )  # fmt: skip


def read_owning_job(directory: Path) -> StartedBatchJob | None:
    """Return the batch job that started an attempt, or `None` if there is none or the `owner` file is damaged."""
    return _parse_owner(_read_owner(directory))


def deliver_secrets(directory: Path, secrets: Mapping[str, str]) -> None:
    """Pass secrets to a job on a compute node, by writing them to the file `secrets` that the job has created.

    The file is never created here, so no secret reaches the disk if the member has already removed it.
    """
    records = attempt_creation.encode_records([f"{name}={value}" for name, value in secrets.items()])
    with open_directory(directory) as dir_fd:
        file = os.open("secrets", os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=dir_fd)
        with os.fdopen(file, "wb") as writer:
            writer.write(records + b"\0")


def append_to_log(directory: Path, errors: bytes) -> None:
    """Add text to the standard error of a finished attempt, as its last log file. A second call changes nothing.

    `warrener.runner.output` describes the format.
    """
    if errors and not os.path.lexists(directory / _LAST_LOG_FILE):
        with contextlib.suppress(OSError), open_directory(directory) as dir_fd:
            write_atomically(dir_fd, _LAST_LOG_FILE, b"0 0\ne" + len(errors).to_bytes(4, "big") + errors)


def try_block_start(directory: Path) -> bool:
    """Prevent any job from starting an attempt. Return False if it is too late, because a job already has.

    This creates an empty `owner` file, which a job would have to create in order to start the attempt.

    Raises:
        OSError: If the file cannot be created.
    """
    with contextlib.suppress(FileExistsError, FileNotFoundError), open_directory(directory) as dir_fd:
        os.close(os.open("owner", os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=dir_fd))
    return not _read_owner(directory)


def try_stop_unclaimed(directory: Path) -> bool:
    """Block and stop an attempt that no job has claimed, and return whether that succeeded.

    `owner` and `stop` become links to the empty file `unstarted`, which is much cheaper than creating them.
    """
    with contextlib.suppress(OSError), open_directory(directory) as dir_fd:
        for name in ("owner", "stop"):
            os.link("unstarted", name, src_dir_fd=dir_fd, dst_dir_fd=dir_fd, follow_symlinks=False)
        return True
    return False


def save_verdict(directory: Path, verdict: JobFinished | JobLost) -> JobFinished | JobLost:
    """Save an attempt's inferred final state unless one is already saved, and return the one that applies.

    Verdicts are saved because a batch system can contradict itself: a controller that was killed may report finished
    jobs as running again. If the disk is full, nothing is saved and the next worker process evaluates the attempt
    again.
    """
    if isinstance(verdict, JobLost):
        fields: list[object] = ["lost", verdict.reason, verdict.can_requeue]
    else:
        fields = ["ended", verdict.exit_code, verdict.stop_reason, verdict.error, verdict.out_of_memory]
    temp_name = f"verdict.{os.urandom(8).hex()}"
    with contextlib.suppress(OSError), open_directory(directory) as dir_fd:
        write_atomically(dir_fd, temp_name, json.dumps(fields).encode())
        try:
            os.link(temp_name, "verdict", src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
        finally:
            os.unlink(temp_name, dir_fd=dir_fd)
        if isinstance(verdict, JobLost):  # This is the first verdict, and a lost job has no exit report to merge.
            return verdict
    return _read_verdict(directory, disk.read_exit_status(directory)) or verdict


def _read_verdict(directory: Path, report: JobFinished | None) -> JobFinished | JobLost | None:
    """Return the final state that `save_verdict` saved for an attempt, or `None` if it is missing or damaged.

    If the job wrote an exit report, the saved cause of its end is merged into that report.
    """
    try:
        with open_directory(directory) as dir_fd:
            fields = json.loads(read_regular_file("verdict", _VERDICT_BYTES, dir_fd=dir_fd))
    except (OSError, ValueError, RecursionError):
        return None
    match fields:
        case ["lost", str(reason), bool(can_requeue)]:
            return JobLost(reason, can_requeue)
        case ["ended", int(code), "timeout" | "rejected" | None as stopped, str() | None as error, bool(oom)] if (
            report is not None or code < 0 or stopped == "rejected"  # Only the runner's report can establish a success.
        ) and abs(code) <= disk.MAX_EXIT_CODE:
            end = replace(report or JobFinished(code, 0.0), stop_reason=stopped, error=error, out_of_memory=oom)
            # A command that handles the batch system's signal may exit with 0.
            return replace(end, exit_code=end.exit_code or -signal.SIGKILL) if oom else end
        case _:
            return None


def _read_owner(directory: Path) -> str:
    """Return the content of the `owner` file, which names the job that started an attempt.

    The result is an empty string if no job has started it, and "damaged" if the file was tampered with.
    """
    # Check this first, because a job writes `owner` before it starts its runner.
    has_started = attempt_creation.has_runner(directory)
    try:
        with open_directory(directory) as dir_fd:
            text = read_regular_file("owner", 1000, dir_fd=dir_fd).decode(errors="replace")
    except FileNotFoundError:
        text = ""
    except OSError:
        return "damaged"
    return text or ("damaged" if has_started else "")


def _parse_owner(text: str) -> StartedBatchJob | None:
    match text.split(" "):
        case [batch, index, number, *node] if index.isdecimal():
            job_id, _, cluster = number.partition(";")
            return StartedBatchJob(JobArrayMember(batch, int(index)), job_id, " ".join(node), cluster)
        case _:
            return None


_EVENTS = ("started", "ended")


def prepare_end_event_path(directory: Path) -> Path:
    """Return the path of an attempt's `ended` event file, and create its directory. Raises `OSError` on failure."""
    events_dir = directory.parent.with_name("events")
    events_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    return events_dir / f"{directory.name}.ended"


class AttemptStartEndMarkerWatcher:
    """Detects the marker files that compute nodes create when attempts start or end. All methods block on disk I/O."""

    def __init__(self, attempts: Path) -> None:
        self._attempts = attempts
        self._directory = attempts.with_name("events")
        self._seen: frozenset[str] = frozenset()

    def poll(self) -> Collection[str]:
        """Return the names of the attempts with new events.

        Raises `OSError` if the attempts directory is unreachable.
        """
        with open_directory(self._attempts):
            pass
        current: frozenset[str] = frozenset()
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            current = frozenset(os.listdir(self._directory))  # noqa: PTH208 - avoids creating a Path for each entry
        new = current - self._seen
        self._seen = current
        return {name.rpartition(".")[0] for name in new}

    def has_seen(self, name: str, event: str) -> bool:
        return f"{name}.{event}" in self._seen

    def remove(self, name: str) -> None:
        for event in _EVENTS:
            with contextlib.suppress(OSError):
                (self._directory / f"{name}.{event}").unlink()

    def clear_stale(self) -> None:
        """Remove the event files of attempts that no longer exist."""
        with contextlib.suppress(OSError):
            for name in {file.stem for file in self._directory.iterdir()}:
                if not (self._attempts / name).exists():
                    self.remove(name)

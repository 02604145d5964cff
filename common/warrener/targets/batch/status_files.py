"""The files of an attempt that runs on a node, as its worker reads them.

News of attempts from their nodes: a file for each event, in one folder for all of them.

    news/<attempt>.begun    a member has taken the attempt
    news/<attempt>.ended    its runner has told the end

So a look at 10,000 attempts reads one folder, and the files of those to which something has happened. News may be lost,
by a full disk or by a job that removes them: then the next answer of the batch system tells what to read.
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
from warrener.targets import attempt_dir as disk
from warrener.targets.base import JobFinished, JobLost
from warrener.targets.batch.base import BatchMember
from warrener.targets.runner import EXTERNAL_STOP_MESSAGE

_SIGNAL_EXIT_CODES = frozenset(code for number in (signal.SIGTERM, signal.SIGKILL) for code in (-number, 128 + number))
"""The exit codes of commands that a batch system has ended: its signal may reach them before their runner."""
_VERDICT_BYTES = 64 * 1024


class OwningJob(NamedTuple):
    """The job that has an attempt, by its place and its number, and the node that it runs on."""

    member: BatchMember
    id: str
    node: str = ""

    @property
    def batch_id(self) -> str:
        """The id of the job's batch, with which its own id begins; empty if the file is damaged."""
        return "".join(takewhile(str.isdecimal, self.id))


class AttemptStatusFiles(NamedTuple):
    """An attempt, by its files. `asks`: its member waits for secrets; `told`: it was told to end.

    `owner` is None for an attempt that has begun, and whose job has damaged that file. `shown` changes as long as its
    runner lives. `verdict`: the end that a worker has concluded from the words of the batch system.
    """

    end: JobFinished | None
    has_started: bool
    owner: OwningJob | None
    needs_secrets: bool
    stop_requested: bool
    heartbeat_mtime: int
    verdict: JobFinished | JobLost | None

    @property
    def is_final(self) -> bool:
        """Tell whether the end is known, and who has caused it."""
        if self.end is None or self.end.stop_reason is not None:
            return self.end is not None
        return self.end.error != EXTERNAL_STOP_MESSAGE and self.end.exit_code not in _SIGNAL_EXIT_CODES


def read_status_files(directory: Path) -> AttemptStatusFiles:
    """Read the files of the attempt with this folder."""
    owner, end = _read_owner(directory), disk.read_exit_status(directory)
    return AttemptStatusFiles(
        end, bool(owner), _parse_owner(owner),
        os.path.lexists(directory / "asks"), os.path.lexists(directory / "stop"),
        disk.get_heartbeat_mtime(directory), _read_verdict(directory, end),
    )  # fmt: skip


def read_owning_job(directory: Path) -> OwningJob | None:
    """Return the job that has taken an attempt; None if there is none, or if that file is damaged."""
    return _parse_owner(_read_owner(directory))


def deliver_secrets(directory: Path, secrets: Mapping[str, str]) -> None:
    """Bring a member the secrets that it asks for, into its own file: if that is gone, they come to no disk."""
    records = disk.encode_records([f"{name}={value}" for name, value in secrets.items()])
    with open_directory(directory) as dir_fd:
        file = os.open("asks", os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=dir_fd)
        with os.fdopen(file, "wb") as writer:
            writer.write(records + b"\0")


def try_block_start(directory: Path) -> bool:
    """Keep every job from taking an attempt, by an empty file; return whether none has it. Raises OSError."""
    with contextlib.suppress(FileExistsError, FileNotFoundError), open_directory(directory) as dir_fd:
        os.close(os.open("owner", os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=dir_fd))
    return not _read_owner(directory)


def save_verdict(directory: Path, verdict: JobFinished | JobLost) -> JobFinished | JobLost:
    """Write down how an attempt has ended, unless that was done before; return the verdict that holds.

    A batch system may take its words back: a killed controller says of jobs that have ended that they run. Without room
    on the disk, the next life of the worker judges anew.
    """
    if isinstance(verdict, JobLost):
        fields: list[object] = ["lost", *verdict]
    else:
        fields = ["ended", verdict.exit_code, verdict.stop_reason, verdict.error, verdict.out_of_memory]
    temp_name = f"verdict.{os.urandom(8).hex()}"
    with contextlib.suppress(OSError), open_directory(directory) as dir_fd:
        write_atomically(dir_fd, temp_name, json.dumps(fields).encode())
        try:
            os.link(temp_name, "verdict", src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
        finally:
            os.unlink(temp_name, dir_fd=dir_fd)
        if isinstance(verdict, JobLost):  # it is the first, and no report adds to it
            return verdict
    return _read_verdict(directory, disk.read_exit_status(directory)) or verdict


def _read_verdict(directory: Path, report: JobFinished | None) -> JobFinished | JobLost | None:
    """Return the verdict, with what the runner's `report` adds to it; None if it is missing or damaged."""
    try:
        with open_directory(directory) as dir_fd:
            fields = json.loads(read_regular_file("verdict", _VERDICT_BYTES, dir_fd=dir_fd))
    except (OSError, ValueError, RecursionError):
        return None
    match fields:
        case ["lost", str(reason), bool(caused_by_target)]:
            return JobLost(reason, caused_by_target)
        case ["ended", int(code), "timeout" | "refused" | None as stopped, str() | None as error, bool(oom)] if (
            report is not None or code < 0 or stopped == "refused"  # only a report can tell of a success
        ) and abs(code) <= disk.MAX_EXIT_CODE:
            return replace(report or JobFinished(code, 0.0), stop_reason=stopped, error=error, out_of_memory=oom)
        case _:
            return None


def _read_owner(directory: Path) -> str:
    """Return what the file says that names the owner of an attempt; empty if there is none, or nobody."""
    has_started = disk.has_runner(directory)  # read first: a job writes `owner` before it starts its runner
    try:
        with open_directory(directory) as dir_fd:
            text = read_regular_file("owner", 1000, dir_fd=dir_fd).decode(errors="replace")
    except FileNotFoundError:
        text = ""
    except OSError:
        return "damaged"
    return text or ("damaged" if has_started else "")


def _parse_owner(text: str) -> OwningJob | None:
    match text.split(" "):
        case [batch, index, number, *node] if index.isdecimal():
            return OwningJob(BatchMember(batch, int(index)), number, " ".join(node))
        case _:
            return None


_EVENTS = ("begun", "ended")


def prepare_end_event_path(directory: Path) -> Path:
    """Return the file that tells the end of the attempt with this folder; make room for it. Raises OSError."""
    events_dir = directory.parent.with_name("news")
    events_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    return events_dir / f"{directory.name}.ended"


class NodeEventWatcher:
    """The news of the attempts below a folder, which it is given. Every method waits for a disk."""

    def __init__(self, attempts: Path) -> None:
        self._attempts, self._directory = attempts, attempts.with_name("news")
        self._seen: frozenset[str] = frozenset()

    def poll(self) -> Collection[str]:
        """Return the attempts of which something is new; raises OSError if the attempts cannot be reached."""
        with open_directory(self._attempts):
            pass
        current: frozenset[str] = frozenset()
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            current = frozenset(os.listdir(self._directory))  # noqa: PTH208 - without a path for each of them
        new, self._seen = current - self._seen, current
        return {name.rpartition(".")[0] for name in new}

    def remove(self, name: str) -> None:
        for event in _EVENTS:
            with contextlib.suppress(OSError):
                (self._directory / f"{name}.{event}").unlink()

    def clear_stale(self) -> None:
        """Remove what was told of attempts that are gone by now."""
        with contextlib.suppress(OSError):
            for name in {file.stem for file in self._directory.iterdir()}:
                if not (self._attempts / name).exists():
                    self.remove(name)

"""Reads and removes attempt directories, through which a worker communicates with a job's runner.

A job writes its result and its progress to the subdirectory `out`, which is all that it sees of the directory in a
sandbox or a container. Any other job could reach the rest, because it runs as the same user. All files are therefore
opened through `warrener.fs.safe_io`, and damaged files are treated as missing.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import shutil
import signal
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import structlog

from warrener.core.system.host import BOOT_ID
from warrener.core.system.processes import has_working_dir
from warrener.fs.safe_io import (
    get_filesystem_time_s,
    open_directory,
    read_regular_file,
    write_atomically,
)
from warrener.fs.tree_removal import remove_tree
from warrener.model.ids import AttemptRef, RunId
from warrener.targets.attempt_creation import (
    compute_process_marker,
    get_output_path,
    may_have_started,
    write_attempt_file,
)
from warrener.targets.base import JobFinished, JobHandle, JobLost, JobResourceUsage, JobStepResult
from warrener.targets.processes import (
    NO_PROCESS,
    ProcessIdentity,
    is_alive,
    kill_leftovers,
    send_signal,
)

_ATTEMPT_DIR_PATTERN = re.compile(r"([0-9a-z]{16})-(\d{1,9})-(\d{1,9})")
_SMALL_BYTES = 64 * 1024
_MAX_SPEC_BYTES = 16 * 1024 * 1024
_MIN_FREE_BYTES = 64 * 1024
"""With less free space than this, a disk counts as full."""
_MAX_PID = 2**22
MAX_EXIT_CODE = 255
_MAX_DURATION_S = 1e9
_MAX_USAGE_BYTES = 2**62
_RUNNER_HEARTBEAT_TIMEOUT_S = 900.0
"""A runner on another host is considered dead after this long without a heartbeat."""
_STALE_TEMP_DIR_AGE_S = 3600.0
"""A temporary directory older than this was left by a worker that died while creating or removing an attempt."""

log = structlog.get_logger(__name__)


# ── Existing attempts ──


def iter_attempts(attempts: Path) -> Iterator[JobHandle]:
    """Yield the attempts that were started and not yet cleaned up, and remove stale temporary directories."""
    if not attempts.is_dir():
        return
    for directory in sorted(attempts.iterdir()):
        ref = parse_name(directory.name)
        if ref is None:
            _remove_unfinished(directory)
        elif directory.is_dir():  # Otherwise the attempt has just been cleaned up.
            yield JobHandle(ref, _read_metadata(directory), _read_lease(directory))


def parse_name(name: str) -> AttemptRef | None:
    """Return the attempt whose directory has a name, if there is one."""
    match = _ATTEMPT_DIR_PATTERN.fullmatch(name)
    return None if match is None else AttemptRef(RunId(match[1]), int(match[2]), int(match[3]))


def build_handle(name: str, spec: bytes) -> JobHandle:
    """Return the handle of a job that has no directory, and whose lease counts as expired."""
    ref = parse_name(name)
    assert ref is not None
    return JobHandle(ref, _parse_metadata(spec), 0.0)


def _read_metadata(directory: Path) -> str:
    """Return the metadata that the worker stored with a job in its `spec` file, even if the text is damaged."""
    return _parse_metadata(_read_file(directory, "spec", _MAX_SPEC_BYTES) or b"")


def _parse_metadata(spec: bytes) -> str:
    return spec.rpartition(b"\0metadata=")[2].rstrip(b"\0").decode(errors="replace")


def _read_lease(directory: Path) -> float:
    """Return when an attempt's lease expires on the boot-time clock, or 0 (expired) if its lease file is damaged."""
    try:
        until_s, boot_id = (_read_file(directory, "lease") or b"").decode().split()
        return float(until_s) if boot_id == BOOT_ID else 0.0  # A reboot resets the boot-time clock.
    except ValueError:
        log.warning("cannot read an attempt's lease file, the next extension will rewrite it", directory=str(directory))
        return 0.0


def get_runner_or_block_start(directory: Path) -> ProcessIdentity:
    """Return the process that supervises an attempt (see `pin_runner`), or `NO_PROCESS` if none does.

    If the attempt never had a runner, a placeholder is recorded, which prevents any runner from starting later.
    """
    record = pin_runner(directory)
    if record is not None or read_exit_status(directory) is not None:
        return record or NO_PROCESS
    with contextlib.suppress(FileExistsError, FileNotFoundError), open_directory(directory) as dir_fd:
        placeholder = f"placeholder.{os.getpid()}"
        write_atomically(dir_fd, placeholder, f"{NO_PROCESS.pid} - -\n".encode())
        try:
            os.link(placeholder, "runner", src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
        finally:
            os.unlink(placeholder, dir_fd=dir_fd)
    return pin_runner(directory) or NO_PROCESS


def pin_runner(directory: Path) -> ProcessIdentity | None:
    """Make an attempt's runner exit after this attempt, and return it, or `None` if no runner has the attempt.

    The caller can then signal the process and wait for its exit without affecting another job. A runner first leaves
    the attempt directory, and then checks whether it has received SIGHUP. If it is still in the directory after the
    signal was sent, it is therefore certain to see it. The signal never affects a running job.
    """
    record = _read_runner_record(directory)
    if record is None:
        return None
    send_signal(record, signal.SIGHUP)
    return record if has_working_dir(record.pid, directory) or not is_alive(record) else None


def parse_runner_record(text: bytes) -> ProcessIdentity | None:
    """Parse the content of a `runner` file. Returns `None` if it is damaged."""
    try:
        pid, start_time, boot_id = text.decode().split()
        return ProcessIdentity(int(pid), start_time, boot_id) if 0 <= int(pid) <= _MAX_PID else None
    except ValueError:
        return None


def _read_runner_record(directory: Path) -> ProcessIdentity | None:
    """Return the process that an attempt's `runner` file names, or `None` if the file is missing or invalid.

    A file that names a live process with another working directory counts as invalid. Either the file is forged, or
    the runner has finished the attempt.
    """
    record = parse_runner_record(_read_file(directory, "runner") or b"")
    return None if record is None or (is_alive(record) and not has_working_dir(record.pid, directory)) else record


def is_running(directory: Path) -> bool:
    """Return whether the attempt has a live runner. A runner on another host is recognized by its heartbeat."""
    record = _read_runner_record(directory)
    return record is not None and (is_alive(record) or (record.boot_id != BOOT_ID and _has_recent_heartbeat(directory)))


def _has_recent_heartbeat(directory: Path) -> bool:
    with contextlib.suppress(OSError), open_directory(directory.parent) as parent_fd:
        age_s = get_filesystem_time_s(parent_fd) - (directory / "runner").lstat().st_mtime
        return age_s < _RUNNER_HEARTBEAT_TIMEOUT_S and read_exit_status(directory) is None
    return False


# ── After the job has finished ──


def read_exit_status(directory: Path) -> JobFinished | None:
    """Return how an attempt ended, or `None` if the runner has not written a valid `exit.json`."""
    return parse_exit_report(_read_file(directory, "exit.json") or b"")


def parse_exit_report(text: bytes) -> JobFinished | None:
    """Parse the content of `exit.json`. Returns `None` if it is damaged."""
    try:
        end = json.loads(text)
        code, seconds, stopped, error = (end[name] for name in ("exit_code", "duration_s", "stop_reason", "error"))
    except (ValueError, KeyError, TypeError, RecursionError):
        return None
    if end.get("unsynced_in", BOOT_ID) != BOOT_ID:  # What the job has written may be lost.
        return None
    texts_valid = all(text is None or isinstance(text, str) for text in (stopped, error))
    numbers_valid = type(code) is int and abs(code) <= MAX_EXIT_CODE and type(seconds) in (int, float)
    if not texts_valid or not numbers_valid or not 0 <= seconds < _MAX_DURATION_S:
        return None
    return JobFinished(
        code,
        float(seconds),
        stopped,
        error,
        parts=_parse_parts(end.get("parts")),
        out_of_memory=end.get("out_of_memory") is True,
        usage=_parse_usage(end),
        is_silent=end.get("is_silent") is True,
    )


def _parse_parts(parts: object) -> tuple[JobStepResult, ...]:
    """Parse the results of a job's steps. The tuple is empty if the job has only one step or the data is invalid."""
    found = []
    for entry in parts if isinstance(parts, list) else ():
        match entry:
            case ["before" | "main" | "after" as part, int(code), str() | None as reason] if abs(code) <= MAX_EXIT_CODE:
                found.append(JobStepResult(part, code, reason))
            case _:
                return ()
    return tuple(found)


def _parse_usage(end: dict[str, Any]) -> JobResourceUsage | None:
    """Parse a job's resource usage. Returns `None` if it is missing or invalid."""
    cpu_s = end.get("cpu_s")
    memory, read, written = sizes = [end.get(name) for name in ("memory_bytes", "read_bytes", "written_bytes")]
    if not isinstance(cpu_s, int | float) or not 0 <= cpu_s < _MAX_DURATION_S:
        return None
    valid = all(type(size) is int and 0 <= size < _MAX_USAGE_BYTES for size in sizes)
    return JobResourceUsage(memory, cpu_s, read, written) if valid else None


def resolve_final_state(directory: Path, process: ProcessIdentity) -> JobFinished | JobLost:
    """Return the final state of an attempt whose runner has exited, first killing any processes that it left behind."""
    ended = read_exit_status(directory)
    if ended is not None:
        return ended
    _kill_leftovers(directory, process)
    if process.pid == 0 and may_have_started(directory):
        return JobLost("the record of the job's runner is missing or damaged, so the job's processes were killed")
    if process.pid == 0:
        return JobLost("the job was never started, and can no longer start")
    log_tail = read_runner_log_tail(directory)
    reason = f"the disk of {directory} is full" if _is_disk_full(directory) else "killed, or the host restarted"
    message = f"the runner died before the command ended ({reason}); the command is no longer running"
    return JobLost(f"{message}: {log_tail}" if log_tail else message)


def get_heartbeat_mtime(directory: Path) -> int:
    """Return the time in nanoseconds of the runner's last heartbeat, by its host's clock, or 0 before it starts."""
    try:
        return (directory / "runner").stat(follow_symlinks=False).st_mtime_ns
    except OSError:
        return 0


def _kill_leftovers(directory: Path, process: ProcessIdentity) -> None:
    """Kill the job's processes that a dead runner has left behind."""
    output = get_output_path(directory)
    kill_leftovers(process, {b"WARRENER_OUTPUT=" + os.fsencode(output)}, compute_process_marker(output))


def _is_disk_full(directory: Path) -> bool:
    """Return whether the disk is too full for a runner to record the job's exit status."""
    try:
        disk = os.statvfs(directory)
    except OSError:
        return False  # The directory no longer exists.
    return disk.f_bavail * disk.f_frsize < _MIN_FREE_BYTES or (disk.f_files > 0 and disk.f_favail == 0)


def request_stop(directory: Path, reason: str, process: ProcessIdentity | None) -> None:
    """Record the reason for stopping a job, and signal its runner. On a full disk the job stops without a reason."""
    write_stop_reason(directory, reason)
    record = process or pin_runner(directory)
    if record is None:
        return  # A runner checks for the `stop` file before it starts the command.
    send_signal(record, signal.SIGTERM)
    send_signal(record, signal.SIGCONT)  # The job may have suspended its runner with SIGSTOP.


def write_stop_reason(directory: Path, reason: str) -> None:
    """Write the `stop` file, which contains the reason for stopping the job."""
    try:
        write_attempt_file(directory, "stop", reason.encode())
    except OSError as error:
        log.warning("cannot record the reason for stopping a job", directory=str(directory), error=str(error))


def remove_attempt_dir(directory: Path) -> None:
    """Remove an attempt's files. The directory is renamed first, so that a partly removed attempt is never listed."""
    remove_tree(str(directory))


def set_aside_attempt_dir(directory: Path) -> Sequence[Path]:
    """Make an attempt disappear by renaming its directory, and return what the caller must delete later.

    If the caller never does, `iter_attempts` deletes it. Raises `OSError` on failure.
    """
    with contextlib.suppress(FileNotFoundError):
        return [directory.rename(directory.with_name(f".old-{secrets.token_hex(8)}"))]
    return []


def _remove_unfinished(directory: Path) -> None:
    """Remove a stale temporary directory.

    It is renamed first, so that a worker that was only suspended cannot publish a partly removed directory.
    """
    # RecursionError: a job can nest directories arbitrarily deep.
    with (
        contextlib.suppress(OSError, RecursionError),
        open_directory(directory.parent) as parent_fd,
    ):
        if (
            directory.name.startswith((".new-", ".old-"))
            and get_filesystem_time_s(parent_fd) - directory.stat().st_mtime > _STALE_TEMP_DIR_AGE_S
        ):
            shutil.rmtree(
                directory.rename(directory.with_name(directory.name.replace(".new-", ".old-"))), ignore_errors=True
            )


# ── File helpers ──


def _read_file(directory: Path, name: str, max_bytes: int = _SMALL_BYTES) -> bytes | None:
    """Return the content of a file in the directory, or `None` if it is missing, too large or not a regular file."""
    try:
        with open_directory(directory) as dir_fd:
            return read_regular_file(name, max_bytes, dir_fd=dir_fd)
    except OSError:
        return None


def read_runner_log_tail(directory: Path) -> str:
    """Return the end of the runner's own log."""
    return (_read_file(directory, "runner.log") or b"")[-500:].decode(errors="replace").strip()

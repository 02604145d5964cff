"""Creates, reads and removes attempt directories, through which a worker communicates with a job's runner.

A job writes its result and its progress to the subdirectory `out`, which is all that it sees of the directory in a
sandbox or a container. Any other job could reach the rest, because it runs as the same user. All files are therefore
opened through `warrener.fs.safe_io`, and damaged files are treated as missing.

This module also writes a job's inline files to its working directory before the job starts.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import json
import os
import re
import secrets
import shutil
import signal
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import Any

import structlog

from warrener.core import system
from warrener.core.errors import FailureCause, FencedError, TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.core.system import sync_filesystem
from warrener.fs.permissions import FilePermissions, apply_permissions, create_private_directories, use_permissions
from warrener.fs.safe_io import (
    Descriptor,
    get_filesystem_time_s,
    open_atomic_writer,
    open_directory,
    open_parent,
    open_regular_file,
    read_regular_file,
    write_atomically,
    write_new_file,
)
from warrener.fs.tree_removal import empty_trash, move_to_trash, remove_tree
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import Job, JobFinished, JobHandle, JobLost, JobResourceUsage, JobStepResult
from warrener.targets.processes import (
    NO_PROCESS,
    ProcessIdentity,
    is_alive,
    kill_leftovers,
    send_signal,
)

CHECKPOINT_ENV_VAR = "WARRENER_CHECKPOINT"
_OUTPUT_DIR = "out"
OUTPUT_FILE = "output.json"
PROGRESS_FILE = "progress"
_UNSTARTED_FILE = "unstarted"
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
_MAX_INDIVIDUAL_SYNCS = 10
_STALE_TEMP_DIR_AGE_S = 3600.0
"""A temporary directory older than this was left by a worker that died while creating or removing an attempt."""

log = structlog.get_logger(__name__)


# ── Before the job starts ──


def prepare_checkpoint(job: Job) -> Job:
    """Create a job's checkpoint directory, and set `WARRENER_RESUME` for the job if it holds a saved state.

    The directory is named after the first attempt of the job's current work. Directories with lower numbers belong to
    earlier work of the same task, and are removed.

    Raises:
        OSError: If the directory cannot be created or read.
    """
    if job.checkpoint is None or CHECKPOINT_ENV_VAR not in job.env:
        return job
    state = Path(job.env[CHECKPOINT_ENV_VAR])
    create_private_directories(state)
    for other in state.parent.iterdir() if state.name.isdecimal() else ():
        if other.name.isdecimal() and int(other.name) < int(state.name):
            move_to_trash(state.parent, other.name)
    empty_trash(state.parent, lambda: None)
    return replace(job, env={**job.env, "WARRENER_RESUME": "1"}) if any(state.iterdir()) else job


def write_job_files(directory: Path, files: Mapping[str, str]) -> None:
    """Create the job's working directory and write its inline files, without following symbolic links.

    Each file is written atomically, because other tasks of the run may write and use the same file concurrently.

    Raises:
        TaskFailedError: If a path is invalid or a file cannot be written.
    """
    try:
        if not os.access(directory, os.F_OK):
            directory.mkdir(parents=True, exist_ok=True)
        with open_directory(directory):  # Reject a symbolic link, even if there are no files.
            for name, text in files.items():
                _write_inline_file(directory, name, text)
    except OSError as error:
        raise TaskFailedError(
            FailureCause.ERROR, f"the run directory {directory} cannot be prepared: {error}"
        ) from error


def create_directories(directory: Path, names: Iterable[str]) -> None:
    """Create directories below a job's working directory, without following symbolic links.

    If an input file or a link already has one of the names, it is left alone, because the job may intend to replace it.

    Args:
        directory: The working directory of the job.
        names: The relative paths of the directories.

    Raises:
        TaskFailedError: If a directory cannot be created.
    """
    for name in names:
        try:
            with open_parent(directory, f"{name}/*", create=True):
                pass
        except OSError as error:
            if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                raise TaskFailedError(
                    FailureCause.ERROR, f"the output directory {name} cannot be created: {error}"
                ) from error


def _write_inline_file(directory: Path, name: str, text: str) -> None:
    mode = 0o777 if text.startswith("#!") else 0o666  # Make scripts executable, so that they can be run by name.
    try:
        with (
            open_parent(directory, name, create=True) as dir_fd,
            open_atomic_writer(dir_fd, PurePosixPath(name).name, mode=mode) as file,
        ):
            apply_permissions(file.fileno(), mode, dir_fd)
            file.write(text.encode("utf-8", "surrogateescape"))
    except OSError as error:
        message = f"files: {name[:80]!r} cannot be written in the run directory: {error.strerror or error}"
        raise TaskFailedError(FailureCause.REJECTED, message) from error


def create_attempt_dir(
    directory: Path,
    job: Job,
    metadata: str,
    cgroup_dirs: Sequence[Path] = (),
    *,
    stop_poll_interval_s: float | None = None,
    event_file: Path | None = None,
    lease_dir: FailoverLeaseDirectory | None = None,
    sync: bool = True,
    has_pipe: bool = False,
) -> bool:
    """Write the job's inline files, then create the attempt directory atomically.

    If the directory already exists and no runner has claimed it, only its spec is rewritten.

    Args:
        directory: The attempt directory.
        job: The job to run.
        metadata: The metadata to store with the job.
        cgroup_dirs: The cgroups that enforce the job's resource limits. Without them, the runner limits its memory.
        stop_poll_interval_s: How often the runner checks for a stop request. `None` means that it is sent a signal
            instead.
        event_file: A file that the runner creates when the job has finished.
        lease_dir: The failover lease, if the worker has standbys.
        sync: Whether to flush the files to disk. `sync_attempt_dirs` can do that later.
        has_pipe: Whether the runner gets the job's variables from `open_secrets_pipe`, so that no file has them.

    Returns:
        Whether the directory was created by this call.

    Raises:
        FencedError: If another worker has become the active one.
    """
    output_dir = get_output_dir(directory)
    prepared = prepare_checkpoint(job)
    if has_pipe:
        encode_records([*job.env, *job.env.values()])  # This rejects what the pipe could not carry.
        prepared = replace(prepared, env=dict(prepared.env.items() - job.env.items()))
    spec_bytes = encode_spec(prepared, f"{output_dir}/{OUTPUT_FILE}", cgroup_dirs) + encode_records(
        [*_build_polling_records(stop_poll_interval_s, event_file, lease_dir), f"metadata={metadata}"]
    )
    if os.access(directory, os.F_OK):
        if not has_runner(directory):  # The existing spec may be damaged.
            if lease_dir is not None:
                lease_dir.raise_if_fenced()
            _create_private_dir(output_dir)
            _write_file(directory, "spec", spec_bytes, sync=True)
        return False  # Do not rewrite the inline files, because the job may have modified them.
    job_dir = Path(job.directory)
    with use_permissions(None if job.umask is None else FilePermissions(job.umask)):
        write_job_files(job_dir, job.files)
        create_directories(job_dir, job.subdirectories)
    new = f"{os.path.dirname(directory)}/.new-{secrets.token_hex(8)}"
    _create_private_dir(new)
    try:
        with open_directory(new) as dir_fd:
            os.mkdir(_OUTPUT_DIR, 0o700, dir_fd=dir_fd)
            # Not synced, because a reboot invalidates the lease anyway.
            write_new_file("lease", _encode_lease(job.lease_until_s), dir_fd=dir_fd)
            write_new_file(_UNSTARTED_FILE, b"", dir_fd=dir_fd)
            # Everything is in one file, because each sync is slow.
            write_new_file("spec", spec_bytes, dir_fd=dir_fd, sync=sync)
            if sync:
                os.fsync(dir_fd)
        if lease_dir is not None:
            lease_dir.raise_if_fenced()
        os.rename(new, directory)  # This fails if the directory exists by now, because it is never empty.
        if sync:
            with open_directory(directory.parent) as parent_fd:
                os.fsync(parent_fd)
    except (FencedError, OSError) as error:
        shutil.rmtree(new, ignore_errors=True)
        if isinstance(error, FencedError) or not directory.exists():
            raise
        return False
    return True


def _build_polling_records(
    stop_poll_interval_s: float | None, event_file: Path | None, lease_dir: FailoverLeaseDirectory | None
) -> list[str]:
    """Return the entries of the `spec` file that tell a job's runner how to communicate through files.

    They are needed if the worker cannot signal the runner. They specify which files to poll, how often, and where to
    announce that the job has finished.
    """
    records = [] if stop_poll_interval_s is None else [f"stop_poll_interval_s={stop_poll_interval_s}"]
    if lease_dir is not None and lease_dir.orphan_after_s is not None:
        records += [f"worker_heartbeat_file={lease_dir.heartbeat_file}", f"orphan_after_s={lease_dir.orphan_after_s}"]
    return records + ([] if event_file is None else [f"end_event_file={event_file}"])


def sync_attempt_dirs(directories: Sequence[Path]) -> None:
    """Flush the specs of several attempts to disk.

    A few attempts are synced individually. For many, the whole file system is synced, which takes one wait instead of
    thousands.

    Raises:
        OSError: If syncing fails.
    """
    with open_directory(directories[0].parent) as parent_fd:
        if len(directories) > _MAX_INDIVIDUAL_SYNCS:
            sync_filesystem(parent_fd)
            return
        for directory in directories:
            with open_directory(directory) as dir_fd:
                with open_regular_file("spec", dir_fd=dir_fd) as file:
                    os.fsync(file.fileno())
                os.fsync(dir_fd)
        os.fsync(parent_fd)


def get_output_path(directory: Path) -> Path:
    """Return the path of the file to which an attempt's job may write its result."""
    return Path(get_output_dir(directory), OUTPUT_FILE)


def get_output_dir(directory: Path) -> str:
    """Return the directory with the result and progress files of an attempt's job."""
    return f"{directory}/{_OUTPUT_DIR}"


def encode_spec(job: Job, output: Path | str, groups: Sequence[Path]) -> bytes:
    """Return the runner's spec for a job, its result file and its cgroups. Raises `OSError` if it contains NUL."""
    env = {**job.env, "WARRENER_OUTPUT": str(output), "WARRENER_PROGRESS": f"{os.path.dirname(output)}/{PROGRESS_FILE}"}
    records = [
        *(f"argv={argument}" for argument in job.argv),
        *[f"env={name}={value}" for name, value in env.items()],
        f"cwd={job.directory if job.directory.is_absolute() else Path(job.directory).absolute()}",
        f"max_log_bytes={job.max_log_bytes}",
        f"max_suspension_s={job.max_suspension_s}",
        f"grace_s={job.grace_s}",
        f"process_marker={_compute_process_marker(output)}",
    ]
    if job.umask is not None:
        records.append(f"process_setting=umask={job.umask}")
    records += [f"process_setting={setting}" for setting in job.process_settings]
    if job.input_list:
        records.append(f"input_list={job.input_list}")
    if job.timeout_s is not None:
        records.append(f"timeout_s={job.timeout_s}")
    if job.before is not None:
        records += [f"before={argument}" for argument in job.before.argv]
        records += [] if job.before.skip_exit is None else [f"skip_exit={job.before.skip_exit}"]
    if job.checkpoint is not None:
        records.append(f"checkpoint={' '.join(str(setting) for setting in job.checkpoint if setting is not None)}")
    if job.after is not None:
        records += [*(f"after={argument}" for argument in job.after.argv), f"after_timeout_s={job.after.timeout_s}"]
        records += ["after_always="] if job.after.always else []
    if job.container is not None:
        container = job.container._asdict() | job.container.resources._asdict() | {"secret_names": [*job.secrets]}
        records.append(f"container={json.dumps(container)}")
    records += [f"sandbox={argument}" for argument in job.sandbox]
    records += [f"cgroup={group}" for group in groups]
    records += [f"own_dir={directory}" for directory in job.own_dirs]
    if job.max_processes is not None:
        records.append(f"max_processes={job.max_processes}")
    if job.resources.memory_bytes is not None:
        records.append(f"max_memory_bytes={job.resources.memory_bytes}")
    if job.resources.disk_bytes is not None:
        records.append(f"max_file_bytes={job.resources.disk_bytes}")
    return encode_records(records)


def _compute_process_marker(output: Path | str) -> int:
    """Derive from an attempt's output path the number that marks its processes, so that they can be found."""
    return int.from_bytes(hashlib.sha256(os.fsencode(output)).digest()[:7], "big")


def encode_records(records: Sequence[str]) -> bytes:
    """Encode strings as the NUL-terminated records that the runner reads. Raises `OSError` if one contains NUL."""
    if "\0" in "".join(records):
        raise OSError("the command or environment contains a NUL character, which cannot be passed to a process")
    return os.fsencode("\0".join([*records, ""]))


def open_secrets_pipe(job: Job) -> Descriptor:
    """Return a descriptor from which `runner.read_secrets` reads the job's secrets.

    It also has the job's other variables, each after a `=`, because its caller may have put a password there.
    """
    records = [f"={name}={value}" for name, value in job.env.items()]
    records += [f"{name}={value}" for name, value in job.secrets.items()]
    return Descriptor(system.open_input_pipe(encode_records([*records, ""]) if records else b""))


# ── Existing attempts ──


def iter_attempts(attempts: Path) -> Iterator[JobHandle]:
    """Yield the attempts that were started and not yet cleaned up, and remove stale temporary directories."""
    if not attempts.is_dir():
        return
    for directory in sorted(attempts.iterdir()):
        match = _ATTEMPT_DIR_PATTERN.fullmatch(directory.name)
        if match is None:
            _remove_unfinished(directory)
        elif directory.is_dir():  # Otherwise the attempt has just been cleaned up.
            ref = AttemptRef(RunId(match[1]), int(match[2]), int(match[3]))
            yield JobHandle(ref, _read_metadata(directory), _read_lease(directory))


def _read_metadata(directory: Path) -> str:
    """Return the metadata that the worker stored with a job in its `spec` file, even if the text is damaged."""
    spec = _read_file(directory, "spec", _MAX_SPEC_BYTES) or b""
    return spec.rpartition(b"\0metadata=")[2].rstrip(b"\0").decode(errors="replace")


def _read_lease(directory: Path) -> float:
    """Return when an attempt's lease expires on the boot-time clock, or 0 (expired) if its lease file is damaged."""
    try:
        until_s, boot_id = (_read_file(directory, "lease") or b"").decode().split()
        return float(until_s) if boot_id == system.BOOT_ID else 0.0  # A reboot resets the boot-time clock.
    except ValueError:
        log.warning("cannot read an attempt's lease file, the next extension will rewrite it", directory=str(directory))
        return 0.0


def write_lease(directory: Path, until_s: float) -> None:
    """Write a new expiry time to an attempt's lease file. The runner rereads the file when the old time is reached."""
    _write_file(directory, "lease", _encode_lease(until_s))


def _encode_lease(until_s: float) -> bytes:
    return f"{until_s:.3f} {system.BOOT_ID}\n".encode()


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
    return record if system.has_working_dir(record.pid, directory) or not is_alive(record) else None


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
    return (
        None if record is None or (is_alive(record) and not system.has_working_dir(record.pid, directory)) else record
    )


def is_running(directory: Path) -> bool:
    """Return whether the attempt has a live runner. A runner on another host is recognized by its heartbeat."""
    record = _read_runner_record(directory)
    return record is not None and (
        is_alive(record) or (record.boot_id != system.BOOT_ID and _has_recent_heartbeat(directory))
    )


def _has_recent_heartbeat(directory: Path) -> bool:
    with contextlib.suppress(OSError), open_directory(directory.parent) as parent_fd:
        age_s = get_filesystem_time_s(parent_fd) - (directory / "runner").lstat().st_mtime
        return age_s < _RUNNER_HEARTBEAT_TIMEOUT_S and read_exit_status(directory) is None
    return False


def has_runner(directory: Path) -> bool:
    """Return whether a runner process has started, or may have started, for an attempt.

    A job can delete the `runner` file, so only the `unstarted` file or a missing directory proves that none has.
    """
    return os.path.lexists(f"{directory}/runner") or _may_have_started(directory)


def _may_have_started(directory: Path) -> bool:
    # The directory is checked before and after, because it can appear or vanish as a whole at any moment.
    return (
        os.path.lexists(directory) and not os.path.lexists(directory / _UNSTARTED_FILE) and os.path.lexists(directory)
    )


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
    if process.pid == 0 and _may_have_started(directory):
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
    kill_leftovers(process, {b"WARRENER_OUTPUT=" + os.fsencode(output)}, _compute_process_marker(output))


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
        _write_file(directory, "stop", reason.encode())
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


def _create_private_dir(directory: str) -> None:
    try:
        os.mkdir(directory, 0o700)
    except OSError:
        for path in (os.path.dirname(directory), directory):
            os.makedirs(path, 0o700, exist_ok=True)


def _write_file(directory: Path, name: str, data: bytes, *, sync: bool = False) -> None:
    with open_directory(directory) as dir_fd:
        write_atomically(dir_fd, name, data, sync=sync)


def read_runner_log_tail(directory: Path) -> str:
    """Return the end of the runner's own log."""
    return (_read_file(directory, "runner.log") or b"")[-500:].decode(errors="replace").strip()

"""Creates the directory of an attempt, with the files that `warrener.runner` reads, and the job's inline files.

Local runners import this module, which therefore uses only the standard library, and not asyncio.
"""

from __future__ import annotations

import errno
import hashlib
import json
import math
import os
import secrets
import shutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from warrener.core.errors import FailureCause, FencedError, TaskFailedError
from warrener.core.shared_lookups import share
from warrener.core.shell_and_paths import find_program, remove_shell_fallback
from warrener.core.system.files import sync_filesystem
from warrener.core.system.host import BOOT_ID
from warrener.fs.permissions import FilePermissions, apply_permissions, create_private_directories, use_permissions
from warrener.fs.safe_io import (
    open_atomic_writer,
    open_directory,
    open_parent,
    open_regular_file,
    write_atomically,
    write_new_file,
)
from warrener.fs.tree_removal import empty_trash, move_to_trash
from warrener.runner.list_request import ListedJob
from warrener.targets.base import Job
from warrener.targets.cgroups import CgroupManager

if TYPE_CHECKING:
    from warrener.targets.active_worker_lease import FailoverLeaseDirectory

CHECKPOINT_ENV_VAR = "WARRENER_CHECKPOINT"
OUTPUT_FILE = "output.json"
PROGRESS_FILE = "progress"
_OUTPUT_DIR = "out"
_UNSTARTED_FILE = "unstarted"
_MAX_INDIVIDUAL_SYNCS = 10


def prepare_local_attempt(
    directory: Path, job: Job, metadata: str, cgroups: CgroupManager | None, lease_dir: FailoverLeaseDirectory | None
) -> bool:
    """Create a job's attempt directory and cgroups if needed. Return whether a runner already has the job."""
    if has_runner(directory):
        return True
    job = job.with_changes(argv=_select_argv(job))
    cgroup_dirs = cgroups.create(directory.name, job.resources) if cgroups else ()
    # A power failure ends a job's lease, so its task is retried whether or not the directory survives.
    sync = math.isinf(job.lease_until_s)
    if create_attempt_dir(directory, job, metadata, cgroup_dirs, lease_dir=lease_dir, sync=sync, has_pipe=True):
        return False
    taken = has_runner(directory)
    if not taken:
        write_lease(directory, job.lease_until_s)
    return taken


def describe_listed_job(directory: Path, job: Job, metadata: str, cgroups: CgroupManager | None) -> ListedJob:
    """Create a job's cgroups if needed, and return what the runner of its list gets. Raises `OSError` on failure."""
    cgroup_dirs = cgroups.create(directory.name, job.resources) if cgroups else ()
    # It starts right after it was staged, so no purge has to be looked for.
    bare = job.with_changes(argv=_select_argv(job), env={}, input_list="")
    spec = encode_spec(bare, f"{get_output_dir(directory)}/{OUTPUT_FILE}", cgroup_dirs)
    return ListedJob(
        os.fsencode(directory.name),
        spec + encode_records([f"metadata={metadata}"]),
        _encode_lease(job.lease_until_s),
        encode_variables(job.env),
        encode_variables(job.secrets),
    )


def _select_argv(job: Job) -> Sequence[str]:
    """Return a job's command, without the fallback to `sh` if this host has bash."""
    argv = job.argv if job.container is not None else remove_shell_fallback(job.argv)
    if argv is job.argv:
        return argv
    path = job.secrets.get("PATH", job.env.get("PATH", ""))
    return argv if share(("bash", path), partial(find_program, "bash", path)).startswith("/") else job.argv


def encode_variables(variables: Mapping[str, str]) -> list[bytes]:
    """Return a `NAME=value` record for each variable. Raises `OSError` if one contains NUL."""
    return encode_records([f"{name}={value}" for name, value in variables.items()]).split(b"\0")[:-1]


def stage_with_files(job: Job) -> Callable[[], None]:
    """Return a function that calls a job's `stage`, and then writes its inline files and creates its directories."""
    return partial(_stage, job.stage, str(job.directory), job.files, job.subdirectories, job.umask)


def _stage(
    stage: Callable[[], None] | None, directory: str, files: Mapping[str, str], names: Sequence[str], umask: int | None
) -> None:
    if stage is not None:
        stage()
    if files or names:
        _fill_job_dir(Path(directory), files, names, umask)


def _fill_job_dir(directory: Path, files: Mapping[str, str], names: Sequence[str], umask: int | None) -> None:
    with use_permissions(None if umask is None else FilePermissions(umask)):
        write_job_files(directory, files)
        create_directories(directory, names)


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
    return job.with_changes(env={**job.env, "WARRENER_RESUME": "1"}) if any(state.iterdir()) else job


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
        has_pipe: Whether the runner gets the job's variables through a pipe, so that no file has them.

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
            write_attempt_file(directory, "spec", spec_bytes, sync=True)
        return False  # Do not rewrite the inline files, because the job may have modified them.
    _fill_job_dir(Path(job.directory), job.files, job.subdirectories, job.umask)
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
        f"process_marker={compute_process_marker(output)}",
    ]
    if job.umask is not None:
        records.append(f"process_setting=umask={job.umask}")
    records += [f"process_setting={setting}" for setting in job.process_settings]
    records += [f"output={path}" for path in job.outputs]
    records += [f"log={path}" for path in job.logs]
    records += [f"result_dir={path}" for path in job.result_dirs]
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


def compute_process_marker(output: Path | str) -> int:
    """Derive from an attempt's output path the number that marks its processes, so that they can be found."""
    return int.from_bytes(hashlib.sha256(os.fsencode(output)).digest()[:7], "big")


def encode_records(records: Sequence[str]) -> bytes:
    """Encode strings as the NUL-terminated records that the runner reads. Raises `OSError` if one contains NUL."""
    if "\0" in "".join(records):
        raise OSError("the command or environment contains a NUL character, which cannot be passed to a process")
    return os.fsencode("\0".join([*records, ""]))


def write_lease(directory: Path, until_s: float) -> None:
    """Write a new expiry time to an attempt's lease file. The runner rereads the file when the old time is reached."""
    write_attempt_file(directory, "lease", _encode_lease(until_s))


def _encode_lease(until_s: float) -> bytes:
    return f"{until_s:.3f} {BOOT_ID}\n".encode()


def has_runner(directory: Path) -> bool:
    """Return whether a runner process has started, or may have started, for an attempt.

    A job can delete the `runner` file, so only the `unstarted` file or a missing directory proves that none has.
    """
    return os.path.lexists(f"{directory}/runner") or may_have_started(directory)


def may_have_started(directory: Path) -> bool:
    """Return whether an attempt exists, and lacks the proof that its command has not started."""
    # The directory is checked before and after, because it can appear or vanish as a whole at any moment.
    return (
        os.path.lexists(directory) and not os.path.lexists(directory / _UNSTARTED_FILE) and os.path.lexists(directory)
    )


def _create_private_dir(directory: str) -> None:
    try:
        os.mkdir(directory, 0o700)
    except OSError:
        for path in (os.path.dirname(directory), directory):
            os.makedirs(path, 0o700, exist_ok=True)


def write_attempt_file(directory: Path, name: str, data: bytes, *, sync: bool = False) -> None:
    """Replace one of an attempt's files atomically."""
    with open_directory(directory) as dir_fd:
        write_atomically(dir_fd, name, data, sync=sync)

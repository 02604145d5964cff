"""Stores the files of batches in a directory that the compute nodes can read.

    <batch>/batch.json    the members in order, and everything needed to resubmit the batch
    <batch>/submitted     the job ID from the batch system; missing while the submission is unconfirmed
    <batch>/<index>.log   the error output of the batch system and of the runner for one member
    <batch>/time-reduced  exists if the members have no time beyond their timeout
    <batch>/environment.json, <batch>/job.sh  the jobs' variables and script, if the batch system does not keep them
    job-ids               names and IDs of recent batches, because a restarted controller may requeue finished jobs
    bin/                  the scripts for the nodes, named after the digest of their content and never modified

A batch directory is created atomically, by a rename, before the batch is submitted.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import shlex
import shutil
import sys
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any

import structlog

import warrener
from warrener.fs.permissions import create_private_directories
from warrener.fs.safe_io import open_directory, open_for_append, open_regular_file, read_regular_file, write_atomically
from warrener.fs.tree_removal import empty_trash, move_to_trash
from warrener.targets.attempt_creation import sync_attempt_dirs
from warrener_plugins.hpc.batch.base import JobArray, JobArrayMember
from warrener_plugins.hpc.batch.status_files import read_owning_job

log = structlog.get_logger(__name__)

_LIBRARY_DIR = Path(warrener.__file__).parent
_PLUGINS_DIR = Path(__file__).parents[2]
NODE_MODULES = {
    str(path.relative_to(package.parent)): path
    for package, patterns in (
        (_LIBRARY_DIR, ("__init__.py", "core/__init__.py", "core/system/*.py", "runner/*.py")),
        (_PLUGINS_DIR, ("__init__.py", "hpc/__init__.py", "hpc/batch/__init__.py", "hpc/batch/*_script.py")),
    )
    for pattern in patterns
    for path in sorted(package.glob(pattern))
}
"""The files that compute nodes get, by their paths below the result of `install_scripts`."""
MAX_BATCH_SIZE = 500
MAX_REMEMBERED_IDS = 10_000
_JOB_IDS = "job-ids"
_NAME = re.compile(r"wr[0-9a-z]{12}")
_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"
_MAX_FILE_BYTES = 4 * 1024 * 1024
_MAX_NAME_CHARS = 100
_MAX_LOG_BYTES = 16 * 1024
_CORRUPTION_ERRORS = (OSError, ValueError, KeyError, TypeError, RecursionError)


@dataclass(frozen=True, slots=True)
class AttemptToSubmit:
    """An attempt that is waiting to be submitted, with the options that request its resources."""

    directory: Path
    resource_options: tuple[str, ...]
    has_secrets: bool
    name: str = ""
    """The names of the workflow and the task, as in `Job.name`."""
    run: str = ""
    reduced_time_s: float | None = None

    @property
    def job_name(self) -> str:
        """The name for the batch system, `WORKFLOW.TASK.RUN`. All items of a map have the same one."""
        name = re.sub(r"[^A-Za-z0-9_.-]+", "_", re.sub(r"\[[^][]*\]", "", self.name))[:_MAX_NAME_CHARS]
        return f"{name or 'warrener'}.{self.run}"


@dataclass(frozen=True, slots=True)
class StoredJobArray:
    """A job array as it is stored on disk.

    `members` holds the names of the attempt directories. `id` is `None` while the submission is unconfirmed.
    """

    batch: JobArray
    members: Sequence[str]
    id: str | None


class JobArrayFileStore:
    """Stores the descriptions and IDs of job arrays in a directory. Every method blocks, so call it in a thread."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def create(self, attempts: Sequence[AttemptToSubmit]) -> StoredJobArray:
        """Store and return a new job array for the attempts, after syncing their files. Raises `OSError` on failure."""
        sync_attempt_dirs([attempt.directory for attempt in attempts])
        other_names = len({attempt.job_name for attempt in attempts}) - 1
        name = "wr" + "".join(secrets.choice(_ALPHABET) for _ in range(12))
        scripts = install_scripts(self._directory)
        description = {
            "runner": str(scripts / "warrener/runner/__main__.py"),
            "member": str(scripts / "warrener_plugins/hpc/batch/compute_node_script.py"),
            "resource_options": attempts[0].resource_options,
            "reduced_time_s": attempts[0].reduced_time_s,
            "job_name": attempts[0].job_name + (f"+{other_names}" if other_names else ""),
            "members": [(str(attempt.directory), attempt.has_secrets) for attempt in attempts],
        }
        new = self._directory / f".new-{name}"
        new.mkdir(mode=0o700, parents=True)
        try:
            with open_directory(new) as dir_fd:
                write_atomically(dir_fd, "batch.json", json.dumps(description).encode(), sync=True)
            new.rename(self._directory / name)
        except OSError:
            shutil.rmtree(new, ignore_errors=True)
            raise
        return self._read(name)

    def iter_batches(self) -> Iterator[StoredJobArray]:
        """Yield the stored batches, skipping damaged ones."""
        if self._directory.is_dir():
            for name in sorted(path.name for path in self._directory.iterdir()):
                if _NAME.fullmatch(name):
                    with contextlib.suppress(*_CORRUPTION_ERRORS):
                        yield self._read(name)

    def find_removed(self, names: Collection[str]) -> Collection[str]:
        """Return the named batches whose directories no longer exist, or none if that cannot be determined."""
        try:
            return set(names).difference(os.listdir(self._directory))  # noqa: PTH208 - only the names are needed
        except OSError:
            return ()

    def find_started_id(self, name: str) -> str | None:
        """Return the batch system's ID of a job array, as recorded by any of its jobs that has started.

        Return `None` if none has started. The array may have been submitted nevertheless.
        """
        with contextlib.suppress(*_CORRUPTION_ERRORS), open_directory(self._directory / name) as dir_fd:
            for attempt, _ in _read_description(dir_fd)["members"][:MAX_BATCH_SIZE]:
                owner = read_owning_job(Path(attempt))
                if owner is not None and owner.member.batch == name and owner.batch_id:
                    return owner.batch_id
        return None

    def record_submitted(self, name: str, number: str) -> None:
        """Save the ID that the batch system gave a job array.

        If that fails, the next worker process searches the batch system for the array by its name.
        """
        try:
            with open_directory(self._directory / name) as dir_fd:
                write_atomically(dir_fd, "submitted", number.encode(), sync=True)
        except OSError as error:
            log.warning("cannot save the job ID of a batch", batch=name, error=str(error))
        self.add_recent_id(name, number)

    def add_recent_id(self, name: str, number: str) -> None:
        """Save an ID of a job array, so that later worker processes recognize its jobs after its directory is gone."""
        try:
            with open_directory(self._directory) as top, os.fdopen(open_for_append(_JOB_IDS, dir_fd=top), "wb") as file:
                file.write(f"{name} {number}\n".encode())
        except OSError as error:
            log.warning("cannot save the job ID of a batch", batch=name, error=str(error))

    def list_recent_ids(self) -> Sequence[tuple[str, str]]:
        """Return the names and ids of recently submitted batches, oldest first, and drop older ones from the file."""
        lines: list[bytes] = []
        with contextlib.suppress(OSError), open_directory(self._directory) as top:
            with open_regular_file(_JOB_IDS, dir_fd=top) as file:
                skipped = file.seek(max(0, file.seek(0, os.SEEK_END) - _MAX_FILE_BYTES))
                lines = file.read(_MAX_FILE_BYTES).splitlines(keepends=True)[-MAX_REMEMBERED_IDS:]
            if skipped:
                write_atomically(top, _JOB_IDS, b"".join(lines))
        pairs = (line.decode(errors="replace").strip().partition(" ") for line in lines if line.endswith(b"\n"))
        return [(name, number) for name, _, number in pairs]

    def remove(self, name: str) -> None:
        """Delete the directory of a job array, and any leftovers of earlier deletions.

        Leftovers occur because NFS keeps a file while a compute node has it open.
        """
        try:
            move_to_trash(self._directory, name)
            empty_trash(self._directory, lambda: None)
        except OSError:  # On a full disk, even a rename can fail.
            with contextlib.suppress(RecursionError):
                shutil.rmtree(self._directory / name, ignore_errors=True)

    def mark_time_reduced(self, name: str) -> None:
        """Tell a batch's members that they must finish within their timeout. If not, they are just killed."""
        with contextlib.suppress(OSError), open_directory(self._directory / name) as dir_fd:
            write_atomically(dir_fd, "time-reduced", b"")

    def read_log_tail(self, member: JobArrayMember) -> bytes:
        """Return the end of what the batch system and the runner have written to a member's standard error."""
        with (
            contextlib.suppress(OSError),
            open_directory(self._directory / member.batch) as dir_fd,
            open_regular_file(f"{member.index_in_batch}.log", dir_fd=dir_fd) as file,
        ):
            file.seek(max(0, file.seek(0, os.SEEK_END) - _MAX_LOG_BYTES))
            return file.read(_MAX_LOG_BYTES)
        return b""

    def _read(self, name: str) -> StoredJobArray:
        directory = self._directory / name
        with open_directory(directory) as dir_fd:
            description = _read_description(dir_fd)
            number = None
            with contextlib.suppress(FileNotFoundError):
                number = read_regular_file("submitted", 100, dir_fd=dir_fd).decode()
        command = shlex.join([sys.executable, "-I", "-S", description["member"], str(directory)])
        members = [Path(attempt).name for attempt, _ in description["members"]]
        batch = JobArray(
            name, directory, len(members), command, tuple(description["resource_options"]), description["job_name"],
            description["reduced_time_s"],
        )  # fmt: skip
        return StoredJobArray(batch, members, number)


def install_scripts(batches: Path) -> Path:
    """Copy the scripts for the nodes to the shared directory of the batches, and return where they are."""
    texts = {name: path.read_bytes() for name, path in NODE_MODULES.items()}
    directory = batches / "bin" / sha256(b"".join(texts.values())).hexdigest()[:16]
    for name, text in texts.items():
        if not (path := directory / name).exists():
            create_private_directories(path.parent)
            with open_directory(path.parent) as dir_fd:
                write_atomically(dir_fd, path.name, text, sync=True)
    return directory


def _read_description(directory: int) -> Any:
    return json.loads(read_regular_file("batch.json", _MAX_FILE_BYTES, dir_fd=directory))

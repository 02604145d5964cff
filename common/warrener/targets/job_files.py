"""The files that a job brings along, written below the run's folder before anything runs."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path

from warrener.errors import Cause, TaskFailed
from warrener.files.regular import entered, open_folder, replace_regular
from warrener.files.removal import empty_aside, set_aside
from warrener.files.trees import parent
from warrener.target import Job

CHECKPOINT = "WARRENER_CHECKPOINT"


def with_state(job: Job) -> Job:
    """Create the checkpoint directory of a job, and tell the job if it holds a saved state.

    The directory is named after the first attempt of the job's current work. Directories with lower numbers belong
    to earlier work of the same task, and are removed.

    Raises:
        OSError: The directory cannot be created or read.
    """
    if job.checkpoint is None or CHECKPOINT not in job.env:
        return job
    state = Path(job.env[CHECKPOINT])
    state.mkdir(parents=True, exist_ok=True)
    for other in state.parent.iterdir() if state.name.isdecimal() else ():
        if other.name.isdecimal() and int(other.name) < int(state.name):
            set_aside(state.parent, other.name)
    empty_aside(state.parent, lambda: None)
    return replace(job, env={**job.env, "WARRENER_RESUME": "1"}) if any(state.iterdir()) else job


def write_files(folder: Path, files: Mapping[str, str]) -> None:
    """Make the run's folder and write the job's files below it, through no symbolic link; raises TaskFailed.

    Each file appears whole: other tasks of the run may bring the same one, and use it, at the same time.
    """
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with entered(folder) as top:
            for name, text in files.items():
                _write_below(top, name, text)
    except OSError as error:
        raise TaskFailed(Cause.ERROR, f"the run's folder {folder} cannot be prepared: {error}") from error


def create_directories(folder: Path, names: Iterable[str]) -> None:
    """Create directories below a job's working directory, without following symbolic links.

    If an input file or a link already has one of the names, it is left alone: the job may intend to replace it.

    Args:
        folder: The working directory of the job.
        names: Relative paths of the directories.

    Raises:
        TaskFailed: A directory cannot be created.
    """
    for name in names:
        try:
            with parent(folder, f"{name}/*", create=True):
                pass
        except OSError as error:
            if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                raise TaskFailed(Cause.ERROR, f"the output directory {name} cannot be created: {error}") from error


def _write_below(top: int, name: str, text: str) -> None:
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if name.startswith("/") or ".." in parts or not parts:
        raise TaskFailed(Cause.REFUSED, f"files: {name[:80]!r} must be a path below the run's folder")
    mode = 0o777 if text.startswith("#!") else 0o666  # a script can be started by its name
    folder = os.dup(top)
    try:
        for part in parts[:-1]:
            above, folder = folder, _made(folder, part)
            os.close(above)
        replace_regular(folder, parts[-1], text.encode("utf-8", "surrogateescape"), mode=mode)
    except OSError as error:
        raise TaskFailed(
            Cause.REFUSED, f"files: {name[:80]!r} cannot be written below the run's folder: {error.strerror}"
        ) from error
    finally:
        os.close(folder)


def _made(folder: int, part: str) -> int:
    """Return the descriptor of a folder below another one; it is made if it is missing."""
    with contextlib.suppress(FileExistsError):
        os.mkdir(part, dir_fd=folder)
    return open_folder(part, below=folder)

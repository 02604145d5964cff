"""Puts a job's inputs into its directory without copying large files, and keeps their originals safe.

A small input is copied. A large one is cloned if the file system supports that, and is otherwise a symlink. It is never
a hard link, which would share its permissions with the original. An input that is also an output is always a real file,
and so is a source file that the command appears to write to.

A job can write through a symlink, and a user can edit a file while a job reads it. Before the job starts, the state of
each original is therefore saved in the attempt's directory, where a restarted worker also finds it. If an original
differs afterwards, the task fails.

A job reaches its `../` inputs through symlinks in the parents of its working directory, which is nested accordingly:

    <attempt>/up/ref -> /home/ada/ref        for the input ../ref/genome.fa of a workflow in /home/ada/project
    <attempt>/up/.job/                       the working directory, which becomes <attempt>/files when the job has ended
"""

from __future__ import annotations

import json
import os
import secrets
from collections import deque
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import suppress
from io import BufferedReader
from itertools import starmap
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import is_external_path
from warrener.fs.job_files import (
    MAX_JOB_FILES,
    JobFile,
    clone_file,
    copy_file,
    create_entry,
    expand_glob,
    filter_by_names,
    has_overlap,
    open_file,
    open_parent,
)
from warrener.fs.safe_io import open_directory, open_resolved_file, read_regular_file, write_atomically
from warrener.fs.source_copies import get_source_version, has_markers, install_source_copy, is_source_copy, mark_damaged
from warrener.targets.base import ContainerMount
from warrener.workflows.job_inputs import JobInput, list_job_words, list_written_paths
from warrener.workflows.spec.task_kinds import JobSpec

MIN_LINKED_BYTES = 16 * 1024 * 1024
"""The size from which an input is not copied."""
_RECORD_NAME = "inputs"
_MAX_RECORD_BYTES = 128 * 1024 * 1024


class _Original(NamedTuple):
    """An input as it was before the job started. `version` is empty if the original is allowed to change."""

    name: str
    path: str
    version: str
    is_in_run: bool


def get_job_dir(files_dir: Path, spec: JobSpec) -> Path:
    """Return the working directory of a job that declares files, given the `files` directory of its attempt."""
    depth = max((name.split("/").count("..") for name in spec.inputs), default=0)
    return files_dir.with_name("up").joinpath(*[".job"] * depth) if depth else files_dir


def list_shareable(inputs: Sequence[JobInput], outputs: Sequence[str]) -> set[str]:
    """Return the names of the inputs of which a job with these declared outputs does not get its own copy."""
    large = [
        i.file for i in inputs if i.origin != "external" and not i.is_written and i.file.size_bytes >= MIN_LINKED_BYTES
    ]
    return {file.name for file in large} - {file.name for file in filter_by_names(large, outputs)}


def place_inputs(
    inputs: Sequence[JobInput],
    spec: JobSpec,
    attempt_dir: Path,
    job_dir: Path,
    *,
    may_move: bool,
    is_confined: bool = False,
) -> Iterator[None]:
    """Put a job's inputs into its private directory and record their originals, yielding after each chunk.

    With `may_move`, the run directory is only this attempt's stand-in for one at another site, so its files are moved.
    With `is_confined`, only files in staging roots become symlinks, because nothing else can be mounted safely.

    Raises:
        TaskFailedError: If a file changes while it is copied.
        OSError: If reading or writing fails.
    """
    job_dir.mkdir(parents=True, exist_ok=True)
    shareable = list_shareable([i for i in inputs if i.origin == "workflow" or not is_confined], spec.outputs)
    originals = _list_originals(inputs, spec)
    for n, job_input in enumerate(inputs):
        file = job_input.file
        if job_input.origin == "external":
            _link_parent_entry(file.name, spec, job_dir)
        elif file.kind != "file":
            create_entry(job_dir, file)
        elif may_move and job_input.origin == "run":
            with open_parent(job_dir, file.name, create=True) as parent_fd:
                os.rename(job_input.path, job_input.path.name, dst_dir_fd=parent_fd)
        elif file.name in shareable:
            version = _get_version(job_input.path)
            if _clone_or_link(job_input, job_dir, file.name):
                originals[n] = originals[n]._replace(version=version)
        else:
            with _open_input(job_input) as opened:
                yield from copy_file(opened.fileno(), job_dir, file.name)
        yield
    _write_record(attempt_dir, originals)


def place_shared_inputs(inputs: Sequence[JobInput], attempt_dir: Path, run_dir: Path) -> Iterator[None]:
    """Put the source files that a job without declared files names into the run directory. See `place_inputs`."""
    originals = []
    for job_input in inputs:
        file, version = job_input.file, _get_version(job_input.path)
        if job_input.origin == "external":  # It is recorded only for `list_input_mounts`.
            originals.append(_Original(file.name, str(job_input.path), "", is_in_run=False))
            continue
        if file.kind == "directory":
            with open_parent(run_dir, f"{file.name}/*", create=True):
                continue
        is_large = file.size_bytes >= MIN_LINKED_BYTES and not job_input.is_written
        if get_source_version(run_dir, file.name) != version:
            temp_name = secrets.token_hex(8)
            if file.kind == "link":
                create_entry(attempt_dir, file._replace(name=temp_name))
            elif is_large:
                _clone_or_link(job_input, attempt_dir, temp_name)
            else:
                with _open_input(job_input) as opened:
                    yield from copy_file(opened.fileno(), attempt_dir, temp_name)
            install_source_copy(attempt_dir / temp_name, run_dir, file.name, version)
        if is_large:
            originals.append(_Original(file.name, str(job_input.path), version, is_in_run=False))
    if originals:
        _write_record(attempt_dir, originals)


def remove_unsafe_copies(inputs: Sequence[JobInput], spec: JobSpec, run_dir: Path, *, is_first_attempt: bool) -> None:
    """Remove what `place_shared_inputs` has put into the run directory earlier, but this job must not find there.

    These are links to source files that the job would write through, and copies of files that have been deleted since.
    """
    if spec.directory is None or not has_markers(run_dir):
        return
    words = list_job_words(spec)
    written = list_written_paths(words) | {job_input.file.name for job_input in inputs if job_input.is_written}
    unsafe = [name for name in _list_source_copies(run_dir, written) if (run_dir / name).is_symlink()]
    if not is_first_attempt:
        named = _list_source_copies(run_dir, {word.text for word in words if not word.is_fragment})
        unsafe += (name for name in named if not Path(spec.directory, name).exists())
    for name in unsafe:
        with suppress(FileNotFoundError), open_parent(run_dir, name) as parent_fd:
            os.unlink(PurePosixPath(name).name, dir_fd=parent_fd)


def _list_source_copies(run_dir: Path, patterns: Iterable[str]) -> list[str]:
    paths: list[Path] = []
    for pattern in patterns:
        with suppress(OSError, TaskFailedError):  # Most words of a command are not paths in the run directory.
            for path in (run_dir / name for name in expand_glob(run_dir, pattern) if name != "."):
                paths += path.rglob("*") if path.is_dir() and not path.is_symlink() else [path]
    return [name for path in paths if is_source_copy(run_dir, name := str(path.relative_to(run_dir)))]


def record_originals(inputs: Sequence[JobInput], spec: JobSpec, attempt_dir: Path) -> None:
    """Record the originals of a remote job's inputs, which are uploaded instead of being placed."""
    _write_record(attempt_dir, _list_originals(inputs, spec))


def list_input_mounts(spec: JobSpec, attempt_dir: Path, job_dir: Path) -> list[ContainerMount]:
    """Return the mounts for the inputs that a job reads through a symlink or in place.

    An undeclared path outside the workflow's directory, such as `/etc/os-release`, means the image's file.
    """
    mounts: dict[str, str] = {}
    sources: dict[Path, Path] = {}
    declared = [name for name in spec.inputs if is_external_path(name)]
    for name, source, _, _ in _read_record(attempt_dir):
        path = Path(os.path.normpath(job_dir / name))
        if not is_external_path(name):
            if path.is_symlink() and path.readlink() == Path(source):
                mounts[source] = source
        elif name.startswith(f"{spec.directory}/") or has_overlap([name], declared):
            sources[path] = Path(source)
            if path.parent not in sources:
                mounts[str(path)] = source
            elif (entry := sources[path.parent] / path.name).is_symlink():  # The mounted directory contains this link.
                mounts[os.path.normpath(path.parent / entry.readlink())] = source
    return [*starmap(ContainerMount, mounts.items())]


def check_originals(attempt_dir: Path) -> None:
    """Raise `TaskFailedError` if the original of an input has changed since the job's inputs were placed.

    The failure is not retried, because the next attempt would read a different file than the first.
    """
    changed = [
        original
        for original in _read_record(attempt_dir)
        if original.version and _get_version(Path(original.path)) != original.version
    ]
    for original in changed:
        # A file with another inode was replaced by a task, which is not damage.
        if original.is_in_run and _get_version(Path(original.path)).split()[0] == original.version.split()[0]:
            mark_damaged(Path(original.path).parents[original.name.count("/")], original.name)
    if changed:
        first = changed[0]
        advice = "rerun the task that produced it" if first.is_in_run else f"check {first.path} and run the task again"
        raise build_changed_input_error([original.name for original in changed], advice)


def build_changed_input_error(names: Sequence[str], advice: str) -> TaskFailedError:
    """Return the error for a job whose inputs have changed while it ran."""
    others = f" and {len(names) - 1} more" if names[1:] else ""
    return TaskFailedError(
        FailureCause.REJECTED,
        f"the input {names[0]}{others} changed while the job ran; {advice}. "
        "If the job has to modify an input, list it in outputs as well, which gives the job its own copy",
    )


def detach_outputs(
    attempt_dir: Path, job_dir: Path, files_dir: Path, outputs: Sequence[str], *, is_confined: bool = False
) -> None:
    """Copy the outputs that are hard links or point to inputs, and move the job's directory to `files_dir`.

    Other links are left for `commit_outputs` to accept or reject. This can be repeated after a crash.
    """
    if job_dir != files_dir and (not job_dir.exists() or any(files_dir.iterdir())):
        return
    _OutputDetacher(_read_record(attempt_dir), job_dir, outputs, is_confined=is_confined).run()
    if job_dir != files_dir:
        job_dir.rename(files_dir)


class _OutputDetacher:
    """Finds the outputs of a job that share their content with another file, and gives them their own."""

    def __init__(
        self, originals: Sequence[_Original], job_dir: Path, outputs: Sequence[str], *, is_confined: bool
    ) -> None:
        self._job_dir, self._outputs = job_dir.resolve(), outputs
        placed = {self._job_dir / original.name for original in originals if not is_external_path(original.name)}
        # An untrusted job may have had an original replaced with a symlink to a file that only the worker can read.
        paths = (original.path if is_confined else os.path.realpath(original.path) for original in originals)
        self._inputs: Container[Path] = placed | {*map(Path, paths)}
        self._entry_count = 0

    def run(self) -> None:
        pending = [match for name in self._outputs for match in expand_glob(self._job_dir, name)]
        while pending and self._count_entry():
            path = self._job_dir / (name := pending.pop())
            if path.is_symlink():
                if not self._points_to_output(name) and Path(os.path.realpath(path)) in self._inputs:
                    self._replace_with_copy(path)
            elif path.is_dir():
                pending += [f"{name}/{child.name}" for child in path.iterdir()]
            elif path.stat().st_nlink > 1 and path.is_file():
                self._replace_with_copy(path)

    def _count_entry(self) -> bool:
        """Return whether to go on. If there are too many entries, committing the outputs reports that."""
        self._entry_count += 1
        return self._entry_count <= 3 * MAX_JOB_FILES

    def _points_to_output(self, name: str) -> bool:
        target = os.path.normpath(PurePosixPath(name).parent / (self._job_dir / name).readlink())
        return not is_external_path(target) and bool(filter_by_names([JobFile(target, "file")], self._outputs))

    def _replace_with_copy(self, path: Path) -> None:
        temp = self._job_dir.with_name(secrets.token_hex(8))
        self._copy(Path(os.path.realpath(path)), temp)
        if temp.is_dir():
            path.unlink()
        temp.rename(path)

    def _copy(self, source: Path, to: Path) -> None:
        if not source.is_dir():
            with open_resolved_file(source) as opened:
                deque(copy_file(opened.fileno(), to.parent, to.name), maxlen=0)
            return
        to.mkdir()
        for child in source.iterdir():
            real_path = Path(os.path.realpath(child))
            is_own = real_path == child and child.is_relative_to(self._job_dir)
            if (is_own or real_path in self._inputs) and not source.is_relative_to(real_path) and self._count_entry():
                self._copy(real_path, to / child.name)


def _list_originals(inputs: Sequence[JobInput], spec: JobSpec) -> list[_Original]:
    """Describe the inputs, with the versions of the user's files.

    A file that a command names by its absolute path without declaring it has no version, because it may be a log.
    """
    originals = []
    for file, path, origin, _ in inputs:
        is_watched = origin in ("workflow", "url") or (origin == "external" and has_overlap([file.name], spec.inputs))
        version = _get_version(path) if is_watched and file.kind == "file" else ""
        originals.append(_Original(file.name, str(path), version, is_in_run=origin == "run"))
    return originals


def _open_input(job_input: JobInput) -> BufferedReader:
    return open_resolved_file(job_input.path) if job_input.origin == "workflow" else open_file(*job_input.location)


def _clone_or_link(job_input: JobInput, directory: Path, name: str) -> bool:
    """Create a clone of an input or else a symlink to it, and return whether it is a symlink."""
    with _open_input(job_input) as opened:
        if clone_file(opened.fileno(), directory, name):
            return False
    create_entry(directory, JobFile(name, "link", link=str(job_input.path.absolute())))
    return True


def _link_parent_entry(name: str, spec: JobSpec, job_dir: Path) -> None:
    """If an input starts with `../`, make its first real component reachable from the job's directory."""
    parts = name.split("/")
    if depth := parts.count(".."):
        assert spec.directory is not None
        with suppress(FileExistsError):
            (job_dir.parents[depth - 1] / parts[depth]).symlink_to(Path(spec.directory, *parts[: depth + 1]))


def _get_version(path: Path) -> str:
    """Return text that changes when a file is modified or replaced, but not when it gets a new link or mode."""
    try:
        stats = path.stat()
    except OSError:
        return "missing"
    return f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns}"


def _write_record(attempt_dir: Path, originals: Sequence[_Original]) -> None:
    if originals:
        attempt_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(attempt_dir) as dir_fd:
            write_atomically(dir_fd, _RECORD_NAME, json.dumps(originals).encode())


def _read_record(attempt_dir: Path) -> list[_Original]:
    try:
        return [
            _Original(*item) for item in json.loads(read_regular_file(attempt_dir / _RECORD_NAME, _MAX_RECORD_BYTES))
        ]
    except FileNotFoundError:
        return []
    except (ValueError, TypeError, RecursionError) as error:
        raise OSError("the record of the job's inputs is damaged") from error

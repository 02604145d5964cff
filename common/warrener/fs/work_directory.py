"""The private directory of an attempt whose job declares its files, and the commit of its outputs to the run.

<site>/work/<run>-<n>-<attempt>/
    files/        the job's working directory; the outputs of a remote job are downloaded to it
    outputs       the manifest of the outputs, written before the first one is moved
    before/<i>    the file that output number i replaced in the run directory

Outputs are committed by renaming them into the run directory. The file system shows which of them have moved, so a
worker that dies during a commit can finish or undo it after a restart. The directory is kept until the attempt's report
has been acknowledged.

Every attempt must see the same inputs as the first attempt. A new attempt therefore renames the directories of earlier
attempts, which stops their workers from moving more files, and rolls back their outputs. Two things are not rolled
back: the complete outputs of an earlier iteration of `repeat`, and outputs that have been modified since.

A worker cannot know whether another attempt will follow: its report may have arrived too late, or a user may rerun the
task. If the outputs overlap the job's own inputs, the directory is therefore moved to `<site>/replaced/<run>/<n>`
instead of being deleted. It stays there until the next attempt starts, or until the run's files are cleaned up.

A loop that restarts must see the inputs of its first iteration. When the next iteration starts, each output of such a
job therefore gets an entry in `<site>/replaced/<run>/<n>.loop/`, with the same layout as an attempt's directory. The
entry keeps the file that the loop first replaced, and the fingerprint of the latest version. Intermediate versions are
not kept.

`<site>/replaced/<run>/<n>.outputs` records which outputs of a task are in the run directory. When the task runs again,
this record is used to remove the files that it no longer produces, and also the outputs of tasks that do not run again.
Stage tasks keep the same record for the files that they stage in.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import secrets
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import (
    collect_files,
    compute_fingerprint,
    expand_glob,
    has_overlap,
    open_parent,
    set_mode,
    sync_directory,
    sync_file,
)
from warrener.fs.remote_links import lock_remote_link
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.site_layout import REPLACED_DIR_NAME
from warrener.fs.temporary_files import DeletedOutputs
from warrener.fs.tree_removal import empty_trash, generate_trash_name, move_to_trash

_LOST_PREFIX = "lost-"
_DIRECTORY_PATTERN = re.compile(rf"(?:{_LOST_PREFIX})?([0-9a-z]{{16}}-\d+)-(\d+)")
_MANIFEST_SUFFIX = ".outputs"
_LOOP_SUFFIX = ".loop"
_LOOP_MARKER = "in-loop"
"""Marks an attempt whose replaced files have begun to move into the entries of its loop."""
_MAX_MANIFEST_BYTES = 64 * 1024 * 1024


class _OutputManifest(NamedTuple):
    """The outputs of an attempt, and the parent directories that are created for them, outermost first."""

    names: Sequence[str]
    created_dirs: Sequence[str]
    fingerprints: Sequence[str]
    """One fingerprint per name, used to check that the run directory still holds these outputs unmodified."""
    changes_inputs: bool
    attempt: int
    iteration: int
    is_staged: bool = False


class AttemptWorkDirectory:
    """The private directory of one attempt, below the site's `work` directory. All methods block on disk I/O."""

    def __init__(self, work_dir: Path, ref: AttemptRef) -> None:
        self._work_dir, self._ref = work_dir, ref
        self.directory = work_dir / ref.file_name
        self._retained_dir = work_dir.with_name(REPLACED_DIR_NAME) / ref.run / str(ref.n)

    @property
    def files_dir(self) -> Path:
        return self.directory / "files"

    def prepare(self, run_dir: Path, iteration: int = 1) -> None:
        """Create the directory, and roll back the outputs of the task's earlier attempts.

        Args:
            run_dir: The run directory.
            iteration: The iteration of `repeat` that this attempt belongs to.

        Raises:
            TaskFailedError: If a later attempt has started.
        """
        self._work_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        task = f"{self._ref.run}-{self._ref.n}"
        names = os.listdir(self._work_dir)  # noqa: PTH208
        others = [match for match in map(_DIRECTORY_PATTERN.fullmatch, names) if match and match[1] == task]
        if any(int(other[2]) > self._ref.attempt for other in others):
            raise build_superseded_error()
        for other in sorted(others, key=lambda other: -int(other[2])):
            self._roll_back_attempt(self._work_dir / other[0], f"{task}-{other[2]}", run_dir, iteration)
        # This comes second, because the worker of an earlier attempt may have moved its directory there meanwhile.
        if (retained := _read_manifest(self._retained_dir)) is not None:
            if retained.attempt >= self._ref.attempt:
                raise build_superseded_error()
            self._roll_back_attempt(self._retained_dir, f"{task}-{retained.attempt}", run_dir, iteration)
        if iteration == 1:
            _undo_loop(
                self._retained_dir.with_suffix(_LOOP_SUFFIX),
                run_dir,
                self._work_dir,
                last_attempt=self._ref.attempt - 1,
            )
        self.files_dir.mkdir(mode=0o700, parents=True)

    def _roll_back_attempt(self, directory: Path, name: str, run_dir: Path, iteration: int) -> None:
        lost = self._work_dir / f"{_LOST_PREFIX}{name}"
        with suppress(FileNotFoundError):  # The earlier attempt's worker has just removed it.
            directory.rename(lost)
        if (manifest := _read_manifest(lost)) is not None:
            is_finished_iteration = manifest.iteration < iteration or (lost / _LOOP_MARKER).exists()
            if not is_finished_iteration or _is_partial(lost, manifest):
                _roll_back_outputs(lost, run_dir, include_complete=True)
            elif manifest.changes_inputs:
                _add_iteration_to_loop(lost, manifest, self._retained_dir.with_suffix(_LOOP_SUFFIX))
        move_to_trash(self._work_dir, lost.name)

    @property
    def is_committing(self) -> bool:
        """Whether the attempt has started to move its outputs into the run directory."""
        return _read_manifest(self.directory) is not None

    def list_committed(self) -> Sequence[str]:
        """Return the paths of the files and directories that the attempt has moved into the run directory."""
        manifest = _read_manifest(self.directory)
        return () if manifest is None else manifest.names

    def list_recorded_outputs(self, *, unmodified_in: Path | None = None) -> Sequence[str] | None:
        """Return the paths that the task has committed, or None if it has no record or a later attempt has one.

        If `unmodified_in` is the run directory, only the paths that still have their committed contents are returned.
        """
        record = _read_manifest(self._retained_dir.parent, f"{self._ref.n}{_MANIFEST_SUFFIX}")
        if record is None or record.attempt > self._ref.attempt:
            return None
        return [
            name
            for name, expected in zip(record.names, record.fingerprints, strict=True)
            if unmodified_in is None or compute_fingerprint(unmodified_in, name) == expected
        ]

    def forget_outputs(self) -> None:
        """Delete the record of the task's outputs, because its run directory was only one attempt's copy."""
        self._retained_dir.with_suffix(_MANIFEST_SUFFIX).unlink(missing_ok=True)

    def commit_outputs(
        self, names: Sequence[str], run_dir: Path, on_moved: Callable[[], None] = lambda: None, *,
        inputs: Sequence[str] = (), iteration: int = 1,
    ) -> None:  # fmt: skip
        """Move the outputs into the run directory, or resume an interrupted move. They are then on disk.

        Args:
            names: The declared outputs.
            run_dir: The run directory.
            on_moved: Called after each output has been moved.
            inputs: The declared inputs.
            iteration: The iteration of `repeat` that this attempt belongs to.

        Raises:
            TaskFailedError: If an output is missing, or if another attempt has started.
        """
        manifest = _read_manifest(self.directory) or self._create_manifest(names, run_dir, inputs, iteration)
        if not self.directory.exists():
            raise build_superseded_error()
        deleted = DeletedOutputs(self._work_dir, self._ref.run, self._ref.n, run_dir)
        if _is_partial(self.directory, manifest) or not manifest.names:
            deleted.forget()
            deleted.discard_placeholders(manifest.names)
        for number, name in enumerate(manifest.names):
            for _ in range(2):  # Try twice, because another task may remove the empty parent directory concurrently.
                _move_output(self.directory, number, name, run_dir)
            on_moved()
        for parent in {parent for name in manifest.names for parent in Path(name).parents}:
            with suppress(FileNotFoundError):  # A later attempt has rolled the outputs back.
                sync_directory(run_dir, str(parent))
        if not self.directory.exists():
            raise build_superseded_error()
        self._replace_manifest(manifest, run_dir)

    def record_staged(self, names: Sequence[str], run_dir: Path, iteration: int = 1) -> None:
        """Record the files that a stage task has staged in, and remove those that only an earlier execution staged.

        Args:
            names: The paths of the files, relative to the run directory.
            run_dir: The run directory.
            iteration: The iteration of `repeat` that this attempt belongs to.
        """
        earlier = _read_manifest(self._retained_dir.parent, f"{self._ref.n}{_MANIFEST_SUFFIX}")
        if earlier is None and not names:
            return
        if earlier is not None and earlier.attempt >= self._ref.attempt:
            return  # This attempt, or a later one, has already finished.
        self._work_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        directories = sorted({str(directory) for name in names for directory in Path(name).parents} - {"."})
        fingerprints = [compute_fingerprint(run_dir, name) for name in names]
        staged = _OutputManifest(
            names, directories, fingerprints, changes_inputs=False, attempt=self._ref.attempt, iteration=iteration,
            is_staged=True,
        )  # fmt: skip
        self._replace_manifest(staged, run_dir)
        if earlier is not None:
            empty_trash(self._work_dir, lambda: None)

    def _replace_manifest(self, manifest: _OutputManifest, run_dir: Path) -> None:
        """Record which outputs this task now has in the run directory, and remove those left by its earlier executions.

        In later iterations of a `repeat` loop, the earlier outputs are kept and stay in the record.
        """
        directory, name = self._retained_dir.parent, f"{self._ref.n}{_MANIFEST_SUFFIX}"
        if (earlier := _read_manifest(directory, name)) is not None and manifest.iteration > 1:
            merged = dict(
                zip((*earlier.names, *manifest.names), (*earlier.fingerprints, *manifest.fingerprints), strict=True)
            )
            manifest = manifest._replace(names=[*merged], fingerprints=[*merged.values()])
        elif earlier is not None:
            keep = {*manifest.names}
            if earlier.is_staged and not keep.issuperset(earlier.names):
                keep |= _list_recorded_names(directory, exclude={self._ref.n})
            _remove_outputs(earlier, run_dir, self._work_dir, keep)
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        _write_manifest(directory, manifest, name)

    def roll_back_outputs(self, run_dir: Path, *, include_complete: bool = False) -> None:
        """Move a partly committed set of outputs back out of the run directory, and restore the files they replaced.

        With `include_complete`, the same is done if all outputs had been moved in.
        """
        _roll_back_outputs(self.directory, run_dir, include_complete=include_complete)

    def remove(self) -> None:
        """Remove the directory and empty the trash, which may hold millions of files.

        Committed outputs stay in the run directory.
        """
        if not self.directory.exists():
            return
        manifest = _read_manifest(self.directory)
        if manifest is not None and manifest.changes_inputs:
            self._retain(manifest)
        else:
            move_to_trash(self._work_dir, self.directory.name)
        empty_trash(self._work_dir, lambda: None)

    def _retain(self, manifest: _OutputManifest) -> None:
        """Move the attempt's directory to the site's `replaced` area, so that a later attempt can undo its outputs.

        The job's scratch files and its copies of the inputs are not kept.
        """
        if not _is_partial(self.directory, manifest):
            with suppress(FileNotFoundError):
                self.files_dir.rename(self._work_dir / generate_trash_name())
        self._retained_dir.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with suppress(FileNotFoundError):  # A later attempt has just renamed the directory.
            self.directory.rename(self._retained_dir)

    def _create_manifest(
        self, names: Sequence[str], run_dir: Path, inputs: Sequence[str], iteration: int
    ) -> _OutputManifest:
        if not self.directory.exists():
            raise build_superseded_error()
        for name in names:
            if not expand_glob(self.files_dir, name):
                raise TaskFailedError(
                    FailureCause.ERROR, f"the command succeeded, but its output {name} does not exist"
                )
        files = collect_files(self.files_dir, names)
        present = [file for file in files.values() if not file.sha256]  # The others are remote links.
        for file in present:
            set_mode(self.files_dir, file)
        for file in present:
            if file.kind == "file":
                sync_file(self.files_dir, file.name)
            elif file.kind == "directory":
                sync_directory(self.files_dir, file.name)
        top_level = [name for name in files if not any(str(parent) in files for parent in Path(name).parents)]
        ancestors = {str(directory) for name in top_level for directory in Path(name).parents} - {"."}
        manifest = _OutputManifest(
            top_level,
            sorted(name for name in ancestors if not os.path.lexists(run_dir / name)),
            # Tasks can share a stored value, so it gets no fingerprint, and is therefore never removed or rolled back.
            ["" if name.startswith(".values/") else compute_fingerprint(self.files_dir, name) for name in top_level],
            has_overlap(top_level, inputs),
            self._ref.attempt,
            iteration,
        )
        (self.directory / "before").mkdir(exist_ok=True)
        _write_manifest(self.directory, manifest, sync=True)
        return manifest


def remove_stale_outputs(work_dir: Path, run_id: RunId, run_dir: Path, ranges: Sequence[tuple[int, int, int]]) -> None:
    """Remove the outputs that earlier executions of other tasks have left in a run directory.

    Files that have been modified since are kept, and an input that such a task changed in place is restored. Several
    workers may do this concurrently, because a record is deleted only after its files are gone.

    Args:
        work_dir: The site's `work` directory.
        run_id: The ID of the run.
        run_dir: The run directory.
        ranges: Tuples of the first task number, the last task number, and the last attempt whose outputs are stale.
    """
    directory = work_dir.with_name(REPLACED_DIR_NAME) / run_id
    numbers = [int(path.stem) for path in directory.glob(f"*{_MANIFEST_SUFFIX}") if path.stem.isdecimal()]
    stale: dict[int, _OutputManifest] = {}
    for n in sorted(numbers, reverse=True):
        last_stale = max((attempt for first, last, attempt in ranges if first <= n <= last), default=0)
        record = _read_manifest(directory, f"{n}{_MANIFEST_SUFFIX}") if last_stale else None
        if record is not None and record.attempt <= last_stale:
            stale[n] = record
    shared = (
        _list_recorded_names(directory, exclude=stale) if any(record.is_staged for record in stale.values()) else set()
    )
    # A file that several tasks have changed in place is restored only if the latest change is undone first.
    for n, record in sorted(stale.items(), key=lambda item: -_get_mtime_ns(directory / f"{item[0]}{_MANIFEST_SUFFIX}")):
        _roll_back_outputs(directory / str(n), run_dir, include_complete=True)
        _undo_loop(directory / f"{n}{_LOOP_SUFFIX}", run_dir, work_dir, last_attempt=record.attempt)
        DeletedOutputs(work_dir, run_id, n, run_dir).forget()
        _remove_outputs(record, run_dir, work_dir, keep=shared if record.is_staged else ())
        (directory / f"{n}{_MANIFEST_SUFFIX}").unlink(missing_ok=True)
    empty_trash(work_dir, lambda: None)


def _get_mtime_ns(path: Path) -> int:
    try:
        return path.stat().st_mtime_ns
    except FileNotFoundError:
        return 0


def _list_recorded_names(directory: Path, exclude: Container[int]) -> set[str]:
    """Return the output paths recorded for all tasks of a run, except the task numbers in `exclude`.

    These files must not be removed as stale. Two stage tasks can share a file with the same fingerprint, because
    staging leaves a file in place if it has the right content.
    """
    others = (
        path
        for path in directory.glob(f"*{_MANIFEST_SUFFIX}")
        if path.stem.isdecimal() and int(path.stem) not in exclude
    )
    return {name for path in others if (record := _read_manifest(directory, path.name)) for name in record.names}


def _add_iteration_to_loop(directory: Path, manifest: _OutputManifest, loop: Path) -> None:
    """Save what is needed to undo a finished `repeat` iteration, in case its loop restarts from the beginning.

    For each output, the `loop` directory keeps the file that the loop first replaced and the fingerprint of the latest
    version. This function can be repeated after a crash.
    """
    (directory / _LOOP_MARKER).mkdir(exist_ok=True)
    for number, name in enumerate(manifest.names):
        entry = loop / hashlib.sha256(os.fsencode(name)).hexdigest()
        if (first := _read_manifest(entry)) is None:
            (entry / "before").mkdir(mode=0o700, parents=True, exist_ok=True)
            with suppress(FileNotFoundError):
                (directory / "before" / str(number)).rename(entry / "before" / "0")
            created = [parent for parent in map(str, reversed(Path(name).parents)) if parent in manifest.created_dirs]
            first = manifest._replace(names=[name], created_dirs=created)
        latest = first._replace(fingerprints=[manifest.fingerprints[number]], attempt=manifest.attempt)
        _write_manifest(entry, latest)


def _undo_loop(loop: Path, run_dir: Path, work_dir: Path, *, last_attempt: int) -> None:
    """Restore the files in the run directory that the finished iterations of a `repeat` loop have replaced.

    Nothing is restored if an attempt after `last_attempt` has already added an iteration.
    """
    entries = {entry: manifest for entry in loop.glob("*") if (manifest := _read_manifest(entry)) is not None}
    if any(manifest.attempt > last_attempt for manifest in entries.values()):
        return
    for entry in sorted(entries, key=lambda entry: -entries[entry].iteration):
        _roll_back_outputs(entry, run_dir, include_complete=True)
    with suppress(FileNotFoundError):
        loop.rename(work_dir / generate_trash_name())


def _remove_outputs(record: _OutputManifest, run_dir: Path, work_dir: Path, keep: Container[str] = ()) -> None:
    """Move the recorded outputs to the trash if they are unmodified, and remove their directories if empty."""
    for name, expected in zip(record.names, record.fingerprints, strict=True):
        if name not in keep and expected and compute_fingerprint(run_dir, name) == expected:
            with suppress(FileNotFoundError), open_parent(run_dir, name) as parent_fd:
                lock_remote_link(parent_fd, Path(name).name)
                os.rename(Path(name).name, work_dir / generate_trash_name(), src_dir_fd=parent_fd)
    _remove_created_dirs(record, run_dir)


def _remove_created_dirs(manifest: _OutputManifest, run_dir: Path) -> None:
    for name in reversed(manifest.created_dirs):
        with suppress(OSError), open_parent(run_dir, name) as parent_fd:
            os.rmdir(Path(name).name, dir_fd=parent_fd)


def _read_manifest(directory: Path, name: str = "outputs") -> _OutputManifest | None:
    """Return the output manifest, or `None` if it has not been written yet or is unreadable."""
    try:
        with open_directory(directory) as dir_fd:
            return _OutputManifest(*json.loads(read_regular_file(name, _MAX_MANIFEST_BYTES, dir_fd=dir_fd)))
    except (OSError, ValueError, TypeError, RecursionError):
        return None


def _write_manifest(directory: Path, manifest: _OutputManifest, name: str = "outputs", *, sync: bool = False) -> None:
    with open_directory(directory) as dir_fd:
        write_atomically(dir_fd, name, json.dumps(manifest).encode(), sync=sync)


def _move_output(directory: Path, number: int, name: str, run_dir: Path) -> None:
    """Move one output into the run directory and back up the file that it replaces, unless it has already moved."""
    output, backup = directory / "files" / name, directory / "before" / str(number)
    if not os.path.lexists(output):
        return
    # A later attempt may have renamed this attempt's directory.
    with open_parent(run_dir, name, create=True) as parent_fd, suppress(FileNotFoundError):
        lock_remote_link(parent_fd, output.name)
        if os.path.lexists(backup):  # Something has been written to the output's path since the first backup.
            backup = backup.with_name(secrets.token_hex(8))
        with suppress(FileNotFoundError):
            os.rename(output.name, backup, src_dir_fd=parent_fd)
        os.rename(output, output.name, dst_dir_fd=parent_fd)


def _is_partial(directory: Path, manifest: _OutputManifest) -> bool:
    return any(os.path.lexists(directory / "files" / name) for name in manifest.names)


def _roll_back_outputs(directory: Path, run_dir: Path, *, include_complete: bool = False) -> None:
    manifest = _read_manifest(directory)
    if manifest is None or not (include_complete or _is_partial(directory, manifest)):
        return
    for number, name in enumerate(manifest.names):
        output, backup = directory / "files" / name, directory / "before" / str(number)
        with suppress(OSError), open_parent(run_dir, name) as parent_fd:
            lock_remote_link(parent_fd, output.name)
            if not os.path.lexists(output) and os.path.lexists(run_dir / name):
                if compute_fingerprint(run_dir, name) != manifest.fingerprints[number]:
                    continue  # Another task has written to this path since.
                output.parent.mkdir(parents=True, exist_ok=True)
                os.rename(output.name, output, src_dir_fd=parent_fd)
            if os.path.lexists(backup):
                os.rename(backup, output.name, dst_dir_fd=parent_fd)
    _remove_created_dirs(manifest, run_dir)
    (directory / "outputs").unlink(missing_ok=True)


def build_superseded_error() -> TaskFailedError:
    """Return the error for an attempt whose directory was taken over by a later attempt."""
    return TaskFailedError(
        FailureCause.LOST, "a later attempt of the task has started, so this attempt's outputs are discarded"
    )

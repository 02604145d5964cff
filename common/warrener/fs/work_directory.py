"""The own folder of an attempt whose job names its files, and the way of its outputs into the run's folder.

<site>/work/<run>-<n>-<attempt>/
    files/        the job works here; the outputs of one that works elsewhere arrive here
    outputs       the names of its outputs, written before the first of them moves
    before/<i>    what had the name of an output

Outputs move by renaming. It is visible which of them have moved, so a worker that dies meanwhile can finish or undo the
move after its restart. The directory stays until the attempt's report has been acknowledged.

Every attempt must find the inputs that the first attempt found. So a new attempt renames the directories of earlier
attempts, which keeps their workers from moving anything more, and rolls their outputs back. Two things are not rolled
back: the complete outputs of an earlier iteration of `repeat`, and outputs that somebody has changed since.

A worker cannot know whether another attempt will follow: its report may have come too late, or a user may rerun the
task. If outputs overlap the job's own inputs, the directory therefore moves to `<site>/replaced/<run>/<n>` instead of
being deleted. It stays there until the next attempt begins, or until the run's files are cleaned up.

A loop that starts over must find the inputs of its first iteration. When the next iteration begins, each such output
therefore gets an entry in `<site>/replaced/<run>/<n>.loop/`, which has the layout of an attempt's directory. It keeps
the file that the loop first replaced, and the fingerprint of the latest version. Versions in between are not kept.

`<site>/replaced/<run>/<n>.outputs` records which outputs of a task are in the run directory. When the task runs again,
the files that it no longer produces are removed by that record. So are those of tasks that do not run again.
Stage tasks keep the same record of the files that they bring in.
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

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import fingerprint, found, matching, overlaps, parent, set_mode
from warrener.fs.removal import ASIDE, empty_aside, set_aside
from warrener.fs.safe_io import entered, read_regular, replace_regular
from warrener.fs.site import REPLACED

_LOST = "lost-"
_FOLDER = re.compile(rf"(?:{_LOST})?([0-9a-z]{{16}}-\d+)-(\d+)")
_RECORD = ".outputs"
_LOOP = ".loop"
_KEPT = "kept"
"""Marks an attempt whose replaced files have begun to move into the entries of its loop."""
_MOST_BYTES = 64 * 1024 * 1024


class _Moving(NamedTuple):
    """The outputs that move, and the folders that are made for them, the outer ones first."""

    names: Sequence[str]
    made: Sequence[str]
    fingerprints: Sequence[str]
    """One for each name. They show whether the run directory still has these outputs, unchanged."""
    changes_inputs: bool
    attempt: int
    iteration: int
    is_staged: bool = False


class OwnFolder:
    """The folder of one attempt in `work`. All methods wait for the disk; `run` is the folder of its run."""

    def __init__(self, work: Path, ref: AttemptRef) -> None:
        self._work, self._ref = work, ref
        self.folder = work / ref.file_name
        self._retained = work.with_name(REPLACED) / ref.run / str(ref.n)

    @property
    def files(self) -> Path:
        return self.folder / "files"

    def begin(self, run: Path, iteration: int = 1) -> None:
        """Create the directory, and roll back the outputs of the task's earlier attempts.

        Args:
            run: The run directory.
            iteration: The iteration of `repeat` that this attempt belongs to.

        Raises:
            TaskFailed: A later attempt has begun.
        """
        self._work.mkdir(mode=0o700, parents=True, exist_ok=True)
        task = f"{self._ref.run}-{self._ref.n}"
        others = [match for match in map(_FOLDER.fullmatch, os.listdir(self._work)) if match and match[1] == task]  # noqa: PTH208
        if any(int(other[2]) > self._ref.attempt for other in others):
            raise superseded()
        for other in sorted(others, key=lambda other: -int(other[2])):
            self._roll_back(self._work / other[0], f"{task}-{other[2]}", run, iteration)
        # This comes second, because the worker of an earlier attempt may have moved its directory there meanwhile.
        if (retained := _moving(self._retained)) is not None:
            if retained.attempt >= self._ref.attempt:
                raise superseded()
            self._roll_back(self._retained, f"{task}-{retained.attempt}", run, iteration)
        if iteration == 1:
            _undo_loop(self._retained.with_suffix(_LOOP), run, self._work, last_attempt=self._ref.attempt - 1)
        self.files.mkdir(mode=0o700, parents=True)

    def _roll_back(self, folder: Path, name: str, run: Path, iteration: int) -> None:
        lost = self._work / f"{_LOST}{name}"
        with suppress(FileNotFoundError):  # its worker has just removed it
            folder.rename(lost)
        if (moving := _moving(lost)) is not None:
            stays = moving.iteration < iteration or (lost / _KEPT).exists()
            if not stays or _is_partial(lost, moving):
                _undo(lost, run, also_all=True)
            elif moving.changes_inputs:
                _keep_iteration(lost, moving, self._retained.with_suffix(_LOOP))
        set_aside(self._work, lost.name)

    @property
    def is_moving(self) -> bool:
        """Whether outputs have begun to move."""
        return _moving(self.folder) is not None

    def move_outputs(
        self, names: Sequence[str], run: Path, moved: Callable[[], None] = lambda: None, *,
        inputs: Sequence[str] = (), iteration: int = 1,
    ) -> None:  # fmt: skip
        """Move the outputs into the run directory, or continue an interrupted move.

        Args:
            names: The declared outputs.
            run: The run directory.
            moved: Called after each output has moved.
            inputs: The declared inputs.
            iteration: The iteration of `repeat` that this attempt belongs to.

        Raises:
            TaskFailed: An output is missing, or another attempt has begun.
        """
        moving = _moving(self.folder) or self._begin_to_move(names, run, inputs, iteration)
        for number, name in enumerate(moving.names):
            for _ in range(2):  # another task may remove the empty directory above it at that very moment
                _move(self.folder, number, name, run)
            moved()
        if not self.folder.exists():
            raise superseded()
        self._replace_record(moving, run)

    def record_staged(self, names: Sequence[str], run: Path, iteration: int = 1) -> None:
        """Record the files that a stage task has brought in, and remove those that only an earlier execution brought.

        Args:
            names: The paths of the files, relative to the run directory.
            run: The run directory.
            iteration: The iteration of `repeat` that this attempt belongs to.
        """
        earlier = _moving(self._retained.parent, f"{self._ref.n}{_RECORD}")
        if earlier is None and not names:
            return
        if earlier is not None and earlier.attempt >= self._ref.attempt:
            return  # this attempt, or one that has replaced it, has already finished
        self._work.mkdir(mode=0o700, parents=True, exist_ok=True)
        directories = sorted({str(folder) for name in names for folder in Path(name).parents} - {"."})
        fingerprints = [fingerprint(run, name) for name in names]
        staged = _Moving(
            names, directories, fingerprints, changes_inputs=False, attempt=self._ref.attempt, iteration=iteration,
            is_staged=True,
        )  # fmt: skip
        self._replace_record(staged, run)
        if earlier is not None:
            empty_aside(self._work, lambda: None)

    def _replace_record(self, moving: _Moving, run: Path) -> None:
        """Record the new outputs, and remove the earlier ones, unless the task is a loop that builds on them."""
        folder, name = self._retained.parent, f"{self._ref.n}{_RECORD}"
        if (earlier := _moving(folder, name)) is not None and moving.iteration > 1:
            both = dict(
                zip((*earlier.names, *moving.names), (*earlier.fingerprints, *moving.fingerprints), strict=True)
            )
            moving = moving._replace(names=[*both], fingerprints=[*both.values()])
        elif earlier is not None:
            keep = {*moving.names}
            if earlier.is_staged and not keep.issuperset(earlier.names):
                keep |= _recorded_names(folder, but={self._ref.n})
            _remove_outputs(earlier, run, self._work, keep)
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with entered(folder) as inside:
            replace_regular(inside, name, json.dumps(moving).encode())

    def undo(self, run: Path, *, also_all: bool = False) -> None:
        """Take back outputs that have moved if others have not, or `also_all`; what was there before comes back."""
        _undo(self.folder, run, also_all=also_all)

    def remove(self) -> None:
        """Remove it, and what others have left, perhaps millions of files. The outputs stay in the run's folder."""
        if not self.folder.exists():
            return
        moving = _moving(self.folder)
        if moving is not None and moving.changes_inputs:
            self._retain(moving)
        else:
            set_aside(self._work, self.folder.name)
        empty_aside(self._work, lambda: None)

    def _retain(self, moving: _Moving) -> None:
        """Keep what a rollback needs, without the job's scratch files and its copies of the inputs."""
        if not _is_partial(self.folder, moving):
            with suppress(FileNotFoundError):
                self.files.rename(self._work / f"{ASIDE}{secrets.token_hex(8)}")
        self._retained.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with suppress(FileNotFoundError):  # a later attempt has just taken it
            self.folder.rename(self._retained)

    def _begin_to_move(self, names: Sequence[str], run: Path, inputs: Sequence[str], iteration: int) -> _Moving:
        if not self.folder.exists():
            raise superseded()
        for name in names:
            if not matching(self.files, name):
                raise TaskFailed(Cause.ERROR, f"it has succeeded, but its output {name} is not there")
        files = found(self.files, names)
        for file in files.values():
            set_mode(self.files, file)
        tops = [name for name in files if not any(str(above) in files for above in Path(name).parents)]
        above = {str(folder) for name in tops for folder in Path(name).parents} - {"."}
        moving = _Moving(
            tops, sorted(name for name in above if not os.path.lexists(run / name)),
            [fingerprint(self.files, name) for name in tops], overlaps(tops, inputs), self._ref.attempt, iteration,
        )  # fmt: skip
        (self.folder / "before").mkdir(exist_ok=True)
        with entered(self.folder) as inside:
            replace_regular(inside, "outputs", json.dumps(moving).encode(), sync=True)
        return moving


def remove_stale_outputs(work: Path, run_id: RunId, run: Path, ranges: Sequence[tuple[int, int, int]]) -> None:
    """Remove the outputs that earlier executions of other tasks have left in a run directory.

    Files that were changed since are kept, and an input that such a task changed in place is restored. Several workers
    may do this at the same time: a record is deleted only after its files are gone.

    Args:
        work: The work directory of the site.
        run_id: The run.
        run: The run directory.
        ranges: The first and last task number of each range, and the last attempt whose outputs are stale.
    """
    folder = work.with_name(REPLACED) / run_id
    numbers = [int(path.stem) for path in folder.glob(f"*{_RECORD}") if path.stem.isdecimal()]
    stale: dict[int, _Moving] = {}
    for n in sorted(numbers, reverse=True):
        last_stale = max((attempt for first, last, attempt in ranges if first <= n <= last), default=0)
        record = _moving(folder, f"{n}{_RECORD}") if last_stale else None
        if record is not None and record.attempt <= last_stale:
            stale[n] = record
    shared = _recorded_names(folder, but=stale) if any(record.is_staged for record in stale.values()) else set()
    for n, record in stale.items():
        _undo(folder / str(n), run, also_all=True)
        _undo_loop(folder / f"{n}{_LOOP}", run, work, last_attempt=record.attempt)
        _remove_outputs(record, run, work, keep=shared if record.is_staged else ())
        (folder / f"{n}{_RECORD}").unlink(missing_ok=True)
    empty_aside(work, lambda: None)


def _recorded_names(folder: Path, but: Container[int]) -> set[str]:
    """Return the paths that the other tasks of a run have recorded.

    Staging leaves a file in place if it has the right content, so a fingerprint does not show that two tasks need it.
    """
    others = (path for path in folder.glob(f"*{_RECORD}") if path.stem.isdecimal() and int(path.stem) not in but)
    return {name for path in others if (record := _moving(folder, path.name)) for name in record.names}


def _keep_iteration(folder: Path, moving: _Moving, loop: Path) -> None:
    """Add the outputs of a finished iteration to the entries of its loop. This can be repeated after a crash."""
    (folder / _KEPT).mkdir(exist_ok=True)
    for number, name in enumerate(moving.names):
        entry = loop / hashlib.sha256(os.fsencode(name)).hexdigest()
        if (first := _moving(entry)) is None:
            (entry / "before").mkdir(mode=0o700, parents=True, exist_ok=True)
            with suppress(FileNotFoundError):
                (folder / "before" / str(number)).rename(entry / "before" / "0")
            made = [above for above in map(str, reversed(Path(name).parents)) if above in moving.made]
            first = moving._replace(names=[name], made=made)
        latest = first._replace(fingerprints=[moving.fingerprints[number]], attempt=moving.attempt)
        with entered(entry) as inside:
            replace_regular(inside, "outputs", json.dumps(latest).encode())


def _undo_loop(loop: Path, run: Path, work: Path, *, last_attempt: int) -> None:
    """Restore the files that the finished iterations of a loop have replaced, unless a later attempt has added one."""
    entries = {entry: moving for entry in loop.glob("*") if (moving := _moving(entry)) is not None}
    if any(moving.attempt > last_attempt for moving in entries.values()):
        return
    for entry in sorted(entries, key=lambda entry: -entries[entry].iteration):
        _undo(entry, run, also_all=True)
    with suppress(FileNotFoundError):
        loop.rename(work / f"{ASIDE}{secrets.token_hex(8)}")


def _remove_outputs(record: _Moving, run: Path, work: Path, keep: Container[str] = ()) -> None:
    """Set aside the recorded outputs that are unchanged, and remove their directories if these are empty."""
    for name, expected in zip(record.names, record.fingerprints, strict=True):
        if name not in keep and expected and fingerprint(run, name) == expected:
            with suppress(FileNotFoundError), parent(run, name) as above:
                os.rename(Path(name).name, work / f"{ASIDE}{secrets.token_hex(8)}", src_dir_fd=above)
    _remove_made(record, run)


def _remove_made(moving: _Moving, run: Path) -> None:
    for name in reversed(moving.made):
        with suppress(OSError), parent(run, name) as above:
            os.rmdir(Path(name).name, dir_fd=above)


def _moving(folder: Path, name: str = "outputs") -> _Moving | None:
    """Return what moves; None if nothing does yet."""
    try:
        with entered(folder) as inside:
            return _Moving(*json.loads(read_regular(name, _MOST_BYTES, folder=inside)))
    except (OSError, ValueError, TypeError, RecursionError):
        return None


def _move(folder: Path, number: int, name: str, run: Path) -> None:
    """Let an output take its name, unless it has done so."""
    output, before = folder / "files" / name, folder / "before" / str(number)
    if not os.path.lexists(output):
        return
    with parent(run, name, create=True) as above, suppress(FileNotFoundError):  # the folder has another name
        if os.path.lexists(before):  # somebody has written there since
            before = before.with_name(secrets.token_hex(8))
        with suppress(FileNotFoundError):
            os.rename(output.name, before, src_dir_fd=above)
        os.rename(output, output.name, dst_dir_fd=above)


def _is_partial(folder: Path, moving: _Moving) -> bool:
    return any(os.path.lexists(folder / "files" / name) for name in moving.names)


def _undo(folder: Path, run: Path, *, also_all: bool = False) -> None:
    moving = _moving(folder)
    if moving is None or not (also_all or _is_partial(folder, moving)):
        return
    for number, name in enumerate(moving.names):
        output, before = folder / "files" / name, folder / "before" / str(number)
        with suppress(OSError), parent(run, name) as above:
            if not os.path.lexists(output) and os.path.lexists(run / name):
                if fingerprint(run, name) != moving.fingerprints[number]:
                    continue  # another task has written it since
                output.parent.mkdir(parents=True, exist_ok=True)
                os.rename(output.name, output, src_dir_fd=above)
            if os.path.lexists(before):
                os.rename(before, output.name, dst_dir_fd=above)
    _remove_made(moving, run)
    (folder / "outputs").unlink(missing_ok=True)


def superseded() -> TaskFailed:
    """Return the error of an attempt whose own folder was taken away."""
    return TaskFailed(Cause.LOST, "another attempt of the task has begun, and this one changes nothing any more")

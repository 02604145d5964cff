"""Moves a command's old outputs aside while it runs in the workflow's directory, and settles them when it has ended.

    <project>/.warrener/outputs/jobs/<key>        the `_Plan`, which is on disk before anything is moved
    <project>/.warrener/outputs/jobs/<key>.done   the same, renamed when the job has succeeded
    <project>/.warrener/outputs/old/<key>/        the old outputs, without their names; see `hidden_names`
    <site>/work/<attempt>/swap                    a symbolic link to the plan

Files are only renamed. For those on another file system, a `.warrener` beside the output serves instead. The key stands
for the job's outputs, so the next job that has them finds the plan of one that was killed, and settles it first. Every
step can be repeated, because a path holds a new file exactly while its old one is aside. All methods block on disk I/O.

Nothing tells a file that a person saves in an output directory from one that the job writes there. An old file is
therefore deleted only if it is an unedited result and the job has made its path again. All others go to the backups.
"""

from __future__ import annotations

import errno
import json
import os
import stat
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.delivery import STATE_DIR_NAME, add_backup_suffix, create_private_subdirectory, new_backup_name
from warrener.files.digests import lock
from warrener.files.directory_store import sync_files
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.files.patterns import PathPatterns, iter_parents
from warrener.files.workspace import format_names, iter_project_files, select_intact_places
from warrener.fs.ignore_file import create_ignore_file
from warrener.fs.safe_io import open_directory, open_regular_file, write_atomically, write_new_file
from warrener.fs.site_layout import SiteLayout
from warrener.fs.tree_removal import remove_entry
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import AttemptRef
from warrener.targets.processes import ProcessIdentity, get_current_process, is_alive
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.project.hidden_names import allow_writing, hide_names, rename, restore_names
from warrener_services.job_submission.project.old_outputs import (
    SHARING_ADVICE,
    OldOutputs,
    examine_old_outputs,
    list_versions,
)
from warrener_services.job_submission.project.output_makers import OUTPUTS_DIR, USER, Maker, OutputMakers, hash_name
from warrener_services.job_submission.project.output_places import OutputPlaces, choose_state_dir


class _Plan(NamedTuple):
    """What was at the paths of a job's outputs. `OldOutputs` explains `staying`, `leaving` and `foreign`.

    Attributes:
        work_dir: The directory of the attempt, which exists as long as anything may still settle the plan.
        attempt_dir: The directory that its target has for it from when it is started.
        worker: The process that has started it.
        job: Its `Maker`.
        checkpoint: If the job continues in later attempts, which then need its files, the name of its checkpoint.
        keeps: Whether the job has `old_outputs: keep`.
        backups: The directory of the state directory to which files go that must not be deleted.
        places: The real target of each link through which the job writes.
        state_dirs: The result of `choose_state_dir` for each of those.
    """

    work_dir: str
    attempt_dir: str
    worker: Sequence[object]
    job: Sequence[str]
    checkpoint: str
    keeps: bool
    backups: str
    outputs: Sequence[str]
    staying: dict[str, str]
    leaving: Sequence[str]
    foreign: Sequence[str]
    places: dict[str, str] = {}  # noqa: RUF012 - it is never modified
    state_dirs: dict[str, str] = {}  # noqa: RUF012 - it is never modified


def describe_job(dispatch: Dispatch) -> Maker:
    """Return what the records say about the outputs of an attempt."""
    return Maker(f"{dispatch.workflow}/{dispatch.task_name}", dispatch.run)


def has_open_swap(directory: Path, spec: JobSpec, task: str) -> bool:
    """Return whether a job with these outputs is running, or was killed and has not been settled yet."""
    return any(_locate_plan(directory, spec.outputs, name).exists() for name in ("", task))


def check_complete(directory: Path, spec: JobSpec, task: str, places: Container[str] = ()) -> None:
    """Raise `TaskFailedError` if a job that has not succeeded may have written what is at the paths of its outputs."""
    makers = OutputMakers(directory)
    versions = list_versions(directory, spec.outputs, places)
    is_open = has_open_swap(directory, spec, task)
    if names := [name for name in versions if is_open or (makers.find(name, versions[name]) or USER).has_failed]:
        message = f"a job that has not succeeded has left {format_names(names)}, so it has to run"
        raise TaskFailedError(FailureCause.REJECTED, message)


def _locate_plan(directory: Path, outputs: Iterable[str], task: str) -> Path:
    """Return the path of a plan. Jobs that keep their old outputs may share them, so their keys have their task."""
    return directory / OUTPUTS_DIR / "jobs" / hash_name(json.dumps([sorted(outputs), task]))


class OutputSwaps:
    """The swaps of one worker's jobs. The methods may raise `OSError`.

    Attributes:
        unsettled: The attempts that may have a swap.
    """

    def __init__(self, site: SiteLayout, access: LocalAccess) -> None:
        self._site = site
        self._access = access
        self.unsettled: set[AttemptRef] = set()
        self._watched: set[AttemptRef] = set()
        """Those that this process has begun. Any other may have ended long ago, and the user may have added files."""

    def settle_earlier(self, dispatch: Dispatch, spec: JobSpec, directory: Path) -> list[str]:
        """Settle what killed jobs have left of a job's outputs, and return warnings for the user.

        Raises:
            TaskFailedError: If another job is writing them.
        """
        job = describe_job(dispatch)
        checkpoint = _name_checkpoint(dispatch, spec)
        warnings = list[str]()
        for path in (_locate_plan(directory, spec.outputs, name) for name in ("", job.task)):  # Under either setting.
            with lock(path):
                if (swap := _Swap.load(path)) and not (checkpoint and swap.plan.checkpoint == checkpoint):
                    warnings += self._settle_earlier(swap, job)
        return warnings

    def claim_places(self, spec: JobSpec, directory: Path) -> dict[str, str]:
        """Return the real target of each link through which a job will write, and record that these are places.

        Raises:
            TaskFailedError: If this worker may not write there.
        """
        places = OutputPlaces(directory, spec, self._access).list_targets()
        for name, target in places.items():
            if Path(target).is_dir() and os.access(directory, os.W_OK):
                _create_state(directory)
                OutputMakers(directory).record(name, "directory", USER)
        return places

    def begin(
        self,
        dispatch: Dispatch,
        spec: JobSpec,
        directory: Path,
        upstream: FileView,
        delivered: Sequence[str] = (),
        *,
        places: dict[str, str],
    ) -> None:
        """Clear the way for a job whose directory exists. Raise `TaskFailedError` if it must not start.

        `delivered` has the inputs that were copied into the project for it, and `places` comes from `claim_places`.
        """
        ref = dispatch.ref
        job = describe_job(dispatch)
        keeps = spec.old_outputs_rule == "keep"
        path = _locate_plan(directory, spec.outputs, job.task if keeps else "")
        if not path.parent.exists():
            if keeps and not os.access(directory, os.W_OK):
                return
            _create_state(directory)
        work_dir = str(self._link(ref).parent)
        attempt_dir = str(self._site.attempts_dir.absolute() / ref.file_name)
        checkpoint = "" if keeps else _name_checkpoint(dispatch, spec)
        with lock(path):
            self.settle_earlier(dispatch, spec, directory)
            if checkpoint and (continued := _Swap.load(path)):
                old = OldOutputs(continued.plan.staying, continued.plan.leaving, continued.plan.foreign)
            else:
                old = examine_old_outputs(directory, spec, job, upstream, delivered, places=places)
            for parent in {(directory / name).parent for name in _list_outermost(old.leaving)}:
                self._access.resolve(parent, writing=True)
            state_dirs = {name: choose_state_dir(target, self._access) for name, target in places.items()}
            plan = _Plan(
                work_dir, attempt_dir, get_current_process(), job[:2], checkpoint, keeps,
                new_backup_name(), spec.outputs, old.staying, old.leaving, old.foreign, places, state_dirs,
            )  # fmt: skip
            self.unsettled.add(ref)
            self._watched.add(ref)
            self._link(ref).symlink_to(path)
            swap = _Swap(path, plan)
            swap.save()
            swap.set_aside()

    def _settle_earlier(self, swap: _Swap, job: Maker) -> list[str]:
        if swap.is_done:
            return swap.finish()
        if swap.job == job or not swap.is_running():
            # The user may have worked on the files since.
            saved = swap.roll_back(None)
            return [f"moved what an interrupted job had written to {place}" for place in saved]
        if swap.plan.keeps:
            return []
        other = f"{swap.job.task.partition('/')[2]} of run {swap.job.run}"
        advice = SHARING_ADVICE if swap.job.run == job.run else "run it again when that has ended"
        raise TaskFailedError(FailureCause.REJECTED, f"{other} is writing {format_names(swap.plan.outputs)}; {advice}")

    def commit(self, ref: AttemptRef) -> list[str]:
        """Dispose of the old outputs of a job that has succeeded, and return warnings for the user.

        Raises:
            TaskFailedError: If they have been put back meanwhile.
        """
        if (path := self._find_plan(ref)) is None:
            return []
        with lock(path):
            swap = _Swap.load(path)
            is_own = swap is not None and swap.plan.work_dir == str(self._link(ref).parent)
            if not is_own and self._link(ref).with_suffix(".undone").exists():
                raise TaskFailedError(FailureCause.LOST, "the job's old outputs were put back before it had ended")
            return swap.finish(is_watched=self._stop_watching(ref)) if swap is not None and is_own else []

    def roll_back(self, ref: AttemptRef, *, is_late: bool = False) -> list[Path]:
        """Put back the old outputs of a job that has not succeeded, and return the directories with its own.

        With `is_late`, the job may have ended long ago, so its files go to the backups.
        """
        is_late |= not self._stop_watching(ref)
        if (path := self._find_plan(ref)) is None:
            return []
        with lock(path):
            swap = _Swap.load(path)
            if swap is None or swap.plan.work_dir != str(self._link(ref).parent):
                return []
            if swap.is_done:
                swap.finish()
            elif swap.plan.checkpoint:
                _Swap(path, swap.plan._replace(work_dir="")).save()
            else:
                return swap.roll_back(None if is_late else self._site.get_failed_dir(ref).absolute())
        return []

    def _stop_watching(self, ref: AttemptRef) -> bool:
        was_watched = ref in self._watched
        self._watched.discard(ref)
        return was_watched

    def _find_plan(self, ref: AttemptRef) -> Path | None:
        return self._link(ref).readlink() if self._link(ref).is_symlink() else None

    def _link(self, ref: AttemptRef) -> Path:
        return self._site.get_attempt_work_dir(ref).absolute() / "swap"


def _name_checkpoint(dispatch: Dispatch, spec: JobSpec) -> str:
    return "{} {}".format(*dispatch.checkpoint_ref) if spec.checkpoint else ""


def _create_state(directory: Path) -> None:
    (directory / STATE_DIR_NAME).mkdir(exist_ok=True)
    create_ignore_file(str(directory / STATE_DIR_NAME / ".gitignore"))
    create_private_subdirectory((directory / STATE_DIR_NAME).resolve(), "outputs")
    for name in ("made", "jobs"):
        (directory / OUTPUTS_DIR / name).mkdir(parents=True, exist_ok=True)


class _Swap:
    """One plan, and the steps that carry it out."""

    def __init__(self, path: Path, plan: _Plan, *, is_done: bool = False) -> None:
        self._path = path
        self._directory = path.parents[3]
        self._makers = OutputMakers(self._directory)
        self._aside = f"outputs/old/{path.name}"
        self.plan = plan
        self.job = Maker(plan.job[0], plan.job[1])
        self.is_done = is_done

    @classmethod
    def load(cls, path: Path) -> _Swap | None:
        """Return the swap whose plan has a path. A torn plan is none, because nothing was moved before it was whole."""
        for file in (path.with_suffix(".done"), path):
            with suppress(FileNotFoundError, ValueError), open_regular_file(file) as stream:
                return cls(path, _Plan(*json.load(stream)), is_done=file != path)
        return None

    def save(self) -> None:
        with open_directory(self._path.parent.resolve()) as dir_fd:
            data = json.dumps(self.plan).encode()
            write_atomically(dir_fd, self._path.name, data, mode=0o666, sync=bool(self.plan.leaving))
            if self.plan.leaving:
                os.fsync(dir_fd)

    def is_running(self) -> bool:
        """Return whether the job may still write. A worker settles the jobs of its predecessor when it starts."""
        is_known = Path(self.plan.attempt_dir).exists() or is_alive(ProcessIdentity._make(self.plan.worker))
        return bool(self.plan.work_dir) and Path(self.plan.work_dir).exists() and is_known

    def set_aside(self) -> None:
        self._restore_names()  # An earlier attempt with the same checkpoint may have hidden them.
        for name in _list_outermost(self.plan.leaving):
            if self._find_aside(name) is None:
                with suppress(FileNotFoundError):
                    self._move(name, (state / self._aside for state in self._list_state_dirs(name)))
        for state in self._list_used_state_dirs():
            hide_names(state / self._aside, self.plan.leaving)

    def _restore_names(self) -> None:
        for state in self._list_used_state_dirs():
            restore_names(state / self._aside, self.plan.leaving)

    def roll_back(self, failed_dir: Path | None) -> list[Path]:
        """Move what the job has written to a directory or else to the backups, which it returns, and undo the rest."""
        if self.plan.work_dir:
            with suppress(OSError):
                write_new_file(f"{self.plan.work_dir}/swap.undone", b"")
        self._restore_names()
        asides = {name: self._find_aside(name) for name in _list_outermost(self.plan.leaving)}
        in_place = PathPatterns(name for name, aside in asides.items() if aside is None)
        versions = self._list_changed()
        failed = self.job._replace(has_failed=True)
        kept = set[Path]()
        written = [name for name in versions if name not in in_place]
        new = [] if self.plan.keeps else [name for name in written if name not in self.plan.staying]
        for name in {*written}.difference(new):
            if versions[name] != "directory":
                self._makers.record(name, versions[name], failed)
        for name in _list_outermost(new):
            with suppress(OSError):
                (self._directory / name).rmdir()
                continue
            # A directory or a pattern may have a file of the user, and the job may have moved an older file here.
            is_single = name in self.plan.outputs and versions[name] != "directory"
            is_own = is_single and self._locate(name).lstat().st_mtime_ns >= self._started_ns
            first = [failed_dir] if failed_dir and is_own else []
            kept.add(self._move(name, chain(first, self._iter_backup_dirs(name)), is_final=True))
        for name, aside in asides.items():
            if aside is not None:
                self._put_back(name, aside)
        sync_files([str(self._locate(name)) for name in asides if self._locate(name).is_file()])
        self._remove()
        return sorted(kept)

    def finish(self, *, is_watched: bool = False) -> list[str]:
        """Record the new outputs, and delete the old ones or move them to the backups. Return warnings."""
        self._restore_names()
        if not self.is_done:
            for name in _list_outermost(self.plan.leaving):
                if self._is_unlinked(name) and (aside := self._find_aside(name)):
                    self._put_back(name, aside)
            for name in self.plan.leaving:
                self._makers.forget(name)
            self._record_new(is_watched=is_watched)
            self._path.rename(self._path.with_suffix(".done"))
            sync_files([str(self._path)] if self.plan.leaving else [])
        results = {*self.plan.leaving}.difference(self.plan.foreign)
        saved = dict[str, Path]()
        for state in self._list_used_state_dirs():
            for name, path, stats in [*iter_project_files(state / self._aside, ["*", ".*"], places=())]:
                is_replaced = name in results and os.path.lexists(self._locate(name))
                if not is_replaced and not stat.S_ISDIR(stats.st_mode):
                    saved[name] = _create_backup_dir(state, self.plan.backups)
                    with allow_writing(path.parent):
                        _keep(path, saved[name] / name)
        self._remove()
        where = format_names(sorted({*map(str, saved.values())}))
        return [f"moved the old {format_names(sorted(saved))} to {where}, in case it is yours"] if saved else []

    @cached_property
    def _intact_places(self) -> dict[str, str]:
        """The places that the job has not removed or replaced, as `rm -r` on the link does."""
        return select_intact_places(self._directory, self.plan.places)

    def _find_place(self, name: str) -> str | None:
        return next((path for path in (name, *iter_parents(name)) if path in self.plan.places), None)

    def _is_unlinked(self, name: str) -> bool:
        """Return whether an old output was in a place to which its path no longer leads."""
        place = self._find_place(name)
        return place is not None and place not in self._intact_places

    def _locate(self, name: str) -> Path:
        """Return the path of an output, which for a place is not its link."""
        return self._directory / self._intact_places.get(name, name)

    def _put_back(self, name: str, aside: Path) -> None:
        if (place := self._find_place(name)) is None:
            path = self._directory / name
            for link in filter(self._is_new_link, reversed([*iter_parents(name)])):
                self._move(link, self._iter_backup_dirs(link), is_final=True)
        else:
            path = Path(self.plan.places[place] + name.removeprefix(place))
            if os.path.lexists(path):  # The job has written it before it removed the link.
                _keep(path, _create_backup_dir(Path(self.plan.state_dirs[place]), self.plan.backups) / name)
        rename(aside, path)

    def _record_new(self, *, is_watched: bool) -> None:
        for name, version in self.plan.staying.items():
            maker = self._makers.find(name, version)
            if version == "directory" and maker is None and not self.plan.keeps:
                self._makers.record(name, version, USER)
            elif maker is not None and maker.has_failed:
                self._makers.forget(name)
        for name, version in self._list_changed().items() if is_watched else ():
            before = self.plan.staying.get(name)
            # What the job has merely added to is no more its own than it was before.
            if before is None or (not self.plan.keeps and self._makers.find(name, before)):
                self._makers.record(name, version, self.job)

    def _list_changed(self) -> dict[str, str]:
        """Return the versions of the outputs that are new or changed, unless another job of the run has made them."""
        versions = list_versions(self._directory, self.plan.outputs, self._intact_places)
        changed = {name: version for name, version in versions.items() if self.plan.staying.get(name) != version}
        links = PathPatterns(filter(self._is_new_link, {parent for name in changed for parent in iter_parents(name)}))
        changed = {name: version for name, version in changed.items() if name not in links}
        makers = {name: self._makers.find(name, version) for name, version in changed.items() if version != "directory"}
        others = {name for name, one in makers.items() if one and one.run == self.job.run and one.task != self.job.task}
        others.update([parent for name in others for parent in iter_parents(name)])
        return {name: version for name, version in changed.items() if name not in others}

    @cached_property
    def _started_ns(self) -> int:
        """When the plan was saved, by the clock of the project's file system."""
        return self._path.lstat().st_mtime_ns

    def _is_new_link(self, name: str) -> bool:
        """Return whether the job has made a path lead to files elsewhere, which are then not its own."""
        path = self._directory / name
        return name not in self._intact_places and path.is_symlink() and path.lstat().st_ctime_ns > self._started_ns

    def _remove(self) -> None:
        for state in self._list_used_state_dirs():
            with suppress(FileNotFoundError), open_directory((state / self._aside).parent.resolve()) as parent_fd:
                remove_entry(parent_fd, self._path.name)
        for state in map(Path, self.plan.state_dirs.values()):
            with suppress(OSError):  # It stays if it has backups.
                for directory in (state / "outputs/old", state / "outputs", state):
                    directory.rmdir()
        self._path.with_suffix(".done").unlink(missing_ok=True)
        self._path.unlink(missing_ok=True)

    def _list_used_state_dirs(self) -> list[Path]:
        """Return the state directories in which old outputs are waiting."""
        states = {state for name in _list_outermost(self.plan.leaving) for state in self._list_state_dirs(name)}
        return sorted(state for state in states if (state / self._aside).is_dir())

    def _list_state_dirs(self, name: str) -> list[Path]:
        """Return the project's state directory, and the one beside an output in case that is on another file system."""
        if (place := self._find_place(name)) is not None:
            return [self._directory / STATE_DIR_NAME, Path(self.plan.state_dirs[place])]
        outputs = PathPatterns(self.plan.outputs)
        parent = next((parent for parent in iter_parents(name) if parent not in outputs), "")
        nearby = f"{parent}/{STATE_DIR_NAME}" if parent else f"{STATE_DIR_NAME}-old"  # The first may be a link.
        return [self._directory / STATE_DIR_NAME, self._directory / nearby]

    def _iter_backup_dirs(self, name: str) -> Iterator[Path]:
        for state in self._list_state_dirs(name):
            yield _create_backup_dir(state, f"{self.plan.backups}-unfinished")

    def _find_aside(self, name: str) -> Path | None:
        return next(
            filter(os.path.lexists, (state / self._aside / name for state in self._list_state_dirs(name))), None
        )

    def _move(self, name: str, targets: Iterable[Path], *, is_final: bool = False) -> Path:
        """Rename an output into the first of some directories that is on its file system, and return that."""
        move = _keep if is_final else rename
        for target in targets:
            try:
                move(self._locate(name), target / name)
            except OSError as error:
                if error.errno not in (errno.EXDEV, errno.EBUSY):
                    raise
            else:
                return target
        message = f"{name} cannot be moved, as it is a mount point; declare what is in it, or add `old_outputs: keep`"
        raise TaskFailedError(FailureCause.REJECTED, message)


def _keep(source: Path, target: Path) -> None:
    """Move a file or a directory to where it is kept for people."""
    while os.path.lexists(target):
        target = target.with_name(f"{target.name}~")
    rename(source, target)
    with open_directory(target.parent.resolve()) as dir_fd:
        add_backup_suffix(target.name, dir_fd)


def _create_backup_dir(state_dir: Path, name: str) -> Path:
    create_private_subdirectory(state_dir.resolve(), "backups")
    return state_dir / name


def _list_outermost(names: Sequence[str]) -> list[str]:
    known = {*names}
    return [name for name in names if known.isdisjoint(iter_parents(name))]

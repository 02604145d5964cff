"""Lets remote jobs without declared files share the run directory with all other tasks.

Such jobs work in a second run directory on their target. Before one starts, the changes to the real directory are
pushed there. When it has ended, the changes there are pulled, with large files as remote links. Other jobs may be
working in both directories, so only the entries that have changed are touched. To find those, the versions that each
entry had on both hosts after its last transfer are recorded in `<site>/replaced/<run>/<store>.synced`.

The host detects purges (see `synced_run_dir.py` in the HPC plug-in), but not all of those that happen while a job runs.
A file that was deleted there is therefore never destroyed here, but moved to `<site>/replaced/<run>/deleted/`.

If jobs cannot share a directory on their target, each attempt has its own copy and its own record. Two jobs that change
the same file at the same time then conflict, and the second one to end fails.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from weakref import WeakValueDictionary

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import JobFile, WaitReporter, collect_files, hash_file, open_parent
from warrener.fs.remote_links import lock_remote_link
from warrener.fs.safe_io import open_directory, open_regular_file, read_regular_file, write_atomically
from warrener.fs.shared_files import (
    PURGE_MARKER,
    apply_changes,
    copy_out,
    find_changes,
    is_file_version,
    is_portable,
    is_shared_name,
    list_versions,
    wait_for_timestamps,
)
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.targets.base import EphemeralFileTarget
from warrener.workflows.job_inputs import JobInput
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.file_stager import JobFileStager, translate_os_errors
from warrener_services.job_submission.remote_files import RemoteFileManager
from warrener_services.job_submission.undeclared_files import format_names

_BATCH_FILES = 2_000
_MAX_RECORD_BYTES = 128 * 1024 * 1024
_TRANSFER_DIR = "synced"
_CONFLICT_FILE = "conflict"
"""In an attempt's directory, the error with which the job must fail because its changes may have been lost."""
_SCRIPT_PATTERN = re.compile(
    "py|ipynb|sh|bash|zsh|r|rmd|qmd|pl|pm|rb|jl|js|mjs|ts|lua|m|php|tcl|awk|sed|sql|jar|smk|nf|mk|makefile|snakefile",
    re.IGNORECASE,
)
"""The suffixes and names of programs that need not be executable."""

_Versions = dict[str, str]


@dataclass
class _RunState:
    """The transfers of one run. One that began after a job had asked for it also serves that job."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    pushed_s: float = 0.0
    pulled_s: float = 0.0
    jobs: set[AttemptRef] = field(default_factory=set)
    """The jobs that may be changing the remote directory."""
    values: set[str] = field(default_factory=set)
    """The stored values that have been sent for those jobs."""


class RunDirectorySync:
    """Synchronizes the run directories of a site with those on a remote target."""

    def __init__(self, stager: JobFileStager, file_manager: RemoteFileManager, remote_site: SiteLayout) -> None:
        self._stager, self._file_manager = stager, file_manager
        self._site, self._remote_site = file_manager.store.site, remote_site
        self.is_per_attempt = isinstance(file_manager.target, EphemeralFileTarget) or bool(stager.stored_runs)
        self._runs = WeakValueDictionary[RunId | AttemptRef, _RunState]()
        self._install_lock = asyncio.Lock()
        self._states: dict[AttemptRef, _RunState] = {}

    def add_job(self, ref: AttemptRef) -> None:
        """Note that a job may change the remote directory, until `remove_job`."""
        self._states[ref] = self._get_state(ref)
        self._states[ref].jobs.add(ref)

    def remove_job(self, ref: AttemptRef) -> None:
        """Forget a job, if it is known."""
        if (state := self._states.pop(ref, None)) is not None:
            state.jobs.remove(ref)
            if not state.jobs:
                state.values.clear()

    async def clean_up(self, ref: AttemptRef) -> None:
        """Forget an attempt whose result has been reported."""
        self.remove_job(ref)
        if self.is_per_attempt:
            with suppress(OSError):
                await run_in_thread(self._get_record_path(ref).unlink)

    def _get_state(self, ref: AttemptRef) -> _RunState:
        return self._runs.setdefault(ref if self.is_per_attempt else ref.run, _RunState())

    def get_deletions_file(self, ref: AttemptRef) -> Path:
        """Return the `deletions_file` of an attempt's job."""
        if self.is_per_attempt:
            return self._stager.get_work_dir(ref).with_name(f"{ref.file_name}.job")
        return self._remote_site.replaced_dir / ref.run / f"{ref.file_name}.job"

    async def push(
        self, dispatch: Dispatch, values: Sequence[str], report_wait: WaitReporter, report_outage: WaitReporter
    ) -> list[str]:
        """Send the run's changed files, and the directories of some stored `values`, before a job starts.

        Returns:
            The symlinks that cannot be sent.

        Raises:
            TaskFailedError: If a file cannot be transferred.
        """
        state, asked_s, skipped = self._get_state(dispatch.ref), time.monotonic(), list[str]()
        run_dir = self._stager.get_run_dir(dispatch)
        with translate_os_errors("cannot send the run's files to the target"):
            if await run_in_thread(lambda: self._get_record_path(dispatch.ref).exists() or any(run_dir.glob("*"))):
                await self._file_manager.wait_for_connection(report_outage)
                async with state.lock:
                    if state.pushed_s <= asked_s:
                        started_s = time.monotonic()
                        skipped = await self._push(dispatch, report_wait, is_idle=not state.jobs)
                        state.pushed_s = started_s
                    if unsent := {*values} - state.values:
                        await self._send_values(dispatch, unsent, report_wait)
                        state.values |= unsent
        self.add_job(dispatch.ref)
        return skipped

    async def _push(self, dispatch: Dispatch, report_wait: WaitReporter, *, is_idle: bool) -> list[str]:
        old_here, old_there = await run_in_thread(self._read_record, dispatch)
        here = await run_in_thread(list_versions, self._stager.get_run_dir(dispatch))
        changes = find_changes(old_here, here)
        there, is_purged = await self._list_remote(dispatch, is_complete=not old_there)
        if is_idle or is_purged:
            changes |= {name: version for name, version in here.items() if name not in there}
        if not is_idle:  # The next pull reports these conflicts.
            changes = {n: v for n, v in changes.items() if n not in there or there[n] == old_there.get(n)}
        skipped = _remove_outside_links(changes, old_here)
        for batch in _split(changes):
            names = {name for name, version in batch.items() if is_file_version(version)}
            files = await run_in_thread(_describe_files, self._stager.get_run_dir(dispatch), names)
            await run_in_thread(wait_for_timestamps, self._stager.get_run_dir(dispatch), names)
            versions = await self._send(dispatch, files, batch, report_wait)
            for name in batch.keys() & versions.keys():
                old_here[name], old_there[name] = batch[name], versions[name]
            await run_in_thread(self._write_record, dispatch, old_here, old_there)
        if is_purged:
            await self._send_values(dispatch, {*self._get_state(dispatch.ref).values}, report_wait)
            there, _ = await self._list_remote(dispatch, is_complete=True)
            for name in old_there.keys() - there.keys():  # The purge may still be in progress.
                old_here[name] = old_there[name] = ""
            await run_in_thread(self._write_record, dispatch, old_here, old_there)
        return skipped

    async def _send_values(self, dispatch: Dispatch, names: Collection[str], report_wait: WaitReporter) -> None:
        entries = (await run_in_thread(collect_files, self._stager.get_run_dir(dispatch), names)).values()
        others = {e.name: f"link {e.link}" if e.link else "directory" for e in entries if e.kind != "file"}
        await self._send(dispatch, [entry for entry in entries if entry.kind == "file"], others, report_wait)

    async def _send(
        self, dispatch: Dispatch, files: Sequence[JobFile], versions: _Versions, report_wait: WaitReporter
    ) -> _Versions:
        run_dir, directory = self._stager.get_run_dir(dispatch), self._get_remote_transfer_dir(dispatch)
        inputs = [JobInput(file, run_dir / file.name, "run") for file in files]
        try:
            await self._stager.upload_copies(dispatch, inputs, directory, report_wait)
        except OSError:  # A task that is still running may have changed or deleted a file.
            inputs = await run_in_thread(
                _take_snapshot, inputs, run_dir, self._get_transfer_dir(dispatch).with_name("snapshot")
            )
            await self._stager.upload_copies(dispatch, inputs, directory, report_wait)
        changes = {name: version for name, version in versions.items() if not is_file_version(version)}
        changes |= {i.file.name: versions.get(i.file.name, "file new") for i in inputs}
        return await self._file_manager.target.update_run_files(directory, self.get_remote_dir(dispatch), changes)

    async def pull(self, dispatch: Dispatch, spec: JobSpec, log: Callable[[str], object]) -> list[str]:
        """Bring the changes on the target into the run directory, after a job has ended, and `log` the deletions.

        Returns:
            The symlinks that cannot be brought.

        Raises:
            TaskFailedError: If a file cannot be transferred, has been changed on both hosts, or would hide a program
                of the workflow's directory.
        """
        self.add_job(dispatch.ref)
        state, asked_s, skipped = self._states[dispatch.ref], time.monotonic(), list[str]()
        with translate_os_errors("cannot get the job's files from the target"):
            async with state.lock:
                if state.pulled_s <= asked_s:
                    started_s = time.monotonic()
                    skipped = await self._pull(dispatch, spec, log)
                    state.pulled_s = started_s
            self.remove_job(dispatch.ref)
            with suppress(FileNotFoundError):
                path = self._site.work_dir / dispatch.ref.file_name / _CONFLICT_FILE
                message = await run_in_thread(read_regular_file, path, _MAX_RECORD_BYTES)
                raise TaskFailedError(FailureCause.REJECTED, message.decode(errors="replace"))
        return skipped

    async def _pull(self, dispatch: Dispatch, spec: JobSpec, log: Callable[[str], object]) -> list[str]:
        old_here, old_there = await run_in_thread(self._read_record, dispatch)
        there, is_purged = await self._list_remote(dispatch, is_complete=not old_there)
        changes = find_changes(old_there, old_there | there if is_purged else there)
        skipped = _remove_outside_links(changes, old_there)
        run_dir, source = self._stager.get_run_dir(dispatch), self._get_remote_transfer_dir(dispatch)
        directory, host = self._get_transfer_dir(dispatch), self._file_manager.store.host
        deleted_dir = self._site.replaced_dir / dispatch.run / "deleted" / f"{dispatch.n}-{dispatch.attempt}"
        jobs, deleted = [*self._get_state(dispatch.ref).jobs], list[str]()

        def install(batch: _Versions) -> None:
            here, accepted, error = list_versions(run_dir), {}, ""
            hidden = self._find_hidden_programs(spec, batch, directory)
            for name, version in batch.items():
                if name in hidden:
                    old_here[name] = "rejected"  # This is no entry's version, so the next push undoes the change.
                    error = (
                        f"{name} was written on {host}, and later tasks would use it instead of {hidden[name]}; "
                        "if that is intended, add it to the outputs of the job that writes it, or else rename it"
                    )
                elif name not in here or here[name] == old_here.get(name):
                    accepted[name] = version
                    if not version and is_file_version(here.get(name)):
                        _keep_deleted(run_dir, name, deleted_dir)
                        deleted.append(name)
                elif _are_equal(name, directory, version, run_dir, here[name]) and not (
                    self.is_per_attempt and name not in spec.files and _are_separate_writes(version, here[name])
                ):
                    old_here[name] = here[name]
                elif version:
                    where = "in this job's copy of the run directory" if self.is_per_attempt else f"on {host}"
                    error = (
                        f"{name} was changed both {where} and by a task elsewhere; "
                        "order the tasks that write it with `needs`, or let them write different files"
                    )
            for ref in jobs if error else ():  # Any of the jobs may have made the change that is lost.
                _write_file(self._site.work_dir / ref.file_name / _CONFLICT_FILE, os.fsencode(error))
            old_here.update(apply_changes(directory, run_dir, accepted))
            old_there.update(batch)
            self._write_record(dispatch, old_here, old_there)
            shutil.rmtree(directory, ignore_errors=True)

        for batch in _split(changes):
            copied: _Versions = {}
            if files := [name for name, version in batch.items() if is_file_version(version)]:
                versions = await self._file_manager.target.copy_run_files(source, self.get_remote_dir(dispatch), files)
                copied = {name: versions[name] for name in files if is_file_version(versions.get(name))}
                await run_in_thread(lambda: self._site.work_dir.mkdir(mode=0o700, parents=True, exist_ok=True))
                await self._stager.download_files(dispatch, [*copied], source, directory, may_keep=True)
            async with self._install_lock:
                await run_in_thread(install, {n: v for n, v in batch.items() if not is_file_version(v)} | copied)
        if deleted:
            log(f"note: deleted on {host}: {format_names(sorted(deleted))}; the local copies are in {deleted_dir}\n")
        return skipped

    def _find_hidden_programs(self, spec: JobSpec, changes: _Versions, directory: Path) -> dict[str, Path]:
        """Return the changes, whose files are in `directory`, that would hide different programs of the workflow."""
        try:
            project_dir = self._stager.access.resolve_workflow_directory(spec.directory, spec.directory_inode)
        except TaskFailedError:  # Then jobs get no files from it.
            return {}
        return {
            name: program
            for name, version in changes.items()
            if version
            and not name.startswith(f"{spec.results_dir}/")
            and (program := _find_hidden_program(name, version, project_dir))
            and not (program == project_dir / name and _are_equal(name, directory, version, project_dir, "file source"))
        }

    async def _list_remote(self, dispatch: Dispatch, *, is_complete: bool) -> tuple[_Versions, bool]:
        """Return the versions in the remote directory, and whether the host has lost some of its files."""
        versions = await self._file_manager.target.list_run_files(
            self.get_remote_dir(dispatch), is_complete=is_complete
        )
        shared = await run_in_thread(lambda: {n: text for n, text in versions.items() if is_shared_name(n)})
        if shared and not await run_in_thread(self._get_record_path(dispatch.ref).exists):
            await run_in_thread(self._write_record, dispatch, {}, {})  # Or `push` might never repair a purge.
        return shared, PURGE_MARKER not in versions

    def _get_transfer_dir(self, dispatch: Dispatch) -> Path:
        return self._site.work_dir / dispatch.ref.file_name / _TRANSFER_DIR

    def get_remote_dir(self, dispatch: Dispatch) -> Path:
        """Return the directory on the target that is synchronized for an attempt."""
        if self.is_per_attempt:
            return self._stager.get_work_dir(dispatch.ref).with_name("run")
        return self._remote_site.get_run_dir(dispatch.run, dispatch.project)

    def _get_remote_transfer_dir(self, dispatch: Dispatch) -> Path:
        return self._stager.get_work_dir(dispatch.ref).with_name(_TRANSFER_DIR)

    def _get_record_path(self, ref: AttemptRef) -> Path:
        name = ref.file_name if self.is_per_attempt else self._file_manager.store.name
        return self._site.replaced_dir / ref.run / f"{name}.synced"

    def _read_record(self, dispatch: Dispatch) -> tuple[_Versions, _Versions]:
        with suppress(FileNotFoundError, ValueError, TypeError):
            here, there = json.loads(read_regular_file(self._get_record_path(dispatch.ref), _MAX_RECORD_BYTES))
            return dict(here), dict(there)
        return {}, {}

    def _write_record(self, dispatch: Dispatch, here: _Versions, there: _Versions) -> None:
        record = [{name: version for name, version in side.items() if version} for side in (here, there)]
        _write_file(self._get_record_path(dispatch.ref), json.dumps(record).encode())


def _write_file(path: Path, data: bytes) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open_directory(path.parent) as dir_fd:
        write_atomically(dir_fd, path.name, data)


def _take_snapshot(inputs: Sequence[JobInput], run_dir: Path, directory: Path) -> list[JobInput]:
    """Replace the files that are on this host with copies in `directory`, and leave out those that are gone."""
    copied = copy_out(run_dir, [i.file.name for i in inputs if not i.file.sha256], directory)
    copies = [i._replace(path=directory / i.file.name) for i in inputs if i.file.name in copied]
    return copies + [i for i in inputs if i.file.sha256 and os.path.lexists(i.path)]


def _keep_deleted(run_dir: Path, name: str, directory: Path) -> None:
    """Move a file or remote link from a run directory to the same path in another directory."""
    base = Path(name).name
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (
        suppress(FileNotFoundError),
        open_parent(run_dir, name) as old,
        open_parent(directory, name, create=True) as new,
    ):
        lock_remote_link(old, base)
        os.rename(base, base, src_dir_fd=old, dst_dir_fd=new)


def _find_hidden_program(name: str, version: str, project_dir: Path) -> Path | None:
    """Return the program, or the whole directory, of a workflow in whose place tasks would use a run's entry."""
    path = Path(name)
    if version.startswith("link ") and os.path.isdir(project_dir / path):  # noqa: PTH112 - never raises
        return project_dir / path
    candidates = [path, *path.parents]
    if path.name.startswith("__init__."):  # Python prefers packages and extension modules to plain modules.
        candidates.append(Path(f"{path.parent}.py"))
    elif path.suffix == ".so" or version.startswith("link "):
        candidates.append(path.with_name(f"{path.name.partition('.')[0]}.py"))
    return next(filter(_is_program, (project_dir / candidate for candidate in candidates)), None)


def _is_program(path: Path) -> bool:
    with suppress(OSError, RuntimeError):
        if path.is_file():
            if _SCRIPT_PATTERN.fullmatch(path.name.rpartition(".")[2]) or path.stat().st_mode & 0o111:
                return True
            with open_regular_file(path.resolve()) as file:
                return file.read(2) == b"#!"
    return False


def _describe_files(run_dir: Path, names: Collection[str]) -> list[JobFile]:
    """Describe the regular files with exactly these names, in which `*` is not a wildcard."""
    return [*collect_files(run_dir, names, exclude=lambda file: file.kind != "file" or file.name not in names).values()]


def _remove_outside_links(changes: _Versions, old: _Versions) -> list[str]:
    """Remove and return the symlinks that cannot be transferred. An entry that one has replaced counts as deleted."""
    links = [name for name, version in changes.items() if not is_portable(name, version)]
    for name in links:
        if name in old:
            changes[name] = ""
        else:
            del changes[name]
    return links


def _split(changes: _Versions) -> list[_Versions]:
    """Split changes into batches. Deletions come first, and a directory is deleted after its contents."""
    names = sorted(changes)
    items = [(n, "") for n in reversed(names) if not changes[n]] + [(n, changes[n]) for n in names if changes[n]]
    return [dict(items[start : start + _BATCH_FILES]) for start in range(0, len(items), _BATCH_FILES)]


def _are_separate_writes(version: str, other_version: str) -> bool:
    """Return whether two equal files may each have had the same text appended, so that both changes are needed.

    A file from an interrupted pull has the modification time of its original.
    """
    size_and_time, other = version.split()[2:4], other_version.split()[2:4]
    return is_file_version(version) and size_and_time[:1] != ["0"] and size_and_time[1:] != other[1:]


def _are_equal(name: str, directory: Path, version: str, other_directory: Path, other_version: str) -> bool:
    def describe(base: Path) -> JobFile | None:
        file = collect_files(base, [name]).get(name)
        return file and (file if file.sha256 else hash_file(base, file))._replace(mode=0)

    if is_file_version(version) and is_file_version(other_version):
        return describe(directory) == describe(other_directory)
    return version == other_version

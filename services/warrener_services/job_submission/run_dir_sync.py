"""Lets remote jobs without declared files share the run directory with all other tasks.

Such jobs work in a second run directory on their target. Before one starts, the changes to the real directory are
pushed there. When it has ended, the changes there are pulled, with large files as remote links. Other jobs may be
working in both directories, so only the entries that have changed are touched. To find those, the versions that each
entry had on both hosts after its last transfer are recorded in `<site>/replaced/<run>/<store>.synced`.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from weakref import WeakValueDictionary

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import JobFile, WaitReporter, collect_files, hash_file
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.shared_files import (
    PURGE_MARKER,
    apply_changes,
    copy_out,
    is_file_version,
    is_portable,
    is_shared_name,
    list_versions,
)
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.workflows.job_inputs import JobInput
from warrener_services.job_submission.file_stager import JobFileStager, translate_os_errors
from warrener_services.job_submission.remote_files import RemoteFileManager

_BATCH_FILES = 2_000
_MAX_RECORD_BYTES = 128 * 1024 * 1024
_TRANSFER_DIR = "synced"

_Versions = dict[str, str]


@dataclass
class _RunState:
    """The transfers of one run. One that began after a job had asked for it also serves that job."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    pushed_s: float = 0.0
    pulled_s: float = 0.0
    jobs: dict[AttemptRef, list[str]] = field(default_factory=dict)
    """The jobs that may be changing the remote directory, each with the files to which its changes may be lost."""
    values: set[str] = field(default_factory=set)
    """The stored values that have been sent for those jobs."""


class RunDirectorySync:
    """Synchronizes the run directories of a site with those on a remote target."""

    def __init__(self, stager: JobFileStager, file_manager: RemoteFileManager, remote_site: SiteLayout) -> None:
        self._stager, self._file_manager = stager, file_manager
        self._site, self._remote_site = file_manager.store.site, remote_site
        self._runs = WeakValueDictionary[RunId, _RunState]()
        self._states: dict[AttemptRef, _RunState] = {}

    def add_job(self, ref: AttemptRef) -> None:
        """Note that a job may change the remote directory, until `remove_job`."""
        self._states[ref] = self._runs.setdefault(ref.run, _RunState())
        self._states[ref].jobs.setdefault(ref, [])

    def remove_job(self, ref: AttemptRef) -> None:
        """Forget a job, if it is known."""
        if (state := self._states.pop(ref, None)) is not None:
            del state.jobs[ref]
            if not state.jobs:
                state.values.clear()

    async def push(
        self, dispatch: Dispatch, values: Sequence[str], report_wait: WaitReporter, report_outage: WaitReporter
    ) -> list[str]:
        """Send the run's changed files, and the directories of some stored `values`, before a job starts.

        Returns:
            The symlinks that cannot be sent.

        Raises:
            TaskFailedError: If a file cannot be transferred.
        """
        state, asked_s, skipped = self._runs.setdefault(dispatch.run, _RunState()), time.monotonic(), list[str]()
        run_dir = self._stager.get_run_dir(dispatch)
        with translate_os_errors("cannot send the run's files to the target"):
            if await run_in_thread(lambda: self._get_record_path(dispatch).exists() or any(run_dir.glob("*"))):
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
        changes = _find_changes(old_here, here)
        if not changes and not here:
            return []
        there = await self._list_remote(dispatch, old_here, old_there)
        changes |= _find_changes(old_here, here)
        if is_idle:  # No job has deleted these, so a purge has.
            changes |= {name: version for name, version in here.items() if name not in there}
        else:  # The next pull reports these conflicts.
            changes = {n: v for n, v in changes.items() if n not in there or there[n] == old_there.get(n)}
        skipped = _remove_outside_links(changes, old_here)
        for batch in _split(changes):
            names = {name for name, version in batch.items() if is_file_version(version)}
            files = await run_in_thread(_describe_files, self._stager.get_run_dir(dispatch), names)
            others = {name: version for name, version in batch.items() if not is_file_version(version)}
            versions = await self._send(dispatch, files, others, report_wait)
            for name in batch.keys() & versions.keys():
                old_here[name], old_there[name] = batch[name], versions[name]
            await run_in_thread(self._write_record, dispatch, old_here, old_there)
        return skipped

    async def _send_values(self, dispatch: Dispatch, names: Collection[str], report_wait: WaitReporter) -> None:
        entries = (await run_in_thread(collect_files, self._stager.get_run_dir(dispatch), names)).values()
        others = {e.name: f"link {e.link}" if e.link else "directory" for e in entries if e.kind != "file"}
        await self._send(dispatch, [entry for entry in entries if entry.kind == "file"], others, report_wait)

    async def _send(
        self, dispatch: Dispatch, files: Sequence[JobFile], others: _Versions, report_wait: WaitReporter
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
        changes = others | {job_input.file.name: "file new" for job_input in inputs}
        return await self._file_manager.target.update_run_files(directory, self._get_remote_dir(dispatch), changes)

    async def pull(self, dispatch: Dispatch) -> list[str]:
        """Bring the changes on the target into the run directory, after a job has ended.

        Returns:
            The symlinks that cannot be brought.

        Raises:
            TaskFailedError: If a file cannot be transferred, or has been changed on both hosts.
        """
        self.add_job(dispatch.ref)
        state, asked_s, skipped = self._states[dispatch.ref], time.monotonic(), list[str]()
        conflicts = state.jobs[dispatch.ref]
        async with state.lock:
            if state.pulled_s <= asked_s:
                started_s, found = time.monotonic(), list[str]()
                try:
                    with translate_os_errors("cannot get the job's files from the target"):
                        skipped = await self._pull(dispatch, found)
                finally:  # Any of the jobs may have made the change that is lost.
                    for names in state.jobs.values() if found else ():
                        names[:] = found[:1]
                state.pulled_s = started_s
        self.remove_job(dispatch.ref)
        if conflicts:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{conflicts[0]} was changed both on {self._file_manager.store.host} and by a task elsewhere; "
                "order the tasks that write it with `needs`, or let them write different files",
            )
        return skipped

    async def _pull(self, dispatch: Dispatch, conflicts: list[str]) -> list[str]:
        old_here, old_there = await run_in_thread(self._read_record, dispatch)
        changes = _find_changes(old_there, await self._list_remote(dispatch, old_here, old_there))
        skipped = _remove_outside_links(changes, old_there)
        run_dir, source = self._stager.get_run_dir(dispatch), self._get_remote_transfer_dir(dispatch)
        directory = self._get_transfer_dir(dispatch)

        def install(batch: _Versions) -> None:
            here, accepted = list_versions(run_dir), {}
            for name, version in batch.items():
                if name not in here or here[name] == old_here.get(name):
                    accepted[name] = version
                elif _are_equal(name, directory, version, run_dir, here[name]):
                    old_here[name] = here[name]
                elif version:
                    conflicts.append(name)
            old_here.update(apply_changes(directory, run_dir, accepted))
            old_there.update(batch)
            self._write_record(dispatch, old_here, old_there)
            shutil.rmtree(directory, ignore_errors=True)

        for batch in _split(changes):
            copied: _Versions = {}
            if files := [name for name, version in batch.items() if is_file_version(version)]:
                versions = await self._file_manager.target.copy_run_files(source, self._get_remote_dir(dispatch), files)
                copied = {name: versions[name] for name in files if is_file_version(versions.get(name))}
                await run_in_thread(lambda: self._site.work_dir.mkdir(mode=0o700, parents=True, exist_ok=True))
                await self._stager.download_files(dispatch, [*copied], source, directory, may_keep=True)
            await run_in_thread(install, {n: v for n, v in batch.items() if not is_file_version(v)} | copied)
        return skipped

    async def _list_remote(self, dispatch: Dispatch, old_here: _Versions, old_there: _Versions) -> _Versions:
        """List the remote directory. After a purge, drop the missing entries from the record, to send them again."""
        versions = await self._file_manager.target.list_run_files(self._get_remote_dir(dispatch))
        marker = {PURGE_MARKER: versions.get(PURGE_MARKER, "")}
        is_purged = bool(old_there) and marker[PURGE_MARKER] != old_there.get(PURGE_MARKER, "")
        old_there.update(marker)
        if is_purged:
            self._runs[dispatch.run].values.clear()
            for name in old_there.keys() - versions.keys():
                del old_there[name]
                old_here.pop(name, None)
            await run_in_thread(self._write_record, dispatch, old_here, old_there)
        return marker | await run_in_thread(lambda: {n: text for n, text in versions.items() if is_shared_name(n)})

    def _get_transfer_dir(self, dispatch: Dispatch) -> Path:
        return self._site.work_dir / dispatch.ref.file_name / _TRANSFER_DIR

    def _get_remote_dir(self, dispatch: Dispatch) -> Path:
        return self._remote_site.get_run_dir(dispatch.run, dispatch.project)

    def _get_remote_transfer_dir(self, dispatch: Dispatch) -> Path:
        return self._stager.get_work_dir(dispatch.ref).with_name(_TRANSFER_DIR)

    def _get_record_path(self, dispatch: Dispatch) -> Path:
        return self._site.replaced_dir / dispatch.run / f"{self._file_manager.store.name}.synced"

    def _read_record(self, dispatch: Dispatch) -> tuple[_Versions, _Versions]:
        with suppress(FileNotFoundError, ValueError, TypeError):
            here, there = json.loads(read_regular_file(self._get_record_path(dispatch), _MAX_RECORD_BYTES))
            return dict(here), dict(there)
        return {}, {}

    def _write_record(self, dispatch: Dispatch, here: _Versions, there: _Versions) -> None:
        path = self._get_record_path(dispatch)
        record = [{name: version for name, version in side.items() if version} for side in (here, there)]
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(path.parent) as dir_fd:
            write_atomically(dir_fd, path.name, json.dumps(record).encode())


def _take_snapshot(inputs: Sequence[JobInput], run_dir: Path, directory: Path) -> list[JobInput]:
    """Replace the files that are on this host with copies in `directory`, and leave out those that are gone."""
    copied = copy_out(run_dir, [i.file.name for i in inputs if not i.file.sha256], directory)
    copies = [i._replace(path=directory / i.file.name) for i in inputs if i.file.name in copied]
    return copies + [i for i in inputs if i.file.sha256 and os.path.lexists(i.path)]


def _find_changes(old: Mapping[str, str], new: Mapping[str, str]) -> _Versions:
    return {name: new.get(name, "") for name in old.keys() | new.keys() if old.get(name) != new.get(name)}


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


def _are_equal(name: str, directory: Path, version: str, other_directory: Path, other_version: str) -> bool:
    def describe(base: Path) -> JobFile | None:
        file = collect_files(base, [name]).get(name)
        return file and (file if file.sha256 else hash_file(base, file))._replace(mode=0)

    if is_file_version(version) and is_file_version(other_version):
        return describe(directory) == describe(other_directory)
    return version == other_version

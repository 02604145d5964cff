"""Stages a job's declared inputs before it starts, and commits its declared outputs after it has succeeded.

A job that declares files runs in a private directory with its inputs, as described in `input_links.py`. Its
outputs are moved into the run directory together, as described in `warrener.fs.work_directory`.

A remote target receives only the files that it does not have yet, and its outputs stay there if it can keep them
(see `remote_files.py`). Every file is verified by its SHA-256 digest. If the run directory is at another site, a
`CrossSiteStager` handles the transfers to and from that site.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from io import BufferedReader
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from warrener.core.backoff import Backoff
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.core.shell_and_paths import is_external_path
from warrener.fs.file_digests import FileDigestStore
from warrener.fs.job_files import (
    JobFile,
    TransferProgress,
    WaitReporter,
    copy_files,
    copy_if_identical,
    create_entry,
    hash_file,
    open_file,
    set_mode,
    validate_remote_files,
)
from warrener.fs.remote_files import download_remote_files, has_stores
from warrener.fs.site_layout import SiteLayout
from warrener.fs.temporary_files import get_placeholder_dir
from warrener.fs.threads import acquire_in_thread, run_in_steps, run_in_thread
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.dispatches import Dispatch
from warrener.runtime.crash_points import crash_point
from warrener.targets.base import (
    DISK_FULL_ADVICE,
    DISK_FULL_PATTERN,
    ContainerMount,
    DiskFullError,
    EphemeralFileTarget,
    Job,
    Target,
    TargetFileStore,
)
from warrener.targets.provider import CrossSiteStager
from warrener.transfers.base import TransferSourceFile
from warrener.transfers.confined_paths import confine_to_run_dir
from warrener.transfers.local_access import LocalAccess
from warrener.transfers.receiver import receive_file
from warrener.worker.temporary_outputs import TemporaryOutputs
from warrener.workflows.job_inputs import (
    AbsoluteInputs,
    JobInput,
    build_source_query,
    explain_missing_files,
    resolve_inputs,
)
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.code_fetcher import CodePackageFetcher, list_installed_code
from warrener_services.job_submission.input_links import (
    build_changed_input_error,
    check_originals,
    detach_outputs,
    get_job_dir,
    list_input_mounts,
    list_shareable,
    place_inputs,
    place_shared_inputs,
    record_originals,
    remove_unsafe_copies,
)
from warrener_services.job_submission.remote_files import RemoteFileManager, select_remote_outputs
from warrener_services.job_submission.undeclared_files import WrittenFiles
from warrener_services.job_submission.url_inputs import UrlInputFetcher

if TYPE_CHECKING:
    from warrener.storage.checkout import Checkout
    from warrener.storage.runs import StoredRuns

log = structlog.get_logger(__name__)

_WATCH_MARKER = "watched-remotely"
"""Marks an attempt whose job uses inputs in place on a remote target."""
_MAX_UPLOAD_ROUNDS = 4
"""The maximum number of upload rounds, in case files vanish from the remote cache before the job has its copies."""
_MAX_CHECKED_ATTEMPTS = 10
_MAX_DISK_FULL_BACKOFF_S = 60.0
"""The maximum delay before retrying on a full disk."""


class JobFileStager:
    """Copies the input files of jobs to where they run, and moves their output files into the run directory.

    `remote_site` is the directory layout on the target, if the target has its own file system. `access` says which
    files outside the site the jobs may use as inputs. Without a `file_manager`, all remote outputs are downloaded.
    With `stored_runs`, an attempt's checkout is its run directory.
    """

    def __init__(
        self,
        target: Target,
        site: SiteLayout,
        remote_site: SiteLayout | None = None,
        cross_site: CrossSiteStager | None = None,
        gateway: str = "",
        *,
        access: LocalAccess = LocalAccess(),  # noqa: B008 - it is immutable
        file_manager: RemoteFileManager | None = None,
        url_inputs: UrlInputFetcher | None = None,
        stored_runs: StoredRuns | None = None,
    ) -> None:
        self.file_manager, self.stored_runs = file_manager, stored_runs
        self.url_inputs = url_inputs or UrlInputFetcher(site)
        self._site, self.remote_site = site, remote_site
        self.code_fetcher = CodePackageFetcher(site.packages_dir, gateway)
        self._cross_site, self.access = cross_site, access
        self._remote_store = target if isinstance(target, TargetFileStore) else None
        self._digests = FileDigestStore(site.digests_dir)
        self._removal_pool = ThreadPoolExecutor(1, "work-dir-removal")
        """A dedicated thread, because a removal may involve millions of files and other jobs need the shared ones."""

    def close(self) -> None:
        """End the stager's thread, for a process that outlives its worker."""
        self._removal_pool.shutdown()

    def get_work_dir(self, ref: AttemptRef) -> Path:
        """Return the working directory for an attempt whose job declares its files."""
        return AttemptWorkDirectory((self.remote_site or self._site).work_dir, ref).files_dir

    def get_copies_dir(self, ref: AttemptRef) -> Path:
        """Return the directory on a remote target with the copies of an attempt's absolute and `../` inputs."""
        return self.get_work_dir(ref).with_name("external")

    def locate_job(self, job: Job, ref: AttemptRef, spec: JobSpec) -> Job:
        """Return a job, which was built for the run directory, with the directories that staging uses for it."""
        if spec.has_private_dir:
            files_dir = self.get_work_dir(ref)
            return replace(job, directory=files_dir if self.file_manager else get_job_dir(files_dir, spec))
        if self._remote_store is not None and spec.directory is not None:
            return replace(job, source_dir=str(self.get_work_dir(ref)))
        return job

    def list_mounts(self, ref: AttemptRef, spec: JobSpec, job_dir: Path) -> list[ContainerMount]:
        """Return the mounts through which a container reads the staged inputs that were not copied. This blocks."""
        if self.remote_site is not None:
            return [ContainerMount(name, "") for name in spec.inputs if name.startswith("/")]
        with translate_os_errors("cannot list the job's inputs"):
            return list_input_mounts(spec, self._get_local_work_dir(ref).directory, job_dir)

    async def stage_inputs(self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter = lambda _: None) -> None:
        """Give a job its inputs and code: in a private directory if it declares files, or else in the run directory.

        On a remote target, this waits while the disk is full.

        Raises:
            TaskFailedError: If an input is missing or cannot be copied.
        """
        with translate_os_errors("cannot stage the job's inputs"):
            if spec.has_private_dir:
                await self._stage_private_inputs(dispatch, spec, report_wait)
                await run_in_thread(WrittenFiles(self._site, dispatch.ref, spec).start)
                return
            if self._remote_store is None and spec.function is None and has_stores(self._site):
                await self.download_remote_files(dispatch, ["."], report_wait)  # The job may read any file of its run.
            if spec.code is not None or spec.directory is not None:
                await self._stage_shared_inputs(dispatch, spec, report_wait)

    async def download_remote_files(
        self, dispatch: Dispatch, names: Sequence[str], report_wait: WaitReporter = lambda _: None
    ) -> None:
        """Download the files at and below some paths of the run directory, if they are still on a remote target."""
        if (checkout := self.get_checkout(dispatch)) is not None:
            await checkout.download(names)
        else:
            await download_remote_files(self._site, self.get_run_dir(dispatch), names, report_wait)

    async def _stage_private_inputs(self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter) -> None:
        work_dir, run = self._get_local_work_dir(dispatch.ref), self.get_run_dir(dispatch)
        job_dir = get_job_dir(work_dir.files_dir, spec)
        if self._remote_store is not None and self.file_manager is None and job_dir != work_dir.files_dir:
            message = (
                "an input that starts with ../ cannot be sent to a remote target; "
                "link to it from inside the workflow's directory"
            )
            raise TaskFailedError(FailureCause.REJECTED, message)
        await run_in_thread(_mark_damage_of_earlier_attempts, self._site.work_dir, dispatch.ref)
        await run_in_thread(work_dir.prepare, run, dispatch.iteration)
        code_files = await self._install_code(dispatch, spec, report_wait)
        if dispatch.run_site is not None:
            names = [name for name in spec.inputs if name not in code_files and not is_external_path(name)]
            await self.get_cross_site_stager(dispatch).stage_inputs(dispatch, names, run, report_wait)
            if await run_in_thread(self._is_directory_elsewhere, spec):
                # Like the code package, these files are then part of the run directory's stand-in.
                query = build_source_query(spec, self.access)
                stager = self.get_cross_site_stager(dispatch)
                code_files |= {*await stager.stage_sources(dispatch, query, run, report_wait, code_files)}
                spec = spec.model_copy(update={"needs_directory": False})
        deleted = self.get_placeholder_dir(dispatch)
        absolute = None if self.file_manager is None else AbsoluteInputs([], [], spec.directory)
        inputs = await run_in_thread(
            partial(resolve_inputs, spec, run, self.access, code_files, placeholder_dir=deleted, absolute=absolute)
        )
        inputs = await self.url_inputs.add_to(_reject_deleted(inputs), spec, work_dir.directory / "urls", report_wait)
        if self._remote_store is None:
            if kept := [job_input.file.name for job_input in inputs if job_input.file.sha256]:
                await self.download_remote_files(dispatch, kept, report_wait)
            await run_in_steps(
                place_inputs(
                    inputs,
                    spec,
                    work_dir.directory,
                    job_dir,
                    may_move=dispatch.run_site is not None,
                    is_confined=dispatch.is_confined,
                )
            )
        else:
            await run_in_thread(record_originals, inputs, spec, work_dir.directory)
            await self.upload_inputs(dispatch, inputs, report_wait, spec.outputs)
            if self.file_manager is not None and absolute is not None and absolute.declared:
                await run_in_thread((work_dir.directory / _WATCH_MARKER).touch)
                await self.file_manager.inspect(absolute._replace(named=[]), "fast", self.get_work_dir(dispatch.ref))

    def _is_directory_elsewhere(self, spec: JobSpec) -> bool:
        """Return whether this worker may use the workflow's directory, but does not find it on its own host."""
        is_allowed = False
        with suppress(TaskFailedError):
            is_allowed = spec.directory is not None and bool(self.access.resolve(spec.directory))
            self.access.resolve_workflow_directory(spec.directory, spec.directory_inode)
            return False
        return is_allowed

    async def _stage_shared_inputs(self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter) -> None:
        if spec.code is not None and self.remote_site is not None:
            message = (
                "code is only sent to a remote target together with a job's files; "
                "declare the job's `inputs` or `outputs`"
            )
            raise TaskFailedError(FailureCause.REJECTED, message)
        code_files, run = await self._install_code(dispatch, spec, report_wait), self.get_run_dir(dispatch)
        if spec.directory is None:
            return
        # A remote job has its own run directory, where the same rule is applied when it starts.
        inputs = await run_in_thread(resolve_inputs, spec, None if self.remote_site else run, self.access, code_files)
        if self._remote_store is None:
            is_first = dispatch.attempt - dispatch.cache_attempts == 1
            await run_in_thread(partial(remove_unsafe_copies, inputs, spec, run, is_first_attempt=is_first))
        origins = ("workflow", "external") if spec.is_in_container and self.remote_site is None else ("workflow",)
        if not (sources := [job_input for job_input in inputs if job_input.origin in origins]):
            return
        if self._remote_store is None:
            await run_in_steps(place_shared_inputs(sources, self._get_local_work_dir(dispatch.ref).directory, run))
        else:
            await self._upload_when_space(self._remote_store, dispatch, sources, report_wait)

    async def _install_code(self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter) -> frozenset[str]:
        if spec.code is None:
            return frozenset()
        run = self.get_run_dir(dispatch)
        return frozenset(await self.code_fetcher.install(spec.code, dispatch.code_address, report_wait, run))

    async def check_inputs(self, ref: AttemptRef) -> None:
        """Raise `TaskFailedError` if the original of an input has changed since `stage_inputs`."""
        await self._check_local_inputs(ref)
        work_dir = self._get_local_work_dir(ref)
        if self.file_manager is None or not await run_in_thread(
            lambda: (work_dir.directory / _WATCH_MARKER).exists() and not work_dir.is_committing
        ):
            return
        with translate_os_errors("cannot check the job's inputs"):
            changed = await self.file_manager.target.list_changed_inputs(self.get_work_dir(ref))
        if changed and changed[0].startswith(f"{self.get_work_dir(ref).parent}/"):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the job changed {changed[0].removeprefix(str(self.get_copies_dir(ref)))}, but it has only a copy of "
                "its input on the target, so the change would be lost; write to a declared output "
                "instead, or give the task `target: local`; if the file is an index, "
                "create it first and add it to inputs",
            )
        if changed:
            advice = (
                "check it and run the task again" if changed[0].startswith("/") else "rerun the task that produced it"
            )
            raise build_changed_input_error(changed, advice)

    async def _check_local_inputs(self, ref: AttemptRef) -> None:
        work_dir = self._get_local_work_dir(ref)
        with translate_os_errors("cannot check the job's inputs"):
            await run_in_thread(lambda: None if work_dir.is_committing else check_originals(work_dir.directory))

    async def explain_failure(self, dispatch: Dispatch, spec: JobSpec, error_text: str) -> str:
        """Return a hint if a job's error output reports a full disk or names an undeclared file, or else nothing."""
        if self.remote_site is not None and (full := DISK_FULL_PATTERN.search(error_text)):
            return f"the job reported '{full[0]}'; its files are in {self.remote_site.root}: {DISK_FULL_ADVICE}"
        if not error_text or (spec.directory is None and spec.code is None):
            return ""
        run = self.get_run_dir(dispatch)
        return await run_in_thread(
            lambda: explain_missing_files(error_text, spec, run, self.access, list_installed_code(run))
        )

    async def detach_outputs(self, dispatch: Dispatch, spec: JobSpec) -> None:
        """Replace the outputs of a local job that are links to its inputs with real files."""
        work_dir = self._get_local_work_dir(dispatch.ref)
        if self._remote_store is None and not await run_in_thread(lambda: work_dir.is_committing):
            job_dir = get_job_dir(work_dir.files_dir, spec)
            detach = partial(detach_outputs, is_confined=dispatch.is_confined)
            with translate_os_errors("cannot copy an output that is a link to an input"):
                await run_in_thread(detach, work_dir.directory, job_dir, work_dir.files_dir, spec.outputs)

    async def download_outputs(self, dispatch: Dispatch, names: Sequence[str], *, may_keep: bool = False) -> None:
        """Download a remote job's outputs into the attempt's private directory at this site.

        With `may_keep`, all but the smallest stay on the target if possible, and the directory gets remote links.
        """
        work_dir = self._get_local_work_dir(dispatch.ref)
        if self._remote_store is None or await run_in_thread(lambda: work_dir.is_committing):
            return
        with translate_os_errors("cannot download the job's outputs"):
            await self.download_files(
                dispatch, names, self.get_work_dir(dispatch.ref), work_dir.files_dir, may_keep=may_keep
            )

    async def download_files(
        self, dispatch: Dispatch, names: Sequence[str], directory: Path, to: Path, *, may_keep: bool
    ) -> None:
        """Like `download_outputs`, but between any two directories of the attempt. Raises `OSError`."""
        assert self._remote_store is not None
        run = self.get_run_dir(dispatch)
        # Only a target that keeps its files in the same storage makes them available to the other workers.
        may_keep &= self.stored_runs is None or isinstance(self._remote_store, EphemeralFileTarget)
        file_manager = self.file_manager if may_keep and dispatch.run_site is None else None
        list_outputs = self._remote_store.cache_outputs if file_manager is None else file_manager.target.list_outputs
        files = await run_in_thread(validate_remote_files, await list_outputs(directory, names), names)
        if file_manager is not None and (
            kept := {file: str(directory / file.name) for file in select_remote_outputs(files)}
        ):
            try:
                await file_manager.keep(dispatch.run, to, kept)
                files = [file for file in files if file not in kept]
            except OSError as error:
                log.warning("cannot keep outputs on the target, downloading them", reason=str(error))
        for file in files:
            if file.kind != "file":
                await run_in_thread(create_entry, to, file)
            elif not await run_in_thread(_reuse_local_copy, run, to, file):
                incoming = TransferSourceFile(
                    file.name,
                    partial(_download_chunks, self._remote_store, directory, file),
                    file.size_bytes,
                    sha256=file.sha256,
                    seekable=False,
                )
                await receive_file(incoming, confine_to_run_dir(self._site.work_dir, to / file.name))
                await run_in_thread(set_mode, to, file)

    async def commit_outputs(self, dispatch: Dispatch, names: Sequence[str]) -> None:
        """Move a job's outputs into the run directory. Raises `TaskFailedError` if one is missing."""
        work_dir, run = self._get_local_work_dir(dispatch.ref), self.get_run_dir(dispatch)
        with translate_os_errors("cannot move the job's outputs into the run directory"):
            await asyncio.to_thread(
                work_dir.commit_outputs,
                names,
                run,
                lambda: crash_point("worker.moved-output"),
                inputs=() if self.stored_runs else dispatch.body.get("inputs", ()),  # Storage keeps the old versions.
                iteration=dispatch.iteration,
            )

    async def put_back_outputs(self, dispatch: Dispatch, spec: JobSpec) -> bool:
        """Move recreated temporary outputs into the run directory, and return whether they equal the deleted ones."""
        assert dispatch.recreates is not None
        if (checkout := self.get_checkout(dispatch)) is not None:
            return await checkout.put_back(self._get_local_work_dir(dispatch.ref).files_dir, spec.temporary)
        outputs = TemporaryOutputs(
            self._site, dispatch.project, dispatch.ref._replace(n=dispatch.recreates), spec.temporary
        )
        with translate_os_errors("cannot move the job's outputs into the run directory"):
            return await run_in_thread(outputs.put_back, self._get_local_work_dir(dispatch.ref).files_dir)

    async def deliver_cross_site_outputs(
        self, dispatch: Dispatch, names: Sequence[str], report_wait: WaitReporter
    ) -> None:
        """Copy a job's outputs into its run directory, which is at another site. This is slow, and can be cancelled."""
        with translate_os_errors("cannot transfer the job's outputs to the run's site"):
            await self.get_cross_site_stager(dispatch).deliver_outputs(
                dispatch, names, self._get_local_work_dir(dispatch.ref).files_dir, report_wait
            )

    async def roll_back(self, dispatch: Dispatch) -> None:
        """Undo an unfinished move of an attempt's outputs into the run directory, for example after a worker crash."""
        if dispatch.run_site is None:
            await asyncio.to_thread(
                self._get_local_work_dir(dispatch.ref).roll_back_outputs, self.get_run_dir(dispatch)
            )
        elif self._cross_site is not None:
            await self._cross_site.roll_back(dispatch.ref)

    async def clean_up(self, ref: AttemptRef) -> None:
        """Remove the attempt's private directory at this site. A remote target removes its own copy."""
        work_dir = self._get_local_work_dir(ref)
        if await asyncio.to_thread(os.path.lexists, work_dir.directory):
            with suppress(TaskFailedError):  # A job that was stopped or lost may also have damaged an input.
                await self._check_local_inputs(ref)
            with suppress(OSError):  # The periodic site cleanup removes anything that is left.
                await asyncio.get_running_loop().run_in_executor(self._removal_pool, work_dir.remove)
        if self._cross_site is not None:
            await self._cross_site.clean_up(ref)
        if self.stored_runs is not None:
            await self.stored_runs.remove_checkout(ref)

    async def recover(self, active: Collection[AttemptRef]) -> None:
        """Clean up the files that earlier worker processes staged from elsewhere, except for `active` attempts."""
        if self.stored_runs is not None:
            await run_in_thread(self.stored_runs.remove_finished)
        if self._cross_site is not None:
            await self._cross_site.recover(active)

    def get_cross_site_stager(self, dispatch: Dispatch) -> CrossSiteStager:
        """Return the object that copies files to and from the run's site. Raise `TaskFailedError` if there is none."""
        assert dispatch.run_site is not None
        name = dispatch.run_site.name
        if self._cross_site is None or name not in self._cross_site.site_names:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the run directory is at site {name}, which this worker cannot access; if that is the right "
                f"site, set WARRENER_OTHER_SITES={name}=ssh://HOST/DIRECTORY on the worker, "
                "where DIRECTORY is that site's WARRENER_SITE_ROOT",
            )
        return self._cross_site

    async def upload_inputs(
        self, dispatch: Dispatch, inputs: Sequence[JobInput], report_wait: WaitReporter, outputs: Sequence[str] = ()
    ) -> None:
        """Put files into the attempt's directory on the remote target. Raises `OSError` on failure.

        The job may modify those that match its `outputs`.
        """
        assert self._remote_store is not None
        if shared := list_shareable(inputs, outputs) if self.file_manager else set():
            await run_in_thread((self._get_local_work_dir(dispatch.ref).directory / _WATCH_MARKER).touch)
        await self._upload_when_space(self._remote_store, dispatch, inputs, report_wait, shared)

    async def upload_copies(
        self, dispatch: Dispatch, inputs: Sequence[JobInput], directory: Path, report_wait: WaitReporter
    ) -> None:
        """Put private copies of files into a sibling of the attempt's remote directory. Raises `OSError`."""
        assert self._remote_store is not None
        await self._upload_when_space(self._remote_store, dispatch, inputs, report_wait, directory=directory)

    async def watch_copies(self, ref: AttemptRef, paths: Sequence[str]) -> None:
        """Make `check_inputs` fail if the job changes these uploaded copies. Raises `OSError`."""
        assert self.file_manager is not None
        await run_in_thread((self._get_local_work_dir(ref).directory / _WATCH_MARKER).touch)
        query = {
            "declared": paths,
            "named": [],
            "roots": None,
            "host": self.file_manager.store.host,
            "are_copies": True,
        }
        await self.file_manager.target.inspect_inputs(query, "fast", self.get_work_dir(ref))

    async def _upload_when_space(
        self, remote_store: TargetFileStore, dispatch: Dispatch, inputs: Sequence[JobInput], report_wait: WaitReporter,
        shared: Collection[str] = (), *, directory: Path | None = None,
    ) -> None:  # fmt: skip
        # `ExternalInputSender` handles absolute and ../ paths. A local virtual environment is of no use.
        files = {
            await run_in_thread(self._hash_input, job_input): job_input
            for job_input in inputs
            if job_input.origin in ("run", "url") or (job_input.origin == "workflow" and job_input.file.kind != "link")
        }
        directory = directory or self.get_work_dir(dispatch.ref)
        backoff = Backoff(initial_s=1.0, max_s=_MAX_DISK_FULL_BACKOFF_S)
        while True:
            try:
                return await self._upload_inputs(
                    remote_store, dispatch, files, report_wait, shared, directory=directory
                )
            except DiskFullError as error:
                report_wait(f"waiting for disk space: {error}; {DISK_FULL_ADVICE}")
                await backoff.wait()

    def _hash_input(self, job_input: JobInput) -> JobFile:
        if job_input.file.kind != "file" or job_input.file.sha256:
            return job_input.file
        with open_file(*job_input.location) as opened:
            size_bytes = os.fstat(opened.fileno()).st_size
            return job_input.file._replace(size_bytes=size_bytes, sha256=self._digests.get_digest(opened))

    async def _upload_inputs(
        self,
        remote_store: TargetFileStore,
        dispatch: Dispatch,
        files: Mapping[JobFile, JobInput],
        report_wait: WaitReporter,
        shared: Collection[str],
        *,
        directory: Path,
    ) -> None:
        # Each round requests all files, because the remote directory may have been removed unnoticed during a
        # disconnect.
        for _ in range(_MAX_UPLOAD_ROUNDS):
            digests = await remote_store.fill_from_cache(directory, list(files), shared)
            missing = {file.sha256: file for file in files if file.kind == "file" and file.sha256 in digests}
            if not missing:
                return
            await self._upload_files(
                remote_store, dispatch, {file: files[file] for file in missing.values()}, report_wait, directory
            )
        raise OSError("the uploaded files keep being modified on the remote host")

    async def _upload_files(
        self,
        remote_store: TargetFileStore,
        dispatch: Dispatch,
        files: Mapping[JobFile, JobInput],
        report_wait: WaitReporter,
        directory: Path,
    ) -> None:
        # These files are kept on another target, or have been lost on this one, which the download reports.
        run = self.get_run_dir(dispatch)
        if kept := [str(job_input.path.relative_to(run)) for job_input in files.values() if job_input.file.sha256]:
            await self.download_remote_files(dispatch, kept, report_wait)
        progress = TransferProgress("uploading inputs", files, report_wait)
        for file, job_input in files.items():
            async with acquire_in_thread(partial(open_file, *job_input.location), BufferedReader.close) as opened:
                await remote_store.upload(directory, file, opened.fileno(), partial(progress.update, file))
        if self.file_manager is not None and isinstance(remote_store, EphemeralFileTarget):
            # Such a target has no cache, so these links keep the files there until the run's directory is removed.
            uploads = {file._replace(name=file.sha256): "" for file in files}
            with suppress(OSError):  # Another attempt may be creating the same links.
                await self.file_manager.keep(dispatch.run, self._site.replaced_dir / dispatch.run / "uploads", uploads)

    def _get_local_work_dir(self, ref: AttemptRef) -> AttemptWorkDirectory:
        return AttemptWorkDirectory(self._site.work_dir, ref)

    def get_checkout(self, dispatch: Dispatch) -> Checkout | None:
        """Return an attempt's copy of its run's files, if those are in storage."""
        return None if self.stored_runs is None else self.stored_runs.checkouts.get(dispatch.ref)

    def get_placeholder_dir(self, dispatch: Dispatch) -> Path:
        """Return the directory with the placeholders of the run's deleted temporary outputs."""
        checkout = self.get_checkout(dispatch)
        return checkout.placeholder_dir if checkout else get_placeholder_dir(self._site.work_dir, dispatch.run)

    def get_run_dir(self, dispatch: Dispatch) -> Path:
        """Return the run directory or, if that is elsewhere, a local directory that stands in for it."""
        if (checkout := self.get_checkout(dispatch)) is not None:
            return checkout.run_dir
        if dispatch.run_site is None:
            return self._site.get_run_dir(dispatch.run, dispatch.project)
        return self._get_local_work_dir(dispatch.ref).directory / "run"


def _reject_deleted(inputs: Sequence[JobInput]) -> list[JobInput]:
    """Return the inputs that exist. A job must not run with only some of the files that a pattern stands for."""
    for job_input in inputs:
        if job_input.origin == "deleted" and job_input.file.kind != "directory":
            message = f"the job's input {job_input.file.name} is a temporary output that has been deleted"
            raise TaskFailedError(FailureCause.REJECTED, f"{message}; rerun the task that writes it")
    return [job_input for job_input in inputs if job_input.origin != "deleted"]


def _download_chunks(store: TargetFileStore, directory: Path, file: JobFile, _start: int) -> AsyncIterator[bytes]:
    return store.download(directory, file)


@contextmanager
def translate_os_errors(operation: str) -> Iterator[None]:
    """Turn an `OSError` into a `TaskFailedError` whose message starts with `operation`."""
    try:
        yield
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"{operation}: {error}") from error


async def copy_in_thread(source: Path, files: Sequence[JobFile], destination: Path) -> None:
    """Copy files one chunk at a time, so that a cancellation does not have to wait for the whole copy."""
    await run_in_steps(copy_files(source, files, destination))


def _mark_damage_of_earlier_attempts(work_dir: Path, ref: AttemptRef) -> None:
    """Check the inputs of a task's earlier attempts whose workers are gone, before their directories are removed."""
    for attempt in range(max(1, ref.attempt - _MAX_CHECKED_ATTEMPTS), ref.attempt):
        earlier = AttemptWorkDirectory(work_dir, ref._replace(attempt=attempt))
        with suppress(TaskFailedError, OSError):
            if not earlier.is_committing:
                check_originals(earlier.directory)


def _reuse_local_copy(run: Path, directory: Path, file: JobFile) -> bool:
    """Try to get a remote job's output file into `directory` without downloading it, and return whether that worked.

    It works if the file was already downloaded, or if the run directory has an identical file to copy.
    """
    with suppress(OSError):
        if hash_file(directory, file) == file:
            return True
    return copy_if_identical(run, file.name, directory, file)

"""The files that a job names: its inputs are there before it begins, and its outputs appear once it has succeeded.

Such a job works in a folder of its own, with copies of its inputs, so whatever it does to them harms nobody. Its
outputs move into the run's folder together, as `AttemptWorkDirectory` says. A target elsewhere gets the files that it does not
have yet, and of the outputs only what is new travels back. Each file is checked by its SHA-256.
If the run has its folder at another site, `guests` does that part of the way.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from warrener.core.backoff import Backoff
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import (
    JobFile,
    StatSignature,
    collect_files,
    collect_inputs,
    copy_files,
    copy_if_identical,
    create_entry,
    hash_file,
    set_mode,
    validate_remote_files,
)
from warrener.fs.site import SiteLayout
from warrener.fs.threads import acquire_in_thread, run_in_thread
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.dispatches import Dispatch
from warrener.runtime.crash_points import crash_point
from warrener.targets.base import DiskFullError, RemoteFileStore, Target
from warrener.transfers.base import SourceFile
from warrener.transfers.local import confine_to_run_dir
from warrener.transfers.paths import open_source
from warrener.transfers.receiver import receive_file
from warrener.workflow.spec.kinds import JobSpec
from warrener_services.job_submission.code_fetcher import CodePackageFetcher
from warrener_services.job_submission.cross_site import CrossSiteFileStager
from warrener_services.job_submission.progress import TransferProgress, WaitReporter

_MAX_UPLOAD_ROUNDS = 4
"""How often files are sent that vanish from the cache before their job has its copies."""
_MAX_DISK_FULL_BACKOFF_S = 60.0
"""The longest pause before a full disk is asked again."""


class JobFileStager:
    """The files of jobs on a target. `there` has the folders at the place of the jobs, if that is not this site."""

    def __init__(
        self,
        target: Target,
        site: SiteLayout,
        remote_site: SiteLayout | None = None,
        cross_site: CrossSiteFileStager | None = None,
        gateway: str = "",
    ) -> None:
        self._site, self.remote_site = site, remote_site
        self._code_fetcher = CodePackageFetcher(site.packages_dir, gateway)
        self._cross_site = cross_site or CrossSiteFileStager(site, "", {}, 0)
        self._remote_store = target if isinstance(target, RemoteFileStore) else None
        self._digests: dict[StatSignature, str] = {}
        self._removal_pool = ThreadPoolExecutor(1, "removing")
        """Its own thread: millions of files may go, and other jobs need the common ones."""

    def get_work_dir(self, ref: AttemptRef) -> Path:
        """Return the folder where the job of an attempt works, if it names its files."""
        return AttemptWorkDirectory((self.remote_site or self._site).work_dir, ref).files_dir

    async def stage_code(self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter) -> None:
        """Let the code of a job that names no files be in its run's folder; raises TaskFailed."""
        if spec.code is None:
            return
        if self.remote_site is not None:
            message = "code travels to a host behind SSH with the files of a job; name its `inputs` or `outputs`"
            raise TaskFailedError(FailureCause.REFUSED, message)
        await self._code_fetcher.install(
            spec.code, dispatch.code_at, report_wait, self._site.get_run_dir(dispatch.run, dispatch.project)
        )

    async def stage_inputs(
        self,
        dispatch: Dispatch,
        names: Sequence[str],
        report_wait: WaitReporter = lambda _: None,
        code: str | None = None,
    ) -> None:
        """Make that folder, with inputs and code; raises TaskFailed for a missing one. Elsewhere, it waits for room."""
        work_dir, run = AttemptWorkDirectory(self._site.work_dir, dispatch.ref), self._get_run_dir(dispatch)
        with _translate_os_errors("its inputs cannot be brought"):
            await run_in_thread(work_dir.prepare, run, dispatch.iteration)
            destination = work_dir.files_dir if dispatch.run_site is not None and self._remote_store is None else run
            code_files = (
                {*await self._code_fetcher.install(code, dispatch.code_at, report_wait, destination)} if code else set()
            )
            if dispatch.run_site is not None:
                await self._cross_site.stage_inputs(
                    dispatch, [name for name in names if name not in code_files], destination, report_wait
                )
                if self._remote_store is None:
                    return
            files = await run_in_thread(collect_inputs, run, names)
            if extra_files := code_files - {file.name for file in files}:
                files = [*files, *(await run_in_thread(collect_files, run, extra_files)).values()]
            if self._remote_store is not None:
                files = [await run_in_thread(hash_file, run, file, self._digests) for file in files]
                await self._upload_when_space(self._remote_store, dispatch, files, report_wait)
                return
            copy_steps = copy_files(run, files, work_dir.files_dir)
            while not await run_in_thread(_advance_copy, copy_steps):
                pass

    async def download_outputs(self, dispatch: Dispatch, names: Sequence[str]) -> None:
        """Let the outputs of a job elsewhere be in its folder at this site."""
        work_dir, run = AttemptWorkDirectory(self._site.work_dir, dispatch.ref), self._get_run_dir(dispatch)
        if self._remote_store is None or await run_in_thread(lambda: work_dir.is_committing):
            return
        directory = self.get_work_dir(dispatch.ref)
        with _translate_os_errors("its outputs cannot be fetched"):
            files = await self._remote_store.cache_outputs(directory, names)
            for file in await run_in_thread(validate_remote_files, files, names):
                if file.kind != "file":
                    await run_in_thread(create_entry, work_dir.files_dir, file)
                elif not await run_in_thread(_reuse_local_copy, run, work_dir.files_dir, file):
                    incoming = SourceFile(
                        file.name,
                        partial(_download_chunks, self._remote_store, directory, file),
                        file.size_bytes,
                        sha256=file.sha256,
                        seekable=False,
                    )
                    await receive_file(
                        incoming, confine_to_run_dir(self._site.work_dir, work_dir.files_dir / file.name)
                    )
                    await run_in_thread(set_mode, work_dir.files_dir, file)

    async def commit_outputs(self, dispatch: Dispatch, names: Sequence[str]) -> None:
        """Let the outputs be in the run's folder; raises TaskFailed if one is missing."""
        work_dir, run = AttemptWorkDirectory(self._site.work_dir, dispatch.ref), self._get_run_dir(dispatch)
        with _translate_os_errors("its outputs cannot be moved into the run's folder"):
            await asyncio.to_thread(
                work_dir.commit_outputs, names, run, lambda: crash_point("worker.moved-output"),
                inputs=dispatch.body.get("inputs", ()), iteration=dispatch.iteration,
            )  # fmt: skip

    async def deliver_cross_site_outputs(
        self, dispatch: Dispatch, names: Sequence[str], report_wait: WaitReporter
    ) -> None:
        """Do that for a guest. It may take long, and may be cancelled."""
        with _translate_os_errors("its outputs cannot be taken to the site of its run"):
            await self._cross_site.deliver_outputs(
                dispatch, names, AttemptWorkDirectory(self._site.work_dir, dispatch.ref).files_dir, report_wait
            )

    async def roll_back(self, dispatch: Dispatch) -> None:
        """Leave nothing in the run's folder of outputs that an earlier life of the worker has moved in part."""
        if dispatch.run_site is None:
            await asyncio.to_thread(
                AttemptWorkDirectory(self._site.work_dir, dispatch.ref).roll_back_outputs, self._get_run_dir(dispatch)
            )
        else:
            await self._cross_site.roll_back(dispatch.ref)

    async def clean_up(self, ref: AttemptRef) -> None:
        """Remove the folder at this site; a target elsewhere does so there."""
        with suppress(OSError):  # the site is cleaned now and then
            await asyncio.get_running_loop().run_in_executor(
                self._removal_pool, AttemptWorkDirectory(self._site.work_dir, ref).remove
            )
        await self._cross_site.clean_up(ref)

    async def recover(self, active: Collection[AttemptRef]) -> None:
        """Give back what guests of earlier lives hold, but for the attempts that go on."""
        await self._cross_site.recover(active)

    async def _upload_when_space(
        self, remote_store: RemoteFileStore, dispatch: Dispatch, files: Sequence[JobFile], report_wait: WaitReporter
    ) -> None:
        backoff = Backoff(initial_s=1.0, max_s=_MAX_DISK_FULL_BACKOFF_S)
        while True:
            try:
                return await self._upload_inputs(remote_store, dispatch, files, report_wait)
            except DiskFullError as error:
                report_wait(f"waits for room: {error}; see `warrener targets clean`")
                await backoff.wait()

    async def _upload_inputs(
        self, remote_store: RemoteFileStore, dispatch: Dispatch, files: Sequence[JobFile], report_wait: WaitReporter
    ) -> None:
        for _ in range(
            _MAX_UPLOAD_ROUNDS
        ):  # each asks for all files: a cut may have hidden that the folder was given back
            if not (
                missing := _filter_by_digest(
                    await remote_store.fill_from_cache(self.get_work_dir(dispatch.ref), files), files
                )
            ):
                return
            await self._upload_files(remote_store, dispatch, missing, report_wait)
        raise OSError("what has arrived there was changed at once")

    async def _upload_files(
        self, remote_store: RemoteFileStore, dispatch: Dispatch, missing: Sequence[JobFile], report_wait: WaitReporter
    ) -> None:
        run, directory = self._get_run_dir(dispatch), self.get_work_dir(dispatch.ref)
        root = self._site.runs_dir if dispatch.run_site is None else self._site.work_dir
        distinct = {file.sha256: file for file in missing}.values()
        progress = TransferProgress("its inputs travel", distinct, report_wait)
        for file in distinct:
            async with acquire_in_thread(
                partial(open_source, confine_to_run_dir(root, run / file.name)), os.close
            ) as opened:
                await remote_store.upload(directory, file, opened, partial(progress.update, file))

    def _get_run_dir(self, dispatch: Dispatch) -> Path:
        """Return the folder of a run; for a guest, one that stands for it at this site."""
        if dispatch.run_site is None:
            return self._site.get_run_dir(dispatch.run, dispatch.project)
        return AttemptWorkDirectory(self._site.work_dir, dispatch.ref).directory / "run"


def _download_chunks(
    remote_store: RemoteFileStore, directory: Path, file: JobFile, _start: int
) -> AsyncIterator[bytes]:
    return remote_store.download(directory, file)


@contextmanager
def _translate_os_errors(operation: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"{operation}: {error}") from error


def _advance_copy(copy_steps: Iterator[None]) -> bool:
    return next(copy_steps, copy_steps) is copy_steps


def _filter_by_digest(digests: Collection[str], files: Sequence[JobFile]) -> Sequence[JobFile]:
    return [file for file in files if file.kind == "file" and file.sha256 in digests]


def _reuse_local_copy(run: Path, directory: Path, file: JobFile) -> bool:
    """Let a file be in a folder if it has arrived before, or is in the run's folder; return whether it is there."""
    with suppress(OSError):
        if hash_file(directory, file) == file:
            return True
    return copy_if_identical(run, file.name, directory, file)

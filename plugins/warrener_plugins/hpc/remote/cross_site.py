"""Transfers the files of cross-site jobs, which run at a different site than their run directory.

The worker downloads the inputs that are not in its cache, and uploads the outputs to the run's site. Every file is
verified by its SHA-256 digest, and interrupted transfers are resumed.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from pydantic import NonNegativeInt, TypeAdapter

from warrener.config.settings import Settings
from warrener.core.backoff import Backoff
from warrener.core.doctor_findings import DoctorFinding
from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import (
    MAX_JOB_FILES,
    JobFile,
    TransferProgress,
    WaitReporter,
    collect_files,
    validate_remote_files,
)
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.dispatches import Dispatch
from warrener.targets.base import DiskFullError
from warrener.targets.provider import CrossSiteStager
from warrener_plugins.hpc.remote.codec import require_bytes
from warrener_plugins.hpc.remote.file_cache import DEFAULT_CACHE_BYTES, JobFileCache, read_file_chunk
from warrener_plugins.hpc.remote.rpc_channel import translate_protocol_errors
from warrener_plugins.hpc.remote.site_client import (
    MAX_CONCURRENT_CHUNKS,
    CrossSiteJob,
    CrossSiteJobRegistry,
    RemoteSiteClient,
)

T = TypeVar("T")
_FILES_ADAPTER = TypeAdapter(list[JobFile])
_RECEIVED_BYTES_ADAPTER = TypeAdapter(dict[str, NonNegativeInt])
_SHA256 = re.compile(r"[0-9a-f]{64}")
_CHUNK_BYTES = 1024 * 1024
_MAX_TRANSFER_ROUNDS = 3
"""How often a file's transfer is tried. A cached file, or a partial file from before a restart, may be damaged."""
_MAX_BACKOFF_S = 20.0


class SshCrossSiteStager(CrossSiteStager):
    """Stages the files of a worker's cross-site jobs over SSH, with one connection to each of the other sites."""

    def __init__(self, settings: Settings, worker: str) -> None:
        self._site = site = SiteLayout(settings.site, settings.site_dir)
        self._work = site.work_dir
        cache_bytes = DEFAULT_CACHE_BYTES if settings.input_cache_size is None else settings.input_cache_size
        self._cache = JobFileCache(site.input_cache_dir, worker, cache_bytes)
        self._sites = {name: RemoteSiteClient(name, url, settings) for name, url in settings.site_urls.items()}
        self._registry = CrossSiteJobRegistry(site.cross_site_dir / worker, self._sites)
        self._committing: set[AttemptRef] = set()
        """The attempts whose outputs may already be in the run directory at the other site, without confirmation.
        """
        self._download_locks = WeakValueDictionary[str, asyncio.Lock]()
        self._threads = ThreadPoolExecutor(2 * MAX_CONCURRENT_CHUNKS, "cross-site")
        """A dedicated pool, because one file may take hours and other jobs need the shared threads."""

    @property
    def site_names(self) -> Collection[str]:
        return self._sites.keys()

    async def check(self) -> Sequence[DoctorFinding]:
        return await asyncio.gather(*(site.check(self._site) for site in self._sites.values()))

    async def recover(self, active: Collection[AttemptRef]) -> None:
        await self._registry.load()
        for ref in self._registry.jobs.keys() - set(active):
            await self._release(ref, wait=False)

    async def stage_inputs(
        self, dispatch: Dispatch, names: Sequence[str], directory: Path, report_wait: WaitReporter
    ) -> None:
        job = await self._register_job(dispatch)
        await self._retry_while_unavailable(
            dispatch,
            partial(self._download_inputs, job, names, directory, report_wait, dispatch.iteration),
            report_wait,
        )
        # Check the result, because the other site could send a symlink to anywhere.
        await self._run_in_pool(collect_files, directory, names)

    async def stage_sources(
        self, dispatch: Dispatch, query: Mapping[str, Any], directory: Path, report_wait: WaitReporter,
        skip: Collection[str],
    ) -> Sequence[str]:  # fmt: skip
        job, files = await self._register_job(dispatch), list[JobFile]()

        async def download() -> None:
            response = await self._sites[job.site].run_step("list_sources", job, query)
            offered = await self._run_in_pool(_parse_offered_inputs, response, ["*", ".*"])
            files[:] = [file for file in offered if file.kind != "link" and file.name not in skip]
            await self._download_files(job, files, directory, report_wait)

        await self._retry_while_unavailable(dispatch, download, report_wait)
        return [file.name for file in files if file.kind == "file"]

    async def deliver_outputs(
        self, dispatch: Dispatch, names: Sequence[str], directory: Path, report_wait: WaitReporter
    ) -> None:
        job = await self._register_job(dispatch)
        await self._run_in_pool(_reject_oversized_sparse, directory, names)
        files = await self._run_in_pool(self._cache.cache_outputs, directory, names)
        commit_args = (names, dispatch.body.get("inputs", ()), dispatch.iteration)
        await self._retry_while_unavailable(
            dispatch, partial(self._upload_outputs, job, files, directory, report_wait, commit_args), report_wait
        )

    async def roll_back(self, ref: AttemptRef) -> None:
        if ref in self._committing:
            await self._release(ref, wait=True)

    async def clean_up(self, ref: AttemptRef) -> None:
        if ref in self._registry.jobs:
            await self._release(ref, wait=True)

    async def close(self) -> None:
        self._registry.close()
        for site in self._sites.values():
            await site.close()

    async def _release(self, ref: AttemptRef, *, wait: bool) -> None:
        # This runs in the background, because it waits for any copy that is in progress.
        self._threads.submit(self._cache.remove, AttemptWorkDirectory(self._work, ref).directory)
        await self._registry.release(ref, with_outputs=ref in self._committing, wait=wait)
        self._committing.discard(ref)

    async def _register_job(self, dispatch: Dispatch) -> CrossSiteJob:
        assert dispatch.run_site is not None
        await self._registry.add(job := CrossSiteJob(dispatch.ref, dispatch.project, dispatch.run_site.name))
        return job

    async def _run_in_pool(self, function: Callable[..., T], *args: Any) -> T:
        """Run blocking file I/O in the pool. If the caller is cancelled, the work still runs to completion."""
        return await asyncio.get_running_loop().run_in_executor(self._threads, function, *args)

    async def _retry_while_unavailable(
        self, dispatch: Dispatch, operation: Callable[[], Awaitable[None]], report_wait: WaitReporter
    ) -> None:
        assert dispatch.run_site is not None
        site, timeout_s = self._sites[dispatch.run_site.name], dispatch.run_site.unreachable_timeout_s
        backoff, started_s = Backoff(max_s=_MAX_BACKOFF_S), time.monotonic()
        report_wait(f"comparing files with site {site.name}")
        while True:
            try:
                if not (await site.get_site_dir_id()).endswith(dispatch.run_site.site_dir_id):
                    message = (
                        f"WARRENER_OTHER_SITES points to a different directory at site {site.name} than the "
                        "one that the run uses"
                    )
                    raise TaskFailedError(FailureCause.REJECTED, message)
                return await operation()
            except DiskFullError as error:
                report_wait(f"waiting for disk space: {error}")
            except UnavailableError as error:
                self._cache.release(AttemptWorkDirectory(self._work, dispatch.ref).directory)
                timed_out = (
                    timeout_s is not None and time.monotonic() - max(started_s, site.last_response_s) >= timeout_s
                )
                # Never give up during a commit, or the next attempt could start with this attempt's outputs.
                if timed_out and dispatch.ref not in self._committing:
                    message = f"site {site.name}, which has the run's files, was unreachable for {timeout_s:g} s"
                    raise TaskFailedError(FailureCause.LOST, f"{message}: {error}") from error
                report_wait(f"waiting for site {site.name} (see the worker's log): {error}")
            await backoff.wait()

    async def _download_inputs(
        self, job: CrossSiteJob, names: Sequence[str], directory: Path, report_wait: WaitReporter, iteration: int
    ) -> None:
        files = await self._run_in_pool(
            _parse_offered_inputs, await self._sites[job.site].run_step("prepare", job, names, iteration), names
        )
        await self._download_files(job, files, directory, report_wait)

    async def _download_files(
        self, job: CrossSiteJob, files: Sequence[JobFile], directory: Path, report_wait: WaitReporter
    ) -> None:
        by_digest = {file.sha256: file for file in files if file.kind == "file"}
        rounds = 0
        while missing := [
            by_digest[digest] for digest in await self._run_in_pool(self._cache.fill_from_cache, directory, files)
        ]:
            progress = TransferProgress(f"downloading inputs from site {job.site}", missing, report_wait)
            await _transfer_concurrently(
                missing, partial(self._download_file, job, directory, progress), rounds := rounds + 1
            )

    async def _download_file(
        self, job: CrossSiteJob, directory: Path, progress: TransferProgress, file: JobFile
    ) -> None:
        site = self._sites[job.site]
        async with self._download_locks.setdefault(file.sha256, asyncio.Lock()):
            if (arrived := await run_in_thread(self._cache.get_received_bytes, directory, file.sha256)) is None:
                return
            for at in _get_chunk_offsets(arrived, file):
                length = max(0, min(_CHUNK_BYTES, file.size_bytes - at))
                async with site.chunk_semaphore:
                    response = await site.run_step("read", job, file.name, at, length)
                    with translate_protocol_errors():
                        chunk = require_bytes(response)[:length]
                    await self._run_in_pool(self._cache.write, directory, file.sha256, at, chunk)
                if len(chunk) < length:
                    break
                progress.update(file, at + length)
            await self._run_in_pool(self._cache.finish, directory, file.sha256)

    async def _upload_outputs(
        self,
        job: CrossSiteJob,
        files: Sequence[JobFile],
        directory: Path,
        report_wait: WaitReporter,
        commit_args: Sequence[object],
    ) -> None:
        site, rounds = self._sites[job.site], 0
        while missing := _parse_missing_outputs(await site.run_step("list_missing", job, files), files):
            progress = TransferProgress(f"uploading outputs to site {site.name}", missing, report_wait)
            await _transfer_concurrently(
                missing, partial(self._upload_file, job, directory, progress, missing), rounds := rounds + 1
            )
        self._committing.add(job.ref)
        await site.run_step("commit", job, *commit_args)
        self._committing.discard(job.ref)

    async def _upload_file(
        self,
        job: CrossSiteJob,
        directory: Path,
        progress: TransferProgress,
        arrived: Mapping[JobFile, int],
        file: JobFile,
    ) -> None:
        site = self._sites[job.site]
        for at in _get_chunk_offsets(arrived[file], file):
            async with site.chunk_semaphore:
                chunk = await self._run_in_pool(read_file_chunk, directory, file.name, at, _CHUNK_BYTES)
                await site.run_step("write", job, file, at, chunk)
            progress.update(file, at + len(chunk))


async def _transfer_concurrently(
    files: Collection[JobFile], transfer: Callable[[JobFile], Awaitable[None]], rounds: int
) -> None:
    """Call `transfer` for several files concurrently, and raise the first error.

    `rounds` counts how often the caller has tried to transfer its missing files. Too many tries raise `OSError`.
    """
    remaining = iter(files)
    if rounds > _MAX_TRANSFER_ROUNDS:
        raise OSError(f"{next(remaining).name} was corrupted or modified during the transfer")

    async def transfer_remaining() -> None:
        for file in remaining:
            await transfer(file)

    tasks = [asyncio.create_task(transfer_remaining()) for _ in range(min(len(files), MAX_CONCURRENT_CHUNKS))]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()


def _reject_oversized_sparse(directory: Path, names: Sequence[str]) -> None:
    """Raise `OSError` for sparse outputs that are larger than their disk. Their holes would be sent as zeros."""
    if (
        0
        < shutil.disk_usage(directory).total
        < sum(file.size_bytes for file in collect_files(directory, names).values())
    ):
        raise OSError(
            "the sparse files would be larger than the whole disk when expanded; archive them with tar --sparse"
        )


def _parse_missing_outputs(response: object, files: Sequence[JobFile]) -> Mapping[JobFile, int]:
    """Parse which outputs the other site is missing, and how many bytes of each it already has."""
    with translate_protocol_errors():
        arrived = _RECEIVED_BYTES_ADAPTER.validate_python(response)
    return {file: min(arrived[file.name], file.size_bytes) for file in files if file.name in arrived}


def _get_chunk_offsets(arrived: int, file: JobFile) -> range:
    """Return the offsets of a file's missing chunks. There is always at least one chunk, which may be empty."""
    return range(arrived, max(arrived + 1, file.size_bytes), _CHUNK_BYTES)


def _parse_offered_inputs(response: Any, names: Sequence[str]) -> Sequence[JobFile]:
    """Parse and validate the inputs that another site offers. Their digests are used as file names in the cache."""
    with translate_protocol_errors():
        files = validate_remote_files(_FILES_ADAPTER.validate_python(response[: MAX_JOB_FILES + 1]), names)
        if any(file.kind == "file" and (file.size_bytes < 0 or not _SHA256.fullmatch(file.sha256)) for file in files):
            raise ValueError(response)
    return files

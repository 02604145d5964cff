"""The work of a job worker for the result cache: cache attempts, the end of a cached job, and probes for dry runs.

A hit restores a large output as a hard link if neither run has a job that works directly in its run directory. The file
then becomes read-only, so that no run can change it for the others. All other outputs are cloned or copied.

A hit takes temporary outputs along if they still exist, and otherwise gets placeholders for them.

An output that is kept on a remote target is restored there, as a new remote link. It is a miss if the
file is gone, or if the job would run elsewhere and that target cannot be reached.

Only workers know their target's default image, so it is not in the cache key. It is recorded with the outputs instead,
and a worker with another image does not restore them.

A job that runs at a different site than its run's directory cannot see these files, so it is never cached.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from pydantic import ValidationError

from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import is_url
from warrener.core.task_queues import get_job_queue
from warrener.fs.job_files import JobFile, WaitReporter, filter_by_names, open_parent, set_mode
from warrener.fs.project_roots import current_project
from warrener.fs.remote_files import RemoteStore, find_store, has_stores
from warrener.fs.remote_links import read_remote_link
from warrener.fs.site_layout import SiteLayout
from warrener.fs.temporary_files import DeletedOutputs
from warrener.fs.threads import run_in_thread
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.cache import (
    CACHE_ATTEMPT_FIELD,
    MAX_DRY_RUN_TASKS,
    CacheAttemptRequest,
    CacheProbeRequest,
    CacheProbeResponse,
)
from warrener.messages.dispatches import CachedJobOptions, CodePackageDownloadLink, Dispatch
from warrener.sdk.encoding import VALUES_DIR, iter_references
from warrener.sdk.storage import ValueStore
from warrener.storage.base import retry_while_unavailable
from warrener.transfers.local_access import LocalAccess
from warrener.worker.temporary_outputs import TemporaryOutputs
from warrener.workflows.glob_items import list_glob_items, list_remote_glob_items, list_url_glob_items
from warrener.workflows.planning.map_items import GlobListingSpec
from warrener.workflows.spec.globs import to_star_pattern
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.cached_files import (
    CachedFileStore,
    OutputRecord,
    build_modified_error,
    create_placeholder,
    explain_damage,
)
from warrener_services.job_submission.code_fetcher import CodePackageFetcher
from warrener_services.job_submission.file_stager import JobFileStager, copy_in_thread
from warrener_services.job_submission.functions import get_staging_spec, list_value_paths, move_values, restore_values
from warrener_services.job_submission.stored_jobs import StoredJobFiles
from warrener_services.job_submission.url_inputs import UrlInputFetcher

if TYPE_CHECKING:
    from warrener.storage.runs import StoredRuns

_MIN_LINKED_BYTES = 1024 * 1024
"""Smaller outputs are always copied, so that they stay writable."""
_MAX_PROBLEM_LENGTH = 500


class ResultCacheFileHandler:
    """Hashes the inputs of cached jobs, records their outputs, and restores the outputs that another run has."""

    def __init__(
        self, site: SiteLayout, stager: JobFileStager, inherited_env: Mapping[str, str], default_image: str = ""
    ) -> None:
        self._site, self._stager, self._default_image = site, stager, default_image
        self._files = CachedFileStore(site, stager.access, inherited_env)

    def get_default_image(self, dispatch: Dispatch) -> str:
        """Return the target's image if a job runs in it, and otherwise an empty string."""
        return "" if dispatch.body.get("environment") else self._default_image

    async def run(self, dispatch: Dispatch, report_wait: WaitReporter = lambda _: None) -> Json:
        """Run a cache attempt.

        Returns:
            The digests of the job's inputs or, after restoring its outputs, whether none of them is a placeholder.

        Raises:
            TaskFailedError: If an input is missing, or if the cached outputs are gone or have changed.
        """
        request = CacheAttemptRequest.model_validate(dispatch.body[CACHE_ATTEMPT_FIELD])
        if dispatch.run_site is not None:
            raise TaskFailedError(FailureCause.ERROR, "it runs at another site than its run directory")
        dispatch = dispatch.model_copy(update={"body": request.job})
        image = self.get_default_image(dispatch)
        if (runs := self._stager.stored_runs) is not None:
            if request.restore is not None:
                return await _restore_stored(runs, dispatch, request.restore.ref, image, report_wait)
            files = StoredJobFiles(runs, self._stager, self._site)
            await files.check_out_inputs(dispatch, _parse_job(dispatch.body), report_wait)
            return await retry_while_unavailable(partial(self._hash_inputs, dispatch), report_wait)
        # The digests must describe the inputs that the job will see, so earlier outputs are rolled back first.
        await run_in_thread(self._get_work_dir(dispatch).prepare, self._get_run_dir(dispatch), dispatch.iteration)
        if request.restore is None:
            return await retry_while_unavailable(partial(self._hash_inputs, dispatch), report_wait)
        record = await run_in_thread(self._files.load_record, request.restore.ref)
        record.check_image(image)
        return await self._restore_available(dispatch, request.restore.ref, record)

    async def _restore_available(self, dispatch: Dispatch, holder: AttemptRef, record: OutputRecord) -> bool:
        source_dir, patterns = self._site.get_run_dir(holder.run, dispatch.project), dispatch.body.get("temporary", ())
        kept, temporary = record.split_temporary(patterns)
        if not await run_in_thread(_are_intact, self._files, source_dir, temporary):
            await self._restore(dispatch, source_dir, kept, record)
            deleted = DeletedOutputs(self._site.work_dir, dispatch.run, dispatch.n, self._get_run_dir(dispatch))
            with explain_damage(temporary[0]):
                await run_in_thread(deleted.save, temporary)
            return False
        await self._restore(dispatch, source_dir, record, record)
        if temporary and _get_options(dispatch).takes_temporary:
            with suppress(OSError, TaskFailedError):  # The files then stay until that run's directory is removed.
                await run_in_thread(TemporaryOutputs(self._site, dispatch.project, holder, patterns).delete)
        return True

    async def are_inputs_unchanged(self, dispatch: Dispatch) -> bool:
        """Return whether a finished job has read the inputs that are in its cache key. Call this before the commit."""
        if dispatch.cache is None or dispatch.run_site is not None:
            return False
        try:
            stamp = dispatch.cache.inputs_stamp
            return stamp is None or (await self._hash_inputs(dispatch))["stamp"] == stamp
        except TaskFailedError:
            return False

    async def record_outputs(self, dispatch: Dispatch, output: Json) -> bool:
        """Record the digests of a job's committed outputs and stored values, and return whether that worked."""

        def record() -> None:
            names = self._get_work_dir(dispatch).list_committed()
            run_dir, references = (
                self._get_run_dir(dispatch),
                [*iter_references(output)] if "function" in dispatch.body else [],
            )
            files = self._files.hash_outputs(run_dir, names)
            values = self._files.hash_outputs(run_dir, list_value_paths(run_dir, references))
            may_link, image = _get_options(dispatch).may_link, self.get_default_image(dispatch)
            self._files.save_record(dispatch.ref, OutputRecord(names, files, may_link, references, values, image))

        try:
            await run_in_thread(record)
        except (OSError, TaskFailedError):
            return False
        return True

    async def _hash_inputs(self, dispatch: Dispatch) -> dict[str, Json]:
        spec, run_dir = _parse_job(dispatch.body), self._get_run_dir(dispatch)
        code_files = await _install_code(self._stager.code_fetcher, spec, dispatch.code_address, run_dir)
        is_fast = _get_options(dispatch).is_fast
        deleted_dir = self._stager.get_placeholder_dir(dispatch)
        hashing = partial(self._files.hash_inputs, spec, run_dir, code_files, is_fast=is_fast, deleted_dir=deleted_dir)
        if (checkout := self._stager.get_checkout(dispatch)) is not None:
            # The status of a file differs between checkouts, so it must not be part of the stamp.
            hashing = partial(
                hashing, placeholders={name: file.to_job_file(name) for name, file in checkout.files.items()}
            )
        remote = None
        if self._stager.file_manager is not None:
            try:
                names = await run_in_thread(self._files.list_absolute_inputs, spec, run_dir, code_files)
                remote = await self._stager.file_manager.inspect(names, "fast" if is_fast else "sha256")
            except OSError as error:
                raise TaskFailedError(FailureCause.ERROR, f"cannot read the job's inputs: {error}") from error
        objects = await self._stager.url_inputs.inspect(spec)
        return (await run_in_thread(hashing, remote=remote, objects=objects)).model_dump()

    async def _restore(
        self, dispatch: Dispatch, source_dir: Path, record: OutputRecord, complete: OutputRecord
    ) -> None:
        """Restore the outputs in `record`, and save `complete`, which also has the deleted ones, for this attempt."""
        files_dir, run_dir = self._get_work_dir(dispatch).files_dir, self._get_run_dir(dispatch)
        may_link = _get_options(dispatch).may_link
        originals = await run_in_thread(self._files.verify_outputs, source_dir, record.all_files)
        linked, kept = [], {file: "" for file in record.all_files if file.kind == "file" and file.name not in originals}
        if kept:
            await self._restore_remote_files(dispatch, source_dir, record, kept)
        for file in (file for file in record.files if file not in kept):
            with explain_damage(file):
                is_shared = may_link and record.may_link and file.size_bytes >= _MIN_LINKED_BYTES
                if is_shared and await run_in_thread(_try_link, source_dir, file.name, files_dir, run_dir):
                    linked.append(file.name)
                else:
                    await copy_in_thread(source_dir, [file], files_dir)
                if file.kind == "file":
                    await run_in_thread(_finish_copy, source_dir, file, originals[file.name], files_dir)
        try:
            await run_in_thread(restore_values, source_dir, run_dir, [*record.references])
        except OSError as error:
            raise TaskFailedError(FailureCause.ERROR, f"its cached result cannot be restored: {error}") from error
        if complete.names:
            await self._stager.commit_outputs(dispatch, record.names)
        await run_in_thread(self._adopt, dispatch, complete._replace(may_link=may_link), originals, linked)

    async def _restore_remote_files(
        self, dispatch: Dispatch, source_dir: Path, record: OutputRecord, kept: Mapping[JobFile, str]
    ) -> None:
        """Create this attempt's own links to the files of a record that are kept on a remote target."""
        files_dir = self._get_work_dir(dispatch).files_dir
        file_manager, links = (
            self._stager.file_manager,
            await run_in_thread(lambda: [read_remote_link(source_dir / f.name) for f in kept]),
        )
        store_name = next((link.store for link in links if link), None)  # One job has written all of these files.
        with explain_damage(next(iter(kept))):
            if file_manager is not None and store_name in (file_manager.store.name, None):
                await file_manager.keep(dispatch.run, files_dir, kept)
            elif store_name is None:
                raise build_modified_error(next(iter(kept)))
            else:
                directory = str(files_dir.relative_to(self._site.root))
                await RemoteStore(self._site, store_name).request(
                    "keep", wait_for_host=False, run=dispatch.run, directory=directory, sources=[*kept.items()]
                )
            if values := {"/".join(file.name.split("/")[:2]) for file in record.value_files if file in kept}:
                rest = [file for file in filter_by_names(record.value_files, values) if file not in kept]
                await copy_in_thread(source_dir, rest, files_dir)
                store = ValueStore(self._get_run_dir(dispatch) / VALUES_DIR)
                await run_in_thread(move_values, files_dir / VALUES_DIR, store)

    def _adopt(
        self, dispatch: Dispatch, record: OutputRecord, originals: dict[str, os.stat_result], linked: Collection[str]
    ) -> None:
        """Record the restored outputs for this run, so that neither it nor a later run has to read them again."""
        run_dir = self._get_run_dir(dispatch)
        with suppress(OSError):  # Without the record, the next lookup is a miss.
            for file in (file for file in record.all_files if file.name in originals):
                if file.name in linked:
                    set_mode(run_dir, file._replace(mode=file.mode & ~0o222))
                stats, original = _stat(run_dir, file.name), originals[file.name]
                if (stats.st_size, stats.st_mtime_ns) == (original.st_size, original.st_mtime_ns):
                    self._files.digests.remember(stats, file.sha256)
            self._files.save_record(dispatch.ref, record)

    def _get_run_dir(self, dispatch: Dispatch) -> Path:
        return self._stager.get_run_dir(dispatch)

    def _get_work_dir(self, dispatch: Dispatch) -> AttemptWorkDirectory:
        return AttemptWorkDirectory(self._site.work_dir, dispatch.ref)


class CacheProber:
    """Answers the questions of dry runs about files, with the same code as cache attempts.

    `get_default_image` returns the `TargetProvider.default_image` for a task queue.
    """

    def __init__(
        self,
        site: SiteLayout,
        access: LocalAccess,
        code_fetcher: CodePackageFetcher,
        inherited_env: Mapping[str, str],
        url_inputs: UrlInputFetcher,
        *,
        stored_runs: StoredRuns | None = None,
        get_default_image: Callable[[str], str] = lambda _: "",
    ) -> None:
        self._stored_runs, self._get_default_image = stored_runs, get_default_image
        self._url_inputs = url_inputs
        self._site, self._access, self._code_fetcher = site, access, code_fetcher
        self._files = CachedFileStore(site, access, inherited_env, is_read_only=True)

    async def probe(self, request: CacheProbeRequest) -> CacheProbeResponse:
        """Hash a job's inputs, list the items of a glob, or check cached outputs, as `request` asks."""
        current_project.set(request.project)
        try:
            records = await map_concurrently(self._load_record, (holder.ref for holder in request.holders))
            if request.job is not None:
                return await self._hash_inputs(request, _parse_job(request.job), records)
            if request.glob is not None:
                glob = GlobListingSpec.model_validate({**request.glob, "task_queue": request.task_queue})
                if items := await (
                    list_url_glob_items(glob, self._url_inputs.get_transfer(glob.pattern))
                    if is_url(glob.pattern)
                    else list_remote_glob_items(glob, self._site, wait_for_host=False)
                ):
                    return CacheProbeResponse(items=[*items.values()][: MAX_DRY_RUN_TASKS + 1])
                response = await run_in_thread(self._list_items, glob, records)
                return _allow_for_other_host(response, request, [glob.pattern])
            is_complete = True
            for holder, record in zip(request.holders, records, strict=True):
                if request.checks_image:
                    record.check_image(self._get_default_image(request.task_queue))
                directory = self._site.get_run_dir(holder.run, request.project)
                kept, temporary = record.split_temporary(request.temporary)
                if (runs := self._stored_runs) is not None:
                    is_complete &= await runs.check_cached(holder.ref, temporary)
                    continue
                await run_in_thread(self._files.verify_outputs, directory, kept.all_files)
                is_complete &= await run_in_thread(_are_intact, self._files, directory, temporary)
        except (TaskFailedError, OSError, ValidationError) as error:
            return CacheProbeResponse(problem=str(error)[:_MAX_PROBLEM_LENGTH])
        return CacheProbeResponse(lacks_temporary=not is_complete)

    async def _load_record(self, holder: AttemptRef) -> OutputRecord:
        if self._stored_runs is None:
            return await run_in_thread(self._files.load_record, holder)
        return OutputRecord.from_stored(await self._stored_runs.load_cached(holder))

    async def _hash_inputs(
        self, request: CacheProbeRequest, spec: JobSpec, records: Sequence[OutputRecord]
    ) -> CacheProbeResponse:
        """Hash a job's inputs in a temporary run directory, where empty files stand in for the upstream outputs."""

        def hash_inputs(run_dir: Path, code_files: Sequence[str]) -> CacheProbeResponse:
            placeholders = _create_placeholders(run_dir, records, spec.inputs)
            try:
                inputs = self._files.hash_inputs(
                    spec,
                    run_dir,
                    code_files,
                    is_fast=request.is_fast,
                    placeholders=placeholders,
                    remote=remote,
                    objects=objects,
                )
            except TaskFailedError as error:
                return _allow_for_other_host(
                    _build_error_response(error), request, spec.inputs if remote is None else ()
                )
            return CacheProbeResponse(inputs=inputs)

        with tempfile.TemporaryDirectory(prefix="warrener-dry-run-") as directory:
            installed = await _install_code(self._code_fetcher, spec, request.code_address, Path(directory))
            try:
                remote = await self._inspect_remote_inputs(request, spec, Path(directory), installed)
                objects = await self._url_inputs.inspect(spec)
            except TaskFailedError as error:
                return _build_error_response(error)
            return await run_in_thread(hash_inputs, Path(directory), installed)

    async def _inspect_remote_inputs(
        self, request: CacheProbeRequest, spec: JobSpec, run_dir: Path, code_files: Sequence[str]
    ) -> list[tuple[JobFile, str]] | None:
        """Return the absolute inputs of a remote job as its host describes them, or None for any other job."""
        if not has_stores(self._site):
            return None
        if (store := await run_in_thread(find_store, self._site, request.task_queue)) is None:
            return None
        names = await run_in_thread(self._files.list_absolute_inputs, spec, run_dir, code_files)
        digest = "fast" if request.is_fast else "sha256"
        if not names.declared and not names.named:
            return []
        found = await store.request("inspect", wait_for_host=False, inputs=names, digest=digest)
        return [(JobFile(*file), status) for file, status in found]

    def _list_items(self, spec: GlobListingSpec, records: Sequence[OutputRecord]) -> CacheProbeResponse:
        with tempfile.TemporaryDirectory(prefix="warrener-dry-run-") as directory:
            _create_placeholders(Path(directory), records, [to_star_pattern(spec.pattern)])
            try:
                items = list_glob_items(spec, Path(directory), self._access)
            except TaskFailedError as error:
                return _build_error_response(error)
        return CacheProbeResponse(items=[*items.values()][: MAX_DRY_RUN_TASKS + 1])


async def _restore_stored(
    runs: StoredRuns, dispatch: Dispatch, holder: AttemptRef, default_image: str, report_wait: WaitReporter
) -> bool:
    """Restore outputs that are in storage, and return whether that includes the temporary ones. No file is copied."""
    checkout = await runs.start_checkout(dispatch, report_wait)
    record = await checkout.retry(partial(runs.load_cached, holder))
    outputs = OutputRecord.from_stored(record)
    outputs.check_image(default_image)
    _, temporary = outputs.split_temporary(dispatch.body.get("temporary", ()))
    await checkout.retry(partial(runs.save_cached, dispatch.ref, record))
    return await checkout.commit_cached(record, temporary)


def _build_error_response(error: TaskFailedError) -> CacheProbeResponse:
    is_unreachable = error.cause is FailureCause.STAGE
    return CacheProbeResponse(problem=str(error)[:_MAX_PROBLEM_LENGTH], is_task_error=not is_unreachable)


def _allow_for_other_host(
    response: CacheProbeResponse, request: CacheProbeRequest, paths: Sequence[str]
) -> CacheProbeResponse:
    """Do not predict a failure from an absolute path that may exist on a target that has not been contacted yet."""
    if request.task_queue in ("", get_job_queue(None)) or not any(
        path.startswith("/") and path in response.problem for path in paths
    ):
        return response
    return CacheProbeResponse(problem="its absolute paths are examined on its target when the run starts")


def _are_intact(store: CachedFileStore, directory: Path, files: Sequence[JobFile]) -> bool:
    try:
        store.verify_outputs(directory, files)
    except TaskFailedError:
        return False
    return all(os.path.lexists(directory / file.name) for file in files)


def _create_placeholders(run_dir: Path, records: Sequence[OutputRecord], names: Sequence[str]) -> dict[str, JobFile]:
    """Create a placeholder for each recorded output that matches one of `names`, and return these outputs by name."""
    outputs = filter_by_names((file for record in records for file in record.files), names)
    for file in outputs:
        create_placeholder(run_dir, file)
    return {file.name: file for file in outputs}


def _parse_job(body: Mapping[str, Json]) -> JobSpec:
    """Return a job as staging sees it, but without the stored values that a command names by their digests."""
    spec = JobSpec.model_validate(body)
    return spec if spec.function is None else get_staging_spec(spec)


async def _install_code(
    fetcher: CodePackageFetcher, spec: JobSpec, address: CodePackageDownloadLink | None, run_dir: Path
) -> Sequence[str]:
    """Install the code package of a command in its run directory, and return the package's files."""
    if spec.code is None:
        return ()
    return await fetcher.install(spec.code, address, lambda _: None, run_dir)


def _get_options(dispatch: Dispatch) -> CachedJobOptions:
    return dispatch.cache or CachedJobOptions()


def _try_link(source_dir: Path, name: str, files_dir: Path, run_dir: Path) -> bool:
    """Create a hard link to a cached output in an attempt's directory, and return whether that was possible."""
    # The output of a replaced map item is removed later if it has not changed, so its successor needs another inode.
    with suppress(OSError):
        if os.path.samestat(_stat(run_dir, name), _stat(source_dir, name)):
            return False
    base = PurePosixPath(name).name
    with open_parent(source_dir, name) as source_fd, open_parent(files_dir, name, create=True) as target_fd:
        try:
            os.link(base, base, src_dir_fd=source_fd, dst_dir_fd=target_fd, follow_symlinks=False)
        except OSError:
            return False
    return True


def _finish_copy(source_dir: Path, file: JobFile, original: os.stat_result, files_dir: Path) -> None:
    """Give a restored file its recorded mode and time. Raise `TaskFailedError` if the original has changed since."""
    now = _stat(source_dir, file.name)
    if (now.st_ino, now.st_size, now.st_mtime_ns) != (original.st_ino, original.st_size, original.st_mtime_ns):
        raise build_modified_error(file)
    set_mode(files_dir, file)
    with open_parent(files_dir, file.name) as parent_fd:
        times = (original.st_atime_ns, original.st_mtime_ns)
        os.utime(PurePosixPath(file.name).name, ns=times, dir_fd=parent_fd, follow_symlinks=False)


def _stat(directory: Path, name: str) -> os.stat_result:
    with open_parent(directory, name) as parent_fd:
        return os.stat(PurePosixPath(name).name, dir_fd=parent_fd, follow_symlinks=False)

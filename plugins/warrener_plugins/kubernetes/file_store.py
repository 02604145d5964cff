"""Moves the files of jobs between the worker and their Pods through a bucket. `pod_staging.py` is the Pod's side.

A Pod's disk exists only while its job runs, so the directories that the worker fills and reads are manifests:

    <storage>/attempts/<owner>/<attempt>/created       written before the attempt's first reference, for cleanup
    <storage>/attempts/<owner>/<attempt>/inputs.json   written by the worker before it creates the Job
    <storage>/attempts/<owner>/<attempt>/outputs.json  written by the Pod after it has uploaded its files

The content of the files is in blobs (`warrener_plugins.s3.blobs`). An attempt has references to its inputs and outputs
until it is cleaned up, and each remote link has its own reference.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import re
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import PurePath
from typing import Any, Final, Literal, TypeVar
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

import structlog
from pydantic import TypeAdapter

from warrener.core.backoff import Backoff
from warrener.core.concurrency import cancel_and_wait, map_concurrently
from warrener.core.doctor_findings import DoctorFinding, fault, ok, warning
from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import JobFile, filter_by_names, split_relative_path
from warrener.fs.remote_links import RemoteLink
from warrener.fs.shared_files import MAX_SHARED_ENTRIES, PURGE_MARKER
from warrener.fs.threads import run_in_thread
from warrener.targets.base import Job, JobHandle, JobOutputReader, JobPostponed, JobStatus, TargetUnreachable
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.pod_staging import (
    INPUTS_NAME,
    MAX_MANIFEST_BYTES,
    NO_STORAGE_ADVICE,
    OUTPUTS_NAME,
    InputManifest,
    OutputManifest,
    StagingConfig,
    has_blob,
)
from warrener_plugins.kubernetes.target import KubernetesTarget
from warrener_plugins.s3.blobs import BlobStore
from warrener_plugins.s3.client import (
    PART_BYTES,
    S3AccessError,
    S3ChecksumError,
    S3Client,
    S3ConflictError,
    S3Error,
    S3UnavailableError,
)

log = structlog.get_logger(__name__)

T = TypeVar("T")

_MARKER_NAME: Final = "created"
_MAX_CONCURRENT_UPLOADS: Final = 4
_RETRY_AFTER_S: Final = 5.0
_CLOSE_TIMEOUT_S: Final = 10.0
_COLLECTION_INTERVAL_S: Final = 3600.0
_ABANDONED_AFTER_S: Final = 24 * 3600.0
"""When an attempt without a Job is removed. Until then, another process may still be uploading its inputs."""
_OUTPUT_MANIFEST: Final = TypeAdapter(OutputManifest)


@dataclass
class _Attempt:
    inputs: InputManifest | None = field(default_factory=InputManifest)
    """This is `None` once the manifest is in the bucket."""
    outputs: OutputManifest | None = None
    referenced: set[str] = field(default_factory=set)


class StagingTarget:
    """A Kubernetes target without a shared volume. It implements `Target` and `EphemeralFileTarget`.

    Transfers wait while the bucket's server is unavailable.

    Args:
        jobs: Runs the jobs.
        config: Says how Pods reach the bucket.
        storage: The setting `storage`. If it is empty, every job that needs files is rejected.
        owner: Identifies the worker among those that use the bucket.
        work_dir: The parent of the attempts' directories in a Pod.

    Attributes:
        on_outage: Receives the reason while transfers are waiting, and an empty string afterwards.
    """

    provides_env: Literal[True] = True

    def __init__(
        self, jobs: KubernetesTarget, config: KubernetesConfig, *, storage: str, owner: str, work_dir: PurePath
    ) -> None:
        self.jobs, self._config, self._storage, self._work_dir = jobs, config, storage, work_dir
        self.on_outage: Callable[[str], None] = lambda _: None
        self._attempts_url = f"{storage}/attempts/{owner}"
        self._optional_client = S3Client() if storage else None
        self._attempts = defaultdict[str, _Attempt](_Attempt)
        self._upload_locks = WeakValueDictionary[str, asyncio.Lock]()
        self._upload_slots = asyncio.Semaphore(_MAX_CONCURRENT_UPLOADS)
        self._next_collection_s = 0.0
        self._collection: asyncio.Task[None] | None = None

    @property
    def _client(self) -> S3Client:
        if self._optional_client is None:
            raise _build_no_storage_error()
        return self._optional_client

    @property
    def _blobs(self) -> BlobStore:
        return BlobStore(self._client, self._storage)

    async def close(self) -> None:
        """Close the connections to the bucket."""
        if self._collection is not None:
            await asyncio.wait([self._collection], timeout=_CLOSE_TIMEOUT_S)
            await cancel_and_wait(self._collection)
        if self._storage:
            await self._client.close()

    async def check(self) -> DoctorFinding:
        """Check that the worker can write, list and delete objects."""
        if not self._storage:
            return warning("storage", "only commands without files can run", NO_STORAGE_ADVICE)
        try:
            await self._client.put(f"{self._attempts_url}/check/{_MARKER_NAME}", b"")
            await self._remove_attempt("check")
            endpoint = self._config.storage_endpoint or (await self._client.get_access(self._attempts_url)).endpoint
        except S3Error as error:
            problem, _, remedy = str(error).rpartition("; ")
            return fault("storage", problem or remedy, remedy if problem else "check the setting `storage`")
        if urlsplit(endpoint).hostname in ("localhost", "127.0.0.1", "::1"):
            remedy = "set `storage_endpoint` in `target_config` to the server's URL inside the cluster"
            return fault("storage", f"Pods cannot reach the S3 server at {endpoint}", remedy)
        return ok("storage", f"files move through {self._storage}")

    async def start(self, ref: AttemptRef, job: Job, *, metadata: str) -> JobHandle | JobPostponed:
        if job.checkpoint is not None and job.directory.is_relative_to(self._work_dir.parent):
            message = "a checkpoint would be lost with its Pod; set a shared `volume` in `target_config`"
            raise TaskFailedError(FailureCause.REJECTED, f"{message}, or remove the task's `checkpoint`")
        config = StagingConfig(
            attempt_dir=str(self._work_dir / ref.file_name),
            job_dir=str(job.directory),
            is_run_dir=bool(job.deletions_file),
            source_dir=job.source_dir,
            outputs=job.outputs,
            inline_files=[*job.files],
        )
        if self._storage:
            try:
                config = await self._write_inputs(ref.file_name, config)
            except (S3UnavailableError, S3AccessError) as error:  # The job may be running already, and must not fail.
                return TargetUnreachable(str(error), _RETRY_AFTER_S)
        elif job.outputs:
            raise _build_no_storage_error()
        staging = vars(config) if self._storage or config.is_run_dir else None
        return await self.jobs.start(ref, replace(job, deletions_file=""), metadata=metadata, staging=staging)

    async def _write_inputs(self, name: str, config: StagingConfig) -> StagingConfig:
        """Store an attempt's input manifest, and return `config` with what its Pod needs to read it."""
        attempt, url = self._attempts[name], f"{self._attempts_url}/{name}"
        if attempt.inputs is not None:
            with suppress(S3ConflictError):  # An earlier worker process has staged the inputs.
                content = json.dumps(vars(attempt.inputs)).encode()
                await self._client.put(f"{url}/{INPUTS_NAME}", content, if_absent=True)
            attempt.inputs, attempt.referenced = None, set()
        access = await self._client.get_access(url)
        access = replace(access, endpoint=self._config.storage_endpoint.rstrip("/") or access.endpoint)
        if self._config.storage_secret or not self._config.share_credentials:
            access = replace(access, access_key_id="", secret_access_key="", token=None)
        access = replace(access, uses_workload_identity=not (access.access_key_id or self._config.storage_secret))
        return replace(
            config, storage=self._storage, manifests_url=url, reference=_get_reference(name), access=asdict(access)
        )

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        return await self.jobs.poll(jobs, timeout_s)

    def open_output(self, job: JobHandle) -> JobOutputReader:
        return self.jobs.open_output(job)

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "revoked"]) -> None:
        await self.jobs.kill(job, reason)

    async def list_jobs(self) -> Sequence[JobHandle]:
        jobs = await self.jobs.list_jobs()
        for job in jobs:  # The worker does not call `start` for an adopted job that it has been asked to stop.
            self._attempts[job.ref.file_name].inputs = None
        return jobs

    async def clean_up(self, job: JobHandle) -> None:
        await self.jobs.clean_up(job)
        was_staged = self._attempts.pop(job.ref.file_name, None) is not None
        if self._storage and (was_staged or job.metadata):
            try:
                await self._remove_attempt(job.ref.file_name)
                if time.monotonic() >= self._next_collection_s:
                    self._start_collection()
            except S3Error as error:  # A later collection removes the attempt.
                log.warning("cannot remove an attempt's files from the bucket", attempt=str(job.ref), error=str(error))

    async def _remove_attempt(self, name: str) -> None:
        await self._blobs.release(_get_reference(name))
        await self._client.delete(
            f"{self._attempts_url}/{name}/{key}" for key in (OUTPUTS_NAME, INPUTS_NAME, _MARKER_NAME)
        )

    def _start_collection(self) -> asyncio.Task[None]:
        """Collect garbage in a task that `close` waits for, because an interrupted collection delays later uploads."""
        if self._collection is None or self._collection.done():
            self._next_collection_s = time.monotonic() + _COLLECTION_INTERVAL_S
            self._collection = asyncio.create_task(self._collect_garbage())
        return self._collection

    async def _collect_garbage(self) -> None:
        """Remove the attempts that killed workers have left, and then all blobs without references."""
        try:
            found, limit_s = self._client.list_objects(f"{self._attempts_url}/"), time.time() - _ABANDONED_AFTER_S
            old = {entry.url.split("/")[-2] async for entry in found if entry.mtime_s < limit_s}
            if old - self._attempts.keys():
                old -= {job.ref.file_name for job in await self.jobs.list_jobs()}
                await map_concurrently(self._remove_attempt, old - self._attempts.keys())
            await self._blobs.collect()
        except (S3Error, UnavailableError) as error:
            log.warning("cannot delete unused files in the bucket", error=str(error))

    async def connect(self) -> None:
        if self._storage:
            try:
                await self._client.stat(f"{self._attempts_url}/{_MARKER_NAME}")
            except (S3UnavailableError, S3AccessError) as error:
                raise UnavailableError(str(error)) from error

    async def _wait_for(self, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat a request during an outage, or until expired credentials are renewed. Raises `OSError`."""
        backoff, has_failed = Backoff(initial_s=1.0, max_s=_RETRY_AFTER_S), False
        try:
            while True:
                try:
                    return await request()
                except (S3UnavailableError, S3AccessError) as error:
                    has_failed = True
                    self.on_outage(str(error))
                    await backoff.wait()
                except S3Error as error:
                    raise OSError(str(error)) from error
        finally:
            if has_failed:
                self.on_outage("")

    async def _has_blob(self, file: JobFile | RemoteLink) -> bool:
        return await self._wait_for(lambda: has_blob(self._client, self._blobs, file.sha256, file.size_bytes))

    def _get_inputs(self, directory: PurePath) -> InputManifest:
        if not self._storage:
            raise _build_no_storage_error()
        if (inputs := self._attempts[directory.parent.name].inputs) is None:
            raise OSError("the job has already been started")
        return inputs

    async def fill_from_cache(
        self, directory: PurePath, files: Sequence[JobFile], shared: Collection[str] = ()
    ) -> Collection[str]:
        del shared
        if not files:
            return ()
        inputs, name = self._get_inputs(directory), directory.parent.name
        referenced, blobs = self._attempts[name].referenced, {f.sha256: f for f in files if f.kind == "file"}
        if not referenced:
            await self._wait_for(lambda: self._client.put(f"{self._attempts_url}/{name}/{_MARKER_NAME}", b""))
        await self._wait_for(lambda: self._blobs.add_references(_get_reference(name), blobs.keys() - referenced))
        referenced.update(blobs)
        found = await map_concurrently(self._has_blob, blobs.values())
        if all(found):
            inputs.files.setdefault(directory.name, {}).update({file.name: file for file in files})
        return {digest for digest, exists in zip(blobs, found, strict=True) if not exists}

    async def upload(self, directory: PurePath, file: JobFile, source: int, on_progress: Callable[[int], None]) -> None:
        del directory

        async def read() -> AsyncIterator[bytes]:
            offset = 0
            while chunk := await run_in_thread(os.pread, source, PART_BYTES, offset):
                yield chunk
                on_progress(offset := offset + len(chunk))

        async def send() -> None:
            url = self._blobs.get_url(file.sha256)
            try:
                await self._client.upload(read(), url, size_bytes=file.size_bytes, sha256=file.sha256)
            except S3ChecksumError as error:  # Its message names only the blob.
                raise OSError(f"{file.name} was modified during the transfer") from error

        on_progress(0)
        async with self._upload_locks.setdefault(file.sha256, asyncio.Lock()), self._upload_slots:
            if not await self._has_blob(file):
                await self._wait_for(send)
        on_progress(file.size_bytes)

    async def _read_outputs(self, name: str) -> OutputManifest:
        """Return what the Pod of an ended job has reported. Its `error` is set if there is no usable report."""

        async def read() -> OutputManifest:
            if (source := await self._client.stat(f"{self._attempts_url}/{name}/{OUTPUTS_NAME}")) is None:
                return OutputManifest(error=f"the job's Pod has not uploaded its files to {self._storage}")
            if source.size_bytes > MAX_MANIFEST_BYTES:
                return OutputManifest(error="the job has left too many files; put them into an archive")
            return await run_in_thread(parse_output_manifest, b"".join([c async for c in self._client.read(source)]))

        if (attempt := self._attempts[name]).outputs is None:
            attempt.outputs = await self._wait_for(read) if self._storage else OutputManifest()
        return attempt.outputs

    async def _get_outputs(self, name: str) -> OutputManifest:
        if (manifest := await self._read_outputs(name)).error:
            raise TaskFailedError(FailureCause.ERROR, manifest.error)
        return manifest

    async def list_outputs(self, directory: PurePath, names: Sequence[str]) -> Sequence[JobFile]:
        files = (await self._get_outputs(directory.parent.name)).files.get(directory.name, [])
        return sorted(await run_in_thread(filter_by_names, files, names))

    async def cache_outputs(self, directory: PurePath, names: Sequence[str]) -> Sequence[JobFile]:
        return await self.list_outputs(directory, names)

    async def list_written_files(self, ref: AttemptRef) -> Sequence[JobFile]:
        return (await self._get_outputs(ref.file_name)).written

    async def keep_written_files(self, ref: AttemptRef, inline_files: Collection[str]) -> bool:
        del ref, inline_files
        return False  # The worker keeps them at its own site.

    async def download(self, directory: PurePath, file: JobFile, start: int = 0) -> AsyncIterator[bytes]:
        del directory
        url, offset, digest = self._blobs.get_url(file.sha256), start, hashlib.sha256()
        while offset < file.size_bytes:
            source = await self._wait_for(lambda: self._client.head(url))
            if source.size_bytes != file.size_bytes:
                raise OSError(f"{url} has {source.size_bytes:,} bytes instead of {file.size_bytes:,}")
            # Another Pod may replace the blob with the same content.
            with suppress(S3UnavailableError, S3ConflictError):
                async with aclosing(self._client.read(source, offset)) as chunks:
                    async for chunk in chunks:
                        await run_in_thread(digest.update, chunk)
                        offset += len(chunk)
                        yield chunk
        if start == 0 and offset and digest.hexdigest() != file.sha256:
            await self._wait_for(lambda: self._client.delete([url]))  # Otherwise it would remain a cache hit.
            raise OSError(f"{url} was damaged in the bucket; run the workflow again")

    async def keep_files(self, files: Sequence[tuple[RemoteLink, str]], *, copy: bool) -> Collection[str]:
        del copy

        async def keep(link: RemoteLink) -> str:
            await self._wait_for(lambda: self._blobs.add_references(link.token, [link.sha256]))
            return "" if await self._has_blob(link) else link.sha256

        return {*await map_concurrently(keep, [link for link, _ in files])} - {""}

    async def locate_file(self, link: RemoteLink) -> str | None:
        return self._blobs.get_url(link.sha256) if await self._has_blob(link) else None

    async def release_files(self, links: Sequence[RemoteLink]) -> None:
        try:
            await map_concurrently(lambda link: self._blobs.release(link.token, [link.sha256]), links)
        except TaskFailedError as error:
            raise OSError(str(error)) from error
        if self._collection is not None:  # It may have read the references before they were released.
            await asyncio.wait([self._collection])
        await asyncio.wait([self._start_collection()])

    async def inspect_inputs(
        self, query: Mapping[str, Any], digest: str, watch: PurePath | None
    ) -> list[tuple[JobFile, str]]:
        del digest, watch
        if query["declared"] and not query.get("are_copies"):
            raise TaskFailedError(
                FailureCause.ERROR,
                f"the job's input {query['declared'][0]} matches no file that the worker may read, and a Pod gets its "
                "inputs only from the worker; check the path, or remove it from inputs if it is part of the image",
            )
        return []

    async def match_paths(self, pattern: str, roots: Sequence[str] | None) -> list[str]:
        del pattern, roots
        return []

    async def list_changed_inputs(self, directory: PurePath) -> Sequence[str]:
        names = (await self._read_outputs(directory.parent.name)).changed_inputs
        return [f"{directory.parent}/external/{name}" for name in names]

    async def list_run_files(self, run_dir: PurePath, *, is_complete: bool) -> dict[str, str]:
        del is_complete
        manifest = self._attempts[run_dir.parent.name].inputs or await self._get_outputs(run_dir.parent.name)
        return manifest.run_versions | {PURGE_MARKER: ""}

    async def copy_run_files(self, directory: PurePath, run_dir: PurePath, names: Sequence[str]) -> dict[str, str]:
        manifest = await self._get_outputs(run_dir.parent.name)
        if missing := {*names} - {file.name for file in manifest.files.get(directory.name, []) if file.kind == "file"}:
            raise OSError(f"the job's Pod has not uploaded {min(missing)}")
        return {name: manifest.run_versions[name] for name in names}

    async def update_run_files(
        self, directory: PurePath, run_dir: PurePath, changes: Mapping[str, str]
    ) -> dict[str, str]:
        del run_dir
        self._get_inputs(directory).run_versions.update(changes)
        return dict(changes)


def parse_output_manifest(content: bytes) -> OutputManifest:
    """Parse what a Pod has reported. If any part is malformed, return a manifest that has only an `error`."""
    with suppress(ValueError, OSError, RecursionError):
        manifest = _OUTPUT_MANIFEST.validate_python(json.loads(content))
        uploaded = [file for files in manifest.files.values() for file in files]
        names = {*manifest.run_versions, *(file.name for file in (*uploaded, *manifest.written))}
        if (
            len(manifest.run_versions) <= MAX_SHARED_ENTRIES
            and all("/".join(split_relative_path(name)) == name and os.fsencode(name) for name in names)
            and all(re.fullmatch(r"[0-9a-f]{64}", file.sha256) for file in uploaded if file.kind == "file")
            and all(0 <= file.size_bytes < 10**18 and "\0" not in file.link for file in (*uploaded, *manifest.written))
            and all(re.fullmatch(r"directory|(link|file) [^\0]+", text) for text in manifest.run_versions.values())
        ):
            return manifest
    return OutputManifest(error="the job's Pod has reported a malformed list of files")


def _get_reference(attempt: str) -> str:
    return f"{attempt}-pod"


def _build_no_storage_error() -> TaskFailedError:
    return TaskFailedError(FailureCause.REJECTED, f"the job needs files or Python code, but {NO_STORAGE_ADVICE}")

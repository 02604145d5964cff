"""Downloads a job's files into its Pod, and uploads what it has written. `file_store.py` is the worker's side.

The runner calls `stage_in` and `stage_out` in separate processes. The Pod's runtime contains only the modules that
importing this one loads, so it must import nothing lazily, and nothing large.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.job_files import MAX_JOB_FILES, JobFile, collect_files, create_entry, expand_glob, hash_file, set_mode
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.shared_files import apply_changes, is_file_version, list_versions
from warrener.fs.source_copies import MARKERS_DIR, install_source_copies
from warrener.fs.written_files import select_partial_output
from warrener.sdk.encoding import VALUES_DIR
from warrener.sdk.file_access import list_file_versions, list_written_files
from warrener_plugins.s3.blobs import BlobStore
from warrener_plugins.s3.client import (
    PART_BYTES,
    RETRY_DELAYS_S,
    S3Access,
    S3ChecksumError,
    S3Client,
    S3Error,
    S3NotFoundError,
    S3UnavailableError,
)

INPUTS_NAME: Final = "inputs.json"
OUTPUTS_NAME: Final = "outputs.json"
MAX_MANIFEST_BYTES: Final = 64 * 1024 * 1024
CREDENTIALS_PREFIX: Final = "WARRENER_STORAGE_"
"""The prefix of the variables from `storage_secret`. The runner keeps them from the job."""
NO_STORAGE_ADVICE: Final = (
    "the Kubernetes target has no way to transfer files; "
    'set `storage = "s3://BUCKET/PREFIX"`, or a shared `volume` in `target_config`'
)
_STATE_NAME: Final = "staged.json"
_DOWNLOAD_DELAYS_S: Final = (*RETRY_DELAYS_S, 10.0, 15.0)
_UPLOAD_DELAYS_S: Final = (*_DOWNLOAD_DELAYS_S, *[15.0] * 40)
"""The work of a job that has succeeded is worth waiting for."""


@dataclass(frozen=True)
class StagingConfig:
    """What a Pod needs to transfer its files. It is part of the attempt's Secret.

    Attributes:
        attempt_dir: The parent of all directories in the manifests. The job's private directory is `files` there.
        job_dir: `Job.directory`.
        is_run_dir: Whether that is a copy of the run directory.
        storage: The URL of the blobs. Without one, the Pod only checks that the job leaves no files.
        manifests_url: The directory of the attempt's manifests.
        reference: The name of the references that keep the attempt's blobs.
        access: The fields of `S3Access`.
    """

    attempt_dir: str
    job_dir: str
    is_run_dir: bool
    source_dir: str
    outputs: Sequence[str]
    inline_files: Sequence[str]
    storage: str = ""
    manifests_url: str = ""
    reference: str = ""
    access: dict[str, Any] = field(default_factory=dict, repr=False)


@dataclass
class InputManifest:
    """The files that a Pod starts with.

    Attributes:
        files: The entries of each subdirectory of the attempt's directory, by path.
        run_versions: The entries of the run directory, as in `warrener.fs.shared_files`. Its files are in `synced`.
    """

    files: dict[str, dict[str, JobFile]] = field(default_factory=dict)
    run_versions: dict[str, str] = field(default_factory=dict)


@dataclass
class OutputManifest:
    """What a job has left. The worker must not trust it.

    Attributes:
        files: The uploaded entries of each subdirectory of the attempt's directory.
        run_versions: The entries of the run directory. Those that are unchanged have the worker's versions.
        written: The result of `EphemeralFileTarget.list_written_files`.
        changed_inputs: The paths below `external` that the job has created, modified or deleted.
        error: Why the job's files cannot be used, for example because an output is a socket.
    """

    files: dict[str, list[JobFile]] = field(default_factory=dict)
    run_versions: dict[str, str] = field(default_factory=dict)
    written: list[JobFile] = field(default_factory=list)
    changed_inputs: list[str] = field(default_factory=list)
    error: str = ""


@dataclass
class _StagedVersions:
    """The versions of the Pod's files before the job starts."""

    job_dir: dict[str, str]
    external: dict[str, str]
    run_dir: dict[str, str]
    run_dir_on_worker: dict[str, str]


def stage_in(values: dict[str, Any]) -> None:
    """Download a job's files. `values` are the fields of `StagingConfig`. Raises `TaskFailedError` and `OSError`."""
    config = StagingConfig(**values)
    if not config.storage:
        return
    root, job_dir = Path(config.attempt_dir), Path(config.job_dir)
    root.mkdir(parents=True, exist_ok=True)
    manifest = asyncio.run(_download_inputs(config))
    run_versions = apply_changes(root / "synced", job_dir, manifest.run_versions)
    if config.source_dir:
        install_source_copies(Path(config.source_dir), job_dir)
    versions = _StagedVersions(
        list_file_versions(config.job_dir), list_file_versions(f"{root}/external"), run_versions, manifest.run_versions
    )
    with open_directory(root) as dir_fd:
        write_atomically(dir_fd, _STATE_NAME, json.dumps(vars(versions)).encode())


def stage_out(values: dict[str, Any], *, succeeded: bool) -> None:
    """Upload what a job has written, and then its manifest. If it `succeeded`, the errors are those of `stage_in`."""
    config = StagingConfig(**values)
    if not config.storage:
        names = [name for name in list_written_files(config.job_dir, {}) if name not in config.inline_files]
        if succeeded and names:
            raise TaskFailedError(FailureCause.REJECTED, f"the job wrote {names[0]}, but {NO_STORAGE_ADVICE}")
        return
    try:
        manifest = _list_outputs(config, succeeded=succeeded)
    except (TaskFailedError, OSError) as error:
        manifest = OutputManifest(error=str(error))
    try:
        asyncio.run(_upload_outputs(config, manifest, _UPLOAD_DELAYS_S if succeeded else RETRY_DELAYS_S))
    except (TaskFailedError, OSError):
        if succeeded:  # Otherwise the job's own failure is what must be reported.
            raise


def _create_client(config: StagingConfig, retry_delays_s: Sequence[float]) -> S3Client:
    access = S3Access(**config.access)
    if not access.access_key_id and not access.uses_workload_identity:
        names = ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN")
        key, secret, token = (os.environ.get(f"{CREDENTIALS_PREFIX}AWS_{name}", "").strip() for name in names)
        if not (key and secret):
            message = "the Secret that `storage_secret` names must have AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            raise TaskFailedError(FailureCause.REJECTED, message)
        access = replace(access, access_key_id=key, secret_access_key=secret, token=token or None)
    return S3Client(access, retry_delays_s=retry_delays_s)


async def _download_inputs(config: StagingConfig) -> InputManifest:
    async with _create_client(config, _DOWNLOAD_DELAYS_S) as client:
        try:
            manifest = InputManifest(**json.loads((await client.get(f"{config.manifests_url}/{INPUTS_NAME}"))[0]))
        except S3Error as error:
            # The client's own advice is about the worker's configuration.
            advice = (
                "check `storage_endpoint` in `target_config`, and give Pods credentials there "
                "with `storage_secret`, `share_credentials` or the workload identity of `service_account`"
            )
            message = f"{str(error).rsplit('; ', 1)[0]}; {advice}"
            cause = FailureCause.STAGE if isinstance(error, S3UnavailableError) else FailureCause.REJECTED
            raise TaskFailedError(cause, message) from None
        blobs, large_lock = BlobStore(client, config.storage), asyncio.Lock()

        async def download(file: JobFile) -> None:
            path = root / file.name
            path.parent.mkdir(parents=True, exist_ok=True)
            try:
                async with _choose_lock(file, large_lock):
                    await blobs.download(file.sha256, path)
            except (S3ChecksumError, S3NotFoundError) as error:
                raise OSError(f"{file.name.partition('/')[2]} was deleted or damaged in the bucket: {error}") from None
            set_mode(root, file)

        root = Path(config.attempt_dir)
        entries = [
            JobFile(f"{directory}/{name}", *file[1:])
            for directory, files in manifest.files.items()
            for name, file in sorted(files.items())
        ]
        await map_concurrently(download, [file for file in entries if file.kind == "file"])
    for file in entries:
        if file.kind == "file":  # As with local copies, an index must not be older than the file that it describes.
            os.utime(root / file.name)
        else:
            create_entry(root, file)
    return manifest


def _choose_lock(file: JobFile, large_lock: asyncio.Lock) -> asyncio.Lock:
    """Let large files take turns, because their buffers count towards the Pod's memory limit."""
    return large_lock if file.size_bytes > PART_BYTES // 8 else asyncio.Lock()


def _list_outputs(config: StagingConfig, *, succeeded: bool) -> OutputManifest:
    root, job_dir = Path(config.attempt_dir), Path(config.job_dir)
    before = _StagedVersions(**json.loads(read_regular_file(root / _STATE_NAME, MAX_MANIFEST_BYTES)))
    changed = {name for name, _ in list_file_versions(f"{root}/external").items() ^ before.external.items()}
    manifest = OutputManifest(changed_inputs=sorted(changed)[:MAX_JOB_FILES])
    # Outputs are saved after a failure too, because an `after` command can turn it into a success.
    found = collect_files(root / "files", [*config.outputs, f"{VALUES_DIR}/*"])
    files = {name: hash_file(root / "files", file) for name, file in found.items()}
    if config.is_run_dir:
        versions = list_versions(job_dir)
        unchanged = {name for name, version in versions.items() if version == before.run_dir.get(name)}
        manifest.run_versions = versions | {name: before.run_dir_on_worker[name] for name in unchanged}
        names = [name for name in versions.keys() - unchanged if is_file_version(versions[name])]
        manifest.files["synced"] = [hash_file(job_dir, JobFile(name, "file")) for name in names]
    else:
        written = _list_written(config, before)
        if job_dir != root / "files":
            written = _remove_returned(job_dir, written, files.values())
        elif not succeeded or not all(expand_glob(job_dir, name) for name in config.outputs):
            for file in select_partial_output(written):
                with suppress(OSError):
                    files[file.name] = files.get(file.name) or hash_file(job_dir, file)
        manifest.written = [files.get(file.name, file) for file in written]
    manifest.files["files"] = [*files.values()]
    return manifest


def _list_written(config: StagingConfig, before: _StagedVersions) -> list[JobFile]:
    return [
        JobFile(name, "file", size_bytes=Path(config.job_dir, name).lstat().st_size)
        for name in list_written_files(config.job_dir, before.job_dir)[:MAX_JOB_FILES]
        if name not in config.inline_files and name.partition("/")[0] not in (VALUES_DIR, MARKERS_DIR)
    ]


def _remove_returned(directory: Path, written: Iterable[JobFile], values: Iterable[JobFile]) -> list[JobFile]:
    """Leave out the files that a function has returned, and that are therefore among its stored values."""
    digests = {file.sha256 for file in values}
    return [file for file in written if not digests or hash_file(directory, file).sha256 not in digests]


async def _upload_outputs(config: StagingConfig, manifest: OutputManifest, retry_delays_s: Sequence[float]) -> None:
    directories = {"files": Path(config.attempt_dir, "files"), "synced": Path(config.job_dir)}
    sources = {
        file.sha256: (file, directories[name] / file.name)
        for name, files in manifest.files.items()
        for file in files
        if file.kind == "file"
    }
    async with _create_client(config, retry_delays_s) as client:
        blobs, large_lock = BlobStore(client, config.storage), asyncio.Lock()

        async def upload(sha256: str) -> None:
            file, path = sources[sha256]
            if not await has_blob(client, blobs, sha256, file.size_bytes):
                async with _choose_lock(file, large_lock):
                    await blobs.upload(path, sha256)

        await blobs.add_references(config.reference, sources)
        await map_concurrently(upload, sources)
        await client.put(f"{config.manifests_url}/{OUTPUTS_NAME}", json.dumps(vars(manifest)).encode())


async def has_blob(client: S3Client, blobs: BlobStore, sha256: str, size_bytes: int) -> bool:
    """Return whether a blob exists, and has not evidently been replaced. Only a download verifies its content."""
    found = await client.stat(blobs.get_url(sha256))
    return found is not None and (found.size_bytes, found.sha256) == (size_bytes, sha256)

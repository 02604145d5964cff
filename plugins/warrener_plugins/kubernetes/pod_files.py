"""The Pod's side of a job's files: a `Workspace` between a download and an upload. `job_host.py` is the worker's side.

The runner calls `stage_in` and `stage_out` in separate processes. The Pod's runtime contains only the modules that
importing this one loads, so it must import nothing lazily, and nothing large.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import accumulate
from pathlib import Path
from typing import Any, Final, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import Entry
from warrener.files.workspace import CollectedOutputs, Workspace, WorkspacePlan, open_store
from warrener.fs.safe_io import open_regular_file
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef
from warrener_plugins.s3.client import RETRY_DELAYS_S, S3Access, S3Client, S3Error, S3UnavailableError
from warrener_plugins.s3.storage import S3Storage

CREDENTIALS_PREFIX: Final = "WARRENER_STORAGE_"
"""The prefix of the variables from `storage_secret`. The runner keeps them from the job."""

_MAX_KEPT_BYTES: Final = 100 * 1024 * 1024
_MAX_KEPT_FILES: Final = 1_000
_DOWNLOAD_DELAYS_S: Final = (*RETRY_DELAYS_S, 10.0, 15.0)
_UPLOAD_DELAYS_S: Final = (*_DOWNLOAD_DELAYS_S, *[15.0] * 40)
"""The work of a job that has succeeded is worth waiting for."""


@dataclass(frozen=True)
class StagingConfig:
    """What a Pod needs to transfer its files. It is part of the attempt's Secret.

    Attributes:
        site_dir: Warrener's directory in the Pod.
        ref: The fields of the attempt's `AttemptRef`.
        storage: The name of the project's store.
        plan: The key of the `WorkspacePlan` in that store.
        access: The fields of `S3Access`.
    """

    site_dir: str
    ref: Sequence[Any]
    project: str
    storage: str
    plan: str
    access: dict[str, Any] = field(repr=False)


class PodFilesReport(NamedTuple):
    """What a job has left. The worker must not trust it.

    Attributes:
        plan: The key of the attempt's plan, so that no two attempts have the same report.
        outputs: The outputs, which have been uploaded, unless the job has failed.
        error: The cause and the message of an error that makes the outputs unusable.
        kept: The smallest of the files that a failed job has written, which have been uploaded too.
        written: See `FailedOutputs`.
        linked: See `FailedOutputs`.
        values: See `FailedOutputs`. They have been uploaded.
    """

    plan: str
    outputs: CollectedOutputs | None = None
    error: Sequence[str] = ()
    kept: Sequence[Entry] = ()
    written: Sequence[str] = ()
    values: Sequence[Entry] = ()


def select_smallest(files: Sequence[Entry]) -> list[Entry]:
    """Return those files of a failed job that are worth transferring."""
    ordered = sorted(files, key=lambda entry: entry.size_bytes)[:_MAX_KEPT_FILES]
    totals = accumulate(entry.size_bytes for entry in ordered)
    return [entry for entry, total in zip(ordered, totals, strict=True) if total <= _MAX_KEPT_BYTES]


def stage_in(values: dict[str, Any]) -> str:
    """Fill the job's directory. `values` are the fields of `StagingConfig`.

    Raises:
        TaskFailedError: If the Pod's settings are wrong.
        OSError: If another attempt may succeed. Its worker sends the missing contents again, or has them recreated.
    """
    config = StagingConfig(**values)
    workspace, store = _open(config)
    plan = asyncio.run(_download(config, store))
    files = {entry.key: entry for entry in (*plan.inputs, *plan.support) if entry.kind == "file"}
    is_only_reader = plan.input_mode != "symlink"
    if missing := workspace.fill(plan, takes_contents=is_only_reader):
        raise OSError(f"{files[min(missing)].path} was deleted or damaged in the bucket")
    if is_only_reader:  # They count towards the Pod's disk limit.
        store.delete(files)
    return ""


def stage_out(values: dict[str, Any], *, may_have_succeeded: bool, may_have_failed: bool) -> str:
    """Upload what the job has written, and return the key of its `PodFilesReport`, with the errors of `stage_in`.

    With `before` or `after` commands, only the worker can tell whether the job has succeeded.
    """
    config = StagingConfig(**values)
    workspace, store = _open(config)
    report = PodFilesReport(config.plan)
    files = dict[str, Path]()
    if may_have_failed:
        report = _keep_failed(report, workspace, store, files)
    if may_have_succeeded:
        try:
            outputs = workspace.collect()
        except (TaskFailedError, OSError) as error:
            report = report._replace(error=(getattr(error, "cause", FailureCause.ERROR), str(error)))
            report = report if may_have_failed else _keep_failed(report, workspace, store, files)
        else:
            if outputs.discarded and not may_have_failed:
                report = _keep_failed(report, workspace, store, files)
            report = report._replace(outputs=outputs)
            files |= {entry.key: store.get_path(entry.key) for entry in outputs.entries if entry.kind == "file"}
    key = store.add_bytes(json.dumps(report).encode())
    try:
        delays_s = RETRY_DELAYS_S if report.outputs is None else _UPLOAD_DELAYS_S
        asyncio.run(_upload(config, files | {key: store.get_path(key)}, delays_s))
    except (TaskFailedError, OSError):
        if may_have_succeeded:
            raise
        return ""  # The job's own failure is what must be reported.
    return key


def _open(config: StagingConfig) -> tuple[Workspace, DirectoryStore]:
    site = SiteLayout("pod", Path(config.site_dir))
    return Workspace(site, AttemptRef(*config.ref), config.project), open_store(site, config.project)


def _keep_failed(
    report: PodFilesReport, workspace: Workspace, store: DirectoryStore, files: dict[str, Path]
) -> PodFilesReport:
    """Add a failed job's files to a report, and their paths to `files`."""
    with suppress(OSError):
        failed = workspace.keep_failed()
        report = report._replace(written=failed.written, values=failed.values)
        files |= {entry.key: store.get_path(entry.key) for entry in failed.values if entry.kind == "file"}
        found = []
        for path in filter(Path.is_file, Path(failed.directory).rglob("*")) if failed.directory else ():
            stats = path.stat()
            name = str(path.relative_to(failed.directory))
            found.append(Entry(name, "file", stats.st_mode & 0o777 | 0o400, stats.st_mtime_ns, stats.st_size))
        kept = []
        for entry in select_smallest(found):
            path = Path(failed.directory, entry.path)
            with suppress(OSError), open_regular_file(path) as file:
                kept.append(entry._replace(digest=store.digests.get_digest(file.fileno(), is_final=True)))
                files[kept[-1].key] = path
        report = report._replace(kept=kept)
    return report


def _open_storage(config: StagingConfig, retry_delays_s: Sequence[float]) -> S3Storage:
    access = S3Access(**config.access)
    if not access.access_key_id and not access.uses_workload_identity:
        names = ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN")
        key, secret, token = (os.environ.get(f"{CREDENTIALS_PREFIX}AWS_{name}", "").strip() for name in names)
        if not (key and secret):
            message = "the Secret that `storage_secret` names must have AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            raise TaskFailedError(FailureCause.REJECTED, message)
        access = replace(access, access_key_id=key, secret_access_key=secret, token=token or None)
    # Large files take turns, because their buffers count towards the Pod's memory limit.
    return S3Storage(config.storage, client=S3Client(access, retry_delays_s=retry_delays_s), max_large_transfers=1)


async def _download(config: StagingConfig, into: DirectoryStore) -> WorkspacePlan:
    """Download the plan, and those of its contents that exist."""
    async with _open_storage(config, _DOWNLOAD_DELAYS_S) as storage:
        store = storage.get_store(config.project)
        try:
            missing = await store.get([config.plan], into, lambda _: None)
        except OSError as error:
            if not isinstance(error.__cause__, S3Error):
                raise
            # The client's own advice is about the worker's configuration.
            advice = (
                "check `storage_endpoint` in `target_config`, and give Pods credentials there "
                "with `storage_secret`, `share_credentials` or the workload identity of `service_account`"
            )
            cause = FailureCause.STAGE if isinstance(error.__cause__, S3UnavailableError) else FailureCause.REJECTED
            raise TaskFailedError(cause, f"{str(error).rsplit('; ', 1)[0]}; {advice}") from None
        if missing:
            raise OSError("the list of its inputs was deleted or damaged in the bucket")
        plan = WorkspacePlan.from_json(json.loads(into.read(config.plan)))
        await store.get({e.key for e in (*plan.inputs, *plan.support) if e.kind == "file"}, into, lambda _: None)
        return plan


async def _upload(config: StagingConfig, files: Mapping[str, Path], retry_delays_s: Sequence[float]) -> None:
    async with _open_storage(config, retry_delays_s) as storage:
        store = storage.get_store(config.project)
        await store.put({key: files[key] for key in await store.find_missing(files)}, lambda _: None)

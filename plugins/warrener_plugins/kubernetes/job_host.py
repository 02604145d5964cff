"""The `JobHost` of Pods without a shared volume. `pod_files.py` is the Pod's side.

A Pod's disk exists only while its job runs, so the Pod fills and collects its workspace by itself, and its store is the
one in the bucket. The worker and the Pod exchange two further contents through that store:

* The plan, whose key is in the attempt's Secret.
* The Pod's report, whose key is in the container's termination message.

Other Pods can write to the bucket too, but cannot change either unnoticed. A job can subvert its own Pod, so the report
is validated, and the plan's `context`, which has the job's cache key, stays in the attempt's directory on the worker.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from warrener.core.doctor_findings import DoctorFinding, fault, ok
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import AbsoluteInputs, ContentStore, Program, ignore_wait, wait_reporter
from warrener.files.digests import DigestCache
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import KEY_PATTERN, Entry, Manifest, parse_entry
from warrener.files.workspace import CollectedOutputs, FailedOutputs, Workspace, WorkspacePlan, get_job_dir
from warrener.formats.control_characters import shorten_reason
from warrener.formats.json_utils import Json
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.model.ids import DEFAULT_PROJECT, AttemptRef
from warrener.targets.base import Job
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.pod_files import PodFilesReport, StagingConfig, select_smallest
from warrener_plugins.s3.client import S3Error
from warrener_plugins.s3.storage import S3Storage

_RECORD_NAME: Final = "pod"
_MAX_REPORT_BYTES: Final = 256 * 1024 * 1024
_MAX_LISTED_NAMES: Final = 100
_REPORTED_CAUSES: Final = (FailureCause.ERROR, FailureCause.REJECTED, FailureCause.LOST)


class _Record(NamedTuple):
    """What the worker remembers about an attempt, also across a restart. `plan` is a key."""

    project: str
    plan: str
    context: str


class PodHost:
    """Implements `JobHost` for the Pods of one worker.

    Args:
        storage: The location of the stores.
        config: Says how Pods reach it.
        site: Warrener's directories in a Pod.
        worker_site: The worker's own directories.
        get_report_key: Returns what an ended Pod has named as the key of its report, or nothing.
        worker_host: The name of the host that has `worker_site`.
    """

    is_local = False
    name = "kubernetes"

    def __init__(
        self, storage: S3Storage, config: KubernetesConfig, *, site: SiteLayout, worker_site: SiteLayout,
        get_report_key: Callable[[AttemptRef], str], worker_host: str = "",
    ) -> None:  # fmt: skip
        self.site = site
        self._storage = storage
        self._config = config
        self._worker_site = worker_site
        self._get_report_key = get_report_key
        self._worker_host = worker_host
        self._report_keys: dict[AttemptRef, str] = {}
        """The reports that have been read, which `remove` deletes."""

    def get_store(self, project: str) -> ContentStore:
        return self._storage.get_store(project)

    async def inspect(self, project: str, inputs: AbsoluteInputs) -> Sequence[Entry]:
        del project
        if inputs.declared:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the job's input {inputs.declared[0]} is an absolute path, which cannot be checked in a Pod; use a "
                "relative path or a URL, or remove it from inputs if it is part of the image",
            )
        return []

    async def hash_programs(
        self, names: Sequence[str], path: str, setup: Sequence[str], first_dir: str = ""
    ) -> dict[str, Program]:
        del names, path, setup, first_dir  # The image stands for its programs.
        return {}

    async def list_packages(self, prefix: str, *, with_sources: bool) -> dict[str, str]:
        del prefix, with_sources
        return {}

    async def fill(self, ref: AttemptRef, project: str, plan: WorkspacePlan) -> set[str]:
        store = self.get_store(project)
        workspace = self._get_workspace(ref)
        if missing := await store.find_missing({e.key for e in (*plan.inputs, *plan.support) if e.kind == "file"}):
            return missing

        def write() -> str:
            inputs, support = ([e._replace(source="") for e in entries] for entries in (plan.inputs, plan.support))
            data = json.dumps(plan._replace(inputs=inputs, support=support, context=ref.file_name)).encode()
            workspace.fill(WorkspacePlan())
            key = self._get_exchange_store(ref).add_bytes(data)
            with open_directory(workspace.directory) as dir_fd:
                record = json.dumps(_Record(project, key, plan.context)).encode()
                write_atomically(dir_fd, _RECORD_NAME, record, sync=True)
            return key

        key = await run_in_thread(write)
        await store.put({key: self._get_exchange_store(ref).get_path(key)}, lambda _: None)
        return set()

    async def get_staging_config(self, ref: AttemptRef, job: Job) -> Json:
        """Return the argument for the functions of `pod_files.py`, with the current credentials if Pods share them.

        Raises:
            TaskFailedError: If the job cannot run in such a Pod.
        """
        if job.checkpoint is not None:
            message = "a checkpoint would be lost with its Pod; set a shared `volume` in `target_config`"
            raise TaskFailedError(FailureCause.REJECTED, f"{message}, or remove the task's `checkpoint`")
        record = await run_in_thread(self._read_record, ref)
        config = self._config
        access = await self._storage.client.get_access(self._storage.url)
        if config.storage_endpoint:  # A cluster's DNS has no names for buckets.
            access = replace(access, endpoint=config.storage_endpoint.rstrip("/"), is_virtual_hosted=False)
        if config.storage_secret or not config.share_credentials:
            access = replace(access, access_key_id="", secret_access_key="", token=None)
        access = replace(access, uses_workload_identity=not (access.access_key_id or config.storage_secret))
        fields = [ref.run, ref.n, ref.attempt]
        return vars(
            StagingConfig(str(self.site.root), fields, record.project, self._storage.url, record.plan, asdict(access))
        )

    async def collect(self, ref: AttemptRef, project: str) -> CollectedOutputs:
        store = self.get_store(project)
        record = await run_in_thread(self._read_record, ref)
        report = await self._read_report(ref, store, record)
        if report.error:
            raise TaskFailedError(FailureCause(report.error[0]), report.error[1])
        if report.outputs is None:
            raise OSError("the job's Pod has not uploaded them")
        files = {entry.key: entry for entry in report.outputs.entries if entry.kind == "file"}
        if missing := await store.find_missing(files):
            message = f"the output {files[min(missing)].path} was deleted from the bucket before it was recorded"
            raise TaskFailedError(FailureCause.LOST, message)
        entries = [entry._replace(is_in_project=False) for entry in report.outputs.entries]
        return report.outputs._replace(entries=entries, changed=(), context=record.context)

    async def keep_failed(self, ref: AttemptRef, project: str, tails: Collection[str]) -> FailedOutputs:
        """Download the smallest files of a failed job, and keep them on the worker's host."""
        store = self.get_store(project)
        local = self._get_exchange_store(ref)
        with _fail_during_outage():
            report = await self._read_report(ref, store, await run_in_thread(self._read_record, ref))
            missing = await store.get({entry.key for entry in report.kept}, local, lambda _: None)

        def keep() -> FailedOutputs:
            for entry in (entry for entry in report.kept if entry.key not in missing):
                path = get_job_dir(self._worker_site, ref, ()) / entry.path
                path.parent.mkdir(parents=True, exist_ok=True)
                local.check_out(entry, path)
            return self._get_workspace(ref).keep_failed(tails)

        failed = await run_in_thread(keep)
        values = [entry._replace(is_in_project=False) for entry in report.values]
        downloaded = {entry.path for entry in report.kept if entry.key not in missing}
        dropped = [*failed.dropped, *(name for name in report.written if name not in downloaded)]
        return failed._replace(written=report.written, host=self._worker_host, values=values, dropped=dropped)

    async def remove(self, ref: AttemptRef) -> None:
        # The collector and the site cleanup remove anything that is left.
        with suppress(OSError, TaskFailedError), _fail_during_outage():
            report_key = self._report_keys.pop(ref, "")
            record = await run_in_thread(self._read_record, ref)
            await self.get_store(record.project).delete([*filter(None, (record.plan, report_key))])
        with suppress(OSError):
            await run_in_thread(self._get_workspace(ref).remove)

    async def _read_report(self, ref: AttemptRef, store: ContentStore, record: _Record) -> PodFilesReport:
        key = self._get_report_key(ref)
        local = self._get_exchange_store(ref)
        if not KEY_PATTERN.fullmatch(key):
            raise OSError("the job's Pod has not uploaded them")
        if await store.get([key], local, lambda _: None):
            raise TaskFailedError(FailureCause.LOST, "the list of the job's outputs was deleted from the bucket")

        def read() -> PodFilesReport:
            if local.get_path(key).stat().st_size > _MAX_REPORT_BYTES:
                raise OSError("the job has left too many files; put them into an archive")
            return parse_report(local.read(key), record.plan)

        report = await run_in_thread(read)
        self._report_keys[ref] = key
        return report

    def _get_workspace(self, ref: AttemptRef) -> Workspace:
        """Return the attempt's directory on the worker, which has no inputs and so does not depend on the project."""
        return Workspace(self._worker_site, ref, DEFAULT_PROJECT)

    def _get_exchange_store(self, ref: AttemptRef) -> DirectoryStore:
        directory = self._worker_site.get_attempt_work_dir(ref)
        return DirectoryStore(directory / "exchange", DigestCache(directory / "digests"))

    def _read_record(self, ref: AttemptRef) -> _Record:
        try:
            return _Record(*json.loads((self._worker_site.get_attempt_work_dir(ref) / _RECORD_NAME).read_bytes()))
        except (OSError, ValueError, TypeError):
            raise TaskFailedError(FailureCause.LOST, "the attempt's directory on its worker was deleted") from None


@contextmanager
def _fail_during_outage() -> Iterator[None]:
    """Keep requests that are not essential from waiting for the bucket."""
    token = wait_reporter.set(ignore_wait)
    try:
        yield
    finally:
        wait_reporter.reset(token)


def parse_report(data: bytes, plan: str) -> PodFilesReport:
    """Parse what the Pod with a plan has reported. Raise `OSError` if any part of it is malformed."""

    def parse_names(names: Sequence[object]) -> list[str]:
        return [shorten_reason(str(name).encode(errors="replace").decode()) for name in names[:_MAX_LISTED_NAMES]]

    def validate(entries: Sequence[Entry]) -> list[Entry]:
        if any(b"\0" in os.fsencode(entry.path + entry.target) for entry in entries):
            raise ValueError
        return [*Manifest(entries).validate()]

    with suppress(ValueError, TypeError, LookupError, OverflowError, RecursionError):
        report = PodFilesReport(*json.loads(data))
        outputs = None
        if report.outputs is not None:
            outputs = CollectedOutputs.from_json(report.outputs)
            outputs = outputs._replace(entries=validate(outputs.entries), discarded=parse_names(outputs.discarded))
        kept = select_smallest([entry for entry in validate([*map(parse_entry, report.kept)]) if entry.kind == "file"])
        error = parse_names(report.error)
        if report.plan == plan and (not error or (error[0] in _REPORTED_CAUSES and error[1])):
            written = parse_names(report.written)
            values = validate([*map(parse_entry, report.values)])
            return PodFilesReport(plan, outputs, error, kept, written, values)
    raise OSError("the job's Pod has reported a malformed list of files")


async def check_storage(storage: S3Storage, config: KubernetesConfig) -> DoctorFinding:
    """Check that the worker can write, list and delete objects, and that Pods have a chance to reach the server."""
    try:
        url = f"{storage.url}/check"
        await storage.client.put(url, b"")
        async for _found in storage.client.list_objects(url):
            pass
        await storage.client.delete([url])
        endpoint = config.storage_endpoint or (await storage.client.get_access(url)).endpoint
    except S3Error as error:
        problem, _, remedy = str(error).rpartition("; ")
        return fault("storage", problem or remedy, remedy if problem else "check the setting `storage`")
    if urlsplit(endpoint).hostname in ("localhost", "127.0.0.1", "::1"):
        remedy = "set `storage_endpoint` in `target_config` to the server's URL inside the cluster"
        return fault("storage", f"Pods cannot reach the S3 server at {endpoint}", remedy)
    return ok("storage", f"files move through {storage.url}")

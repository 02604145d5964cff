"""Runs each attempt as a Kubernetes Job.

The cluster holds all state, so a new worker process needs only the owner label to adopt its jobs:

* The Job's name is derived from the attempt, so an attempt cannot have two Jobs.
* The Job is created first, and then the Secret that it owns. No crash can therefore leave a Secret behind. The Pod
  cannot start without that Secret, so a Job that has none has never run, and the next worker process deletes it.
* The Job's `activeDeadlineSeconds` acts as a lease that the worker keeps extending. If no worker returns, the cluster
  stops the Job, and later deletes it. The task's own timeout is enforced inside the Pod.
"""

from __future__ import annotations

import asyncio
import re
import zlib
from base64 import b64decode
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, Literal

import structlog
from pydantic import ValidationError

from warrener.core.backoff import Backoff
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json
from warrener.model.ids import AttemptRef
from warrener.targets.active_worker_lease import FENCED_RETRY_S, FailoverLeaseDirectory
from warrener.targets.base import (
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobOutputReader,
    JobPostponed,
    JobStatus,
    JobStatusUnknown,
    TargetUnreachable,
)
from warrener_plugins.kubernetes import manifests
from warrener_plugins.kubernetes.api import KubernetesApi
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.errors import KubernetesError
from warrener_plugins.kubernetes.logs import PodOutputReader
from warrener_plugins.kubernetes.manifests import JOB_LABEL, OWNER_LABEL, SECRET_ANNOTATION, Manifest
from warrener_plugins.kubernetes.monitor import JobMonitor, MonitorContext
from warrener_plugins.kubernetes.protocol import build_secret_data
from warrener_plugins.kubernetes.volume import attach_volume
from warrener_plugins.kubernetes.watch import ObjectWatch, WarningEvents
from warrener_plugins.s3.client import S3AccessError, S3UnavailableError

log = structlog.get_logger(__name__)

_METADATA_KEY: Final = "metadata"
"""The worker's metadata is in the Secret, because it contains the attempt's claim token."""
_RETRY_S: Final = 3.0
_FIRST_STATUS_WAIT_S: Final = 10.0
_MAX_CONCURRENT_STARTS: Final = 8
"""Keeps a Secret from waiting behind many other Jobs. A kubelet backs off while the Secret is missing."""
_INVALID_CODES: Final = (HTTPStatus.BAD_REQUEST, HTTPStatus.REQUEST_ENTITY_TOO_LARGE, HTTPStatus.UNPROCESSABLE_ENTITY)
_POLICY_DENIAL: Final = re.compile("denied (the )?request")


class KubernetesTarget:
    """A `Target` for one namespace. Call `close` to stop its background tasks.

    Args:
        api: The client, which the caller closes.
        config: The worker's settings.
        owner: Up to 16 lower-case letters and digits that identify this worker among all that use the namespace.
        site_dir: The default for `config.volume_path`.
        lease_dir: Says whether a standby has replaced this worker, and how long jobs may run without any worker.
    """

    provides_env: Literal[True] = True

    def __init__(
        self,
        api: KubernetesApi,
        config: KubernetesConfig,
        owner: str,
        site_dir: Path,
        lease_dir: FailoverLeaseDirectory,
    ) -> None:
        self._api = api
        self._config = config
        self._owner = owner
        self._lease_dir = lease_dir
        self.volume_path = Path(config.volume_path or (config.volume or {}).get("hostPath", {}).get("path", site_dir))
        self._selector = f"{OWNER_LABEL}={owner}"
        self._context = MonitorContext(
            api,
            ObjectWatch(api, "jobs", self._selector, partial(self._notify, is_pod=False)),
            ObjectWatch(api, "pods", self._selector, partial(self._notify, is_pod=True)),
            WarningEvents(api),
            lease_dir.is_fenced_now,
            self._wake_polls,
            lease_dir.orphan_after_s,
            config.start_error_timeout.total_seconds(),
        )
        self._monitors: dict[str, tuple[JobMonitor, asyncio.Task[None]]] = {}
        self._watches: list[asyncio.Task[None]] = []
        self._started: dict[AttemptRef, Manifest | None] = {}
        """The attempts that may have a Job, each with that Job if it is known to have its Secret."""
        self._polled: dict[AttemptRef, JobStatus] = {}
        self._changed = asyncio.Event()
        self._start_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_STARTS)
        self._probe_error = ""
        self.on_listing_error: Callable[[str], None] = lambda _: None
        """Receives the reason why `list_jobs` is waiting, and an empty string when it has finished."""
        self.get_staging_config: Callable[[AttemptRef, Job], Awaitable[Json]] | None = None
        """Returns the `staging` of `build_secret_data`, if Pods get their files from a bucket."""

    def build_manifest(self, ref: AttemptRef, job: Job, *, has_staging: bool = False) -> Manifest:
        """Return an attempt's Job without the shared volume. Raise `TaskFailedError` if there can be no such Job."""
        try:
            config = self._config.override(job.config)
        except ValidationError:
            message = "the target's `config` in the targets file is not for Kubernetes; check its `type`"
            raise TaskFailedError(FailureCause.REJECTED, message) from None
        return manifests.build_job_manifest(
            self._owner, ref, job, config, orphan_after_s=self._lease_dir.orphan_after_s, has_staging=has_staging
        )

    async def start(self, ref: AttemptRef, job: Job, *, metadata: str) -> JobHandle | JobPostponed:
        if self._started.get(ref) is not None:  # If its Job has been deleted since then, it must not run again.
            return JobHandle(ref, metadata)
        try:
            staging = None if self.get_staging_config is None else await self.get_staging_config(ref, job)
        except (S3UnavailableError, S3AccessError) as error:
            return TargetUnreachable(str(error), _RETRY_S)
        data = build_secret_data(job, staging) | {_METADATA_KEY: zlib.compress(metadata.encode())}
        manifest = self.build_manifest(ref, job, has_staging=staging is not None)
        if (volume := self._config.volume) is not None:
            await asyncio.to_thread(attach_volume, manifest["spec"]["template"]["spec"], job, volume, self.volume_path)
        async with self._start_semaphore:
            if await self._lease_dir.is_fenced_now():
                return JobPostponed("another worker with this name has taken over", FENCED_RETRY_S)
            self._started.setdefault(ref, None)
            try:
                created = await self._create("jobs", manifest)
                await self._create("secrets", manifests.build_secret_manifest(created, data))
            except KubernetesError as error:
                return await self._handle_start_error(ref, error)
        self._started[ref] = created
        monitor = self._get_monitor(ref)
        if monitor.status is None and not created.get("status"):
            monitor.status = JobActive("queued", job_id=created["metadata"]["name"])
        return JobHandle(ref, metadata)

    async def _create(self, kind: str, manifest: Manifest) -> Manifest:
        """Create an object, or return the one that an earlier request has created."""
        try:
            return await self._api.request("POST", kind, manifest, fieldValidation="Strict")
        except KubernetesError as error:
            # A full quota is reported even if the object that has filled it is this one.
            may_exist = error.code in (HTTPStatus.CONFLICT, HTTPStatus.FORBIDDEN)
            with suppress(KubernetesError):
                if may_exist:
                    return await self._api.request("GET", f"{kind}/{manifest['metadata']['name']}")
            raise

    async def _handle_start_error(self, ref: AttemptRef, error: KubernetesError) -> JobPostponed:
        if error.code in _INVALID_CODES or _POLICY_DENIAL.search(str(error)):
            raise TaskFailedError(FailureCause.REJECTED, f"Kubernetes has rejected the job: {error}") from error
        if "exceeded quota" in str(error):
            with suppress(KubernetesError):  # A Pod without its Secret would keep other jobs from their nodes.
                if str(error).startswith("secrets"):
                    await self._delete(ref)
            return JobPostponed(f"waiting for the namespace's quota ({error})", 3 * _RETRY_S)
        if error.code in (HTTPStatus.CONFLICT, HTTPStatus.TOO_MANY_REQUESTS):
            return JobPostponed(f"the Kubernetes API is busy: {error}", _RETRY_S)
        # This includes missing permissions, which an API server also reports while it is starting.
        return TargetUnreachable(f"cannot create its Job: {error}", _RETRY_S)

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        monitors = {job.ref: self._get_monitor(job.ref) for job in jobs}
        now_s = asyncio.get_running_loop().time
        started_s = now_s()
        if self._probe_error:
            await self._probe()
        while True:
            changed = self._changed
            statuses = self._get_statuses(monitors)
            is_known = self._get_error() or all(monitor.status is not None for monitor in monitors.values())
            left_s = started_s + (timeout_s if is_known else _FIRST_STATUS_WAIT_S) - now_s()
            if is_known and any(map(_has_ended, statuses.values())):
                break
            if left_s <= 0 or (is_known and not statuses.keys() <= self._polled.keys()):
                await self._probe()
                statuses = self._get_statuses(monitors)
                break
            if is_known and any(self._polled[ref] != status for ref, status in statuses.items()):
                break
            await wait_for_event(changed, min(left_s, 1.0))
        self._polled |= statuses
        return statuses

    async def _probe(self) -> None:
        """Check the connection. A watch is just as silent when the network is down or its token has expired."""
        try:
            await self._api.request_if_exists("GET", f"jobs/wr-{self._owner}")
            self._probe_error = ""
        except KubernetesError as error:
            self._probe_error = str(error)

    def _get_error(self) -> str:
        return self._context.pods.error or self._context.jobs.error or self._probe_error

    def _get_statuses(self, monitors: Mapping[AttemptRef, JobMonitor]) -> dict[AttemptRef, JobStatus]:
        error = self._get_error()
        unknown = JobStatusUnknown(error or f"the Kubernetes API at {self._api.server} has not answered yet")
        return {
            ref: unknown if monitor.status is None or (error and not _has_ended(monitor.status)) else monitor.status
            for ref, monitor in monitors.items()
        }

    def open_output(self, job: JobHandle) -> JobOutputReader:
        return PodOutputReader(self._get_monitor(job.ref).log)

    def get_files_key(self, ref: AttemptRef) -> str:
        """Return the `PodReport.files_key` of a job that has ended, or nothing if it has left no report."""
        found = self._monitors.get(manifests.get_job_name(self._owner, ref))
        return found[0].log.report.files_key if found and found[0].log.report else ""

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "revoked"]) -> None:
        self._get_monitor(job.ref).stop(reason)

    async def list_jobs(self) -> Sequence[JobHandle]:
        backoff = Backoff(max_s=5.0)
        while True:
            try:
                jobs, _ = await self._api.list_objects("jobs", labelSelector=self._selector)
                found = await asyncio.gather(*map(self._adopt, jobs), return_exceptions=True)
                for failure in (item for item in found if isinstance(item, BaseException)):
                    raise failure
            except KubernetesError as error:
                log.warning("cannot list the Jobs of this worker, retrying", reason=str(error))
                self.on_listing_error(str(error))
                await backoff.wait()
            else:
                self.on_listing_error("")
                return [item for item in found if isinstance(item, JobHandle)]

    async def _adopt(self, job: Manifest) -> JobHandle | None:
        name = job["metadata"]["name"]
        ref = manifests.parse_job_name(name)
        if ref is None or name != manifests.get_job_name(self._owner, ref):  # Someone has copied one of our Jobs.
            return None
        secret_name = job["metadata"].get("annotations", {}).get(SECRET_ANNOTATION, name)
        secret = await self._api.request_if_exists("GET", f"secrets/{secret_name}") or {}
        try:
            metadata = zlib.decompress(b64decode(secret["data"][_METADATA_KEY])).decode()
        except (KeyError, ValueError, zlib.error):
            if self._lease_dir.token and ref not in self._started:  # Otherwise, a worker may be starting it right now.
                await self._discard(ref)
            return None
        self._started[ref] = job
        return JobHandle(ref, metadata)

    async def _discard(self, ref: AttemptRef) -> None:
        """Remove a Job that has no Secret. If someone has deleted the Secret, the Pod must end before a retry."""
        log.warning("deleting a Job without a Secret", attempt=str(ref))
        self._get_monitor(ref).stop("revoked")
        await asyncio.wait([self._monitors[manifests.get_job_name(self._owner, ref)][1]])
        await self.clean_up(JobHandle(ref, ""))

    async def clean_up(self, job: JobHandle) -> None:
        monitor, task = self._monitors.pop(manifests.get_job_name(self._owner, job.ref), (None, None))
        if monitor is not None and task is not None:
            task.cancel()
            await asyncio.wait([task])
            monitor.log.close()
        elif job.ref not in self._started:  # For example, a cache hit has no Job.
            return
        backoff = Backoff()
        while not await self._lease_dir.is_fenced_now():
            with suppress(KubernetesError):
                await self._delete(job.ref)
                break
            await backoff.wait()
        self._started.pop(job.ref, None)
        self._polled.pop(job.ref, None)

    async def close(self) -> None:
        """Stop monitoring. The jobs keep running."""
        tasks = [*self._watches, *(task for _, task in self._monitors.values())]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for monitor, _ in self._monitors.values():
            monitor.log.close()
        self._watches = []
        self._monitors = {}

    async def _delete(self, ref: AttemptRef) -> None:
        path = f"jobs/{manifests.get_job_name(self._owner, ref)}"
        await self._api.request_if_exists("DELETE", path, propagationPolicy="Background")  # The default keeps the Pod.

    def _get_monitor(self, ref: AttemptRef) -> JobMonitor:
        if not self._watches:
            self._watches = [_start_task(watch.run) for watch in (self._context.jobs, self._context.pods)]
        name = manifests.get_job_name(self._owner, ref)
        if name not in self._monitors:
            monitor = JobMonitor(self._context, name, self._started.get(ref))
            self._monitors[name] = monitor, _start_task(monitor.run)
        return self._monitors[name][0]

    def _notify(self, item: Manifest, *, is_pod: bool) -> None:
        if found := self._monitors.get(item["metadata"]["labels"].get(JOB_LABEL)):
            found[0].notify(item if is_pod else None)

    def _wake_polls(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


def _has_ended(status: JobStatus) -> bool:
    return isinstance(status, JobFinished | JobLost)


def _start_task(run: Callable[[], Coroutine[Any, Any, None]]) -> asyncio.Task[None]:
    """Run a function in the background, and again after an error. One unexpected object must not stop all jobs."""

    async def supervise() -> None:
        while True:
            try:
                return await run()
            except Exception:
                log.exception("cannot monitor Kubernetes objects, retrying")
                await asyncio.sleep(3 * _RETRY_S)

    return asyncio.create_task(supervise())

"""Follows one attempt's Job until it ends, stops it on request, and keeps extending its deadline."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from http import HTTPStatus
from typing import Final

from warrener.core.backoff import Backoff
from warrener.core.concurrency import wait_for_event
from warrener.targets.base import JobActive, JobFinished, JobLost, JobStatus, JobStatusUnknown
from warrener_plugins.kubernetes import status
from warrener_plugins.kubernetes.api import KubernetesApi
from warrener_plugins.kubernetes.errors import KubernetesError
from warrener_plugins.kubernetes.logs import PodLog
from warrener_plugins.kubernetes.manifests import JOB_LABEL, STOP_ANNOTATION, Manifest
from warrener_plugins.kubernetes.watch import ObjectWatch, WarningEvents

_RECHECK_S: Final = 3.0
_LOG_RETRY_S: Final = 60.0
"""How long to wait for the rest of a finished Pod's log while the API server works but its node does not."""
_FIRST_LOG_WAIT_S: Final = 3.0
_RENEWAL_FRACTION: Final = 0.1
"""The part of `orphan_after` after which a Job's deadline is extended again."""


@dataclass(frozen=True)
class MonitorContext:
    """What the monitors of one target share. `on_status` is called whenever the status of a job has changed."""

    api: KubernetesApi
    jobs: ObjectWatch
    pods: ObjectWatch
    warnings: WarningEvents
    is_fenced: Callable[[], Awaitable[bool]]
    on_status: Callable[[], None]
    orphan_after_s: float | None
    start_error_timeout_s: float


class JobMonitor:
    """The state of one attempt. It sends no requests for a job that simply runs, except for its log.

    Args:
        context: The shared objects.
        name: The Job's name.
        job: The Job, if the caller has just created or listed it.

    Attributes:
        status: The job's status, or `None` until it is known. A final status is set only after `log` is complete.
    """

    def __init__(self, context: MonitorContext, name: str, job: Manifest | None = None) -> None:
        self._context = context
        self._api = context.api
        self._name = name
        self._job = job or {}
        self._pod = Manifest()
        self._uid: str = job["metadata"]["uid"] if job else ""
        self.status: JobStatus | None = None
        self.log = PodLog()
        self._changed = asyncio.Event()
        self._follower: asyncio.Task[None] | None = None
        self._stop = ""
        self._created_s = time.monotonic()
        self._error_since_s = math.inf
        self._start_error: status.StartError | None = None

    @property
    def pod(self) -> Manifest:
        """The last known state of the Pod, or an empty dictionary."""
        return self._pod

    def notify(self, pod: Manifest | None = None) -> None:
        """Handle a change of the Job or of a Pod. The last state of a deleted Pod says why it was deleted."""
        if pod is not None and self._owns(pod):
            self._pod = pod
        self._changed.set()

    def stop(self, reason: str) -> None:
        """Stop the job as soon as the cluster can be reached. `reason` is a value for `STOP_ANNOTATION`."""
        self._stop = self._stop or reason
        self._changed.set()

    async def run(self) -> None:
        """Keep `status` and `log` up to date until the job has ended."""
        await self._context.jobs.has_listed.wait()
        await self._context.pods.has_listed.wait()
        try:
            while True:
                self._changed.clear()
                try:
                    if not await self._refresh():
                        break
                    await self._update_deadlines()
                    self._set_status(await self._get_active_status())
                except KubernetesError as error:
                    self._set_status(JobStatusUnknown(str(error)))
                await wait_for_event(self._changed, _RECHECK_S)
            ended = await self._finish(self._pod)
        finally:
            if self._follower is not None:
                self._follower.cancel()
                await asyncio.wait([self._follower])
                self._follower = None
        self._set_status(ended)

    def _owns(self, pod: Manifest) -> bool:
        # A Job that is deleted with `--cascade=orphan` leaves a running Pod without an owner.
        return all(owner["uid"] == self._uid for owner in pod["metadata"].get("ownerReferences", ()))

    async def _refresh(self) -> bool:
        """Update the Job and the Pod, and return whether the job may be running or may still start.

        The two watches lag behind by different amounts, so only a direct request can prove that an object is gone.
        """
        jobs = [job for job in self._context.jobs.get(self._name) if job["metadata"]["uid"] == self._uid]
        await self._set_job(jobs[0] if jobs else None)
        pods = [*filter(self._owns, self._context.pods.get(self._name))]
        is_over = not self._job or self._pod or status.get_condition(self._job, "Failed", "Complete")
        if not pods and is_over:
            listed, _ = await self._api.list_objects("pods", labelSelector=f"{JOB_LABEL}={self._name}")
            pods = [*filter(self._owns, listed)]
        if pods:
            self._pod = min(pods, key=lambda pod: (status.has_pod_ended(pod), "deletionTimestamp" in pod["metadata"]))
        if not (status.has_pod_ended(self._pod) if pods else is_over):
            return True
        if (report := status.read_report(self._pod)) is None or report.is_terminated:
            await self._set_job(None)  # Its conditions may have the reason.
        return False

    async def _set_job(self, job: Manifest | None) -> None:
        self._job = job or await self._api.request_if_exists("GET", f"jobs/{self._name}") or {}
        if self._job:
            self._uid = self._job["metadata"]["uid"]
            self._stop = self._job["metadata"].get("annotations", {}).get(STOP_ANNOTATION) or self._stop

    async def _update_deadlines(self) -> None:
        """Move a deadline into the past to stop the job, or extend the Job's to show that it still has a worker.

        When a Pod's own deadline passes, it keeps its log and its status. But only a kubelet enforces that deadline,
        so a Pod that has not started is removed through the deadline of its Job.
        """
        job = self._job
        path = f"jobs/{self._name}"
        orphan_after_s = self._context.orphan_after_s
        deadline_s = job.get("spec", {}).get("activeDeadlineSeconds")
        if self._stop:
            if job and STOP_ANNOTATION not in job["metadata"].get("annotations", {}):
                await self._patch(path, {"metadata": {"annotations": {STOP_ANNOTATION: self._stop}}})
            if status.has_pod_started(self._pod) or not job:
                if self._pod["spec"].get("activeDeadlineSeconds") != 1:
                    await self._patch(f"pods/{self._pod['metadata']['name']}", {"spec": {"activeDeadlineSeconds": 1}})
            elif job["spec"].get("suspend") and not await self._context.is_fenced():  # It has no running clock.
                await self._api.request_if_exists("DELETE", path, propagationPolicy="Background")
            elif deadline_s != 1:
                await self._patch(path, {"spec": {"activeDeadlineSeconds": 1}})
        elif deadline_s and orphan_after_s is None:
            await self._patch(path, {"spec": {"activeDeadlineSeconds": None}})
        elif deadline_s and orphan_after_s and (start := job.get("status", {}).get("startTime")):
            wanted_s = self._api.get_server_time_s() - datetime.fromisoformat(start).timestamp() + orphan_after_s
            if wanted_s - deadline_s > orphan_after_s * _RENEWAL_FRACTION:
                await self._patch(path, {"spec": {"activeDeadlineSeconds": math.ceil(wanted_s)}})

    async def _patch(self, path: str, patch: Manifest) -> None:
        if not await self._context.is_fenced():
            await self._api.request_if_exists("PATCH", path, patch)

    async def _get_active_status(self) -> JobActive | JobStatusUnknown:
        pod = self._pod
        outage = status.detect_node_outage(pod)
        if outage is not None:
            return outage
        if not status.has_pod_started(pod):
            return JobActive("queued", await self._check_wait())
        if self._follower is None:
            if self.status is None:  # An adopted job is reported together with its output so far.
                with suppress(KubernetesError, TimeoutError):
                    async with asyncio.timeout(_FIRST_LOG_WAIT_S):
                        await self.log.fetch(self._api, pod["metadata"]["name"])
            self._follower = asyncio.create_task(self._follow_log())
        return JobActive("running")

    async def _check_wait(self) -> str:
        """Return why the job is queued, and stop it if it will never start."""
        now_s = time.monotonic()
        pod = self._pod
        warnings = list[Manifest]()
        if now_s - self._created_s >= _RECHECK_S:  # Most Pods start sooner.
            warnings = await self._context.warnings.get((pod or self._job)["metadata"]["uid"])
        reason = status.explain_wait(self._job, pod, warnings)
        if isinstance(reason, str):
            self._error_since_s = math.inf
            return reason
        # Older versions of Kubernetes replace the registry's error with a bare note about backing off.
        if self._start_error is None or "ImagePullBackOff" not in reason.message:
            self._start_error = reason
        self._error_since_s = min(self._error_since_s, now_s)
        message = "; ".join(self._start_error)
        if not self._stop and (
            reason.is_permanent or now_s - self._error_since_s >= self._context.start_error_timeout_s
        ):
            self.stop(message)
        return message

    async def _follow_log(self) -> None:
        backoff = Backoff(max_s=10.0)
        while True:
            with suppress(KubernetesError):
                await self.log.fetch(self._api, self._pod["metadata"]["name"], follow=True)
            await backoff.wait()

    async def _finish(self, pod: Manifest) -> JobFinished | JobLost:
        report = status.read_report(pod)
        ended = status.get_final_status(self._job, pod, self._stop)
        backoff = Backoff()
        failing_since_s = time.monotonic()
        while status.has_pod_started(pod) and not (report and self.log.is_complete(report)):
            try:
                await self.log.fetch(self._api, pod["metadata"]["name"])
                break
            except KubernetesError as error:
                if error.code in (0, HTTPStatus.UNAUTHORIZED):
                    failing_since_s = time.monotonic()
                is_gone = error.code in (HTTPStatus.NOT_FOUND, HTTPStatus.BAD_REQUEST)
                if is_gone or isinstance(ended, JobLost) or time.monotonic() - failing_since_s > _LOG_RETRY_S:
                    break
                self._set_status(JobStatusUnknown(f"its Pod has ended, but the log cannot be read: {error}"))
                await backoff.wait()
        if report is not None:
            self.log.finish(report)
            if not report.is_terminated and not self.log.has_result(report):
                return JobLost("its Pod's log was deleted before the result had been read")
        return ended

    def _set_status(self, new: JobStatus) -> None:
        node = self._pod.get("spec", {}).get("nodeName", "")
        if isinstance(new, JobFinished):
            new = replace(new, job_id=self._name, node=node)
        elif not isinstance(new, JobStatusUnknown):
            new = new._replace(job_id=self._name, node=node)
        if new != self.status:
            self.status = new
            self._context.on_status()

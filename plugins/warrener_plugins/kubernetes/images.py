"""Resolves an image's tag by running a short Job and reading the ID of the image that its node has used.

Only the nodes are certain to have the credentials, mirrors and network access for a registry, so the worker does not
ask the registry itself.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import WaitReporter
from warrener.model.ids import AttemptRef
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import Job, JobContainer, JobFinished, JobHandle, JobLost, JobPostponed
from warrener.targets.provider import ResolvedImage
from warrener_plugins.kubernetes.api import KubernetesApi
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.manifests import Manifest, get_user_ids
from warrener_plugins.kubernetes.protocol import RUNTIME_DIR, SCRATCH_DIR, TASK_CONTAINER
from warrener_plugins.kubernetes.target import KubernetesTarget

_OWNER: Final = "image"
_ORPHAN_AFTER_S: Final = 600
_CLEANUP_TIMEOUT_S: Final = 10.0
_PULL_ERROR_TIMEOUT: Final = timedelta(seconds=1)
_IMPORTED_PATTERN: Final = re.compile(r"\bimport-[\d-]+@")
"""The name that containerd invents for an image from `kind load` and similar commands. No Pod can use it."""


async def resolve_image(
    api: KubernetesApi, config: KubernetesConfig, ref: AttemptRef, image: str, *,
    overrides: Mapping[str, Any], report_wait: WaitReporter,
) -> ResolvedImage:  # fmt: skip
    """Implement `TargetProvider.resolve_image`. A node's own copy is used only if the image cannot be pulled."""
    job = Job(
        [f"{RUNTIME_DIR}/ld.so", "--verify", f"{RUNTIME_DIR}/python"],  # The image may have no program at all.
        Path(SCRATCH_DIR),
        container=JobContainer(image, ""),
        config=overrides,
        name="resolve-image",
    )
    warning = ""
    if not image.startswith("localhost/"):
        try:
            image_id = await _ImageProbe(api, config, must_pull=True).run(ref, job, report_wait)
            return ResolvedImage(image_id, image_id)
        except TaskFailedError as error:
            if error.cause is FailureCause.LOST:
                raise
            warning = f"a node's copy is used, because {error}"
    image_id = await _ImageProbe(api, config, must_pull=False).run(ref, job, report_wait)
    if _IMPORTED_PATTERN.search(image_id):
        return ResolvedImage(image, f"{image} with {image_id.rpartition('@')[2]}", warning)
    return ResolvedImage(image_id, image_id, warning)


class _ImageProbe(KubernetesTarget):
    """Runs one Job without files, with the same constraints as a task's Job."""

    def __init__(self, api: KubernetesApi, config: KubernetesConfig, *, must_pull: bool) -> None:
        changes: dict[str, Any] = {"volume": None, "run_as_user": get_user_ids(config)[0]}
        changes |= {"start_error_timeout": _PULL_ERROR_TIMEOUT} if must_pull else {}
        unused = Path(SCRATCH_DIR)  # There is no volume, and no standby that could take over.
        lease_dir = FailoverLeaseDirectory(unused, _ORPHAN_AFTER_S)
        super().__init__(api, config.model_copy(update=changes), _OWNER, unused, lease_dir)
        self._must_pull = must_pull

    def build_manifest(self, ref: AttemptRef, job: Job, *, has_staging: bool = False) -> Manifest:
        manifest = super().build_manifest(ref, job, has_staging=has_staging)
        manifest["spec"]["ttlSecondsAfterFinished"] = _ORPHAN_AFTER_S
        container = manifest["spec"]["template"]["spec"]["containers"][0]
        container["imagePullPolicy"] = "Always" if self._must_pull else "IfNotPresent"
        return manifest

    async def run(self, ref: AttemptRef, job: Job, report_wait: WaitReporter) -> str:
        """Run the Job, delete it, and return its image's ID. Raise `TaskFailedError` if it has failed."""
        # All attempts of an env task use the same Job, so that the next one removes what a crash has left.
        handle = JobHandle(AttemptRef(ref.run, ref.n, 1 if self._must_pull else 2), "")
        try:
            while isinstance(started := await self.start(handle.ref, job, metadata=""), JobPostponed):
                report_wait(started.reason)
                await asyncio.sleep(started.retry_after_s)
            while not isinstance(status := (await self.poll([handle], 60))[handle.ref], JobFinished | JobLost):
                report_wait(status.reason)
            if isinstance(status, JobLost):
                raise TaskFailedError(FailureCause.LOST, status.reason)
            containers = self._get_monitor(handle.ref).pod.get("status", {}).get("containerStatuses", ())
            image_id: str = next((item["imageID"] for item in containers if item["name"] == TASK_CONTAINER), "")
            if status.error or not image_id:
                raise TaskFailedError(FailureCause.REJECTED, status.error or "its node has not reported the image's ID")
            return image_id.rpartition("://")[2]  # Docker's IDs start with docker-pullable://.
        finally:
            try:
                with suppress(TimeoutError):  # The cluster then removes the Job.
                    await asyncio.wait_for(self.clean_up(handle), _CLEANUP_TIMEOUT_S)
            finally:
                await self.close()

"""The target plug-in `kubernetes`. This module can be imported without the extra, to validate a targets file."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorFinding
from warrener.core.errors import InvalidSettingsError
from warrener.files.base import JobHost, WaitReporter
from warrener.files.run_files import SiteFiles
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef, WorkerName
from warrener.plugins import require_extra
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import FailoverStore, Job, Target
from warrener.targets.provider import ResolvedImage, TargetProvider
from warrener.worker.host.site_inventory import get_site_dir_id, get_site_fingerprint
from warrener_plugins.kubernetes.config import KubernetesConfig, PodConfig
from warrener_plugins.kubernetes.protocol import SCRATCH_DIR

if TYPE_CHECKING:
    from warrener_plugins.kubernetes.api import KubernetesApi
    from warrener_plugins.kubernetes.target import KubernetesTarget
    from warrener_plugins.s3.storage import S3Storage

_DEFAULT_SLOTS: Final = 100


class KubernetesTargetProvider(TargetProvider):
    """Runs jobs in one namespace of a Kubernetes cluster: `kubernetes`, or `kubernetes://[CONTEXT][/NAMESPACE]`."""

    config_model = PodConfig
    supports_batch_options = True

    def __init__(self, settings: Settings, worker: WorkerName) -> None:
        super().__init__(settings, worker)
        require_extra("kubernetes", "the target kubernetes", "lightkube", "socksio")
        address = settings.target_address
        self._namespace = address.directory.removeprefix("/")
        if address.port or not re.fullmatch("[a-z0-9-]{0,63}", self._namespace):
            raise InvalidSettingsError(
                f"the target {settings.target} is invalid; write kubernetes://CONTEXT/NAMESPACE, or "
                "kubernetes:///NAMESPACE for the current context"
            )
        if settings.batch_options:
            raise InvalidSettingsError("Kubernetes has no batch options; select nodes in `target_config` instead")
        self.config = KubernetesConfig.parse(settings.target_config)
        if not self.config.runner_image:
            raise InvalidSettingsError(
                "the target kubernetes needs Warrener's image in a registry that the cluster can reach; set "
                'target_config.runner_image = "IMAGE" in warrener.toml, or use --profile if a profile sets it '
                "(see docs/how-to/kubernetes.md)"
            )
        self._context = "@".join(filter(None, (address.user, address.host))) or self.config.context
        orphan_after_s = None if settings.orphan_after == "never" else settings.orphan_after.total_seconds()
        self._lease_dir = FailoverLeaseDirectory(self.site.failover_dir / worker, orphan_after_s)
        self.default_image = self.config.image or self.config.runner_image
        self.default_slots = _DEFAULT_SLOTS
        self.is_remote = self.config.volume is None
        if self.is_remote:
            self.site = SiteLayout(settings.site, Path(SCRATCH_DIR, "site"))
            if not settings.storage:
                raise InvalidSettingsError(
                    "the target kubernetes has no way to transfer files; "
                    'set `storage = "s3://BUCKET/PREFIX"`, or a shared `volume` in `target_config`'
                )

    @cached_property
    def api(self) -> KubernetesApi:
        """The client for the namespace. Getting it raises `UnavailableError` if there is no usable kubeconfig."""
        from warrener_plugins.kubernetes.api import KubernetesApi

        return KubernetesApi(self.config.kubeconfig, self._context, self._namespace)

    @cached_property
    def target(self) -> KubernetesTarget:
        """The object that manages this worker's Jobs."""
        from warrener_plugins.kubernetes.target import KubernetesTarget

        target = KubernetesTarget(self.api, self.config, self._owner, self.settings.site_dir, self._lease_dir)
        target.on_listing_error = lambda text: setattr(self, "connection_error", text)
        return target

    @cached_property
    def _storage(self) -> S3Storage:
        from warrener_plugins.s3.storage import S3Storage

        # People may share a profile, but the collector of a single user's server knows only that server's runs.
        own_url = f"{self.settings.storage}/sites/{get_site_fingerprint(self.settings.site_dir)}"
        return S3Storage(self.settings.run_storage or own_url)

    @cached_property
    def _owner(self) -> str:
        # Two installations may have workers with the same name, but not the same site directory.
        if not (site_id := get_site_dir_id(self.settings.site_dir)):
            raise InvalidSettingsError(f"cannot read or create the ID of {self.settings.site_dir}; make it writable")
        return hashlib.sha256(f"{site_id} {self.worker}".encode()).hexdigest()[:12]

    async def create_target(self) -> Target:
        return self.target

    @asynccontextmanager
    async def open_job_host(self, target: Target, stores: SiteFiles) -> AsyncIterator[JobHost | None]:
        from warrener_plugins.kubernetes.job_host import PodHost

        del target
        host = None
        if self.is_remote:
            host = PodHost(
                self._storage, self.config, site=self.site, worker_site=stores.site, worker_host=self.settings.host,
                get_report_key=self.target.get_files_key,
            )  # fmt: skip
            self.target.get_staging_config = host.get_staging_config
        yield host

    def get_failover_store(self, target: Target) -> FailoverStore:
        del target
        return self._lease_dir

    async def close(self) -> None:
        if "target" in vars(self):
            await self.target.close()
        if "_storage" in vars(self):
            await self._storage.close()
        if "api" in vars(self):
            await self.api.close()

    @classmethod
    def resolve_settings(cls, settings: Settings) -> Settings:
        provider = cls(settings, WorkerName("job"))
        api = provider.api
        config = json.loads(settings.target_config)
        config |= {"kubeconfig": api.kubeconfig, "context": api.context}
        # The names that some clouds give to contexts do not fit into a URL.
        host = api.context if re.fullmatch(r"\w[\w.-]*", api.context, re.ASCII) else ""
        values = {"target": f"kubernetes://{host}/{api.namespace}", "target_config": json.dumps(config, sort_keys=True)}
        return settings.model_copy(update=values)

    async def resolve_image(
        self, ref: AttemptRef, image: str, config: Mapping[str, Any], report_wait: WaitReporter
    ) -> ResolvedImage:
        from warrener_plugins.kubernetes.images import resolve_image

        return await resolve_image(self.api, self.config, ref, image, overrides=config, report_wait=report_wait)

    async def check(self) -> Sequence[DoctorFinding]:
        from warrener_plugins.kubernetes.checks import check_cluster
        from warrener_plugins.kubernetes.job_host import check_storage

        findings = await check_cluster(self.api, self.target, self.config, self.settings.site_dir)
        return [*findings, await check_storage(self._storage, self.config)] if self.is_remote else findings

    async def check_jobs(self, job: Job, options: Mapping[str, Sequence[str]]) -> Sequence[DoctorFinding]:
        from warrener_plugins.kubernetes.checks import check_options

        return await check_options(self.api, self.target, job, options)

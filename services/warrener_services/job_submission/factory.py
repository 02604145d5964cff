"""Creates the target that the settings describe, for the worker and for administrative commands."""

from __future__ import annotations

import asyncio
import shlex
from pathlib import Path
from random import SystemRandom
from typing import Any
from urllib.parse import urlsplit

from warrener.config.settings import Settings
from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import InvalidSettingsError
from warrener.core.kinds import TaskKind
from warrener.core.task_queues import LOCAL_TARGET, qualify_with_account
from warrener.fs.site import SiteLayout
from warrener.ssh.connections import SshConnectionPool
from warrener.targets.base import FailoverStore, Target
from warrener.targets.cgroups import find_cgroups
from warrener.targets.failover import FailoverLeaseDirectory
from warrener.targets.local import LocalTarget
from warrener.worker.startup import get_site, get_worker_name
from warrener_plugins.hpc.batch.command_runner import LocalCommandRunner
from warrener_plugins.hpc.batch.registry import BATCH_SYSTEMS
from warrener_plugins.hpc.batch.target import STOP_POLL_INTERVAL_S, BatchTarget
from warrener_plugins.hpc.remote.channel import ChannelFactory
from warrener_plugins.hpc.remote.cross_site import CrossSiteFileStager
from warrener_plugins.hpc.remote.file_cache import DEFAULT_CACHE_BYTES
from warrener_plugins.hpc.remote.run_dir_server import RunDirectoryHandler
from warrener_plugins.hpc.remote.site_client import RemoteSiteClient
from warrener_plugins.hpc.remote.ssh import build_url_connector
from warrener_plugins.hpc.remote.target import RemoteTarget
from warrener_services.job_submission.file_stager import JobFileStager


class TargetFactory(AsyncCloseable):
    """Creates a local or remote target, with or without a batch system, and the components that go with it.

    Everything that it opens on the job host shares one SSH connection.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings, target_url = settings, urlsplit(settings.target_url)
        self.targets = (
            () if settings.target in ("", LOCAL_TARGET) else (qualify_with_account(settings.target, settings.account),)
        )
        """The target names for which the worker accepts jobs."""
        self.worker = get_worker_name(settings, TaskKind.JOB, self.targets)
        self.site = SiteLayout(settings.site, Path(target_url.path)) if settings.target_url else get_site(settings)
        """The site layout as the jobs see it."""
        self._ssh_pool = SshConnectionPool(
            settings.ssh_dir, key=settings.ssh_key_file, user=target_url.username or settings.account
        )
        self._cache_bytes = DEFAULT_CACHE_BYTES if settings.input_cache_size is None else settings.input_cache_size
        self._remote_site_pools: list[SshConnectionPool] = []
        self.remote_sites = {name: self._create_site_client(name, url) for name, url in settings.site_urls.items()}
        self._cross_site = CrossSiteFileStager(get_site(settings), self.worker, self.remote_sites, self._cache_bytes)

    async def close(self) -> None:
        self._cross_site.close()
        for hosts in (self._ssh_pool, *self._remote_site_pools):
            await hosts.close()

    def create_stager(self, target: Target) -> JobFileStager:
        """Return the stager that transfers inputs to the target and outputs back from it."""
        remote_site = self.site if self.settings.target_url else None
        return JobFileStager(target, get_site(self.settings), remote_site, self._cross_site, self.settings.gateway_url)

    def _create_site_client(self, name: str, url: str) -> RemoteSiteClient:
        hosts = SshConnectionPool(
            self.settings.ssh_dir, key=self.settings.ssh_key_file, user=urlsplit(url).username or ""
        )
        self._remote_site_pools.append(hosts)
        helper_options = {"site": name, "is_there": True, "python_setting": "WARRENER_OTHER_SITES_PYTHON"}
        return RemoteSiteClient(
            name,
            build_url_connector(
                hosts, url, self.settings.other_sites_python, program=RunDirectoryHandler.__module__, **helper_options
            ),
        )

    def build_connector(self, **helper_options: Any) -> ChannelFactory:
        """Return a function that starts a helper on the SSH job host and opens a channel to it."""
        return build_url_connector(
            self._ssh_pool, self.settings.target_url, self.settings.target_python, **helper_options
        )

    async def create_target(self) -> tuple[Target, FailoverStore | None]:
        """Return the target, and its failover store if other workers could also manage its jobs."""
        settings, site = self.settings, self.site
        options = shlex.split(settings.batch_options)
        orphan_after_s = None if settings.orphan_after == "never" else settings.orphan_after.total_seconds()
        if settings.target_url:
            connect = self.build_connector(
                worker=self.worker, orphan_after_s=orphan_after_s, batch_system=settings.batch_system, options=options,
                env={}, timeouts={}, stop_poll_interval_s=STOP_POLL_INTERVAL_S, cache_bytes=self._cache_bytes,
            )  # fmt: skip
            remote = RemoteTarget(connect, SystemRandom())
            return remote, remote
        if settings.batch_system:
            lease_dir, system = (
                FailoverLeaseDirectory(site.failover_dir / self.worker, orphan_after_s),
                BATCH_SYSTEMS[settings.batch_system],
            )
            return BatchTarget(site.attempts_dir, system(options), LocalCommandRunner(), lease_dir=lease_dir), lease_dir
        try:
            return LocalTarget(site.attempts_dir, await asyncio.to_thread(find_cgroups, settings.cgroup)), None
        except OSError as error:
            raise InvalidSettingsError(f"WARRENER_CGROUP is {settings.cgroup!r}: {error}") from error

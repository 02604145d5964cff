"""The place where the jobs of a worker run, as its settings say: for the worker, and for the commands of admins."""

from __future__ import annotations

import asyncio
import shlex
from pathlib import Path
from random import SystemRandom
from typing import Any
from urllib.parse import urlsplit

from warrener.config.settings import Settings
from warrener.core.closeable import Closing
from warrener.core.errors import InvalidSettings
from warrener.core.kinds import Kind
from warrener.core.task_queues import HERE, with_account
from warrener.fs.site import Site
from warrener.ssh.connections import SshHosts
from warrener.targets.base import KeepersPlace, Target
from warrener.targets.batch.command_runner import Here
from warrener.targets.batch.registry import BATCH_SYSTEMS
from warrener.targets.batch.target import HEEDS_S, BatchTarget
from warrener.targets.cgroups import find_groups
from warrener.targets.failover import KeeperFolder
from warrener.targets.local import LocalTarget
from warrener.targets.remote.channel import Connect
from warrener.targets.remote.file_cache import CACHE_BYTES
from warrener.targets.remote.run_dir_server import RunFolders
from warrener.targets.remote.ssh import at_url
from warrener.targets.remote.target import RemoteTarget
from warrener.worker.startup import site_of, worker_name
from warrener_services.job_submission.cross_site import Guests
from warrener_services.job_submission.file_stager import Carried
from warrener_services.job_submission.remote_site import OtherSite


class JobsPlace(Closing):
    """This host or another one, by itself or by a batch system. All that it opens there shares one connection."""

    def __init__(self, settings: Settings) -> None:
        self.settings, there = settings, urlsplit(settings.jobs_at)
        self.targets = () if settings.target in ("", HERE) else (with_account(settings.target, settings.account),)
        """The names under which the worker takes jobs."""
        self.worker = worker_name(settings, Kind.JOB, self.targets)
        self.site = Site(settings.site, Path(there.path)) if settings.jobs_at else site_of(settings)
        """The folders as the jobs see them."""
        self._hosts = SshHosts(settings.ssh_folder, key=settings.ssh_key_file, user=there.username or settings.account)
        self._cache_bytes = CACHE_BYTES if settings.keep_inputs is None else settings.keep_inputs
        self._other_hosts: list[SshHosts] = []
        self.other_sites = {name: self._other_site(name, url) for name, url in settings.ways_to_sites.items()}
        self._guests = Guests(site_of(settings), self.worker, self.other_sites, self._cache_bytes)

    async def close(self) -> None:
        self._guests.close()
        for hosts in (self._hosts, *self._other_hosts):
            await hosts.close()

    def carried(self, target: Target) -> Carried:
        """Return what brings the files of jobs here, and takes their outputs back."""
        there = self.site if self.settings.jobs_at else None
        return Carried(target, site_of(self.settings), there, self._guests, self.settings.gateway_url)

    def _other_site(self, name: str, url: str) -> OtherSite:
        hosts = SshHosts(self.settings.ssh_folder, key=self.settings.ssh_key_file, user=urlsplit(url).username or "")
        self._other_hosts.append(hosts)
        said = {"site": name, "is_there": True, "python_setting": "WARRENER_OTHER_SITES_PYTHON"}
        return OtherSite(
            name, at_url(hosts, url, self.settings.other_sites_python, program=RunFolders.__module__, **said)
        )

    def way(self, **said: Any) -> Connect:
        """Return what starts a program on the host behind SSH, as `by_ssh` does."""
        return at_url(self._hosts, self.settings.jobs_at, self.settings.jobs_python, **said)

    async def target(self) -> tuple[Target, KeepersPlace | None]:
        """Return the target and, where others could reach its jobs too, the place that knows their keeper."""
        settings, site = self.settings, self.site
        options = shlex.split(settings.batch_options)
        orphan_after_s = None if settings.orphan_after == "never" else settings.orphan_after.total_seconds()
        if settings.jobs_at:
            connect = self.way(
                worker=self.worker, orphan_after_s=orphan_after_s, batch_system=settings.batch_system, options=options,
                env={}, patience={}, heeds_s=HEEDS_S, cache_bytes=self._cache_bytes,
            )  # fmt: skip
            remote = RemoteTarget(connect, SystemRandom())
            return remote, remote
        if settings.batch_system:
            keeper, system = (
                KeeperFolder(site.keepers / self.worker, orphan_after_s),
                BATCH_SYSTEMS[settings.batch_system],
            )
            return BatchTarget(site.attempts, system(options), Here(), keeper=keeper), keeper
        try:
            return LocalTarget(site.attempts, await asyncio.to_thread(find_groups, settings.cgroup)), None
        except OSError as error:
            raise InvalidSettings(f"WARRENER_CGROUP is {settings.cgroup!r}: {error}") from error

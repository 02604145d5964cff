"""The program `job_submission`: wiring only."""

from __future__ import annotations

import asyncio
import shlex
import sys
from pathlib import Path
from random import SystemRandom
from urllib.parse import urlsplit

from warrener.broker import Broker
from warrener.clock import SystemClock
from warrener.errors import InvalidSettings
from warrener.files.site import Site
from warrener.ids import WorkerName
from warrener.kinds import Kind
from warrener.lanes import HERE
from warrener.runtime.serve import serve_program
from warrener.settings import Settings
from warrener.settings.live import live
from warrener.ssh.hosts import SshHosts
from warrener.target import KeepersPlace, Target
from warrener.targets.batch.reach import Here
from warrener.targets.batch.systems import BATCH_SYSTEMS
from warrener.targets.batch.target import BatchTarget
from warrener.targets.control_groups import find_groups
from warrener.targets.keepers import KeeperFolder
from warrener.targets.local import LocalTarget
from warrener.targets.remote.by_ssh import at_url
from warrener.targets.remote.target import RemoteTarget
from warrener.worker.keeper import Keeper
from warrener.worker.program import run_worker, site_of, worker_name
from warrener.worker.several import Several

from .performer import JobPerformer


async def run(settings: Settings, broker: Broker | None = None, several: Several | None = None) -> None:
    """Run until cancelled; one of `several` kinds shares their slots."""
    site = site_of(settings)
    targets = () if settings.target in ("", HERE) else (settings.target,)
    name = worker_name(settings, Kind.JOB, targets)
    hosts, elsewhere = SshHosts(settings.ssh_folder), urlsplit(settings.jobs_at).path
    target, place = await _target(settings, site, hosts, name)
    lease_s = settings.lease.total_seconds()
    keeper = Keeper(place, SystemClock(), name=name, host=settings.host, lease_s=lease_s) if place else None
    performer = JobPerformer(
        target, settings.secrets_folder, site=site, worker=name,
        runs=Site(site.name, Path(elsewhere)) if elsewhere else None, keep_logs=lambda: live(settings).keep_logs,
    )  # fmt: skip
    try:
        await run_worker(settings, broker, performer, apps=targets, several=several, keeper=keeper)
    finally:
        await hosts.close()


async def _target(
    settings: Settings, site: Site, hosts: SshHosts, name: WorkerName
) -> tuple[Target, KeepersPlace | None]:
    """Return the place where the jobs run: this host or another one, by itself or by a batch system.

    Where others could reach the jobs, too, it is told who keeps them.
    """
    options = shlex.split(settings.batch_options)
    orphan_after_s = None if settings.orphan_after == "never" else settings.orphan_after.total_seconds()
    if settings.jobs_at:
        connect = at_url(
            hosts, settings.jobs_at, settings.jobs_python, worker=name, orphan_after_s=orphan_after_s,
            batch_system=settings.batch_system, options=options,
        )  # fmt: skip
        remote = RemoteTarget(connect, SystemRandom())
        return remote, remote
    if settings.batch_system:
        keeper = KeeperFolder(site.keepers / name, orphan_after_s)
        return BatchTarget(site.attempts, BATCH_SYSTEMS[settings.batch_system](options), Here(), keeper=keeper), keeper
    try:
        return LocalTarget(site.attempts, await asyncio.to_thread(find_groups, settings.cgroup)), None
    except OSError as error:
        raise InvalidSettings(f"WARRENER_CGROUP is {settings.cgroup!r}: {error}") from error


if __name__ == "__main__":
    sys.exit(serve_program(run, name="job_submission"))

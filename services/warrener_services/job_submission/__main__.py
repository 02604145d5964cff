"""The entry point of the `job_submission` service."""

from __future__ import annotations

import sys

from warrener_plugins.hpc.remote.cleanup import CLEANUP_SERVER_MODULE

from warrener.broker.base import Broker
from warrener.config.dynamic import get_effective_settings
from warrener.config.settings import Settings
from warrener.core.clock import SystemClock
from warrener.runtime.service import run_service
from warrener.worker.failover import FailoverCoordinator
from warrener.worker.startup import RemoteTargetOptions, SlotGroup, get_site, run_worker
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.factory import TargetFactory


async def run(settings: Settings, broker: Broker | None = None, slot_group: SlotGroup | None = None) -> None:
    """Run the service until cancelled. With `slot_group`, it shares its slots with workers of other kinds."""
    async with TargetFactory(settings) as factory:
        target, failover_store = await factory.create_target()
        name, lease_s = factory.worker, settings.lease.total_seconds()
        remote = RemoteTargetOptions(
            FailoverCoordinator(failover_store, SystemClock(), name=name, host=settings.host, lease_s=lease_s)
            if failover_store
            else None,
            factory.build_connector(program=CLEANUP_SERVER_MODULE) if settings.target_url else None,
        )
        executor = JobExecutor(
            target,
            settings.secrets_dir,
            site=get_site(settings),
            worker=name,
            stager=factory.create_stager(target),
            get_log_retention=lambda: get_effective_settings(settings).log_retention,
        )
        await run_worker(settings, broker, executor, apps=factory.targets, slot_group=slot_group, remote=remote)


if __name__ == "__main__":
    sys.exit(run_service(run, name="job_submission"))

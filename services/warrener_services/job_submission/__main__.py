"""The entry point of the `job_submission` service."""

from __future__ import annotations

from warrener.core.gc_tuning import begin_service_imports

if __name__ == "__main__":
    begin_service_imports()

import sys
from collections.abc import Callable
from contextlib import suppress

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.core.clock import SystemClock
from warrener.fs.threads import run_in_thread
from warrener.maintenance.site_cleanup import register_owner
from warrener.runtime.service import run_service
from warrener.targets.site_files import get_owner
from warrener.worker.standby_takeover import WorkerFailoverCoordinator
from warrener.worker.startup import get_site, run_worker
from warrener.worker.targets import create_provider, get_served_targets
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.factory import open_executor
from warrener_services.job_submission.outage_reporter import report_target_outages


async def run(
    settings: Settings,
    broker: Broker | None = None,
    *,
    on_executor: Callable[[JobExecutor], None] = lambda _: None,
) -> None:
    """Run the service until cancelled.

    `on_executor` receives the executor before the worker starts.
    """
    async with create_provider(settings) as provider, report_target_outages(provider, broker):
        target = await provider.create_target()
        provider.expect_jobs()
        failover = None
        if (store := provider.get_failover_store(target)) is not None:
            lease_s = settings.lease.total_seconds()
            failover = WorkerFailoverCoordinator(
                store, SystemClock(), name=provider.worker, host=settings.host, lease_s=lease_s
            )
        if settings.site_root is not None:
            with suppress(OSError):  # The disk may be full.
                await run_in_thread(register_owner, get_site(settings), get_owner(settings))
        async with open_executor(provider, target) as executor:
            on_executor(executor)
            apps = get_served_targets(settings)
            await run_worker(settings, broker, executor, apps=apps, failover=failover)


if __name__ == "__main__":
    sys.exit(run_service(run, name="job_submission"))

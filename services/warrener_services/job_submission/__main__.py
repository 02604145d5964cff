"""The program `job_submission`: wiring only."""

from __future__ import annotations

import sys

from warrener.broker.base import Broker
from warrener.config.dynamic import live
from warrener.config.settings import Settings
from warrener.core.clock import SystemClock
from warrener.maintenance.remote_cleanup import CLEANER
from warrener.runtime.service import serve_program
from warrener.worker.failover import Keeper
from warrener.worker.multi_kind import Several
from warrener.worker.startup import JobsAway, run_worker, site_of
from warrener_services.job_submission.executor import JobPerformer
from warrener_services.job_submission.target_factory import JobsPlace


async def run(settings: Settings, broker: Broker | None = None, several: Several | None = None) -> None:
    """Run until cancelled; one of `several` kinds shares their slots."""
    async with JobsPlace(settings) as place:
        target, kept_at = await place.target()
        name, lease_s = place.worker, settings.lease.total_seconds()
        away = JobsAway(
            Keeper(kept_at, SystemClock(), name=name, host=settings.host, lease_s=lease_s) if kept_at else None,
            place.way(program=CLEANER) if settings.jobs_at else None,
        )
        performer = JobPerformer(
            target, settings.secrets_folder, site=site_of(settings), worker=name,
            carried=place.carried(target), keep_logs=lambda: live(settings).keep_logs,
        )  # fmt: skip
        await run_worker(settings, broker, performer, apps=place.targets, several=several, away=away)


if __name__ == "__main__":
    sys.exit(serve_program(run, name="job_submission"))

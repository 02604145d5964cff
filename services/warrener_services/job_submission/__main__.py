"""The program `job_submission`: wiring only."""

from __future__ import annotations

import sys

from warrener.broker import Broker
from warrener.clock import SystemClock
from warrener.housekeeping.far_cleaning import CLEANER
from warrener.runtime.serve import serve_program
from warrener.settings import Settings
from warrener.settings.live import live
from warrener.worker.keeper import Keeper
from warrener.worker.program import JobsAway, run_worker, site_of
from warrener.worker.several import Several

from .performer import JobPerformer
from .place import JobsPlace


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

"""Stops the jobs of an embedded server. Their runners are detached, so they outlive a server that is killed."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from functools import partial
from pathlib import Path

from warrener.config.config_file import Configuration
from warrener.config.settings import Settings
from warrener.core.errors import TaskFailedError
from warrener.fs.site_layout import SiteLayout
from warrener.model.task_kinds import TaskKind
from warrener_services.cli.launch.local_settings import get_local_settings, load_local_settings


async def stop_local_jobs(settings: Settings) -> int:
    """Stop the jobs on this machine, and return their number. Their worker must have stopped.

    Those in a batch system use the same directory on a login node, and must continue.
    """
    from warrener.files.local_access import LocalAccess
    from warrener.targets.local import stop_all_jobs
    from warrener.worker.startup import get_site, get_worker_name
    from warrener.worker.targets import get_served_targets
    from warrener_services.job_submission.attempts.launcher import is_owned_by
    from warrener_services.job_submission.project.output_swap import OutputSwaps

    worker = get_worker_name(settings, TaskKind.JOB, get_served_targets(settings))
    site = get_site(settings)
    stopped = await stop_all_jobs(site.attempts_dir, partial(is_owned_by, worker))
    for ref in stopped:
        with suppress(OSError, TaskFailedError):  # The next worker tries again.
            await asyncio.to_thread(OutputSwaps(site, LocalAccess(trusts_workflows=True)).roll_back, ref)
    return len(stopped)


def stop_orphaned_jobs(configuration: Configuration, state: Path) -> int:
    """Do what `stop_local_jobs` does for a state directory without a server. The caller must hold its start lock."""
    os.environ.update(configuration.variables)
    settings = get_local_settings(load_local_settings(None, state))
    has_attempts = any(SiteLayout(settings.site, settings.site_dir).attempts_dir.glob("*"))
    return asyncio.run(stop_local_jobs(settings)) if has_attempts else 0

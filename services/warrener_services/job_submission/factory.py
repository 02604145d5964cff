"""Creates a worker's target plug-in and its executor from the settings, also for administrative commands."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import cast

from warrener.config.dynamic import get_effective_settings
from warrener.files.base import JobHost, RemoteJobHost
from warrener.files.local_access import LocalAccess
from warrener.files.relay import register_host
from warrener.files.run_files import SiteFiles
from warrener.fs.threads import run_in_thread
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_kind_queues
from warrener.targets.base import Target
from warrener.targets.local import LocalTarget
from warrener.targets.provider import TargetProvider
from warrener.targets.site_files import open_site_files
from warrener.worker.startup import get_site
from warrener.worker.targets import get_served_targets
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.files.local_host import LocalJobHost
from warrener_services.job_submission.files.relay_server import RelayServer
from warrener_services.job_submission.inputs.url_inputs import UrlInputFetcher


def register_job_host(provider: TargetProvider) -> None:
    """Tell the other processes of the site where the jobs of a prepared provider keep their files. This blocks."""
    task_queues = get_kind_queues(TaskKind.JOB, get_served_targets(provider.settings))
    register_host(get_site(provider.settings), task_queues, provider.get_host_record())


@asynccontextmanager
async def open_remote_host(
    provider: TargetProvider, target: Target, stores: SiteFiles
) -> AsyncIterator[JobHost | None]:
    """Yield the file system of a target's jobs, unless it is the worker's, and serve its store to the site."""
    await run_in_thread(register_job_host, provider)
    async with provider.open_job_host(target, stores) as host:
        if (record := provider.get_host_record()) is None:
            yield host
            return
        server = asyncio.create_task(RelayServer(stores.site, record.store, cast("RemoteJobHost", host)).run())
        try:
            yield host
        finally:
            server.cancel()
            await asyncio.wait([server])


@asynccontextmanager
async def open_executor(provider: TargetProvider, target: Target) -> AsyncIterator[JobExecutor]:
    """Yield the executor that runs jobs on a provider's target."""
    settings = provider.settings
    site = get_site(provider.settings)
    access = LocalAccess.from_settings(settings)
    async with AsyncExitStack() as stack:
        stores = await stack.enter_async_context(open_site_files(settings, site))
        url_inputs = await stack.enter_async_context(UrlInputFetcher(settings))
        host = await stack.enter_async_context(open_remote_host(provider, target, stores))
        remove_trees = target.remove_trees if isinstance(target, LocalTarget) else None
        host = host or LocalJobHost(site, access, settings.host, remove_trees)
        environments = None
        if stores.storage is not None:
            from warrener.worker.stored_environments import StoredEnvironments, builds_on_own_disk

            environments = StoredEnvironments(provider, stores.storage) if builds_on_own_disk(provider) else None
        executor = JobExecutor(
            target,
            settings.secrets_dir,
            site=site,
            worker=provider.worker,
            files=JobFiles(
                host,
                stores,
                access,
                url_inputs,
                default_image=provider.default_image,
                sandbox=provider.sandbox,
                is_personal=settings.has_memory_broker,
            ),
            get_log_retention=lambda: get_effective_settings(settings).log_retention,
            environments=environments,
            remote_python=settings.target_python,
            max_suspension_s=settings.max_suspension.total_seconds(),
            # On a single user's server, a job may use all of the disk, as it could without Warrener.
            is_shared=not (settings.has_memory_broker and settings.trust_workflow_directories),
            max_processes=settings.max_processes,
            inherit_env=settings.inherit_env,
            default_image=provider.default_image,
        )
        stack.push_async_callback(executor.file_requests.aclose)
        stack.push_async_callback(executor.drivers.aclose)
        yield executor

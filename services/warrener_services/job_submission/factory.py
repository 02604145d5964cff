"""Creates a worker's target plug-in and its executor from the settings, also for administrative commands."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing

from warrener.config.dynamic import get_effective_settings
from warrener.files.factory import open_site_files
from warrener.targets.base import Target
from warrener.targets.provider import TargetProvider
from warrener.transfers.local_access import LocalAccess
from warrener.worker.startup import get_site
from warrener_services.job_submission.code_fetcher import CodePackageFetcher
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.job_files import JobFiles
from warrener_services.job_submission.local_host import LocalJobHost
from warrener_services.job_submission.url_inputs import UrlInputFetcher


@asynccontextmanager
async def open_executor(provider: TargetProvider, target: Target) -> AsyncIterator[JobExecutor]:
    """Yield the executor that runs jobs on a provider's target."""
    settings, site = provider.settings, get_site(provider.settings)
    access = LocalAccess.from_settings(settings)
    async with AsyncExitStack() as stack:
        stores = await stack.enter_async_context(open_site_files(settings, site))
        url_inputs = await stack.enter_async_context(UrlInputFetcher(site, settings))
        host = await stack.enter_async_context(provider.open_job_host(target, stores))
        host = host or stack.enter_context(closing(LocalJobHost(site, access, settings.host)))
        code_fetcher = CodePackageFetcher(site.packages_dir, settings.gateway_url)
        executor = JobExecutor(
            target,
            settings.secrets_dir,
            site=site,
            worker=provider.worker,
            files=JobFiles(host, stores, access, code_fetcher, url_inputs, default_image=provider.default_image),
            get_log_retention=lambda: get_effective_settings(settings).log_retention,
            remote_python=settings.target_python,
            inherit_env=settings.inherit_env,
            default_image=provider.default_image,
        )
        stack.push_async_callback(executor.file_requests.aclose)
        yield executor

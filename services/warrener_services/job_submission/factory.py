"""Creates a worker's target plug-in and its executor from the settings, also for administrative commands."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from urllib.parse import urlsplit

from warrener.config.dynamic import get_effective_settings
from warrener.config.settings import Settings
from warrener.storage.factory import open_stored_runs
from warrener.targets.base import EphemeralFileTarget, Target
from warrener.targets.host_checks import get_base_env
from warrener.targets.provider import TARGET_PROVIDERS, CrossSiteStager, TargetProvider
from warrener.transfers.local_access import LocalAccess
from warrener.worker.startup import get_site
from warrener_services.job_submission.cache_attempts import CacheProber
from warrener_services.job_submission.code_fetcher import CodePackageFetcher
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.file_stager import JobFileStager
from warrener_services.job_submission.remote_files import open_file_manager
from warrener_services.job_submission.url_inputs import UrlInputFetcher


def open_cross_site_stager(provider: TargetProvider) -> AbstractAsyncContextManager[CrossSiteStager | None]:
    """Open the object that copies job files to and from other sites. It is `None` without `WARRENER_OTHER_SITES`.

    The scheme of the URLs in that setting selects the plug-in.
    """
    url = next(iter(provider.settings.site_urls.values()), None)
    if url is None:
        return nullcontext()
    return TARGET_PROVIDERS.load(urlsplit(url).scheme).create_cross_site_stager(provider.settings, provider.worker)


def create_cache_prober(settings: Settings, get_default_image: Callable[[str], str]) -> CacheProber:
    """Return the object that examines a site's files for dry runs, for a process that runs no job worker."""
    site = get_site(settings)
    return CacheProber(
        site,
        LocalAccess.from_settings(settings),
        CodePackageFetcher(site.packages_dir, settings.gateway_url),
        get_base_env(inherit_all=settings.inherit_env),
        UrlInputFetcher(site, settings),
        get_default_image=get_default_image,
    )


@asynccontextmanager
async def open_executor(provider: TargetProvider, target: Target) -> AsyncIterator[JobExecutor]:
    """Yield the executor that runs jobs on a provider's target."""
    settings, site = provider.settings, get_site(provider.settings)
    remote_site = provider.site if provider.is_remote else None
    has_job_host = provider.is_remote and not isinstance(target, EphemeralFileTarget)
    async with (
        open_cross_site_stager(provider) as cross_site,
        open_file_manager(provider, target) as file_manager,
        UrlInputFetcher(site, settings) as url_inputs,
        open_stored_runs(settings) as stored_runs,
    ):
        environments = None
        if stored_runs is not None:
            from warrener.worker.stored_environments import StoredEnvironments, builds_on_own_disk

            environments = StoredEnvironments(provider, stored_runs.storage) if builds_on_own_disk(provider) else None
        yield JobExecutor(
            target,
            settings.secrets_dir,
            site=site,
            worker=provider.worker,
            stager=JobFileStager(
                target,
                site,
                remote_site,
                cross_site,
                settings.gateway_url,
                access=LocalAccess.from_settings(settings),
                file_manager=file_manager,
                url_inputs=url_inputs,
                stored_runs=stored_runs,
            ),
            get_log_retention=lambda: get_effective_settings(settings).log_retention,
            host=settings.target_address.host if has_job_host else settings.host,
            environments=environments,
            remote_python=settings.target_python,
            inherit_env=settings.inherit_env,
            default_image=provider.default_image,
        )

"""Opens the stores that a worker's settings give it access to."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from functools import cache
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.files.base import ContentStore, Storage
from warrener.files.run_files import SiteFiles
from warrener.fs.site_format import check_site_format
from warrener.fs.site_layout import SiteLayout
from warrener.plugins import PluginGroup

if TYPE_CHECKING:
    from warrener.files.base import OtherSites

STORAGE_BACKENDS = PluginGroup("warrener.storage_backends", "storage backend", Storage)


def open_other_sites(settings: Settings) -> AbstractAsyncContextManager[OtherSites | None]:
    """Open the sites in `WARRENER_OTHER_SITES`, if there are any. The scheme of their URLs selects the plug-in."""
    if not settings.other_sites:
        return nullcontext()
    from warrener.targets.provider import TARGET_PROVIDERS

    return TARGET_PROVIDERS.load(urlsplit(next(iter(settings.site_urls.values()))).scheme).open_other_sites(settings)


def get_owner(settings: Settings) -> str:
    """Return the text under which a process with these settings registers in a directory that may be shared."""
    if settings.has_memory_broker:
        return f"the project in {settings.state.resolve()}"
    return f"the site {settings.site} in {settings.storage or settings.site_dir.resolve()}"


@asynccontextmanager
async def open_site_files(settings: Settings, site: SiteLayout) -> AsyncIterator[SiteFiles]:
    """Yield the stores that a process with these settings can reach from its site.

    Raises:
        InvalidSettingsError: If runs keep their files in `storage`, and a package for that is missing, or if the
            site's directory is from a newer version.
    """
    check_site_format(site.root)

    @cache
    def get_storage(url: str) -> Storage | None:
        # A single process may have had Pods with another profile. Other workers use only the configured location.
        is_configured = bool(settings.storage) and f"{url}/".startswith(f"{settings.storage}/")
        if not url.startswith("s3://") or not (is_configured or settings.has_memory_broker):
            return None
        try:
            storage = STORAGE_BACKENDS.load("s3")(url, is_optional=not is_configured)
        except InvalidSettingsError:
            if is_configured:
                raise
            return None
        stack.push_async_callback(storage.close)
        return storage

    def open_store(project: str, name: str) -> ContentStore | None:
        storage = get_storage(name)
        return None if storage is None else storage.get_store(project)

    async with open_other_sites(settings) as sites, AsyncExitStack() as stack:
        yield SiteFiles(
            site, open_store, get_storage(settings.run_storage), sites, settings.gateway_url, owner=get_owner(settings)
        )

"""Opens the stores that a worker's settings give it access to."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from warrener.config.settings import Settings
from warrener.files.run_files import SiteFiles
from warrener.fs.site_layout import SiteLayout

if TYPE_CHECKING:
    from warrener.targets.provider import OtherSites


def open_other_sites(settings: Settings) -> AbstractAsyncContextManager[OtherSites | None]:
    """Open the sites in `WARRENER_OTHER_SITES`, if there are any. The scheme of their URLs selects the plug-in."""
    if not settings.other_sites:
        return nullcontext()
    from warrener.targets.provider import TARGET_PROVIDERS

    return TARGET_PROVIDERS.load(urlsplit(next(iter(settings.site_urls.values()))).scheme).open_other_sites(settings)


@asynccontextmanager
async def open_site_files(settings: Settings, site: SiteLayout) -> AsyncIterator[SiteFiles]:
    """Yield the stores that a process with these settings can reach from its site."""
    async with open_other_sites(settings) as sites:
        yield SiteFiles(site, other_sites=sites)

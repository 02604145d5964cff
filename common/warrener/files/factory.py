"""Opens the stores that a worker's settings give it access to."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from warrener.config.settings import Settings
from warrener.files.run_files import SiteFiles
from warrener.fs.site_layout import SiteLayout


@asynccontextmanager
async def open_site_files(settings: Settings, site: SiteLayout) -> AsyncIterator[SiteFiles]:
    """Yield the stores that a process with these settings can reach from its site."""
    yield SiteFiles(site)

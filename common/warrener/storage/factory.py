"""Opens the runs in storage. A process that has none does not import the rest of this package."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TYPE_CHECKING

from warrener.config.settings import SiteSettings
from warrener.fs.site_layout import SiteLayout

if TYPE_CHECKING:
    from warrener.storage.runs import StoredRuns


def open_stored_runs(settings: SiteSettings) -> AbstractAsyncContextManager[StoredRuns | None]:
    """Open the runs in storage. The result is `None` if runs keep their files in the site's directory."""
    if not settings.run_storage:
        return nullcontext()
    from warrener.storage.base import create_storage
    from warrener.storage.runs import StoredRuns

    site = SiteLayout(settings.site, settings.site_dir)
    return StoredRuns(create_storage(settings.run_storage), site, settings.input_cache_size)

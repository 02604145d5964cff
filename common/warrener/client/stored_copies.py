"""Says what the runs on this machine have stored, so that results from elsewhere cause no needless backups."""

from __future__ import annotations

from pathlib import Path

from warrener.config.state_directory import find_project_state
from warrener.files.directory_store import DirectoryStore
from warrener.fs.site_layout import SiteLayout
from warrener.packaging.uploads import get_digest_cache


class StoredCopies:
    """The stores in the state directory of the project that contains a directory."""

    def __init__(self, directory: Path) -> None:
        state = find_project_state(directory)
        roots = SiteLayout("", state / "site").stores_dir.glob("*") if state else ()
        self._stores = [DirectoryStore(root, get_digest_cache()) for root in roots]

    def has(self, key: str) -> bool:
        """Return whether one of them has its own copy of a content, and not merely its location."""
        return any(store.has_copy(key) for store in self._stores)

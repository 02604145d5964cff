"""Runs the conformance suite for stores against the directory of a site."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.contract.suites.stores import ContentStoreTestSuite, Damage
from warrener.files.base import ContentStore
from warrener.files.run_files import LocalStore
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout


class TestLocalStore(ContentStoreTestSuite):
    @pytest.fixture
    def site(self, tmp_path: Path) -> SiteLayout:
        return SiteLayout("local", tmp_path / "site")

    @pytest.fixture
    def store(self, site: SiteLayout) -> ContentStore:
        return LocalStore(open_store(site, "first"))

    @pytest.fixture
    def other_store(self, site: SiteLayout) -> ContentStore:
        return LocalStore(open_store(site, "second"))

    @pytest.fixture
    def damage(self, site: SiteLayout) -> Damage:
        async def damage(key: str, content: bytes) -> None:
            (path := open_store(site, "first").get_path(key)).chmod(0o600)
            path.write_bytes(content)

        return damage

"""The directories of a site."""

from __future__ import annotations

from pathlib import Path

from warrener.fs.site_layout import SiteLayout


def test_only_the_run_directories_may_be_open_to_colleagues() -> None:
    site = SiteLayout("s", Path("/site"))
    directories = {getattr(site, name) for name, member in vars(SiteLayout).items() if isinstance(member, property)}
    assert directories - {*site.list_private_dirs()} == {Path("/site/runs")}

"""A site directory has a version, and a newer one is left alone."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.fs.site_format import SITE_FORMAT, check_site_format, mark_site_format
from warrener.fs.site_layout import SiteLayout
from warrener.targets.site_files import open_site_files


def test_directory_of_an_earlier_release_is_accepted_and_marked(tmp_path: Path) -> None:
    assert not check_site_format(tmp_path)
    mark_site_format(tmp_path)
    assert (tmp_path / "format").read_text() == f"{SITE_FORMAT}\n"


@pytest.mark.parametrize("text", [f"{SITE_FORMAT + 1}\n", "four", ""])
async def test_no_service_opens_a_directory_with_an_unknown_format(tmp_path: Path, text: str) -> None:
    (tmp_path / "format").write_text(text)
    with pytest.raises(InvalidSettingsError, match="Nothing was changed"):
        async with open_site_files(Settings(state=tmp_path), SiteLayout("here", tmp_path)):
            pass
    with pytest.raises(InvalidSettingsError):
        mark_site_format(tmp_path)
    assert (tmp_path / "format").read_text() == text

"""Tests for confining paths to a root directory."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.sampling import case_count
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.confined_paths import confine_path, find_containing_root, open_parent_dir, open_source

NAMES = st.sampled_from(["a", "b", ".", "..", "", "link", "up", "file", "…", "a b", "%2e%2e", "\0", "~"])
PATHS = st.lists(NAMES, max_size=6).map("/".join) | st.text(max_size=20)


@given(PATHS)
def test_confined_path_never_leaves_root(text: str) -> None:
    root = Path("/root-of-test")
    try:
        file = confine_path(root, text)
    except TaskFailedError:
        return
    normal = os.path.normpath(file.path)
    assert normal.startswith(f"{root}/")
    assert file.names


@settings(max_examples=case_count(60))
@given(PATHS)
def test_symlinks_cannot_redirect_reads_or_writes_outside_root(text: str) -> None:
    with tempfile.TemporaryDirectory() as place:
        root, outside = Path(place, "root"), Path(place, "outside")
        for directory in (root / "a/b", outside / "a"):
            directory.mkdir(parents=True)
        (root / "file").write_text("in")
        (root / "link").symlink_to(outside)
        (root / "a" / "up").symlink_to("../..")
        (outside / "file").write_text("out")
        try:
            file = confine_path(root, text)
            with open_parent_dir(file, create=True) as held:
                assert Path(f"/proc/self/fd/{held}").readlink().is_relative_to(root.resolve())
            descriptor = open_source(file)
            assert os.read(descriptor, 9) == b"in"
            os.close(descriptor)
        except (TaskFailedError, OSError, UnicodeEncodeError):
            pass
        assert sorted(path.name for path in outside.rglob("*")) == ["a", "file"]
        assert sorted(path.name for path in Path(place).iterdir()) == ["outside", "root"]


@pytest.mark.parametrize("text", ["a/", "", ".", "a/.", "/a", "../a", "a/../b"])
def test_path_that_is_not_file_below_root_is_rejected(text: str) -> None:
    with pytest.raises(TaskFailedError) as failed:
        confine_path(Path("/r"), text)
    assert failed.value.cause is FailureCause.REJECTED


def test_root_is_matched_by_whole_path_components(tmp_path: Path) -> None:
    assert find_containing_root([tmp_path], f"{tmp_path}x/a") is None
    found = find_containing_root([tmp_path / "other", tmp_path], f"{tmp_path}/a//b")
    assert found is not None
    assert found.names == ("a", "b")

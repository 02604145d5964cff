"""The versions of the packages in an environment change with what its Python would import."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from warrener.files.digests import DigestCache
from warrener.targets.packages import list_packages

PACKAGES_DIR = "lib/python3.11/site-packages"


def write_files(root: Path, texts: dict[str, str]) -> None:
    for name, text in texts.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def list_versions(root: Path) -> dict[str, str]:
    return list_packages(str(root / "venv"), DigestCache(root / "digests"), with_sources=True)


@pytest.mark.parametrize("layout", [".", "src", "lib"])
@pytest.mark.parametrize(
    ("name", "counts"),
    [("tools/__init__.py", True), ("tools/data/table.csv", True), ("tools/__pycache__/a.pyc", False), ("NEWS", False)],
)
def test_editable_package_changes_with_its_files(tmp_path: Path, layout: str, name: str, *, counts: bool) -> None:
    project = tmp_path / "project"
    origin = {"url": project.as_uri(), "dir_info": {"editable": True}}
    records = {
        "lab_utils-1.dist-info/direct_url.json": json.dumps(origin),
        "lab_utils-1.dist-info/RECORD": "lab_utils.pth,,",
        "lab_utils.pth": str(project / layout),
    }
    write_files(tmp_path / "venv" / PACKAGES_DIR, records)
    write_files(tmp_path / "venv", {"pyvenv.cfg": ""})
    write_files(project / layout, {"tools/__init__.py": ""})
    before = list_versions(tmp_path)
    write_files(project / layout, {name: "edited"})
    assert (list_versions(tmp_path) != before) is counts


@pytest.mark.parametrize(("setting", "expected"), [("true", {"numpy": "2"}), ("false", {})])
def test_system_packages_count_if_they_are_shared(tmp_path: Path, setting: str, expected: dict[str, str]) -> None:
    config = f"home = {tmp_path}/base/bin\ninclude-system-site-packages = {setting}\n"
    write_files(tmp_path, {"venv/pyvenv.cfg": config, f"base/{PACKAGES_DIR}/numpy-2.dist-info/RECORD": ""})
    assert list_versions(tmp_path) == expected


def test_warrener_itself_does_not_count(tmp_path: Path) -> None:
    write_files(tmp_path, {"venv/pyvenv.cfg": ""})
    records = {"warrener-0.3.0.dist-info/RECORD": "", "warrener_tools-1.dist-info/RECORD": ""}
    write_files(tmp_path / "venv" / PACKAGES_DIR, records)
    assert list_versions(tmp_path) == {"warrener-tools": "1"}

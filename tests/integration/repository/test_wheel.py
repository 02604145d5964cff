"""The wheel has every file that the packages read at run time, such as the web UI's templates and static files."""

from __future__ import annotations

from pathlib import Path
from zipfile import ZipFile

import pytest
from hatchling.builders.wheel import WheelBuilder

ROOT = Path(__file__).parents[3]
WEB = "warrener_services/gateway/web"


@pytest.mark.slow
def test_wheel_contains_templates_and_static_files(tmp_path: Path) -> None:
    (wheel,) = WheelBuilder(str(ROOT)).build(directory=str(tmp_path), versions=["standard"])
    with ZipFile(wheel) as archive:
        packed = set(archive.namelist())
    expected = {
        path.relative_to(ROOT / top).as_posix()
        for top in ("common", "services", "plugins")
        for path in (ROOT / top).glob("warrener*/**/*")
        if path.is_file() and "__pycache__" not in path.parts
    }

    assert {f"{WEB}/templates/base.html", f"{WEB}/static/app.css", f"{WEB}/static/app.js"} <= expected
    assert expected - packed == set()

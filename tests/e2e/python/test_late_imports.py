"""A module that is imported lazily, or inside a task, gives the results of plain Python, also from the cache."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

needs_lazy_imports = pytest.mark.skipif(sys.version_info < (3, 15), reason="imports can be lazy from Python 3.15 on")
SETTINGS = """
import os
LEVEL = int(os.environ["SHOP_LEVEL"])
OPTIONS = {"scale": 1}
def scale(x): return x * OPTIONS["scale"]
"""
FLOW = """
from warrener import task, workflow
{imports}

@task(cache=True)
def compute():
    {task}

@workflow
def main(n: int):
    {before}
    return compute()
"""


@pytest.fixture(scope="module")
def server():
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "2"):
            yield terminal


def run(server, directory, *arguments, **variables):
    done = Terminal(directory, server.environment | variables).run("run", "flow.py", *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize(("imports", "task"), [
    ("", "from settings import LEVEL; return LEVEL"),
    pytest.param("lazy from settings import LEVEL", "return LEVEL", marks=needs_lazy_imports),
])  # fmt: skip
def test_key_covers_the_variables_that_a_late_module_names(server, tmp_path, imports, task):
    (tmp_path / "settings.py").write_text(SETTINGS)
    (tmp_path / "flow.py").write_text(FLOW.format(imports=imports, task=task, before=""))
    assert "Returned: 1" in run(server, tmp_path, "-p", "n=0", SHOP_LEVEL="1")
    assert "Returned: 2" in run(server, tmp_path, "-p", "n=0", SHOP_LEVEL="2")
    assert "0 ran, 1 cached" in run(server, tmp_path, "-p", "n=0", SHOP_LEVEL="2", SHOP_OTHER="x")


@needs_lazy_imports
def test_change_through_a_lazy_name_reaches_its_own_module(server, tmp_path):
    (tmp_path / "settings.py").write_text(SETTINGS)
    imports = "lazy from settings import OPTIONS, scale\nlazy import settings"
    task = "return [scale(10), int(settings.OPTIONS is OPTIONS)]"
    (tmp_path / "flow.py").write_text(FLOW.format(imports=imports, task=task, before='OPTIONS["scale"] = n'))
    for n in (5, 7):
        assert f"Returned: [{10 * n}, 1]" in run(server, tmp_path, "-p", f"n={n}", SHOP_LEVEL="1")
    (tmp_path / "flow.py").write_text(
        FLOW.format(imports=imports, task="return scale(10)", before='OPTIONS["scale"] = n')
    )
    for n in (5, 7):
        assert f"Returned: {10 * n}" in run(server, tmp_path, "-p", f"n={n}", SHOP_LEVEL="1")


@needs_lazy_imports
def test_lazy_library_is_not_imported_ahead_of_its_use(server, tmp_path):
    flow = FLOW.format(imports="import sys\nlazy import wave", task="return int('wave' in sys.modules)", before="")
    (tmp_path / "flow.py").write_text(flow)
    assert "Returned: 0" in run(server, tmp_path, "-p", "n=0")


@needs_lazy_imports
def test_package_can_import_its_own_module_lazily(server, tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").write_text("lazy from . import settings")
    (tmp_path / "shop/settings.py").write_text(SETTINGS)
    (tmp_path / "flow.py").write_text(FLOW.format(imports="import shop", task="return shop.settings.LEVEL", before=""))
    for level in "12":
        assert f"Returned: {level}" in run(server, tmp_path, "-p", "n=0", SHOP_LEVEL=level)

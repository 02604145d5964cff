"""A program that is still running after `git pull` starts work with the version that it has imported."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

FLOW = """\
from pathlib import Path
from warrener import task, workflow
from shop import helper

def describe():
    import lazy
    query = (Path(__file__).parent / "query.sql").read_text()
    return " ".join(["flow-1", helper.NAME, lazy.NAME, query])

@task
def pack(fails: bool):
    if fails:
        raise ValueError("line" + "-1")
    return describe()

@workflow
def ship(fails: bool = False):
    return pack(fails)
"""
APP = """\
import os, sys, traceback
from pathlib import Path
from warrener import Client, Executor, TaskFailedError
from shop.flow import describe, ship

if __name__ == "__main__":
    Path("shop/flow.py").write_text("def broken(:")
    Path("shop/helper.py").rename("shop/renamed.py")
    Path("shop/query.sql").write_text("query-2")
    Path("lazy.py").write_text("NAME = 'lazy-2'")
    if os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
    with Executor() as executor, Client() as client:
        print("executor", executor.submit(describe).result())
        import lazy
        print("run", ship.run())
        print("submit", client.submit(ship, {}).result(timeout=100))
        client.deploy(ship)
        try:
            ship.run(True)
        except TaskFailedError as error:
            print('raise ValueError("line" + "-1")' in "".join(traceback.format_exception(error)))
"""


def test_forked_program_uses_the_imported_version_after_a_pull(tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    files = {
        "warrener.toml": "", "app.py": APP, "lazy.py": "NAME = 'lazy-1'", "shop/__init__.py": "",
        "shop/flow.py": FLOW, "shop/helper.py": "NAME = 'helper-1'", "shop/query.sql": "query-1",
    }  # fmt: skip
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    env = {**os.environ, "WARRENER_STATE": str(tmp_path / ".warrener"), "WARRENER_LOAD_THROTTLE": "false"}
    try:
        app = subprocess.run(
            [sys.executable, "app.py"], cwd=tmp_path, env=env, capture_output=True, text=True, check=False
        )
    finally:
        subprocess.run(
            [sys.executable, "-m", "warrener", "down"], cwd=tmp_path, env=env, capture_output=True, check=False
        )
    assert app.stdout.splitlines() == [
        "executor flow-1 helper-1 lazy-1 query-1",
        "run flow-1 helper-1 lazy-1 query-1",
        "submit flow-1 helper-1 lazy-1 query-1",
        "True",
    ], app.stderr

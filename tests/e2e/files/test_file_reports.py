"""What `warrener run` and `status` say about kept and leftover files, and caching across logical times."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.terminal import WARRENER

WORKFLOW = """\
from pathlib import Path
from warrener import shell, task, workflow

@task(outputs="out/{name}.txt")
def write(name: str) -> None:
    Path(f"out/{name}.txt").write_text(name)
    Path("scratch.txt").write_text(name)

@task(inputs="products.csv", cache={"key": "products"})
def products() -> str:
    return Path("products.csv").read_text()

@task(cache=True)
def constant() -> int:
    return 1

@workflow(publish="out/")
def good():
    write.map(["A"])
    return products(), constant()

@workflow(publish={"files": ["out/A.txt", "empty/", "extra.txt", "scratch.txt"], "optional": "extra.txt"})
def undeclared():
    write("A")

@workflow
def bad():
    shell("(echo different names >&2; exit 1) 2> {outputs}", outputs="a.log")
"""


def run(project: Path, *args: str) -> str:
    env = {**os.environ, "WARRENER_STATE": str(project / ".warrener"), "COLUMNS": "200"}
    done = subprocess.run([WARRENER, *args], cwd=project, env=env, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


@pytest.mark.slow
def test_summary_names_the_backup_of_a_users_file(tmp_path: Path) -> None:
    (tmp_path / "w.yaml").write_text("{workflow: w, publish: [a], tasks: {t: {outputs: a, shell: echo new > a}}}")
    (tmp_path / "results").mkdir()
    (tmp_path / "results/a").write_text("mine")
    screen = run(tmp_path, "run", "w.yaml", "--quiet")
    (backup,) = (tmp_path / ".warrener/backups").iterdir()
    assert f"moved your version of a to {backup}/" in screen
    assert (backup / "a~").read_text() == "mine"


@pytest.mark.slow
def test_summary_and_status_account_for_every_file(tmp_path: Path) -> None:
    (tmp_path / "etl.py").write_text(WORKFLOW)
    (tmp_path / "products.csv").write_text("fruit")
    (tmp_path / "results/out").mkdir(parents=True)
    (tmp_path / "results/out/B.txt").touch()
    screen = run(tmp_path, "run", "etl.py:good", "--logical-time", "2026-12-01T00:00:00Z")
    assert (tmp_path / "scratch.txt").read_text() == "A"
    assert "Not from this run: results/out/B.txt\n" in screen
    assert "2 ran, 1 cached" in run(tmp_path, "run", "etl.py:good", "--logical-time", "2026-12-02T00:00:00Z")
    assert "the logical time changed (to ignore it, give `cache` a `key`)" in run(tmp_path, "status", "last")
    (tmp_path / "products.csv").write_text("FRUIT")
    assert "FRUIT" in run(tmp_path, "run", "etl.py:good")

    screen = run(tmp_path, "run", "etl.py:undeclared", "--quiet")
    assert "cannot publish scratch.txt, because no task has it as an output" in screen

    screen = run(tmp_path, "run", "etl.py:bad", "--quiet")
    assert "  | different names\n" in screen
    (kept,) = re.findall(r"^Files that it wrote: (.+)$", screen, re.MULTILINE)
    assert (tmp_path / kept / "a.log").read_text() == "different names\n"
    assert f" wrote: {tmp_path / kept} on " in run(tmp_path, "status", "last")

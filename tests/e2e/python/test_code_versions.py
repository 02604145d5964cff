"""A run uses one version of its code and data files, and an edit repeats only the cached calls that can reach it."""

from __future__ import annotations

import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from tests.support.generated_packages import GeneratedPackage
from tests.support.sampling import SEED
from tests.support.terminal import Terminal

SHOP = """\
import pkgutil, sqlite3, subprocess
from pathlib import Path
from warrener import task, workflow

HERE = Path(__file__).parent

@task(retries=2)
def load():
    {body}

@workflow
def {name}():
    Path({seen!r}).write_text(str({call}))
"""
HELPERS = """\
from pathlib import Path

class Model:
    def predict(self):
        return "model-1"

class Report:
    def render(self):
        return "report-1"

def convert():
    return "function-1"

def chosen():
    return "variable-1"

def read(name):
    return (Path(__file__).parent / name).read_text()

HOOK = None
"""
SWEEP = """\
from lab import helpers
from warrener import task, workflow

@task(cache=True)
def apply(given):
    return given.predict() if hasattr(given, "predict") else given()

@task(cache=True)
def create():
    return helpers.Model()

@task(cache=True)
def query():
    return helpers.HOOK() + helpers.read("a.sql")

@workflow
def sweep():
    helpers.HOOK = helpers.chosen
    results = [query(), apply(helpers.Model()), apply(create.submit()), apply(helpers.convert)]
    return " ".join([*results, helpers.Report().render(), helpers.read("b.sql")])
"""


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    (tmp_path / "project").mkdir()
    return Terminal(tmp_path / "project", shared_server.environment)


def write(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


class Deployment:
    """A deployed package `shop`, whose task has some body."""

    def __init__(self, terminal: Terminal, body: str, call: str = "load()") -> None:
        self._terminal = terminal
        self._name = re.sub(r"\W", "", terminal.directory.parent.name)
        self._seen = terminal.directory.parent / "seen"
        self.package = terminal.directory / "shop"
        code = SHOP.format(body=body, name=self._name, seen=str(self._seen), call=call)
        write(self.package, {"__init__.py": "", "elt.py": code, "query.sql": "one", "other.sql": "", "mark.txt": "x"})
        write(terminal.directory, {"flow.py": f"from shop.elt import {self._name}"})
        with closing(sqlite3.connect(self.package / "state.db")) as database:
            database.execute("create table runs (n)")
        self.deploy()

    def deploy(self) -> None:
        self._terminal.check_output("deploy", f"flow.py:{self._name}")

    def trigger(self) -> str:
        """Return the result of a run, or else what the command has printed."""
        result = self._terminal.run("workflows", "trigger", self._name, "--watch")
        return " ".join((result.stdout + result.stderr).split()) if result.returncode else self._seen.read_text()


@pytest.mark.parametrize(
    ("body", "call"),
    [
        ('return (HERE / "query.sql").read_text()', "load()"),
        pytest.param('return subprocess.getoutput("cat shop/query.sql")', "load()", marks=pytest.mark.slow),
        pytest.param('return open("shop/" + "lqs.yreuq"[::-1]).read()', "load()", marks=pytest.mark.slow),
        pytest.param("pass", 'pkgutil.get_data("shop", "query.sql").decode()', marks=pytest.mark.slow),
    ],
)
def test_deployed_run_refuses_a_data_file_that_was_edited(terminal: Terminal, body: str, call: str) -> None:
    deployment = Deployment(terminal, body, call)
    write(deployment.package, {"query.sql": "one", "mark.txt": "unused"})
    assert deployment.trigger() == "one"
    write(deployment.package, {"query.sql": "two"})
    printed = deployment.trigger()
    assert re.search("shop/query.sql has been changed.*deploy.*live data.*warrenerignore", printed), printed
    assert "attempt" not in printed


@pytest.mark.slow
def test_ignored_file_is_live_data(terminal: Terminal) -> None:
    write(terminal.directory, {".warrenerignore": "shop/query.sql"})
    deployment = Deployment(terminal, 'return (HERE / "query.sql").read_text()')
    write(deployment.package, {"query.sql": "two"})
    assert deployment.trigger() == "two"


@pytest.mark.slow
@pytest.mark.parametrize(
    "body",
    [
        'path = HERE / "mark.txt"; path.write_text(path.read_text() + "x"); return len(path.read_text()) - 1',
        'name = "shop/" + "txt.kram"[::-1]; text = open(name).read(); print(file=open(name, "a")); return len(text)',
        'return len(subprocess.getoutput("sed -i s/$/x/ shop/mark.txt; cat shop/mark.txt")) - 1',
        'with sqlite3.connect(HERE / "state.db") as db: return db.execute("insert into runs values (1)").lastrowid',
    ],
)
def test_file_that_the_deployment_writes_persists(terminal: Terminal, body: str) -> None:
    deployment = Deployment(terminal, body)
    assert [deployment.trigger() for _ in range(3)] == ["1", "2", "3"]


@pytest.mark.slow
def test_edit_reaches_a_cached_call_through_its_arguments_and_variables(terminal: Terminal) -> None:
    def edit_and_run(old: str) -> tuple[str, list[str]]:
        for path in (terminal.directory / "lab").glob("*.*"):
            path.write_text(path.read_text().replace(f"{old}-1", f"{old}-2"))
        printed = terminal.check_output("run", "sweep.py", "--dry-run")
        reasons = sorted({*re.findall(r"(?:\w+ in )?lab/\S+ changed", printed)})
        return " ".join(
            re.findall(r"([a-z]+)-2", terminal.run("run", "sweep.py").stdout.rpartition("Returned")[2])
        ), reasons

    files = {"lab/__init__.py": "", "lab/helpers.py": HELPERS, "lab/a.sql": "first-1", "lab/b.sql": "second-1"}
    write(terminal.directory, {**files, "sweep.py": SWEEP})
    terminal.check_output("run", "sweep.py")
    assert edit_and_run("report") == ("report", [])
    assert edit_and_run("second") == ("report second", [])
    assert edit_and_run("first") == ("first report second", ["lab/a.sql changed"])
    assert edit_and_run("variable") == ("variable first report second", ["chosen in lab/helpers.py changed"])
    assert edit_and_run("function")[0] == "variable first function report second"
    assert edit_and_run("model")[0] == "variable first model model function report second"


@pytest.mark.slow
@pytest.mark.parametrize("edits", [5])
def test_generated_edits_give_the_results_of_plain_python(terminal: Terminal, edits: int) -> None:
    def run() -> tuple[bool, set[str]]:
        """Return whether the workflow gives the result of plain Python, and the tasks that it has executed."""
        package.write(terminal.directory, str(ledger))
        calls = ", ".join(f"{task}.function({package.render_argument(task)})" for task in package.arguments)
        plain = subprocess.check_output(
            [sys.executable, "-Bc", f"from flow import *; print([{calls}])"], cwd=terminal.directory, text=True
        )
        ledger.write_text("")
        printed = terminal.check_output("run", "flow.py").rpartition("Returned")[2]
        return re.findall(r"\d+", printed)[:3] == re.findall(r"\d+", plain), {*ledger.read_text().split()}

    ledger = terminal.directory.parent / "ledger"
    package = GeneratedPackage(Random(SEED), lists_files=False)  # A function that lists a directory is not cached.
    assert run() == (True, {"t0", "t1", "t2"})
    for _ in range(edits):
        imports, reachable = package.list_imports(), {task: package.list_reachable(task) for task in package.arguments}
        edited = package.edit()
        allowed = {task for task in reachable if edited in reachable[task] or imports != package.list_imports()}
        is_right, executed = run()
        assert (edited, is_right, executed - allowed) == (edited, True, set())

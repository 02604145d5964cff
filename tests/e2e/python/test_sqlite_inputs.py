"""The commits in the write-ahead log of an SQLite database are a part of that input."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

pytestmark = pytest.mark.slow

READER = """\
import os, sqlite3
def read():
    os.system("echo call >> {log}")
    print("got", sqlite3.connect("db.sqlite").execute("select v from t").fetchone()[0])
"""
PYTHON_FLOW = """\
from warrener import task, workflow
import reader

@task(cache=True, {options})
def query():
    reader.read()

@workflow
def main():
    query()
"""
YAML_FLOW = """\
workflow: wal
tasks:
  query: {{shell: "python3 -c 'import reader; reader.read()'", inputs: [db.sqlite, reader.py], cache: true, {options}}}
"""
KILLED_WRITER = "import os, sqlite3; c = sqlite3.connect('db.sqlite'); c.execute('update t set v = 4'); c.commit()"


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("flow.py", PYTHON_FLOW.format(options="")),
        ("flow.py", PYTHON_FLOW.format(options="inputs='db.sqlite'")),
        ("flow.yaml", YAML_FLOW.format(options="workdir: project")),
        ("flow.yaml", YAML_FLOW.format(options="workdir: private")),
    ],
    ids=["named", "declared", "command-in-project", "private-command"],
)
def test_commit_that_is_only_in_the_log_repeats_a_cached_task(
    shared_server: Terminal, tmp_path: Path, file: str, text: str
) -> None:
    (project := tmp_path / "project").mkdir()
    terminal = Terminal(project, shared_server.environment)
    log = tmp_path / "calls.log"
    (project / "reader.py").write_text(READER.format(log=log))
    (project / file).write_text(text)

    def run() -> str:
        log.write_text("")
        result = terminal.run("run", file, *(["--dir", "."] if file == "flow.yaml" else []))
        output = result.stdout + result.stderr
        assert result.returncode == 0, output
        return output.rpartition("got ")[2][:1] if log.read_text() else "cached"

    with closing(sqlite3.connect(project / "db.sqlite")) as writer:
        writer.executescript("pragma journal_mode = wal; create table t (v); insert into t values (1)")
    assert [run(), run()] == ["1", "cached"]
    with closing(sqlite3.connect(project / "db.sqlite", isolation_level=None)) as writer:
        writer.execute("update t set v = 2")
        assert [run(), run()] == ["2", "cached"]
        writer.execute("update t set v = 3")
        assert run() == "3"
    assert run() == "3"
    subprocess.run([sys.executable, "-c", f"{KILLED_WRITER}; os._exit(0)"], cwd=project, check=True)
    assert run() == "4"

"""A file that a task's code names counts as its input, although a compiled library or another program opens it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

FLOW = """\
import os, subprocess
from pathlib import Path
from warrener import task, workflow
{top}

@task(cache={cache})
def read(name):
    os.system("echo " + name + " >> ../calls.log")
    {body}

@task
def check():
    {check}

@workflow
def main():
    print("got", *read.map(["a", "b"]), check())
"""


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    (tmp_path / "project").mkdir()
    return Terminal(tmp_path / "project", shared_server.environment)


class Project:
    def __init__(self, terminal: Terminal, body: str, top: str = "", check: str = "pass", cache: object = True) -> None:
        self._terminal = terminal
        self.root = terminal.directory
        (self.root / "data").mkdir()
        self.write("a", 1)
        self.write("b", 2)
        (self.root / "flow.py").write_text(FLOW.format(body=body, top=top, check=check, cache=cache))

    def write(self, name: str, number: int) -> None:
        (self.root / "data" / f"{name}.csv").write_text(f"n\n{number}\n")

    def run(self, *args: str) -> tuple[str, str]:
        """Return the results that a run has printed, and the calls that it has executed."""
        log = self.root.parent / "calls.log"
        log.write_text("")
        result = self._terminal.run(*(args or ("run", "flow.py")))
        printed = (result.stdout + result.stderr).rpartition("got ")[2].partition(" None")[0]
        return "failed" if result.returncode else printed, " ".join(sorted(log.read_text().split()))


@pytest.mark.parametrize(
    ("body", "top"),
    [
        ('return subprocess.getoutput(f"tail -n 1 {DATA / name}.csv")', 'DATA = Path(__file__).parent / "data"'),
        pytest.param('return pl.read_csv(f"data/{name}.csv")["n"][0]', "import polars as pl", marks=pytest.mark.slow),
        pytest.param(
            "return duckdb.sql(f\"from 'data/{name}.csv'\").fetchall()[0][0]", "import duckdb", marks=pytest.mark.slow
        ),
    ],
)
def test_edit_repeats_the_cached_call_that_names_the_file(terminal: Terminal, body: str, top: str) -> None:
    project = Project(terminal, body, top)
    assert project.run() == ("1 2", "a b")
    project.write("a", 1)
    project.write("b", 3)
    assert "data/b.csv changed" in terminal.check_output("run", "flow.py", "--dry-run")
    assert project.run() == ("1 3", "b")


@pytest.mark.slow
def test_file_that_the_call_itself_writes_is_no_input_but_must_stay_as_it_is(terminal: Terminal) -> None:
    project = Project(terminal, 'subprocess.run(["cp", f"data/{name}.csv", f"{name}.txt"]); return name')
    assert [project.run() for _ in range(2)] == [("a b", "a b"), ("a b", "")]
    (project.root / "a.txt").write_text("edited")
    assert [project.run() for _ in range(2)] == [("a b", "a"), ("a b", "")]


@pytest.mark.slow
def test_rerun_asks_about_an_uncached_call_only_if_somebody_else_has_changed_its_file(terminal: Terminal) -> None:
    check = 'pl.DataFrame({"n": [9]}).write_csv("data/a.csv"); assert os.path.exists("../ready")'
    body = 'return pl.read_csv(f"data/{name}.csv")["n"][0]'
    project = Project(terminal, body, "import polars as pl", check, cache=False)
    assert project.run() == ("failed", "a b")
    project.write("b", 3)
    (project.root.parent / "ready").touch()
    assert "data/b.csv changed since read[b] finished" in terminal.run("rerun", "last").stderr
    assert project.run("rerun", "last", "--watch", "--from", "read[b]") == ("1 3", "b")


@pytest.mark.slow
def test_cached_call_of_an_executor_notices_an_edit(terminal: Terminal) -> None:
    project = Project(terminal, 'return subprocess.getoutput(f"tail -n 1 data/{name}.csv")')
    (project.root / "script.py").write_text(
        "import subprocess, warrener\n"
        "def read(name):\n"
        "    return subprocess.getoutput(f'tail -n 1 data/{name}.csv')\n"
        "if __name__ == '__main__':\n"
        "    with warrener.Executor(cache=True) as pool:\n"
        "        print(*pool.map(read, 'ab'))\n"
    )

    def run() -> str:
        return subprocess.check_output(
            [sys.executable, "script.py"], cwd=project.root, env=terminal.environment, text=True
        )

    assert run() == "1 2\n"
    project.write("b", 3)
    assert run() == "1 3\n"


@pytest.mark.slow
def test_function_of_a_yaml_task_notices_an_edit_of_an_ignored_file(terminal: Terminal) -> None:
    project = Project(terminal, 'import polars; print("got", polars.read_csv("data/a.csv")["n"][0], None)')
    (project.root / ".warrenerignore").write_text("data/")
    task = '{function: "flow:read", kwargs: {name: a}, cache: true, workdir: project}'
    (project.root / "flow.yaml").write_text(f"workflow: named\ntasks: {{read: {task}}}")
    assert project.run("run", "flow.yaml", "--dir", ".") == ("1", "a")
    project.write("a", 3)
    assert project.run("run", "flow.yaml", "--dir", ".") == ("3", "a")


@pytest.mark.slow
@pytest.mark.parametrize(
    "write",
    [
        'Path(f"work/{name}.csv").write_text(table.write_csv())',
        'table.write_csv(WORK / f"{name}.csv")',
        'table.write_csv(f"work/{name[:1]}.csv")',
    ],
)
def test_cached_call_runs_again_unless_its_file_is_as_it_has_left_it(terminal: Terminal, write: str) -> None:
    body = f'table = pl.read_csv(f"data/{{name}}.csv"); {write}; return name'
    project = Project(terminal, body, 'import polars as pl; WORK = Path("work")')
    (project.root / "work").mkdir()
    results = []
    for number in (1, 5, 1):
        project.write("a", number)
        project.run()
        results.append((project.root / "work/a.csv").read_text().split()[-1])
    (project.root / "work/b.csv").unlink()
    project.run()
    assert (results, (project.root / "work/b.csv").read_text()) == (["1", "5", "1"], "n\n2\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "text", "body"),
    [
        ("q.sql", "from 'data/{name}.csv'", "duckdb.sql(Path(query).read_text().format(name=name)).fetchall()[0][0]"),
        ("tool.sh", "tail -qn 1 data/a.csv data/b.csv", 'subprocess.getoutput("bash tool.sh").split()[name == "b"]'),
        ("tool.py", "print(open('data/b.csv').read())", 'subprocess.getoutput("python3 tool.py").split()[-1]'),
    ],
)
def test_file_that_a_query_or_a_script_names_is_an_input(terminal: Terminal, file: str, text: str, body: str) -> None:
    project = Project(terminal, f'query = "q.sql"; return {body}', "import duckdb", cache='True, inputs="q.sql"')
    for name in ("q.sql", file):
        (project.root / name).write_text(text)
    assert project.run()[0].endswith(" 2")
    project.write("b", 3)
    assert project.run()[0].endswith(" 3")
    assert project.run()[1] == ""


@pytest.mark.slow
def test_rerun_takes_no_file_with_a_computed_name_for_a_change(terminal: Terminal) -> None:
    check = 'pl.DataFrame({"n": [9]}).write_csv(f"data/{os.getpid()}.csv"); assert os.path.exists("../ready")'
    project = Project(
        terminal, 'return pl.read_csv("data/*.csv")["n"].sum()', "import polars as pl", check, cache=False
    )
    assert project.run() == ("failed", "a b")
    (project.root.parent / "ready").touch()
    assert project.run("rerun", "last", "--watch") == ("3 3", "")


@pytest.mark.slow
@pytest.mark.parametrize("read", ['open(f"data/{name}.csv").read()', 'Path("data", name[:1] + ".csv").read_text()'])
def test_file_that_a_call_has_failed_to_open_is_an_input_once_it_exists(terminal: Terminal, read: str) -> None:
    project = Project(terminal, f"try: return {read}.split()[-1]\n    except FileNotFoundError: return 0")
    for name in "ab":
        (project.root / f"data/{name}.csv").unlink()
    assert [project.run() for _ in range(2)] == [("0 0", "a b"), ("0 0", "")]
    project.write("b", 3)
    assert [project.run() for _ in range(2)] == [("0 3", "b"), ("0 3", "")]
    project.write("b", 4)
    assert project.run() == ("0 4", "b")
    (project.root / "data/b.csv").unlink()
    assert project.run()[0] == "0 0"


@pytest.mark.slow
def test_directory_that_a_command_names_by_a_bare_word_is_an_input(terminal: Terminal) -> None:
    project = Project(terminal, 'return subprocess.getoutput("grep -rh 3 data || echo none")')
    assert [project.run() for _ in range(2)] == [("none none", "a b"), ("none none", "")]
    project.write("c", 3)
    assert project.run() == ("3 3", "a b")

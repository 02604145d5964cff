"""Code that is executed again destroys nothing, and a rerun does not take the run's own writes for changes."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent, indent

import pytest

from tests.support.terminal import Terminal

HEADER = """\
import os, shutil, sqlite3, subprocess, time
from pathlib import Path
from warrener import task, workflow
{top_level}

def log(name):
    with open("../log", "a") as file:
        print(name, file=file)
    assert not os.path.exists(f"../break-{{name}}")

@task
def write(name):
    log(name)
    Path("out", name).write_text(name)

@task
def append(name, path):
    log(name)
    subprocess.run(f"echo {{name}} >> {{path}}", shell=True, check=True)

@task
def read(path):
    log("read")
    return Path(path).read_text()

@task(cache=True)
def cached(name):
    log(name)
    Path("out", name).write_text(name)
    return Path("out", name) if name == "returned" else None

@task
def crash(pid):
    os.kill(pid, 9)

@task
def find_workflow():
    return int(Path("../pid").read_text())

def lose_process():
    Path("../pid").write_text(str(os.getpid()))
    crash(find_workflow.submit())

@workflow
def flow():
"""


@dataclass
class Project:
    terminal: Terminal
    directory: Path

    def write(self, body: str, top_level: str = "") -> None:
        (self.directory / "flow.py").write_text(HEADER.format(top_level=top_level) + indent(dedent(body), "    "))

    def run(self, *arguments: str, broken: str = "") -> tuple[int, str, str]:
        """Return the exit code of a command, the calls that have run, and its output."""
        (marker := self.directory.parent / f"break-{broken}").touch()
        (log := self.directory.parent / "log").write_text("")
        done = self.terminal.run(*arguments or ("run", "flow.py"))
        marker.unlink()
        return done.returncode, " ".join(log.read_text().split()), " ".join((done.stdout + done.stderr).split())

    def rerun(self) -> tuple[int, str, str]:
        return self.run("rerun", "last", "--watch")

    def read(self, name: str) -> str:
        return " ".join((self.directory / name).read_text().split())

    def list_outputs(self) -> str:
        return " ".join(sorted(path.name for path in (self.directory / "out").iterdir()))


@pytest.fixture
def project(shared_server: Terminal, tmp_path: Path) -> Project:
    (tmp_path / "project/out").mkdir(parents=True)
    return Project(Terminal(tmp_path / "project", shared_server.environment), tmp_path / "project")


def test_replay_of_harmless_code_gives_the_files_of_one_execution(project: Project) -> None:
    (project.directory / "history").write_text("old\n")
    body = """
        os.mkdir("reports")
        if not os.path.exists("cache"):
            os.makedirs("cache")
        if not os.path.exists("defaults"):
            Path("defaults").write_text("x")
        Path("defaults").read_text()
        Path("settings").write_text("first")
        with open("history", "a") as history:
            print("new", file=history)
        with open("reports/table", "w") as table:
            print(read("settings"), file=table, flush=True)
            Path("out", STAMP).touch()
            lose_process()
            print(read(Path("out", STAMP)) or "empty", file=table)
    """
    project.write(body, "STAMP = str(time.time_ns())")
    assert project.run()[:2] == (0, "read read")
    assert (project.read("history"), project.read("reports/table")) == ("old new", "first empty")
    assert len(project.list_outputs().split()) == 1


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ('shutil.rmtree("out", ignore_errors=True); os.mkdir("out")', "would destroy out/a"),
        pytest.param('Path("rows").write_text("head ")', "would destroy rows", marks=pytest.mark.slow),
        pytest.param('open("rows", "a").close()', "would append to rows a second time", marks=pytest.mark.slow),
        pytest.param('os.system("rm -f out/*")', "would start a program again", marks=pytest.mark.slow),
        pytest.param('os.listdir("out")', "finds that out/* has changed", marks=pytest.mark.slow),
    ],
)
def test_replay_fails_before_it_destroys_or_misreads_a_file(project: Project, line: str, problem: str) -> None:
    project.write(f'{line}\nwrite("a")\nappend("b", Path("rows"))\nlose_process()\nwrite("c")')
    code, calls, output = project.run()
    assert (code, calls, project.list_outputs(), project.read("rows")[-1]) == (1, "a b", "a", "b")
    assert "flow.py:46: the workflow function does not repeat itself safely" in output
    assert problem in output


@pytest.mark.parametrize(
    "crash",
    [
        "lose_process()",
        pytest.param(
            'if not os.path.exists("../killed"):\n    os.mkdir("../killed")\n    os.kill(os.getpid(), 9)',
            marks=pytest.mark.slow,
        ),
    ],
)
def test_replay_does_not_increment_a_counter_again(project: Project, crash: str) -> None:
    increment = 'path = Path("count")\npath.write_text(str(int(path.read_text()) + 1 if path.exists() else 1))'
    project.write(f"{increment}\n{crash}")
    code, _, output = project.run()
    assert (code, project.read("count")) == (1, "1")
    assert "would update count after reading what it wrote" in output


@pytest.mark.slow
def test_replay_names_the_variables_that_differ(project: Project) -> None:
    show = "SAME = OTHER = 0\n@task\ndef show():\n    return SAME, OTHER"
    project.write("global SAME, OTHER\nSAME = 1\nOTHER = os.getpid()\nshow()\nlose_process()", show)
    assert "but now it calls show() after a different change to OTHER." in project.run()[2]


@pytest.mark.slow
@pytest.mark.parametrize("reset", [
    'executescript("select 1; DROP table if exists t")', 'execute("drop table if exists t")',
    'cursor().execute("-- start again\\ndrop table if exists t")',
])  # fmt: skip
def test_rerun_repeats_the_calls_whose_log_or_table_is_lost(project: Project, reset: str) -> None:
    tasks = f"""
        @task
        def add(name):
            log(name)
            with open("rows", "a") as file:
                print(name, file=file)

        @task
        def stage():
            log("stage")
            sqlite3.connect("db", check_same_thread=False).{reset}
            sqlite3.connect("db").executescript("create table t (x); insert into t values (1)")
    """
    project.write('os.system("rm -f rows")\nstage()\nadd("a")\nadd("b")\nadd("c")', dedent(tasks))
    assert project.run(broken="c")[:2] == (1, "stage a b c")
    with closing(sqlite3.connect(project.directory / "db")) as database:
        database.executescript("update t set x = 2")
        assert project.rerun()[:2] == (0, "stage a b c")
        assert (project.read("rows"), database.execute("select x from t").fetchall()) == ("a b c", [(1,)])


@pytest.mark.slow
def test_top_level_fails_before_it_deletes_what_a_task_has_written(project: Project) -> None:
    top_level = 'Path("settings").write_text("x"); shutil.rmtree("out", ignore_errors=True); os.mkdir("out")'
    project.write('write("a")\nwrite("b")', top_level)
    code, calls, output = project.run()
    assert (code, calls, project.list_outputs()) == (1, "a", "a")
    assert "flow.py:4: every task imports this module again, and this line would delete out/a" in output


@pytest.mark.slow
def test_rows_that_a_task_has_inserted_are_not_lost_to_code_that_runs_again(project: Project) -> None:
    reset = 'sqlite3.connect("db").executescript("drop table if exists t; create table t (x)")'
    insert = '@task\ndef insert(x):\n    log(x)\n    sqlite3.connect("db").executescript(f"insert into t values ({x})")'
    project.write("insert(1)\ninsert(2)", f"{reset}\n{insert}")
    code, calls, output = project.run()
    assert (code, calls) == (1, "1")
    assert "flow.py:4: every task imports this module again, and this line would delete rows of db" in output
    project.write(f"{reset}\ninsert(1)\ninsert(2)", insert)
    assert project.run(broken="2")[:2] == (1, "1 2")
    assert project.rerun()[:2] == (0, "1 2")


def test_rerun_does_not_repeat_the_calls_after_those_that_it_omits(project: Project) -> None:
    body = """
        for name in "ab":
            if not Path("out", name).exists():
                write(name)
        append("c", "rows")
        append("c", "rows")
        write("d")
    """
    (project.directory / "rows").touch()
    project.write(body)
    assert project.run(broken="d")[:2] == (1, "a b c c d")
    assert (project.rerun()[:2], project.read("rows")) == ((0, "d"), "c c")


def test_rerun_repeats_only_the_calls_whose_files_the_function_deletes(project: Project) -> None:
    (project.directory / "rows").write_text("old\n")
    body = """
        shutil.rmtree("out"); os.mkdir("out")
        Path("settings").write_text("x")
        read("rows")
        append("a", "rows")
        write(STAMP and "b")
        append("c", Path("rows"))
        write("d")
    """
    project.write(body, "STAMP = time.time_ns()")
    assert project.run(broken="d")[:2] == (1, "read a b c d")
    code, calls, output = project.rerun()
    assert (code, calls, project.read("rows"), project.list_outputs()) == (0, "b d", "old a c", "b d")
    assert "out/b was changed or deleted" in project.terminal.check_output("status", "last/write")
    assert "STAMP keeps its value from run" in output


@pytest.mark.slow
def test_reader_runs_again_if_a_restored_file_comes_out_differently(project: Project) -> None:
    stamp = '@task\ndef stamp():\n    log("stamp")\n    Path("out/time").write_text(str(time.time_ns()))'
    project.write('write("a")\nstamp()\nread("out/a")\nwrite("b")\nread("out/time")\nwrite("c")', stamp)
    assert project.run(broken="c")[:2] == (1, "a stamp read b read c")
    (project.directory / "out/a").unlink()
    (project.directory / "out/time").unlink()
    assert project.rerun()[:2] == (0, "a stamp read c")


@pytest.mark.slow
def test_rerun_keeps_a_timestamp_of_the_program_that_has_started_the_run(project: Project) -> None:
    program = 'write(STAMP)\nwrite("b")'
    project.write(program, "STAMP = str(time.time_ns())")
    with (project.directory / "flow.py").open("a") as file:
        file.write('\nif __name__ == "__main__":\n    flow.run()')
    (marker := project.directory.parent / "break-b").touch()
    subprocess.run([sys.executable, "flow.py"], cwd=project.directory, env=project.terminal.environment, check=False)
    marker.unlink()
    assert project.rerun()[:2] == (0, "b")


@pytest.mark.slow
def test_rerun_takes_a_corrected_file_that_the_top_level_reads(project: Project) -> None:
    (project.directory / "name").write_text("a")
    project.write("write(NAME)", 'NAME = Path("name").read_text()')
    assert project.run(broken="a")[:2] == (1, "a")
    (project.directory / "name").write_text("b")
    assert project.rerun()[:2] == (0, "b")


@pytest.mark.slow
def test_cached_call_is_a_hit_only_while_its_files_are_there(project: Project) -> None:
    project.write('cached.submit("written").result()\ncached("returned")')
    assert [project.run()[1], project.run()[1]] == ["written returned", ""]
    (project.directory / "out/returned").write_text("edited")
    (project.directory / "out/written").write_text("edited")
    assert project.run()[1] == "written returned"
    (project.directory / "out/written").unlink()
    assert project.run()[1].startswith("written")


@pytest.mark.slow
def test_function_cannot_write_into_its_copy_of_a_private_directory(project: Project) -> None:
    tasks = """
        @task(workdir="private")
        def prepare():
            os.mkdir("new")
            Path("new/a").touch()
            return Path("new")

        @task
        def fill(path):
            (path / "b").touch()
    """
    project.write("fill(prepare())", dedent(tasks))
    code, _, output = project.run()
    assert code == 1
    assert "wrote new/b, but has only a copy of what another task has returned" in output


@pytest.mark.slow
@pytest.mark.parametrize("declaration", ["", "inputs: [rows.db], outputs: [rows.db],"])
def test_rerun_does_not_repeat_commands_that_share_a_database(project: Project, declaration: str) -> None:
    insert = 'import sqlite3, sys; c = sqlite3.connect(sys.argv[1]); c.execute(sys.argv[2]); c.commit(); print("a")'
    (project.directory / "sql.py").write_text(insert)
    fields = f"workdir: project, cache: false, {declaration}"
    (project.directory / "rows.db").touch()
    (project.directory / "flow.yaml").write_text(f"""
        workflow: rows
        tasks:
          a: {{{fields} shell: "python sql.py rows.db 'create table t (x)' >> ../log"}}
          b: {{{fields.partition("inputs")[0]} needs: [a], shell: "python sql.py rows.db 'insert into t values (1)'"}}
          c: {{workdir: project, needs: [b], shell: "test ! -e ../break-c"}}
    """)
    assert project.run("run", "flow.yaml", broken="c")[:2] == (1, "a")
    assert project.rerun()[:2] == (0, "")

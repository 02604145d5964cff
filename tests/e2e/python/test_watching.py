"""What a process watches is invisible to ordinary code, and keeps a wait from repeating an effect."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent, indent

import pytest

from tests.support.terminal import Terminal

HEADER = """\
import asyncio, ctypes, os, socket, sqlite3, struct, sys
from pathlib import Path
from warrener import current_run, sleep, task, workflow

def connect_in_c(port):
    libc = ctypes.CDLL(None)
    address = struct.pack("=H", socket.AF_INET) + struct.pack("!H4B8x", port, 127, 0, 0, 1)
    descriptor = libc.socket(socket.AF_INET, socket.SOCK_STREAM, 0)
    assert libc.connect(descriptor, address, len(address)) == 0
    return descriptor
"""
slow = pytest.mark.slow


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    return Terminal(tmp_path, shared_server.environment)


@pytest.fixture
def port() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as server:  # The kernel completes connections that nobody accepts.
        yield server.getsockname()[1]


def run(terminal: Terminal, body: str, top_level: str = "") -> tuple[int, str]:
    code = f"{HEADER}\n{dedent(top_level)}\n@workflow\ndef flow():\n{indent(dedent(body), '    ')}"
    (terminal.directory / "flow.py").write_text(code)
    done = terminal.run("run", "flow.py")
    return done.returncode, " ".join((done.stdout + done.stderr).split())


CONNECT = 'socket.create_connection(("127.0.0.1", PORT))'


@pytest.mark.parametrize(
    ("top_level", "effect", "processes"),
    [
        ("", f"{CONNECT}.close()", 1),
        ("", "connect_in_c(PORT)", 1),
        (f"client = {CONNECT}", 'client.send(b"order")', 1),
        (f"client = {CONNECT}", "loop = asyncio.new_event_loop()", 2),
        pytest.param("from pyodbc import connect", "os.close(connect(connect_in_c, PORT))", 1, marks=slow),
        pytest.param("import pyodbc", "pass", 2, marks=slow),
        pytest.param("", 'ctypes.CDLL(None).system(b"true")', 1, marks=slow),
        pytest.param("", "os.fork() or os._exit(0)", 1, marks=slow),
        pytest.param('db = sqlite3.connect("db")', 'db.execute("create table t (n)")', 1, marks=slow),
    ],
)
def test_wait_releases_only_a_function_without_effects(
    terminal: Terminal, port: int, top_level: str, effect: str, processes: int
) -> None:
    (terminal.directory / "pyodbc.py").write_text("def connect(open_socket, port):\n    return open_socket(port)\n")
    body = f'os.symlink("nowhere", f"process-{{os.getpid()}}")\n{effect}\nsleep(0.01)'
    status, output = run(terminal, body, f"PORT = {port}\n{top_level}")
    assert status == 0, output
    assert len([*terminal.directory.glob("process-*")]) == processes


def test_task_can_pickle_wrapped_functions_and_knows_its_run(terminal: Terminal) -> None:
    tasks = """
        import multiprocessing, pickle, threading

        @task
        def work():
            with multiprocessing.get_context("fork").Pool(1) as pool:
                pool.map(os.mkdir, ["a", "b"])
            assert pickle.loads(pickle.dumps(sqlite3.connect)) is sqlite3.connect
            database = sqlite3.connect("db", check_same_thread=False)
            thread = threading.Thread(target=database.execute, args=["create table t (n)"])
            thread.start()
            thread.join()
            assert database.cursor().execute("select * from t").fetchall() == []
            return current_run().id

        @task(worker="w")
        def find_run():
            return current_run().id
    """
    status, output = run(terminal, "assert work() == find_run() == current_run().id != ''", tasks)
    assert status == 0, output
    assert (terminal.directory / "b").is_dir()


@pytest.mark.parametrize(
    ("definition", "use", "name"),
    [
        ("class Clock(enum.Enum):\n    NOW = time.time_ns()", "Clock.NOW.value", "Clock.NOW differs"),
        pytest.param(
            "@functools.cache\ndef stamp():\n    return time.time_ns()", "stamp()", "stamp() differs", marks=slow
        ),
    ],
)
def test_value_that_cannot_be_set_fails_with_its_name(terminal: Terminal, definition: str, use: str, name: str) -> None:
    top_level = f"import enum, functools, time\n{definition}\n@task\ndef read():\n    return {use}"
    status, output = run(terminal, f"return {use}, read()", top_level)
    assert status == 1
    assert name in output


def test_task_takes_the_callers_default_of_a_pydantic_model(terminal: Terminal) -> None:
    top_level = """
        import pydantic, time
        class Table(pydantic.BaseModel):
            rows: "list[Row]"
        class Row(pydantic.BaseModel):
            at: int = time.time_ns()
        class Report(pydantic.BaseModel):
            table: Table

        @task
        def read():
            return Row().at, Report(table={"rows": [{}]}).table.rows[0].at
    """
    status, output = run(terminal, "assert read() == (Row().at, Row().at)", top_level)
    assert status == 0, output


@slow
def test_locked_duckdb_at_the_top_level_gets_a_hint(terminal: Terminal) -> None:
    pytest.importorskip("duckdb")
    top_level = """
        import duckdb
        if os.environ.get("WARRENER_RUN"):
            database = duckdb.connect("shop.duckdb")

        @task
        def count():
            return database.sql("select 1").fetchone()
    """
    status, output = run(terminal, "count()", top_level)
    assert status == 1
    assert "Open and close the connection inside the tasks" in output


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are lazy from Python 3.14 on")
def test_annotations_may_name_types_that_are_not_imported(terminal: Terminal) -> None:
    tasks = """
        import dataclasses, datetime

        @dataclasses.dataclass
        class Row:
            cells: Sequence[int]

        @task
        def total(row: Row, /, *more: list[Frame]) -> Frame:
            return sum(row.cells)

        @task(worker="w")
        def double(n: Number) -> Number:
            return 2 * n

        @workflow
        def _inner(day: datetime.date = datetime.date(2026, 1, 2)) -> Frame:
            @task
            def add(n: Number) -> Number:
                return n + day.day
            return add(double(total.map([Row([1, 2])])[0]))
    """
    status, output = run(terminal, "return _inner()", tasks)
    assert (status, "Returned: 8" in output) == (0, True), output


def test_logs_of_a_run_show_its_failed_function(terminal: Terminal) -> None:
    _, output = run(terminal, 'first()\nprint("reading")\nraise KeyError("limit")', "@task\ndef first(): print('fine')")
    done = terminal.run("logs", output.partition("Started run ")[2].split()[0])
    assert done.stdout == "reading\n"
    assert "KeyError: 'limit'" in done.stderr


@pytest.mark.parametrize("command", ["run", "run --in-process", "run --dry-run", "submit"])
def test_command_in_a_subdirectory_stops_if_the_directory_matters(terminal: Terminal, command: str) -> None:
    (terminal.directory / "pyproject.toml").touch()
    (here := terminal.directory / "analysis").mkdir()
    (here / "flow.py").write_text('from warrener import workflow\n@workflow\ndef flow():\n    open("summary", "w")\n')
    done = Terminal(here, terminal.environment).run(*command.split(), "flow.py")
    message = " ".join(done.stderr.split())
    assert "flow.py:4 may use a relative path" in message
    assert f"touch warrener.toml && warrener {command.split(maxsplit=1)[0]} flow.py" in message
    assert f"cd .. && warrener {command.split(maxsplit=1)[0]} analysis/flow.py" in message
    assert [*terminal.directory.rglob("summary")] == []


def test_command_in_a_subdirectory_runs_code_without_relative_paths(terminal: Terminal) -> None:
    (terminal.directory / "pyproject.toml").touch()
    (here := terminal.directory / "analysis").mkdir()
    (here / "flow.py").write_text("from warrener import workflow\n@workflow\ndef flow(n: int):\n    return n\n")
    assert "Returned: 3" in Terminal(here, terminal.environment).check_output("run", "flow.py", "-p", "n=3")

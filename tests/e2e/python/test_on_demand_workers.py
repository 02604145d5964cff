"""Tests of the workers that a run starts for the tasks with `worker=`, with the real command."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path

import psutil
import pytest

from tests.support.attempts import is_alive
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

FLOW = """\
import asyncio
import os
import subprocess
import time

from warrener import shell, task, workflow

with open("imports", "a") as file:
    print(os.getpid(), file=file)
journal = open("journal", "a")
COUNT = 100
SETTINGS = {"size": 1}
STAMP = time.time_ns()
stamped = open(f"stamp-{STAMP}", "a")
model = None


class Meeting:
    arrivals = None


class RefusedError(Exception):
    pass


@task(worker="model")
def describe(n):
    print("describing", n)
    journal.write("x")
    return os.getpid(), os.getcwd(), os.environ["COLOUR"]


@task(worker="model")
async def meet(n):
    Meeting.arrivals = Meeting.arrivals or asyncio.Barrier(COUNT)
    await Meeting.arrivals.wait()
    return os.getpid()


@task(worker="model")
async def double(data):
    if data[0] == "refuse":
        raise RefusedError(data)
    return data * 2


@task(worker="model")
def read(path):
    subprocess.run(["echo", "from a child"])
    return path.read_text()


@task(worker="model", timeout=0.1)
async def hang():
    try:
        await asyncio.Event().wait()
    finally:
        open("cancelled", "w").close()


@task(worker="model", isolate=True, timeout=1)
def apart(seconds):
    time.sleep(seconds)
    return os.getpid()


@task(worker="fragile", retries={"count": 1, "delay": 0})
def crash():
    if not os.path.exists("crashed"):
        open("crashed", "w").close()
        os._exit(3)
    return os.getpid()


@task(worker="model")
def load_model():
    global model
    model = "loaded"


@task(worker="model")
def read_state():
    return SETTINGS["size"], STAMP, stamped.name, model, os.environ["SHAPE"]


@task
def shorten(data):
    return data[1:]


@workflow
def flow():
    os.environ["SHAPE"] = "round"
    (described,) = set(describe.map(range(5)))
    assert described[1:] == (os.getcwd(), "green")
    assert set(meet.map(range(COUNT))) == {described[0]}
    rows = [str(n) * 1000 for n in range(500)]
    assert shorten(double.submit(shorten.submit(rows))) == (rows[1:] * 2)[1:]
    assert double.submit(["refuse", *rows]).exception().args == (["refuse", *rows],)
    assert read(shell.submit("echo text > {outputs}", outputs="made.txt")) == "text\\n"
    assert type(hang.submit().exception()) is TimeoutError
    isolated = apart(0)
    assert apart(0) == isolated != described[0]
    assert type(apart.submit(600).exception()) is TimeoutError
    assert crash() != described[0] == describe(5)[0]
    load_model()
    SETTINGS["size"] = 2
    assert read_state() == (2, STAMP, f"stamp-{STAMP}", "loaded", "round")
    SETTINGS["size"] = 3
    try:
        read_state()
    except RuntimeError as error:
        print(error)
"""
WAITING = """\
import asyncio
import os
import subprocess
from pathlib import Path

from warrener import task, workflow


@task(worker="model")
async def wait():
    child = subprocess.Popen(["sleep", "600"])
    Path("pids.new").write_text(f"{os.getpid()} {child.pid}")
    os.rename("pids.new", "pids")
    while not os.path.exists("go"):
        await asyncio.sleep(0.02)


@task(worker="model")
def check():
    assert "old code" != "bad code"
    return "old code"


@workflow
def flow():
    wait()
    Path("result").write_text(check())
"""
FILES = """\
import os
from pathlib import Path

from warrener import sleep, task, workflow


@task(worker="model")
def render(name):
    print(os.getpid(), file=open("pids", "w"))
    print(name, file=open("ledger", "a"))
    Path(name).write_text(Path("source").read_text() if name == "copy" else name)


@workflow
def flow():
    Path("deleted").unlink(missing_ok=True)
    render.map(["kept", "deleted", "copy"])
    assert Path("source").read_text() == "new"


@workflow
def sleeper():
    render("kept")
    sleep("1d")
"""


def wait_for_processes(directory: Path) -> list[int]:
    wait_until_sync((directory / "pids").exists, timeout_s=120)
    pids = [*map(int, (directory / "pids").read_text().split())]
    (directory / "pids").unlink()
    return pids


def wait_for_exit(pids: list[int]) -> None:
    wait_until_sync(lambda: not any(map(is_alive, pids)), timeout_s=60)


def test_run_starts_a_worker_that_loads_once_and_passes_any_values(tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(FLOW)
    done = Terminal.create(tmp_path, COLOUR="green").run("run", "flow.py")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "describe-2 | describing 5" in done.stdout + done.stderr
    assert "read | from a child" in done.stdout + done.stderr
    assert "has changed SETTINGS since an earlier call of the worker model" in done.stdout + done.stderr
    imports = [*map(int, (tmp_path / "imports").read_text().split())]
    assert len(imports) == len({*imports})
    assert (tmp_path / "cancelled").exists()
    wait_for_exit(imports)
    assert (tmp_path / "journal").read_text() == "xxxxxx"


@pytest.mark.slow
def test_each_run_has_its_own_worker_until_it_ends(tmp_path: Path) -> None:
    server = Terminal.create(tmp_path)
    projects = [Terminal(tmp_path / name, server.environment) for name in ("good", "bad")]
    for project in projects:
        project.directory.mkdir()
        (project.directory / "flow.py").write_text(WAITING.replace("old", project.directory.name))
    good, bad = projects
    with server.run_up():
        runs = [re.findall(r"\b\w{16}\b", one.check_output("run", "flow.py", "--detach"))[0] for one in projects]
        good_pids, bad_pids = (wait_for_processes(project.directory) for project in projects)
        (good.directory / "go").touch()
        wait_for_exit(good_pids)
        assert (good.directory / "result").read_text() == "good code"
        assert all(map(is_alive, bad_pids))
        (bad.directory / "go").touch()
        wait_for_exit(bad_pids)
        assert not (bad.directory / "result").exists()
        (bad.directory / "flow.py").write_text(WAITING.replace("old", "new"))
        bad.check_output("rerun", runs[1], "--with", "flow.py", "--watch")
        assert (bad.directory / "result").read_text() == "new code"
        assert not (bad.directory / "pids").exists()  # The first call was reused.


@pytest.mark.slow
def test_rerun_repeats_the_calls_whose_files_have_changed_and_a_long_wait_needs_no_worker(tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(FILES)
    (tmp_path / "source").write_text("old")
    terminal = Terminal.create(tmp_path)
    with terminal.run_up():
        assert terminal.run("run", "flow.py:flow").returncode == 1
        (tmp_path / "source").write_text("new")
        terminal.check_output("rerun", "last", "--watch", "--from", "render[copy]")
        assert sorted((tmp_path / "ledger").read_text().split()) == ["copy", "copy", "deleted", "deleted", "kept"]
        (tmp_path / "pids").unlink()
        terminal.check_output("run", "flow.py:sleeper", "--detach")
        wait_until_sync(lambda: (tmp_path / "ledger").read_text().count("kept") == 2, timeout_s=120)
        wait_for_exit(wait_for_processes(tmp_path))


@pytest.mark.slow
def test_worker_ends_with_an_interrupted_run_and_with_its_server(tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(WAITING)
    terminal = Terminal.create(tmp_path)
    with terminal.start("run", "flow.py") as command:
        pids = wait_for_processes(tmp_path)
        command.send_signal(signal.SIGINT)
        command.communicate(timeout=60)
    wait_for_exit(pids)
    with terminal.start("run", "flow.py") as command:
        pids = wait_for_processes(tmp_path)
        server = psutil.Process(pids[0]).ppid()
        command.kill()
        os.kill(server, signal.SIGKILL)
    wait_for_exit(pids)
    (tmp_path / "go").touch()
    terminal.check_output("run", "flow.py")
    assert (tmp_path / "result").read_text() == "old code"

"""A task sees and leaves what a direct call from the project's root would, although it is forked from a warm parent."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

FLOWS = """
import atexit, multiprocessing, os, signal, subprocess, threading, time
from pathlib import Path
import numpy
from warrener import task, workflow
from shop import runner
import ticker

@task
def observe(name: str) -> list:
    global unclosed
    (unclosed := open(f"{name}.unclosed", "w")).write("flushed")
    atexit.register(Path(f"{name}.exit").write_text, "handled")
    threading.Thread(target=lambda: (time.sleep(0.3), Path(f"{name}.thread").write_text("joined"))).start()
    with multiprocessing.Pool(2) as pool:
        mapped = pool.map(abs, [-1, -2])
    signals = [str(signal.getsignal(n)) for n in (signal.SIGINT, signal.SIGPIPE, signal.SIGTERM, signal.SIGCHLD)]
    child = subprocess.run("echo $SHOP; pwd", shell=True, capture_output=True, text=True).stdout
    product = float((numpy.ones((300, 300)) @ numpy.ones((300, 300))).sum())
    rows = (Path(__file__).parents[2] / "rows.txt").read_text()
    return [os.getcwd(), __file__, rows, runner.NAME, mapped, signals, child, product, ticker.request()]

@workflow
def flow() -> list:
    return observe("task")
"""
TICKER = """
import concurrent.futures
pool = concurrent.futures.ThreadPoolExecutor(1)
pool.submit(int).result()  # The import starts a thread, which a fork would lose.
def request():
    return pool.submit(str, "answered").result(timeout=30)
"""
MODELS = """
import gc, os, random
import numpy
import pandas
from sklearn.linear_model import LinearRegression
from warrener import Client, task, workflow

class Scale:
    def __init__(self, factor):
        self.factor = factor

@task
def draw(n: int) -> tuple:
    was_used, numpy.used = hasattr(numpy, "used") or "USED" in os.environ, os.environ.setdefault("USED", "1")
    is_preloaded = not any(item is vars(pandas) for item in gc.get_objects())  # The parent has frozen its objects.
    state = numpy.random.get_state()[1]  # A 32-bit seed would be its first word, and would repeat in a large map.
    assert (state != numpy.random.RandomState(int(state[0])).get_state()[1]).any()
    return was_used, is_preloaded, random.random(), float(numpy.random.rand())

@task
def fit(scale: Scale, frame: pandas.DataFrame) -> tuple:
    return LinearRegression().fit(frame[["x"]], frame.x * scale.factor), scale

@task
def predict(fitted: tuple) -> float:
    return round(float(fitted[0].coef_[0]) * isinstance(fitted[1], Scale), 6)

@workflow
def flow():
    fitted = fit(Scale(3), pandas.DataFrame({"x": [1.0, 2.0, 4.0]}))
    return draw.map(range(6)), fitted, predict(fitted)

if __name__ == "__main__":
    with Client() as client:
        run = client.submit(flow)
        draws, (model, scale), slope = run.result(timeout=200)
        print(client.get_run(run.id).result()[0] == draws)
    print([len(set(column)) for column in zip(*draws)], draws[0][:2], type(model).__name__, type(scale) is Scale, slope)
"""
FAULTS = """
import ctypes, os, time
from pathlib import Path
from warrener import task, workflow

@task
def crash():
    ctypes.string_at(0)

@task(timeout=1)
def hang():
    time.sleep(600)

@task
def save(n: int) -> Path:
    Path("model.bin").write_text(str(n))
    Path(f"{n}.saved").touch()
    while len([*Path().glob("*.saved")]) < 2:
        time.sleep(0.02)
    return Path("model.bin")

@workflow
def flow():
    crash.submit(), hang.submit(), save.submit_map([1, 2])
"""


@pytest.fixture(scope="module")
def server() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "4"):
            yield terminal


def create_project(server: Terminal, directory: Path, files: dict[str, str]) -> Terminal:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return Terminal(directory, server.environment | {"SHOP": "staging"})


def run_python(project: Terminal, *arguments: str) -> str:
    options = {"cwd": project.directory, "env": project.environment, "capture_output": True, "text": True}
    done = subprocess.run([sys.executable, *arguments], check=False, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
def test_task_in_a_package_sees_and_leaves_what_a_direct_call_does(server: Terminal, tmp_path: Path) -> None:
    files = {"pyproject.toml": "", "rows.txt": "7", "src/ticker.py": TICKER, "src/shop/__init__.py": ""}
    files |= {"src/shop/flows.py": FLOWS, "src/shop/runner.py": "NAME = 'own'"}
    project = create_project(server, tmp_path, files)
    script = "import sys; sys.path[0] = sys.argv[1]; from shop.flows import *; print({})"
    direct = run_python(project, "-c", script.format("observe('direct')"), str(tmp_path / "src"))
    assert run_python(project, "-c", script.format("flow.run()"), str(tmp_path / "src")) == direct
    left = [(tmp_path / f"task.{kind}").read_text() for kind in ("unclosed", "exit", "thread")]
    assert left == ["flushed", "handled", "joined"]
    assert "flow" in project.check_output("validate", "shop.flows:flow")


@pytest.mark.slow
def test_warm_tasks_share_nothing_and_pass_any_value(server: Terminal, tmp_path: Path) -> None:
    output = run_python(create_project(server, tmp_path, {"models.py": MODELS}), "models.py")
    assert output == "True\n[1, 1, 6, 6] (False, True) LinearRegression True 3.0\n"


@pytest.mark.slow
def test_crash_and_timeout_fail_only_their_tasks(server: Terminal, tmp_path: Path) -> None:
    project = create_project(server, tmp_path, {"faults.py": FAULTS})
    assert project.run("run", "faults.py").returncode == 1
    status = project.run("status", "last").stdout
    for pattern in ("crash .*SIGSEGV", "hang .*time", r"save\[0\] job . succeeded", r"save\[1\] job . succeeded"):
        assert re.search(pattern, " ".join(status.split())), status


@pytest.mark.slow
def test_linked_run_repeats_a_function_for_what_it_has_read_but_not_written(server: Terminal, tmp_path: Path) -> None:
    source = """
from warrener import task, workflow

@task
def send(ledger: str) -> None:
    with open(ledger, "a") as file:
        file.write(open("rate").read())

@workflow
def flow():
    send("ledger")
"""
    project = create_project(server, tmp_path, {"flow.py": source, "rate": "1"})
    project.check_output("run", "flow.py")
    project.check_output("rerun", "last", "--with", "flow.py", "--watch")
    assert (tmp_path / "ledger").read_text() == "1"
    (tmp_path / "rate").write_text("2")
    project.check_output("rerun", "last", "--with", "flow.py", "--watch", "--choose", "repeat-work")
    assert (tmp_path / "ledger").read_text() == "12"

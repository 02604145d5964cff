"""`warrener.Executor` on an embedded server. `test_target_flag.py` runs the same uses on a cluster."""

from __future__ import annotations

import hashlib
import operator
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import wait
from concurrent.futures.process import BrokenProcessPool
from fractions import Fraction
from functools import partial
from pathlib import Path

import pytest

from tests.support import executor_uses
from tests.support.waiting import wait_until_sync
from warrener import Client, Executor, InvalidWorkflowError, workflow
from warrener.local import executor_runs
from warrener.local.embedded import Connection
from warrener.sdk.encoding import SerializationError

pytestmark = pytest.mark.slow

HOLD = """
import os, sys, time
from pathlib import Path
from warrener import Executor

def hold(name):
    Path(name).write_text(f"{os.getpid()}\\n")
    while not Path("release").exists():
        time.sleep(0.05)
    return name
"""


@pytest.fixture(autouse=True)
def _project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WARRENER_STATE", str(tmp_path / ".warrener"))
    monkeypatch.setenv("WARRENER_LOAD_THROTTLE", "false")
    with Executor():  # It keeps one server alive for the whole test.
        yield


def start_script(text: str, *args: str) -> subprocess.Popen[str]:
    Path("script.py").write_text(text)
    return subprocess.Popen([sys.executable, "script.py", *args], text=True, stderr=subprocess.PIPE)


def run_script(text: str, *args: str) -> tuple[int, str]:
    errors = (process := start_script(text, *args)).communicate(timeout=100)[1]
    return process.returncode, errors


def wait_for_job(name: str) -> Path:
    """Wait until `hold` has started, and return the directory of its process."""
    wait_until_sync(lambda: Path(name).exists() and Path(name).read_text().endswith("\n"))
    return Path("/proc", Path(name).read_text().strip())


def test_programs_and_libraries_can_use_it() -> None:
    Path("helper.py").write_text("def triple(n):\n    return 3 * n\n")
    assert run_script(Path(executor_uses.__file__).read_text(), "local") == (0, "")


def test_one_request_replaces_all_calls_that_have_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    list_tasks, drive = Client.list_tasks, Client.drive
    has_submitted = threading.Event()
    requests: list[str] = []

    def list_after_ends(client, run, **options):
        if run == pool.run_id:
            has_submitted.wait()
            wait_until_sync(lambda: all(task.state == "succeeded" for task in list_tasks(client, run).tasks[1:]))
            requests.append("list")
        return list_tasks(client, run, **options)

    def record_drive(client, run, tasks=None, **options):
        requests.extend([f"add {len(tasks)}"] if tasks else [])
        return drive(client, run, tasks, **options)

    with Executor(2) as pool, monkeypatch.context() as patch:
        patch.setattr(executor_runs, "_SENDER_WAIT_S", 60)
        patch.setattr(Client, "list_tasks", list_after_ends)
        patch.setattr(Client, "drive", record_drive)
        results = pool.map(abs, range(6))
        has_submitted.set()
        assert [*results] == [0, 1, 2, 3, 4, 5]
    assert requests[requests.index("add 2") :][:5] == ["add 2", "list", "add 2", "list", "add 2"]


def test_only_a_call_that_prints_or_fails_needs_requests_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    load_call_result = executor_runs.load_call_result
    forward = executor_runs.OutputForwarder.forward
    requests: list[str] = []

    def record_result(client, run, task):
        requests.append(f"result of {task}")
        return load_call_result(client, run, task)

    def record_log(forwarder, attempt, *, has_ended):
        requests.extend([f"log of {forwarder._task}"] if has_ended else [])
        forward(forwarder, attempt, has_ended=has_ended)

    monkeypatch.setattr(executor_runs, "load_call_result", record_result)
    monkeypatch.setattr(executor_runs.OutputForwarder, "forward", record_log)
    with Executor() as pool:
        assert pool.submit(abs, -1).result() == 1
        assert pool.submit(print, "text").result() is None
        assert isinstance(pool.submit(divmod, 1, 0).exception(), ZeroDivisionError)
    assert requests == ["log of print-1", "log of divmod-1", "result of divmod-1"]


def test_only_calls_that_have_not_started_are_cancelled() -> None:
    exec(HOLD, namespace := {"__name__": "cell"})
    pool = Executor(1)
    running, cancelled, queued = (pool.submit(namespace["hold"], name) for name in "abc")
    job = wait_for_job("a")
    assert (running.running(), running.cancel(), cancelled.running(), cancelled.cancel()) == (True, False, False, True)
    assert wait([running, cancelled], return_when="FIRST_COMPLETED").done == {cancelled}
    pool.shutdown(wait=False, cancel_futures=True)
    assert (queued.cancelled(), job.exists()) == (True, True)
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(int)
    Path("release").touch()
    pool.shutdown()
    assert (running.result(), Path("b").exists(), Path("c").exists()) == ("a", False, False)


def test_initializer_prepares_each_call_or_breaks_the_executor() -> None:
    code = """
def load(value):
    global MODEL
    MODEL = 10 // value

def predict(n):
    return MODEL * n

if __name__ == "__main__":
    with Executor(initializer=load, initargs=(5,)) as pool:
        assert [*pool.map(predict, range(3), chunksize=2)] == [0, 2, 4]
        assert pool.submit(lambda: MODEL).result() == 2
"""
    assert run_script(HOLD + code) == (0, "")
    with Executor(1, initializer=divmod, initargs=(1, 0)) as pool:
        futures = [pool.submit(Path(name).touch) for name in "ab"]
        assert [type(future.exception()) for future in futures] == [BrokenProcessPool] * 2
        with pytest.raises(BrokenProcessPool, match="its initializer has failed") as raised:
            pool.submit(int)
    assert (type(raised.value.__cause__), Path("a").exists(), Path("b").exists()) == (ZeroDivisionError, False, False)


def test_call_starts_with_the_state_of_its_caller() -> None:
    Path("helper.py").write_text("MODE = 'imported'\nLEVEL = 0\n")
    Path("inner").mkdir()
    code = """
import helper, sqlite3
DATABASE = sqlite3.connect(":memory:")
STEPS = []

def prepare():
    STEPS.append("initializer")

def describe():
    DATABASE.execute("select 1")
    return [STEPS, SIZE, helper.MODE, helper.LEVEL, sys.argv[1:], os.environ["COLOUR"], Path.cwd().name]

if __name__ == "__main__":
    SIZE = 3
    helper.MODE = "early"
    with Executor(initializer=prepare) as pool:
        STEPS.append("caller")
        helper.LEVEL = 1
        os.environ["COLOUR"] = "red"
        os.chdir("inner")
        future = pool.submit(describe)
        SIZE = 4
        sys.exit(repr(future.result()))
"""
    state = [["caller", "initializer"], 3, "early", 1, ["--dry-run"], "red", "inner"]
    assert run_script(HOLD + code, "--dry-run") == (1, f"{state}\n")


def test_notebook_function_gets_its_variables_and_classes() -> None:
    code = """
from dataclasses import dataclass
from warrener import Executor

@dataclass
class Point:
    x: int

def load():
    global OFFSET
    OFFSET = 10

def move(point):
    return Point(point.x * FACTOR + OFFSET)

with Executor(initializer=load) as pool:
    for FACTOR in (2, 3):
        print(pool.submit(move, Point(1)).result())
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=100, check=False)
    assert (done.stdout, done.stderr) == ("Point(x=12)\nPoint(x=13)\n", "")


def test_output_of_calls_reaches_the_program(capsys: pytest.CaptureFixture[str]) -> None:
    code = """
def talk():
    print("early")
    hold("a")
    print("x" * 1_500_000)
    print("careful", file=sys.stderr)
    raise KeyError("handled")
"""
    exec(HOLD + code, namespace := {"__name__": "cell"})
    with Executor() as pool:
        future = pool.submit(namespace["talk"])
        try:
            wait_until_sync(lambda: capsys.readouterr().out.startswith("early"))
        finally:
            Path("release").touch()
        with pytest.raises(KeyError) as raised:
            future.result()
    output = capsys.readouterr()
    assert (len(output.out.strip()), output.err) == (1_500_000, "careful\n")
    assert "in talk" in "".join(raised.value.__notes__)


def test_shared_argument_is_stored_once_and_outside_the_database() -> None:
    data = os.urandom(100_000)
    with Executor() as pool:
        futures = [pool.submit(partial(operator.getitem, data, n)) for n in range(3)]
        assert [future.result() for future in futures] == [*data[:3]]
    files = [path for path in Path(".warrener").rglob("*") if path.is_file() and "work" not in path.parts]
    assert [path.name for path in files if data[:100] in path.read_bytes()] == [hashlib.sha256(data).hexdigest()]


def test_arguments_reach_workers_whose_store_is_elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Connection, "site", None)
    nested = [["{{ text }}", Fraction(n), os.urandom(5_000)] for n in range(30)]
    with Executor() as pool:
        assert pool.submit(list, nested).result() == nested


def test_program_continues_after_it_was_stopped_for_longer_than_its_lease() -> None:
    code = """
if __name__ == "__main__":
    import warrener.local.executor_runs as runs
    runs.LEASE_S = 5
    with Executor(1, name="stopped") as pool:
        futures = [pool.submit(hold, name) for name in "ab"]
        assert [future.result() for future in futures] == ["a", "b"]
        assert pool.submit(pow, 2, 3).result() == 8
"""
    process = start_script(HOLD + code)
    wait_for_job("a")
    process.send_signal(signal.SIGSTOP)
    try:
        with Client() as client:
            run = client.list_runs(workflow="stopped").runs[0].id
            wait_until_sync(lambda: client.get_task(run, "executor").state == "failed", timeout_s=100)
    finally:
        process.send_signal(signal.SIGCONT)
        Path("release").touch()
    assert (process.communicate(timeout=100)[1], process.returncode) == ("", 0)


@pytest.mark.parametrize(
    "code", ["with Executor() as pool: pool.submit(hold, 'a')", "Executor().submit(hold, 'a').result()"]
)
def test_ctrl_c_stops_the_jobs(code: str) -> None:
    process = start_script(f"{HOLD}if __name__ == '__main__':\n    {code}")
    job = wait_for_job("a")
    process.send_signal(signal.SIGINT)
    assert process.communicate(timeout=100)[1].endswith("KeyboardInterrupt\n")
    assert not job.exists()


def test_run_of_a_killed_program_ends() -> None:
    code = "import warrener.local.executor_runs as runs; runs.LEASE_S = 5\nExecutor(name='killed').submit(int).result()"
    assert run_script(f"{HOLD}{code}; os.kill(os.getpid(), 9)")[0] == -9
    with Client() as client:
        assert client.get_run(client.list_runs(workflow="killed").runs[0].id).wait(100).state == "failed"


def test_script_that_runs_again_reuses_cached_calls() -> None:
    code = """
def note(n):
    os.system(f"echo {n} >> notes")
    return n
if __name__ == "__main__":
    with Executor(cache=True) as pool:
        assert [pool.submit(note, n).result() for n in NUMBERS] == NUMBERS
"""
    assert [run_script(HOLD + code.replace("NUMBERS", numbers)) for numbers in ("[1, 2]", "[1, 3]")] == [(0, "")] * 2
    assert Path("notes").read_text().split() == ["1", "2", "3"]


def test_mistakes_and_crashes_get_clear_errors() -> None:
    @workflow
    def fan_out() -> None:
        Executor()

    with pytest.raises(RuntimeError, match="a workflow cannot use an Executor"):
        fan_out.options(in_process=True).run()
    with pytest.raises(InvalidWorkflowError, match="Executor: memory"):
        Executor(memory="plenty")
    with pytest.raises(ValueError, match="max_workers must be greater than 0"):
        Executor(0)
    with Executor() as pool:
        for future in (pool.submit(print, threading.Lock()), pool.submit(threading.Lock)):
            with pytest.raises(SerializationError, match="cannot pickle"):
                future.result()
        with pytest.raises(RuntimeError, match="a job cannot create an Executor"):
            pool.submit(Executor).result()
        for code in (0, 3):
            with pytest.raises(BrokenProcessPool, match="exit"):
                pool.submit(os._exit, code).result()
    with Client() as client:
        assert client.get_status(pool.run_id).state == "succeeded"

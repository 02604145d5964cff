"""`warrener.Executor` on an embedded server. `test_target_flag.py` runs the same uses on a cluster."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import wait
from pathlib import Path

import pytest

from tests.support import executor_uses
from tests.support.waiting import wait_until_sync
from warrener import Client, Executor, InvalidRequestError, InvalidWorkflowError, TaskFailedError, workflow

pytestmark = pytest.mark.slow

HOLD = """
import os, time
from pathlib import Path
from warrener import Executor

def hold(name):
    Path(name).write_text(f"{os.getpid()}\\n")
    time.sleep(600)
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


def test_cancelling_stops_one_job_and_shutting_down_stops_the_rest() -> None:
    exec(HOLD, namespace := {"__name__": "cell"})
    pool = Executor(2)
    first, second, queued = (pool.submit(namespace["hold"], name) for name in "abc")
    jobs = [wait_for_job(name) for name in "ab"]
    assert first.cancel()
    assert wait([first, second], return_when="FIRST_COMPLETED").done == {first}
    jobs.append(wait_for_job("c"))
    assert [job.exists() for job in jobs] == [False, True, True]
    pool.shutdown(cancel_futures=True)
    assert (second.cancelled(), queued.cancelled(), [job.exists() for job in jobs]) == (True, True, [False] * 3)
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(int)


@pytest.mark.parametrize(
    "code", ["with Executor() as pool: pool.submit(hold, 'a')", "Executor().submit(hold, 'a').result()"]
)
def test_ctrl_c_stops_the_jobs(code: str) -> None:
    process = start_script(HOLD + code)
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
with Executor(cache=True) as pool:
    assert [pool.submit(note, n).result() for n in NUMBERS] == NUMBERS
"""
    assert [run_script(f"NUMBERS = {numbers}{HOLD}{code}") for numbers in ([1, 2], [1, 3])] == [(0, "")] * 2
    assert Path("notes").read_text().split() == ["1", "2", "3"]


def test_mistakes_and_crashes_get_clear_errors() -> None:
    @workflow
    def fan_out() -> None:
        Executor()

    with pytest.raises(RuntimeError, match="a workflow cannot use an Executor"):
        fan_out.options(in_process=True).run()
    with pytest.raises(InvalidWorkflowError, match="Executor: memory"):
        Executor(memory="plenty")
    with Executor() as pool:
        with pytest.raises(InvalidRequestError, match="cannot pickle"):
            pool.submit(print, threading.Lock())
        with pytest.raises(RuntimeError, match="a job cannot create an Executor"):
            pool.submit(Executor).result()
        with pytest.raises(TaskFailedError, match="exit"):
            pool.submit(os._exit, 3).result()
    with Client() as client:
        assert client.get_status(pool.run_id).state == "succeeded"

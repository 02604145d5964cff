"""Tests for running functions in subprocesses, so that a crash affects only the call that caused it."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.support.waiting import wait_until, wait_until_sync
from tests.support.worker_harness import FakeScheduler
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import InstanceId
from warrener.core.task_kinds import TaskKind
from warrener.fs.site_layout import SiteLayout
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.registry import list_worker_tasks
from warrener.worker.functions.thread_pool import FunctionThreadPool
from warrener.worker.functions.worker import FunctionCallExecutor, Worker

pytestmark = pytest.mark.expensive

APP = """
import asyncio, os, signal, subprocess, sys, time
from pathlib import Path
import warrener
from warrener import task

@task(worker="apart", isolate=True)
def pid(): return os.getpid()

@task(worker="apart", isolate=True)
async def adds(a: int, b: int = 1):
    await asyncio.sleep(0)
    return {"sum": a + b}

@task(worker="apart", isolate=True)
def exits(): os._exit(3)

@task(worker="apart", isolate=True)
def crashes(): os.kill(os.getpid(), signal.SIGSEGV)

@task(worker="apart", isolate=True)
def is_killed(): os.kill(os.getpid(), signal.SIGKILL)

@task(worker="apart", isolate=True)
def forks_and_exits():
    if os.fork() == 0:
        time.sleep(60)
    os._exit(3)

@task(worker="apart", isolate=True)
def raises(): raise ValueError("no")

@task(worker="apart", isolate=True)
def leaves(): sys.exit(4)

@task(worker="apart", isolate=True)
def floods(): print("x" * 200_000)

@task(worker="apart", isolate=True)
def prints():
    print("out")
    print("err", file=sys.stderr)
    sys.stdout.buffer.write(b"")

@task(worker="apart", isolate=True)
def speaks_otherwise():
    sys.stdout.buffer.write("bytes\\n".encode())
    os.write(1, b"by number\\n")
    subprocess.run(["echo", "by a child"])
    assert sys.stdout.name and sys.stdout.mode

@task(worker="apart", isolate=True)
def reads_settings():
    from warrener.config.settings import Settings
    return Settings.read().slots > 0

@task(worker="apart", isolate=True)
def leaves_a_talker():
    subprocess.Popen(["sh", "-c", "sleep 0.2; echo too late"])

@task(worker="apart", isolate=True)
def closes():
    signal.alarm(600)
    with sys.stdout as out: out.write("the last\\n")

@task(worker="apart", isolate=True)
def alarm():
    return signal.alarm(0)

@task(worker="apart", isolate=True)
def detaches(file: str):
    child = subprocess.Popen(["/bin/sleep", "60"], start_new_session=True, env={})
    Path(file).write_text(f"{os.getpid()} {child.pid}")
    time.sleep(60)

@task(worker="apart", isolate=True)
def spins(file: str):
    child = subprocess.Popen(["sleep", "60"])
    Path(file).write_text(f"{os.getpid()} {child.pid}")
    while True: pass

@task(worker="apart", isolate=True)
def grows(): grows.kept = b"x" * 300_000_000

@task(worker="apart")
def here(): return os.getpid()

@task(worker="apart", isolate=True)
def keep_running():
    before = warrener.last_progress()
    warrener.progress(0.5, "half")
    warrener.progress(0.75, "more")
    return before

@task(worker="apart")
def keep_running_here(): return keep_running()

@task(worker="apart")
async def keep_running_async():
    await asyncio.sleep(0)
    return keep_running()
"""


class Caller:
    def __init__(self) -> None:
        worker = Worker("apart", list_worker_tasks(["apart_app"]), ["apart_app"])
        self.executor = FunctionCallExecutor(worker, FunctionThreadPool(2))
        self.printed: list[tuple[str, str]] = []

    async def __call__(self, function: str, *, isolated: bool = False, progress: str = "", **args: Any) -> Any:
        body = {"function": f"apart.{function}", "args": args}
        dispatch = FakeScheduler().make_dispatch(kind=TaskKind.CALL, body=body, isolated=isolated, progress=progress)
        log = lambda stream, text: self.printed.append((stream, text))  # noqa: E731
        self.last = AssignedAttempt(dispatch, SiteLayout("s", Path()), "0" * 32, InstanceId("b"), None, log)
        return await self.executor.execute(self.last)


@pytest_asyncio.fixture
async def call(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Caller]:
    (tmp_path / "apart_app.py").write_text(APP)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "apart_app", raising=False)
    caller = Caller()
    yield caller
    caller.executor.close()


def _is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


@pytest.mark.slow
async def test_arguments_and_results_are_passed_and_process_is_reused(call: Caller) -> None:
    first = await call("pid")
    assert first != os.getpid()
    assert await call("adds", a=1) == {"sum": 2}
    assert await call("pid") == first
    assert await call("here") == os.getpid()
    await call("prints")
    assert "".join(text for stream, text in call.printed if stream == "stdout") == "out\n"
    assert "".join(text for stream, text in call.printed if stream == "stderr") == "err\n"


@pytest.mark.slow
async def test_large_output_is_split_into_chunks(call: Caller) -> None:
    await call("floods")
    assert sum(len(text) for _, text in call.printed) == 200_001
    assert max(len(text) for _, text in call.printed) <= 64 * 1024


async def test_output_via_buffer_descriptor_or_child_process_is_logged(call: Caller) -> None:
    await call("speaks_otherwise")
    assert sorted("".join(text for _, text in call.printed).splitlines()) == ["by a child", "by number", "bytes"]


@pytest.mark.slow
async def test_isolated_function_can_read_warrener_settings(call: Caller) -> None:
    """The subprocess must not have any environment variable that `Settings` rejects as unknown."""
    assert await call("reads_settings") is True


async def test_output_after_call_has_ended_is_discarded(call: Caller) -> None:
    await call("leaves_a_talker")
    await asyncio.sleep(0.5)  # There is no event to wait for, because the test checks that nothing arrives.
    assert call.printed == []


@pytest.mark.slow
async def test_closed_stdout_and_pending_alarm_do_not_affect_next_call(call: Caller) -> None:
    await call("closes")
    assert await call("alarm") == 0
    await call("prints")
    assert "".join(text for stream, text in call.printed if stream == "stdout") == "the last\nout\n"


@pytest.mark.slow
@pytest.mark.parametrize("function", ["keep_running", "keep_running_here", "keep_running_async"])
async def test_function_reports_progress_and_reads_progress_of_last_attempt(call: Caller, function: str) -> None:
    assert await call(function) is None
    assert call.last.progress is not None
    assert (call.last.progress.fraction, call.last.progress.message) == (0.75, "more")
    assert list(await call(function, progress="0.2500 epoch 1")) == [0.25, "epoch 1"]


@pytest.mark.slow
async def test_process_crash_fails_only_its_own_call(call: Caller) -> None:
    for function, code, text in (
        ("exits", 3, "exit code 3"), ("crashes", 139, "SIGSEGV"), ("is_killed", 137, "out of memory"),
    ):  # fmt: skip
        with pytest.raises(TaskFailedError, match=text) as caught:
            await call(function)
        assert (caught.value.cause, caught.value.exit_code) == (FailureCause.EXIT, code)
    with pytest.raises(TaskFailedError, match="out of memory") as caught:
        await call("is_killed", isolated=True)
    assert caught.value.cause is FailureCause.POISON
    for function, text in (("raises", "ValueError: no"), ("leaves", "tried to exit the process")):
        with pytest.raises(TaskFailedError, match=text) as caught:
            await call(function)
        assert caught.value.cause is FailureCause.ERROR


@pytest.mark.slow
async def test_call_isolated_by_scheduler_has_note_with_reason(call: Caller) -> None:
    assert await call("here", isolated=True) != os.getpid()
    assert "workers stopped responding during earlier attempts" in call.last.failure_note
    await call("pid", isolated=True)
    assert call.last.failure_note == ""


@pytest.mark.slow
async def test_exit_is_detected_even_if_forked_child_survives(call: Caller) -> None:
    async with asyncio.timeout(30):
        with pytest.raises(TaskFailedError, match="exit code 3"):
            await call("forks_and_exits")


@pytest.mark.slow
async def test_process_that_died_while_idle_is_replaced(call: Caller) -> None:
    first = await call("pid")
    os.kill(first, signal.SIGKILL)
    await wait_until(lambda: not _is_alive(first))
    assert await call("pid") != first


@pytest.mark.slow
@pytest.mark.parametrize("function", ["spins", "detaches"])
async def test_cancel_kills_process_and_its_descendants(call: Caller, function: str, tmp_path: Path) -> None:
    file = tmp_path / "pids"
    task = asyncio.create_task(call(function, file=str(file)))
    await wait_until(lambda: file.exists() and file.read_text())
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    for pid in map(int, file.read_text().split()):
        await wait_until(lambda pid=pid: not _is_alive(pid))


@pytest.mark.slow
async def test_process_with_high_memory_use_is_not_reused(call: Caller) -> None:
    first = await call("pid")
    await call("grows")
    assert await call("pid") != first


@pytest.mark.slow
def test_subprocess_exits_when_worker_is_killed(tmp_path: Path) -> None:
    (tmp_path / "apart_app.py").write_text(APP)
    file = tmp_path / "pids"
    script = f"""
import asyncio, sys
sys.path[:0] = {[str(Path(__file__).parents[4]), str(tmp_path)]!r}
from tests.unit.worker.functions.test_isolated import Caller
asyncio.run(Caller()("spins", file={str(file)!r}))
"""
    worker = subprocess.Popen([sys.executable, "-c", script])
    wait_until_sync(lambda: file.exists() and file.read_text())
    pids = [int(pid) for pid in file.read_text().split()]
    worker.send_signal(signal.SIGKILL)
    worker.wait()
    wait_until_sync(lambda: not any(map(_is_alive, pids)))

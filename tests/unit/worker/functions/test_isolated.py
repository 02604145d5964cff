"""Tests for running functions in subprocesses, so that a crash affects only the call that caused it."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from tests.support.function_worker import AppCaller, serve_app
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError

pytestmark = [pytest.mark.expensive, pytest.mark.asyncio(loop_scope="module")]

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
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def call(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[AppCaller]:
    async with serve_app(tmp_path_factory.mktemp("app"), APP) as caller:
        yield caller


def _is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


@pytest.mark.slow
async def test_arguments_and_results_are_passed_and_process_is_reused(call: AppCaller) -> None:
    first = await call("pid")
    assert first != os.getpid()
    assert await call("adds", a=1) == {"sum": 2}
    assert await call("pid") == first
    assert await call("here") not in (first, os.getpid())
    await call("prints")
    assert call.read("stdout") == "out\n"
    assert call.read("stderr") == "err\n"


@pytest.mark.slow
async def test_large_output_is_split_into_chunks(call: AppCaller) -> None:
    await call("floods")
    assert sum(len(text) for _, text in call.printed) == 200_001
    assert max(len(text) for _, text in call.printed) <= 64 * 1024


async def test_output_via_buffer_descriptor_or_child_process_is_logged(call: AppCaller) -> None:
    await call("speaks_otherwise")
    assert sorted("".join(text for _, text in call.printed).splitlines()) == ["by a child", "by number", "bytes"]


@pytest.mark.slow
async def test_isolated_function_can_read_warrener_settings(call: AppCaller) -> None:
    """The subprocess must not have any environment variable that `Settings` rejects as unknown."""
    assert await call("reads_settings") is True


async def test_output_after_call_has_ended_is_discarded(call: AppCaller) -> None:
    await call("leaves_a_talker")
    await asyncio.sleep(0.5)  # There is no event to wait for, because the test checks that nothing arrives.
    assert call.printed == []


@pytest.mark.slow
async def test_closed_stdout_and_pending_alarm_do_not_affect_next_call(call: AppCaller) -> None:
    await call("closes")
    assert call.read("stdout") == "the last\n"
    assert await call("alarm") == 0
    await call("prints")
    assert call.read("stdout") == "out\n"


@pytest.mark.slow
async def test_function_reports_progress_and_reads_progress_of_last_attempt(call: AppCaller) -> None:
    assert await call("keep_running") is None
    assert call.last.progress is not None
    assert (call.last.progress.fraction, call.last.progress.message) == (0.75, "more")
    assert await call.executor.execute(call.assign("keep_running", {}, progress="0.2500 epoch 1")) == [0.25, "epoch 1"]


@pytest.mark.slow
async def test_process_crash_fails_only_its_own_call(call: AppCaller) -> None:
    for function, code, text in (
        ("exits", 3, "exit code 3"), ("crashes", 139, "SIGSEGV"), ("is_killed", 137, "out of memory"),
    ):  # fmt: skip
        with pytest.raises(TaskFailedError, match=text) as caught:
            await call(function)
        assert (caught.value.cause, caught.value.exit_code) == (FailureCause.EXIT, code)
    with pytest.raises(TaskFailedError, match="out of memory") as caught:
        await call.executor.execute(call.assign("is_killed", {}, isolated=True))
    assert caught.value.cause is FailureCause.POISON
    for function, text in (("raises", "ValueError: no"), ("leaves", "tried to exit the process")):
        with pytest.raises(TaskFailedError, match=text) as caught:
            await call(function)
        assert caught.value.cause is FailureCause.ERROR


@pytest.mark.slow
async def test_call_isolated_by_scheduler_has_note_with_reason(call: AppCaller) -> None:
    assert await call("here") != await call.executor.execute(call.assign("here", {}, isolated=True))
    assert "workers crashed during earlier attempts" in call.last.failure_note
    await call.executor.execute(call.assign("pid", {}, isolated=True))
    assert call.last.failure_note == ""


@pytest.mark.slow
async def test_exit_is_detected_even_if_forked_child_survives(call: AppCaller) -> None:
    async with asyncio.timeout(30):
        with pytest.raises(TaskFailedError, match="exit code 3"):
            await call("forks_and_exits")


@pytest.mark.slow
async def test_process_that_died_while_idle_is_replaced(call: AppCaller) -> None:
    first = await call("pid")
    os.kill(first, signal.SIGKILL)
    await wait_until(lambda: not _is_alive(first))
    assert await call("pid") != first


@pytest.mark.slow
@pytest.mark.parametrize("function", ["spins", "detaches"])
async def test_cancel_kills_process_and_its_descendants(call: AppCaller, function: str, tmp_path: Path) -> None:
    file = tmp_path / "pids"
    task = asyncio.create_task(call(function, file=str(file)))
    await wait_until(lambda: file.exists() and file.read_text())
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    for pid in map(int, file.read_text().split()):
        await wait_until(lambda pid=pid: not _is_alive(pid))


@pytest.mark.slow
async def test_process_with_high_memory_use_is_not_reused(call: AppCaller) -> None:
    first = await call("pid")
    await call("grows")
    assert await call("pid") != first


@pytest.mark.slow
async def test_subprocess_exits_when_worker_is_killed(tmp_path: Path) -> None:
    file = tmp_path / "pids"
    script = f"""
import asyncio, pathlib, sys
sys.path.insert(0, {str(Path(__file__).parents[4])!r})
from tests.support.function_worker import AppCaller, load_app
asyncio.run(AppCaller(load_app(pathlib.Path({str(tmp_path)!r}), {APP!r}))("spins", file={str(file)!r}))
"""
    worker = await asyncio.create_subprocess_exec(sys.executable, "-c", script)
    await wait_until(lambda: file.exists() and file.read_text())
    pids = [int(pid) for pid in file.read_text().split()]
    worker.send_signal(signal.SIGKILL)
    await worker.wait()
    await wait_until(lambda: not any(map(_is_alive, pids)))

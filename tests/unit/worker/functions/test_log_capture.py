"""Tests that the output and log records of functions go to their task's log, and that other output is unaffected."""

# ruff: noqa: T201 - these tests capture the output of print()
from __future__ import annotations

import asyncio
import logging
import sys
import threading
from functools import partial
from io import TextIOWrapper
from pathlib import Path
from typing import Any

import pytest

from tests.support.worker_harness import FakeScheduler
from warrener import task
from warrener.core.ids import InstanceId
from warrener.core.task_kinds import TaskKind
from warrener.fs.site_layout import SiteLayout
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.event_loops import FunctionEventLoop
from warrener.worker.functions.log_capture import capture_output
from warrener.worker.functions.registry import list_worker_tasks
from warrener.worker.functions.thread_pool import FunctionThreadPool
from warrener.worker.functions.worker import FunctionCallExecutor, Worker


def emit_output(text: str) -> None:
    print(text)
    print(text.upper(), file=sys.stderr)
    logging.getLogger("mine").warning("heard %s", text)


@task(worker="talks")
def writes_otherwise() -> None:
    with sys.stdout as out:
        out.write("a,b\n")
    sys.stdout.buffer.write(b"bytes\n")
    with TextIOWrapper(sys.stdout.buffer) as text:
        text.write("text\n")


@task(worker="talks")
def plain(text: str) -> None:
    emit_output(text)


@task(worker="talks")
async def waits(text: str) -> None:
    emit_output(text)
    await asyncio.gather(asyncio.create_task(_later(text)), asyncio.to_thread(sys.stdout.write, f"thread {text}\n"))


async def _later(text: str) -> None:
    await asyncio.sleep(0)
    sys.stdout.write(f"later {text}\n")  # Use a single write, because other threads could print between two writes.


@task(worker="talks")
def floods() -> None:
    for number in range(100_000):
        print(number)


async def call(executor: FunctionCallExecutor, function: str, **args: Any) -> dict[str, str]:
    stored: dict[str, list[str]] = {"stdout": [], "stderr": []}

    def log(stream: str, text: str) -> None:
        stored[stream].append(text)

    dispatch = FakeScheduler().make_dispatch(kind=TaskKind.CALL, body={"function": f"talks.{function}", "args": args})
    await executor.execute(AssignedAttempt(dispatch, SiteLayout("s", Path()), "0" * 32, InstanceId("b"), None, log))
    return {stream: "".join(texts) for stream, texts in stored.items()}


async def test_each_call_captures_only_its_own_output(capsys: pytest.CaptureFixture[str]) -> None:
    threads = FunctionThreadPool(4)
    executor = FunctionCallExecutor(Worker("talks", list_worker_tasks([__name__])), threads)
    with capture_output(), capture_output():
        print("between")
        outputs = await asyncio.gather(
            *(call(executor, function, text=f"{function}{n}") for function in ("plain", "waits") for n in range(4))
        )
    print("after")
    for name, stored in zip(
        [f"{function}{n}" for function in ("plain", "waits") for n in range(4)], outputs, strict=True
    ):
        assert stored["stderr"] == f"{name.upper()}\nWARNING mine: heard {name}\n"
        lines = [name] if name.startswith("plain") else [name, f"later {name}", f"thread {name}"]
        assert sorted(stored["stdout"].split("\n")) == sorted(["", *lines])
    assert capsys.readouterr().out == "between\nafter\n"
    executor.close()
    threads.shutdown()


@pytest.mark.slow
async def test_large_output_from_thread_is_captured_completely() -> None:
    threads = FunctionThreadPool(1)
    with capture_output():
        stored = await call(FunctionCallExecutor(Worker("talks", list_worker_tasks([__name__])), threads), "floods")
    assert stored["stdout"].count("\n") == 100_000
    threads.shutdown()


async def test_streams_support_context_manager_and_binary_writes() -> None:
    threads = FunctionThreadPool(1)
    with capture_output():
        executor = FunctionCallExecutor(Worker("talks", list_worker_tasks([__name__])), threads)
        for _ in range(2):  # The second call shows that the first did not close the streams.
            assert (await call(executor, "writes_otherwise"))["stdout"] == "a,b\nbytes\ntext\n"
    executor.close()
    threads.shutdown()


async def test_output_is_delivered_before_completion_when_calls_finish_together() -> None:
    outputs: list[str] = []
    loops, over = FunctionEventLoop(), threading.Event()

    async def do(what: Any) -> None:
        what()

    async def run(name: str, assignment: AssignedAttempt, what: Any) -> None:
        await loops.run(assignment, partial(do, what))
        outputs.append(name)

    calls = []

    with capture_output():
        for name, what in {"a": list, "b": partial(sys.stdout.write, "words of b"), "c": over.set}.items():
            dispatch = FakeScheduler().make_dispatch(kind=TaskKind.CALL)
            one = AssignedAttempt(
                dispatch,
                SiteLayout("s", Path()),
                "0" * 32,
                InstanceId("b"),
                None,
                lambda _, text: outputs.append(text),
            )
            calls.append(asyncio.create_task(run(name, one, what)))
        await asyncio.sleep(0)
        assert over.wait(60)  # Block this event loop until calls a and b have finished.
        await asyncio.gather(*calls)
    loops.close()
    assert outputs.index("words of b") < outputs.index("b")


async def test_worker_can_log_while_call_holds_handler_lock() -> None:
    own = threading.Thread(target=logging.getLogger("warrener.worker").warning, args=["alive"])
    with capture_output(), logging.getLogger().handlers[-1].lock:
        own.start()
        own.join(10)
        assert not own.is_alive()

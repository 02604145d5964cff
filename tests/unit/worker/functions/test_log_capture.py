"""What functions print and log is their tasks' log; what others print goes where it always went."""

# ruff: noqa: T201 - what is printed is what this is about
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

from tests.support.waiting import until
from tests.support.worker_harness import Owner
from warrener.core.ids import BootId
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.worker.executor import Assignment
from warrener.worker.functions.event_loops import CallLoops
from warrener.worker.functions.log_capture import _capture, kept_as_logs
from warrener.worker.functions.thread_pool import CallThreads
from warrener.worker.functions.worker import CallPerformer, Worker

worker = Worker("talks")


def say(text: str) -> None:
    print(text)
    print(text.upper(), file=sys.stderr)
    logging.getLogger("mine").warning("heard %s", text)


@worker.function
def writes_otherwise() -> None:
    with sys.stdout as out:
        out.write("a,b\n")
    sys.stdout.buffer.write(b"bytes\n")
    with TextIOWrapper(sys.stdout.buffer) as text:
        text.write("text\n")


@worker.function
def plain(text: str) -> None:
    say(text)


@worker.function
async def waits(text: str) -> None:
    say(text)
    await asyncio.gather(asyncio.create_task(_later(text)), asyncio.to_thread(sys.stdout.write, f"thread {text}\n"))


async def _later(text: str) -> None:
    await asyncio.sleep(0)
    sys.stdout.write(f"later {text}\n")  # in one piece: threads print between


@worker.function
def floods() -> None:
    for number in range(100_000):
        print(number)


async def call(performer: CallPerformer, function: str, **args: Any) -> dict[str, str]:
    kept: dict[str, list[str]] = {"stdout": [], "stderr": []}

    def log(stream: str, text: str) -> None:
        kept[stream].append(text)

    order = Owner().make(kind=Kind.CALL, body={"function": f"talks.{function}", "args": args})
    await performer.perform(Assignment(order, Site("s", Path()), "0" * 32, BootId("b"), None, log))
    return {stream: "".join(texts) for stream, texts in kept.items()}


async def test_each_call_has_what_it_printed_and_nobody_else(capsys: pytest.CaptureFixture[str]) -> None:
    threads = CallThreads(4)
    performer = CallPerformer(worker, threads)
    with kept_as_logs(), kept_as_logs():
        print("between")
        told = await asyncio.gather(
            *(call(performer, function, text=f"{function}{n}") for function in ("plain", "waits") for n in range(4))
        )
    print("after")
    for name, kept in zip([f"{function}{n}" for function in ("plain", "waits") for n in range(4)], told, strict=True):
        assert kept["stderr"] == f"{name.upper()}\nWARNING mine: heard {name}\n"
        lines = [name] if name.startswith("plain") else [name, f"later {name}", f"thread {name}"]
        assert sorted(kept["stdout"].split("\n")) == sorted(["", *lines])
    assert capsys.readouterr().out == "between\nafter\n"
    performer.close()
    threads.shutdown()


async def test_a_thread_that_prints_much_loses_nothing_of_it() -> None:
    threads = CallThreads(1)
    with kept_as_logs():
        kept = await call(CallPerformer(worker, threads), "floods")
    assert kept["stdout"].count("\n") == 100_000
    threads.shutdown()


async def test_streams_may_be_used_as_contexts_and_for_bytes() -> None:
    threads = CallThreads(1)
    with kept_as_logs():
        performer = CallPerformer(worker, threads)
        for _ in range(2):  # nobody has closed them
            assert (await call(performer, "writes_otherwise"))["stdout"] == "a,b\nbytes\ntext\n"
    performer.close()
    threads.shutdown()


async def test_a_call_that_ends_with_others_is_heard_before_its_end() -> None:
    told: list[str] = []
    loops, over = CallLoops(lambda _: None), threading.Event()

    async def do(what: Any) -> None:
        what()

    with kept_as_logs():
        for name, what in {"a": list, "b": partial(sys.stdout.write, "words of b"), "c": over.set}.items():
            order = Owner().make(kind=Kind.CALL)
            one = Assignment(order, Site("s", Path()), "0" * 32, BootId("b"), None, lambda _, text: told.append(text))
            loops.begin(one, partial(do, what), lambda *_, name=name: told.append(name))
        assert over.wait(60)  # this loop stands still until a and b have ended
        await until(lambda: len(told) == 4)
    loops.close()
    assert told.index("words of b") < told.index("b")


async def test_the_worker_logs_while_a_call_waits_within_the_handler() -> None:
    own = threading.Thread(target=logging.getLogger("warrener.worker").warning, args=["alive"])
    with kept_as_logs(), _capture._handler.lock:
        own.start()
        own.join(10)
        assert not own.is_alive()

"""What an attempt prints reaches its owner before its report."""

from __future__ import annotations

import asyncio
from typing import Any

from tests.support.waiting import until
from tests.support.worker_harness import SITE, Life, Owner, Scripted, an_owner, granted, virtual
from warrener.core.kinds import Kind
from warrener.messages.reports import Logs, Reports
from warrener.worker.executor import Assignment


async def chat(assignment: Assignment) -> None:
    assignment.log("stdout", "one\n")
    assignment.log("stderr", "two\0\n")
    assignment.log("stdout", "x" * 2_000_000)
    assignment.log("stderr", "the reason")


async def printed_before_the_report(owner: Owner) -> dict[str, str]:
    """Return what came until the report did, by stream and in order."""
    await until(lambda: not owner.nothing(Reports))
    chunks = [chunk for logs in drained(owner.heard[Logs]) for chunk in logs.chunks]
    text, at = {"stdout": "", "stderr": "", "both": ""}, 0
    for chunk in sorted({(chunk.at, chunk.stream, chunk.offset, chunk.text) for chunk in chunks}):
        assert (chunk[0], chunk[2]) == (at, len(text[chunk[1]]))
        text[chunk[1]] += chunk[3]
        text["both"] += chunk[3]
        at += len(chunk[3])
    return text


def drained(queue: asyncio.Queue[Any]) -> list[Any]:
    return [queue.get_nowait() for _ in range(queue.qsize())]


@virtual
async def test_what_an_attempt_prints_is_there_before_its_report_with_its_beginning_and_its_end() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts[0] = chat
    async with Life(owner, performer, SITE):
        await granted(owner)
        text = await printed_before_the_report(owner)
        await owner.receive(await owner.report())
    assert text["stderr"] == "two\N{REPLACEMENT CHARACTER}\nthe reason"
    assert text["both"].startswith("one\ntwo\N{REPLACEMENT CHARACTER}\nxxx")
    assert text["both"].endswith("xxxthe reason")
    kept = text["stdout"].count("x")
    assert f"x\n[{2_000_000 - kept:,} bytes are missing here]\nx" in text["stdout"]
    assert 1_000_000 < kept < 1_050_000


@virtual
async def test_what_a_direct_call_prints_is_there_before_its_report() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)

    async def say(assignment: Assignment) -> None:
        assignment.log("stdout", f"I am {assignment.order.n}")

    performer.acts = {0: say, 1: say}
    async with Life(owner, performer, SITE):
        orders = [owner.make(n, kind=Kind.CALL, app="app") for n in range(3)]
        await owner.order(*orders, lane="call.app", claim=False)
        await owner.reports()
        chunks = [chunk for logs in drained(owner.heard[Logs]) for chunk in logs.chunks]
    assert [(chunk.text, chunk.token) for chunk in chunks] == [("I am 0", orders[0].token), ("I am 1", orders[1].token)]


@virtual
async def test_what_was_printed_survives_the_end_of_the_worker_with_the_report() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts[0] = chat
    life = await Life(owner, performer, SITE).__aenter__()
    await granted(owner)
    await printed_before_the_report(owner)
    await life.kill()
    drained(owner.heard[Reports])
    async with Life(owner, Scripted(), SITE, spool=life.spool):
        again = await printed_before_the_report(owner)
    assert again["stderr"].endswith("the reason")

"""The gateway answers an intervention with what the scheduler has made of this very intent."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish
from warrener.api.runs import AnswerAsked, ChangeAsked, InterventionAsked, RerunAsked, RunDetail, SkipAsked
from warrener.core.errors import Conflict, StoreUnavailable
from warrener.core.ids import RunId
from warrener_services.gateway import run_commands
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import HOLDER
from warrener_services.gateway.queries.runs import find_run, run_detail
from warrener_services.gateway.routes.revisions import change
from warrener_services.gateway.routes.run_commands import approve, pause, rerun, skip
from warrener_services.gateway.routes.runs import retry

CHAIN = {"a": call(), "b": call(needs=["a"], timeout="1h")}


async def answers(rig: Rig, *requests: Awaitable[Any]) -> list[Any]:
    """Let the scheduler look at intents until all requests have their answers, or their errors."""
    asking = asyncio.gather(*requests, return_exceptions=True)
    while not asking.done():
        await asyncio.wait([asking], timeout=0.01)
        rig.engine.book.look_by(rig.now)
        rig.deliver()
    return asking.result()


def status(rig: Rig, run: RunId) -> RunDetail:
    return rig.do(lambda tx: run_detail(tx, find_run(tx, run)))


async def test_each_refusal_of_the_scheduler_is_the_answer(rig: Rig, caller: Hand, gateway: Gateway) -> None:
    run = begin(rig, CHAIN)
    finish(rig, caller, "a")
    told = await answers(
        rig,
        rerun(run, RerunAsked(tasks=["a"]), HOLDER, gateway),
        skip(run, SkipAsked(task="a"), gateway),
        approve(run, AnswerAsked(task="b"), gateway),
        change(run, ChangeAsked(task="a", fields={"timeout": 5}), HOLDER, gateway),
    )
    assert {type(one) for one in told} == {Conflict}
    problems = [one.problem for one in status(rig, run).interventions]
    assert [*map(str, told)] == [f"run {run} stays as it is: {problem}" for problem in problems]


async def test_equal_requests_at_the_same_moment_get_each_their_own_answer(rig: Rig, gateway: Gateway) -> None:
    run = begin(rig, CHAIN)
    first, second = await answers(rig, *(skip(run, SkipAsked(task="b", name="ada"), gateway) for _ in range(2)))
    assert (first.pending, first.unfinished) == ("", 1)
    assert str(second).endswith("b is skipped")
    assert [one.ticket == first.ticket for one in status(rig, run).interventions] == [True, False]


@pytest.mark.parametrize("what", ["retry", "rerun", "skip"])
async def test_a_run_is_not_over_while_an_intent_waits_that_lets_it_go_on(
    rig: Rig, caller: Hand, gateway: Gateway, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    monkeypatch.setattr(run_commands, "PATIENCE_S", 0.01)
    run = begin(rig, CHAIN)
    finish(rig, caller, "a", code=1)
    assert status(rig, run).is_over
    answer = await {
        "retry": lambda: retry(run, gateway),
        "rerun": lambda: rerun(run, RerunAsked(), HOLDER, gateway),
        "skip": lambda: skip(run, SkipAsked(task="a", succeeded=True), gateway),
    }[what]()
    assert "stored, but not carried out yet: its scheduler needs more time" in answer.pending
    assert (answer.state, answer.is_over, status(rig, run).is_over) == ("failed", False, False)
    rig.wait(seconds=1)
    assert (status(rig, run).state, status(rig, run).goes_on) == ("running", False)


async def test_without_a_scheduler_the_answer_comes_at_once(rig: Rig, gateway: Gateway) -> None:
    run = begin(rig, CHAIN)
    rig.do(lambda tx: tx.shards.release(rig.epochs))
    async with asyncio.timeout(0):
        answer = await pause(run, InterventionAsked(), gateway)
    assert "the run has no scheduler now" in answer.pending


async def test_a_stored_intent_is_not_asked_for_again_when_the_store_goes_away(
    rig: Rig, gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def away(*_: object) -> None:
        raise StoreUnavailable("it is away")

    monkeypatch.setattr(run_commands, "PATIENCE_S", 0.01)
    monkeypatch.setattr(Gateway, "read", away)
    assert (await pause(begin(rig, CHAIN), InterventionAsked(), gateway)).pending


async def test_a_change_keeps_the_old_fields_and_the_name_as_claimed(rig: Rig, gateway: Gateway) -> None:
    run = begin(rig, CHAIN)
    asked = ChangeAsked(task="b", fields={"timeout": "2h", "priority": 9}, name="root")
    await answers(rig, change(run, asked, HOLDER, gateway))
    (done,) = status(rig, run).interventions
    assert (done.who, done.problem) == ("token (claims to be 'root')", None)
    assert done.detail["was"]["fields"] == {"timeout": "1h", "priority": None}

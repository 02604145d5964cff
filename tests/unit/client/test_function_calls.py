"""Calls share requests, and go on over a gateway that is away for a while."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.waiting import until
from warrener.api.runs import RunResult
from warrener.client.batching import Together
from warrener.client.function_calls import Calls, Function
from warrener.client.requests import Ask
from warrener.core.errors import Cause, GatewayUnavailable, InvalidWorkflow, NotFound, TaskFailed
from warrener.workflow.planning.definition import Definition

ADD = Function.of("sums.add")


class Gateway:
    """Answers as a gateway whose functions return their argument `n`, once they are let."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.runs: dict[str, Any] = {}
        """The arguments of each run; the key is its id."""
        self.named: list[int] = []
        """How many runs each wait for results names."""
        self.cancelled: list[str] = []
        self.held: set[Any] = set()
        self.away = ""
        """A path whose answers are lost, though the gateway does what was asked."""

    async def __call__(self, ask: Ask) -> Any:
        self.asked.append(ask.path)
        answers = {"/runs": self._submit, "/runs/results": self._results, "/runs/cancel": self._cancel}
        answer = await answers[ask.path](ask)
        if ask.path == self.away:
            raise GatewayUnavailable("the other side broke off without an answer")
        return answer

    async def _submit(self, ask: Ask) -> Any:
        body = json.loads(ask.body)
        some = {run["key"]: run["params"]["args"] for run in body.get("runs", [body])}
        self.runs |= some
        await asyncio.sleep(0)
        return {"runs": [{"id": key, "key": key} for key in some]}

    async def _results(self, ask: Ask) -> Any:
        self.named.append(len(ask.body["runs"]))

        async def over() -> list[str]:
            return [run for run in ask.body["runs"] if self.runs[run]["n"] not in self.held]

        found = await until(over, lambda found: found or ask.body["wait"] < 1)
        return [{"run": run, "state": "succeeded", "output": self.runs[run]["n"]} for run in found]

    async def _cancel(self, ask: Ask) -> Any:
        self.cancelled += ask.body["runs"]
        return []


def calls_of(gateway: Gateway) -> Calls:
    async def ask(what: Ask) -> Any:
        return await gateway(what)

    return Calls(ask, Together(ask), owner="ada", patience_s=30)


async def test_calls_that_are_made_together_share_requests() -> None:
    gateway = Gateway()
    calls = calls_of(gateway)
    assert await asyncio.gather(*(calls.call(ADD, {"n": n}) for n in range(500))) == list(range(500))
    assert gateway.asked == ["/runs", "/runs/results"]
    await calls.close()


async def test_a_call_does_not_wait_for_those_before_it() -> None:
    gateway = Gateway()
    gateway.held = set(range(10))
    calls = calls_of(gateway)
    slow = []
    for n in range(10):  # more than there are requests that wait
        slow.append(asyncio.create_task(calls.call(ADD, {"n": n})))
        assert await calls.call(ADD, {"n": 100 + n}) == 100 + n
    assert not any(task.done() for task in slow)
    gateway.held.clear()
    assert await asyncio.gather(*slow) == list(range(10))
    await calls.close()


async def test_more_calls_wait_than_requests_can_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.client.function_calls.MANY_RUNS", 100)
    gateway = Gateway()
    gateway.held = set(range(1_000))
    calls = calls_of(gateway)
    slow = [asyncio.create_task(calls.call(ADD, {"n": n})) for n in range(1_000)]
    assert await asyncio.gather(*(calls.call(ADD, {"n": -n}) for n in range(1, 100))) == [-n for n in range(1, 100)]
    gateway.held.clear()
    assert await asyncio.gather(*slow) == list(range(1_000))
    assert max(gateway.named) == 100
    await calls.close()


@pytest.mark.parametrize("lost", ["/runs", "/runs/results"])
async def test_a_call_whose_answer_is_lost_is_made_once(lost: str) -> None:
    gateway = Gateway()
    calls = calls_of(gateway)
    assert await calls.call(ADD, {"n": 0}) == 0
    gateway.away, gateway.asked = lost, []
    call = asyncio.create_task(calls.call(ADD, {"n": 1}))
    await until(lambda: gateway.asked.count(lost) == 2)
    gateway.away = ""
    assert await call == 1
    assert [args["n"] for args in gateway.runs.values()] == [0, 1]
    await calls.close()


async def test_without_any_gateway_a_call_fails_at_once() -> None:
    gateway = Gateway()
    gateway.away = "/runs"
    with pytest.raises(GatewayUnavailable):
        await calls_of(gateway).call(ADD, {"n": 1})
    assert gateway.asked == ["/runs"]


async def test_a_call_that_is_cancelled_before_it_is_sent_never_is() -> None:
    gateway = Gateway()
    calls = calls_of(gateway)
    first = asyncio.create_task(calls.call(ADD, {"n": 1}))
    await until(lambda: gateway.asked)
    unsent = asyncio.create_task(calls.call(ADD, {"n": 2}))
    await asyncio.sleep(0)
    unsent.cancel()
    assert await first == 1
    await calls.close()
    assert ([args["n"] for args in gateway.runs.values()], gateway.cancelled) == ([1], [])


async def test_a_call_that_is_cancelled_at_any_moment_cancels_its_run() -> None:
    for turns in range(12):
        gateway = Gateway()
        gateway.held = {1}
        calls = calls_of(gateway)
        call = asyncio.create_task(calls.call(ADD, {"n": 1}))
        for _ in range(turns):
            await asyncio.sleep(0)
        call.cancel()
        await asyncio.wait([call])
        assert call.cancelled()
        await calls.close()
        assert gateway.cancelled == list(gateway.runs)


@pytest.mark.parametrize(
    ("result", "error", "sentence"),
    [
        ({"state": "failed", "cause": "exit", "message": "no"}, Cause.EXIT, r"sums\.add \(run r\): no"),
        ({"state": "failed", "cause": "of a later version"}, Cause.ERROR, "it has failed"),
        ({"state": "cancelled"}, Cause.CANCELLED, "it has been cancelled"),
    ],
)
def test_a_failure_says_which_function_failed_and_why(result: dict[str, Any], error: Cause, sentence: str) -> None:
    with pytest.raises(TaskFailed, match=sentence) as raised:
        ADD.output(RunResult(run="r", **result))
    assert raised.value.cause is error


def test_a_result_that_left_the_store_is_missed_by_name() -> None:
    with pytest.raises(NotFound, match="run r has left the store"):
        ADD.output(RunResult(run="r"))


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        ({"path": "a.png"}, "path of sums.add must be a list or another iterable .*, not a str; itertools.repeat"),
        ({"size": 64}, "size of sums.add must be a list .*, not a int"),
        ({}, "needs an argument to go over"),
    ],
)
def test_what_cannot_be_gone_over_is_refused(arguments: dict[str, Any], sentence: str) -> None:
    with pytest.raises(TypeError, match=sentence):
        ADD.each(arguments, 1)


@pytest.mark.parametrize("name", ["a.b", "images.thumb_nail", "images.Plots._draw_", f"x.{'y' * 128}", "a.__"])
def test_every_function_has_a_workflow(name: str) -> None:
    assert Definition.read(Function.of(name, once=True, task={"retry": 2}).definition).params["args"].required


@pytest.mark.parametrize("name", ["", "add", ".", "../x", "A B.c"])
def test_what_is_no_function_is_refused_with_an_example(name: str) -> None:
    with pytest.raises(InvalidWorkflow, match=r"is no function such as images\.thumbnail"):
        Definition.read(Function.of(name).definition)

"""Tests that remote function calls share requests and survive a temporary gateway outage."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.waiting import wait_until
from warrener.api.runs import RunResult
from warrener.client.function_calls import FunctionCallManager
from warrener.client.remote_function import prepare_call, prepare_map
from warrener.client.requests import HttpRequest
from warrener.client.submission_batcher import RunSubmissionBatcher
from warrener.core.errors import (
    FailureCause,
    GatewayUnavailableError,
    InvalidWorkflowError,
    NotFoundError,
    TaskFailedError,
)
from warrener.workflows.planning.definition import WorkflowDefinition

ADD = prepare_call("sums.add", (), {}).function


class FakeGateway:
    """A fake gateway whose functions return their argument `n`, as soon as `n` is not in `held`."""

    def __init__(self) -> None:
        self.requests: list[str] = []
        self.runs: dict[str, Any] = {}
        """The arguments of each run, by run ID."""
        self.result_request_sizes: list[int] = []
        """The number of runs in each request for results."""
        self.cancelled: list[str] = []
        self.held: set[Any] = set()
        self.outage = ""
        """A request path for which the gateway processes requests but its responses are lost."""

    async def __call__(self, make_request: HttpRequest) -> Any:
        self.requests.append(make_request.path)
        answers = {"/runs": self._submit, "/runs/results": self._results, "/runs/cancel": self._cancel}
        answer = await answers[make_request.path](make_request)
        if make_request.path == self.outage:
            raise GatewayUnavailableError("the server closed the connection without responding")
        return answer

    async def _submit(self, make_request: HttpRequest) -> Any:
        body = json.loads(make_request.body)
        some = {run["key"]: run["params"]["args"] for run in body.get("runs", [body])}
        self.runs |= some
        await asyncio.sleep(0)
        return {"runs": [{"id": key, "key": key} for key in some]}

    async def _results(self, make_request: HttpRequest) -> Any:
        self.result_request_sizes.append(len(make_request.body["runs"]))

        async def over() -> list[str]:
            return [run for run in make_request.body["runs"] if self.runs[run]["n"] not in self.held]

        found = await wait_until(over, lambda found: found or make_request.body["wait"] < 1)
        return [{"run": run, "state": "succeeded", "outputs": {"add": self.runs[run]["n"]}} for run in found]

    async def _cancel(self, make_request: HttpRequest) -> Any:
        self.cancelled += make_request.body["runs"]
        return []


def make_call_manager(gateway: FakeGateway) -> FunctionCallManager:
    async def make_request(what: HttpRequest) -> Any:
        return await gateway(what)

    client: Any = None  # It is for large values, and for calls that are stuck.
    return FunctionCallManager(
        client, make_request, RunSubmissionBatcher(make_request), owner="ada", overload_timeout_s=30
    )


async def test_concurrent_calls_share_requests() -> None:
    gateway = FakeGateway()
    calls = make_call_manager(gateway)
    assert await asyncio.gather(*(calls.call(ADD.prepare({"n": n})) for n in range(500))) == list(range(500))
    assert gateway.requests == ["/runs", "/runs/results"]
    await calls.close()


async def test_call_does_not_wait_for_earlier_calls() -> None:
    gateway = FakeGateway()
    gateway.held = set(range(10))
    calls = make_call_manager(gateway)
    slow = []
    for n in range(10):  # This is more than the number of concurrent long-poll requests.
        slow.append(asyncio.create_task(calls.call(ADD.prepare({"n": n}))))
        assert await calls.call(ADD.prepare({"n": 100 + n})) == 100 + n
    assert not any(task.done() for task in slow)
    gateway.held.clear()
    assert await asyncio.gather(*slow) == list(range(10))
    await calls.close()


async def test_more_calls_can_be_pending_than_fit_in_result_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.client.function_calls.MAX_BULK_RUNS", 100)
    gateway = FakeGateway()
    gateway.held = set(range(1_000))
    calls = make_call_manager(gateway)
    slow = [asyncio.create_task(calls.call(ADD.prepare({"n": n}))) for n in range(1_000)]
    assert await asyncio.gather(*(calls.call(ADD.prepare({"n": -n})) for n in range(1, 100))) == [
        -n for n in range(1, 100)
    ]
    gateway.held.clear()
    assert await asyncio.gather(*slow) == list(range(1_000))
    assert max(gateway.result_request_sizes) == 100
    await calls.close()


@pytest.mark.parametrize("lost", ["/runs", "/runs/results"])
async def test_call_runs_once_even_if_response_is_lost(lost: str) -> None:
    gateway = FakeGateway()
    calls = make_call_manager(gateway)
    assert await calls.call(ADD.prepare({"n": 0})) == 0
    gateway.outage, gateway.requests = lost, []
    call = asyncio.create_task(calls.call(ADD.prepare({"n": 1})))
    await wait_until(lambda: gateway.requests.count(lost) == 2)
    gateway.outage = ""
    assert await call == 1
    assert [args["n"] for args in gateway.runs.values()] == [0, 1]
    await calls.close()


async def test_call_fails_immediately_if_gateway_was_never_reached() -> None:
    gateway = FakeGateway()
    gateway.outage = "/runs"
    with pytest.raises(GatewayUnavailableError):
        await make_call_manager(gateway).call(ADD.prepare({"n": 1}))
    assert gateway.requests == ["/runs"]


async def test_closing_stores_the_calls_that_nobody_awaits_as_they_were_made() -> None:
    gateway = FakeGateway()
    gateway.held = set(range(5))
    calls = make_call_manager(gateway)
    rows: list[int] = []
    for n in range(5):
        rows.append(n)
        calls.start(ADD.prepare({"n": n, "rows": rows}))
    await calls.close()
    assert [args["rows"] for args in gateway.runs.values()] == [list(range(n + 1)) for n in range(5)]
    assert (gateway.requests.count("/runs"), gateway.cancelled) == (1, [])


@pytest.mark.parametrize("has_failed_before", [False, True])
async def test_closing_raises_the_error_of_a_call_that_is_not_stored(has_failed_before: bool) -> None:
    gateway = FakeGateway()
    gateway.outage = "/runs"
    calls = make_call_manager(gateway)
    with pytest.raises(GatewayUnavailableError):
        await calls.start(ADD.prepare({"n": 0}))
    await asyncio.gather(calls.start(ADD.prepare({"n": 1})), return_exceptions=True)
    calls.start(ADD.prepare({"n": 2})).cancel()
    unseen = calls.start(ADD.prepare({"n": 3}))
    if has_failed_before:
        await asyncio.wait([unseen])
    with pytest.raises(GatewayUnavailableError, match=r"not stored when the client was closed: 1$"):
        await calls.close()
    await calls.close()


async def test_call_cancelled_before_sending_is_not_sent() -> None:
    gateway = FakeGateway()
    calls = make_call_manager(gateway)
    first = asyncio.create_task(calls.call(ADD.prepare({"n": 1})))
    await wait_until(lambda: gateway.requests)
    unsent = asyncio.create_task(calls.call(ADD.prepare({"n": 2})))
    await asyncio.sleep(0)
    unsent.cancel()
    assert await first == 1
    await calls.close()
    assert ([args["n"] for args in gateway.runs.values()], gateway.cancelled) == ([1], [])


async def test_cancelling_call_at_any_point_cancels_its_run() -> None:
    for turns in range(12):
        gateway = FakeGateway()
        gateway.held = {1}
        calls = make_call_manager(gateway)
        call = asyncio.create_task(calls.call(ADD.prepare({"n": 1})))
        for _ in range(turns):
            await asyncio.sleep(0)
        call.cancel()
        await asyncio.wait([call])
        assert call.cancelled()
        await calls.close()
        assert gateway.cancelled == list(gateway.runs)


@pytest.mark.parametrize(
    ("result", "error", "message"),
    [
        ({"state": "failed", "cause": "exit", "message": "no"}, FailureCause.EXIT, r"sums\.add \(run r\): no"),
        ({"state": "failed", "cause": "of a later version"}, FailureCause.ERROR, "the run failed"),
        ({"state": "cancelled"}, FailureCause.CANCELLED, "the run was cancelled"),
    ],
)
def test_failure_names_function_and_cause(result: dict[str, Any], error: FailureCause, message: str) -> None:
    with pytest.raises(TaskFailedError, match=message) as raised:
        ADD.get_output(RunResult(run="r", **result))
    assert raised.value.cause is error


def test_error_for_result_no_longer_in_database_names_run() -> None:
    with pytest.raises(NotFoundError, match="run r and its result are no longer in the database"):
        ADD.get_output(RunResult(run="r"))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"path": "a.png"}, "path of sums.add must be a list or another iterable .*, not a str; itertools.repeat"),
        ({"size": 64}, "size of sums.add must be a list .*, not a int"),
        ({}, "needs at least one iterable argument"),
    ],
)
def test_missing_or_non_iterable_map_arguments_are_rejected(arguments: dict[str, Any], message: str) -> None:
    with pytest.raises(TypeError, match=message):
        prepare_map("sums.add", (), arguments)


@pytest.mark.parametrize("name", ["a.b", "images.thumb_nail", "images.Plots._draw_", f"x.{'y' * 128}", "a.__"])
def test_every_valid_function_name_yields_valid_workflow(name: str) -> None:
    assert (
        WorkflowDefinition.parse_json(prepare_call(name, (), {}, once=True, task={"retries": 2}).function.definition)
        .params["args"]
        .required
    )


@pytest.mark.parametrize("name", ["", "add", ".", "../x", "A B.c"])
def test_invalid_function_name_is_rejected_with_example(name: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"is not a valid function name.*images\.thumbnail"):
        WorkflowDefinition.parse_json(prepare_call(name, (), {}).function.definition)

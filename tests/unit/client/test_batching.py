"""Tests that individually submitted runs are batched into shared requests, and that each gets its own result."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.support.waiting import wait_until
from warrener.api.runs import RunRequest
from warrener.client.requests import HttpRequest
from warrener.client.submission_batcher import RunSubmissionBatcher
from warrener.core.errors import GatewayUnavailableError, InvalidWorkflowError

WORKFLOW = '{"workflow":"w","tasks":{}}'


class FakeGateway:
    """A fake gateway. If a run's key contains "bad", it rejects the whole request and reports that run's index."""

    def __init__(self) -> None:
        self.requests: list[list[str]] = []

    async def __call__(self, request: HttpRequest) -> Any:
        body = json.loads(request.body)
        runs = body.get("runs", [body])
        self.requests.append([run["key"] for run in runs])
        await asyncio.sleep(0)
        bad = [n for n, run in enumerate(runs) if "bad" in run["key"]]
        if bad:
            raise InvalidWorkflowError([f"runs[{n}]: params.x: no" if "runs" in body else "params.x: no" for n in bad])
        return {"runs": [{"id": f"id-{run['key']}", "key": run["key"]} for run in runs]}


async def submit_concurrently(batcher: RunSubmissionBatcher, *keys: str, workflow: str = WORKFLOW) -> list[Any]:
    request = (batcher.submit(workflow, "ada", RunRequest(key=key)) for key in keys)
    return await asyncio.gather(*request, return_exceptions=True)


async def test_runs_submitted_during_request_are_batched_into_next_one() -> None:
    gateway = FakeGateway()
    batcher = RunSubmissionBatcher(gateway)
    first = asyncio.create_task(batcher.submit(WORKFLOW, "ada", RunRequest(key="first")))
    await wait_until(lambda: gateway.requests)
    results = await submit_concurrently(batcher, *map(str, range(50)))
    assert [result.id for result in results] == [f"id-{n}" for n in range(50)]
    assert (await first).id == "id-first"
    assert gateway.requests == [["first"], [str(n) for n in range(50)]]


async def test_rejected_run_does_not_fail_rest_of_batch() -> None:
    gateway = FakeGateway()
    good, bad, other = await submit_concurrently(RunSubmissionBatcher(gateway), "a", "bad", "b")
    assert (good.id, other.id) == ("id-a", "id-b")
    assert isinstance(bad, InvalidWorkflowError)
    assert bad.problems == ("params.x: no",)  # The error has no batch index, as if the run had been submitted alone.
    assert gateway.requests == [["a", "bad", "b"], ["a", "b"]]


async def test_request_error_is_raised_for_every_run_in_batch() -> None:
    async def unavailable(_request: HttpRequest) -> Any:
        raise GatewayUnavailableError("away")

    assert [type(result) for result in await submit_concurrently(RunSubmissionBatcher(unavailable), "a", "b")] == [
        GatewayUnavailableError
    ] * 2


async def test_large_runs_are_split_over_several_requests() -> None:
    gateway = FakeGateway()
    batcher = RunSubmissionBatcher(gateway)
    runs = [RunRequest(key=str(n), params={"x": "x" * 100_000}) for n in range(5)]
    await asyncio.gather(*(batcher.submit(WORKFLOW, "ada", run) for run in runs))
    assert gateway.requests == [["0", "1"], ["2", "3"], ["4"]]


async def test_closing_batcher_fails_pending_submissions() -> None:
    async def never(_request: HttpRequest) -> Any:
        await asyncio.Event().wait()

    batcher = RunSubmissionBatcher(never)
    waiting = asyncio.create_task(batcher.submit(WORKFLOW, "ada", RunRequest(key="a")))
    await asyncio.sleep(0)
    await batcher.close()
    # The caller was not cancelled, so it must not get a `CancelledError`.
    with pytest.raises(GatewayUnavailableError, match="closed"):
        await waiting


async def test_unexpected_error_is_raised_to_each_submitter() -> None:
    async def broken(_request: HttpRequest) -> Any:
        raise RuntimeError("broken")

    assert [type(result) for result in await submit_concurrently(RunSubmissionBatcher(broken), "a", "b")] == [
        RuntimeError
    ] * 2


async def test_submission_cancelled_before_sending_is_not_sent() -> None:
    gateway = FakeGateway()
    batcher = RunSubmissionBatcher(gateway)
    first = asyncio.create_task(batcher.submit(WORKFLOW, "ada", RunRequest(key="first")))
    await wait_until(lambda: gateway.requests)
    late = [asyncio.create_task(batcher.submit(WORKFLOW, "ada", RunRequest(key=key))) for key in ("gone", "stays")]
    await asyncio.sleep(0)
    late[0].cancel()
    assert (await late[1]).id == "id-stays"
    assert (await first).id == "id-first"
    assert gateway.requests == [["first"], ["stays"]]


@pytest.mark.parametrize("value", ["\ud800", json.loads("[" * 240 + "]" * 240)], ids=["invalid Unicode", "depth"])
async def test_unserializable_run_does_not_fail_rest_of_batch(value: Any) -> None:
    gateway = FakeGateway()
    batcher = RunSubmissionBatcher(gateway)
    runs = [RunRequest(key="a"), RunRequest.model_construct(key="b", params={"x": value})]
    good, bad = await asyncio.gather(*(batcher.submit(WORKFLOW, "ada", run) for run in runs), return_exceptions=True)
    assert good.id == "id-a"  # type: ignore[union-attr]
    assert isinstance(bad, InvalidWorkflowError)
    assert gateway.requests == [["a"]]


async def test_workflow_error_that_resembles_run_index_fails_whole_batch() -> None:
    async def strict(_request: HttpRequest) -> Any:
        raise InvalidWorkflowError(["runs[5]: unknown field 'runs[5]'"])

    assert [type(result) for result in await submit_concurrently(RunSubmissionBatcher(strict), "a", "b")] == [
        InvalidWorkflowError
    ] * 2

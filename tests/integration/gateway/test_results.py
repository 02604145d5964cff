"""Fetching the results of many runs in one request."""

from __future__ import annotations

import asyncio
import json

import httpx
import pytest

from tests.support.databases import NOW, make_run_row, make_task_row
from tests.support.gateway import WORKFLOW, set_run_state
from warrener.client.async_client import AsyncClient
from warrener.core.task_states import TaskState
from warrener.db.base import Store
from warrener.db.changes import ChangeSet, RunChanges, TaskChanges


async def test_wait_for_results_returns_when_first_run_finishes(
    client: AsyncClient, raw: httpx.AsyncClient, store: Store
) -> None:
    runs = [run.id for run in await client.submit_many(WORKFLOW, [{"key": str(n)} for n in range(50)])]
    waiting = asyncio.create_task(raw.post("/api/v1/runs/results", json={"runs": runs, "wait": 60}, timeout=90))
    await set_run_state(store, runs[7], "cancelled")
    (result,) = (await waiting).json()
    assert (result["run"], result["state"], result["output"]) == (runs[7], "cancelled", None)


async def test_results_that_exceed_response_size_come_in_next_response(raw: httpx.AsyncClient, store: Store) -> None:
    runs = [make_run_row(str(n), state="succeeded", finished_at=NOW) for n in range(100)]
    output = json.dumps("x" * 60_000)
    tasks = [make_task_row(run.id, state=TaskState.SUCCEEDED, finished_at=NOW, output=output) for run in runs]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=runs), tasks=TaskChanges(new=tasks))))
    left = {run.id for run in runs}
    answers = 0
    while left:
        answer = await raw.post("/api/v1/runs/results", json={"runs": sorted(left), "wait": 60})
        assert len(answer.content) < 5 * 1024 * 1024
        assert {result["output"] for result in answer.json()} == {"x" * 60_000}
        left -= {result["run"] for result in answer.json()}
        answers += 1
    assert answers == 2


async def test_unknown_run_is_returned_without_waiting(raw: httpx.AsyncClient) -> None:
    answer = await raw.post("/api/v1/runs/results", json={"runs": ["0" * 16], "wait": 60})
    assert [(result["run"], result["state"]) for result in answer.json()] == [("0" * 16, None)]


async def test_response_is_empty_if_no_run_finishes_in_time(client: AsyncClient, raw: httpx.AsyncClient) -> None:
    run = await client.submit(WORKFLOW)
    for wait in (0, 0.05):
        assert (await raw.post("/api/v1/runs/results", json={"runs": [run.id, run.id], "wait": wait})).json() == []


@pytest.mark.parametrize("body", [{"runs": []}, {"runs": ["../x"]}, {"runs": ["0" * 16], "wait": 61}, {"run": "x"}])
async def test_invalid_results_request_is_rejected(raw: httpx.AsyncClient, body: dict[str, object]) -> None:
    assert (await raw.post("/api/v1/runs/results", json=body)).status_code == 422

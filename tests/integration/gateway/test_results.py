"""Fetching the results of many runs in one request."""

from __future__ import annotations

import asyncio
import json
from itertools import product

import httpx
import pytest
from sqlalchemy import Engine, event, update

from tests.support.databases import NOW, make_run_row, make_task_row
from tests.support.gateway import WORKFLOW, set_run_state
from warrener.api.runs import RunResult, SubmittedRun
from warrener.client.async_client import AsyncClient
from warrener.client.remote_function import prepare_call
from warrener.core.errors import ConflictError, GatewayUnavailableError
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db import tables
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, RunCommandChanges, TaskChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand
from warrener_services.gateway.queries import runs as run_queries


async def test_wait_for_results_returns_when_first_run_finishes(
    client: AsyncClient, raw: httpx.AsyncClient, store: Store
) -> None:
    runs = [run.id for run in await client.submit_many(WORKFLOW, [{"key": str(n)} for n in range(50)])]
    waiting = asyncio.create_task(raw.post("/api/v1/runs/results", json={"runs": runs, "wait": 60}, timeout=90))
    await set_run_state(store, runs[7], "cancelled")
    (result,) = (await waiting).json()
    assert (result["run"], result["state"], result["outputs"]) == (runs[7], "cancelled", None)


@pytest.mark.slow
async def test_results_that_exceed_response_size_come_in_next_response(raw: httpx.AsyncClient, store: Store) -> None:
    runs = [make_run_row(str(n), state="succeeded", finished_at=NOW) for n in range(100)]
    output = json.dumps("x" * 60_000)
    tasks = [make_task_row(run.id, state=TaskState.SUCCEEDED, finished_at=NOW, output=output) for run in runs]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=runs), tasks=TaskChanges(new=tasks))))
    left = {run.id for run in runs}
    answers = 0
    while left:
        answer = await raw.post("/api/v1/runs/results", json={"runs": sorted(left), "wait": 60})
        assert len(answer.content) < 2 * 1024 * 1024
        assert {result["outputs"]["t0"] for result in answer.json()} == {"x" * 60_000}
        left -= {result["run"] for result in answer.json()}
        answers += 1
    assert answers == 6


async def test_unknown_run_is_returned_without_waiting(raw: httpx.AsyncClient) -> None:
    answer = await raw.post("/api/v1/runs/results", json={"runs": ["0" * 16], "wait": 60})
    assert [(result["run"], result["state"]) for result in answer.json()] == [("0" * 16, None)]


async def test_response_is_empty_if_no_run_finishes_in_time(client: AsyncClient, raw: httpx.AsyncClient) -> None:
    run = await client.submit(WORKFLOW)
    for wait in (0, 0.05):
        assert (await raw.post("/api/v1/runs/results", json={"runs": [run.id, run.id], "wait": wait})).json() == []


@pytest.mark.sampled
@pytest.mark.parametrize("body", [{"runs": []}, {"runs": ["../x"]}, {"runs": ["0" * 16], "wait": 61}, {"run": "x"}])
async def test_invalid_results_request_is_rejected(raw: httpx.AsyncClient, body: dict[str, object]) -> None:
    assert (await raw.post("/api/v1/runs/results", json=body)).status_code == 422


async def insert_succeeded_run(store: Store, size: int) -> str:
    run = make_run_row(state="succeeded", finished_at=NOW, tasks=size)
    tasks = [make_task_row(run.id, n, state=TaskState.SUCCEEDED, finished_at=NOW, output=str(n)) for n in range(size)]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[run]), tasks=TaskChanges(new=tasks))))
    return run.id


async def test_result_takes_two_statements(client: AsyncClient, store: Store) -> None:
    submitted = SubmittedRun(id=await insert_succeeded_run(store, 30), key="k", new=True)
    run, statements = client._create_handle(submitted), []

    def record(_connection, _cursor, statement, parameters, *_) -> None:
        if run.id in str(parameters):
            statements.append(statement)

    event.listen(Engine, "before_cursor_execute", record)
    try:
        assert await run.result() == {f"t{n}": n for n in range(30)}
    finally:
        event.remove(Engine, "before_cursor_execute", record)
    assert len(statements) == 2


async def test_finished_run_has_a_result_despite_a_pending_command(client: AsyncClient, store: Store) -> None:
    run = await client.get_run(await insert_succeeded_run(store, 1))
    command = NewRunCommand(run.id, "pause", NOW, None, "{}")
    await store.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    assert await run.result(timeout=0) == {"t0": 0}


async def test_outputs_that_are_too_large_raise_an_error_but_do_not_affect_waiting(
    client: AsyncClient, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run_queries, "_MAX_RUN_OUTPUT_CHARS", 5)
    run = await client.get_run(await insert_succeeded_run(store, 6))
    assert (await run.wait()).state == "succeeded"
    with pytest.raises(ConflictError, match="fetch the tasks individually"):
        await run.result()


@pytest.mark.slow
async def test_result_of_corrupt_run_agrees_with_its_status(
    client: AsyncClient, raw: httpx.AsyncClient, store: Store
) -> None:
    run = await client.get_run(await insert_succeeded_run(store, 1))
    for state, finished_at, failed in product(("failed", "running", "succeeded"), (NOW, None), (0, 1)):
        change = update(tables.runs).values(state=state, finished_at=finished_at, failed=failed)
        await store.transact(lambda tx, change=change: tx.runs._connection.execute(change))  # type: ignore[misc]
        status = await run.status()
        expected = [(status.state, {"t0": 0} if status.state == "succeeded" else None)] if status.is_finished else []
        results = (await raw.post("/api/v1/runs/results", json={"runs": [run.id], "wait": 0})).json()
        assert [(result["state"], result["outputs"]) for result in results] == expected


async def test_output_that_cannot_be_encoded_fails_only_its_own_result(
    client: AsyncClient, raw: httpx.AsyncClient, store: Store
) -> None:
    good, bad = await insert_succeeded_run(store, 1), make_run_row("bad", state="succeeded", finished_at=NOW, tasks=1)
    task = make_task_row(bad.id, state=TaskState.SUCCEEDED, finished_at=NOW, output=json.dumps("\ud800"))
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[bad]), tasks=TaskChanges(new=[task]))))
    response = await raw.post("/api/v1/runs/results", json={"runs": [good, bad.id]})
    results = {result["run"]: RunResult(**result) for result in response.raise_for_status().json()}
    assert prepare_call("m.f", (), {}).function.get_output(results[good]) == 0
    with pytest.raises(GatewayUnavailableError, match="cannot return its output"):
        prepare_call("m.f", (), {}).function.get_output(results[bad.id])
    with pytest.raises(GatewayUnavailableError):
        await (await client.get_run(bad.id)).result()

"""Reading, following and downloading both streams of a log through the gateway."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import httpx
import pytest
from typer.testing import CliRunner

from tests.support.databases import make_run_row, make_task_row
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import NotFoundError
from warrener.messages.reports import MAX_LOG_CHUNK_CHARS, MAX_LOG_HEAD_CHARS
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import TaskState
from warrener_services.cli.__main__ import app
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import AttemptChanges, ChangeSet, RunChanges, TaskChanges
from warrener_services.control_plane.db.rows.logs_and_messages import LogChunkRow
from warrener_services.control_plane.db.rows.tasks import ConditionalTaskUpdate
from warrener_services.gateway.queries.logs import build_log_page
from warrener_services.gateway.queries.runs import find_log_source


@dataclass
class RunningTask:
    store: Store
    http: httpx.AsyncClient
    run: RunId

    async def write(self, *chunks: tuple[str, int, str, int]) -> None:
        rows = [LogChunkRow(self.run, 0, 1, *chunk) for chunk in chunks]
        await self.store.transact(lambda tx: tx.write(ChangeSet(attempts=AttemptChanges(logs=rows))))

    async def get(self, route: str, **query: Any) -> httpx.Response:
        response = await self.http.get(f"/api/v1/runs/{self.run}/tasks/a/logs{route}", params=query, timeout=90)
        return response.raise_for_status()

    async def read(self, **query: Any) -> Any:
        return (await self.get("", **query)).json()


@pytest.fixture
async def task(raw: httpx.AsyncClient, store: Store) -> RunningTask:
    row = make_run_row(state="running", tasks=1)
    tasks = [make_task_row(row.id, 0, name="a", state=TaskState.RUNNING, attempt=1)]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[row]), tasks=TaskChanges(new=tasks))))
    return RunningTask(store, raw, row.id)


async def test_streams_are_merged_without_overlaps_and_with_their_gaps(task: RunningTask) -> None:
    await task.write(
        ("stdout", 0, "one\n", 0), ("stderr", 0, "two\n", 4), ("stdout", 2, "e\n3\n", 6), ("stdout", 9, "end\n", 13)
    )
    expected = [("stdout", "one\n", 0), ("stderr", "two\n", 0), ("stdout", "3\n", 0), ("stdout", "end\n", 3)]
    assert [tuple(chunk.values()) for chunk in (await task.read())["chunks"]] == expected
    assert [chunk["text"] for chunk in (await task.read(tail=9))["chunks"]] == ["wo\n", "3\n", "end\n"]
    assert (await task.get("/text")).text == "one\ntwo\n3\n\n[3 characters are missing here]\nend\n"
    assert (await task.get("/text", stream="stderr")).text == "two\n"

    def read_in_pages(tx: Transaction, limit: int) -> list[tuple[str, str, int]]:
        (row,) = tx.tasks.load([TaskRef(task.run, 0)]).values()
        found, starts = [], {"stdout": 0, "stderr": 0}
        while True:
            page = build_log_page(tx, row, find_log_source(tx, row, None), starts, limit)
            found += [(chunk.stream, chunk.text, chunk.missing) for chunk in page.chunks]
            starts = {"stdout": page.next_stdout, "stderr": page.next_stderr}
            if not page.has_more:
                return found

    assert await task.store.read(lambda tx: [read_in_pages(tx, limit) for limit in (1, 2, 3)]) == [expected] * 3


async def test_waiting_request_returns_new_output_and_then_the_end(task: RunningTask) -> None:
    assert (await task.read(wait_s=0.01))["chunks"] == []
    page, _ = await asyncio.gather(task.read(wait_s=60), task.write(("stderr", 0, "hello", 0)))
    assert ([chunk["text"] for chunk in page["chunks"]], page["open"]) == (["hello"], True)

    ended = make_task_row(task.run, 0, name="a", state=TaskState.SUCCEEDED, attempt=1)
    changes = ChangeSet(tasks=TaskChanges(updated=[ConditionalTaskUpdate(ended, TaskState.RUNNING, 1)]))
    page, _ = await asyncio.gather(
        task.read(wait_s=60, stderr_start=page["next_stderr"]), task.store.transact(lambda tx: tx.write(changes))
    )
    assert (page["chunks"], page["open"]) == ([], False)


async def test_client_reads_a_log_in_pages_and_as_text(task: RunningTask, client: AsyncClient) -> None:
    await task.write(("stdout", 0, "one\n", 0), ("stderr", 0, "two\n", 4))
    for query, texts in (
        ({"wait_s": 60}, ["one\n", "two\n"]),
        ({"stdout_start": 4}, ["two\n"]),
        ({"tail": 2}, ["o\n"]),
    ):
        assert [chunk.text for chunk in (await client.get_log_page(task.run, "a", **query)).chunks] == texts
    assert [await client.get_logs(task.run, "a", stream=name) for name in (None, "stderr")] == [
        "one\ntwo\n",
        "two\n",
    ]
    with pytest.raises(NotFoundError):
        await client.get_logs(task.run, "b")


async def test_cli_marks_lost_output(task: RunningTask, settings: Settings) -> None:
    await task.write(("stdout", 0, "one\n", 0), ("stdout", 7, "end\n", 7))
    runner = CliRunner(env={"WARRENER_GATEWAY": settings.listen_url})
    done = await asyncio.to_thread(runner.invoke, app, ["logs", task.run, "a"])
    assert (done.stdout, done.stderr) == ("one\nend\n", "\n[3 characters of stdout are missing here]\n")


async def test_log_says_when_its_worker_has_stopped_sending(task: RunningTask) -> None:
    starts = range(0, MAX_LOG_HEAD_CHARS, MAX_LOG_CHUNK_CHARS)
    await task.write(*(("stdout", start, "x" * MAX_LOG_CHUNK_CHARS, start) for start in starts[:-1]))
    assert not (await task.read(tail=1))["live_limit_reached"]
    await task.write(("stderr", 0, "x" * MAX_LOG_CHUNK_CHARS, starts[-1]))
    assert (await task.read(tail=1))["live_limit_reached"]
    assert (await task.get("/text")).text.endswith("x\n[the rest of the log is available when the attempt ends]\n")

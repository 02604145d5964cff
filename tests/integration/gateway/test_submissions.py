"""Accepted submissions are committed once per idempotency key, and invalid ones are rejected with a clear error."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.gateway import WORKFLOW, load_run, make_settings, run_gateway
from warrener.api.runs import RunRequest
from warrener.broker.base import BrokerDelivery
from warrener.broker.factory import open_broker
from warrener.broker.topology import get_control_queue
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import InvalidWorkflowError
from warrener.messages.base import decode
from warrener.messages.control import SchedulerWakeupMessage
from warrener.model.ids import get_run_shard
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.store import SqlStore


async def test_accepted_run_is_committed_before_response(client: AsyncClient, store: Store) -> None:
    submitted = await client.submit(WORKFLOW, {"day": "sunday"}, key="k", owner="ada", priority=7)
    row = await load_run(store, submitted.id)
    assert (row.owner, row.key, row.state, row.priority) == ("ada", "k", "accepted", 7)
    assert row.params == '{"day":"sunday"}'
    accepted = await store.read(lambda tx: tx.runs.list_accepted(range(16), 10))
    assert [run.id for run, _ in accepted] == [submitted.id]


async def test_same_key_returns_same_run(client: AsyncClient) -> None:
    first = await client.submit(WORKFLOW, key="k", owner="ada")
    again = await client.submit(WORKFLOW, key="k", owner="ada")
    other = await client.submit(WORKFLOW, key="k", owner="grace")
    assert (first.new, again.new, other.new) == (True, False, True)
    assert first.id == again.id != other.id


async def test_concurrent_submissions_with_same_key_create_one_run(client: AsyncClient, store: Store) -> None:
    runs = await asyncio.gather(*(client.submit(WORKFLOW, key="k", owner="ada") for _ in range(20)))
    assert len({run.id for run in runs}) == 1
    assert sum(run.new for run in runs) == 1
    assert len(await store.read(lambda tx: tx.runs.list_accepted(range(16), 10))) == 1


async def test_reused_key_reports_how_existing_run_differs(client: AsyncClient) -> None:
    first = await client.submit(WORKFLOW, {"day": "sunday"}, key="k", owner="ada")
    same = await client.submit(WORKFLOW, {"day": "sunday"}, key="k", owner="ada")
    other_day = await client.submit(WORKFLOW, {"day": "monday"}, key="k", owner="ada")
    other = await client.submit({**WORKFLOW, "workflow": "others"}, {"day": "sunday"}, key="k", owner="ada")
    assert {run.id for run in (same, other_day, other)} == {first.id}
    assert (first.note, same.note) == ("", "")
    assert "different parameters" in other_day.note
    assert "a different workflow" in other.note


@pytest.mark.slow
async def test_concurrent_submissions_share_commits(raw: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch) -> None:
    commits = 0
    apply = SqlStore.apply

    async def counted(self: SqlStore, work: Any) -> Any:
        nonlocal commits
        commits += 1
        return await apply(self, work)

    monkeypatch.setattr(SqlStore, "apply", counted)
    bodies = [{"workflow": WORKFLOW, "key": f"k{n % 30}", "owner": "ada"} for n in range(40)]
    answers = await asyncio.gather(*(raw.post("/api/v1/runs", json=body) for body in bodies))
    assert {answer.status_code for answer in answers} == {202}
    runs = [answer.json()["runs"][0] for answer in answers]
    assert len({run["id"] for run in runs}) == sum(run["new"] for run in runs) == 30
    assert commits < 20


async def test_failed_write_affects_only_its_own_submission(raw: httpx.AsyncClient, store: Store) -> None:
    bodies = [{"workflow": WORKFLOW, "key": f"k{n}", "owner": "ada"} for n in range(12)]
    assert (await raw.post("/api/v1/runs", json=bodies[6])).status_code == 202
    damage = "UPDATE runs SET params = '{' WHERE key = 'k6'"
    await store.transact(lambda tx: tx.runs._connection.exec_driver_sql(damage))  # type: ignore[attr-defined]
    bodies[6]["params"] = {"day": "sunday"}
    answers = await asyncio.gather(*(raw.post("/api/v1/runs", json=body) for body in bodies))
    assert [answer.status_code for answer in answers] == [202] * 6 + [500] + [202] * 5


@pytest.mark.slow
async def test_large_workflow_is_accepted_without_blocking_other_requests(client: AsyncClient) -> None:
    tasks = {f"t{n}": {"call": {"function": "app.noop", "args": {"x": "x" * 200}}} for n in range(5_000)}
    submitting = asyncio.create_task(client.submit({"workflow": "large", "tasks": tasks}))
    waits_s = [0.0]
    while not submitting.done():
        started_s = asyncio.get_running_loop().time()
        await client.list_runs()
        waits_s.append(asyncio.get_running_loop().time() - started_s)
        await asyncio.sleep(0.05)
    assert (await submitting).new
    assert max(waits_s) < 2
    tasks["t7"]["call"]["function"] = 7  # type: ignore[assignment]
    with pytest.raises(InvalidWorkflowError, match=r"t7.*function"):
        await client.submit({"workflow": "large", "tasks": tasks})


async def test_two_gateways_create_one_run_for_same_key(
    client: AsyncClient, settings: Settings, tmp_path: Path
) -> None:
    other = make_settings(tmp_path, listen=f"unix:{tmp_path / 'other.sock'}")
    async with run_gateway(other) as second:
        both = [client, second] * 10
        runs = await asyncio.gather(*(item.submit(WORKFLOW, key="k", owner="ada") for item in both))
    assert len({run.id for run in runs}) == 1


async def test_batch_is_accepted_atomically(client: AsyncClient) -> None:
    request = [RunRequest(key=f"k{n}", params={"day": f"{n}"}) for n in range(5)]
    runs = await client.submit_many(WORKFLOW, [*request, request[0]], owner="ada")
    assert [run.new for run in runs] == [True] * 5 + [False]
    assert runs[0].id == runs[-1].id
    with pytest.raises(InvalidWorkflowError, match=r"runs\[1\]: params.day: .*text"):
        await client.submit_many(WORKFLOW, [RunRequest(key="x"), RunRequest(key="y", params={"day": [1]})], owner="ada")
    assert len((await client.list_runs()).runs) == 5


async def test_all_workflow_problems_are_reported(client: AsyncClient) -> None:
    wrong = {"workflow": "plots", "tasks": {"a": {"need": []}, "b": {"argv": "x"}}}
    with pytest.raises(InvalidWorkflowError) as caught:
        await client.submit(wrong, owner="ada")
    assert any("unknown field 'need'; did you mean 'needs'?" in problem for problem in caught.value.problems)
    assert any("tasks.b.argv" in problem for problem in caught.value.problems)


async def test_yaml_text_is_accepted_and_errors_have_line_numbers(raw: httpx.AsyncClient) -> None:
    text = "workflow: hello\ntasks:\n  a:\n    argv: [echo]\n"
    assert (await raw.post("/api/v1/runs", json={"workflow": text})).status_code == 202
    answer = await raw.post("/api/v1/runs", json={"workflow": text.replace("argv", "arg")})
    assert answer.status_code == 422
    assert "workflow:4" in answer.json()["problems"][-1]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("body", "status", "message"),
    [
        (b"{", 400, "the body is not valid JSON"),
        (b"", 400, "the body is missing"),
        (b'{"workflow": "\xff"}', 400, "the body is not valid JSON"),
        (b"[]", 422, "expected a JSON object"),
        (b'{"workflow": {}, "parms": {}}', 422, "parms: there is no such field; did you mean 'params'?"),
        (b'{"key": "k"}', 422, "workflow: this field is missing"),
        (b'{"workflow": {}, "owner": "Ada Lovelace"}', 422, "owner: "),
    ],
)
async def test_unreadable_body_is_rejected_with_clear_error(
    raw: httpx.AsyncClient, body: bytes, status: int, message: str
) -> None:
    answer = await raw.post("/api/v1/runs", content=body, headers={"Content-Type": "application/json"})
    assert answer.status_code == status
    assert message in answer.json()["problems"][0]


@pytest.mark.parametrize("path", ["/api/v1/runs", "/api/v1/alerts/1/ack"])
async def test_malformed_json_and_wrong_content_type_have_different_statuses(raw: httpx.AsyncClient, path: str) -> None:
    for content, content_type, status in (
        (b"{", "application/json", 400),
        (b'{"by": "\xff"}', "application/json", 400),
        (b"{}", "text/plain", 415),
        (b"{}", "", 415),
        (b"{}", "application/json; charset=utf-8", 422),
    ):
        answer = await raw.post(path, content=content, headers={"Content-Type": content_type} if content_type else {})
        assert answer.status_code == status, (content, content_type)
        assert answer.json()["problems"]


@pytest.mark.parametrize("moment", ["9999-12-31T23:59:59-14:00", "0001-01-01T00:00:00+23:59"])
async def test_out_of_range_logical_time_is_rejected(client: AsyncClient, raw: httpx.AsyncClient, moment: str) -> None:
    answer = await raw.post("/api/v1/runs", json={"workflow": WORKFLOW, "params": {"day": "d"}, "logical_time": moment})
    assert answer.status_code == 422
    assert "a timestamp must be between 0002-01-01 and 9998-12-31" in answer.json()["problems"][0]
    submitted = await client.submit(WORKFLOW, {"day": "d"}, owner="ada")
    assert [run.id for run in (await client.list_runs()).runs] == [submitted.id]


async def test_submit_and_cancel_wake_shard_leader(client: AsyncClient, settings: Settings) -> None:
    broker = open_broker(settings.broker, name="scheduler")
    try:
        subscription = await broker.subscribe([get_control_queue("scheduler", "wake")], prefetch=10)
        submitted = await client.submit(WORKFLOW, owner="ada")
        assert await _woken(await subscription.receive(1)) == [get_run_shard(submitted.id)]
        await client.cancel(submitted.id)
        assert await _woken(await subscription.receive(1)) == [get_run_shard(submitted.id)]
    finally:
        await broker.close()


async def _woken(deliveries: Any) -> list[int]:
    delivery: BrokerDelivery = deliveries[0]
    return decode(delivery.kind, delivery.body, SchedulerWakeupMessage).shards


async def test_run_keeps_tags_and_note_from_first_submission(client: AsyncClient) -> None:
    first = await client.submit(WORKFLOW, {"day": "sunday"}, key="k", tags=["nightly", "north"], note="new masks")
    await client.submit(WORKFLOW, {"day": "sunday"}, key="k", tags=["other"])
    await client.submit_many(WORKFLOW, [RunRequest(key="plain"), RunRequest(key="many", tags=["nightly"])])
    detail = await client.get_status(first.id)
    assert (detail.tags, detail.note) == (["nightly", "north"], "new masks")
    assert [run.key for run in (await client.list_runs(tags=["nightly"])).runs] == ["many", "k"]
    assert [run.key for run in (await client.list_runs(tags=["nightly"], params={"day": "sunday"})).runs] == ["k"]
    assert not (await client.list_runs(tags=["other"])).runs
    assert not (await client.list_runs(outputs={"day": "sunday"})).runs


async def test_tags_and_notes_have_size_limits(client: AsyncClient, raw: httpx.AsyncClient) -> None:
    for wrong in ("two words", "a,b", "", "a" * 65):
        with pytest.raises(InvalidWorkflowError, match=r"tags\.0: .*a tag must have up to 64 characters"):
            await client.submit(WORKFLOW, tags=[wrong])
    for fields in ({"tags": [str(n) for n in range(21)]}, {"note": "a" * 1001}):
        assert (await raw.post("/api/v1/runs", json={"workflow": WORKFLOW, **fields})).status_code == 422
    answer = await raw.get("/api/v1/runs", params={"param": "year"})
    assert (answer.status_code, "expected NAME=VALUE, got the text 'year'" in answer.text) == (422, True)

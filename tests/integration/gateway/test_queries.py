"""The gateway's read API: runs, wait explanations, workers, live configuration and the OpenAPI document."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path

import httpx
import pytest

from tests.support.gateway import NOW, WORKFLOW, load_run, make_settings, run_gateway, set_run_state
from warrener.api.kinds import KINDS
from warrener.broker.factory import open_broker
from warrener.broker.topology import EVENTS_EXCHANGE
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import (
    ConflictError,
    GatewayUnavailableError,
    InvalidRequestError,
    NotFoundError,
    TaskFailedError,
    WarrenerError,
)
from warrener.messages.base import encode
from warrener.messages.events import StateChangeEvent, StateChangeEventBatch
from warrener.messages.heartbeats import Heartbeat
from warrener.model.ids import get_creation_key
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.rows.workers import WorkerRow
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.db.tables import restore_points


async def test_run_is_found_by_id_prefix(client: AsyncClient) -> None:
    submitted = await client.submit(WORKFLOW, {"day": "d"}, owner="ada")
    found = await client.get_status(submitted.id[:3].upper())
    assert (found.id, found.state, found.params, found.tasks) == (submitted.id, "accepted", {"day": "d"}, [])


async def test_ambiguous_id_prefix_is_rejected(client: AsyncClient) -> None:
    by_prefix: dict[str, str] = {}
    while (run := (await client.submit(WORKFLOW, owner="ada")).id)[0] not in by_prefix:
        by_prefix[run[0]] = run
    first, second = sorted([run, by_prefix[run[0]]])
    with pytest.raises(ConflictError, match=f"several run IDs start with {run[0]}: {first}.*{second}"):
        await client.get_status(run[0])


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("name", "error", "message"),
    [
        ("zzzz", NotFoundError, "there is no run zzzz"),
        ("abc", NotFoundError, "there is no run abc"),
        ("UPPER!", NotFoundError, "not a valid run ID"),
        ("%", NotFoundError, "not a valid run ID"),
        ("x" * 100, NotFoundError, "not a valid run ID"),
    ],
)
async def test_unknown_or_invalid_run_id_is_reported(
    client: AsyncClient, name: str, error: type[WarrenerError], message: str
) -> None:
    with pytest.raises(error, match=message):
        await client.get_status(name)


async def test_runs_are_listed_newest_first_in_pages(client: AsyncClient) -> None:
    runs = [await client.submit(WORKFLOW, owner="ada") for _ in range(5)]
    first = await client.list_runs(owner="ada", limit=3)
    rest = await client.list_runs(owner="ada", limit=3, before=first.next)
    listed = [run.id for run in [*first.runs, *rest.runs]]
    assert listed == sorted((run.id for run in runs), key=get_creation_key, reverse=True)
    assert rest.next is None
    assert (await client.list_runs(owner="grace")).runs == []


async def test_unknown_filter_is_rejected(raw: httpx.AsyncClient) -> None:
    answer = await raw.get("/api/v1/runs", params={"stat": "failed"})
    assert answer.status_code == 422
    assert answer.json()["problems"] == ["stat: there is no such field; did you mean 'state'?"]
    answer = await raw.post("/api/v1/cleanups", json={"dry_rn": True})
    assert answer.json()["problems"] == ["dry_rn: there is no such field; did you mean 'dry_run'?"]


async def test_number_too_large_for_column_is_rejected(raw: httpx.AsyncClient) -> None:
    assert (await raw.get("/api/v1/alerts", params={"before": f"{2**62}"})).status_code == 200
    answer = await raw.get("/api/v1/alerts", params={"before": f"{10**30}"})
    assert answer.status_code == 422
    assert answer.json()["problems"][0].startswith("before: ")


async def test_long_poll_returns_when_run_changes(client: AsyncClient, settings: Settings, store: Store) -> None:
    submitted = await client.submit(WORKFLOW, owner="ada")
    seen = (await client.get_status(submitted.id)).etag
    waiting = asyncio.create_task(client.get_status(submitted.id, wait_s=30, etag=seen))
    await set_run_state(store, submitted.id, "failed")
    await _publish_event(settings, submitted.id)
    async with asyncio.timeout(5):
        assert (await waiting).state == "failed"


async def _publish_event(settings: Settings, run_id: str) -> None:
    from warrener.broker.base import Message

    broker = open_broker(settings.broker, name="scheduler")
    event = StateChangeEvent(run=run_id, owner="ada", state="failed", at=NOW)
    body = encode(StateChangeEventBatch(events=[event]))
    await broker.publish(Message(EVENTS_EXCHANGE, "runs", StateChangeEventBatch.KIND, body, "m1", mandatory=False))
    await broker.close()


async def test_long_poll_returns_unchanged_status_on_timeout(client: AsyncClient) -> None:
    submitted = await client.submit(WORKFLOW, owner="ada")
    seen = (await client.get_status(submitted.id)).etag
    assert (await client.get_status(submitted.id, wait_s=0.1, etag=seen)).etag == seen
    async with asyncio.timeout(1):
        assert (await client.get_status(submitted.id, wait_s=30, etag="something older")).etag == seen


async def test_wait_returns_when_run_finishes_or_raises_on_timeout(client: AsyncClient, store: Store) -> None:
    submitted = await client.submit(WORKFLOW, owner="ada")
    with pytest.raises(TimeoutError, match="still accepted; the run was not cancelled"):
        await submitted.wait(0.1)
    await set_run_state(store, submitted.id, "cancelled")
    assert (await submitted.wait(5)).state == "cancelled"
    with pytest.raises(TaskFailedError, match="was cancelled"):
        await submitted.result(5)
    await set_run_state(store, submitted.id, "succeeded")
    assert await submitted.result(timedelta(seconds=5)) == {}


async def test_shutdown_ends_long_polls(settings: Settings) -> None:
    async with AsyncClient(settings.listen_url) as polling_client:
        async with run_gateway(settings) as client:
            submitted = await client.submit(WORKFLOW, owner="ada")
            seen = (await polling_client.get_status(submitted.id)).etag
            waiting = asyncio.create_task(polling_client.get_status(submitted.id, wait_s=30, etag=seen))
            await client.get_health()
        async with asyncio.timeout(5):
            (result,) = await asyncio.gather(waiting, return_exceptions=True)
    assert isinstance(result, GatewayUnavailableError) or result.etag == seen


@pytest.mark.parametrize(("age_min", "expected"), [(1, "just been restored"), (11, "no scheduler has picked it up")])
async def test_why_explains_the_wait_after_a_restore(tmp_path: Path, age_min: int, expected: str) -> None:
    settings = make_settings(tmp_path, lease="10m")
    async with run_gateway(settings) as client, open_store(settings.store_url) as store:
        run = await load_run(store, (await client.submit(WORKFLOW, owner="ada")).id)
        point = {"number": 1, "last_run": run.id, "at": run.accepted_at - timedelta(minutes=age_min)}
        await store.transact(lambda tx: tx.runs._connection.execute(restore_points.insert(), point))
    async with run_gateway(settings) as client:
        assert expected in (await client.explain_run(run.id)).explanation


async def test_why_explains_what_run_waits_for(client: AsyncClient) -> None:
    submitted = await client.submit(WORKFLOW, owner="ada")
    assert "no scheduler has picked it up" in (await client.explain_run(submitted.id)).explanation
    with pytest.raises(NotFoundError, match="no tasks yet"):
        await client.explain_task(submitted.id, "plot")


async def test_workers_are_listed_from_their_table(client: AsyncClient, store: Store) -> None:
    heartbeat = Heartbeat(
        worker="job-a", instance_id="b", seq=1, task_kind=TaskKind.JOB, site="local", host="a", slots=4, free=3
    )  # fmt: skip
    row = WorkerRow.from_heartbeat(heartbeat, await store.now())
    await store.transact(lambda tx: tx.workers.save([row]))
    found = await client.list_workers()
    assert [(worker.name, worker.kind, worker.free, worker.state) for worker in found] == [("job-a", "job", 3, "up")]


@pytest.mark.slow
async def test_openapi_document_and_workflow_schema_are_served(raw: httpx.AsyncClient) -> None:
    described = (await raw.get("/api/v1/openapi.json")).json()
    assert described["info"]["title"] == "Warrener"
    assert {
        "/api/v1/runs",
        "/api/v1/runs/{run}",
        "/api/v1/runs/{run}/tasks/{name}/logs",
        "/api/v1/dead-letters/{name}/replay",
    } <= set(described["paths"])
    assert (await raw.get("/api/v1/schema")).json()["properties"]["tasks"]


async def test_openapi_has_security_scheme_error_responses_and_operation_ids(
    raw: httpx.AsyncClient,
) -> None:
    described = (await raw.get("/api/v1/openapi.json")).json()
    assert described["components"]["securitySchemes"]["token"]["scheme"] == "bearer"
    assert described["security"] == [{"token": []}]
    operations = [item for path in described["paths"].values() for item in path.values()]
    names = [operation["operationId"] for operation in operations]
    assert len(set(names)) == len(names)
    methods = {name for name in dir(AsyncClient) if name[0] != "_"}
    without_client_method = {
        "cancel_application_run",
        "download_archive",
        "download_chunks",
        "download_content",
        "download_log",
        "download_run_value",
        "find_missing",
        "find_missing_results",
        "get_application",
        "get_application_run",
        "get_directory_access",
        "get_file_page",
        "get_manifest",
        "get_output_page",
        "get_schema",
        "ingest_raw",
        "list_application_runs",
        "list_applications",
        "poll_results",
        "receive_webhook",
        "register_manifest",
        "restart_worker",
        "start_application",
        "stream_events",
        "upload_chunks",
        "upload_content",
        "upload_piece",
        "upload_result",
    }
    with_common_verb = {
        f"{verb}_{kind.plural if verb == 'list' else kind.name}".replace("-", "_")
        for kind in KINDS.values()
        for verb in kind.operations
    }
    assert set(names) - methods - with_common_verb == without_client_method
    assert with_common_verb <= set(names)
    assert [path for path in described["paths"] if not path.startswith("/api/v1/")] == ["/health"]
    statuses = {"400", "401", "404", "408", "409", "413", "415", "422", "429", "503"}
    assert all(statuses <= set(operation["responses"]) for operation in operations)


async def test_only_live_settings_can_be_configured(client: AsyncClient) -> None:
    assert await client.get("settings") == []
    await client.apply({"settings": {"log": "debug"}})
    (set_,) = await client.get("settings")
    assert (set_.name, set_.value, set_.version) == ("log", "debug", 1)
    await client.delete("setting/log")
    assert await client.get("settings") == []
    for name, value, part in (
        ("log", "loud", "expected 'debug', 'info', 'warning' or 'error'"),
        ("lease", "60s", "read only when a service starts: set WARRENER_LEASE"),
        ("burrow", "deep", "there is no setting"),
    ):
        with pytest.raises(InvalidRequestError, match=part):
            await client.apply({"settings": {name: value}})


async def test_member_list_is_empty_without_gossip(client: AsyncClient) -> None:
    assert await client.get("members") == []

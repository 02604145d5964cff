"""The audit log of a real gateway."""

from __future__ import annotations

import re
from pathlib import Path

import httpx

from tests.support.gateway import TOKEN, WORKFLOW, make_http_client, make_settings, run_gateway
from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.rows.audit import AuditEventFilter
from warrener_services.gateway.app import build_openapi_document

CANARY = "canary-7f3a9c"
UPLOADS = ("missing", "chunks", "contents/x", "pieces/x", "manifests/x/missing", "manifests/x/contents/x")
READ_ONLY = {
    "/api/v1/runs/results",
    "/api/v1/dry-runs",
    *(f"/api/v1/uploads/{path}" for path in (*UPLOADS, "state-key")),
}
EVERYTHING = AuditEventFilter(None, 1000)


async def test_every_changing_route_is_recorded_without_secrets(tmp_path: Path) -> None:
    settings, expected = make_settings(tmp_path, token=TOKEN), []
    body = {"value": CANARY, "token": CANARY, "params": {"name": CANARY}, "name": {"nested": CANARY}}
    async with run_gateway(settings) as client, make_http_client(settings) as http:
        for template, operations in build_openapi_document()["paths"].items():
            path = re.sub(r"\{\w+\}", "x", template.replace("{token}", CANARY))
            for method in operations.keys() - {"get"}:
                for token, user in ((TOKEN, "local"), (CANARY, "")):
                    response = await http.request(method, f"{path}?key={CANARY}", json=body, headers=bearer(token))
                    if path not in READ_ONLY:
                        expected.append((user, method.upper(), path.replace(CANARY, "***"), response.status_code))
        await client.list_runs()
        events = await client.get("audit-events", limit=1000)
    assert len(expected) > 100
    assert [(event.user, event.method, event.path, event.status) for event in reversed(events)] == expected
    assert not [event for event in events if CANARY in event.model_dump_json()]


async def test_hostile_text_is_stored_short_and_printable(client: AsyncClient, raw: httpx.AsyncClient) -> None:
    headers = {"Content-Type": "application/json"}
    await raw.put(
        "/api/v1/subscriptions/%00%1b[2J%0a" + "x" * 5000, content=rb'{"name": "\ud800\u0000\n"}', headers=headers
    )
    await raw.post("/api/v1/runs", content=b"[" * 100_000, headers=headers)
    events = await client.get("audit-events")
    assert len(events) == 2
    for event in events:
        text = event.format_request() + event.format_detail()
        assert text.isprintable()
        assert len(text) < 300


async def test_events_are_written_in_the_background_and_at_shutdown(settings: Settings, store: Store) -> None:
    async with run_gateway(settings) as client:
        await client.submit(WORKFLOW)
        await wait_until(lambda: store.read(lambda tx: tx.audit.find(EVERYTHING)), bool)
        run = await client.submit(WORKFLOW)
    last, _ = await store.read(lambda tx: tx.audit.find(EVERYTHING))
    assert (last.project, last.status) == ("default", 202)
    assert run.id in last.detail


async def test_maintainers_see_exactly_the_events_of_their_projects(
    client: AsyncClient, raw: httpx.AsyncClient, store: Store
) -> None:
    roles = {
        "ada": {"north": "maintainer", "south": "submitter"},
        "bob": {"south": "maintainer"},
        "vic": {"north": "viewer"},
    }
    tokens = {name: await create_user(store, name, held) for name, held in roles.items()}

    async def send(user: str, method: str, path: str, **body: object) -> httpx.Response:
        return await raw.request(method, f"/api/v1{path}", json=body or None, headers=bearer(tokens[user]))

    async def read_log(user: str) -> list[tuple[str, int, object]]:
        events = (await send(user, "GET", "/audit-events")).json()
        return [(event["user"], event["status"], event["detail"].get("runs")) for event in reversed(events)]

    north, south = [(await client.submit(WORKFLOW, project=name, owner="eve")).id for name in ("north", "south")]
    await send("vic", "POST", "/runs", workflow=WORKFLOW)
    await send("vic", "POST", f"/runs/{north[:10]}/cancel")
    await send("bob", "POST", f"/runs/{north}/cancel")
    await send("bob", "PUT", "/projects/north/members/user/bob", role="maintainer")
    await send("ada", "POST", "/runs/cancel", runs=[north, south])
    await raw.post(f"/api/v1/runs/{south[:10]}/cancel")
    await send("ada", "PUT", "/projects/north/members/user/vic", role="submitter")
    created = (await send("ada", "POST", "/tokens", name="ci")).json()["token"]
    await send("ada", "DELETE", f"/tokens/{created}")

    assert await read_log("ada") == [
        ("local", 202, [north]), ("vic", 403, None), ("vic", 403, [north]), ("ada", 202, [north]), ("ada", 200, None),
    ]  # fmt: skip
    assert await read_log("bob") == [("local", 202, [south]), ("ada", 403, [south]), ("local", 202, [south])]
    assert (await send("ada", "GET", "/audit-events?project=south")).status_code == 403
    assert [event.status for event in await client.get("audit-events", user="bob")] == [404, 404]
    (granted,) = await client.get("audit-events", search="user/vic")
    assert granted.detail == {"role": ["submitter"]}
    assert granted.token_id == (await send("ada", "GET", "/me")).json()["token_id"]
    assert created not in repr(await client.get("audit-events"))


async def test_body_that_the_route_ignores_is_not_recorded(client: AsyncClient, raw: httpx.AsyncClient) -> None:
    run = await client.submit(WORKFLOW)
    await raw.post(f"/api/v1/runs/{run.id}/cancel", json={"dry_run": True, "user": "bob"})
    await raw.post("/api/v1/sources/samples/events", json={"name": CANARY})
    assert [event.detail for event in await client.get("audit-events", limit=2)] == [{}, {}]


async def test_deployment_is_recorded_with_the_name_of_its_workflow(client: AsyncClient) -> None:
    await client.deploy({"workflow": "nightly", "tasks": {"t": {"shell": "date"}}})
    (event,) = await client.get("audit-events", search="nightly")
    assert event.detail["workflow"] == ["nightly"]

"""Pages and live streams show each viewer only their projects, and offer only what their role allows."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

import httpx
import pytest
from bs4 import BeautifulSoup

from tests.support.crawler import Visit, crawl
from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer
from warrener_services.control_plane.db.store import open_store

ROLES = {
    "vic": {"north": "viewer"},
    "sam": {"north": "submitter", "west": "viewer"},
    "ada": {"north": "maintainer"},
    "zoe": {"hidden-lab": "maintainer"},
    "new": {},
}
Headers = dict[str, dict[str, str]]


@pytest.fixture
async def headers(ui_server: UiServer) -> Headers:
    async with open_store(ui_server.settings.store_url) as store:
        return {name: bearer(await create_user(store, name, roles)) for name, roles in ROLES.items()}


async def fill_project(server: UiServer, project: str, owner: str) -> list[str]:
    """Create something for each page, with the project's name in it, and return a failed and an unfinished run."""
    client = server.client
    failing = {"workflow": "report", "tasks": {f"{project}-fail": {"shell": f"echo {project} >&2; exit 1"}}}
    tasks = {f"{project}-{name}": {"shell": "sleep 900", "limits": ["disk"]} for name in ("a1", "a2")}
    await client.apply({"limits": {"disk": 1}})
    await client.deploy({**failing, "schedule": "0 0 1 1 *"}, project=project, owner=owner)
    await client.announce(f"sales/{project}", project=project)
    failed = await client.submit(failing, project=project, owner=owner)
    unfinished = await client.submit({"workflow": f"{project}-slow", "tasks": tasks}, project=project, owner=owner)
    await wait_until(lambda: client.get_status(failed.id), lambda run: run.is_finished, timeout_s=120)
    return [failed.id, unfinished.id]


def crawl_as(server: UiServer, headers: dict[str, str], start: str) -> list[Visit]:
    with httpx.Client(headers=headers, timeout=120, trust_env=False) as http:
        return crawl(http, server.url, [start], runs=(), exhaustive=())


def list_buttons(visits: list[Visit]) -> set[str]:
    pages = [visit.document for visit in visits if visit.document]
    return {text for page in pages for item in page.select(".button") if (text := item.text.strip()).endswith("…")}


@pytest.mark.slow
async def test_pages_have_no_foreign_data_and_no_forbidden_links(ui_server: UiServer, headers: Headers) -> None:
    hidden = ["hidden-lab", "zoe", *await fill_project(ui_server, "hidden-lab", "zoe")]
    failed, _ = await fill_project(ui_server, "north", "ada")
    buttons = {}
    for user in ("vic", "sam", "ada", "new"):
        visits = await asyncio.to_thread(crawl_as, ui_server, headers[user], "/projects")
        assert [(visit.source, visit.path) for visit in visits if visit.response.is_error] == []
        assert [(visit.path, text) for visit in visits for text in hidden if text in visit.response.text] == []
        assert any(failed in visit.response.text for visit in visits) == (user != "new")
        buttons[user] = list_buttons(visits)
    assert buttons["vic"] == buttons["new"] == {"Create a token…"}
    maintainers_only = {"Pause…", "Pause schedule…", "Add a member…"}
    assert "Start a run…" in buttons["sam"]
    assert maintainers_only <= buttons["ada"] - buttons["sam"]
    assert "Drain…" not in buttons["ada"]
    assert failed not in (await ui_server.http.get("/runs?project=west", headers=headers["sam"])).text
    for view in ("pools", "groups"):
        assert (await ui_server.http.get(f"/workers?view={view}", headers=headers["ada"])).status_code == 403


async def test_project_keeps_its_last_maintainer(ui_server: UiServer, headers: Headers) -> None:
    members = "/api/v1/projects/north/members/user"
    http = ui_server.http
    ada = headers["ada"]
    # Without single sign-on, nobody is in a group.
    await http.put("/api/v1/projects/north/members/group/staff", json={"role": "maintainer"}, headers=ada)

    refused = [
        await http.delete(f"{members}/ada", headers=ada),
        await http.put(f"{members}/ada", json={"role": "viewer"}, headers=ada),
        await http.delete("/api/v1/me/projects/north", headers=ada),
    ]
    added_again = await http.put(f"{members}/sam", json={"role": "viewer", "only_new": True}, headers=ada)

    problem = "ada is the last maintainer of north; make somebody else a maintainer first"
    assert [response.json()["problems"] for response in refused] == [[problem]] * 3
    assert added_again.json()["problems"] == ["name: sam is already a member, as a submitter; change that role instead"]
    assert (await http.put(f"{members}/vic", json={"role": "maintainer"}, headers=ada)).status_code == 200
    assert (await http.delete(f"{members}/ada", headers=ada)).status_code == 200


async def test_disabled_member_is_marked(ui_server: UiServer, headers: Headers) -> None:
    async with open_store(ui_server.settings.store_url) as store:
        await store.transact(lambda tx: tx.users.update("vic", is_disabled=True))
    page = await ui_server.fetch("/members?project=north")
    assert [row["id"] for row in page.select("#members tbody tr") if "disabled" in row.text] == ["member-user-vic"]


async def test_pages_need_no_default_project_and_no_valid_filter(ui_server: UiServer, headers: Headers) -> None:
    page = await ui_server.http.get("/members", headers=headers["sam"], follow_redirects=True)
    assert (page.status_code, page.url.query) == (200, b"project=north")

    page = await ui_server.http.get("/tokens?user=Ada+Lovelace")
    assert (page.status_code, "There is no such user" in page.text) == (200, True)


@pytest.mark.slow
async def test_viewers_of_one_live_page_get_their_own_renders(ui_server: UiServer, headers: Headers) -> None:
    async def follow(user: str) -> AsyncIterator[str]:
        sent = headers[user] | {"Accept": "text/event-stream"}
        with suppress(httpx.RemoteProtocolError):
            async with ui_server.http.stream("GET", "/live?page=/runs", headers=sent) as response:
                async for line in response.aiter_lines():
                    yield line

    async def read_until(user: str, text: str) -> str:
        received = ""
        while text not in received:
            received += await anext(streams[user])
        return received

    streams = {user: follow(user) for user in ("zoe", "sam")}
    for user in streams:
        await read_until(user, "No runs yet")
    workflow = {"workflow": "wait", "tasks": {"a": {"awaits": [{"dataset": "never"}], "argv": ["true"]}}}
    first, north, last = [
        (await ui_server.client.submit(workflow, project=name)).id for name in ("hidden-lab", "north", "hidden-lab")
    ]
    assert north not in await read_until("zoe", last)
    assert first not in await read_until("sam", north)
    poll = await ui_server.http.get("/live", params={"page": f"/runs/{first}"}, headers=headers["sam"])
    assert (poll.json()["status"], poll.json()["regions"]) == (404, {})

    for user, project in (("sam", "north"), ("zoe", "hidden-lab")):
        await ui_server.http.put(f"/api/v1/projects/{project}/members/user/new", json={"role": "maintainer"})
        (await ui_server.http.delete(f"/api/v1/projects/{project}/members/user/{user}")).raise_for_status()
    async with asyncio.timeout(60):
        for stream in streams.values():
            async for _ in stream:
                pass
    assert "No runs yet" in (await ui_server.http.get("/live?page=/runs", headers=headers["sam"])).text


@pytest.mark.slow
async def test_workers_page_lists_pools_and_filters_by_them(ui_server: UiServer, headers: Headers) -> None:
    assert not (await ui_server.fetch("/workers")).select("[href*='view=pools']")
    (await ui_server.http.put("/api/v1/pools/lab", json={"projects": ["north"]})).raise_for_status()
    (await ui_server.http.post("/api/v1/pools/lab/rotate", json={})).raise_for_status()
    cells = [cell.text.strip() for cell in (await ui_server.fetch("/workers?view=pools")).select("#pool-lab td")]
    assert cells == ["Rotating", "lab", "north", "pool.lab.2, pool.lab.1", "0", "0"]
    await wait_until(lambda: ui_server.fetch("/workers?pool=default"), lambda page: page.select("#worker-rows tr"))
    assert not (await ui_server.fetch("/workers?pool=lab")).select("#worker-rows tr")


@pytest.mark.slow
async def test_pages_of_the_installation_keep_the_project_selected(ui_server: UiServer, headers: Headers) -> None:
    await fill_project(ui_server, "north", "ada")
    sections = ("/workers", "/queues", "/limits", "/alerts")
    pending, seen = {f"{path}?project=north" for path in ("/workers", "/queues", "/alerts")}, set()
    while pending:
        seen.add(path := pending.pop())
        page = BeautifulSoup((await ui_server.http.get(path, headers=headers["sam"])).text, "html.parser")
        assert [item.text.strip() for item in page.select("#project")] == ["Project north"], path
        assert not page.select("form[role=search]:not(:has([name=project][value=north]))"), path
        pending |= {link for item in page.select("a[href]") if (link := str(item["href"])).startswith(sections)} - seen
    assert "/limits/disk?project=north" in seen


@pytest.mark.slow
async def test_one_person_sees_nothing_about_users(ui_server: UiServer) -> None:
    page = await ui_server.fetch("/")
    assert not page.select(".identity, [href^='/members'], [href^='/tokens'], [href^='/audit'], [href*='project']")

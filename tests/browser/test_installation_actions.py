"""The buttons of the pages for workflows, workers, alerts and dead letters. The REST API shows their effects."""

from __future__ import annotations

import re
from itertools import product
from typing import Any

import pytest
from playwright.async_api import Page, expect

from tests.support.browser import BrowserProblems
from tests.support.page_scenarios import SCHEDULED, create_dead_letters, create_failed_run, create_gated_run
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer
from warrener.api.links import quote_segment
from warrener.messages.heartbeats import Heartbeat
from warrener.worker.protocol import heartbeats
from warrener_services.gateway.web.rendering import NAVIGATION


async def read(server: UiServer, path: str) -> Any:
    return (await server.http.get(f"/api/v1{path}")).raise_for_status().json()


async def press(page: Page, label: str) -> None:
    await page.get_by_role("button", name=label, exact=True).click()


async def confirm(page: Page, label: str) -> None:
    await page.locator("dialog[open]").get_by_role("button", name=label, exact=True).click()
    await expect(page.locator("dialog[open]")).to_have_count(0)


async def test_overview_follows_runs_and_shortcuts_reach_every_page(page: Page, ui_server: UiServer):
    await page.goto("./")
    await expect(page.locator("#first-steps")).to_be_visible()
    run = await create_gated_run(ui_server.client)
    await page.locator(f"#waiting #run-{run} .row-time").click()
    await page.wait_for_url(f"**/runs/{run}")
    for item in NAVIGATION:
        await page.keyboard.type(f"g{item.key}")
        await page.wait_for_url(ui_server.url + item.path)


async def test_start_a_run_after_correcting_its_parameters(page: Page, ui_server: UiServer, problems: BrowserProblems):
    problems.allow("HTTP 422")
    await ui_server.client.deploy(SCHEDULED, owner="ada")
    await page.goto("workflows/report")
    await page.get_by_role("link", name="Start a run…").click()
    await page.get_by_label("day").fill("2024-05-06")
    await page.get_by_label("copies").fill("12")
    await page.get_by_label("format").select_option("html")
    await page.get_by_label("regions").fill("[east, west]")
    await press(page, "Start the run")
    copies = page.locator("[name='param_texts.copies']")
    await expect(page.locator("[name='param_texts.copies'] + .field-problem")).to_contain_text("9")
    await expect(copies).to_be_focused()
    assert not (await ui_server.client.list_runs()).runs

    await copies.fill("3")
    await press(page, "Start the run")
    await page.wait_for_url(re.compile(r"/runs/\w+$"))
    run = await ui_server.client.get_status(page.url.rpartition("/")[2])
    assert run.params == {"day": "2024-05-06", "copies": 3, "format": "html", "regions": ["east", "west"]}


@pytest.mark.parametrize("day", ["friday", "https://ada:hunter2@example.org/friday?signature=hunter2"])
async def test_start_a_run_like_an_earlier_one(page: Page, ui_server: UiServer, day: str):
    first = await create_failed_run(ui_server.client, params={"day": day}, owner="ada")
    await page.goto(f"runs/{first}")
    await page.get_by_role("link", name="New run like this…").click()
    await press(page, "Start the run")
    await page.wait_for_url(re.compile(r"/runs/\w+$"))
    run = await ui_server.client.get_status(page.url.rpartition("/")[2])
    assert (run.id != first, run.params, run.owner) == (True, {"day": day}, "ada")


async def test_pause_and_resume_a_schedule(page: Page, ui_server: UiServer):
    await ui_server.client.deploy(SCHEDULED, owner="ada")
    await page.goto("workflows/report")
    await press(page, "Pause schedule…")
    await page.get_by_label("Reason").fill("Audit")
    await confirm(page, "Pause")
    assert (await read(ui_server, "/deployments/report"))["pause_reason"] == "web UI: Audit"
    await press(page, "Resume schedule")
    await confirm(page, "Resume schedule")
    await expect(page.locator(".page-title .state")).to_have_text("Scheduled")
    assert (await read(ui_server, "/deployments/report"))["state"] == "active"


async def test_drain_and_resume_a_worker_and_its_host(page: Page, ui_server: UiServer):
    worker = (await wait_until(ui_server.client.list_workers))[0]
    await page.goto(f"workers/{worker.name}")
    for scope, name in (("worker", worker.name), ("host", worker.host)):
        await press(page, "Drain…")
        await page.get_by_label("Reason").fill("New disk")
        await confirm(page, f"Drain the {scope}")
        (drain,) = await read(ui_server, "/suspensions")
        assert (drain["scope"], drain["name"], drain["reason"]) == (scope, name, "New disk")
        await press(page, f"Resume the {scope}")
        if scope == "host":
            await confirm(page, "Resume the host")
        await expect(page.get_by_role("button", name="Drain…")).to_be_visible()
        assert await read(ui_server, "/suspensions") == []


async def test_resumed_worker_says_that_its_host_is_still_drained(page: Page, ui_server: UiServer):
    worker = (await wait_until(ui_server.client.list_workers))[0]
    await ui_server.client.pause(f"worker/{worker.name}")
    await ui_server.client.pause(f"host/{worker.host}")
    await page.goto(f"workers/{worker.name}")
    await press(page, "Resume the worker")
    await expect(page.get_by_role("status").filter(has_text="the host must be resumed too")).to_be_visible()
    await expect(page.locator(".page-header .button")).to_have_text(["Resume the host"])


@pytest.fixture
def reported_host(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the workers report a host name that the settings would not allow, as a hostile worker could."""
    monkeypatch.setattr(heartbeats, "Heartbeat", lambda **fields: Heartbeat(**fields | {"host": request.param}))


@pytest.mark.parametrize("nginx", ["rewriting"], indirect=True)
@pytest.mark.parametrize(
    ("reported_host", "is_drained"),
    [("a/../../owners/ada", False), ("a?b#c%2F{by}", True)],
    indirect=["reported_host"],
    ids=["slashes", "other characters"],
)
@pytest.mark.usefixtures("reported_host", "nginx")
async def test_name_of_a_host_cannot_redirect_its_drain(
    page: Page, ui_server: UiServer, problems: BrowserProblems, is_drained: bool
):
    worker = (await wait_until(ui_server.client.list_workers))[0]
    await page.goto(f"workers/{worker.name}")
    await press(page, "Drain…")
    if is_drained:
        await confirm(page, "Drain the host")
    else:
        problems.allow("HTTP 404: POST")
        await press(page, "Drain the host")
        await expect(page.get_by_role("alert")).to_contain_text("unknown host")
    drains = [(drain["scope"], drain["name"]) for drain in await read(ui_server, "/suspensions")]
    assert drains == [("host", worker.host)] * is_drained


async def test_script_encodes_names_as_the_templates_do(page: Page):
    names = ["".join(parts) for parts in product(["", "/", ".", "..", "?", "#", "%2e", "\\", "é"], repeat=3)]
    script = """async (names) => {
        const { quoteSegment } = await import(new URL("form_requests.js", document.querySelector("script").src));
        return names.map(quoteSegment);
    }"""
    assert await page.evaluate(script, names) == [*map(quote_segment, names)]


async def test_acknowledge_one_alert_and_then_several(page: Page, ui_server: UiServer):
    first, *_ = [(await ui_server.http.post("/api/v1/alerts/test")).json()["id"] for _ in range(3)]
    await page.goto("alerts")
    await page.locator(f"#alert-{first}").get_by_role("button").click()
    dialog = page.get_by_role("dialog")
    await dialog.get_by_label("Note").fill("Mine")
    await confirm(page, "Acknowledge")
    await expect(page.locator("#alert-rows tr")).to_have_count(2)

    await page.reload()  # The browser remembers the name.
    await page.get_by_label("Select all").check()
    await press(page, "Acknowledge")
    await expect(page.locator(".empty-title")).to_have_text("No open alerts")
    alerts = await ui_server.client.get("alerts")
    assert [(alert.acked_by, alert.note) for alert in alerts] == [("web UI", ""), ("web UI", ""), ("web UI", "Mine")]


async def test_replay_and_delete_dead_letters(page: Page, ui_server: UiServer):
    async def wait_for_messages(original: set[str], replayed: int) -> None:
        """A replayed message is still malformed, so it comes back with a new message ID."""

        def is_expected(letters: Any) -> bool:
            ids = {letter.message_id for letter in letters}
            return (ids & {"m0", "m1", "m2"}, len(ids)) == (original, len(original) + replayed)

        await wait_until(lambda: ui_server.client.get("dead-letters"), is_expected)

    await create_dead_letters(ui_server, 3)
    ids = {letter.message_id: letter.id for letter in await ui_server.client.get("dead-letters")}
    for message, button, left in (("m0", "Delete", {"m1", "m2"}), ("m1", "Replay", {"m2"})):
        await page.goto(f"dead-letters/{ids[message]}")
        await press(page, button)
        if button == "Delete":
            await confirm(page, "Delete")
        await page.wait_for_url("**/dead-letters")
        await wait_for_messages(left, replayed=int(button == "Replay"))

    await page.get_by_label(f"Select message {ids['m2']}").check()
    await press(page, "Replay")
    await wait_for_messages(set(), replayed=2)
    await page.reload()
    await page.get_by_label("Select all").check()
    await press(page, "Delete")
    await confirm(page, "Delete")
    await expect(page.locator(".empty-title")).to_have_text("No dead letters")
    assert await read(ui_server, "/dead-letters") == []

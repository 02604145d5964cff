"""Forms that call the REST API, in a real browser."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator

import pytest
from playwright.async_api import Page, Route, expect

from tests.support.browser import BrowserProblems, find_axe_violations
from tests.support.custom_page import CustomPage, serve_custom_page
from tests.support.web_ui import UiServer


@pytest.fixture
def custom() -> Iterator[CustomPage]:
    with serve_custom_page() as page:
        yield page


async def test_typed_fields_become_json_without_rounding(page: Page, custom: CustomPage) -> None:
    custom.content = r"""
    <form data-method="PUT" action="{{ api_url('echo') }}/{dataset}"
      data-redirect="{{ url('/custom') }}?to={runs.0.id}">
      <input name="dataset" value="a?b c"><input name="action" value="x"><input name="omitted">
      <input name="empty" data-send-empty><input name="disabled" value="x" disabled>
      <input name="p.large" data-type="number" value="+09007199254740993">
      <input name="p.half" type="number" step="any" value="-.5"><input name="p.zero" type="number" value="0">
      <input name="p.a\.b" type="checkbox"><input name="p.__proto__.x" type="checkbox" checked>
      <textarea name="json" data-type="json" aria-label="JSON">{</textarea>
      <textarea name="lines" data-type="list"> a {{ "\n\n" }}b</textarea>
      <input name="ids[]" type="checkbox" value="1" checked><input name="ids[]" type="checkbox" value="2">
      <input name="at" type="datetime-local" value="2026-01-02T03:04"><input name="q" data-in="query" value="1&2">
      <button name="mode" value="other">Other</button><button name="mode" value="go">Go</button>
    </form>"""
    await page.route("**/echo/**", lambda route: route.fulfill(json={"runs": [{"id": "r1"}]}))
    await page.goto("custom")
    await page.get_by_role("button", name="Go", exact=True).click()
    await expect(page.get_by_role("alert")).to_contain_text("Enter valid JSON")
    await expect(page.get_by_label("JSON")).to_be_focused()
    await page.get_by_label("JSON").fill('{"n": 18446744073709551615}')
    async with page.expect_request("**/echo/**") as sent:
        await page.get_by_role("button", name="Go", exact=True).click()
    request = await sent.value
    assert (request.method, request.url.partition("/api/v1")[2]) == ("PUT", "/echo/a%3Fb%20c?q=1%262")
    assert json.loads(request.post_data or "") == {
        "action": "x",
        "empty": "",
        "p": {"large": 9007199254740993, "half": -0.5, "zero": 0, "a.b": False, "__proto__": {"x": True}},
        "json": {"n": 18446744073709551615},
        "lines": ["a", "b"],
        "ids": ["1"],
        "at": "2026-01-02T03:04:00.000Z",
        "mode": "go",
    }
    await page.wait_for_url("**/custom?to=r1")


async def test_each_selected_item_gets_a_request_and_a_result(
    page: Page, custom: CustomPage, ui_server: UiServer, problems: BrowserProblems
) -> None:
    problems.allow("^HTTP 404: DELETE")
    for name in ("first", "second", "kept"):
        await ui_server.client.apply({"limits": {name: 1}})
    custom.content = """
    <form id="bulk" data-method="DELETE" action="{{ api_url('limits') }}/{name}" data-each="name"
      data-confirm="Remove {count} limits?"><button class="button">Remove</button></form>
    {% for name in ["first", "unknown", "second", "kept"] %}
    <label class="check"><input type="checkbox" form="bulk" name="name" value="{{ name }}">{{ name }}</label>
    {% endfor %}"""
    await page.goto("custom")
    await page.locator("#bulk button").click()
    await expect(page.get_by_role("alert")).to_have_text("Select at least one item.")
    for name in ("first", "unknown", "second"):
        await page.get_by_label(name).check()
    await page.locator("#bulk button").click()
    await expect(page.get_by_role("alertdialog")).to_contain_text("Remove 3 limits?")
    assert await find_axe_violations(page) == []
    await page.keyboard.press("Enter")  # The safe choice has the focus.
    await expect(page.locator("#bulk")).not_to_have_attribute("aria-busy", "true")
    assert len(await ui_server.client.get("limits")) == 3

    await page.locator("#bulk button").click()
    await page.get_by_role("alertdialog").get_by_role("button", name="Remove").click()
    await expect(page.locator(".action-result p")).to_have_text("2 of 3 succeeded, 1 failed.")
    await expect(page.locator(".action-result li")).to_contain_text(["unknown: ", "first: done", "second: done"])
    assert [limit.name for limit in await ui_server.client.get("limits")] == ["kept"]


async def test_form_keeps_its_input_until_it_succeeds_and_is_sent_once(
    page: Page, custom: CustomPage, problems: BrowserProblems
) -> None:
    problems.allow("^HTTP 422", "^request failed")
    custom.content = """
    <div id="region" data-live>
      <button type="button" data-dialog="dialog">Open</button>
      <dialog id="dialog"><form data-method="POST" action="{{ api_url('echo') }}" data-success="Saved.">
        <input name="reason" aria-label="Reason"><button>Save</button>
      </form></dialog>
    </div>"""
    routes: asyncio.Queue[Route] = asyncio.Queue()
    await page.route("**/echo", lambda route: routes.put_nowait(route))  # noqa: PLW0108 - Playwright inspects it
    await page.goto("custom")
    await page.get_by_text("Open", exact=True).click()
    await page.get_by_label("Reason").fill("because")

    async def submit_twice() -> Route:
        await page.keyboard.press("Enter")
        await page.evaluate("document.querySelector('#dialog form').requestSubmit()")
        return await routes.get()

    await (await submit_twice()).fulfill(status=422, json={"problems": ["<b>one</b>", "two"]})
    await expect(page.locator(".action-result.is-error li")).to_have_text(["<b>one</b>", "two"])
    await (await submit_twice()).abort()
    await expect(page.locator(".action-result.is-error")).to_contain_text("The server did not respond")
    await (await submit_twice()).fulfill(status=202, json={"pending": "no scheduler is running"})
    await expect(page.locator(".action-result.is-pending")).to_have_text("no scheduler is running")
    await expect(page.get_by_label("Reason")).to_have_value("because")
    await (await submit_twice()).fulfill(json={"pending": ""})
    await expect(page.get_by_role("status").filter(has_text="Saved.")).to_be_visible()
    await expect(page.locator("#dialog")).to_be_hidden()
    assert routes.empty()

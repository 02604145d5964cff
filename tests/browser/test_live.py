"""Live regions in a real browser: the connection, and what an update must leave alone."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fastapi import Request
from playwright.async_api import Browser, Page, Route, expect

from tests.support.browser import RECORD_CONNECTION_STATES, BrowserProblems, find_axe_violations, log_in, open_page
from tests.support.custom_page import CustomPage, serve_custom_page
from tests.support.servers.nginx import NginxServer
from tests.support.servers.proxy import FaultyProxy
from tests.support.waiting import wait_until
from tests.support.web_ui import start_ui_server
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.web import rendering

CONTENT = """
<div id="region" data-live>
  {% if notice %}<div><p>{{ notice }}</p><p>It has two lines.</p></div>{% endif %}
  <div>
    <p id="value">Value: {{ value }}</p>
    <form><input name="note" aria-label="Note" value="{{ value }}"></form>
    <details><summary>More</summary>{{ value }}</details>
    <svg width="400" height="30" viewBox="0 0 400 30">
      {% for row in rows[:8] %}
      <a id="node-{{ row }}" href="#{{ row }}"><text x="{{ loop.index0 * 50 }}" y="20">N{{ row }}</text></a>
      {% endfor %}
    </svg>
    {% if not notice %}<dialog id="dialog" aria-label="Reason"><input aria-label="Reason"></dialog>{% endif %}
    <table><tbody id="rows" {% if hold %}data-live-hold="run"{% endif %}>
      {% for row in rows %}
      <tr id="row-{{ row }}">
        <td><input type="checkbox" value="{{ row }}" aria-label="Select"></td><td>Run {{ row }}</td><td>{{ value }}</td>
      </tr>
      {% endfor %}
    </tbody></table>
  </div>
</div>
"""


@pytest.fixture
def custom() -> Iterator[CustomPage]:
    with serve_custom_page() as page:
        page.content = CONTENT
        page.variables = {"value": 0, "notice": "", "rows": [*range(10, 110)], "hold": False}
        yield page


async def expect_connection(page: Page, state: str) -> None:
    await expect(page.locator("#connection")).to_have_attribute("data-state", state)


async def open_live(page: Page) -> None:
    await page.goto("custom")
    await expect_connection(page, "live")


async def update(page: Page, custom: CustomPage, **variables: Any) -> None:
    """Change the page's variables, and wait until the browser shows the change."""
    custom.variables.update(variables, value=custom.variables["value"] + 1)
    await expect(page.locator("#value")).to_have_text(f"Value: {custom.variables['value']}")


async def set_hidden(page: Page, *, hidden: bool) -> None:
    """Pretend that the tab is in the background. The tabs of a headless browser are always visible."""
    script = """(value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
    }"""
    await page.evaluate(script, hidden)


async def test_run_is_shown_as_finished_when_its_server_stops(
    browser: Browser, problems: BrowserProblems, custom: CustomPage, tmp_path: Path, ui_port: int
) -> None:
    async def load(_request: Request, gateway: GatewayContext) -> dict[str, Any]:
        return {"state": (await gateway.read(lambda tx: find_run(tx, "last"))).state}

    problems.allow("^request failed", "^HTTP 503")
    custom.content, custom.load = '<p id="state" data-live>{{ state }}</p>', load
    shell = f"until test -e {tmp_path}/go; do sleep 0.05; done"
    async with open_page(browser, f"http://127.0.0.1:{ui_port}", problems) as page:
        async with start_ui_server(tmp_path / "state", port=ui_port) as server:
            run = await server.client.submit({"workflow": "w", "tasks": {"a": {"shell": shell}}})
            await log_in(page, server.client, "/custom")
            await expect_connection(page, "live")
            await expect(page.locator("#state")).to_have_text("running")
            (tmp_path / "go").touch()
            await run.wait()
        await expect_connection(page, "stopped")
        await expect(page.locator("#state")).to_have_text("succeeded")
        await expect(page.locator("#connection")).to_contain_text("warrener ui")
        async with start_ui_server(tmp_path / "state", port=ui_port):
            await expect_connection(page, "live")


async def test_slow_change_of_servers_causes_neither_a_notice_nor_polling(
    page: Page, custom: CustomPage, problems: BrowserProblems
) -> None:
    problems.allow("^HTTP 503")
    # The old server stops and rejects a poll. Each of two new ones is too slow for the first stream that it gets.
    answers = iter(["stopped", "503", "silence", "real", "silence", "real"])
    is_stream: list[bool] = []

    async def answer(route: Route) -> None:
        is_stream.append(route.request.resource_type == "eventsource")
        match next(answers, "real"):
            case "stopped":
                await route.fulfill(content_type="text/event-stream", body="event: stopped\ndata: {}\n\n")
            case "503":
                await route.fulfill(status=503)
            case "real":
                await route.continue_()

    await page.goto("about:blank")
    await page.route(re.compile(r"/live\?"), answer)
    await page.add_init_script(RECORD_CONNECTION_STATES)
    await open_live(page)
    assert is_stream[:7] == [True, False, True, False, True, False, True]
    assert {*await page.evaluate("connectionStates")} == {"connecting", "polling", "live"}


async def test_cut_connection_shows_a_notice_and_recovers(
    page: Page, custom: CustomPage, connection: FaultyProxy
) -> None:
    await page.clock.install()
    await open_live(page)
    connection.cut()
    custom.variables["value"] = 7
    await page.clock.run_for(20_000)
    await expect_connection(page, "lost")
    await expect(page.locator("#connection")).to_contain_text(" s ago)")
    assert await find_axe_violations(page, only="color-contrast") == []
    connection.reset()
    connection.heal()
    await expect_connection(page, "live")
    await expect(page.locator("#value")).to_have_text("Value: 7")


@pytest.mark.parametrize(("nginx", "state"), [("", "live"), ("buffering", "polling")], indirect=["nginx"])
async def test_page_is_updated_behind_a_proxy(page: Page, custom: CustomPage, nginx: NginxServer, state: str) -> None:
    await page.goto("custom")
    await expect_connection(page, state)
    await update(page, custom, title="Changed")
    await expect(page).to_have_title("Changed · Warrener")


async def test_hidden_tab_closes_its_stream_and_catches_up(page: Page, custom: CustomPage) -> None:
    gateways: list[GatewayContext] = []

    async def load(_request: Request, gateway: GatewayContext) -> dict[str, Any]:
        gateways.append(gateway)
        return {}

    custom.load = load
    await open_live(page)
    await set_hidden(page, hidden=True)
    await wait_until(lambda: not any(live.viewers for live, _ in gateways[0].live_pages._pages.values()))
    custom.variables["value"] = 7
    await set_hidden(page, hidden=False)
    await expect(page.locator("#value")).to_have_text("Value: 7")


async def test_ended_session_shows_a_login_notice(page: Page, custom: CustomPage, problems: BrowserProblems) -> None:
    problems.allow("^HTTP 401")
    await open_live(page)
    await page.context.clear_cookies()
    await set_hidden(page, hidden=False)
    await expect_connection(page, "unauthenticated")
    await expect(page.locator("#connection")).to_contain_text("reload this page or run warrener ui")


async def test_new_static_files_reload_the_page_unless_that_loses_input(
    page: Page, custom: CustomPage, monkeypatch: pytest.MonkeyPatch
) -> None:
    await open_live(page)
    async with page.expect_event("load"):
        monkeypatch.setattr(rendering, "get_static_version", lambda: "second")
    await expect_connection(page, "live")
    await page.evaluate("sessionStorage.clear()")
    await page.get_by_label("Note").fill("typed")
    monkeypatch.setattr(rendering, "get_static_version", lambda: "third")
    await expect_connection(page, "outdated")
    await expect(page.get_by_label("Note")).to_have_value("typed")


@pytest.mark.parametrize("anchoring", ["auto", "none"])
async def test_insertions_above_keep_the_scroll_position_and_the_selection(
    page: Page, custom: CustomPage, anchoring: str
) -> None:
    await open_live(page)
    await page.evaluate("(value) => { document.body.style.overflowAnchor = value; }", anchoring)
    await page.locator("#row-70 input").check()
    await page.evaluate("getSelection().selectAllChildren(document.querySelector('#row-71 td:nth-child(2)'))")
    before = await page.locator("#row-70 input").bounding_box()
    assert await page.evaluate("scrollY") > 0
    await update(page, custom, notice="A notice", rows=[1, 2, 3, 72, *range(10, 72), *range(73, 107)])
    after = await page.locator("#row-70 input").bounding_box()
    assert after == pytest.approx(before, abs=1)
    assert await page.evaluate("String(getSelection())") == "Run 71"
    await expect(page.locator("#rows input:checked")).to_have_value("70")
    await expect(page.locator("#row-70 input")).to_be_focused()


async def test_update_keeps_typed_text_open_elements_and_the_focus_in_svg(page: Page, custom: CustomPage) -> None:
    await open_live(page)
    await page.get_by_text("More", exact=True).click()
    await page.get_by_label("Note").fill("typed")
    await page.keyboard.press("Home")
    await update(page, custom)
    await page.keyboard.type("still ")
    await expect(page.get_by_label("Note")).to_have_value("still typed")
    await expect(page.locator("#region details")).to_have_attribute("open", "")

    await page.locator("#node-12").focus()
    await page.evaluate("getSelection().selectAllChildren(document.querySelector('#node-12 text'))")
    await update(page, custom, rows=[12, 1, 11, 10])
    await expect(page.locator("#node-12")).to_be_focused()
    assert await page.evaluate("String(getSelection())") == "N12"
    assert await page.evaluate("document.querySelector('#node-1 text').getBBox().x") == pytest.approx(50, abs=2)

    await page.evaluate("document.getElementById('dialog').showModal()")
    await page.keyboard.type("because")
    await update(page, custom, notice="The dialog is no longer on the page")
    await expect(page.locator("#dialog:modal input")).to_have_value("because")
    await page.keyboard.press("Escape")
    await expect(page.locator("#dialog")).to_have_count(0)


async def test_list_holds_back_new_rows_while_it_is_in_use(page: Page, custom: CustomPage) -> None:
    custom.variables.update(hold=True, rows=[10, 11])
    await open_live(page)
    rows, button = page.locator("#rows td:nth-child(2)"), page.locator(".held-rows button")
    await page.locator("#row-10").hover()
    await update(page, custom, rows=[9, 10, 11])
    await expect(button).to_have_text("1 new run")
    await expect(page.locator("#rows td:nth-child(3)")).to_have_text(["1", "1"])
    await page.mouse.move(0, 0)
    await expect(rows).to_have_text(["Run 9", "Run 10", "Run 11"])
    await expect(button).to_have_count(0)

    await page.locator("#row-11 input").check()
    await page.mouse.move(0, 0)
    await update(page, custom, rows=[7, 8, 9])
    await expect(button).to_have_text("2 new runs")
    await expect(page.locator("[data-client-stale] td:nth-child(2)")).to_have_text(["Run 10", "Run 11"])
    await button.click()
    await expect(rows).to_have_text(["Run 7", "Run 8", "Run 9", "Run 11"])
    await page.locator("#row-11 input").uncheck()
    await page.mouse.move(0, 0)
    await expect(rows).to_have_text(["Run 7", "Run 8", "Run 9"])

    await page.locator("#row-7").hover()
    await update(page, custom, rows=[8, 9])
    await page.evaluate("document.dispatchEvent(new Event('warrener:refresh'))")  # As after an action.
    await expect(rows).to_have_text(["Run 8", "Run 9"])


MORPH_RANDOM_TREES = """async () => {
    const { morph } = await import(document.querySelector("script[type=module]").src.replace("app.js", "morph.js"));
    let seed = 1;
    const random = (count) => (seed = (seed * 48271) % 2147483647) % count;
    const pick = (items) => items[random(items.length)];

    function buildChildren(depth, ids, isSvg) {
        return Array.from({ length: random(depth ? 6 : 2) }, () => {
            if (!depth || !random(3)) return pick([" ", "ab", "abc", "b", "<!-- note -->", isSvg ? "<g/>" : "<input>"]);
            const tag = pick(isSvg ? ["g", "a"] : ["div", "span", "section", "svg"]);
            const id = ids.length && random(2) ? ` id="${ids.splice(random(ids.length), 1)}"` : "";
            const extra = pick(["", ' class="x"', ' class="y" title="t"', ' viewBox="0 0 1 1"', ' xlink:href="#a"']);
            return `<${tag}${id}${extra}>${buildChildren(depth - 1, ids, isSvg || tag === "svg")}</${tag}>`;
        }).join("");
    }

    function buildTree() {
        const root = document.createElement("div");
        root.innerHTML = buildChildren(3, [..."abcdefgh"], false);
        return root;
    }

    for (let round = 0; round < 1500; round++) {
        const [root, target] = [buildTree(), buildTree()];
        const [before, expected] = [root.innerHTML, target.cloneNode(true)];
        document.body.append(root);
        const isInTarget = ({ localName, id }) => id && target.querySelector(`:scope > ${localName}#${id}`);
        const kept = [...root.children].filter(isInTarget);
        pick([...root.querySelectorAll("input"), null])?.focus();
        if (random(2)) getSelection().selectAllChildren(pick([root, ...root.querySelectorAll("*")]));
        morph(root, target);
        if (!root.isEqualNode(expected) || kept.some((child) => child.parentNode !== root)) {
            return { before, expected: expected.innerHTML, actual: root.innerHTML };
        }
        root.remove();
    }
    return null;
}"""


async def test_morph_gives_the_target_and_reuses_elements_with_ids(page: Page, custom: CustomPage) -> None:
    custom.content = ""
    await page.goto("custom")
    assert await page.evaluate(MORPH_RANDOM_TREES) is None

"""The log viewer in a real browser, with the output of real jobs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fastapi import Request
from playwright.async_api import Page, expect

from tests.support.browser import THEMES, find_axe_violations, find_horizontal_overflow
from tests.support.custom_page import CustomPage, serve_custom_page
from tests.support.page_scenarios import wait_for_run
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer
from warrener.core.errors import NotFoundError
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.web.log_viewer import load_log


@pytest.fixture(autouse=True)
def custom() -> Iterator[CustomPage]:
    async def load(request: Request, gateway: GatewayContext) -> dict[str, Any]:
        attempt = int(request.query_params.get("attempt", 0)) or None
        return {"log": await load_log(request, gateway, "last", "a", attempt)}

    with serve_custom_page() as page:
        page.content, page.load = '{% from "log_viewer.html" import log_viewer %}{{ log_viewer(log) }}', load
        yield page


async def run_task(server: UiServer, shell: str) -> None:
    """Run a task to its end."""
    await (await server.client.submit({"workflow": "w", "tasks": {"a": {"shell": shell}}})).wait()


async def start_task(server: UiServer, shell: str, **options: Any) -> None:
    """Submit a task, and wait until it has printed something."""
    run = await server.client.submit({"workflow": "w", "tasks": {"a": {"shell": shell, **options}}})
    await wait_until(lambda: server.client.get_logs(run.id, "a"), ignore=NotFoundError)


def wait_for(path: Path) -> str:
    return f"until test -e {path}; do sleep 0.05; done"


async def test_log_is_followed_to_its_last_line_unless_the_user_scrolls(
    page: Page, ui_server: UiServer, tmp_path: Path
) -> None:
    steps = ["seq 100", "seq 101 200; printf 'half'", "printf ' and whole\\nlast'"]
    await start_task(ui_server, "; ".join(f"{step}; {wait_for(tmp_path / str(n))}" for n, step in enumerate(steps)))
    await page.goto("custom")
    await expect(page.locator("#L100")).to_be_in_viewport()
    (tmp_path / "0").touch()
    await expect(page.locator("#L201")).to_have_text("half")
    await expect(page.locator("#L201")).to_be_in_viewport()

    await page.locator("#log-lines").hover()
    await page.mouse.wheel(0, -1000)
    await expect(page.get_by_label("Follow")).not_to_be_checked()
    await page.evaluate("getSelection().selectAllChildren(document.querySelector('#L201 .log-text'))")
    before = await page.locator("#L140").bounding_box()
    (tmp_path / "1").touch()
    (tmp_path / "2").touch()
    await expect(page.locator("#log-status")).to_have_text("End of the log.")
    await expect(page.locator("#L201, #L202")).to_have_text(["half and whole", "last"])
    assert await page.locator("#L140").bounding_box() == before
    assert (await page.evaluate("String(getSelection())")).startswith("half")
    await page.get_by_label("Follow").check()
    await expect(page.locator("#L202")).to_be_in_viewport()


async def test_hostile_output_is_only_text_and_classes(page: Page, ui_server: UiServer, tmp_path: Path) -> None:
    markup = "<script>alert(1)</script><img src=x onerror=alert(1)>"
    expected = {
        markup: markup,
        "\x1b[1;31mred\x1b[0m \x1b[38;2;0;200;0mgreen\x1b[38;5;21mblue\x1b[m": "red greenblue",
        "10%\r50%\r100%\r": "100%",
        "\x1b]8;;javascript:alert(1)\x1b\\link\x1b]8;;\x1b\\ \x1b]0;title\x07\x1b[2J\x1b[999;38mx\x1b[m": "link x",
        "a\u202eb\x07c typo\b\b\b\bfixed": "abc fixed",
        'javascript:alert(1) https://example.org/a?b="><b>': 'javascript:alert(1) https://example.org/a?b="><b>',
        "\x1b[31mx\x1b[32mx" * 2_000 + "\x1b[0m": "x" * 4_000,
        "".join(f"\x1b[{code}m{code}\x1b[0m" for code in range(30, 38)): "3031323334353637",
    }
    (tmp_path / "text").write_bytes("\n".join(expected).encode())
    await run_task(ui_server, f"cat {tmp_path}/text")
    await page.goto("custom")
    await expect(page.locator(".log-text")).to_have_text(list(expected.values()))
    for name in ("red", "green", "blue"):
        await expect(page.locator(f"#L2 .ansi-{name}")).to_have_text(name)
    await expect(page.locator(".log-text a")).to_have_attribute("href", "https://example.org/a?b=")
    await expect(page.locator(".log-text :not(span, a)")).to_have_count(0)
    assert await page.locator("#L7 span").count() <= 202
    for theme in THEMES:
        await page.emulate_media(color_scheme=theme)
        assert await find_axe_violations(page) == []
    await page.set_viewport_size({"width": 320, "height": 600})
    await page.get_by_label("Wrap").uncheck()
    assert await find_horizontal_overflow(page) == []


async def test_long_log_can_be_searched_linked_and_scrolled_in_a_bounded_document(
    page: Page, ui_server: UiServer
) -> None:
    await run_task(ui_server, "seq -f 'line %g.' 20000; echo 'line 777. failed' >&2")
    assert "line 19999.\n" in (await ui_server.fetch("/custom")).select(".log-tail")[0].text
    await page.goto("custom#L5000")
    await expect(page.locator(".is-current")).to_be_in_viewport()
    await expect(page.locator(".is-current")).to_have_attribute("id", "L5000")
    for number in range(4000, 1500, -500):
        await page.evaluate("document.getElementById('log-lines').scrollTop = 0")
        await expect(page.locator(".log-line").first).to_have_attribute("id", f"L{number}")
        await expect(page.locator(f"#L{number + 501}")).to_be_in_viewport()
    await expect(page.locator(".log-line")).to_have_count(2000)

    await page.get_by_label("Search the log").fill("777.")
    await expect(page.locator("#log-matches")).to_have_text("1 of 21 lines")
    await page.keyboard.press("Shift+Enter")
    await expect(page.locator("#log-matches")).to_have_text("21 of 21 lines")
    await page.get_by_label("Next match").click()
    await page.get_by_label("Next match").click()
    await expect(page.locator("#L1777.is-current mark")).to_be_in_viewport()
    await page.get_by_label("Only matching").check()
    await expect(page.locator(".log-line")).to_have_count(21)
    await page.get_by_label("Output stream").select_option("stderr")
    await expect(page.locator(".log-line")).to_have_text(["line 777. failed"])
    await page.locator(".log-number").click()
    await expect(page).to_have_url(re.compile(r"custom\?attempt=1#L\d+$"))


async def test_truncation_is_stated_and_the_download_is_complete(
    page: Page, ui_server: UiServer, tmp_path: Path
) -> None:
    await start_task(ui_server, f"seq -f '%099g' 20000; {wait_for(tmp_path / 'go')}")
    await page.goto("custom")
    await expect(page.locator("#log-status")).to_contain_text("The log is too long to follow")
    (tmp_path / "go").touch()
    await expect(page.locator("#log-status")).to_contain_text("End of the log. Some output is missing")
    await expect(page.locator(".log-line").last).to_have_text(f"{20000:099}")
    async with page.expect_download() as download:
        await page.get_by_role("link", name="Download").click()
    text = Path(await (await download.value).path()).read_text()
    assert text.splitlines() == [f"{number:099}" for number in range(1, 20001)]


@pytest.mark.parametrize("is_following", [True, False])
async def test_new_attempt_is_shown_or_offered(
    page: Page, ui_server: UiServer, tmp_path: Path, *, is_following: bool
) -> None:
    shell = f"test -e {tmp_path}/go && echo second && exit; echo first; {wait_for(tmp_path / 'go')}; exit 1"
    await start_task(ui_server, shell, retries={"count": 1, "delay": "0s"})
    await page.goto("custom")
    await expect(page.locator(".log-line")).to_have_text(["first"])
    await page.get_by_label("Follow").set_checked(is_following)
    (tmp_path / "go").touch()
    if not is_following:
        await expect(page.locator("#log-status")).to_have_text("Attempt 1. End of the log.")
        await page.get_by_role("button", name="Show attempt 2").click()
    await expect(page.locator(".log-line")).to_have_text(["second"])
    await expect(page.locator("#log-status")).to_have_text("Attempt 2. End of the log.")


async def test_task_page_keeps_the_end_of_the_log_and_matches_in_the_window(page: Page, ui_server: UiServer) -> None:
    task = {"shell": "seq 200; echo 'bad amount'; exit 1", "retries": {"count": 1, "delay": "0s"}}
    run = await ui_server.client.submit({"workflow": "w", "tasks": {"a": task}})
    await wait_for_run(ui_server.client, run.id, "failed")
    await page.set_viewport_size({"width": 1366, "height": 800})
    await page.goto(f"runs/{run.id}/tasks/a")
    await expect(page.locator("#L201")).to_be_in_viewport(ratio=1)
    await expect(page.locator("h1")).to_be_in_viewport()

    # This window has room for the search field, but not for the lines below it.
    top = await page.locator("#log-lines").evaluate("(box) => box.getBoundingClientRect().top")
    await page.set_viewport_size({"width": 1366, "height": int(top) + 80})
    await expect(page.locator("#L201")).not_to_be_in_viewport()
    await page.keyboard.type("/bad amount")
    await expect(page.locator("#L201 mark")).to_be_in_viewport(ratio=1)

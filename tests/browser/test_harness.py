"""The checks that the other browser tests rely on notice the faults that they are meant to notice."""

from __future__ import annotations

import pytest
from playwright.async_api import Browser, Page, Route

from tests.support.browser import BrowserProblems, find_axe_violations, find_horizontal_overflow, open_page
from tests.support.sample_data import hostile
from tests.support.waiting import wait_until

ORIGIN = "http://127.0.0.1:9999"
FRAME = '<!doctype html><html lang="en"><title>Test</title><link rel="icon" href="/icon"><main><h1>Test</h1>{}</main>'


async def show(page: Page, html: str, *, script: str = "") -> None:
    """Load a page with the gateway's content security policy. The browser answers its requests itself."""

    async def respond(route: Route) -> None:
        match route.request.url.removeprefix(ORIGIN):
            case "/" | "/icon":
                headers = {"Content-Security-Policy": "default-src 'self'"}
                await route.fulfill(body=FRAME.format(html), content_type="text/html", headers=headers)
            case "/app.js":
                await route.fulfill(body=script, content_type="text/javascript")
            case "/reset":
                await route.abort("connectionreset")
            case _:
                await route.fulfill(status=404)

    await page.route("**", respond)
    await page.goto(f"{ORIGIN}/")


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("console.error('broken')", "^console: broken"),
        ("missing()", "^exception: .*missing"),
        ("document.body.setAttribute('style', 'color: red')", "^console: .*Content Security Policy"),
        ("fetch('/missing')", "^HTTP 404: GET .*/missing"),
        ("fetch('/reset').catch(() => {})", "^request failed: GET .*/reset"),
        ("alert(1)", "^dialog: alert"),
    ],
)
async def test_problem_is_recorded_until_allowed(browser: Browser, script: str, expected: str) -> None:
    problems = BrowserProblems()
    async with open_page(browser, ORIGIN, problems) as page:
        await show(page, '<script src="/app.js"></script>', script=script)
        await wait_until(lambda: problems.unexpected)
    problems.allow(expected)
    assert problems.unexpected == []


async def test_checks_tell_good_page_from_bad_page(browser: Browser, problems: BrowserProblems) -> None:
    async with open_page(browser, ORIGIN, problems, width=320) as page:
        await show(page, "<p>Fine.</p>")
        assert await find_axe_violations(page) == []
        assert await find_horizontal_overflow(page) == []
        await show(page, f"<input><p><b>{hostile.LONG_WORD}</b></p>")
        assert [line.partition(":")[0] for line in await find_axe_violations(page)] == ["label"]
        assert "<b></b>" in await find_horizontal_overflow(page)

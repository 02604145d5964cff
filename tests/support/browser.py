"""Drive the system's Chromium with Playwright, and notice everything that goes wrong in a page.

The fixtures that use this module are in `tests/browser/conftest.py`.
"""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any, Literal

from axe_playwright_python.async_playwright import Axe  # type: ignore[import-untyped]
from playwright.async_api import (
    Browser,
    BrowserContext,
    ConsoleMessage,
    Dialog,
    Error,
    Page,
    Request,
    Response,
    async_playwright,
    expect,
)

from tests.support.servers.process import find_program
from warrener.client.async_client import AsyncClient

Theme = Literal["light", "dark"]
THEMES: tuple[Theme, ...] = ("light", "dark")

_TIMEOUT_MS = 60_000
"""How long to wait for a page or an element. It is generous so that a busy machine does not cause failures."""

# Without a GPU, emulating one takes more CPU time than all the rest.
_CHROMIUM_OPTIONS = ("--disable-gpu", "--disable-software-rasterizer", "--disable-gpu-rasterization")

RECORD_CONNECTION_STATES = """{
    window.connectionStates = [];
    new MutationObserver(() => connectionStates.push(document.getElementById("connection").dataset.state))
        .observe(document, { subtree: true, attributeFilter: ["data-state"] });
}"""
"""A script after which `connectionStates` lists the states that a page's live connection has had."""

_FIND_OVERFLOW = """() => {
    const width = document.documentElement.clientWidth;
    if (document.documentElement.scrollWidth <= width) return [];
    const isClipped = (element) => {
        for (let parent = element.parentElement; parent !== document.body; parent = parent.parentElement) {
            if (getComputedStyle(parent).overflowX !== "visible") return true;
        }
        return false;
    };
    const culprits = [...document.body.querySelectorAll("*")]
        .filter((element) => element.getBoundingClientRect().right > width + 1 && !isClipped(element))
        .map((element) => element.cloneNode().outerHTML.slice(0, 120));
    return [`the page is ${document.documentElement.scrollWidth} px wide instead of ${width}`, ...culprits.slice(0, 4)];
}"""


@asynccontextmanager
async def launch_browser() -> AsyncIterator[Browser]:
    """Run a headless Chromium until the context exits.

    Raises:
        MissingProgramError: If Chromium is not installed.
    """
    program = find_program("chromium", package="chromium")
    expect.set_options(timeout=_TIMEOUT_MS)
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(
            executable_path=program,
            args=_CHROMIUM_OPTIONS,
            chromium_sandbox=os.geteuid() != 0,  # Chromium refuses to use its sandbox as root.
        )
        try:
            yield browser
        finally:
            await browser.close()


class BrowserProblems:
    """Collects console errors, CSP violations, uncaught exceptions, `alert()` calls and failed requests.

    Each problem is one line of text, such as `HTTP 404: GET http://127.0.0.1:20000/runs/abc`,
    `request failed: GET http://… (net::ERR_CONNECTION_RESET)`, `console: …`, `exception: …` or `dialog: …`.
    """

    def __init__(self) -> None:
        self.seen: list[str] = []
        self._allowed: list[str] = []

    def allow(self, *patterns: str) -> None:
        """Tolerate the problems, earlier or later, that contain a match for one of these regular expressions."""
        self._allowed += patterns

    @property
    def unexpected(self) -> list[str]:
        """The problems that `allow` has not covered."""
        return [text for text in self.seen if not any(re.search(pattern, text) for pattern in self._allowed)]

    def watch(self, context: BrowserContext) -> None:
        """Collect the problems of all pages of a browser context."""
        context.on("console", self._record_console_message)
        context.on("weberror", lambda error: self.seen.append(f"exception: {error.error.stack or error.error}"))
        context.on("requestfailed", self._record_failed_request)
        context.on("response", self._record_response)
        context.on("dialog", self._record_dialog)

    def _record_console_message(self, message: ConsoleMessage) -> None:
        # Chromium logs CSP violations as errors. It logs failed requests too, but these are recorded with more detail.
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            self.seen.append(f"console: {message.text} ({message.location.get('url')})")

    def _record_failed_request(self, request: Request) -> None:
        if request.failure != "net::ERR_ABORTED":  # The page has closed a stream, or was left.
            self.seen.append(f"request failed: {request.method} {request.url} ({request.failure})")

    def _record_response(self, response: Response) -> None:
        if response.status >= 400:
            self.seen.append(f"HTTP {response.status}: {response.request.method} {response.url}")

    async def _record_dialog(self, dialog: Dialog) -> None:
        self.seen.append(f"dialog: {dialog.type}({dialog.message!r})")
        await dialog.dismiss()


@asynccontextmanager
async def open_page(
    browser: Browser,
    base_url: str,
    problems: BrowserProblems,
    *,
    theme: Theme = "light",
    width: int = 1280,
    height: int = 800,
    **options: Any,
) -> AsyncIterator[Page]:
    """Open a blank page with its own cookies and cache. It is not logged in.

    Args:
        browser: The browser.
        base_url: The address of the UI. `page.goto("runs")` is relative to it, even with a base path.
        problems: Collects what goes wrong in the page.
        theme: The colour scheme that the operating system prefers.
        width: The width of the window, in CSS pixels.
        height: The height of the window, in CSS pixels.
        **options: Further arguments for Playwright's `Browser.new_context`.
    """
    defaults: dict[str, Any] = {"locale": "en-GB", "timezone_id": "UTC", "reduced_motion": "reduce"}
    context = await browser.new_context(
        base_url=f"{base_url}/", color_scheme=theme, viewport={"width": width, "height": height}, **defaults | options
    )
    context.set_default_timeout(_TIMEOUT_MS)
    problems.watch(context)
    try:
        yield await context.new_page()
    finally:
        # Closing a context can hang while one of its pages is navigating, as it does after an action.
        for page in context.pages:
            with suppress(Error):
                await page.goto("about:blank")
        await context.close()


async def log_in(page: Page, client: AsyncClient, path: str = "/") -> None:
    """Log in with a one-time code, as `warrener ui` does, and wait until the page at `path` has loaded."""
    login = await client.create_login_url(path)
    await page.goto(login.url, wait_until="commit")
    await page.wait_for_url(lambda url: not url.startswith(f"{login.base_url.rstrip('/')}/login"))


async def log_out(page: Page, problems: BrowserProblems) -> None:
    """Click the button that logs out."""
    problems.allow(r"^HTTP 401: GET \S+/live")  # The page may still be opening its stream.
    await page.get_by_role("button", name="Log out").click()


async def find_axe_violations(page: Page, *, only: str = "") -> list[str]:
    """Check a page's accessibility with axe, and return a line for each violation. `only` names a single rule."""
    options = {"resultTypes": ["violations"]} | ({"runOnly": [only]} if only else {})
    # Returning only the violations is much faster than transferring all results.
    if not await page.evaluate("'axe' in window"):
        await page.evaluate(Axe().axe_script)
    violations = await page.evaluate("async (options) => (await axe.run(options)).violations", options)
    return [
        f"{rule['id']}: {' '.join(node['failureSummary'].split())} in {node['html'][:200]}"
        for rule in violations
        for node in rule["nodes"][:3]
    ]


async def find_horizontal_overflow(page: Page) -> list[str]:
    """Return an empty list unless the page scrolls sideways. Otherwise, describe the elements that stick out."""
    found: list[str] = await page.evaluate(_FIND_OVERFLOW)
    return found

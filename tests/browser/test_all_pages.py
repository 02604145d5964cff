"""What must hold for every page. The pages are found by following links through the sample data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest
from playwright.async_api import Browser, Page, expect

from tests.support.browser import BrowserProblems, find_axe_violations, find_horizontal_overflow, log_in, open_page
from tests.support.crawler import Visit, choose_representatives, crawl, list_routes
from tests.support.sample_data.hostile import INJECTED_SELECTOR
from tests.support.sample_data.server import SampleServer
from tests.support.servers.nginx import NginxServer
from tests.support.web_ui import UiServer, connect_to_ui_server, post_login_code
from warrener import Client

pytestmark = [pytest.mark.nginx, pytest.mark.timeout(3600)]

NOT_LINKED = {
    "/applications/{name}",
    "/application-runs/{run}",
    "/runs/{run}/content",
    "/reports/{run}/{scope}/{code}/{path:path}",
    "/live",
    "/login",
    "/login/oidc",
    "/login/oidc/callback",
}
"""The sample data has no application or image, frames and scripts are not followed, and the rest is for logins."""
SANDBOXED_FILE = r"/reports/\w+/\w+/[0-9a-f]+/"
"""Matches the problems of the hostile sample's HTML file, whose script runs in a sandbox."""
HOSTILE_MARKER = "<x-hostile"


@dataclass(frozen=True)
class CrawlResult:
    base_url: str
    visits: list[Visit]

    @property
    def pages(self) -> list[Visit]:
        return [visit for visit in self.visits if visit.document and visit.response.is_success]


@contextmanager
def serve_behind_nginx(server: SampleServer, directory: Path) -> Iterator[str]:
    nginx = NginxServer(directory, server.port)
    try:
        nginx.start()
        server.restart_gateway(public_url=nginx.url)
        yield nginx.url
    finally:
        nginx.stop()
        server.restart_gateway()


@pytest.fixture(scope="module")
def crawled(sample_server: SampleServer, tmp_path_factory: pytest.TempPathFactory) -> CrawlResult:
    """Crawl the sample server under a base path behind nginx."""
    runs = sample_server.runs
    with (
        serve_behind_nginx(sample_server, tmp_path_factory.mktemp("nginx")) as base_url,
        Client(sample_server.settings.listen_url) as client,
        httpx.Client(timeout=120, trust_env=False) as http,
    ):
        http.headers["Cookie"] = post_login_code(client.create_login_url())
        # The sidebar has these pages only in a shared installation.
        start = [
            "/",
            "/applications",
            "/projects",
            "/tokens",
            "/secrets",
            "/audit",
            "/dead-letters",
            *(f"/runs/{run}" for run in runs.values()),
        ]
        hostile = [runs["hostile"], runs["hostile-running"]]
        return CrawlResult(base_url, crawl(http, base_url, start, runs=[*runs.values()], exhaustive=hostile))


def assert_no_faults(faults: list[str]) -> None:
    if faults:
        pytest.fail("\n".join([f"{len(faults)} faults:", *faults[:100]]), pytrace=False)


def test_every_route_is_reached_by_links(crawled: CrawlResult) -> None:
    reached = {visit.route for visit in crawled.visits if not visit.response.is_error}
    assert {route.path for route in list_routes()} - reached - NOT_LINKED == set()


def test_no_link_is_broken(crawled: CrawlResult) -> None:
    faults = [
        f"{visit.path}, linked from {visit.source or 'the start'}: {visit.response.status_code}"
        for visit in crawled.visits
        if visit.response.is_error
    ]
    for page in crawled.pages:
        ids = {element["id"] for element in page.document.select("[id]")}
        anchors = {element["href"][1:] for element in page.document.select('[href^="#"]')}
        faults += [f"{page.path}: there is no #{anchor}" for anchor in anchors - ids]
    assert_no_faults(faults)


def test_every_address_is_below_base_path(crawled: CrawlResult) -> None:
    host = urlsplit(crawled.base_url).hostname
    assert_no_faults([
        f"{visit.path}: {address}"
        for visit in crawled.visits
        for address in set(visit.iter_addresses())
        if urlsplit(address).hostname == host and not address.startswith(f"{crawled.base_url}/")
    ])  # fmt: skip


def test_pages_are_well_formed(crawled: CrawlResult) -> None:
    """Live updates match elements by their IDs, and the content security policy blocks inline code and styles."""
    faults = []
    for page in crawled.pages:
        ids = Counter(element["id"] for element in page.document.select("[id]"))
        faults += [f"{page.path}: {count} elements have the ID {name}" for name, count in ids.items() if count > 1]
        forbidden = page.document.select("[style], style, script:not([src]), [data-live] [data-live]")
        faults += [f"{page.path}: {str(element)[:100]}" for element in forbidden]
        if len(page.document.select("h1")) != 1:
            faults.append(f"{page.path}: there must be exactly one h1")
    assert_no_faults(faults)


def test_hostile_text_never_becomes_markup(crawled: CrawlResult) -> None:
    showing = {page.route for page in crawled.pages if HOSTILE_MARKER in page.document.get_text()}
    assert {"/runs", "/runs/{run}"} <= showing
    faults = [
        f"{page.path}: {str(element)[:100]}"
        for page in crawled.pages
        for element in page.document.select(INJECTED_SELECTOR)
    ]
    for visit in crawled.visits:
        headers = visit.response.headers
        is_file = not visit.route and visit.response.is_success
        is_markup = any(name in headers.get("content-type", "") for name in ("html", "xml"))
        if is_file and is_markup and not headers.get("content-disposition", "").startswith("attachment"):
            faults.append(f"{visit.path}: a browser would display this file instead of downloading it")
    assert_no_faults(faults)


async def open_and_connect(page: Page, url: str) -> None:
    await page.goto(url)
    if await page.locator("[data-live]").count():
        await expect(page.locator("#connection")).to_have_attribute("data-state", "live")


async def test_pages_are_accessible_in_both_themes_and_fit_a_phone(
    crawled: CrawlResult, sample: UiServer, sample_page: Page, problems: BrowserProblems
) -> None:
    """All checks share one visit to each page, because loading the pages and axe takes most of the time."""
    problems.allow(SANDBOXED_FILE)
    page, faults = sample_page, []
    paths = [visit.path for visit in choose_representatives(crawled.pages, HOSTILE_MARKER)]
    problems.allow("^HTTP 404: GET .*/no-such-page$")
    for path in [*paths, "/login", "/no-such-page"]:
        await page.set_viewport_size({"width": 1280, "height": 800})
        await page.emulate_media(color_scheme="light")
        await open_and_connect(page, sample.url + path)
        found = await find_axe_violations(page)
        await page.emulate_media(color_scheme="dark")
        found += [f"dark theme: {line}" for line in await find_axe_violations(page, only="color-contrast")]
        await page.set_viewport_size({"width": 320, "height": 640})
        found += await find_horizontal_overflow(page)
        if await page.locator(INJECTED_SELECTOR).count():
            found.append("hostile text has become markup")
        faults += [f"{path}: {line}" for line in found]
    assert_no_faults(faults)


async def test_pages_work_in_browser_under_base_path(
    crawled: CrawlResult, sample_server: SampleServer, browser: Browser, problems: BrowserProblems, tmp_path: Path
) -> None:
    """Scripts build addresses too. nginx responds to those outside the base path with 404, which fails the test."""
    problems.allow(SANDBOXED_FILE)
    with serve_behind_nginx(sample_server, tmp_path) as base_url:
        async with (
            connect_to_ui_server(sample_server.settings) as server,
            open_page(browser, base_url, problems) as page,
        ):
            await log_in(page, server.client)
            for path in {visit.route: visit.path for visit in reversed(crawled.pages)}.values():
                await open_and_connect(page, base_url + path)
            await page.goto(f"runs/{sample_server.runs['failed']}/tasks/transform")
            await expect(page.locator(".log-line").first).to_be_visible()

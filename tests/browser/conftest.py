"""Fixtures for the tests of the web UI in a real browser.

A test usually takes `page` and `ui_server`, which is an empty installation of its own, or `sample_page` and
`sample_server`. Adding the fixture `nginx` or `connection` puts that proxy between `page` and its gateway.

All tests of a process share one browser, and therefore one event loop. An async fixture for these tests must be
declared with `@pytest_asyncio.fixture(loop_scope="session")`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from playwright.async_api import Browser, Page

from tests.support.browser import BrowserProblems, launch_browser, log_in, open_page
from tests.support.sample_data.server import SampleServer
from tests.support.servers.nginx import NginxServer, TlsNginxServer
from tests.support.servers.process import HOST, find_free_port
from tests.support.servers.proxy import FaultyProxy
from tests.support.web_ui import UiServer, connect_to_ui_server, start_ui_server


def pytest_itemcollected(item: pytest.Item) -> None:
    """Run the tests in the browser's event loop, and leave all but the smoke test to `scripts/test --all`."""
    if pytest_asyncio.is_async_test(item):
        item.add_marker(pytest.mark.asyncio(loop_scope="session"), append=False)
    if item.path.name != "test_smoke.py":
        item.add_marker("slow")


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def browser() -> AsyncIterator[Browser]:
    """Provide one Chromium for all tests."""
    async with launch_browser() as browser:
        yield browser


@pytest.fixture
def problems() -> Iterator[BrowserProblems]:
    """Provide the problems of the test's pages. The test fails if there is one that it has not allowed."""
    problems = BrowserProblems()
    yield problems
    assert not problems.unexpected, "\n".join(["The browser reported problems:", *problems.unexpected])


@pytest.fixture
def ui_port() -> int:
    """Provide the port on which `ui_server` serves browsers."""
    return find_free_port()


@pytest.fixture
def ui_options() -> dict[str, Any]:
    """Provide further arguments for `start_ui_server`, such as `apps` and settings. Override or parametrize this."""
    return {}


@pytest.fixture
def nginx(request: pytest.FixtureRequest, tmp_path: Path, ui_port: int) -> Iterator[NginxServer]:
    """Put `ui_server` under a base path behind nginx. Its indirect parameter is `buffering`, `rewriting` or `tls`."""
    mode = getattr(request, "param", "")
    options = {"buffering": mode == "buffering", "rewriting": mode == "rewriting"}
    directory = tmp_path / "nginx"
    server = TlsNginxServer(directory, ui_port) if mode == "tls" else NginxServer(directory, ui_port, **options)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@pytest_asyncio.fixture(loop_scope="session")
async def connection(ui_port: int, problems: BrowserProblems) -> AsyncIterator[FaultyProxy]:
    """Provide the connection to `ui_server`. `cut` silences it until `heal`, and `reset` breaks open requests."""
    problems.allow("^request failed")
    async with FaultyProxy(ui_port) as proxy:
        yield proxy


@pytest.fixture
def public_url(request: pytest.FixtureRequest) -> str:
    """Provide the address of the proxy that the test uses, or an empty string."""
    if "nginx" in request.fixturenames:
        return request.getfixturevalue("nginx").url
    if "connection" in request.fixturenames:
        return f"http://{HOST}:{request.getfixturevalue('connection').port}"
    return ""


@pytest_asyncio.fixture(loop_scope="session")
async def ui_server(
    tmp_path: Path, ui_port: int, public_url: str, ui_options: dict[str, Any]
) -> AsyncIterator[UiServer]:
    """Provide an empty installation in this process."""
    async with start_ui_server(tmp_path / "state", port=ui_port, public_url=public_url, **ui_options) as server:
        yield server


@pytest_asyncio.fixture(loop_scope="session")
async def anonymous_page(browser: Browser, ui_server: UiServer, problems: BrowserProblems) -> AsyncIterator[Page]:
    """Provide a blank page that is not logged in to `ui_server`."""
    async with open_page(browser, ui_server.url, problems) as page:
        yield page


@pytest_asyncio.fixture(loop_scope="session")
async def page(browser: Browser, ui_server: UiServer, problems: BrowserProblems) -> AsyncIterator[Page]:
    """Provide a page that is logged in to `ui_server`. Write `page.goto("runs")`, without a leading slash."""
    async with open_page(browser, ui_server.url, problems) as page:
        await log_in(page, ui_server.client, "/runs")
        yield page


@pytest_asyncio.fixture(loop_scope="session")
async def sample(sample_server: SampleServer) -> AsyncIterator[UiServer]:
    """Provide a connection to the sample server."""
    async with connect_to_ui_server(sample_server.settings) as server:
        yield server


@pytest_asyncio.fixture(loop_scope="session")
async def sample_page(browser: Browser, sample: UiServer, problems: BrowserProblems) -> AsyncIterator[Page]:
    """Provide a page that is logged in to the sample server."""
    async with open_page(browser, sample.url, problems) as page:
        await log_in(page, sample.client, "/runs")
        yield page

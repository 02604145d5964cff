"""An HTTP client that logs in to the web UI and sends the headers of a browser, for tests that need no real one."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx

from warrener.client.async_client import AsyncClient

NAVIGATION = {"Sec-Fetch-Mode": "navigate", "Accept": "text/html"}
"""The headers with which a browser opens a page."""


def make_browser(base_url: str) -> httpx.AsyncClient:
    """Return a client that is not logged in. Its requests look as if a script of the UI had sent them."""
    url = httpx.URL(base_url)
    headers = {"Origin": f"{url.scheme}://{url.netloc.decode()}", "Sec-Fetch-Mode": "cors"}
    # Loading CA certificates is slow, and no test uses TLS.
    return httpx.AsyncClient(base_url=base_url, headers=headers, verify=False, timeout=60)


async def create_code(client: AsyncClient) -> str:
    """Return a new login code."""
    return (await client.create_login_url()).url.partition("#code=")[2]


async def read_csrf_token(browser: httpx.AsyncClient) -> str:
    """Return the CSRF token in a page."""
    found = re.search(r'<meta name="csrf-token" content="(\w*)"', (await browser.get("/login")).text)
    assert found
    return found[1]


@asynccontextmanager
async def open_session(client: AsyncClient, base_url: str = "") -> AsyncIterator[httpx.AsyncClient]:
    """Yield a client that is logged in and sends its CSRF token. `base_url` replaces the address of the login link."""
    login = await client.create_login_url()
    async with make_browser(base_url or login.base_url) as browser:
        (await browser.post("/login", json={"code": login.url.partition("#code=")[2]})).raise_for_status()
        browser.headers["X-CSRF-Token"] = await read_csrf_token(browser)
        yield browser

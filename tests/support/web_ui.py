"""A gateway that serves the web UI in the test's event loop, and a way to read its pages without a browser."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import httpx
from bs4 import BeautifulSoup
from typer.testing import CliRunner

from tests.support.servers.embedded import start_embedded
from tests.support.servers.process import HOST, find_free_port
from tests.support.waiting import wait_until
from warrener.api.login import LoginUrlView
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import GatewayUnavailableError
from warrener.worker.functions.worker import Worker
from warrener_services.cli.__main__ import app


@dataclass(frozen=True)
class UiServer:
    """A running installation whose gateway listens on a Unix socket, and on a loopback port for browsers.

    Attributes:
        settings: The gateway's settings.
        client: A client on the Unix socket.
        http: An HTTP client on the Unix socket, where pages need no login.
        url: The address for browsers, without a trailing slash.
    """

    settings: Settings
    client: AsyncClient
    http: httpx.AsyncClient
    url: str

    async def fetch(self, path: str, *, status: int = 200) -> BeautifulSoup:
        """Request a page, check its status code, and parse it. Query the result with `select` and `select_one`."""
        response = await self.http.get(path, headers={"Accept": "text/html"})
        assert response.status_code == status, f"{path} responded with {response.status_code}: {response.text[:500]}"
        return BeautifulSoup(response.text, "html.parser")


def build_ui_settings(port: int, public_url: str = "") -> dict[str, Any]:
    """Return the settings with which a gateway serves browsers on `port`, behind a proxy at `public_url` if given."""
    return {"ui_listen": f"http://{HOST}:{port}", "public_url": public_url}


def post_login_code(login: LoginUrlView) -> str:
    """Log in without a browser, and return the value of the `Cookie` header for the new session."""
    address = urlsplit(login.url)
    response = httpx.post(
        f"{login.base_url.rstrip('/')}/login",
        json=dict(parse_qsl(address.fragment)),
        headers={"Origin": f"{address.scheme}://{address.netloc}"},
        timeout=120,
        trust_env=False,
        verify=False,
    )
    return response.raise_for_status().headers["set-cookie"].partition(";")[0]


@asynccontextmanager
async def connect_to_ui_server(settings: Settings) -> AsyncIterator[UiServer]:
    """Wait until the gateway with these settings is ready, and connect to it."""
    transport = httpx.AsyncHTTPTransport(verify=False, uds=settings.listen_url.removeprefix("unix:"))
    async with (
        AsyncClient(settings.listen_url) as client,
        httpx.AsyncClient(transport=transport, base_url="http://gateway", timeout=120) as http,
    ):
        await wait_until(client.get_health, lambda health: health.store, ignore=GatewayUnavailableError, timeout_s=120)
        yield UiServer(settings, client, http, settings.public_url or settings.ui_listen)


@asynccontextmanager
async def start_ui_server(
    state: Path, *, port: int = 0, public_url: str = "", apps: Sequence[Worker] = (), **overrides: Any
) -> AsyncIterator[UiServer]:
    """Run an empty installation with a scheduler, workers and a gateway in this process.

    Args:
        state: The state directory.
        port: The port for browsers. The default is a free one.
        public_url: The address of a proxy that forwards to `port`.
        apps: Python workers to run.
        **overrides: Further settings.
    """
    overrides = {"slots": 4, "shards": 4, **build_ui_settings(port or find_free_port(), public_url), **overrides}
    overrides.setdefault("max_suspension", "1m")  # Otherwise a job that a test leaves running waits for 12 hours.
    async with (
        start_embedded(state, apps=apps, with_gateway=True, **overrides) as installation,
        connect_to_ui_server(installation.settings) as server,
    ):
        yield server


async def write_report(server: UiServer, run: str, file: Path, *options: str) -> None:
    """Run `warrener runs report` against a server."""
    env = {"WARRENER_GATEWAY": server.settings.listen_url, "WARRENER_STATE": str(server.settings.state)}
    arguments = ["runs", "report", run, "-o", str(file), *options]
    await asyncio.to_thread(CliRunner(env=env).invoke, app, arguments, catch_exceptions=False)

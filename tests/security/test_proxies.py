"""Requests to users' URLs use a proxy only where that cannot evade the check of addresses, or show it a credential."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from tests.support.forward_proxy import ForwardProxy, clear_proxy_variables, run_forward_proxy
from warrener.config.http_clients import create_http_client
from warrener.core.errors import TargetDownError, TaskFailedError
from warrener.files.transfers.http import RestrictedHttpClient, send_checked
from warrener_services.data_staging.transfers.http import HttpTransfer


class Handler(BaseHTTPRequestHandler):
    """Redirects `/away` to a private address, and has an empty response for everything else."""

    def do_GET(self) -> None:
        self.send_response(302 if self.path.endswith("/away") else 200)
        self.send_header("Location", "http://10.0.0.1/")
        self.end_headers()


@pytest.fixture
def url() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://data.invalid:{server.server_port}/"
        server.shutdown()


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[ForwardProxy]:
    clear_proxy_variables(monkeypatch)
    with run_forward_proxy() as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        yield proxy


@pytest.mark.parametrize("client", [RestrictedHttpClient(["data.invalid"]), RestrictedHttpClient(is_trusted=True)])
async def test_allowed_host_or_trusted_url_uses_proxy(
    client: RestrictedHttpClient, proxy: ForwardProxy, url: str
) -> None:
    await client.check_url(url)
    assert (await client.request("GET", url)).status == 200
    assert proxy.requests == [f"GET {url}"]


@pytest.mark.parametrize("transfer", [HttpTransfer(["data.invalid"]), HttpTransfer(is_trusted=True)])
async def test_download_uses_proxy(transfer: HttpTransfer, proxy: ForwardProxy, url: str) -> None:
    async with transfer.open(url):
        assert proxy.requests == [f"GET {url}"]


async def test_other_host_is_not_left_to_proxy_and_error_says_why(proxy: ForwardProxy, url: str) -> None:
    async def fail_to_resolve(host: str, port: int) -> list[str]:
        raise OSError("Name or service not known")

    async with create_http_client(None, 30) as client:
        with pytest.raises(
            TaskFailedError, match="unknown host name; the proxy is used only for the hosts in WARRENER"
        ):
            await send_checked(client, "GET", httpx.URL(url), frozenset(), fail_to_resolve)
    assert proxy.requests == []


async def test_redirect_from_allowed_host_is_checked(proxy: ForwardProxy, url: str) -> None:
    with pytest.raises(TaskFailedError, match=r"10\.0\.0\.1, which is not public"):
        await RestrictedHttpClient(["data.invalid"]).request("GET", f"{url}away")
    assert proxy.requests == [f"GET {url}away"]


async def test_refusal_names_proxy(proxy: ForwardProxy, url: str) -> None:
    proxy.login = b"unknown"
    with pytest.raises(TargetDownError, match=f"407 .* the proxy {proxy.url}, so check HTTP_PROXY and NO_PROXY"):
        await RestrictedHttpClient(["data.invalid"]).request("GET", url)


@pytest.mark.parametrize(("login", "has_credentials"), [("user:secret@", False), ("", True)])
async def test_plain_request_with_credentials_avoids_proxy(
    proxy: ForwardProxy, url: str, login: str, has_credentials: bool
) -> None:
    async with create_http_client(None, 30, has_credentials=has_credentials) as client:
        with pytest.raises(httpx.ConnectError):
            await client.get(url.replace("//", f"//{login}"))
    assert proxy.requests == []

"""The gateway's port for browsers, its base path, and the event streams of sessions."""

from __future__ import annotations

import errno
import socket
import subprocess
import sys
from contextlib import AsyncExitStack
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from structlog.testing import capture_logs

from tests.support.browser_sessions import NAVIGATION, create_code, make_browser, open_session
from tests.support.gateway import TOKEN, WORKFLOW, make_settings, run_gateway
from tests.support.servers.process import find_free_port
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import ConflictError, InvalidRequestError, InvalidSettingsError
from warrener.runtime.ui_address import PORT_FILE, find_ui_url, format_socket_url, open_ui_socket
from warrener_services.gateway.events import subscriptions
from warrener_services.gateway.middleware import request_limits, users


def get_ui_url(settings: Settings) -> str | None:
    with open_ui_socket(settings) as sock:
        return sock and format_socket_url(sock)


def occupy(url: str | None) -> socket.socket:
    return socket.create_server(("127.0.0.1", urlsplit(url).port))


async def test_tab_keeps_working_with_next_server(settings: Settings) -> None:
    async with AsyncExitStack() as stack:
        async with run_gateway(settings) as client:
            browser = await stack.enter_async_context(open_session(client))
        async with run_gateway(settings) as client:
            assert (await client.create_login_url()).base_url == find_ui_url(settings) == browser.base_url
            assert (await browser.post("/logout")).status_code == 204
    assert settings.is_single_user


def test_port_that_was_taken_is_given_up_for_good(settings: Settings) -> None:
    first = get_ui_url(settings)
    with occupy(first):
        second = get_ui_url(settings)
    assert first != second == get_ui_url(settings) == find_ui_url(settings)


async def test_code_for_a_port_that_was_taken_does_not_work_at_the_new_port(settings: Settings) -> None:
    async with run_gateway(settings) as client:
        codes = [await create_code(client), await create_code(client)]

    async def log_in_at_next_server(code: str) -> int:
        async with run_gateway(settings), make_browser(str(find_ui_url(settings))) as browser:
            return (await browser.post("/login", json={"code": code})).status_code

    assert await log_in_at_next_server(codes[0]) == 204
    with occupy(find_ui_url(settings)):
        assert await log_in_at_next_server(codes[1]) == 403


@pytest.mark.parametrize("content", ["", "80", "x", "-1"])
def test_damaged_port_file_is_replaced(settings: Settings, content: str) -> None:
    (settings.state / PORT_FILE).write_text(content)
    assert get_ui_url(settings) == f"http://127.0.0.1:{int((settings.state / PORT_FILE).read_text())}"


def test_busy_configured_port_is_replaced_unless_a_proxy_needs_it(tmp_path: Path) -> None:
    port = find_free_port()
    settings, url = make_settings(tmp_path, ui_listen=str(port)), f"http://127.0.0.1:{port}"
    assert get_ui_url(settings) == url
    with occupy(url), capture_logs() as lines:
        assert get_ui_url(settings) not in (url, None)
        assert get_ui_url(make_settings(tmp_path, ui_listen=str(port), public_url="https://example.org")) is None
    assert ["already in use" in line["reason"] for line in lines] == [True, True]


@pytest.mark.parametrize("ui_listen", ["", "off"], ids=["sandbox without TCP", "off"])
async def test_gateway_works_without_ui(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ui_listen: str) -> None:
    class UnixOnlySocket(socket.socket):
        def __init__(self, family: int = -1, *args: Any, **kwargs: Any) -> None:
            if family == socket.AF_INET:
                assert not ui_listen
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *args, **kwargs)

    monkeypatch.setattr(socket, "socket", UnixOnlySocket)
    async with run_gateway(make_settings(tmp_path, ui_listen=ui_listen)) as client:
        assert (await client.submit(WORKFLOW)).new
        with pytest.raises(ConflictError, match="WARRENER_UI_LISTEN"):
            await client.create_login_url()


async def test_off_keeps_browsers_out_of_tcp_gateway(tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{find_free_port()}"
    async with run_gateway(make_settings(tmp_path, listen=url, token=TOKEN, ui_listen="off")), make_browser(url) as tab:
        assert (await tab.get("/login")).status_code == 401


def test_port_is_not_opened_to_untrusted_network(tmp_path: Path) -> None:
    with pytest.raises(InvalidSettingsError, match="reachable from other hosts"):
        get_ui_url(make_settings(tmp_path, ui_listen="http://0.0.0.0:8080"))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("ui_listen", value) for value in ("0", "65536", "on", "https://a:1", "http://a", "unix:/a")),
        *(("public_url", f"https://{rest}") for rest in ("", "u:p@a", "a/b?c", "a/..", "a//b", "a/b;c", "a/api")),
    ],
)
def test_invalid_address_is_rejected(tmp_path: Path, name: str, value: str) -> None:
    with pytest.raises(InvalidSettingsError, match=name.upper()):
        make_settings(tmp_path, **{name: value})


async def test_login_link_cannot_lead_to_another_site(client: AsyncClient) -> None:
    with pytest.raises(InvalidRequestError, match="path of a page"):
        await client.create_login_url("//evil.example")


@pytest.mark.slow
def test_creating_a_login_link_does_not_load_the_ui(tmp_path: Path) -> None:
    script = """
import asyncio, pathlib, sys
from tests.support.gateway import make_settings, run_gateway

async def main():
    async with run_gateway(make_settings(pathlib.Path(sys.argv[1]))) as client:
        await client.create_login_url()

asyncio.run(main())
assert "warrener_services.gateway.web" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", script, tmp_path], cwd=Path(__file__).parents[3], check=True)


async def test_requests_work_with_and_without_base_path(tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{find_free_port()}"
    settings = make_settings(tmp_path, listen=url, token=TOKEN, public_url="https://Example.org/tools/w/")
    async with run_gateway(settings) as client, make_browser(url) as tab:
        assert (await client.create_login_url("/runs")).url.startswith("https://example.org/tools/w/login?next=/runs#")
        for prefix in ("", "/tools/w"):
            async with AsyncClient(url + prefix, token=TOKEN) as prefixed:
                assert (await prefixed.submit(WORKFLOW)).new
            assert (await tab.get(f"{prefix}/health")).status_code == 200
            assert (await tab.get(f"{prefix}/api/v1/runs")).status_code == 401
            assert 'action="/tools/w/login"' in (await tab.get(f"{prefix}/login")).text
            assert (await tab.get(prefix, headers=NAVIGATION)).headers["Location"] == "/tools/w/login"
        for path in ("/tools/w/tools/w/login", "/tools/wlogin", "/tools/login", "/tools/whealth"):
            assert (await tab.get(path)).status_code == 401, path


async def test_streams_outlast_request_limits_but_not_their_session(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.gateway.kinds.base.PROPAGATION_DELAY_S", 0)
    monkeypatch.setattr(subscriptions, "_KEEPALIVE_S", 0.2)
    monkeypatch.setattr(users, "CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(users, "CACHE_LIFETIME", timedelta(0))
    monkeypatch.setattr(request_limits, "MAX_STREAMS_PER_USER", 6)
    monkeypatch.setitem(request_limits.ConcurrentRequestLimiter.__init__.__kwdefaults__, "requests", 2)
    async with run_gateway(settings) as client, open_session(client) as browser, AsyncExitStack() as stack:
        (await browser.put("/api/v1/subscriptions/all", json={})).raise_for_status()
        request = ("GET", "/api/v1/subscriptions/all/stream")
        open_stream = partial(browser.stream, *request, headers={"Accept": "text/event-stream"})
        streams = [await stack.enter_async_context(open_stream()) for _ in range(7)]
        assert [stream.status_code for stream in streams] == [200] * 6 + [429]
        lines = [stream.aiter_lines() for stream in streams[:6]]
        assert all([(await anext(stream)).startswith("id:") for stream in lines])

        (await browser.post("/logout")).raise_for_status()
        for stream in lines:
            async for _ in stream:  # A stream that is cut instead of ended raises an exception.
                pass
        async with open_session(client) as other:
            monkeypatch.setattr(request_limits, "MAX_STREAMS", 1)

            async def get_stream_status() -> int:
                async with other.stream(*request, headers={"Accept": "text/event-stream"}) as response:
                    return response.status_code

            await wait_until(get_stream_status, lambda status: status == 200)  # The routes have stopped too.

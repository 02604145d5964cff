"""The gateway's listening sockets, token authentication, and the requests that its middleware rejects."""

from __future__ import annotations

import socket
import stat
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest

from tests.support.gateway import TOKEN, make_settings, run_gateway
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, InvalidSettingsError
from warrener_services.gateway.__main__ import run


async def test_socket_is_private_and_removed_on_shutdown(settings: Settings) -> None:
    path = settings.state / "gateway.sock"
    async with run_gateway(settings):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert not path.exists()


async def test_second_gateway_on_same_socket_is_rejected(settings: Settings, client: AsyncClient) -> None:
    with pytest.raises(InvalidSettingsError, match="another gateway already listens"):
        await run(settings)
    assert (await client.get_health()).store


async def test_stale_socket_is_replaced(settings: Settings) -> None:
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(settings.state / "gateway.sock"))
    async with run_gateway(settings) as client:
        assert (await client.get_health()).store


async def test_regular_file_at_socket_path_is_not_overwritten(settings: Settings) -> None:
    (settings.state / "gateway.sock").write_text("precious")
    with pytest.raises(InvalidSettingsError, match="is not a socket"):
        await run(settings)
    assert (settings.state / "gateway.sock").read_text() == "precious"


@pytest.mark.parametrize(
    ("listen", "token", "message"),
    [
        ("http://0.0.0.0:8000", TOKEN, "reachable from other hosts"),
        ("https://127.0.0.1:8000", TOKEN, "does not support TLS"),
        ("http://127.0.0.1", TOKEN, "not a valid listen address"),
        ("tcp:80", TOKEN, "not a valid listen address"),
        ("unix:relative.sock", "", "not an absolute path"),
        (f"unix:/tmp/{'x' * 120}", "", "limit of 107 bytes"),
    ],
)
async def test_unsafe_listen_address_is_rejected(tmp_path: Path, listen: str, token: str, message: str) -> None:
    with pytest.raises(InvalidSettingsError, match=message):
        await run(make_settings(tmp_path, listen=listen, token=token))


@pytest.fixture
def port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        free: int = probe.getsockname()[1]
        return free


@pytest.mark.slow
async def test_tcp_requires_token_except_for_health(tmp_path: Path, port: int) -> None:
    url = f"http://127.0.0.1:{port}"
    async with run_gateway(make_settings(tmp_path, listen=url, token=TOKEN)) as client:
        assert (await client.list_runs()).runs == []
        async with httpx.AsyncClient(base_url=url, timeout=120) as raw:
            assert (await raw.get("/health")).status_code == 200
            for path in (
                "/api/v1/runs",
                "/api/v1/openapi.json",
                "/health/",
                "/x/health",
                "/api/v1/runs/health",
                "/HEALTH",
                "/api/v1/health",
                "/nothing",
            ):
                answer = await raw.get(path)
                assert (answer.status_code, answer.headers["WWW-Authenticate"]) == (401, "Bearer"), path
                assert "WARRENER_TOKEN" in answer.json()["problems"][0]
            assert (await raw.post("/health")).status_code == 401
            for wrong in (TOKEN, f"bearer {TOKEN}", f"Bearer {TOKEN}x", f"Bearer {TOKEN[:-1]}", "Bearer", "Basic x"):
                assert (await raw.get("/api/v1/runs", headers={"Authorization": wrong})).status_code == 401, wrong


async def test_trust_network_allows_non_loopback_address(tmp_path: Path, port: int) -> None:
    settings = make_settings(
        tmp_path, listen=f"http://0.0.0.0:{port}", gateway=f"http://127.0.0.1:{port}", token=TOKEN, trust_network=True
    )
    async with run_gateway(settings), httpx.AsyncClient(base_url=settings.gateway_url, timeout=120) as raw:
        assert (await raw.get("/health")).status_code == 200
        assert (await raw.get("/api/v1/runs")).status_code == 401


async def test_oversized_body_is_rejected_with_or_without_chunking(raw: httpx.AsyncClient) -> None:
    large = b" " * (1024 * 1024 + 1)

    async def chunks() -> AsyncIterator[bytes]:
        for start in range(0, len(large), 65_536):
            yield large[start : start + 65_536]

    for content in (large, chunks()):
        answer = await raw.post("/api/v1/alerts/1/ack", content=content, headers={"Content-Type": "application/json"})
        assert answer.status_code == 413
        assert "larger than 1024 KiB" in answer.json()["problems"][0]


async def test_oversized_rerun_definition_has_specific_error(client: AsyncClient) -> None:
    tasks = {"a": {"argv": ["echo", "x" * 1024 * 1024]}}
    with pytest.raises(InvalidRequestError, match=r"the definition .* is larger than 1024 KiB; .* submit"):
        await client.rerun("d1zpmjh0g7qbnmez", workflow={"workflow": "w", "tasks": tasks})


async def test_responses_have_browser_security_headers(raw: httpx.AsyncClient) -> None:
    for path in ("/api/v1/runs", "/api/v1/nothing", "/health"):
        headers = (await raw.get(path)).headers
        assert headers["X-Content-Type-Options"] == "nosniff"
        assert "default-src 'none'" in headers["Content-Security-Policy"]
        assert "server" not in headers

"""Tests for the links that commands print, and for the doctor's check of their address, with a real gateway."""

from __future__ import annotations

import asyncio
import io
import os
import socket
from pathlib import Path

import pytest

from tests.support.gateway import make_settings, run_gateway
from tests.support.servers.oidc import GlewlwydServer
from tests.support.web_server import FakeResponse, WebServer
from warrener import Client
from warrener.config.settings import Settings
from warrener.local.ui_links import describe_run_page
from warrener_services.cli.doctor.gateway_and_mail import check_public_url
from warrener_services.cli.launch.up import banner

RUN = "0" * 16


def find_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


async def describe(settings: Settings, *, is_terminal: bool) -> list[str]:
    keyboard, screen = os.openpty()
    with Client(settings.listen_url) as client, open(keyboard), open(screen, "w") as terminal:  # noqa: PTH123
        return await asyncio.to_thread(describe_run_page, client, RUN, terminal if is_terminal else io.StringIO())


async def test_only_a_terminal_outside_ci_gets_a_login_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in ("CI", "SSH_CONNECTION"):
        monkeypatch.delenv(variable, raising=False)
    settings = make_settings(tmp_path, public_url="https://example.org/w")
    plain = [f"Web UI: https://example.org/w/runs/{RUN} (to log in: warrener ui {RUN})"]
    async with run_gateway(settings):
        (line,) = await describe(settings, is_terminal=True)
        assert line.startswith(f"Web UI: https://example.org/w/login?next=/runs/{RUN}#code=")
        assert await describe(settings, is_terminal=False) == plain
        monkeypatch.setenv("CI", "true")
        assert await describe(settings, is_terminal=True) == plain


async def test_server_without_ui_gives_no_link_and_no_error(tmp_path: Path) -> None:
    async with run_gateway(settings := make_settings(tmp_path, ui_listen="off")):
        assert await describe(settings, is_terminal=True) == []


async def test_banner_names_the_ui_although_services_are_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def is_ready(_: object) -> bool:
        return False

    monkeypatch.setattr(banner, "_READY_TIMEOUT_S", 0)
    async with run_gateway(settings := make_settings(tmp_path, public_url="https://example.org/w")):
        await banner.print_banner_when_ready(settings, [], [], is_ready)
    assert "web UI      https://example.org/w (to log in: warrener ui)" in capsys.readouterr().out
    monkeypatch.setattr(banner, "_LINK_TIMEOUT_S", 0)
    await banner.print_banner_when_ready(settings, [], [], is_ready)
    assert "web UI      not ready yet (to open it: warrener ui)" in capsys.readouterr().out


@pytest.mark.slow
async def test_doctor_notices_public_url_that_does_not_lead_to_the_login_page(tmp_path: Path) -> None:
    async def check(gateway_url: str, /, **own: str) -> list[str]:
        settings = make_settings(tmp_path, ui_listen=str(port), public_url=gateway_url)
        async with run_gateway(settings):
            return [finding.status for finding in await check_public_url(settings.model_copy(update=own))]

    port = find_free_port()
    assert await check(f"http://127.0.0.1:{port}/warrener") == ["ok"]
    assert await check("", public_url="https://example.org") == ["warning"]
    assert await check(f"http://127.0.0.1:{find_free_port()}") == ["warning"]
    with WebServer().serve() as stranger:
        stranger.pages["/login"] = FakeResponse()
        assert await check(stranger.url("")) == ["fault"]


@pytest.mark.oidc
@pytest.mark.parametrize(("typo", "status"), [("", "ok"), ("/", "fault"), ("x", "fault")])
async def test_doctor_checks_identity_provider(
    tmp_path: Path, glewlwyd: GlewlwydServer, typo: str, status: str
) -> None:
    url = f"http://127.0.0.1:{(port := find_free_port())}"
    provider = glewlwyd.register_client(url) | {"oidc_issuer": glewlwyd.issuer + typo, "token": "t" * 32}
    async with run_gateway(settings := make_settings(tmp_path, ui_listen=str(port), public_url=url, **provider)):
        findings = await check_public_url(settings)
        client_settings = settings.model_copy(update={"public_url": "", "gateway": url})
        assert await check_public_url(client_settings) == findings[1:]
    assert [(finding.subject, finding.status) for finding in findings] == [("web UI", "ok"), ("single sign-on", status)]

"""Tests for the tokens that `warrener auth login` stores."""

from __future__ import annotations

from pathlib import Path

import pytest
from typer.testing import CliRunner

from warrener.client.credentials import StoredCredential, get_credential_path, save_credential
from warrener.client.gateway_address import resolve_gateway_address
from warrener.core.errors import InvalidSettingsError
from warrener_services.cli.__main__ import app

URL = "https://example.org/lab"


@pytest.fixture(autouse=True)
def _stored_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.chdir(tmp_path)
    save_credential(URL, StoredCredential("stored", is_single_sign_on=True))


def test_token_goes_only_to_its_own_gateway(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_TRUST_NETWORK", "true")
    for url in (URL, f"{URL}/", "https://Example.org:443/lab"):
        assert resolve_gateway_address(url, None).token == "stored"
    others = ("example.org", "example.org/lab2", "example.org:8443/lab", "example.org@evil.example/lab", "x" * 300)
    for url in ("http://example.org/lab", "unix:/lab", *(f"https://{other}" for other in others)):
        assert resolve_gateway_address(url, None).token == ""


def test_argument_and_setting_take_precedence(monkeypatch: pytest.MonkeyPatch) -> None:
    assert resolve_gateway_address(URL, "").token == ""
    monkeypatch.setenv("WARRENER_TOKEN", "configured")
    assert resolve_gateway_address(URL, None).token == "configured"


def test_damaged_or_exposed_file_is_reported() -> None:
    path = get_credential_path(URL)
    path.write_text("[]")
    with pytest.raises(InvalidSettingsError, match="is damaged"):
        resolve_gateway_address(URL, None)
    path.chmod(0o644)
    with pytest.raises(InvalidSettingsError, match="chmod 600"):
        resolve_gateway_address(URL, None)


def test_login_sends_nothing_to_a_gateway_that_only_the_project_names(tmp_path: Path) -> None:
    (tmp_path / "warrener.toml").write_text('gateway = "http://127.0.0.1:1"')
    result = CliRunner().invoke(app, ["auth", "login", "--with-token"], input="secret\n")
    assert "If you trust that server, run: warrener auth login http://127.0.0.1:1" in str(result.exception)

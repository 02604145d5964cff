"""Tests that a client reads its settings exactly as `Settings` does, whatever it has validated before."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.support.sampling import case_count
from warrener.client.gateway_address import parse_gateway_url, resolve_gateway_address
from warrener.config.config_file import load_configuration
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError

CHOICES = [
    ("gateway", "http://g:1"), ("gateway", ""), ("gatewy", "x"), ("listen", "unix:/l.sock"), ("state", "here"),
    ("state", ""), ("token", "one"), ("token", ""), ("token_file", "value"), ("token_file", "missing"),
    ("broker", "amqp://b"), ("join", "j"), ("slots", "4"), ("slots", "0"), ("slots_file", "value"), ("preset", "lab"),
    ("gateway", "https://g"), ("trust_network", "Yes"), ("trust_network", "off"), ("trust_network", "maybe"),
]  # fmt: skip


@pytest.mark.parametrize("cache", ["cache", "value/not-a-directory"])
def test_address_and_errors_match_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cache: str) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / cache))
    Path("value").touch(0o600)
    rng = random.Random(cache)
    for _ in range(case_count(75)):
        top, profile, variables = (dict(rng.sample(CHOICES, rng.randint(0, most))) for most in (2, 1, 2))
        tables = ("".join(f"{key} = {text!r}\n" for key, text in table.items()) for table in (top, profile))
        Path("warrener.toml").write_text("[profiles.other]\n".join(tables))
        with monkeypatch.context() as patch:
            for name, text in variables.items():
                patch.setenv(f"WARRENER_{name.upper()}", text)
            for content in ("4", "4", "many"):
                Path("value").write_text(content)
                assert describe(read_as_client) == describe(read_with_settings), (top, profile, variables)


def read_as_client() -> object:
    address = resolve_gateway_address(None, None)
    return address.display_name, address.token, address.is_distributed


def read_with_settings() -> object:
    settings = load_configuration().read_settings(Settings)
    is_distributed = bool(settings.gateway or settings.join or not settings.has_memory_broker)
    return parse_gateway_url(settings.gateway_url, "").display_name, settings.token, is_distributed


def describe(read) -> object:
    try:
        return read()
    except InvalidSettingsError as error:
        return str(error)

"""Tests for presets, and for settings that can be changed while services are running."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from pydantic import ValidationError

from warrener.config.base import PRESETS
from warrener.config.dynamic import DYNAMIC_SETTINGS, get_effective_settings, set_overrides
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.cli.settings_reference import ALL_SETTINGS, format_value, get_descriptions


@pytest.fixture(autouse=True)
def _reset_settings(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name in [name for name in os.environ if name.startswith("WARRENER_")]:
        monkeypatch.delenv(name)
    yield
    set_overrides({})


def test_overrides_take_precedence_over_local_settings_until_cleared() -> None:
    settings = Settings(run_retention="7d", load_low=5, state="/s")  # type: ignore[arg-type]
    assert get_effective_settings(settings) is settings
    assert set_overrides({"run_retention": "30d", "slots": "99", "burrow": "deep"})
    assert get_effective_settings(settings).run_retention == timedelta(days=30)
    assert get_effective_settings(settings).model_copy(update={"run_retention": settings.run_retention}) == settings
    assert not set_overrides({"run_retention": "30d"})
    assert set_overrides({})
    assert get_effective_settings(settings) is settings


def test_invalid_override_raises_when_settings_are_read() -> None:
    set_overrides({"load_low": "much"})
    with pytest.raises(ValidationError):
        get_effective_settings(Settings())


def test_every_dynamic_setting_is_settings_field() -> None:
    assert Settings.model_fields.keys() >= DYNAMIC_SETTINGS


def test_environment_overrides_preset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_PRESET", "fleet")
    monkeypatch.setenv("WARRENER_LEASE", "5s")
    settings = Settings.read(backlog=7)
    assert (settings.lease, settings.backlog) == (timedelta(seconds=5), 7)
    assert settings.run_retention == timedelta(days=30)


def test_runs_can_be_kept_forever_under_a_preset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_PRESET", "lab")
    set_overrides({"run_retention": "forever"})
    assert get_effective_settings(Settings.read()).run_retention is None
    monkeypatch.setenv("WARRENER_RUN_RETENTION", "forever")
    assert Settings.read().run_retention is None


@pytest.mark.parametrize("name", sorted(DYNAMIC_SETTINGS))
def test_dynamic_settings_reject_numbers_too_large_for_database(name: str) -> None:
    with pytest.raises(ValidationError):
        Settings.model_validate({name: "9" * 30})


def test_dispatch_timeout_must_be_at_least_one_second() -> None:
    with pytest.raises(ValidationError, match="1s or more"):
        Settings.model_validate({"dispatch_timeout": "1ms"})


def test_empty_path_variable_means_unset_not_current_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    paths = [name for name, field in ALL_SETTINGS.model_fields.items() if field.annotation == Path | None]
    for name in paths:
        monkeypatch.setenv(f"WARRENER_{name.upper()}", "")
    assert {getattr(ALL_SETTINGS.read(), name) for name in paths} == {None}


@pytest.mark.parametrize(
    ("name", "given", "displayed"),
    [
        ("gossip", "serf://canary@127.0.0.1:7373", "serf://***@127.0.0.1:7373"),
        ("store", "postgresql://u:can/ary@h/db", "postgresql://u:***@h/db"),
        ("store", "postgresql://me@srv:can@ary@h/db", "postgresql://me@srv:***@h/db"),
        ("store", "postgresql://h/db?password=canary", "postgresql://h/db?password=***"),
        ("store", "postgresql://h:1/db?password=can@ary", "postgresql://h:1/db?password=***"),
        ("store", "sqlite:////home/me@lab/w.db", "sqlite:////home/me@lab/w.db"),
        ("mail_servers", "smtp://u:can/ary@h:587,smtp://u@h", "smtp://u:***@h:587,smtp://u@h"),
        ("webhook", "https://hooks.example.org/T0/canary", "(secret)"),
        ("run_retention", "47h", "1d23h"),
        ("run_retention", "forever", "forever"),
    ],
)
def test_value_is_formatted_exactly_with_secrets_redacted(name: str, given: str, displayed: str) -> None:
    assert format_value(name, getattr(Settings.model_validate({name: given}), name)) == displayed


@pytest.mark.parametrize("preset", PRESETS)
def test_every_preset_can_be_read(monkeypatch: pytest.MonkeyPatch, preset: str) -> None:
    defaults = Settings.read()
    monkeypatch.setenv("WARRENER_PRESET", preset)
    settings = Settings.read()
    changed = {name for name in Settings.model_fields if getattr(settings, name) != getattr(defaults, name)}
    assert changed - {"preset"} == PRESETS[settings.preset].keys()


def test_unknown_preset_error_suggests_nearest_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_PRESET", "flet")
    with pytest.raises(InvalidSettingsError, match="did you mean 'fleet'"):
        Settings.read()


NUMERIC_TYPES = (int, float, timedelta)


@pytest.mark.parametrize(
    "name", [name for name in Settings.model_fields if isinstance(getattr(Settings(), name), NUMERIC_TYPES)
             and not isinstance(getattr(Settings(), name), bool)]
)  # fmt: skip
def test_every_numeric_setting_documents_its_trade_off(name: str) -> None:
    assert re.search(r"\. (A longer|A higher|With a longer|More|If the value exceeds) ", get_descriptions()[name])

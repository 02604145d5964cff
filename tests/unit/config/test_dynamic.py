"""Settings that change while programs run, and presets."""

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
from warrener.config.reference import format_value, get_descriptions
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError


@pytest.fixture(autouse=True)
def _as_before(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name in [name for name in os.environ if name.startswith("WARRENER_")]:
        monkeypatch.delenv(name)
    yield
    set_overrides({})


def test_what_is_configured_goes_before_a_programs_own_settings_until_it_is_not() -> None:
    settings = Settings(keep_runs="7d", load_from=5, state="/s")  # type: ignore[arg-type]
    assert get_effective_settings(settings) is settings
    assert set_overrides({"keep_runs": "30d", "slots": "99", "burrow": "deep"})
    assert get_effective_settings(settings).keep_runs == timedelta(days=30)
    assert get_effective_settings(settings).model_copy(update={"keep_runs": settings.keep_runs}) == settings
    assert not set_overrides({"keep_runs": "30d"})
    assert set_overrides({})
    assert get_effective_settings(settings) is settings


def test_a_value_that_cannot_be_is_told_to_whoever_asks() -> None:
    set_overrides({"load_from": "much"})
    with pytest.raises(ValidationError):
        get_effective_settings(Settings())


def test_live_settings_are_settings() -> None:
    assert Settings.model_fields.keys() >= DYNAMIC_SETTINGS


def test_a_preset_is_less_than_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_PRESET", "fleet")
    monkeypatch.setenv("WARRENER_LEASE", "5s")
    settings = Settings.read(backlog=7)
    assert (settings.lease, settings.backlog) == (timedelta(seconds=5), 7)
    assert settings.keep_runs == timedelta(days=30)


def test_runs_can_be_kept_forever_under_a_preset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_PRESET", "lab")
    set_overrides({"keep_runs": "forever"})
    assert get_effective_settings(Settings.read()).keep_runs is None
    monkeypatch.setenv("WARRENER_KEEP_RUNS", "forever")
    assert Settings.read().keep_runs is None


@pytest.mark.parametrize("name", sorted(DYNAMIC_SETTINGS))
def test_no_live_setting_takes_a_number_that_no_database_can_hold(name: str) -> None:
    with pytest.raises(ValidationError):
        Settings.model_validate({name: "9" * 30})


def test_an_order_has_time_to_be_claimed() -> None:
    with pytest.raises(ValidationError, match="1s or more"):
        Settings.model_validate({"order_timeout": "1ms"})


def test_an_empty_variable_is_not_the_current_folder(monkeypatch: pytest.MonkeyPatch) -> None:
    paths = [name for name, field in Settings.model_fields.items() if field.annotation == Path | None]
    for name in paths:
        monkeypatch.setenv(f"WARRENER_{name.upper()}", "")
    assert {getattr(Settings.read(), name) for name in paths} == {None}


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
        ("keep_runs", "47h", "1d23h"),
        ("keep_runs", "forever", "forever"),
    ],
)
def test_a_value_is_shown_exactly_but_without_its_secret(name: str, given: str, displayed: str) -> None:
    assert format_value(name, getattr(Settings.model_validate({name: given}), name)) == displayed


@pytest.mark.parametrize("preset", PRESETS)
def test_every_preset_can_be_read(monkeypatch: pytest.MonkeyPatch, preset: str) -> None:
    monkeypatch.setenv("WARRENER_PRESET", preset)
    settings = Settings.read()
    changed = {name for name in Settings.model_fields if getattr(settings, name) != getattr(Settings(), name)}
    assert changed - {"preset"} == PRESETS[settings.preset].keys()


def test_a_preset_that_does_not_exist_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_PRESET", "flet")
    with pytest.raises(InvalidSettingsError, match="did you mean 'fleet'"):
        Settings.read()


TUNED = (int, float, timedelta)


@pytest.mark.parametrize(
    "name", [name for name in Settings.model_fields if isinstance(getattr(Settings(), name), TUNED)
             and not isinstance(getattr(Settings(), name), bool)]
)  # fmt: skip
def test_every_number_says_what_more_of_it_costs(name: str) -> None:
    assert re.search(r"(More|Longer|Larger|Smaller): ", get_descriptions()[name])

"""Tests for reading settings from environment variables. Errors name the offending variable."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path

import pytest
from pydantic import ValidationError

from tests.support.doc_examples import ROOT
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError


@pytest.fixture(autouse=True)
def _clear_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    import os

    for name in [name for name in os.environ if name.startswith("WARRENER_")]:
        monkeypatch.delenv(name)


def test_defaults_suit_single_machine() -> None:
    settings = Settings.read(state=Path("/s"))
    assert settings.store_url == "sqlite:////s/warrener.db"
    assert settings.broker == "memory://"
    assert settings.keys_dir == Path("/s/keys")
    assert settings.site_dir == Path("/s/site")
    assert settings.secrets_dir == Path("/s/secrets")
    assert settings.listen_url == settings.gateway_url == "unix:/s/gateway.sock"


def test_variables_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "STORE": "postgresql://localhost/d", "LEASE": "45s", "SHARDS": "8", "KEYS": "/k", "STAGE_ROOTS": "/a:/b",
    }.items():  # fmt: skip
        monkeypatch.setenv(f"WARRENER_{name}", value)
    settings = Settings.read()
    assert settings.store_url == "postgresql://localhost/d"
    assert settings.lease == timedelta(seconds=45)
    assert settings.shards == 8
    assert settings.keys_dir == Path("/k")
    assert settings.stage_roots == (Path("/a"), Path("/b"))


def test_relative_state_directory_is_made_absolute(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_STATE", "here")
    assert Settings.read().listen_url == f"unix:{Path.cwd()}/here/gateway.sock"


def test_explicit_argument_overrides_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_SHARDS", "8")
    assert Settings.read(shards=4).shards == 4


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("SHARDS", "0"),
        ("SHARDS", "2000"),
        ("SLOTS", "many"),
        ("WORKER", "Bad_Name"),
        ("SITE", "-x"),
        ("LEASE", "soon"),
        ("VENV_INSTALLER", "conda"),
        ("STATE", ""),
        ("TARGET", "hpc:/scratch"),
        ("TARGET", "ssh://ada:password@hpc/scratch"),
        ("TARGET", "ssh://hpc:99999/scratch"),
        ("TARGET", "ssh://-oProxyCommand/jobs"),
        ("BATCH_OPTIONS", "long"),
    ],
)
def test_invalid_value_error_names_variable(monkeypatch: pytest.MonkeyPatch, variable: str, value: str) -> None:
    monkeypatch.setenv(f"WARRENER_{variable}", value)
    with pytest.raises(InvalidSettingsError, match=rf"^WARRENER_{variable}:? "):
        Settings.read()


def test_batch_options_are_assignments_only_where_the_system_takes_them() -> None:
    assert Settings.read(target="htcondor", batch_options="accounting_group=lab").batch_options
    with pytest.raises(InvalidSettingsError, match="is not an option"):
        Settings.read(target="slurm", batch_options="partition=long")


def test_all_invalid_settings_are_reported_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_SHARDS", "0")
    monkeypatch.setenv("WARRENER_SLOTS", "0")
    with pytest.raises(InvalidSettingsError) as caught:
        Settings.read()
    assert set(str(caught.value).splitlines()) == {
        "WARRENER_SHARDS must be at least 1, not 0",
        "WARRENER_SLOTS must be at least 1, not 0",
    }


def test_settings_are_immutable() -> None:
    with pytest.raises(ValidationError, match="frozen"):
        Settings.read().shards = 3


def test_variables_that_jobs_receive_are_not_mistaken_for_typos(monkeypatch: pytest.MonkeyPatch) -> None:
    names = set(re.findall(r"WARRENER_\w+", (ROOT / "docs/reference/jobs.md").read_text()))
    assert "WARRENER_MAIN_STATE" in names
    for name in names - {f"WARRENER_{field.upper()}" for field in Settings.model_fields}:
        monkeypatch.setenv(name, "1")
    Settings.read()


def test_removed_setting_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_OLD_RUNS", "archive")
    with pytest.raises(InvalidSettingsError, match="WARRENER_OLD_RUNS: there is no such setting"):
        Settings.read()

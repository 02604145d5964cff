"""Tests for the settings that plug-ins declare."""

from __future__ import annotations

import json
import sys

import pytest
from typer.testing import CliRunner

from tests.support.plugins import register_documented_plugin
from warrener import InvalidSettingsError
from warrener.config.settings import Settings
from warrener_services.cli.__main__ import app


def test_variable_is_accepted_only_if_plugin_declares_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_LAB_URL", "https://lab.example.org")
    with pytest.raises(InvalidSettingsError, match="WARRENER_LAB_URL: there is no such setting"):
        Settings.read()
    register_documented_plugin(monkeypatch, "Settings")
    settings = sys.modules["lab"].LabSettings.extend(Settings.read(slots=7))
    assert (settings.lab_url, settings.slots) == ("https://lab.example.org", 7)


def test_misspelt_plugin_setting_gets_suggestion(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_AUTOSCALAR", "rules.yaml")
    with pytest.raises(InvalidSettingsError, match="did you mean WARRENER_AUTOSCALER"):
        Settings.read()


def test_config_show_explains_plugin_setting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_AUTOSCALER", "rules.yaml")
    output = json.loads(CliRunner().invoke(app, ["config", "show", "autoscaler", "--json"]).stdout)
    assert (output["value"], "autoscaling rules" in output["meaning"]) == ("rules.yaml", True)


def test_variable_in_wrong_case_is_not_read_as_setting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only variables in upper case are hidden from the processes that a worker starts."""
    monkeypatch.setenv("warrener_unrelated", "1")
    Settings.read()
    monkeypatch.setenv("warrener_token", "secret")
    with pytest.raises(InvalidSettingsError, match=r"warrener_token: .* did you mean WARRENER_TOKEN\?"):
        Settings.read()

"""Tests for the log level of `warrener up`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.plugins import register_plugin
from warrener import InvalidSettingsError
from warrener.config.settings import Settings
from warrener.worker.executor import ExecutorProvider
from warrener.worker.functions.worker import Worker
from warrener_services.cli.launch.local_settings import load_local_settings
from warrener_services.cli.launch.up.plugin_workers import load_plugin_workers


def test_up_logs_only_warnings_unless_configured_otherwise(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("WARRENER_LOG", raising=False)
    assert load_local_settings(None, tmp_path).log == "warning"
    assert load_local_settings(None, tmp_path, verbose=True).log == "info"
    monkeypatch.setenv("WARRENER_LOG", "debug")
    assert load_local_settings(None, tmp_path).log == "debug"


def test_plugins_add_workers_and_broken_plugin_is_skipped(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    register_plugin(monkeypatch, "warrener.executors", "broken", "no_such_module:Provider")
    (tmp_path / "external.yaml").write_text("systems: {http-lab: {launch: 'https://lab.example.org/jobs'}}")
    monkeypatch.setenv("WARRENER_EXTERNAL_SYSTEMS", str(tmp_path / "external.yaml"))
    assert [worker[:2] for worker in load_plugin_workers(Settings.read(), [])] == [("external", "http-lab")]
    assert "'broken' cannot be imported" in capsys.readouterr().err
    with pytest.raises(InvalidSettingsError, match="http-lab is also the name of an app"):
        load_plugin_workers(Settings.read(), [Worker("http-lab", code=None)])  # type: ignore[arg-type]  # Only its name counts.


class IncompleteProvider(ExecutorProvider):
    """Does not implement `create_executors`."""


class ExitingProvider(ExecutorProvider):
    def create_executors(self, settings: Settings) -> Any:
        sys.exit(3)


class ForgetfulProvider(ExecutorProvider):
    def create_executors(self, settings: Settings) -> Any:
        return None


@pytest.mark.parametrize("provider", [IncompleteProvider, ExitingProvider, ForgetfulProvider])
def test_plugin_that_fails_after_its_import_is_skipped(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], provider: type
) -> None:
    register_plugin(monkeypatch, "warrener.executors", "broken", f"{__name__}:{provider.__name__}")
    assert load_plugin_workers(Settings.read(), []) == []
    assert "'broken' failed" in capsys.readouterr().err

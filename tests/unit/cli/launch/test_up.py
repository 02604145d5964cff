"""Tests for the log level of `warrener up`."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener_services.cli.launch.up import _load_local_settings


def test_up_logs_only_warnings_unless_configured_otherwise(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("WARRENER_LOG", raising=False)
    assert _load_local_settings(None, tmp_path).log == "warning"
    assert _load_local_settings(None, tmp_path, verbose=True).log == "info"
    monkeypatch.setenv("WARRENER_LOG", "debug")
    assert _load_local_settings(None, tmp_path).log == "debug"

"""Tests for detecting the attributes of a worker's host."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.worker.host.attributes import detect_host_attributes


def test_cores_memory_platform_and_python_are_detected() -> None:
    found = detect_host_attributes()
    assert found.cores >= 1
    assert found.memory_mib > 100
    assert found.platform.startswith("Linux ")
    assert found.python.startswith("3.")


def test_software_is_detected_on_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "burrow").write_text("#!/bin/sh\n")
    (tmp_path / "burrow").chmod(0o755)
    (tmp_path / "no-program").write_text("")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert detect_host_attributes(software=["burrow", "no-program", "warren", "burrow"]).software == ["burrow"]


def test_labels_have_optional_values() -> None:
    assert detect_host_attributes(labels=["ssd", "rack=a3", "a=b=c"]).labels == {"ssd": "", "rack": "a3", "a": "b=c"}

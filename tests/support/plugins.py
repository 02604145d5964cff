"""Registers plug-ins for the duration of one test."""

from __future__ import annotations

from importlib.metadata import EntryPoint

import pytest

from warrener import plugins


def register_plugin(monkeypatch: pytest.MonkeyPatch, group: str, name: str, reference: str) -> None:
    """Add an entry point in this process. `reference` has the form `package.module:Class`."""
    entry_points = (*plugins.list_entry_points(), EntryPoint(name, reference, group))
    monkeypatch.setattr(plugins, "list_entry_points", lambda: entry_points)

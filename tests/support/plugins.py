"""Registers plug-ins for the duration of one test."""

from __future__ import annotations

import sys
import tomllib
from importlib.metadata import EntryPoint
from pathlib import Path
from types import ModuleType

import pytest

from warrener import plugins


def register_plugin(monkeypatch: pytest.MonkeyPatch, group: str, name: str, reference: str) -> None:
    """Add an entry point in this process. `reference` has the form `package.module:Class`."""
    entry_points = (*plugins.list_entry_points(), EntryPoint(name, reference, group))
    monkeypatch.setattr(plugins, "list_entry_points", lambda: entry_points)


def register_documented_plugin(monkeypatch: pytest.MonkeyPatch, heading: str) -> None:
    """Load the example module in a section of docs/reference/plugins.md, and add the entry points that it lists."""
    section = (Path(__file__).parents[2] / "docs/reference/plugins.md").read_text().partition(f"\n## {heading}\n")[2]
    code, project = (section.partition(f"```{language}\n")[2].partition("```")[0] for language in ("python", "toml"))
    for group, entry_points in tomllib.loads(project)["project"]["entry-points"].items():
        for name, reference in entry_points.items():
            register_plugin(monkeypatch, group, name, reference)
            module = ModuleType(reference.partition(":")[0])
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(code, vars(module))

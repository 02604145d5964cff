"""A missing or broken plug-in fails only the operations that need it."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.gateway import make_settings, run_gateway
from tests.support.plugins import register_plugin
from warrener import plugins
from warrener.core.errors import InvalidWorkflowError
from warrener.scheduling.placement.strategies import get_placement_strategy
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.configuration.active_targets import NO_ACTIVE_TARGETS, load_active_targets
from warrener_services.scheduler.__main__ import choose_placement_strategy

TARGETS_FILE = {"targets": {"cloud": {"type": "missing", "config": {"namespace": "jobs"}}}}


@pytest.fixture
def core_only(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the entry points of the optional features."""
    core = tuple(entry for entry in plugins.list_entry_points() if not entry.module.startswith("warrener_plugins"))
    monkeypatch.setattr(plugins, "list_entry_points", lambda: core)
    get_placement_strategy.cache_clear()


@pytest.mark.usefixtures("core_only")
def test_scheduler_needs_placement_strategy_only_if_it_is_configured(tmp_path: Path) -> None:
    assert choose_placement_strategy(make_settings(tmp_path)) == "greedy"
    with pytest.raises(plugins.PluginError, match="No placement strategy named 'mincost'"):
        choose_placement_strategy(make_settings(tmp_path, placement_strategy="mincost"))


def test_applied_targets_file_is_read_without_its_plugins() -> None:
    row = SimpleNamespace(version=1, text=json.dumps(TARGETS_FILE))
    tx = SimpleNamespace(targets=SimpleNamespace(get_version=lambda: 1, get_default=dict, get_effective=lambda: row))
    assert load_active_targets(tx, NO_ACTIVE_TARGETS).config.targets["cloud"].config == {"namespace": "jobs"}


@pytest.mark.usefixtures("core_only")
async def test_gateway_rejects_targets_file_whose_plugin_is_missing(tmp_path: Path) -> None:
    async with run_gateway(make_settings(tmp_path)) as client:
        with pytest.raises(InvalidWorkflowError, match="No target type named 'missing'"):
            await client.apply(TARGETS_FILE)


@pytest.mark.slow
def test_broken_default_builder_is_reported_as_problem_of_workflow(monkeypatch: pytest.MonkeyPatch) -> None:
    register_plugin(monkeypatch, "warrener.environment_builders", "pip", "other_package:VenvBuilder")
    with pytest.raises(InvalidWorkflowError, match="Several packages provide the environment builder 'pip'"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": {"environment": {"pip": ["unusual-name"]}}}})

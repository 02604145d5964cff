"""Tests for the environment variables that the autoscaler passes to the worker processes of a group."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from warrener.config.settings import Settings
from warrener_plugins.autoscaler.config import ProcessDriverConfig, ScalingGroupConfig
from warrener_plugins.autoscaler.drivers.processes import build_worker_env


def make_worker_env(
    inherited: dict[str, str], *, environment: dict[str, str] | None = None, **settings: Any
) -> dict[str, str]:
    group = ScalingGroupConfig(
        serves=("job",),
        site="east",
        slots=3,
        maximum=3,
        processes=ProcessDriverConfig(environment=environment or {}),
    )
    return build_worker_env(inherited, Settings(state=Path("/nowhere"), **settings), group)


GROUP_ENV = {"WARRENER_SLOTS": "3", "WARRENER_SITE": "east"}


@pytest.mark.parametrize("suffix", ["", "_FILE"])
def test_settings_specific_to_autoscaler_process_are_not_inherited(suffix: str) -> None:
    own = ("AGENT", "AGENT_ADVERTISE", "SEEDS", "JOIN", "HEALTH", "WORKER")
    inherited = {"PATH": "/bin", "WARRENER_KEYS": "/keys", **{f"WARRENER_{name}{suffix}": "x" for name in own}}
    assert make_worker_env(inherited) == {"PATH": "/bin", "WARRENER_KEYS": "/keys", **GROUP_ENV}


def test_setting_replaces_inherited_one_in_both_plain_and_file_form() -> None:
    inherited = {"WARRENER_SITE_FILE": "/site", "WARRENER_SLOTS_FILE": "/slots", "WARRENER_LOG": "info", "A_FILE": "a"}
    assert make_worker_env(inherited, environment={"WARRENER_LOG_FILE": "/log", "A": "b"}) == {
        **GROUP_ENV, "WARRENER_LOG_FILE": "/log", "A_FILE": "a", "A": "b",
    }  # fmt: skip


def test_workers_share_serf_agent_of_autoscaler() -> None:
    inherited = {"WARRENER_GOSSIP_FILE": "/gossip", "WARRENER_AGENT": "10.0.0.1"}
    assert make_worker_env(inherited, agent="10.0.0.1", gossip="agent:///a") == {
        **GROUP_ENV,
        "WARRENER_GOSSIP": "agent:///a",
    }
    assert make_worker_env({"WARRENER_GOSSIP_FILE": "/gossip"}) == {**GROUP_ENV, "WARRENER_GOSSIP_FILE": "/gossip"}


def test_discovered_urls_are_passed_on_unless_already_set() -> None:
    found = {"join": "10.0.0.1", "gossip": "agent:///a", "broker": "amqp://u:p@one", "gateway": "http://one:1"}
    assert make_worker_env({"WARRENER_JOIN": "10.0.0.1", "WARRENER_GATEWAY_FILE": "/gateway"}, **found) == {
        **GROUP_ENV, "WARRENER_GOSSIP": "agent:///a", "WARRENER_BROKER": "amqp://u:p@one",
        "WARRENER_GATEWAY_FILE": "/gateway",
    }  # fmt: skip


def test_group_environment_overrides_all_other_settings() -> None:
    assert make_worker_env({}, environment={"WARRENER_AGENT": "10.0.0.9", "WARRENER_SLOTS": "1"}) == {
        **GROUP_ENV, "WARRENER_AGENT": "10.0.0.9", "WARRENER_SLOTS": "1",
    }  # fmt: skip


@pytest.mark.parametrize("variable", ["WARRENER_TOKEN", "WARRENER_TOKEN_FILE"])
def test_workers_get_gateway_token_only_if_group_sets_it(variable: str) -> None:
    assert make_worker_env({variable: "inherited"}) == GROUP_ENV
    assert make_worker_env({variable: "inherited"}, environment={variable: "own"}) == {**GROUP_ENV, variable: "own"}

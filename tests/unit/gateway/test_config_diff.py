"""Tests for the differences between two versions of a configuration file."""

from __future__ import annotations

from warrener_services.gateway.config_diff import diff_configs


def test_diff_lists_each_changed_path():
    before = {"targets": {"hpc": {"max": {"cpus": 4, "gpus": 1}}, "old": {}}}
    after = {"targets": {"hpc": {"max": {"cpus": 8}, "init": ["a"]}}}
    assert diff_configs(before, after) == [
        "~ targets.hpc.max.cpus: 4 → 8",
        "- targets.hpc.max.gpus: 1",
        "- targets.old: {}",
        '+ targets.hpc.init: ["a"]',
    ]
    assert diff_configs(None, {}) == diff_configs(after, after) == []


def test_diff_shows_change_at_end_of_long_value() -> None:
    before, after = ({"allow": [*["somebody"] * 20, last]} for last in ("ada", "eve"))
    (line,) = diff_configs(before, after)
    old, new = line.split(" → ")
    assert (old[-6:], new[-6:]) == ('"ada"]', '"eve"]')

"""Tests for scheduler configuration that can change at runtime."""

from __future__ import annotations

from dataclasses import replace

from tests.support.scheduler_harness import SchedulerHarness


def test_reconfigured_max_workers_survives_engine_reset(harness: SchedulerHarness) -> None:
    harness.engine.reconfigure(replace(harness.config, max_workers=3))
    assert harness.engine.state.fleet.max_workers == 3
    harness.engine.reset()
    assert harness.engine.state.fleet.max_workers == 3

"""What a scheduler is told from outside, and may change while it runs."""

from __future__ import annotations

from dataclasses import replace

from tests.support.scheduler_harness import SchedulerHarness


def test_the_bound_of_workers_is_that_of_the_terms_also_after_the_clock_was_moved(harness: SchedulerHarness) -> None:
    harness.engine.reconfigure(replace(harness.config, max_workers=3))
    assert harness.engine.state.fleet.max_workers == 3
    harness.engine.reset()
    assert harness.engine.state.fleet.max_workers == 3

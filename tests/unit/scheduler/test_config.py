"""What a scheduler is told from outside, and may change while it runs."""

from __future__ import annotations

from dataclasses import replace

from tests.support.scheduler_harness import Rig


def test_the_bound_of_workers_is_that_of_the_terms_also_after_the_clock_was_moved(rig: Rig) -> None:
    rig.engine.live_by(replace(rig.terms, workers_most=3))
    assert rig.engine.book.fleet.most == 3
    rig.engine.begin_anew()
    assert rig.engine.book.fleet.most == 3

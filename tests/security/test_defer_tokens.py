"""The token of one deferred task tells nothing about that of another."""

from __future__ import annotations

import pickle
from dataclasses import replace
from random import SystemRandom

from tests.support.scheduler_harness import SchedulerHarness


def test_the_process_for_a_large_run_has_the_chance_of_the_system(harness: SchedulerHarness) -> None:
    sent = pickle.dumps(replace(harness.config, rng=SystemRandom()).copy_for_subprocess())
    assert isinstance(pickle.loads(sent).rng, SystemRandom)

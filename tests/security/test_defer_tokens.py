"""The token of one deferred task must not allow the token of another to be predicted."""

from __future__ import annotations

import pickle
from dataclasses import replace
from random import SystemRandom

from tests.support.scheduler_harness import SchedulerHarness


def test_planning_subprocess_uses_system_random(harness: SchedulerHarness) -> None:
    sent = pickle.dumps(replace(harness.config, rng=SystemRandom()).copy_for_subprocess())
    assert isinstance(pickle.loads(sent).rng, SystemRandom)

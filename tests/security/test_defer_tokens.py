"""The token of one deferred task tells nothing about that of another."""

from __future__ import annotations

import pickle
from dataclasses import replace
from random import SystemRandom

from tests.support.scheduler_harness import Rig


def test_the_process_for_a_large_run_has_the_chance_of_the_system(rig: Rig) -> None:
    sent = pickle.dumps(replace(rig.terms, rng=SystemRandom()).unsigned())
    assert isinstance(pickle.loads(sent).rng, SystemRandom)

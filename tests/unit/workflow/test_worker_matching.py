"""The budget of warnings about requirements."""

from __future__ import annotations

from warrener.scheduling.placement.costs import Candidate, Place
from warrener.scheduling.placement.resources import ONE_SLOT
from warrener.workflow.templates.requirements import requirement
from warrener.workflow.worker_matching import MatchBudget


def test_only_the_workers_that_were_looked_at_are_charged() -> None:
    places = [Place("w", ONE_SLOT, ONE_SLOT, attributes={"cpus": 8})] * 50
    fits, large = (Candidate(requires=(requirement(f"cpus >= {cpus}"),)) for cpus in (8, 9))
    budget = MatchBudget(100 * fits.work)
    assert all(budget.matches(fits, places) for _ in range(20))
    assert [budget.matches(large, places) for _ in range(2)] == [False, None]

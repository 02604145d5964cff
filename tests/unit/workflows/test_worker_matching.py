"""Tests for `WorkerMatchingBudget`, which limits the work spent on warnings about unsatisfiable requirements."""

from __future__ import annotations

from warrener.scheduling.placement.costs import PlacementCandidate, PlacementNode
from warrener.scheduling.placement.resources import ONE_SLOT
from warrener.workflows.templates.requirement_expressions import parse_requirement
from warrener.workflows.worker_matching import WorkerMatchingBudget


def test_budget_is_charged_only_for_evaluated_workers() -> None:
    places = [PlacementNode("w", ONE_SLOT, ONE_SLOT, attributes={"cpus": 8})] * 50
    fits, large = (PlacementCandidate(requires=(parse_requirement(f"cpus >= {cpus}"),)) for cpus in (8, 9))
    budget = WorkerMatchingBudget(100 * fits.evaluation_cost)
    assert all(budget.has_match(fits, places) for _ in range(20))
    assert [budget.has_match(large, places) for _ in range(2)] == [False, None]

"""Tests for the warnings about unsatisfiable requirements, and for the limit on the work spent on them."""

from __future__ import annotations

from warrener.model.resources import ONE_SLOT
from warrener.scheduling.placement.costs import PlacementCandidate, PlacementNode
from warrener.workflows.templates.requirement_expressions import parse_requirement
from warrener_services.control_plane.runs.worker_matching import WorkerMatchingBudget, explain_no_match


def test_budget_is_charged_only_for_evaluated_workers() -> None:
    places = [PlacementNode("w", ONE_SLOT, ONE_SLOT, attributes={"cpus": 8})] * 50
    fits, large = (PlacementCandidate(requires=(parse_requirement(f"cpus >= {cpus}"),)) for cpus in (8, 9))
    budget = WorkerMatchingBudget(100 * fits.evaluation_cost)
    assert all(budget.has_match(fits, places) for _ in range(20))
    assert [budget.has_match(large, places) for _ in range(2)] == [False, None]


def test_hint_says_how_many_workers_have_the_attribute() -> None:
    labelled = PlacementNode("a", ONE_SLOT, ONE_SLOT, attributes={"cuda": "12.4"})
    plain = PlacementNode("b", ONE_SLOT, ONE_SLOT, attributes={"cpus": 8})
    candidate = PlacementCandidate(requires=(parse_requirement("cuda == '12.6'"),))
    assert explain_no_match(candidate, [labelled, plain]) == (
        "2 workers: 2 without cuda == '12.6' (cuda is set on only 1: 12.4)"
    )

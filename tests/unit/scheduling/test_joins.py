"""Tests for the tables that decide whether a task runs, given the final states of its dependencies.

The tables are compared with a naive implementation of the documented rules.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import permutations, product

import pytest

from tests.support import reference_joins
from warrener.model.task_states import FINAL_TASK_STATES
from warrener.scheduling.joins import (
    EDGE_VERDICTS,
    JOIN_RULES,
    DependencyVerdict,
    EdgeCondition,
    JoinDecision,
    JoinMode,
    evaluate_edge,
    evaluate_join,
)

CONDITIONS = {
    None: None,
    **{on: EdgeCondition(on) for on in ("succeeded", "failed", "done", "skipped")},
    "case:x": EdgeCondition("case", ("x",)),
    "case:y,z": EdgeCondition("case", ("y", "z")),
}
"""The conditions to test, by their notation in the reference implementation."""
EDGES_READ = [
    (evaluate_edge(CONDITIONS[on], state, "x"), reference_joins.evaluate_edge(on, state, "x"))
    for on, state in product(CONDITIONS, sorted(FINAL_TASK_STATES))
]
"""For every condition and final state, the actual edge verdict and that of the reference implementation."""


def iter_decisions(mode: JoinMode, verdicts: Sequence[DependencyVerdict]) -> Iterator[JoinDecision | None]:
    """Yield the join decision after each dependency finishes, in the order in which a scheduler would see them."""
    seen = DependencyVerdict(0)
    for left, verdict in reversed(list(enumerate(reversed(verdicts)))):
        decision, seen = evaluate_join(mode, seen, verdict, left)
        yield decision


@pytest.mark.slow
@pytest.mark.parametrize("mode", JoinMode)
def test_every_combination_of_three_dependencies_matches_reference(mode: JoinMode) -> None:
    for needs in product(EDGES_READ, repeat=3):
        decided = next(decision for decision in iter_decisions(mode, [verdict for verdict, _ in needs]) if decision)
        assert decided == reference_joins.evaluate_join(mode, [read for _, read in needs]), needs


@pytest.mark.parametrize("mode", JoinMode)
def test_finish_order_of_dependencies_does_not_change_decision(mode: JoinMode) -> None:
    for verdicts in product(DependencyVerdict, repeat=3):
        found = {
            next(decision for decision in iter_decisions(mode, order) if decision) for order in permutations(verdicts)
        }
        assert len(found) == 1


def test_only_satisfied_any_and_broken_all_succeeded_joins_decide_early() -> None:
    for mode, verdicts in product(JoinMode, product(DependencyVerdict, repeat=3)):
        earlier = [decision for decision in list(iter_decisions(mode, verdicts))[:-1] if decision]
        first = {JoinMode.ANY: DependencyVerdict.SATISFIED, JoinMode.ALL_SUCCEEDED: DependencyVerdict.BROKEN}.get(mode)
        assert bool(earlier) == (first in verdicts[:-1])


def test_tables_cover_every_final_state_and_join_mode() -> None:
    assert all(ends.keys() == FINAL_TASK_STATES for ends in EDGE_VERDICTS.values())
    assert JOIN_RULES.keys() == set(JoinMode)

"""Tests for the tables that decide whether a task runs, given the final states of its dependencies.

The tables are compared with a naive implementation of the documented rules.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import permutations, product

import pytest

from tests.support import reference_joins
from warrener.core.task_states import FINAL_TASK_STATES
from warrener.scheduling.joins import (
    EDGE_VERDICTS,
    JOIN_RULES,
    EdgeVerdict,
    JoinDecision,
    JoinMode,
    evaluate_edge,
    evaluate_join,
)

CONDITIONS = [None, "succeeded", "failed", "done", "skipped", "case:x", "case:y,z"]
EDGES_READ = [
    (evaluate_edge(on, state, "x"), reference_joins.evaluate_edge(on, state, "x"))
    for on, state in product(CONDITIONS, sorted(FINAL_TASK_STATES))
]
"""For every condition and final state, the actual edge verdict and that of the reference implementation."""


def fates(how: JoinMode, verdicts: Sequence[EdgeVerdict]) -> Iterator[JoinDecision | None]:
    """Yield the join decision after each dependency finishes, in the order in which a scheduler would see them."""
    seen = EdgeVerdict(0)
    for left, verdict in reversed(list(enumerate(reversed(verdicts)))):
        fate, seen = evaluate_join(how, seen, verdict, left)
        yield fate


@pytest.mark.parametrize("how", JoinMode)
def test_every_combination_of_three_dependencies_matches_reference(how: JoinMode) -> None:
    for needs in product(EDGES_READ, repeat=3):
        decided = next(fate for fate in fates(how, [verdict for verdict, _ in needs]) if fate)
        assert decided == reference_joins.evaluate_join(how, [read for _, read in needs]), needs


@pytest.mark.parametrize("how", JoinMode)
def test_finish_order_of_dependencies_does_not_change_decision(how: JoinMode) -> None:
    for verdicts in product(EdgeVerdict, repeat=3):
        found = {next(fate for fate in fates(how, dispatch) if fate) for dispatch in permutations(verdicts)}
        assert len(found) == 1


def test_only_satisfied_any_and_broken_all_succeeded_joins_decide_early() -> None:
    for how, verdicts in product(JoinMode, product(EdgeVerdict, repeat=3)):
        earlier = [fate for fate in list(fates(how, verdicts))[:-1] if fate]
        first = {JoinMode.ANY: EdgeVerdict.SATISFIED, JoinMode.ALL_SUCCEEDED: EdgeVerdict.BROKEN}.get(how)
        assert bool(earlier) == (first in verdicts[:-1])


def test_tables_cover_every_final_state_and_join_mode() -> None:
    assert all(ends.keys() == FINAL_TASK_STATES for ends in EDGE_VERDICTS.values())
    assert JOIN_RULES.keys() == set(JoinMode)

"""Whether a task runs, by the ends of its needs: the two tables, against a naive reading of what they promise."""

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
"""The verdict on every edge, and how the documentation has it."""


def fates(how: JoinMode, verdicts: Sequence[EdgeVerdict]) -> Iterator[JoinDecision | None]:
    """Yield the fate after each need, as a scheduler learns of them one by one."""
    seen = EdgeVerdict(0)
    for left, verdict in reversed(list(enumerate(reversed(verdicts)))):
        fate, seen = evaluate_join(how, seen, verdict, left)
        yield fate


@pytest.mark.parametrize("how", JoinMode)
def test_every_combination_of_three_needs_ends_as_the_documentation_says(how: JoinMode) -> None:
    for needs in product(EDGES_READ, repeat=3):
        decided = next(fate for fate in fates(how, [verdict for verdict, _ in needs]) if fate)
        assert decided == reference_joins.evaluate_join(how, [read for _, read in needs]), needs


@pytest.mark.parametrize("how", JoinMode)
def test_the_order_of_the_ends_changes_nothing_but_the_moment(how: JoinMode) -> None:
    for verdicts in product(EdgeVerdict, repeat=3):
        found = {next(fate for fate in fates(how, dispatch) if fate) for dispatch in permutations(verdicts)}
        assert len(found) == 1


def test_a_join_is_told_early_only_by_the_first_kept_edge_of_any_and_the_first_broken_one_of_all() -> None:
    for how, verdicts in product(JoinMode, product(EdgeVerdict, repeat=3)):
        earlier = [fate for fate in list(fates(how, verdicts))[:-1] if fate]
        first = {JoinMode.ANY: EdgeVerdict.SATISFIED, JoinMode.ALL_SUCCEEDED: EdgeVerdict.BROKEN}.get(how)
        assert bool(earlier) == (first in verdicts[:-1])


def test_the_tables_know_every_end_and_every_join() -> None:
    assert all(ends.keys() == FINAL_TASK_STATES for ends in EDGE_VERDICTS.values())
    assert JOIN_RULES.keys() == set(JoinMode)

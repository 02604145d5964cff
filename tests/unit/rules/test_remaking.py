"""The chain has every file that is still needed, in its order, and no other finished work."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from warrener.rules.behind import all_behind
from warrener.rules.remaking import chain

NUMBERS = st.integers(0, 6)
TASKS = st.sets(NUMBERS)
NEEDS = st.sets(st.sampled_from([(need, n) for n in range(7) for need in range(n)]))


@given(NEEDS, TASKS, TASKS, TASKS)
def test_finished_work_runs_again_exactly_if_it_leads_from_lost_files_to_a_user(
    needs: set[tuple[int, int]], calls: set[int], unfinished: set[int], passed: set[int]
) -> None:
    users = {*range(7)} - calls
    makers = users - unfinished - passed
    again = chain(needs, makers=makers, users=users, unfinished=unfinished, passed=passed)
    from_files = all_behind(makers, lambda one: (n for need, n in needs if need == one))
    to_users = all_behind(users & (again | unfinished), lambda one: (need for need, n in needs if n == one))
    followers = {n for need, n in needs if need in again} & (unfinished | passed)
    assert again == (from_files & to_users) | followers


def test_files_that_no_unfinished_task_needs_stay_lost() -> None:
    needs = [(0, 1), (0, 2), (3, 4)]
    assert chain(needs, makers={0, 1, 3}, users={0, 1, 2, 3}, unfinished={2, 4}, passed=set()) == {0, 2}

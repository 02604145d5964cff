"""The table of moves has no holes: what it allows is drawn, what it does not allow changes nothing."""

from __future__ import annotations

import itertools

import pytest

from warrener.core.errors import IllegalTransitionError
from warrener.core.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    LEASED_STATES,
    TRANSITIONS,
    TaskState,
    Transition,
    apply_transition,
    can_transition,
)

PAIRS = list(itertools.product(TaskState, Transition))


@pytest.mark.parametrize(("state", "what"), PAIRS)
def test_a_move_is_in_the_table_or_raises(state: TaskState, what: Transition) -> None:
    if can_transition(state, what):
        assert apply_transition(state, what) is TRANSITIONS[state, what]
    else:
        with pytest.raises(IllegalTransitionError, match=f"a task that is {state} cannot {what}"):
            apply_transition(state, what)


def test_only_reopening_leaves_a_final_state() -> None:
    assert {what for state, what in TRANSITIONS if state in FINAL_TASK_STATES} == {Transition.REOPEN}
    assert {state for state, what in TRANSITIONS if what is Transition.REOPEN} <= FINAL_TASK_STATES
    assert {after for (_, what), after in TRANSITIONS.items() if what is Transition.REOPEN} == {TaskState.WAITING}


def test_every_state_can_be_reached_from_waiting() -> None:
    assert _reachable(TaskState.WAITING) == set(TaskState)


@pytest.mark.parametrize("state", sorted(set(TaskState) - FINAL_TASK_STATES))
def test_every_state_leads_to_an_end(state: TaskState) -> None:
    assert _reachable(state) & FINAL_TASK_STATES


@pytest.mark.parametrize("state", sorted(IN_FLIGHT_STATES))
def test_an_attempt_that_is_out_can_be_cancelled_and_succeed(state: TaskState) -> None:
    assert can_transition(state, Transition.SUCCEED)
    assert state is TaskState.CANCELLING or can_transition(state, Transition.CANCEL)


def test_what_is_held_is_in_flight() -> None:
    assert LEASED_STATES < IN_FLIGHT_STATES
    assert not IN_FLIGHT_STATES & FINAL_TASK_STATES


def test_every_move_is_used() -> None:
    assert {what for _, what in TRANSITIONS} == set(Transition)


def _reachable(start: TaskState) -> set[TaskState]:
    seen, edge = {start}, [start]
    while edge:
        state = edge.pop()
        after = {to for (origin, _), to in TRANSITIONS.items() if origin is state} - seen
        seen |= after
        edge.extend(after)
    return seen

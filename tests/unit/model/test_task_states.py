"""Tests that the task transition table is complete, and that transitions outside it are rejected."""

from __future__ import annotations

import pytest

from warrener.core.errors import IllegalTransitionError
from warrener.model.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    LEASED_STATES,
    TRANSITIONS,
    TaskState,
    TaskTransition,
    apply_transition,
    can_transition,
)


@pytest.mark.parametrize("state", TaskState)
def test_only_transitions_in_table_are_allowed(state: TaskState) -> None:
    for transition in TaskTransition:
        if can_transition(state, transition):
            assert apply_transition(state, transition) is TRANSITIONS[state, transition]
        else:
            with pytest.raises(IllegalTransitionError, match=f"a task that is {state} cannot {transition}"):
                apply_transition(state, transition)


def test_no_transition_leaves_a_final_state() -> None:
    assert {state for state, _ in TRANSITIONS} & FINAL_TASK_STATES == set()


def test_every_state_can_be_reached_from_waiting() -> None:
    assert _reachable(TaskState.WAITING) == set(TaskState)


@pytest.mark.parametrize("state", sorted(set(TaskState) - FINAL_TASK_STATES))
def test_every_state_can_reach_final_state(state: TaskState) -> None:
    assert _reachable(state) & FINAL_TASK_STATES


@pytest.mark.parametrize("state", sorted(IN_FLIGHT_STATES))
def test_in_flight_attempt_can_succeed_or_be_cancelled(state: TaskState) -> None:
    assert can_transition(state, TaskTransition.SUCCEED)
    assert state is TaskState.CANCELLING or can_transition(state, TaskTransition.CANCEL)


def test_leased_states_are_in_flight_and_not_final() -> None:
    assert LEASED_STATES < IN_FLIGHT_STATES
    assert not IN_FLIGHT_STATES & FINAL_TASK_STATES


def test_every_transition_appears_in_table() -> None:
    assert {transition for _, transition in TRANSITIONS} == set(TaskTransition)


def _reachable(start: TaskState) -> set[TaskState]:
    seen, frontier = {start}, [start]
    while frontier:
        state = frontier.pop()
        after = {to for (origin, _), to in TRANSITIONS.items() if origin is state} - seen
        seen |= after
        frontier.extend(after)
    return seen

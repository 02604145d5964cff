"""Tests for run state transitions, and for deriving a run's final state from its tasks."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import IllegalTransitionError
from warrener.model.run_states import (
    COUNTS_AS_CANCELLED,
    COUNTS_AS_FAILED,
    FINAL_RUN_STATES,
    RUN_TRANSITIONS,
    RunState,
    RunTransition,
    apply_run_transition,
    choose_final_transition,
)
from warrener.model.task_states import FINAL_TASK_STATES, TaskState

COUNTS = st.integers(0, 100)
ACTIVE_STATES = frozenset(RunState) - FINAL_RUN_STATES


@pytest.mark.parametrize("state", RunState)
@pytest.mark.parametrize("transition", RunTransition)
def test_only_run_transitions_in_table_are_allowed(state: RunState, transition: RunTransition) -> None:
    if (state, transition) in RUN_TRANSITIONS:
        assert apply_run_transition(state, transition) is RUN_TRANSITIONS[state, transition]
    else:
        with pytest.raises(IllegalTransitionError, match=f"a run that is {state} cannot {transition}"):
            apply_run_transition(state, transition)


def test_no_transition_leaves_a_final_state() -> None:
    assert {state for state, _ in RUN_TRANSITIONS} & FINAL_RUN_STATES == set()


@given(failed=COUNTS, cancelled=COUNTS, state=st.sampled_from([RunState.RUNNING, RunState.CANCELLING]))
def test_failed_takes_precedence_over_cancelled_and_cancelled_over_succeeded(
    failed: int, cancelled: int, state: RunState
) -> None:
    worst = RunState.FAILED if failed else RunState.CANCELLED if cancelled else RunState.SUCCEEDED
    assert apply_run_transition(state, choose_final_transition(failed=failed, cancelled=cancelled)) is worst


def test_every_run_state_can_reach_final_state() -> None:
    ends = set(FINAL_RUN_STATES)
    while more := {before for (before, _), after in RUN_TRANSITIONS.items() if after in ends} - ends:
        ends |= more
    assert ends == FINAL_RUN_STATES | ACTIVE_STATES


def test_every_unsuccessful_task_state_counts_as_either_failed_or_cancelled() -> None:
    bad = FINAL_TASK_STATES - {
        TaskState.SUCCEEDED,
        TaskState.SKIPPED,
        TaskState.UPSTREAM_FAILED,
    }  # `UPSTREAM_FAILED` is not counted, because the upstream task that caused it is.
    assert bad == COUNTS_AS_FAILED | COUNTS_AS_CANCELLED
    assert not COUNTS_AS_FAILED & COUNTS_AS_CANCELLED

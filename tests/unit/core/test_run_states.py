"""How runs move, and how they end: that follows from their tasks."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import IllegalMove
from warrener.core.run_states import (
    COUNTS_AS_CANCELLED,
    COUNTS_AS_FAILED,
    FINAL,
    RUN_MOVES,
    RunMove,
    RunState,
    ending,
    move_run,
)
from warrener.core.task_states import FINAL as FINAL_TASKS
from warrener.core.task_states import State

COUNTS = st.integers(0, 100)
GOING = frozenset(RunState) - FINAL


@pytest.mark.parametrize("state", RunState)
@pytest.mark.parametrize("what", RunMove)
def test_a_run_moves_as_the_table_says_and_no_other_way(state: RunState, what: RunMove) -> None:
    if (state, what) in RUN_MOVES:
        assert move_run(state, what) is RUN_MOVES[state, what]
    else:
        with pytest.raises(IllegalMove, match=f"a run that is {state} cannot {what}"):
            move_run(state, what)


def test_only_a_wish_leaves_an_end() -> None:
    assert {what for (state, what) in RUN_MOVES if state in FINAL} == {RunMove.REOPEN, RunMove.REPLAN, RunMove.QUEUE}


@given(failed=COUNTS, cancelled=COUNTS, state=st.sampled_from([RunState.RUNNING, RunState.CANCELLING]))
def test_failure_outweighs_cancelling_and_that_success(failed: int, cancelled: int, state: RunState) -> None:
    worst = RunState.FAILED if failed else RunState.CANCELLED if cancelled else RunState.SUCCEEDED
    assert move_run(state, ending(failed=failed, cancelled=cancelled)) is worst


def test_every_run_can_come_to_an_end() -> None:
    ends = set(FINAL)
    while more := {before for (before, _), after in RUN_MOVES.items() if after in ends} - ends:
        ends |= more
    assert ends == FINAL | GOING


def test_every_bad_end_counts_as_one_thing() -> None:
    bad = FINAL_TASKS - {State.SUCCEEDED, State.SKIPPED, State.UPSTREAM_FAILED}  # the last one has a cause before it
    assert bad == COUNTS_AS_FAILED | COUNTS_AS_CANCELLED
    assert not COUNTS_AS_FAILED & COUNTS_AS_CANCELLED

"""A run: one execution of a workflow.

One table has its moves, and its end follows from its tasks.

Every change of a run's state is a row of `RUN_TRANSITIONS`; `apply_run_transition` applies one. `scripts/draw-states` draws the table.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from warrener.core.errors import IllegalTransitionError
from warrener.core.task_states import TaskState


class RunState(StrEnum):
    """The state of a run."""

    ACCEPTED = "accepted"  # it waits for admission, or no scheduler has written all of its tasks yet
    RUNNING = "running"
    CANCELLING = "cancelling"  # wanted gone; some attempt is still out
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"


class RunTransition(StrEnum):
    """The moves of runs."""

    EXPAND = "expand"  # all of its tasks are written
    CANCEL = "cancel"  # a person wants it gone
    SUCCEED = "succeed"
    FAIL = "fail"  # a task failed, or the run cannot be planned
    CONFIRM_CANCEL = "confirm_cancel"  # none of its tasks goes on, and some were cancelled
    REOPEN = "reopen"  # a person retries the run
    REPLAN = "replan"  # the same for a run that ended before it had tasks
    QUEUE = "queue"  # a person restarts the run, and it has to pass admission first


S, M = RunState, RunTransition

RUN_TRANSITIONS: dict[tuple[RunState, RunTransition], RunState] = {
    (S.ACCEPTED, M.EXPAND): S.RUNNING,
    (S.ACCEPTED, M.SUCCEED): S.SUCCEEDED,  # a queued restart returns to its previous end
    (S.ACCEPTED, M.FAIL): S.FAILED,  # it cannot be planned
    (S.ACCEPTED, M.CONFIRM_CANCEL): S.CANCELLED,  # it has no tasks yet
    (S.RUNNING, M.CANCEL): S.CANCELLING,
    (S.RUNNING, M.SUCCEED): S.SUCCEEDED,
    (S.RUNNING, M.FAIL): S.FAILED,
    (S.RUNNING, M.CONFIRM_CANCEL): S.CANCELLED,
    (S.CANCELLING, M.CANCEL): S.CANCELLING,  # some of its tasks are left to be cancelled
    (S.CANCELLING, M.SUCCEED): S.SUCCEEDED,  # it was done before
    (S.CANCELLING, M.FAIL): S.FAILED,
    (S.CANCELLING, M.CONFIRM_CANCEL): S.CANCELLED,
    (S.SUCCEEDED, M.REOPEN): S.RUNNING,
    (S.SUCCEEDED, M.QUEUE): S.ACCEPTED,
    (S.FAILED, M.REOPEN): S.RUNNING,
    (S.FAILED, M.REPLAN): S.ACCEPTED,
    (S.FAILED, M.QUEUE): S.ACCEPTED,
    (S.CANCELLED, M.REOPEN): S.RUNNING,
    (S.CANCELLED, M.REPLAN): S.ACCEPTED,
    (S.CANCELLED, M.QUEUE): S.ACCEPTED,
}

FINAL_RUN_STATES = frozenset({S.SUCCEEDED, S.FAILED, S.CANCELLED})
"""Where a run ends. Only a person's wish leaves these."""

COUNTS_AS_FAILED = frozenset({TaskState.FAILED, TaskState.EXPIRED})
"""The causes of a failed run, unless they are excused. A task behind them, `upstream_failed`, is none of its own."""
COUNTS_AS_CANCELLED = frozenset({TaskState.CANCELLED})
HALTED_PREFIX = "halted:"
"""Stands before the rule `on_failure` of a run once it was applied; a retry gives the rule back."""


def apply_run_transition(state: RunState, transition: RunTransition) -> RunState:
    """Return the state after a move; raises IllegalMove, without any change, if the table has no such row."""
    try:
        return RUN_TRANSITIONS[state, transition]
    except KeyError:
        raise IllegalTransitionError(f"a run that is {state} cannot {transition}") from None


def choose_final_transition(*, failed: int, cancelled: int, outcome: str | None = None) -> RunTransition:
    """Return the end of a run by the number of its failed and cancelled tasks.

    A failure outweighs a cancelled task, because a person must look at it. `outcome`: what one task has decided.
    """
    if outcome is not None:
        return RunTransition.SUCCEED if outcome == RunState.SUCCEEDED else RunTransition.FAIL
    if failed:
        return RunTransition.FAIL
    return RunTransition.CONFIRM_CANCEL if cancelled else RunTransition.SUCCEED


class InterimRunResult(NamedTuple):
    """How a run went before its closing tasks, which read these fields as `run.state` and so on."""

    state: str
    failed: int
    cancelled: int
    aborted: bool


def compute_interim_result(*, failed: int, cancelled: int, outcome: str | None) -> InterimRunResult:
    """Return how a run would end now. `outcome`: what `abort_on` has decided."""
    state = apply_run_transition(
        RunState.RUNNING, choose_final_transition(failed=failed, cancelled=cancelled, outcome=outcome)
    )
    return InterimRunResult(state.value, failed, cancelled, aborted=outcome is not None)


def parse_site_name(location: str | None) -> str:
    """Return the site of a run's place: `north` for `north~k7f2`, which names a folder of that site."""
    return (location or "").partition("~")[0]

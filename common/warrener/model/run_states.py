"""The state machine of a run, which is one execution of a workflow.

Every change of a run's state is a row of `RUN_TRANSITIONS`, and `apply_run_transition` applies it. The final state of a
run is derived from the states of its tasks. `scripts/generate` documents the table as a diagram.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from warrener.core.errors import IllegalTransitionError
from warrener.model.task_states import TaskState


class RunState(StrEnum):
    """The state of a run."""

    ACCEPTED = "accepted"  # The run awaits admission, or a scheduler has not yet created all of its tasks.
    RUNNING = "running"
    CANCELLING = "cancelling"  # Cancellation was requested, but an attempt is still in flight.
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"


class RunTransition(StrEnum):
    """An event that changes the state of a run."""

    EXPAND = "expand"  # All of the run's tasks have been created.
    CANCEL = "cancel"  # A user requested cancellation.
    SUCCEED = "succeed"
    FAIL = "fail"  # A task failed, or the run cannot be planned.
    CONFIRM_CANCEL = "confirm_cancel"  # All tasks have finished, and some of them were cancelled.


class RerunChoice(StrEnum):
    """What a person can choose if continuing a run, or another request, has two readings."""

    KEEP_WORK = "keep-work"
    """Reuse the finished work, although a cleanup has run since, or an input may have changed under it."""
    REPEAT_WORK = "repeat-work"
    """Repeat the finished work that is not cached."""
    OLD_CONFIG = "old-config"
    """Keep the run's values, although their file has been edited."""
    NEW_CONFIG = "new-config"
    """Take the values from the edited file."""
    WITHOUT_VARIABLES = "without-variables"
    """Go on without the variables that are no longer known."""
    LOCAL_FILES = "local-files"
    """With `--on`, keep this machine's version of the files that have changed on both sides. Only a client uses it."""
    REMOTE_FILES = "remote-files"
    """Keep the host's version of those files."""
    PIN_DATA = "pin-data"
    """Deploy a copy of the data files for all runs of a schedule or a trigger. Only a client uses it."""


class RerunMode(StrEnum):
    """What a linked run does with the tasks that a user has selected."""

    FROM = "from"  # They run again, and so do the tasks downstream.
    ONLY = "only"  # They run again, and all other tasks keep their results.
    SKIP = "skip"  # They get the result that the user has given, and the tasks downstream run.


S = RunState
M = RunTransition

RUN_TRANSITIONS: dict[tuple[RunState, RunTransition], RunState] = {
    (S.ACCEPTED, M.EXPAND): S.RUNNING,
    (S.ACCEPTED, M.FAIL): S.FAILED,  # The run cannot be planned.
    (S.ACCEPTED, M.CONFIRM_CANCEL): S.CANCELLED,  # The run has no tasks yet.
    (S.RUNNING, M.CANCEL): S.CANCELLING,
    (S.RUNNING, M.SUCCEED): S.SUCCEEDED,
    (S.RUNNING, M.FAIL): S.FAILED,
    (S.RUNNING, M.CONFIRM_CANCEL): S.CANCELLED,
    (S.CANCELLING, M.CANCEL): S.CANCELLING,  # Some tasks still have to be cancelled.
    (S.CANCELLING, M.SUCCEED): S.SUCCEEDED,  # The run finished before the cancellation took effect.
    (S.CANCELLING, M.FAIL): S.FAILED,
    (S.CANCELLING, M.CONFIRM_CANCEL): S.CANCELLED,
}

FINAL_RUN_STATES = frozenset({S.SUCCEEDED, S.FAILED, S.CANCELLED})
"""The states of a finished run. No transition leaves them; a linked run continues the work instead."""

INTERRUPTED = "the command that started the run was interrupted"
"""The reason with which `warrener run` cancels its run after Ctrl-C. Repeating the command resumes such a run."""

COUNTS_AS_FAILED = frozenset({TaskState.FAILED, TaskState.EXPIRED})
"""The task states that fail a run, unless the failure is allowed or handled.

`upstream_failed` is not included, because it is only the consequence of another task's failure.
"""
COUNTS_AS_CANCELLED = frozenset({TaskState.CANCELLED})


def apply_run_transition(state: RunState, transition: RunTransition) -> RunState:
    """Return the state of a run after a transition.

    Raises:
        IllegalTransitionError: If `RUN_TRANSITIONS` does not allow the transition from this state.
    """
    try:
        return RUN_TRANSITIONS[state, transition]
    except KeyError:
        raise IllegalTransitionError(f"a run that is {state} cannot {transition}") from None


def choose_final_transition(*, failed: int, cancelled: int, outcome: str | None = None) -> RunTransition:
    """Return the transition that ends a run as succeeded, failed or cancelled, given the results of its tasks.

    A failure takes precedence over a cancellation, because a failure needs a user's attention.

    Args:
        failed: The number of failed tasks.
        cancelled: The number of cancelled tasks.
        outcome: The final state, if it has been set explicitly. It overrides both counts.
    """
    if outcome is not None:
        return RunTransition.SUCCEED if outcome == RunState.SUCCEEDED else RunTransition.FAIL
    if failed:
        return RunTransition.FAIL
    return RunTransition.CONFIRM_CANCEL if cancelled else RunTransition.SUCCEED


class RunResultBeforeFinally(NamedTuple):
    """The result of a run before its `finally` tasks start. They read these fields as `run.state` and so on."""

    state: str
    failed: int
    cancelled: int


def compute_interim_result(*, failed: int, cancelled: int, outcome: str | None) -> RunResultBeforeFinally:
    """Return the result that a run would have if it ended now. `outcome` is that of `choose_final_transition`."""
    state = apply_run_transition(
        RunState.RUNNING, choose_final_transition(failed=failed, cancelled=cancelled, outcome=outcome)
    )
    return RunResultBeforeFinally(state.value, failed, cancelled)


def get_display_run_state(state: str, *, is_paused: bool) -> str:
    """Return a run's state as users see it, which is `paused` while a pause holds the run up."""
    return "paused" if is_paused and state in (RunState.ACCEPTED, RunState.RUNNING) else state

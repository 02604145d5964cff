"""The moves of a task: one table, no I/O.

Every change of a task's state is a row of `MOVES`. `move` is the only way to apply one. The store then writes it under
a guard on the state it came from. `scripts/draw-states` draws the table.
"""

from __future__ import annotations

from enum import StrEnum

from warrener.core.errors import IllegalTransitionError


class TaskState(StrEnum):
    """The state of a task."""

    WAITING = "waiting"  # for its needs, or for its retry time
    READY = "ready"  # for its turn and a free slot
    DISPATCHED = "ordered"  # an order is out; no worker holds the attempt yet
    RUNNING = "running"  # one worker holds the attempt under a lease
    UNREACHABLE = "unreachable"  # the holder is thought dead; its lease has not run out
    CANCELLING = "cancelling"  # wanted gone; the holder has not confirmed
    DEFERRED = "deferred"  # others work for it, such as its items; it holds no slot
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"
    EXPIRED = "expired"  # its grace passed before a worker started it
    SKIPPED = "skipped"  # the run went another way
    UPSTREAM_FAILED = "upstream_failed"  # one of its needs did not succeed


class Transition(StrEnum):
    """The moves of tasks."""

    NEEDS_MET = "needs_met"  # its needs have ended as it wants, and its time has come
    DISPATCH = "order"  # the scheduler sends an order; a new attempt begins
    GRANT = "grant"  # the owner gives the attempt to one worker
    LOSE_CONTACT = "lose"  # the holder has fallen silent, or gossip says that it failed
    REGAIN_CONTACT = "find"  # the holder came back in time
    REQUEUE = "place_anew"  # no worker claimed it in time, or its lease ran out
    RETRY = "retry"  # the attempt failed, and the task has tries left
    REPEAT = "repeat"  # another attempt follows after a wait, and costs no retry
    SUCCEED = "succeed"
    HOLD = "hold"  # its run is paused, or it begins anew
    DEFER = "defer"  # others begin to work for it
    UNDEFER = "undefer"  # what it was deferred for has come
    RESOLVE = "decide"  # a task that needs no worker is done
    FAIL = "fail"
    CANCEL = "cancel"  # a person wants it gone
    CONFIRM_CANCEL = "confirm_cancel"  # the holder stopped it, or cannot hold it any longer
    EXPIRE = "expire"
    SKIP = "skip"  # the run goes another way
    UPSTREAM_FAIL = "upstream_fail"
    REOPEN = "reopen"  # a person retries the run


TAKEN_OUT = "the new workflow does not have it"
"""The message of a task that was skipped because a revision removed it from its run."""


class SkipReason(StrEnum):
    """The reasons why a task was skipped."""

    WHEN = "when"  # its condition does not hold
    CASE = "case"  # its switch has chosen another case
    NEED = "need"  # a task that it needs came to another end
    REQUESTED = "asked"  # a person skipped it


S, M = TaskState, Transition

TRANSITIONS: dict[tuple[TaskState, Transition], TaskState] = {
    (S.WAITING, M.NEEDS_MET): S.READY,
    (S.WAITING, M.CANCEL): S.CANCELLED,
    (S.WAITING, M.EXPIRE): S.EXPIRED,
    (S.WAITING, M.RESOLVE): S.SUCCEEDED,
    (S.WAITING, M.DEFER): S.DEFERRED,
    (S.WAITING, M.SKIP): S.SKIPPED,
    (S.WAITING, M.UPSTREAM_FAIL): S.UPSTREAM_FAILED,
    (S.WAITING, M.FAIL): S.FAILED,  # its template met outputs it cannot use
    (S.READY, M.DISPATCH): S.DISPATCHED,
    (S.READY, M.CANCEL): S.CANCELLED,  # no worker holds it: there is no confirmation to wait for
    (S.READY, M.EXPIRE): S.EXPIRED,
    (S.READY, M.HOLD): S.WAITING,
    (S.READY, M.FAIL): S.FAILED,  # its templates cannot be filled in for the next attempt
    (S.DISPATCHED, M.GRANT): S.RUNNING,
    (S.DISPATCHED, M.REQUEUE): S.READY,
    (S.DISPATCHED, M.RETRY): S.WAITING,
    (S.DISPATCHED, M.REPEAT): S.WAITING,
    (S.DISPATCHED, M.SUCCEED): S.SUCCEEDED,  # a direct call
    (S.DISPATCHED, M.FAIL): S.FAILED,
    (S.DISPATCHED, M.EXPIRE): S.EXPIRED,  # no worker claimed it within its grace
    (S.DISPATCHED, M.CANCEL): S.CANCELLING,
    (S.RUNNING, M.LOSE_CONTACT): S.UNREACHABLE,
    (S.RUNNING, M.REQUEUE): S.READY,
    (S.RUNNING, M.RETRY): S.WAITING,
    (S.RUNNING, M.REPEAT): S.WAITING,
    (S.RUNNING, M.DEFER): S.DEFERRED,  # its program has left its end to an answer
    (S.RUNNING, M.SUCCEED): S.SUCCEEDED,
    (S.RUNNING, M.FAIL): S.FAILED,
    (S.RUNNING, M.CANCEL): S.CANCELLING,
    (S.UNREACHABLE, M.REGAIN_CONTACT): S.RUNNING,
    (S.UNREACHABLE, M.REQUEUE): S.READY,
    (S.UNREACHABLE, M.RETRY): S.WAITING,
    (S.UNREACHABLE, M.REPEAT): S.WAITING,
    (S.UNREACHABLE, M.DEFER): S.DEFERRED,
    (S.UNREACHABLE, M.SUCCEED): S.SUCCEEDED,
    (S.UNREACHABLE, M.FAIL): S.FAILED,
    (S.UNREACHABLE, M.CANCEL): S.CANCELLING,
    (S.DEFERRED, M.RESOLVE): S.SUCCEEDED,
    (S.DEFERRED, M.REPEAT): S.WAITING,
    (S.DEFERRED, M.UNDEFER): S.WAITING,
    (S.DEFERRED, M.FAIL): S.FAILED,
    (S.DEFERRED, M.RETRY): S.WAITING,
    (S.DEFERRED, M.CANCEL): S.CANCELLED,
    (S.CANCELLING, M.SUCCEED): S.SUCCEEDED,  # it was done before the kill
    (S.CANCELLING, M.DEFER): S.DEFERRED,  # it has launched a job, which has to be killed
    (S.CANCELLING, M.CONFIRM_CANCEL): S.CANCELLED,
    (S.FAILED, M.REOPEN): S.WAITING,
    (S.CANCELLED, M.REOPEN): S.WAITING,
    (S.EXPIRED, M.REOPEN): S.WAITING,
    (S.UPSTREAM_FAILED, M.REOPEN): S.WAITING,
    (S.SUCCEEDED, M.REOPEN): S.WAITING,  # because it follows another one that is reopened
    (S.SKIPPED, M.REOPEN): S.WAITING,
}

FINAL_TASK_STATES = frozenset({S.SUCCEEDED, S.FAILED, S.CANCELLED, S.EXPIRED, S.SKIPPED, S.UPSTREAM_FAILED})
"""Where a task ends. Only `reopen` leaves these, on a retry, rerun or skip; a message never does."""

IN_FLIGHT_STATES = frozenset({S.DISPATCHED, S.RUNNING, S.UNREACHABLE, S.CANCELLING})
"""The states in which an attempt is out: as an order on its way, or with its worker."""

LEASED_STATES = frozenset({S.RUNNING, S.UNREACHABLE})
"""The states in which a worker holds the attempt under a lease (a cancelling one may be held too: look at its
holder)."""


def apply_transition(state: TaskState, transition: Transition) -> TaskState:
    """Return the state after a move; raises IllegalMove, without any change, if the table has no such row."""
    try:
        return TRANSITIONS[state, transition]
    except KeyError:
        raise IllegalTransitionError(f"a task that is {state} cannot {transition}") from None


def can_transition(state: TaskState, transition: Transition) -> bool:
    """Tell whether the table has this move."""
    return (state, transition) in TRANSITIONS

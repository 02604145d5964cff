"""Crash points: named places between two durable steps at which a test can kill the process, like a power cut.

`WARRENER_CRASH_AT=name` kills the process the first time it reaches that point, and `name:n` kills it the n-th time. A
test iterates over all of `CRASH_POINTS`. A point that is not armed costs only one comparison.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from warrener.core.errors import InvalidSettingsError

CRASH_AT_VARIABLE = "WARRENER_CRASH_AT"

CRASH_POINTS: dict[str, str] = {
    "worker.dispatch-received": "a dispatch was received and verified, but not acted on",
    "worker.claimed": "a claim was sent, but no reply has arrived",
    "worker.granted": "an attempt was granted, but its dispatch is not acknowledged",
    "worker.dispatch-acknowledged": "the dispatch is acknowledged, but the work has not started",
    "worker.inputs-staged": "a job's inputs are in its own directory, but the job has not started",
    "worker.started": "a runner has the job, with `before`, `after` and its checkpoint, "
    "but the worker is not monitoring it yet",
    "worker.outputs-collected": "the outputs of a job are in a store, but its old ones are still aside",
    "worker.outputs-stored": "the outputs of a job are in a store, but have not been reported",
    "worker.executed": "a claimed attempt has ended, but its report is not in the spool",
    "worker.spooled": "the report is in the spool, but has not been sent",
    "worker.reported": "the broker has confirmed the report, but no receipt has arrived",
    "worker.receipt-received": "the receipt has arrived, but the report is still in the spool",
    "worker.unspooled": "the report was removed from the spool, but the executor has not cleaned up",
    "worker.direct-executed": "a direct call has ended, but its report has not been sent",
    "worker.direct-reported": "the report of a direct call is confirmed, but its dispatch is not acknowledged",
    "worker.dead-lettered": "an unreadable dispatch was dead-lettered, but is not acknowledged",
}
"""All crash points in the library, each with a description of the state at that point."""


def _exit_process() -> None:
    os._exit(137)


_armed: str | None = None
_hits_left = 0
_crash_action: Callable[[], None] = _exit_process


def crash_point(name: str) -> None:
    """Mark a place at which a test can kill the process.

    The process dies only if `arm` has selected this name, and the place has been reached the configured number of
    times.
    """
    global _hits_left  # noqa: PLW0603 - crash points are process-wide
    if name == _armed:
        _hits_left -= 1
        if _hits_left == 0:
            _crash_action()


def arm(point: str | None, action: Callable[[], None] = _exit_process) -> None:
    """Select the crash point at which a test wants the process to die, or clear the selection.

    Args:
        point: `name`, `name:n` to die when the point is reached for the n-th time, or `None` for no crash.
        action: The function to call at the crash point. The default exits the process immediately.

    Raises:
        InvalidSettingsError: If the point is unknown or the count is invalid. A test that never kills the process would
            prove nothing.
    """
    global _armed, _hits_left, _crash_action  # noqa: PLW0603 - crash points are process-wide
    if not point:
        _armed = None
        return
    name, _, count = point.partition(":")
    if name not in CRASH_POINTS:
        raise InvalidSettingsError(
            f"{CRASH_AT_VARIABLE}: there is no crash point {name!r}; known: {', '.join(CRASH_POINTS)}"
        )
    if count and (not count.isdecimal() or int(count) < 1):
        raise InvalidSettingsError(f"{CRASH_AT_VARIABLE}: the count {count!r} must be a positive integer")
    _armed = name
    _hits_left = int(count or 1)
    _crash_action = action


def register_crash_points(points: dict[str, str]) -> None:
    """Register the crash points of a service outside the library. Call this when its module is imported."""
    CRASH_POINTS.update(points)


def arm_from_environment() -> None:
    """Make the process die at the crash point that `WARRENER_CRASH_AT` names, if it is set.

    Call this once, after all services have registered their points.
    """
    arm(os.environ.get(CRASH_AT_VARIABLE))

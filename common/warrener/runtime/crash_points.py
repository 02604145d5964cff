"""Crash points: named places between two durable steps, where a test kills the process as a power cut would.

`WARRENER_CRASH_AT=name` ends the process at the first pass of that point, `name:n` at the n-th. A test walks all of
`CRASH_POINTS`; passing an unarmed point costs one comparison.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from warrener.core.errors import InvalidSettingsError

CRASH_AT_VARIABLE = "WARRENER_CRASH_AT"

CRASH_POINTS: dict[str, str] = {
    "worker.ordered": "an order was received and checked, nothing was done about it",
    "worker.claimed": "a claim was sent, its answer is not there",
    "worker.granted": "an attempt was granted, its order is not settled",
    "worker.settled-order": "the order is settled, the work has not begun",
    "worker.filled": "the inputs of a job are in its own folder, the job has not begun",
    "worker.started": "a runner has the job, with `before`, `after` and its checkpoint; the worker does not follow it",
    "worker.moved-output": "an output of a job is in the run's folder, others are perhaps not",
    "worker.performed": "the work of a claimed attempt has ended, its report is not in the spool",
    "worker.spooled": "the report is in the spool, not sent",
    "worker.reported": "the report was confirmed by the broker, no receipt is there",
    "worker.receipt": "the receipt came, the report is still in the spool",
    "worker.unspooled": "the report left the spool, the performer still keeps its part",
    "worker.direct-performed": "a direct call has ended, its report is not sent",
    "worker.direct-reported": "the report of a direct call was confirmed, its order is not settled",
    "worker.parked": "a copy of an unreadable order is parked, the order is not settled",
}
"""Every point of the library, and the state of things there."""


def _exit_process() -> None:
    os._exit(137)


_armed: str | None = None
_hits_left = 0
_crash_action: Callable[[], None] = _exit_process


def crash_point(name: str) -> None:
    """End the process here if this point is armed and this is the chosen pass."""
    if _armed is not None and name == _armed:
        _record_hit()


def arm(point: str | None, action: Callable[[], None] = _exit_process) -> None:
    """Arm one point, `name` or `name:n`, or none; `act` replaces the end of the process.

    Raises InvalidSettings for an unknown point: a test that kills no process would prove nothing.
    """
    global _armed, _hits_left, _crash_action  # noqa: PLW0603 - one process has one life to lose
    if not point:
        _armed = None
        return
    name, _, count = point.partition(":")
    if name not in CRASH_POINTS:
        raise InvalidSettingsError(
            f"{CRASH_AT_VARIABLE}: there is no crash point {name!r}; known: {', '.join(CRASH_POINTS)}"
        )
    if count and (not count.isdecimal() or int(count) < 1):
        raise InvalidSettingsError(f"{CRASH_AT_VARIABLE}: {count!r} should be the number of a pass, from 1")
    _armed, _hits_left, _crash_action = name, int(count or 1), action


def register_crash_points(points: dict[str, str]) -> None:
    """Add the points of a program outside the library; call it where the program's module is imported."""
    CRASH_POINTS.update(points)


def _record_hit() -> None:
    global _hits_left  # noqa: PLW0603 - see arm
    _hits_left -= 1
    if _hits_left == 0:
        _crash_action()


def arm_from_environment() -> None:
    """Arm what `WARRENER_CRASH_AT` names; `serve` calls it once, when every program's points are registered."""
    arm(os.environ.get(CRASH_AT_VARIABLE))

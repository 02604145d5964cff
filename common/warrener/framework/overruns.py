"""The bound on the time in which an adapter reads events: the dispatcher's lock and its scheduler wait meanwhile.

A thread cannot be ended, so a late call is left behind. Its framework rests until the call has returned, and for a
minute at least. So a flood of such events costs one wait and one thread. A call that holds Python's global lock, as a
regular expression does, is noticed only at its end; the rest keeps the next turn from repeating it.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from threading import Thread
from time import monotonic
from typing import TypeVar

T = TypeVar("T")
WITHIN_S, REST_S = 1.0, 60.0
_COST_A_SECOND = 2_000_000_000
"""In the units of a turn's work: a turn is long after a tenth of a second in adapters."""
_resting: dict[str, tuple[Thread, float]] = {}
"""The late call of each framework, and the end of its rest. Like their threads, they belong to the process."""


def in_time(framework: str, call: Callable[[], T], charge: Callable[[int], None]) -> T:
    """Return the result of an adapter's call, and charge its cost. Raises its error, or ValueError if it is late."""
    late, until_s = _resting.get(framework, (None, 0.0))
    if late is not None and (late.is_alive() or monotonic() < until_s):
        raise ValueError("the adapter was too slow with an event, and rests; replay this event later")
    result, begun_s = Future[T](), monotonic()
    thread = Thread(target=_fulfil, args=(result, call), name=f"adapter {framework}", daemon=True)
    thread.start()
    thread.join(WITHIN_S)
    took_s = monotonic() - begun_s
    charge(int(took_s * _COST_A_SECOND))
    if took_s >= WITHIN_S or not result.done():
        _resting[framework] = thread, monotonic() + REST_S
        raise ValueError(f"the adapter took longer than {WITHIN_S:g} s; it has to be quick, and do no I/O")
    return result.result()


def _fulfil(result: Future[T], call: Callable[[], T]) -> None:
    try:
        result.set_result(call())
    except BaseException as error:  # noqa: BLE001 - raised again in the caller's thread
        result.set_exception(error)

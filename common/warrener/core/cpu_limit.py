"""The limit on measured CPU time, for work whose cost depends on a user's input.

Like `asyncio.timeout`, a `CpuTimeLimit` applies to everything that runs inside its `with` block. The code that parses,
plans and evaluates polls `get_cpu_limit_error` in its loops. Each block holds one piece of work, such as one task's
templates or one plan, so that the outcome does not depend on what else a server is doing.
"""

from __future__ import annotations

import gc
import threading
import time
from collections.abc import Callable
from contextvars import ContextVar, Token
from typing import Self

CpuClock = Callable[[], float]
"""Returns the CPU seconds that the calling thread has used. Tests and the simulation inject their own."""

MAX_STEP_S = 1.0
"""The limit for one task's templates, one scheduled run or one event. Other users' work is waiting behind it."""

MAX_LONG_STEP_S = 10.0
"""The limit for the few kinds of work on a whole workflow that a server does in its own process."""

MAX_PLANNING_S = 600.0
"""The limit for validating a submission or planning a run in a subprocess. It must suffice for the largest workflow."""

LONG_S = 0.35
"""If one owner's work uses this much CPU time without a break, it is paused equally long so that others can run."""

_POLLS_PER_READING = 8
"""The number of limit checks per reading of the CPU clock. A reading costs as much as evaluating a simple template."""
_OLDEST_GENERATION = 2


class _FullGcTimer(threading.local):
    """The CPU time that one thread has spent in full garbage collections."""

    total_s = 0.0
    started_s = 0.0


_gc_timer = _FullGcTimer()


def _record_collection(phase: str, info: dict[str, int]) -> None:
    if info["generation"] != _OLDEST_GENERATION:
        return
    if phase == "start":
        _gc_timer.started_s = time.thread_time()
    else:
        _gc_timer.total_s += time.thread_time() - _gc_timer.started_s


def get_thread_cpu_s() -> float:
    """Return the CPU seconds used by the calling thread, excluding full garbage collections.

    A full collection of a large heap can take a second, and the step that happens to trigger it is not at fault.
    """
    if _record_collection not in gc.callbacks:
        gc.callbacks.append(_record_collection)
    return time.thread_time() - _gc_timer.total_s


def stopped_cpu_clock() -> float:
    """Return 0 as the CPU time used, so that a `CpuTimeLimit` with this clock is never reached."""
    return 0.0


class CpuTimeLimit:
    """A limit on the CPU time of the synchronous code inside a `with` block. The innermost limit applies.

    Attributes:
        limit_s: The CPU seconds that the block may use.
        exceeded: Whether `poll` has found the limit exceeded. If so, the errors of the block may be due to that.
    """

    __slots__ = ("_clock", "_polls", "_started_s", "_token", "exceeded", "limit_s")
    _token: Token[CpuTimeLimit | None]

    def __init__(self, clock: CpuClock, limit_s: float = MAX_STEP_S) -> None:
        self._clock = clock
        self.limit_s = limit_s
        self._started_s = 0.0
        self._polls = 0
        self.exceeded = False

    def __enter__(self) -> Self:
        self._started_s = self._clock()
        self._token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        _current.reset(self._token)

    @property
    def used_s(self) -> float:
        """The CPU seconds since the block was entered."""
        return self._clock() - self._started_s

    def exempt(self, seconds: float) -> None:
        """Exclude time that was spent inside the block on unrelated work from the measured CPU time."""
        self._started_s += seconds

    def poll(self, *, is_exact: bool = False) -> str | None:
        """Return an error message if the limit is exceeded. Without `is_exact`, it may be noticed a few polls late."""
        self._polls += 1
        if not self.exceeded and (is_exact or not self._polls % _POLLS_PER_READING):
            self.exceeded = self.used_s > self.limit_s
        if not self.exceeded:
            return None
        return (
            f"stopped at the CPU time limit of {self.limit_s:g} s so that other runs are not delayed; "
            "simplify the templates, move the computation into a task, or split the workflow"
        )


_current: ContextVar[CpuTimeLimit | None] = ContextVar("cpu_limit", default=None)


def get_cpu_limit_error(*, is_exact: bool = False) -> str | None:
    """Return an error message if the enclosing `CpuTimeLimit` is exceeded; None if it is not, or if there is none."""
    limit = _current.get()
    return None if limit is None else limit.poll(is_exact=is_exact)

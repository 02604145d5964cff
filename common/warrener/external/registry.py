"""The adapters and converters that are installed on this host. A program looks for them once.

The bound on the time in which an adapter reads events: the dispatcher's lock and its scheduler wait meanwhile.

A thread cannot be ended, so a late call is left behind. Its framework rests until the call has returned, and for a
minute at least. So a flood of such events costs one wait and one thread. A call that holds Python's global lock, as a
regular expression does, is noticed only at its end; the rest keeps the next turn from repeating it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from functools import cache
from importlib.metadata import EntryPoint, entry_points
from threading import Thread
from time import monotonic
from typing import TypeVar

from pydantic import ValidationError

from warrener.core.errors import Cause, TaskFailed
from warrener.core.validation import dotted, in_words
from warrener.external.base import Adapter, Converter

ADAPTERS, CONVERTERS = "warrener.frameworks", "warrener.converters"
_READY_MADE = (
    EntryPoint("command", "warrener.external.adapters:CommandAdapter", ADAPTERS),
    EntryPoint("http", "warrener.external.adapters:HttpAdapter", ADAPTERS),
)


@cache
def installed(group: str) -> Mapping[str, EntryPoint]:
    """Return the entry points of a group by name."""
    return {one.name: one for one in (*entry_points(group=group), *_READY_MADE) if one.group == group}


def find_adapter(framework: str) -> type[Adapter] | None:
    """Return the adapter with which a name begins: `http` for `http-archive`. Raises TaskFailed if it is broken."""
    name = max((one for one in installed(ADAPTERS) if f"{framework}-".startswith(f"{one}-")), key=len, default=None)
    if name is None:
        return None
    with blaming(f"the adapter {name} cannot be loaded"):
        found = installed(ADAPTERS)[name].load()
        if not (isinstance(found, type) and issubclass(found, Adapter)):
            raise TypeError("it is no subclass of warrener.external.base.Adapter")
    return found


def adapter_of(framework: str) -> type[Adapter]:
    """Return the adapter of a framework; raises TaskFailed without one."""
    if (found := find_adapter(framework)) is None:
        advice = f"install its package and restart, or begin the name with one of {', '.join(installed(ADAPTERS))}"
        raise TaskFailed(Cause.REFUSED, f"no adapter of {framework} is installed; {advice}, as in http-{framework}")
    return found


def converters() -> Iterator[tuple[str, Converter]]:
    """Yield the converters in the order of their names; raises TaskFailed at a broken one."""
    for name in sorted(installed(CONVERTERS)):
        with blaming(f"the converter {name} cannot be loaded"):
            if not isinstance(found := installed(CONVERTERS)[name].load(), Converter):
                raise TypeError("it is no warrener.external.base.Converter")
        yield name, found


@contextmanager
def blaming(place: str) -> Iterator[None]:
    """Turn any failure of a plug-in into TaskFailed, with its place."""
    try:
        yield
    except TaskFailed:
        raise
    except ValidationError as error:
        problems = (f"{dotted(one['loc'])}: " * bool(one["loc"]) + in_words(one) for one in error.errors()[:5])
        raise TaskFailed(Cause.ERROR, f"{place}: {'; '.join(problems)}") from error
    except (Exception, SystemExit) as error:
        sort = "" if type(error) is ValueError else f"{type(error).__name__}: "
        raise TaskFailed(Cause.ERROR, f"{place}: {sort}{error}") from error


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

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

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.validation import format_error_detail, format_location
from warrener.external.base import ExternalAdapter, FormatConverter

ADAPTER_GROUP, CONVERTER_GROUP = "warrener.frameworks", "warrener.converters"
_BUILT_IN_ADAPTERS = (
    EntryPoint("command", "warrener.external.adapters:CommandAdapter", ADAPTER_GROUP),
    EntryPoint("http", "warrener.external.adapters:HttpAdapter", ADAPTER_GROUP),
)


@cache
def get_entry_points(group: str) -> Mapping[str, EntryPoint]:
    """Return the entry points of a group by name."""
    return {
        entry_point.name: entry_point
        for entry_point in (*entry_points(group=group), *_BUILT_IN_ADAPTERS)
        if entry_point.group == group
    }


def find_adapter(system: str) -> type[ExternalAdapter] | None:
    """Return the adapter with which a name begins: `http` for `http-archive`. Raises TaskFailed if it is broken."""
    name = max(
        (prefix for prefix in get_entry_points(ADAPTER_GROUP) if f"{system}-".startswith(f"{prefix}-")),
        key=len,
        default=None,
    )
    if name is None:
        return None
    with wrap_plugin_errors(f"the adapter {name} cannot be loaded"):
        found = get_entry_points(ADAPTER_GROUP)[name].load()
        if not (isinstance(found, type) and issubclass(found, ExternalAdapter)):
            raise TypeError("it is no subclass of warrener.external.base.ExternalAdapter")
    return found


def get_adapter(system: str) -> type[ExternalAdapter]:
    """Return the adapter of a framework; raises TaskFailed without one."""
    if (found := find_adapter(system)) is None:
        advice = (
            "install its package and restart, "
            f"or begin the name with one of {', '.join(get_entry_points(ADAPTER_GROUP))}"
        )
        raise TaskFailedError(
            FailureCause.REFUSED, f"no adapter of {system} is installed; {advice}, as in http-{system}"
        )
    return found


def iter_converters() -> Iterator[tuple[str, FormatConverter]]:
    """Yield the converters in the order of their names; raises TaskFailed at a broken one."""
    for name in sorted(get_entry_points(CONVERTER_GROUP)):
        with wrap_plugin_errors(f"the converter {name} cannot be loaded"):
            if not isinstance(found := get_entry_points(CONVERTER_GROUP)[name].load(), FormatConverter):
                raise TypeError("it is no warrener.external.base.FormatConverter")
        yield name, found


@contextmanager
def wrap_plugin_errors(location: str) -> Iterator[None]:
    """Turn any failure of a plug-in into TaskFailed, with its place."""
    try:
        yield
    except TaskFailedError:
        raise
    except ValidationError as error:
        problems = (
            f"{format_location(detail['loc'])}: " * bool(detail["loc"]) + format_error_detail(detail)
            for detail in error.errors()[:5]
        )
        raise TaskFailedError(FailureCause.ERROR, f"{location}: {'; '.join(problems)}") from error
    except (Exception, SystemExit) as error:
        prefix = "" if type(error) is ValueError else f"{type(error).__name__}: "
        raise TaskFailedError(FailureCause.ERROR, f"{location}: {prefix}{error}") from error


T = TypeVar("T")
ADAPTER_TIMEOUT_S, ADAPTER_COOLDOWN_S = 1.0, 60.0
_COST_PER_SECOND = 2_000_000_000
"""In the units of a turn's work: a turn is long after a tenth of a second in adapters."""
_cooldowns: dict[str, tuple[Thread, float]] = {}
"""The late call of each framework, and the end of its rest. Like their threads, they belong to the process."""


def call_with_timeout(system: str, call: Callable[[], T], charge: Callable[[int], None]) -> T:
    """Return the result of an adapter's call, and charge its cost. Raises its error, or ValueError if it is late."""
    late_thread, until_s = _cooldowns.get(system, (None, 0.0))
    if late_thread is not None and (late_thread.is_alive() or monotonic() < until_s):
        raise ValueError("the adapter was too slow with an event, and rests; replay this event later")
    result, started_s = Future[T](), monotonic()
    thread = Thread(target=_resolve_future, args=(result, call), name=f"adapter {system}", daemon=True)
    thread.start()
    thread.join(ADAPTER_TIMEOUT_S)
    elapsed_s = monotonic() - started_s
    charge(int(elapsed_s * _COST_PER_SECOND))
    if elapsed_s >= ADAPTER_TIMEOUT_S or not result.done():
        _cooldowns[system] = thread, monotonic() + ADAPTER_COOLDOWN_S
        raise ValueError(f"the adapter took longer than {ADAPTER_TIMEOUT_S:g} s; it has to be quick, and do no I/O")
    return result.result()


def _resolve_future(result: Future[T], call: Callable[[], T]) -> None:
    try:
        result.set_result(call())
    except BaseException as error:  # noqa: BLE001 - raised again in the caller's thread
        result.set_exception(error)

"""Finds the adapters that are installed on this host.

This module also limits the time that an adapter may spend on events, because the journal lock is held and the scheduler
waits in the meantime. A thread cannot be killed, so a call that times out is abandoned. The external system then enters
a cooldown, which lasts until the call has returned and for at least a minute. A flood of slow events thus costs only
one timeout and one thread. A call that holds the GIL, as a regular expression match does, is detected only when it
returns, and the cooldown keeps the next pass from repeating it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from threading import Thread
from time import monotonic
from typing import TypeVar

from pydantic import ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.external.base import ADAPTERS, ExternalJobAdapter
from warrener.formats.validation_messages import format_error_detail, format_location
from warrener.plugins import PluginError


def get_adapter(system: str) -> type[ExternalJobAdapter]:
    """Return the adapter whose name is the longest prefix of `system`, such as `http` for `http-archive`.

    Raises:
        TaskFailedError: If there is no such adapter, or it cannot be loaded.
    """
    prefixes = [name for name in ADAPTERS.list_names() if f"{system}-".startswith(f"{name}-")]
    if not prefixes:
        advice = f"install its package and restart, or begin the name with one of {', '.join(ADAPTERS.list_names())}"
        raise TaskFailedError(
            FailureCause.REJECTED, f"no adapter for {system} is installed; {advice}, as in http-{system}"
        )
    with wrap_plugin_errors(system):
        return ADAPTERS.load(max(prefixes, key=len))


@contextmanager
def wrap_plugin_errors(location: str) -> Iterator[None]:
    """Convert any exception from a plug-in to a `TaskFailedError` whose message starts with `location`."""
    try:
        yield
    except TaskFailedError:
        raise
    except PluginError as error:
        raise TaskFailedError(FailureCause.ERROR, str(error)) from error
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
ADAPTER_TIMEOUT_S = 1.0
ADAPTER_COOLDOWN_S = 60.0
_cooldowns: dict[str, tuple[Thread, float]] = {}
"""The timed-out thread and the end of the cooldown for each external system. Like threads, this is per process."""


def call_with_timeout(system: str, call: Callable[[], T], charge: Callable[[float], None]) -> T:
    """Call an adapter function in a thread with a timeout, and return its result.

    The seconds that the call took are passed to `charge`, because the caller's CPU clock does not see them. An
    exception from the call is raised again in the caller's thread.

    Raises:
        ValueError: If the call times out, or if the adapter is temporarily disabled after an earlier timeout.
    """
    late_thread, until_s = _cooldowns.get(system, (None, 0.0))
    if late_thread is not None and (late_thread.is_alive() or monotonic() < until_s):
        raise ValueError(
            "the adapter timed out on an earlier event and is temporarily disabled; replay this event later"
        )
    result = Future[T]()
    started_s = monotonic()
    thread = Thread(target=_resolve_future, args=(result, call), name=f"adapter {system}", daemon=True)
    thread.start()
    thread.join(ADAPTER_TIMEOUT_S)
    elapsed_s = monotonic() - started_s
    charge(elapsed_s)
    if elapsed_s >= ADAPTER_TIMEOUT_S or not result.done():
        _cooldowns[system] = thread, monotonic() + ADAPTER_COOLDOWN_S
        raise ValueError(
            f"the adapter took longer than {ADAPTER_TIMEOUT_S:g} s; it must be fast and must not perform I/O"
        )
    return result.result()


def _resolve_future(result: Future[T], call: Callable[[], T]) -> None:
    try:
        result.set_result(call())
    except BaseException as error:  # noqa: BLE001 - raised again in the caller's thread
        result.set_exception(error)

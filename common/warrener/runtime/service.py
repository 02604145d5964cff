"""Runs a service as a process: the event loop, signal handling and the exit code.

The first SIGTERM or SIGINT cancels the service's main task, which then shuts down gracefully. A second signal, or the
expiry of the stop timeout, exits the process immediately. A `WarrenerError` ends the process with a one-line message.
The exit code is 2 if the input must be corrected, and 1 if a retry may help.
"""

from __future__ import annotations

import asyncio
import gc
import math
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from datetime import timedelta
from functools import cache
from typing import Any

import structlog

from warrener.config.settings import Settings
from warrener.core.concurrency import get_loop_factory
from warrener.core.errors import InvalidRequestError, WarrenerError, flatten_exceptions
from warrener.core.gc_tuning import end_service_imports, set_gc_thresholds
from warrener.core.utf8_mode import restart_in_utf8_mode
from warrener.runtime.crash_points import arm_from_environment
from warrener.runtime.logs import configure_logs

EXIT_OK = 0
EXIT_TRY_AGAIN = 1
EXIT_REFUSED = 2

_GC_INTERVAL_S = 180.0
"""The interval between full garbage collections.

If only allocations triggered them, they would be hours apart when idle.
"""

_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_SIGNAL_DEBOUNCE_S = 0.5

log = structlog.get_logger("warrener.serve")


def run_service(run: Callable[[Settings], Awaitable[None]], *, name: str, settings: Settings | None = None) -> int:
    """Read the settings and run a service with them, together with a Serf agent if one is configured.

    Returns:
        The exit code for the process.
    """
    restart_in_utf8_mode()
    from warrener.membership.discovery import discover_settings
    from warrener.membership.serf.agent import run_configured_agent
    from warrener.runtime.config_sync import sync_dynamic_config

    try:
        configured = settings or Settings.read()
    except WarrenerError as error:
        return _report_error(name, error)

    async def main() -> None:
        async with run_configured_agent(configured) as with_agent:
            discovered = await discover_settings(with_agent)
            async with sync_dynamic_config(discovered):
                await run(discovered)

    end_service_imports()
    return run_until_stopped(main, name=name, stop_timeout=configured.stop_timeout, level=configured.log)


def run_until_stopped(
    main: Callable[[], Coroutine[Any, Any, None]], *, name: str, stop_timeout: timedelta, level: str = "info"
) -> int:
    """Run `main` until it returns or a signal stops it, and return the exit code."""
    configure_logs(level)
    set_gc_thresholds()
    try:
        arm_from_environment()
    except WarrenerError as error:
        return _report_error(name, error)
    with asyncio.Runner(loop_factory=get_loop_factory()) as runner:
        return runner.run(_supervise(main, name, stop_timeout))


async def _supervise(main: Callable[[], Coroutine[Any, Any, None]], name: str, stop_timeout: timedelta) -> int:
    loop = asyncio.get_running_loop()
    task = asyncio.create_task(main(), name=name)
    stopping_s = -math.inf

    def on_signal(signum: signal.Signals) -> None:
        nonlocal stopping_s
        if loop.time() < stopping_s + _SIGNAL_DEBOUNCE_S:
            return  # `timeout` and some terminals send a signal twice: to the process and to its process group.
        if stopping_s > 0:
            _force_exit(name, "received a second signal")
        stopping_s = loop.time()
        log.info("stopping", service=name, signal=signum.name, seconds=stop_timeout.total_seconds())
        task.cancel()
        schedule_forced_exit(stop_timeout, name)

    _reset_signals_after_fork()
    for signum in _SIGNALS:
        loop.add_signal_handler(signum, on_signal, signum)
    gc_task = asyncio.create_task(collect_garbage_periodically(), name="garbage collection")
    try:
        await asyncio.wait([task])
    finally:
        gc_task.cancel()
        for signum in _SIGNALS:
            loop.remove_signal_handler(signum)
    return EXIT_OK if task.cancelled() else _get_exit_code(name, task.exception())


@cache
def _reset_signals_after_fork() -> None:
    """Register fork hooks that restore the default signal handling in child processes.

    A process that a user's function forks inherits the file descriptor through which signals wake this event loop. When
    `multiprocessing` terminates its workers, their SIGTERM would then stop this service instead of them. Python 3.12
    resets the descriptor, but does so late and leaves the handlers in place.
    """
    held = threading.local()

    def hold() -> None:
        held.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def release() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, held.mask)

    def release_in_child() -> None:
        signal.set_wakeup_fd(-1)
        for signum in _SIGNALS:
            signal.signal(signum, signal.SIG_DFL)
        release()

    os.register_at_fork(before=hold, after_in_parent=release, after_in_child=release_in_child)


async def collect_garbage_periodically() -> None:
    """Run a full garbage collection periodically, until cancelled.

    Nearly all objects that survive the first collection belong to modules and are never freed. They are frozen, which
    keeps later collections short.
    """
    await asyncio.sleep(_GC_INTERVAL_S)
    gc.collect()
    gc.freeze()
    while True:
        await asyncio.sleep(_GC_INTERVAL_S)
        gc.collect()


def _get_exit_code(name: str, error: BaseException | None) -> int:
    if error is None:
        return EXIT_OK
    causes = flatten_exceptions(error)
    expected = [cause for cause in causes if isinstance(cause, WarrenerError)]
    # One mistake can make several services fail, and reporting it once is enough.
    if expected and len(expected) == len(causes):
        return _report_error(
            name, next((cause for cause in expected if isinstance(cause, InvalidRequestError)), expected[0])
        )
    log.error("service failed", service=name, exc_info=error)
    return EXIT_TRY_AGAIN


def _report_error(name: str, error: WarrenerError) -> int:
    # the final message to the user
    print(f"{name}: {'; '.join(str(error).splitlines())}", file=sys.stderr)  # noqa: T201
    return EXIT_REFUSED if isinstance(error, InvalidRequestError) else EXIT_TRY_AGAIN


def schedule_forced_exit(stop_timeout: timedelta, name: str) -> asyncio.TimerHandle:
    """Force the process to exit after the stop timeout, in case its shutdown hangs."""
    loop = asyncio.get_running_loop()
    return loop.call_later(stop_timeout.total_seconds(), _force_exit, name, "the stop timeout expired")


def _force_exit(name: str, reason: str) -> None:
    log.error("forcing exit", service=name, reason=reason)
    sys.stderr.flush()
    os._exit(EXIT_TRY_AGAIN)

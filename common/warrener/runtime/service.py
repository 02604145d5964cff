"""Running a program: one loop, two signals, an exit code.

The first SIGTERM or SIGINT cancels the program's main task, which stops as planned; the second, or the end of the
stop's time, ends the process. A deliberate error ends it with one line: code 2 when the input must change, code 1 when
trying again may help.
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
from warrener.core.errors import Refused, WarrenerError
from warrener.membership.serf.agent import agent_of
from warrener.membership.serf.discovery import found_by
from warrener.runtime.config_sync import following_configuration
from warrener.runtime.crash_points import arm_from_environment
from warrener.runtime.gc_tuning import collect_seldom
from warrener.runtime.logs import configure_logs

EXIT_OK, EXIT_TRY_AGAIN, EXIT_REFUSED = 0, 1, 2

_TIDY_EVERY_S = 180.0
"""How often a program also looks for old cycles: by the number of objects, an idle program would do it hours apart."""

_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_ONE_SIGNAL_S = 0.5

log = structlog.get_logger("warrener.serve")


def serve_program(
    run: Callable[[Settings], Awaitable[None]],
    *,
    name: str,
    settings: Settings | None = None,
    prepared: Callable[[Settings], Settings] = lambda settings: settings,
) -> int:
    """Read the settings and run a program of Warrener under them, with its own agent if they ask for one.

    Returns the exit code.
    """
    try:
        told = prepared(settings or Settings.read())
    except WarrenerError as error:
        return _refuse(name, error)

    async def main() -> None:
        async with agent_of(told) as given:
            found = await found_by(given)
            async with following_configuration(found):
                await run(found)

    return serve(main, name=name, stop_timeout=told.stop_timeout, level=told.log)


def serve(
    main: Callable[[], Coroutine[Any, Any, None]], *, name: str, stop_timeout: timedelta, level: str = "info"
) -> int:
    """Run `main` until it ends or a signal stops it; return the exit code."""
    configure_logs(level)
    collect_seldom()
    try:
        arm_from_environment()
    except WarrenerError as error:
        return _refuse(name, error)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        return runner.run(_supervise(main, name, stop_timeout))


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return the maker of uvloop's event loops if that can be imported; None: asyncio's own."""
    try:
        import uvloop
    except ImportError:
        return None
    factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
    return factory


async def _supervise(main: Callable[[], Coroutine[Any, Any, None]], name: str, stop_timeout: timedelta) -> int:
    loop = asyncio.get_running_loop()
    task = asyncio.create_task(main(), name=name)
    stopping_s = -math.inf

    def on_signal(number: signal.Signals) -> None:
        nonlocal stopping_s
        if loop.time() < stopping_s + _ONE_SIGNAL_S:
            return  # `timeout` and some terminals send the signal to the program, and to its group as well
        if stopping_s > 0:
            _end_at_once(name, "a second signal came")
        stopping_s = loop.time()
        log.info("stopping", program=name, signal=number.name, seconds=stop_timeout.total_seconds())
        task.cancel()
        loop.call_later(stop_timeout.total_seconds(), _end_at_once, name, "it did not stop in time")

    _keep_signals_from_forks()
    for number in _SIGNALS:
        loop.add_signal_handler(number, on_signal, number)
    tidying = asyncio.create_task(tidy(), name="tidying")
    try:
        await asyncio.wait([task])
    finally:
        tidying.cancel()
        for number in _SIGNALS:
            loop.remove_signal_handler(number)
    return EXIT_OK if task.cancelled() else _exit_code(name, task.exception())


@cache
def _keep_signals_from_forks() -> None:
    """Let forks of a function receive their own signals, for as long as this program lives.

    A fork has the descriptor by which signals wake our loop. When `multiprocessing` ends its workers, their SIGTERM
    would stop this program, and not them. Python 3.12 takes the descriptor away, but late, and leaves the handlers.
    """
    held = threading.local()

    def hold() -> None:
        held.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def release() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, held.mask)

    def release_without_us() -> None:
        signal.set_wakeup_fd(-1)
        for number in _SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        release()

    os.register_at_fork(before=hold, after_in_parent=release, after_in_child=release_without_us)


async def tidy() -> None:
    """Free objects that only cycles hold, now and then, until cancelled.

    The first objects are nearly all modules, which stay. They are not checked again, so later checks are short.
    """
    await asyncio.sleep(_TIDY_EVERY_S)
    gc.collect()
    gc.freeze()
    while True:
        await asyncio.sleep(_TIDY_EVERY_S)
        gc.collect()


def _exit_code(name: str, error: BaseException | None) -> int:
    if error is None:
        return EXIT_OK
    causes = _causes(error)
    ours = [cause for cause in causes if isinstance(cause, WarrenerError)]
    if ours and len(ours) == len(causes):  # several programs may fail by one mistake; its first line is enough
        return _refuse(name, next((cause for cause in ours if isinstance(cause, Refused)), ours[0]))
    log.error("the program failed", program=name, exc_info=error)
    return EXIT_TRY_AGAIN


def _causes(error: BaseException) -> list[BaseException]:
    """Return the causes in an exception group."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [cause for one in error.exceptions for cause in _causes(one)]


def _refuse(name: str, error: WarrenerError) -> int:
    print(f"{name}: {'; '.join(str(error).splitlines())}", file=sys.stderr)  # noqa: T201 - the last line, for a person
    return EXIT_REFUSED if isinstance(error, Refused) else EXIT_TRY_AGAIN


def end_after(stop_timeout: timedelta, name: str) -> None:
    """Give a program that ends by itself the same time as after a signal."""
    asyncio.get_running_loop().call_later(
        stop_timeout.total_seconds(), _end_at_once, name, "it did not stop in time"
    )  # fmt: skip


def _end_at_once(name: str, why: str) -> None:
    log.error("ended at once", program=name, reason=why)
    sys.stderr.flush()
    os._exit(EXIT_TRY_AGAIN)

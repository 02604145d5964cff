"""The event loop of an `async def` workflow function, which does the same in every replay.

Asyncio runs ready callbacks in a fixed order, and depends on the outside world only where it waits: in the `select` of
its selector. This loop waits there in its driver instead, which applies the history until one of the awaited calls has
ended. Its clock is the time of the latest entry, and its timers are hidden calls. Sockets, child processes and threads
would end at moments that the history does not have, so they are rejected.

Asyncio keeps tasks in sets, whose order depends on their hashes. Here, their hashes are therefore serial numbers.
"""

from __future__ import annotations

import asyncio
import contextvars
import itertools
import resource
import selectors
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any, NoReturn, Protocol, TypeVar

from warrener.sdk.futures import CancelledError

R = TypeVar("R")

_MAX_BUSY_ITERATIONS = 1_000
"""A loop that never becomes idle, as with `while …: await asyncio.sleep(0)`, polls for the ends of calls this often."""
_MIN_OPEN_FILES = 4_096
"""Each loop has two descriptors, and a map over a workflow has hundreds of loops."""
_IO_MESSAGE = (
    "an async workflow function cannot wait for {}, because a replay could not repeat that; "
    "do it in a task, or with an ordinary blocking call"
)
_THREADS = "a thread"


class Call(Protocol):
    """What the loop needs from a `warrener.sdk.workflow_function.calls.Call`."""

    end: Any
    on_end: list[Callable[[], None]]


class LoopHost(Protocol):
    """What the loop needs from its `warrener.sdk.workflow_function.driver.Driver`."""

    @property
    def elapsed_s(self) -> float: ...
    def start_poll(self) -> Any: ...
    def start_timer(self, delay: Any, *, is_earliest: bool = False) -> Any: ...
    def cancel(self, call: Any) -> None: ...


class _Task(asyncio.Task):  # type: ignore[type-arg]
    def __init__(self, number: int, coroutine: Any, **options: Any) -> None:
        self._number = number
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._number


class _Future(asyncio.Future):  # type: ignore[type-arg]
    number = 0

    def __hash__(self) -> int:
        return self.number


class _Alarm:
    """The timers that were set for the same time before the loop became idle. They share one hidden call."""

    def __init__(self, when_s: float) -> None:
        self.when_s = when_s
        self.timers: dict[int, _Timer] = {}
        self.call: Any = None


class _Timer(asyncio.TimerHandle):
    fire: Callable[[], object]
    on_cancel: Callable[[], None]

    def cancel(self) -> None:
        super().cancel()
        self.on_cancel()


class _Selector(selectors.SelectSelector):
    """Calls a function instead of waiting for descriptors. Only the loop's own can be registered."""

    def __init__(self, wait: Callable[[bool], None], reject: Callable[[], None]) -> None:
        super().__init__()
        self._wait = wait
        self._reject = reject

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        if self.get_map():
            self._reject()
        return super().register(fileobj, events, data)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._wait(timeout == 0)
        return []


def _reject(subject: str) -> Any:
    def reject(*_: object, **__: object) -> NoReturn:
        raise RuntimeError(_IO_MESSAGE.format(subject))

    return reject


class WorkflowLoop(asyncio.SelectorEventLoop):
    """Runs one execution of an async workflow function.

    Args:
        host: Makes the hidden calls.
        block: Lets everything else in the run go on until a condition holds.
        wake: Makes `block` test its condition again.
    """

    getaddrinfo = getnameinfo = sock_connect = sock_accept = _reject("the network")
    create_connection = create_server = create_datagram_endpoint = _reject("the network")
    create_unix_connection = create_unix_server = _reject("the network")
    subprocess_exec = subprocess_shell = _reject("a child process")
    connect_read_pipe = connect_write_pipe = add_reader = add_writer = _reject("a pipe or a socket")
    add_signal_handler = _reject("a signal")
    run_in_executor = _reject(_THREADS)

    def __init__(self, host: LoopHost, block: Callable[[Callable[[], bool]], None], wake: Callable[[], None]) -> None:
        _raise_file_limit()
        self._host = host
        self._block = block
        self._wake = wake
        self._own_thread = threading.current_thread()
        self._numbers = itertools.count(1)
        self._main: asyncio.Task[Any] | None = None
        self._live_tasks: dict[asyncio.Task[Any], None] = {}
        self._ordered_tasks: dict[object, asyncio.Task[Any]] = {}
        """The tasks that have been created for `asyncio.as_completed`, which has yet to ask for them."""
        self._watched = 0
        """The number of callbacks that wait for the end of a call."""
        self._due = deque[Callable[[], None]]()
        self._unsent: dict[float, _Alarm] = {}
        self._sent: dict[_Alarm, None] = {}
        self._skipped_s = 0.0
        """How far the clock is ahead of the history, because a test or a dry run has not really slept."""
        self._busy_iterations = 0
        self._problem = ""
        super().__init__(_Selector(self._wait, self._reject_descriptor))
        self.set_task_factory(self._create_task)

    # ── The driver's side ───────────────────────────────────────────────────────────────────────────────────

    def run(self, coroutine: Coroutine[Any, Any, R]) -> R:
        """Do what `asyncio.run` does: run a coroutine, cancel the tasks that it leaves, and close the loop."""
        self._main = main = self.create_task(coroutine)
        try:
            return self.run_until_complete(main)
        except asyncio.CancelledError:
            raise CancelledError("the workflow was cancelled") from None
        finally:
            try:
                self._cancel_left_tasks()
                with suppress(asyncio.CancelledError):  # The run may be cancelled just now.
                    self.run_until_complete(self.shutdown_asyncgens())
                self._cancel_left_tasks()
            finally:
                self.close()

    def _cancel_left_tasks(self) -> None:
        """Also end the tasks that cleanups create. Otherwise the garbage collector would run their `finally` blocks."""
        while left := [*self._live_tasks]:
            for task in left:
                task.cancel()
            for outcome in self.run_until_complete(asyncio.gather(*left, return_exceptions=True)):
                if isinstance(outcome, Exception):
                    self.call_exception_handler({"message": "a cancelled task has failed", "exception": outcome})

    async def wait_for_calls(self, calls: Sequence[Call]) -> None:
        """Wait until some calls have ended."""
        for call in calls:
            if call.end is None:
                ended = self.create_future()
                self._watch(call, partial(_resolve, ended))
                await ended

    def interrupt(self) -> None:
        """Cancel the function. If a task is blocked in a plain call, the driver raises the error in that task."""
        current = asyncio.current_task(self)
        if current is None:
            self._cancel_main()
        elif current is not self._main:
            current.add_done_callback(lambda _: self._cancel_main())

    def _cancel_main(self) -> None:
        if self._main is None or not self._main.cancel():
            for task in [*self._live_tasks]:
                task.cancel()

    # ── Waiting ─────────────────────────────────────────────────────────────────────────────────────────────

    def _watch(self, call: Call, callback: Callable[[], None]) -> None:
        def on_end() -> None:  # Another coroutine's thread may call this.
            self._watched -= 1
            self._due.append(callback)
            self._wake()

        self._watched += 1
        call.on_end.append(on_end)

    def _wait(self, is_busy: bool) -> None:  # noqa: FBT001
        """Schedule what has become due. Unless the loop is busy, first block until there is something."""
        if self._problem:
            problem = self._problem
            self._problem = ""
            raise RuntimeError(problem)
        self._busy_iterations = self._busy_iterations + 1 if is_busy else 0
        if self._busy_iterations == _MAX_BUSY_ITERATIONS:
            self._busy_iterations = 0
            if self._watched or self._unsent:
                self._watch(self._host.start_poll(), lambda: None)
                is_busy = False
        if not (is_busy or self._due):
            self._send_alarms()
            if not self._watched:
                raise RuntimeError(self._describe_deadlock())
            with suppress(CancelledError):  # The driver has called `interrupt`.
                self._block(lambda: bool(self._due))
        while self._due:
            self._due.popleft()()

    def _describe_deadlock(self) -> str:
        frames = []
        awaited: Any = self._main and self._main.get_coro()
        while getattr(awaited, "cr_frame", None):
            frames.append(awaited.cr_frame)
            awaited = awaited.cr_await
        own = [frame for frame in frames if _get_package(frame) not in ("asyncio", "warrener")]
        place = f" in line {own[-1].f_lineno} of {own[-1].f_code.co_name}()" if own else ""
        return (
            f"the workflow function would wait forever{place}, because none of its calls or timers is active; "
            "it cannot wait for threads or other programs, so do that in a task"
        )

    def _reject_descriptor(self) -> NoReturn:
        self._problem = _IO_MESSAGE.format("a pipe or a socket")  # A transport would only log the error.
        raise RuntimeError(self._problem)

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        # The garbage collector, which can run in any thread, starts a task to close an asynchronous generator.
        if threading.current_thread() is not self._own_thread and callback != self.create_task:
            self._problem = _IO_MESSAGE.format(_THREADS)
            return asyncio.Handle(callback, args, self, context)
        return super().call_soon_threadsafe(callback, *args, context=context)

    # ── Time ────────────────────────────────────────────────────────────────────────────────────────────────

    def time(self) -> float:
        return self._host.elapsed_s + self._skipped_s

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> asyncio.TimerHandle:  # type: ignore[override]
        timer = _Timer(when, callback, args, self, context)

        def run() -> None:
            if not timer.cancelled():
                callback(*args)

        timer.fire = partial(self.call_soon, run, context=context or contextvars.copy_context())
        self._add_timer(timer)
        return timer

    def _add_timer(self, timer: _Timer) -> None:
        alarm = self._unsent.setdefault(timer.when(), _Alarm(timer.when()))
        number = next(self._numbers)
        alarm.timers[number] = timer
        timer.on_cancel = partial(self._remove_timer, alarm, number)

    def _remove_timer(self, alarm: _Alarm, number: int) -> None:
        if alarm.timers.pop(number, None) is not None and not alarm.timers:
            self._remove_alarm(alarm)

    def _remove_alarm(self, alarm: _Alarm) -> None:
        if self._unsent.get(alarm.when_s) is alarm:
            del self._unsent[alarm.when_s]
        self._sent.pop(alarm, None)
        if alarm.call is not None and not self.is_closed():
            self._host.cancel(alarm.call)

    def _send_alarms(self) -> None:
        batch = deque(self._unsent.pop(when_s) for when_s in sorted(self._unsent))
        for alarm in batch:
            is_earliest = alarm is batch[0] and all(alarm.when_s < other.when_s for other in self._sent)
            alarm.call = self._host.start_timer(alarm.when_s - self.time(), is_earliest=is_earliest)
            if alarm.call is not None:
                self._sent[alarm] = None
                self._watch(alarm.call, partial(self._on_alarm_end, alarm, batch))

    def _on_alarm_end(self, alarm: _Alarm, batch: deque[_Alarm]) -> None:
        if alarm not in self._sent:
            return
        if alarm.call.end["state"] == "cancelled":  # The run has been cancelled, but its cleanup may need the timer.
            for timer in self._take_timers(alarm):
                self._add_timer(timer)
            return
        self._skipped_s += max(0.0, alarm.when_s - self.time())
        while batch and batch[0].when_s <= alarm.when_s:  # The scheduler may end close timers in any order.
            for timer in self._take_timers(batch.popleft()):
                timer.fire()

    def _take_timers(self, alarm: _Alarm) -> list[_Timer]:
        timers = [*alarm.timers.values()]
        alarm.timers.clear()
        self._remove_alarm(alarm)
        return timers

    # ── Tasks ───────────────────────────────────────────────────────────────────────────────────────────────

    def create_future(self) -> asyncio.Future[Any]:
        future = _Future(loop=self)
        future.number = next(self._numbers)
        return future

    def _create_task(self, _: object, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        if coroutine not in self._ordered_tasks and coroutine in (given := _list_as_completed_coroutines()):
            self._ordered_tasks = {one: self._start_task(one, {}) for one in given}
        return self._ordered_tasks.pop(coroutine, None) or self._start_task(coroutine, options)

    def _start_task(self, coroutine: Any, options: dict[str, Any]) -> asyncio.Task[Any]:
        task = _Task(next(self._numbers), coroutine, loop=self, **options)
        self._live_tasks[task] = None
        task.add_done_callback(self._live_tasks.pop)
        return task


def _list_as_completed_coroutines() -> list[Any]:
    """Return the coroutines of `asyncio.as_completed` in their given order, if that is asking for one of their tasks.

    It would start them in the order of their addresses, which differs in a replay.
    """
    frame: FrameType | None = sys._getframe(2)  # noqa: SLF001
    while frame is not None and _get_package(frame) == "asyncio":
        if frame.f_code is asyncio.as_completed.__code__:
            awaitables = frame.f_locals["fs"]
            if not isinstance(awaitables, (list, tuple, dict)):
                raise TypeError(
                    "in a workflow, asyncio.as_completed needs its coroutines in a list, so that a replay starts them "
                    "in the same order"
                )
            return [one for one in dict.fromkeys(awaitables) if asyncio.iscoroutine(one)]
        frame = frame.f_back
    return []


def _get_package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _raise_file_limit() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < _MIN_OPEN_FILES:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (_MIN_OPEN_FILES, hard))

"""An event loop with virtual time and a seeded callback order, whose simulated processes can be killed or frozen.

Each service in the simulation runs as a `SimProcess`. Every task and callback that it creates inherits the process
through a context variable. The loop runs one callback at a time. Between any two callbacks, a process can be killed as
by SIGKILL (none of its code runs any more, not even `finally` blocks), or frozen as by SIGSTOP (its callbacks wait
while time advances).

The process that runs next is chosen at random. The callbacks of one process keep their order, as asyncio guarantees,
unless `shuffled` is set.

A process can also block inside a callback, as it would in a function that never awaits. Afterwards it continues without
noticing that time has passed.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import Callable, Coroutine
from contextvars import Context, ContextVar
from random import Random
from typing import Any

from tests.support.event_loop import InlineExecutorLoop

MAX_STEPS = 400_000

START_S = 1000.0


class SimProcess:
    """One simulated process, which is one instance of a service from its start to its exit."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.dead = False
        self.frozen = False
        self.blocked = False
        self.thawed_s = float("-inf")
        self.held: list[asyncio.Handle] = []

    def __repr__(self) -> str:
        return self.name


CURRENT_PROCESS: ContextVar[SimProcess | None] = ContextVar("process", default=None)


class InvariantViolation(BaseException):
    """An invariant was violated. This is not an `Exception`, so that the code under test cannot catch it."""


class SimFuture(asyncio.Future):  # type: ignore[type-arg]
    """A future with a deterministic hash, so that the iteration order of sets does not depend on memory addresses."""

    def __init__(self, *, loop: SimLoop) -> None:
        super().__init__(loop=loop)
        self._serial = next(loop.serials)

    def __hash__(self) -> int:
        return self._serial


class SimTask(asyncio.Task):  # type: ignore[type-arg]
    """A task with a deterministic hash, so that the iteration order of sets does not depend on memory addresses."""

    def __init__(self, coro: Any, *, loop: SimLoop, **options: Any) -> None:
        self._serial = next(loop.serials)
        super().__init__(coro, loop=loop, **options)

    def __hash__(self) -> int:
        return self._serial


class SimLoop(InlineExecutorLoop):
    """The simulation's event loop. It calls `on_step` after each callback."""

    def __init__(self, rng: Random, *, shuffled: bool = False) -> None:
        super().__init__()
        self.now_s = START_S
        self.steps = 0
        self.serials = itertools.count(1)
        self.on_step: Callable[[SimProcess | None], None] = lambda process: None
        self.violation: InvariantViolation | None = None
        self._rng = rng
        self._shuffled = shuffled
        self._ready: list[asyncio.Handle] = []  # type: ignore[assignment]
        self._every_task: list[SimTask] = []
        self._blocks = False
        self.set_task_factory(self._new_task)

    def time(self) -> float:
        return self.now_s

    def create_future(self) -> SimFuture:
        return SimFuture(loop=self)

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        """Run the function inline, because the timing of a thread could not be replayed from a seed."""
        done = self.create_future()
        done.set_result(func(*args))
        return done

    def violate(self, message: str) -> None:
        """Record a violation. The loop raises it before its next step."""
        if self.violation is None:
            self.violation = InvariantViolation(message)

    def spawn(self, process: SimProcess, main: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start `main` as the main task of a simulated process."""
        context = Context()
        context.run(CURRENT_PROCESS.set, process)
        return self.create_task(main, name=process.name, context=context)

    def freeze(self, process: SimProcess) -> None:
        process.frozen = True

    def thaw(self, process: SimProcess) -> None:
        process.frozen = False
        process.thawed_s = self.now_s
        self._ready += process.held
        process.held.clear()

    def block(self, for_s: float) -> None:
        """Block the current process inside its callback for `for_s`, while time and all other processes continue."""
        process, task, until_s = CURRENT_PROCESS.get(), asyncio.current_task(self), self.now_s + for_s
        # Only one process can block at a time. Blocks would nest, so the first could not resume before the last.
        if process is None or self._blocks:
            return
        self._blocks = True
        process.blocked = process.frozen = True
        self.call_later(for_s, lambda: None, context=Context())
        if task is not None:
            asyncio.tasks._leave_task(self, task)
        try:
            while self.now_s < until_s and self.violation is None:
                self._run_once()
        finally:
            if task is not None:
                asyncio.tasks._enter_task(self, task)
            self._blocks = process.blocked = False
            self.thaw(process)

    def kill(self, process: SimProcess) -> None:
        process.dead = True
        process.frozen = False
        process.held.clear()

    def close_abandoned_tasks(self) -> None:
        """Close the coroutines that will never run again. Call this after the simulation has ended."""
        for task in self._every_task:
            if not task.done():
                task._log_destroy_pending = False
                _close(task.get_coro())
        self._every_task.clear()

    def _new_task(self, loop: Any, coro: Any, **options: Any) -> SimTask:
        task = SimTask(coro, loop=loop, **options)
        # Keep a reference, so that a dead process's coroutines are not finalized during the simulation.
        self._every_task.append(task)
        return task

    def _run_once(self) -> None:
        if self.violation is not None:
            raise self.violation
        if self.steps > MAX_STEPS:
            raise InvariantViolation(f"no end after {MAX_STEPS:,} steps")
        self._collect_due()
        while not self._ready:
            if not self._scheduled:
                raise InvariantViolation("nothing can happen any more")
            self.now_s = max(self.now_s, self._scheduled[0]._when)
            self._collect_due()
        handle = self._ready.pop(self._choose_next())
        process = handle._context.get(CURRENT_PROCESS)  # type: ignore[attr-defined]
        if handle._cancelled or (process is not None and process.dead):
            return
        if process is not None and process.frozen:
            process.held.append(handle)
            return
        try:
            handle._run()
        except (SystemExit, KeyboardInterrupt) as error:
            self.violate(f"{error!r} ended {process}")
        self.steps += 1
        # Use an empty context. Inside a blocked process, anything that the hook schedules would die with that process.
        Context().run(self.on_step, process)

    def _choose_next(self) -> int:
        ready = self._ready
        if len(ready) == 1:
            return 0
        chosen = int(self._rng.random() * len(ready))
        if self._shuffled:
            return chosen
        process = ready[chosen]._context.get(CURRENT_PROCESS)  # type: ignore[attr-defined]
        return next(i for i, handle in enumerate(ready) if handle._context.get(CURRENT_PROCESS) is process)  # type: ignore[attr-defined]

    def _collect_due(self) -> None:
        scheduled = self._scheduled
        while scheduled and (scheduled[0]._cancelled or scheduled[0]._when <= self.now_s):
            handle = heapq.heappop(scheduled)
            handle._scheduled = False
            if not handle._cancelled:
                self._ready.append(handle)

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing. Cancelled timers are dropped when they reach the front of the heap."""

    def _asyncgen_finalizer_hook(self, agen: object) -> None:
        """Leave the async generators of a dead process open, because SIGKILL runs no `finally` blocks."""

    async def shutdown_asyncgens(self) -> None:
        """Do nothing. No simulated service leaves an async generator open."""


def _close(coro: Any) -> None:
    for _ in range(50):
        try:
            coro.close()
        except RuntimeError:  # The coroutine awaits inside a `finally` block.
            continue
        except BaseException:  # noqa: BLE001 - The process is dead, so its errors do not matter.
            pass
        return

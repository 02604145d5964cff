"""Gathers the jobs that share one slot, so that a runner gets them in one request. See `warrener.runner.job_list`.

Each attempt prepares its own job. All of them do so at the same time, and so take each step together.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import TYPE_CHECKING, Any, NamedTuple

from warrener.model.ids import AttemptRef
from warrener.targets.base import Job, JobHandle

if TYPE_CHECKING:
    from warrener.targets.runner_pool import RunnerPool

_MAX_GATHERING_S = 0.1
"""How long the first job that is ready waits for the others. One that takes longer has large inputs, or is stuck."""


class ListMember(NamedTuple):
    """A job that is ready to start. `started` gets its handle when it has ended or is not quick, or else `None`."""

    ref: AttemptRef
    job: Job
    metadata: str
    pool: RunnerPool
    started: asyncio.Future[JobHandle | None]


class JobList:
    """The jobs of some attempts that run one after another.

    Args:
        size: The number of attempts. Each must call `join` or `leave`.
        on_idle: Is called if the runner has finished the list, so that none of the jobs is running or can start.
        on_end: Is called when no further job can start, even if one is still running.

    Attributes:
        lookups: What the attempts share while they are prepared. See `warrener.core.shared_lookups`.
        on_close: Stops the runner from starting further jobs.
        may_start: Is set once the list has its slot, or has been closed. The jobs can be staged before.
    """

    def __init__(
        self, size: int, on_idle: Callable[[], None] = lambda: None, on_end: Callable[[], None] = lambda: None
    ) -> None:
        self.size = size
        self.on_idle = on_idle
        self._on_end = on_end
        self.may_start = asyncio.Event()
        self.may_start.set()
        self.on_close: Callable[[], None] = lambda: None
        self.is_closed = False
        self.lookups: dict[Hashable, Any] = {}
        self._accounted: set[AttemptRef] = set()
        self._members: list[ListMember] = []
        self._is_complete = asyncio.Event()
        self._running: asyncio.Task[None] | None = None

    def join(self, member: ListMember, run: Callable[[list[ListMember]], Coroutine[Any, Any, None]]) -> None:
        """Add a job, unless it is too late. `run` is called once, with all that have joined in time."""
        if self._is_complete.is_set() or (self._members and member.pool is not self._members[0].pool):
            member.started.set_result(None)
        else:
            self._members.append(member)
            self._running = self._running or asyncio.create_task(self._run(run))
        self.leave(member.ref)

    def leave(self, ref: AttemptRef) -> None:
        """Stop waiting for an attempt's job."""
        self._accounted.add(ref)
        if len(self._accounted) >= self.size:
            self._is_complete.set()

    def close(self) -> None:
        """Start no further job."""
        if not self.is_closed:
            self.is_closed = True
            self._is_complete.set()
            self.may_start.set()
            self.on_close()

    async def _run(self, run: Callable[[list[ListMember]], Coroutine[Any, Any, None]]) -> None:
        try:
            if not self._is_complete.is_set():
                timer = asyncio.get_running_loop().call_later(_MAX_GATHERING_S, self._is_complete.set)
                await self._is_complete.wait()
                timer.cancel()
            if not self.is_closed:
                await run(self._members)
        except Exception as error:  # noqa: BLE001 - each attempt reports it
            for member in self._members:
                if not member.started.done():
                    member.started.set_exception(error)
        finally:
            self.on_close = lambda: None
            for member in self._members:
                if not member.started.done():
                    member.started.set_result(None)
            self._members = []
            self._on_end()

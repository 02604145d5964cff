"""One life of a worker: its world, its manners, and the things that all of its parts share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from random import Random
from typing import Any

from warrener.broker import Broker
from warrener.clock import Clock
from warrener.messages.heartbeats import Attributes
from warrener.messages.keys import OrderVerifier
from warrener.worker.host.load import LoadThresholds, Sample
from warrener.worker.identity import Identity
from warrener.worker.keeper import Keeper
from warrener.worker.kept.spool import Kept
from warrener.worker.post import Post
from warrener.worker.stock import Stock

DEFAULT_LEASE_S = 30.0

_AGAIN_S = 7.0
"""When to cancel lasting tasks again: before Python 3.12, `asyncio.wait_for` may swallow the first cancellation."""


@dataclass(frozen=True, slots=True)
class World:
    """The world of a worker: its broker, its clock, its host.

    `spool`: None for the folder of its site. `load` is the load of the host per core, as people know it.
    """

    broker: Broker
    verifier: OrderVerifier
    clock: Clock
    rng: Random
    spool: Kept | None = None
    attributes: Attributes = field(default_factory=Attributes)
    load: Callable[[], float] = lambda: 0.0
    look_at_host: Callable[[], Sample | None] = lambda: None
    keeper: Keeper | None = None
    """Holds the name of a worker that others could replace."""
    stock: Stock | None = None


@dataclass(frozen=True, slots=True)
class Manners:
    """The manners of a worker.

    `grace_s`: how long running attempts may go on after a stop; reports take up to three seconds more. `most_slots`:
    the most slots that it may ever have. `thresholds` returns the loads of the host from which on slots stay empty;
    None: the load does not count.
    """

    lease_s: float = DEFAULT_LEASE_S
    grace_s: float = 15.0
    most_slots: int | None = None
    thresholds: Callable[[], LoadThresholds] | None = None


class Life:
    """One life of a worker, shared by its parts: the identity, the clock, the chance, the way out, and the tasks."""

    def __init__(self, who: Identity, world: World) -> None:
        self.who, self.clock, self.rng = who, world.clock, world.rng
        self.post = Post(world.broker, world.rng, world.keeper.may_speak if world.keeper else lambda: True)
        self.stopping = asyncio.Event()
        """Set to end the worker as planned."""
        self._main: asyncio.Task[Any] | None = None
        self._group: asyncio.TaskGroup | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self, group: asyncio.TaskGroup) -> None:
        """Let the tasks of this life belong to a group of the current task from now on."""
        self._main, self._group = asyncio.current_task(), group

    def is_ending(self) -> bool:
        """Return whether the worker stops, or never began."""
        return self.stopping.is_set() or self._main is None or self._main.cancelling() > 0

    def spawn(self, what: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
        """Start a task, unless the worker is ending at once."""
        assert self._group is not None
        try:
            task = self._group.create_task(what)
        except RuntimeError:
            what.close()
            return None
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def end(self, parts: Iterable[asyncio.Task[None]]) -> None:
        """Cancel these parts and all other tasks, and wait for their ends."""
        self._tasks.update(parts)
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks, timeout=_AGAIN_S)
            self._tasks = {task for task in self._tasks if not task.done()}

"""The portions of limits, and the tokens of rates, are kept up to date beside the ticks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from warrener.core.clock import Clock
from warrener.db.base import Store
from warrener.scheduling.limits import bound_of
from warrener_services.scheduler.dispatch.limits import draw, trade
from warrener_services.scheduler.engine import Engine

_EVERY_S = 1.0
"""How often schedulers that share limits look whether to give back or take."""
_SOON_S = 0.1


class Portions:
    """Keeps the portions of one scheduler up to date while it owns shards."""

    def __init__(self, engine: Engine, store: Store, epochs: Mapping[int, int], news: Callable[[], object]) -> None:
        """`news` is called after a change: tasks may begin."""
        self._engine, self._store, self._epochs, self._news = engine, store, epochs, news
        self._asked = asyncio.Event()

    def ask(self) -> None:
        """Ask for more soon."""
        self._asked.set()

    async def run(self) -> None:
        """Take and give back until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(_EVERY_S):
                    await self._asked.wait()
            book = self._engine.book  # it may have been read meanwhile, with portions that nobody has asked for
            shares = bool(book.peers.others and book.limits.caps)
            if not shares and not self._asked.is_set():
                continue
            self._asked.clear()
            gives_back = await self._trade()
            if gives_back and not shares:
                self.ask()  # a person may wait for it
            await asyncio.sleep(_SOON_S if gives_back or not shares else _EVERY_S)

    async def draw(self, clock: Clock) -> None:
        """Draw tokens for waiting tasks until cancelled."""
        while True:
            await asyncio.sleep(_SOON_S if self._engine.book.limits.rates else _EVERY_S)
            book, now = self._engine.book, clock.now()
            if book.limits.to_draw(now):
                drawn = await self._store.transact(partial(draw, limits=book.limits, now=now))
                if book.limits.fill(drawn):
                    book.look_by(now)
                    self._news()

    async def _trade(self) -> bool:
        """Trade once; return whether something can be given back as soon as it is free."""
        book = self._engine.book
        if book.epochs != self._epochs or not book.limits.is_declared:
            return False  # the book of the last session, or one that is half read, lacks attempts
        asked, name, bounds = book.limits.asked(), book.peers.name, book.limits.bounds

        def is_stale() -> bool:
            return self._engine.book is not book

        found = await self._store.transact(lambda tx: trade(tx, name, self._epochs, asked, is_stale))
        if is_stale():
            return False
        if (newer := book.limits.bounds) is not bounds:  # a tick has read them meanwhile
            found = {one: (min(cap, bound_of(one, newer) or 0), size) for one, (cap, size) in found.items()}
        # While others know of it, they have to hear when nothing is wanted any more.
        if book.limits.cap({one: cap for one, (cap, size) in found.items() if size or asked[one][0].wanted}):
            book.look_by(book.ticked_at)
        self._news()
        return any(size > cap for cap, size in found.values())

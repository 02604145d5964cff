"""The postman hands letters over: the first desk takes each letter, and tries again until it is out.

Letters without the store, because they are about the store: each gossip program sends its own.

A store that is asked until it answers. So the desk also knows whether the store is there.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TypeVar

import structlog

from warrener.core.backoff import Pauses
from warrener.core.clock import Clock
from warrener.core.errors import StoreUnavailable
from warrener.db.base import Store, Transaction
from warrener.db.rows.alerts import CODE_FOLD, AlertRow, Letter
from warrener.runtime.crash_points import crash_point, register
from warrener.scheduling.alerts import Alert, AlertKind
from warrener_services.gossip.alerting.channels import Channels, again_after
from warrener_services.gossip.alerting.grouping import LetterContent, News
from warrener_services.gossip.alerting.rendering import ToldLetter, named
from warrener_services.gossip.alerting.routes import AlertWay, Routes
from warrener_services.gossip.alerting.smtp import HandedOver
from warrener_services.gossip.listener import Absence, Ear

T = TypeVar("T")

_ANSWERS_WITHIN_S = 10.0


class PatientStore:
    """A store that is asked again while it is away.

    A database that is read-only or full may answer reads. So only a write can tell that it is back for writers.
    """

    def __init__(self, store: Store, ear: Ear) -> None:
        self._store, self._absence = store, Absence("store", ear)
        self.misses = 0
        """How many requests found the store away."""

    async def open(self, *, shards: int) -> None:
        """Wait until the store is there, however long that takes, and bring its tables to this version."""
        await self.read(lambda _: None)
        await self._until(lambda: self._store.migrate(shards=shards), "writing")

    async def write(self, work: Callable[[Transaction], T]) -> T:
        """Read and write in one transaction. Raises StoreRefused."""
        return await self._until(lambda: self._store.transact(work), "writing")

    async def read(self, work: Callable[[Transaction], T]) -> T:
        """Read in one transaction."""
        return await self._until(lambda: self._read_in_time(work), "reading")

    def missed(self, error: StoreUnavailable, by: str = "reading") -> None:
        """Note that a caller missed the store."""
        self._absence.noticed(by, error)

    async def _until(self, ask: Callable[[], Awaitable[T]], by: str) -> T:
        pauses = Pauses()
        while True:
            try:
                result = await ask()
            except StoreUnavailable as error:
                self.misses += 1
                self.missed(error, by)
                await pauses.rest()
            else:
                self._absence.over(by)
                return result

    async def _read_in_time(self, work: Callable[[Transaction], T]) -> T:
        try:
            async with asyncio.timeout(_ANSWERS_WITHIN_S):
                return await self._store.read(work)
        except TimeoutError as error:
            raise StoreUnavailable(f"the database has not answered for {_ANSWERS_WITHIN_S:g} s") from error


CRASH_POINTS = {
    "gossip.received": "alerts that came by message are in the store, their messages are not settled",
    "gossip.taken": "a letter is taken, nothing of it was sent",
    "gossip.handed-over": "a letter was handed over, and the store does not know",
    "gossip.sent": "a letter was handed over, and the store knows",
}
"""The crash points of a desk: between its commits and its messages."""
register(CRASH_POINTS)

log = structlog.get_logger(__name__)

_TAKEN_AT_ONCE = 100
_HANDED_AT_ONCE = 8
_LOOK_EVERY_S = 1.0
_HANDED_WITHIN_S = 90.0  # less than a lease: no other desk has taken the letter by then
_STOPS_WITHIN_S = 5.0
_REFUSED_AGAIN = timedelta(hours=1)
_REFUSED_FOR = timedelta(days=1)


class Postman:
    """Hands over the letters of a store. `lease_s`: how long a letter's holder may be silent."""

    def __init__(
        self, *, store: PatientStore, clock: Clock, who: str, routes: Routes, channels: Channels, lease_s: float
    ) -> None:
        self._store, self._clock, self._who, self._lease_s = store, clock, who, lease_s
        self._routes, self._channels = routes, channels
        self._handing: dict[int, asyncio.Task[None]] = {}
        self._seen: dict[int, tuple[tuple[str | None, int], float]] = {}
        self._misses = 0
        self._due = asyncio.Event()

    def hurry(self) -> None:
        """Look at once: there may be something new."""
        self._due.set()

    async def run(self) -> None:
        """Hand letters over until cancelled; give those under way a little longer."""
        async with asyncio.TaskGroup() as tasks:
            try:
                while True:
                    self._due.clear()
                    await self._take_some(tasks)
                    with suppress(TimeoutError):
                        async with asyncio.timeout(_LOOK_EVERY_S):
                            await self._due.wait()
            finally:
                # A mail that is cut off between the server's yes and the commit goes out twice.
                if self._handing:
                    await asyncio.wait(self._handing.values(), timeout=_STOPS_WITHIN_S)

    async def _take_some(self, tasks: asyncio.TaskGroup) -> None:
        now = self._clock.now()
        waiting = await self._store.read(lambda tx: tx.letters.waiting(now, _TAKEN_AT_ONCE))
        if self._misses != self._store.misses:
            # A holder could not report either while the store was away: its lease begins anew.
            self._misses, self._seen = self._store.misses, {}
        self._seen = {letter.id: self._seen[letter.id] for letter in waiting if letter.id in self._seen}
        for letter in waiting:
            if len(self._handing) >= _HANDED_AT_ONCE:
                break
            if letter.id not in self._handing and self._may_take(letter):
                await self._take(letter, tasks)

    def _may_take(self, letter: Letter) -> bool:
        """Tell whether a letter is free, or its holder has been silent for too long."""
        if letter.taken_by is None:
            return True
        now_s, state = asyncio.get_running_loop().time(), (letter.taken_by, letter.tries)
        seen, since_s = self._seen.setdefault(letter.id, (state, now_s))
        if seen != state:
            self._seen[letter.id] = (state, now_s)
            return False
        return now_s - since_s >= self._lease_s

    async def _take(self, seen: Letter, tasks: asyncio.TaskGroup) -> None:
        taken = await self._store.write(lambda tx: tx.letters.take(seen, self._who))
        if taken is None:
            return
        crash_point("gossip.taken")
        task = tasks.create_task(self._hand_over(taken))
        self._handing[taken.id] = task
        task.add_done_callback(lambda _: self._handed(taken.id))

    def _handed(self, number: int) -> None:
        del self._handing[number]
        self.hurry()

    async def _hand_over(self, letter: Letter) -> None:
        told, result = await self._tried(letter)
        crash_point("gossip.handed-over")
        now = self._clock.now()
        await self._store.write(lambda tx: self._write_outcome(tx, told, result, now))
        crash_point("gossip.sent")
        say = log.info if result.verdict == "sent" else log.warning
        say("a letter of alerts", to=letter.destination, outcome=result.outcome, verdict=result.verdict)

    async def _tried(self, letter: Letter) -> tuple[ToldLetter, HandedOver]:
        """Send a letter; return its content, as far as it is readable, and the outcome."""
        try:
            content = LetterContent.read(letter.content)
        except ValueError as error:
            log.error("a letter cannot be read", letter=letter.token, reason=str(error))
            return ToldLetter(letter, LetterContent(), ()), HandedOver("unclear", "this version cannot read it")
        told = ToldLetter(letter, content, ())
        try:
            async with asyncio.timeout(_HANDED_WITHIN_S):
                rows = await self._store.read(lambda tx: tx.alerts.load(named(content)))
                told = ToldLetter(letter, content, rows)
                now = self._clock.now()
                if letter.tries == 1 and self._loud_at(told, now) > now:  # it was due before, and no desk was there
                    return told, HandedOver("again", "quiet hours")
                return told, await self._channels.send(told)
        except TimeoutError:
            return told, HandedOver("unclear", f"no end within {_HANDED_WITHIN_S:g} s")

    def _write_outcome(self, tx: Transaction, told: ToldLetter, result: HandedOver, now: datetime) -> None:
        letter = told.letter
        if result.verdict == "sent" or letter.fold.startswith(f"{AlertKind.TEST}:"):
            tx.letters.end(letter, now, _outcome(result))
        elif (result.verdict == "refused" or letter.fold.startswith(CODE_FOLD)) and now - letter.due_at >= _REFUSED_FOR:
            tx.letters.end(letter, now, f"given up: {result.outcome}")
        else:
            again_at = self._loud_at(told, now + _pause(result, letter.tries))
            # Later alerts join a letter that no server took. A refused one stays as it is: its text may be the reason.
            tx.letters.put_back(letter, again_at, _outcome(result), sealed=result.verdict != "again")

    def _loud_at(self, told: ToldLetter, moment: datetime) -> datetime:
        if not told.rows:
            return moment
        # All alerts of a letter have the same quiet hours, or they would not share it.
        return self._routes.loud_at(told.rows[0].alert, told.letter.destination, moment)


def _pause(result: HandedOver, tries: int) -> timedelta:
    return _REFUSED_AGAIN if result.verdict == "refused" else again_after(tries)


def _outcome(result: HandedOver) -> str:
    return f"{_OUTCOMES[result.verdict]}: {result.outcome}"


_OUTCOMES = {"sent": "sent", "again": "waits", "unclear": "unclear, sent again", "refused": "refused"}


_LONG_AGO = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(slots=True)
class _Destination:
    """One destination: since when it knows of the trouble, and when the next letter may go there."""

    told_of: datetime | None = None
    not_before: datetime = _LONG_AGO
    tries: int = 0


class DirectLetters:
    """Tells each destination once of a trouble, and of no second one within the window."""

    def __init__(self, *, channels: Channels, routes: Routes, who: str) -> None:
        self._channels, self._routes, self._who = channels, routes, who
        self._destinations: dict[str, _Destination] = {}

    async def tell(self, alert: Alert, since: datetime, now: datetime) -> None:
        """Tell of a trouble to the destinations whose time has come; repeat this while it lasts."""
        async with asyncio.TaskGroup() as tasks:
            for way in self._routes.ways(alert):
                one = self._destinations.setdefault(way.destination, _Destination())
                if one.told_of != since and now >= one.not_before:
                    tasks.create_task(self._tell(one, way, self._letter(alert, since, way), now))

    async def _tell(self, one: _Destination, way: AlertWay, told: ToldLetter, now: datetime) -> None:
        result = await self._channels.send(told)
        log.warning("a letter of alerts, without the database", to=way.destination, outcome=result.outcome)
        if result.verdict == "again":
            one.tries += 1
            one.not_before = now + again_after(one.tries)
        else:
            one.told_of, one.not_before, one.tries = told.letter.opened_at, now + way.window, 0

    def _letter(self, alert: Alert, since: datetime, way: AlertWay) -> ToldLetter:
        row = AlertRow(0, alert, since, alert.episode)
        content = LetterContent()
        content.add(News(row, over=False))
        token = hashlib.blake2b(f"{since.isoformat()} {self._who}".encode(), digest_size=12).hexdigest()
        return ToldLetter(
            Letter(token, way.destination, "direct", content.written(), since, since, since, 0.0), content, [row]
        )

"""Letters without the store, because they are about the store: each gossip program sends its own."""

from __future__ import annotations

import asyncio
import hashlib
from dataclasses import dataclass
from datetime import UTC, datetime

import structlog

from warrener.rules.alerts import Alert
from warrener.store.alerts import AlertRow, Letter

from .channels import Channels, again_after
from .folds import LetterContent, News
from .letter_text import ToldLetter
from .routes import AlertWay, Routes

log = structlog.get_logger(__name__)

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

"""The alert desk: alerts become episodes, episodes become letters, letters go out.

    own alerts, `alert/1` ─▶ rows ─▶ sorted, one desk after another ─▶ letters ─▶ taken by one desk ─▶ handed over

Each arrow is a transaction, so that a crash anywhere leaves a row with the next step. There is one gap: after a crash
between the mail server's yes and the next commit, the same mail goes out once more, under the same Message-ID. Another
desk takes over a letter whose holder is silent for a whole lease, by that desk's own clock.

The program's own clock, which never jumps, measures how long an observation lasts. The database's clock rules the
moments in the store, the sending of letters, and quiet hours.

Opening an alert desk as the settings say; a gossip program without a store has none.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import datetime
from itertools import chain, islice
from random import Random

import structlog

from warrener.broker.base import Broker, Delivery
from warrener.config.dynamic import live
from warrener.config.settings import AlertSettings, Settings
from warrener.core.clock import SharedClock, SystemClock
from warrener.core.errors import Fenced, InvalidMessage, StoreRefused, StoreUnavailable
from warrener.core.ids import new_token
from warrener.db.base import Changes, Store, Transaction
from warrener.db.store import open_store
from warrener.membership.snapshot import Notice
from warrener.messages.base import decode
from warrener.messages.events import AlertNote
from warrener.messages.topology import ALERTS
from warrener.runtime.crash_points import crash_point
from warrener.runtime.messaging import listen
from warrener.runtime.supervision import lasting
from warrener.scheduling.alerts import FOR_OWNERS, Alert, AlertKind
from warrener_services.gossip.alerting.channels import Channels, Webhooks
from warrener_services.gossip.alerting.delays import DelayThresholds, DelayWatch
from warrener_services.gossip.alerting.grouping import fold, fold_of, sort_out
from warrener_services.gossip.alerting.health_alerts import MemberAlerts, PartsAway, parts_seen_from
from warrener_services.gossip.alerting.routes import Routes, owners_addresses, read_routes
from warrener_services.gossip.alerting.sender import DirectLetters, PatientStore, Postman
from warrener_services.gossip.alerting.smtp import MailServers
from warrener_services.gossip.listener import Ear

log = structlog.get_logger(__name__)

_SORTED_AT_ONCE = 500
_LOOK_EVERY_S = 1.0
_DELAYS_EVERY_S = 5.0
_PREFETCH = 100
_LOCAL = 10_000


@dataclass(frozen=True, slots=True)
class DeskLimits:
    """`lease_s`: how long a letter's holder may be silent; longer than handing over may take. `delays`: now."""

    delays: Callable[[], DelayThresholds] = DelayThresholds
    lease_s: float = 120.0
    shards: int = 64


@dataclass(frozen=True, slots=True)
class Means:
    """The means of a desk. `who` names the program."""

    store: Store
    broker: Broker
    clock: SharedClock
    rng: Random
    who: str


class AlertDesk:
    """The desk of one program. It keeps its news in memory, so that no caller has to wait."""

    def __init__(
        self, means: Means, routes: Routes, channels: Channels, troubles: PartsAway, limits: DeskLimits
    ) -> None:
        store, clock, who = means.store, means.clock, means.who
        self._broker, self._clock, self._rng, self._who = means.broker, clock, means.rng, who
        self._store = PatientStore(store, self)
        self._routes = routes
        self._postman = Postman(
            store=self._store, clock=clock, who=who, routes=routes, channels=channels, lease_s=limits.lease_s
        )
        self._direct = DirectLetters(channels=channels, routes=routes, who=who)
        self._troubles, self._limits = troubles, limits
        self._members = MemberAlerts()
        self._delays = DelayWatch(store, limits.delays)
        self._own: dict[str, deque[tuple[Alert, datetime]]] = {}  # by episode, and not in the store yet
        self._heard, self._unsorted = asyncio.Event(), asyncio.Event()

    # ── what it hears ────────────────────────────────────────────────────────────────────────────────────────

    def raise_(self, alert: Alert, at: datetime | None = None) -> None:
        """Raise an alert that this program saw; `at` is of its own clock."""
        say = log.debug if alert.over else log.info  # most ends have no episode: programs report at their start
        say("alert", kind=alert.kind, subject=alert.subject, over=alert.over, text=alert.text)
        self._keep(alert, at or self._clock.own())

    def _keep(self, alert: Alert, at: datetime) -> None:
        if alert.episode not in self._own and len(self._own) >= _LOCAL:
            log.error("too many alerts for a store that is away; one is only here", alert=alert.text)
            return
        waiting = self._own.setdefault(alert.episode, deque(maxlen=2))
        if not waiting or waiting[-1][0].over != alert.over:
            waiting.append((alert, at))  # the last two changes of an episode tell how it stands
        self._heard.set()

    def news(self, notices: Sequence[Notice]) -> None:
        """Take the news of gossip about members."""
        for alert in self._members.take(notices, self._clock.own()):
            self.raise_(alert)

    def away(self, part: str, reason: str) -> None:
        """Note that a part could not be reached."""
        self._troubles.away(part, reason, self._clock.own())

    def back(self, part: str) -> None:
        """Note that a part was reached."""
        for alert, at in self._troubles.back(part, self._clock.own()):
            self.raise_(alert, at)

    # ── its life ─────────────────────────────────────────────────────────────────────────────────────────────

    async def run(self) -> None:
        """Run until cancelled. Alerts without a row by then are lost, unless another desk has seen them."""
        if not self._routes.destinations:
            log.info("alerts are listed, and nobody is mailed: WARRENER_MAIL_TO is not set")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(lasting("watching the parts", self._watch_parts))
            tasks.create_task(lasting("telling directly", self._tell_directly))
            tasks.create_task(self._open_then_work(tasks))

    async def _open_then_work(self, tasks: asyncio.TaskGroup) -> None:
        await self._store.open(shards=self._limits.shards)
        await self._clock.found()
        tasks.create_task(lasting("following the database's clock", self._clock.keep))
        for part, work in {
            "keeping own alerts": self._keep_own, "hearing alerts": self._hear_messages, "sorting alerts": self._sort,
            "handing letters over": self._postman.run, "watching delays": self._watch_delays,
        }.items():  # fmt: skip
            tasks.create_task(lasting(part, work))

    # ── into the store ───────────────────────────────────────────────────────────────────────────────────────

    async def _keep_own(self) -> None:
        while True:
            await self._heard.wait()
            self._heard.clear()
            while self._own:
                own = [self._own.pop(episode) for episode in list(islice(self._own, _SORTED_AT_ONCE))]
                await self._write([(alert, at + self._clock.ahead) for alert, at in chain.from_iterable(own)])

    async def _write(self, alerts: Sequence[tuple[Alert, datetime]]) -> None:
        try:
            await self._store.write(lambda tx: tx.write(Changes(alerts=[*alerts])))
        except StoreRefused as error:
            log.error("the database does not take alerts", reason=str(error), texts=[one.text for one, _ in alerts])
        self._unsorted.set()

    async def _hear_messages(self) -> None:
        await listen(self._broker, [ALERTS], self._receive, rng=self._rng, prefetch=_PREFETCH)

    async def _receive(self, deliveries: Sequence[Delivery]) -> None:
        notes = self._read(deliveries)

        def receive(tx: Transaction) -> None:
            for note in notes:
                tx.alerts.receive(*note)

        try:
            await self._store.write(receive)
        except StoreRefused as error:
            log.error("dropped alerts that the database does not take", reason=str(error), alerts=len(notes))
        crash_point("gossip.received")
        self._unsorted.set()

    def _read(self, deliveries: Iterable[Delivery]) -> list[tuple[Alert, datetime, str]]:
        """Return the alerts in messages; unusable messages share one alert, however many come."""
        notes: list[tuple[Alert, datetime, str]] = []
        reasons: list[str] = []
        for delivery in deliveries:
            try:
                notes.append(self._read_one(delivery))
            except InvalidMessage as error:
                reasons.append(str(error))
        if reasons:
            log.warning("dropped alerts that cannot be used", alerts=len(reasons), reason=reasons[0])
        return notes

    def _read_one(self, delivery: Delivery) -> tuple[Alert, datetime, str]:
        """Return the alert in a message. Every worker may send one, so it is limited to an ordinary alert."""
        note = decode(delivery.kind, delivery.body, AlertNote)
        if note.alert_kind == AlertKind.TEST:  # a test would go to every address at once, at any hour
            raise InvalidMessage("a test came by message; use warrener alerts test")
        if note.alert_kind in FOR_OWNERS:
            raise InvalidMessage("the end of a run came by message; only schedulers tell owners of it")
        at = min(note.at, self._clock.now())  # an end in the future would silence all alerts before it
        return note.alert(), at, delivery.message_id.replace("\0", "") or new_token(self._rng)

    # ── sorting ──────────────────────────────────────────────────────────────────────────────────────────────

    async def _sort(self) -> None:
        while True:
            while await self._sort_some():
                pass
            try:
                async with asyncio.timeout(_LOOK_EVERY_S):
                    await self._unsorted.wait()
            except TimeoutError:
                continue
            self._unsorted.clear()

    async def _sort_some(self) -> bool:
        """Sort the waiting alerts; return whether there may be more."""
        if not await self._store.read(lambda tx: tx.alerts.unsorted(1)):
            return False
        try:
            number = await self._store.write(self._sort_in)
        except Fenced as error:
            log.debug("another desk was faster", reason=str(error))
            return True
        except Exception:
            log.exception("alerts cannot be sorted together; trying them one by one")
            number = await self._sort_singly()
        self._postman.hurry()
        return number == _SORTED_AT_ONCE

    async def _sort_singly(self) -> int:
        """Sort alerts one after another, and set aside those that cannot be sorted: the others must be told."""
        numbers = await self._store.read(lambda tx: tx.alerts.unsorted_ids(_SORTED_AT_ONCE))
        for number in numbers:
            await self._sort_one(number)
        return len(numbers)

    async def _sort_one(self, number: int) -> None:
        try:
            await self._store.write(lambda tx: self._sort_in(tx, number))
        except Fenced as error:
            log.debug("another desk was faster", reason=str(error))
        except Exception:
            log.exception("set an alert aside that cannot be sorted", alert=number)
            await self._store.write(lambda tx: tx.alerts.set_aside(number, self._clock.now()))

    def _sort_in(self, tx: Transaction, only: int | None = None) -> int:
        tx.letters.hold()
        rows, now = tx.alerts.unsorted(_SORTED_AT_ONCE, only), self._clock.now()
        done, news = sort_out(rows, tx.alerts.latest({row.episode for row in rows}))
        tx.alerts.settle(done, now)
        ways = self._routes.with_owners(owners_addresses(tx, [one.row.alert for one in news]))
        folds = {(way.destination, fold_of(one.row.alert, way)) for one in news for way in ways(one.row.alert)}
        letters = fold(news, ways, tx.letters.latest(folds), now, lambda: new_token(self._rng))
        tx.letters.add(letter for letter in letters if not letter.id)
        for letter in letters:
            if letter.id:
                tx.letters.rewrite(letter)
        return len(rows)

    # ── what only time tells ─────────────────────────────────────────────────────────────────────────────────

    async def _watch_parts(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_EVERY_S)
            now = self._clock.own()
            for alert, at in self._troubles.lasting(now):
                self.raise_(alert, at)
            for alert in self._members.settled(now):
                self.raise_(alert)

    async def _tell_directly(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_EVERY_S)
            trouble = self._troubles.alert_of("store")
            if trouble is not None:
                alert, since = trouble
                await self._direct.tell(alert, since + self._clock.ahead, self._clock.now())

    async def _watch_delays(self) -> None:
        while True:
            try:
                if found := await self._delays.look(self._clock.now()):
                    await self._write(found)
            except StoreUnavailable as error:
                self._store.missed(error)
            await asyncio.sleep(_DELAYS_EVERY_S)


@asynccontextmanager
async def desk_of(settings: Settings, *, broker: Broker, who: str, rng: Random) -> AsyncIterator[Ear | None]:
    """Lend the ear of a desk that works while the context lasts. Raises InvalidSettings."""
    routes = read_routes(settings)
    servers, webhooks = MailServers(settings), Webhooks(settings, routes.webhooks)
    embedded = settings.broker.startswith("memory:")
    if not settings.store and not embedded:
        log.warning(
            "this gossip program tells nobody of alerts: it has no database (WARRENER_STORE), and passes gossip on only"
        )
        yield None
        return
    async with open_store(settings.store_url) as store:
        clock = SharedClock(SystemClock(), store.now)
        desk = AlertDesk(
            Means(store, broker, clock, rng, who), routes, Channels(servers, webhooks),
            PartsAway(parts_seen_from(settings.host)),
            DeskLimits(lambda: _thresholds(live(settings)), shards=settings.shards),
        )  # fmt: skip
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(desk.run())
            try:
                yield desk
            finally:
                running.cancel()


def _thresholds(settings: AlertSettings) -> DelayThresholds:
    return DelayThresholds(settings.alert_backlog, settings.alert_stuck)

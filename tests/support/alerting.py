"""Alert processors on virtual time, with an in-memory store and a fake email channel."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from email.message import EmailMessage
from random import Random
from typing import Any

from tests.support.background import run_in_background
from tests.support.inline_sqlite import InlineSqliteBackend
from tests.support.scheduler_harness import memory_engine
from tests.support.worker_harness import LoopClock
from warrener.broker.memory import MemoryBroker
from warrener.config.settings import Settings
from warrener.core.clock import DatabaseSyncedClock
from warrener.core.errors import StoreUnavailableError
from warrener.model.alerts import Alert
from warrener_services.alerts.channels import NotificationChannels, WebhookSender
from warrener_services.alerts.processor import AlertProcessor
from warrener_services.alerts.routing import load_alert_router
from warrener_services.alerts.smtp import NotificationSendResult, SendStatus
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.alerts import AlertFilter, AlertRow, NotificationRow
from warrener_services.control_plane.db.store import SqlStore

SETTINGS = Settings(mail_to=("ada@example.org",), alert_window=timedelta(minutes=5))


async def make_send_result(verdict: SendStatus) -> NotificationSendResult:
    return NotificationSendResult(verdict, "as the test says")


async def send_succeeds() -> NotificationSendResult:
    return await make_send_result("sent")


class FakeMailChannel:
    """Records every email, and returns the result of `act`, which reports success by default."""

    sender = "warrener@lab.example"

    def __init__(self) -> None:
        self.mails: list[tuple[float, EmailMessage]] = []
        self.act: Callable[[EmailMessage], Awaitable[NotificationSendResult]] = lambda _: send_succeeds()

    async def send(self, mail: EmailMessage, recipient: str) -> NotificationSendResult:
        self.mails.append((asyncio.get_running_loop().time(), mail))
        return await self.act(mail)

    @property
    def subjects(self) -> list[str]:
        return [mail["Subject"].removeprefix("[warrener] ") for _, mail in self.mails]

    @property
    def send_times(self) -> list[float]:
        return [moment for moment, _ in self.mails]


class AlertingTestbed:
    """Creates alert processors that share one database, broker and email channel."""

    def __init__(self) -> None:
        self.database = memory_engine()
        self.store = SqlStore(InlineSqliteBackend(self.database))
        self.broker = MemoryBroker()
        self.mail = FakeMailChannel()
        self.clock = LoopClock()
        self.has_scheduler = True

    async def time_of_day(self) -> datetime:
        return self.clock.now()

    def make_processor(
        self,
        process_id: str = "processor-1",
        store: Any = None,
        settings: Settings = SETTINGS,
        ahead: timedelta = timedelta(),
        *,
        is_local_server: bool = False,
    ) -> AlertProcessor:
        """Create an alert processor on a host whose clock is off by `ahead`."""
        routes = load_alert_router(settings)
        own = LoopClock()
        own.ahead_s = ahead.total_seconds()
        clock = DatabaseSyncedClock(own, self.time_of_day)
        return AlertProcessor(
            routes,
            NotificationChannels(self.mail, WebhookSender(settings, routes.webhooks)),  # type: ignore[arg-type]
            store=store or self.store,
            broker=self.broker,
            clock=clock,
            rng=Random(process_id),
            process_id=process_id,
            host="here",
            shards=4,
            is_local_server=is_local_server,
        )

    @asynccontextmanager
    async def running(self, *processors: AlertProcessor) -> AsyncIterator[None]:
        """Run the processors, and a stand-in for a scheduler that renews its leases while `has_scheduler` is set."""
        try:
            async with run_in_background(self._renew_leases(), *(processor.run() for processor in processors)):
                yield
        finally:
            await self.close()

    async def _renew_leases(self) -> None:
        await self.store.migrate(shards=4)
        while True:
            if self.has_scheduler:
                await self.store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all()[:1], "scheduler-1"))
            await asyncio.sleep(4)

    async def close(self) -> None:
        await self.broker.close()
        self.database.dispose()

    async def write_alerts(self, *alerts: Alert) -> None:
        """Write alerts to the store, as a scheduler does."""
        await self.store.migrate(shards=4)
        await self.store.transact(
            lambda tx: tx.write(ChangeSet(alerts=[(alert, self.clock.now()) for alert in alerts]))
        )

    async def alerts(self) -> Sequence[AlertRow]:
        return await self.store.read(lambda tx: tx.alerts.list(AlertFilter()))

    async def list_unsent(self) -> Sequence[NotificationRow]:
        """Return the notifications that have not been sent yet."""
        return await self.store.read(lambda tx: tx.notifications.list_due(self.clock.now() + timedelta(days=1), 100))


class FlakyStore:
    """Wraps a store, and awaits `faults[method]` before each call, so that a test can make a method fail or hang."""

    def __init__(self, store: SqlStore) -> None:
        self._store = store
        self.faults: dict[str, Callable[[], Awaitable[None]]] = {}
        self.call_counts: Counter[str] = Counter()

    def __getattr__(self, method: str) -> Any:
        async def make_request(*args: Any, **named: Any) -> Any:
            self.call_counts[method] += 1
            if method in self.faults:
                await self.faults[method]()
            return await getattr(self._store, method)(*args, **named)

        return make_request


async def refuse() -> None:
    raise StoreUnavailableError("no space is left")


async def hang() -> None:
    await asyncio.sleep(10_000)

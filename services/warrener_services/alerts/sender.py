"""Send notifications, retrying until they are delivered.

`NotificationSender` sends the notifications in the database. The first alert processor to claim a notification sends
it. Alerts about an outage of the database itself cannot be stored, so each gossip service sends those directly with
`DatabaseOutageNotifier`. `RetryingStore` retries database operations, and thereby detects such outages.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TypeVar

import structlog

from warrener.core.backoff import Backoff
from warrener.core.clock import Clock
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import StoreUnavailableError
from warrener.membership.health_listener import HealthListener, OutageTracker
from warrener.model.alerts import Alert, AlertKind
from warrener.runtime.crash_points import crash_point, register_crash_points
from warrener_services.alerts.channels import NotificationChannels, get_retry_delay
from warrener_services.alerts.grouping import IncidentChange, IncidentDigest
from warrener_services.alerts.rendering import NotificationWithAlerts, list_alert_ids
from warrener_services.alerts.routing import AlertDestination, AlertRouter
from warrener_services.alerts.smtp import NotificationSendResult
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.alerts import AlertRow, NotificationRow

T = TypeVar("T")

_READ_TIMEOUT_S = 10.0


class RetryingStore:
    """Wraps a store to retry operations while the database is unavailable.

    A database that is read-only or full may still respond to reads. After a failed write, only a successful write
    therefore ends the outage.
    """

    def __init__(self, store: Store, listener: HealthListener) -> None:
        self._store = store
        self._outage = OutageTracker("store", listener, main_caller="writing")
        self.failure_count = 0
        """The number of operations that have failed because the database was unavailable."""

    async def open(self, *, shards: int) -> None:
        """Wait indefinitely for the database, then migrate it to the current schema."""
        await self.read(lambda _: None)
        await self._retry(lambda: self._store.migrate(shards=shards), "writing")

    async def write(self, work: Callable[[Transaction], T]) -> T:
        """Run `work` in a write transaction. Raise `StoreRejectedError` if the database rejects it."""
        return await self._retry(lambda: self._store.transact(work), "writing")

    async def read(self, work: Callable[[Transaction], T]) -> T:
        """Run `work` in a read transaction."""
        return await self._retry(lambda: self._read_with_timeout(work), "reading")

    def record_failure(self, error: StoreUnavailableError, caller: str = "reading") -> None:
        """Record that a caller could not reach the database."""
        self._outage.record_failure(caller, error)

    async def _retry(self, operation: Callable[[], Awaitable[T]], caller: str) -> T:
        backoff = Backoff()
        while True:
            try:
                result = await operation()
            except StoreUnavailableError as error:
                self.failure_count += 1
                self.record_failure(error, caller)
                await backoff.wait()
            else:
                self._outage.record_success(caller)
                return result

    async def _read_with_timeout(self, work: Callable[[Transaction], T]) -> T:
        try:
            async with asyncio.timeout(_READ_TIMEOUT_S):
                return await self._store.read(work)
        except TimeoutError as error:
            raise StoreUnavailableError(f"the database did not respond within {_READ_TIMEOUT_S:g} s") from error


CRASH_POINTS = {
    "gossip.received": "received alerts are in the database, but their messages are not acknowledged",
    "gossip.claimed": "a notification is claimed, but has not been sent",
    "gossip.sent-unrecorded": "a notification was sent, but this is not recorded in the database",
    "gossip.sent": "a notification was sent, and this is recorded in the database",
}
"""The crash points of the alert processor, which lie between its commits and its external effects."""
register_crash_points(CRASH_POINTS)

log = structlog.get_logger(__name__)

_CLAIM_BATCH_SIZE = 100
_MAX_CONCURRENT_SENDS = 8
_MAX_SENDS_FOR_WORKFLOWS = 4  # Slow webhooks of workflows must leave room for the administrators' alerts.
_CLAIM_CHECK_INTERVAL_S = 5.0
"""How often a notification is checked while another process has claimed it."""
_SEND_TIMEOUT_S = 90.0  # Shorter than the lease, so that no other processor takes over during a send.
_SHUTDOWN_TIMEOUT_S = 5.0
_REJECTED_RETRY_DELAY = timedelta(hours=1)
_REJECTED_GIVE_UP_AFTER = timedelta(days=1)


class NotificationSender:
    """Sends the notifications in the database that are due, and records each result.

    A process first marks a notification as its own (claims it), so that no other process sends it too. If a claim shows
    no progress for `lease_s` seconds, another process takes it over.
    """

    def __init__(
        self,
        *,
        store: RetryingStore,
        clock: Clock,
        process_id: str,
        routes: AlertRouter,
        channels: NotificationChannels,
        lease_s: float,
    ) -> None:
        self._store = store
        self._clock = clock
        self._process_id = process_id
        self._lease_s = lease_s
        self._routes = routes
        self._channels = channels
        self._send_tasks: dict[int, asyncio.Task[None]] = {}
        self._observed_claims: dict[int, tuple[tuple[str | None, int], float]] = {}
        self._store_failure_count = 0
        self._due = asyncio.Event()
        self._flushed: set[int] | None = None
        """While flushing, the notifications that have been tried since the flush began."""
        self._is_flushed = asyncio.Event()

    def wake(self) -> None:
        """Check for due notifications now, because there may be new ones."""
        self._due.set()

    async def flush(self) -> None:
        """Try each pending notification once without waiting for its window, and return when all tries have ended.

        Only the one processor of an installation may do this, because it also takes over the claims of others.
        """
        self._flushed = set()
        self.wake()
        await self._is_flushed.wait()

    async def run(self) -> None:
        """Send notifications until cancelled, then wait briefly for the sends in progress."""
        async with asyncio.TaskGroup() as tasks:
            try:
                while True:
                    self._due.clear()
                    idle_s = await self._claim_due(tasks)
                    await wait_for_event(self._due, idle_s)
            finally:
                # An email that is interrupted between the server's acceptance and the commit would be sent twice.
                if self._send_tasks:
                    await asyncio.wait(self._send_tasks.values(), timeout=_SHUTDOWN_TIMEOUT_S)

    async def _claim_due(self, tasks: asyncio.TaskGroup) -> float | None:
        """Start sending the due notifications. Return the seconds until the next check, or `None` if none is needed."""
        now = self._clock.now()
        flushed = self._flushed
        was_idle = not self._send_tasks

        def read(tx: Transaction) -> tuple[Sequence[NotificationRow], datetime | None]:
            due = tx.notifications.list_due(now, _CLAIM_BATCH_SIZE, include_open=flushed is not None)
            return due, tx.notifications.get_next_try_after(now)

        waiting, next_try_at = await self._store.read(read)
        if flushed is not None:
            waiting = [notification for notification in waiting if notification.id not in flushed]
            if was_idle and not waiting:
                self._is_flushed.set()
        if self._store_failure_count != self._store.failure_count:
            # Other processors could not record progress during the database outage either, so restart their leases.
            self._store_failure_count = self._store.failure_count
            self._observed_claims = {}
        self._observed_claims = {
            notification.id: self._observed_claims[notification.id]
            for notification in waiting
            if notification.id in self._observed_claims
        }
        for notification in waiting:
            if len(self._send_tasks) >= (_MAX_SENDS_FOR_WORKFLOWS if notification.webhook else _MAX_CONCURRENT_SENDS):
                break
            if notification.id not in self._send_tasks and (flushed is not None or self._can_claim(notification)):
                await self._claim(notification, tasks)
        delays_s = [] if next_try_at is None else [(next_try_at - self._clock.now()).total_seconds()]
        if any(notification.id not in self._send_tasks for notification in waiting):
            delays_s.append(_CLAIM_CHECK_INTERVAL_S)
        return min(delays_s, default=None)

    def _can_claim(self, notification: NotificationRow) -> bool:
        """Return whether this process may send a notification.

        It may if no process has claimed the notification, or if the claim has shown no progress for `lease_s` seconds.
        """
        if notification.claimed_by is None:
            return True
        now_s = asyncio.get_running_loop().time()
        state = (notification.claimed_by, notification.tries)
        seen, since_s = self._observed_claims.setdefault(notification.id, (state, now_s))
        if seen != state:
            self._observed_claims[notification.id] = (state, now_s)
            return False
        return now_s - since_s >= self._lease_s

    async def _claim(self, seen: NotificationRow, tasks: asyncio.TaskGroup) -> None:
        taken = await self._store.write(lambda tx: tx.notifications.claim(seen, self._process_id))
        if taken is None:
            return
        crash_point("gossip.claimed")
        if self._flushed is not None:
            self._flushed.add(taken.id)
        task = tasks.create_task(self._send_and_record(taken))
        self._send_tasks[taken.id] = task
        task.add_done_callback(lambda _: self._on_send_done(taken.id))

    def _on_send_done(self, number: int) -> None:
        del self._send_tasks[number]
        self.wake()

    async def _send_and_record(self, notification: NotificationRow) -> None:
        loaded, result = await self._try_send(notification)
        crash_point("gossip.sent-unrecorded")
        now = self._clock.now()
        await self._store.write(lambda tx: self._write_outcome(tx, loaded, result, now))
        crash_point("gossip.sent")
        write_log = log.info if result.status in ("sent", "skipped") else log.warning
        write_log("notification delivery", to=notification.destination, outcome=result.detail, status=result.status)

    async def _try_send(self, notification: NotificationRow) -> tuple[NotificationWithAlerts, NotificationSendResult]:
        """Try to send a notification. Return as much of its content as could be loaded, and the result."""
        try:
            content = IncidentDigest.from_json(notification.content)
        except ValueError as error:
            log.error("cannot parse notification", notification=notification.token, reason=str(error))
            return NotificationWithAlerts(notification, IncidentDigest(), ()), NotificationSendResult(
                "unconfirmed", "this version of Warrener cannot parse the notification"
            )
        loaded = NotificationWithAlerts(notification, content, ())
        try:
            async with asyncio.timeout(_SEND_TIMEOUT_S):
                rows = await self._store.read(lambda tx: tx.alerts.load(list_alert_ids(content)))
                loaded = NotificationWithAlerts(notification, content, rows)
                now = self._clock.now()
                # The notification was due before the quiet hours began, but no processor was running then.
                may_be_quiet = notification.tries == 1 or self._flushed is not None
                if may_be_quiet and self._get_next_allowed_time(loaded, now) > now:
                    return loaded, NotificationSendResult("retry", "quiet hours")
                return loaded, await self._channels.send(loaded)
        except TimeoutError:
            return loaded, NotificationSendResult("unconfirmed", f"sending timed out after {_SEND_TIMEOUT_S:g} s")

    def _write_outcome(
        self, tx: Transaction, loaded: NotificationWithAlerts, result: NotificationSendResult, now: datetime
    ) -> None:
        notification = loaded.row
        if result.status in ("sent", "skipped") or notification.group.startswith(f"{AlertKind.TEST}:"):
            tx.notifications.finish(notification, now, _format_outcome(result))
        elif (
            result.status == "rejected" or notification.webhook
        ) and now - notification.due_at >= _REJECTED_GIVE_UP_AFTER:
            tx.notifications.finish(notification, now, f"given up: {result.detail}")
        else:
            again_at = self._get_next_allowed_time(loaded, now + _get_send_retry_delay(result, notification.tries))
            # If no server accepted the notification, later alerts can still be added to it. A rejected notification
            # stays unchanged, because its content may be the cause.
            tx.notifications.reschedule(
                notification, again_at, _format_outcome(result), sealed=result.status != "retry"
            )

    def _get_next_allowed_time(self, loaded: NotificationWithAlerts, moment: datetime) -> datetime:
        if not loaded.alert_rows:
            return moment
        # All alerts in a notification have the same quiet hours, because those are part of the group key.
        return self._routes.get_next_allowed_time(loaded.alert_rows[0].alert, loaded.row.destination, moment)


def _get_send_retry_delay(result: NotificationSendResult, tries: int) -> timedelta:
    return _REJECTED_RETRY_DELAY if result.status == "rejected" else get_retry_delay(tries)


def _format_outcome(result: NotificationSendResult) -> str:
    return f"{_STATUS_LABELS[result.status]}: {result.detail}"


_STATUS_LABELS = {
    "sent": "sent",
    "skipped": "skipped",
    "retry": "pending",
    "unconfirmed": "unconfirmed, will be resent",
    "rejected": "rejected",
}


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(slots=True)
class _OutageNotificationState:
    """The database outage that a recipient was last told about, and the earliest time for its next notification."""

    notified_outage_at: datetime | None = None
    not_before: datetime = _EPOCH
    tries: int = 0


class DatabaseOutageNotifier:
    """Sends the alert about a database outage directly, because it cannot be stored like other alerts.

    Each destination is notified once per outage, and at most once per alert window.
    """

    def __init__(self, *, channels: NotificationChannels, routes: AlertRouter, process_id: str) -> None:
        self._channels = channels
        self._routes = routes
        self._process_id = process_id
        self._destinations: dict[str, _OutageNotificationState] = {}

    async def notify(self, alert: Alert, since: datetime, now: datetime) -> None:
        """Send the outage alert to each destination that has not had it yet. Call this repeatedly during the outage."""
        async with asyncio.TaskGroup() as tasks:
            for destination in self._routes.get_destinations(alert):
                state = self._destinations.setdefault(destination.address, _OutageNotificationState())
                if state.notified_outage_at != since and now >= state.not_before:
                    tasks.create_task(
                        self._send(state, destination, self._build_notification(alert, since, destination), now)
                    )

    async def _send(
        self,
        state: _OutageNotificationState,
        destination: AlertDestination,
        loaded: NotificationWithAlerts,
        now: datetime,
    ) -> None:
        result = await self._channels.send(loaded)
        log.warning("notification delivery without the database", to=destination.address, outcome=result.detail)
        if result.status == "retry":
            state.tries += 1
            state.not_before = now + get_retry_delay(state.tries)
        else:
            state.notified_outage_at = loaded.row.opened_at
            state.not_before = now + destination.window
            state.tries = 0

    def _build_notification(
        self, alert: Alert, since: datetime, destination: AlertDestination
    ) -> NotificationWithAlerts:
        row = AlertRow(0, alert, since, alert.incident)
        content = IncidentDigest()
        content.add(IncidentChange(row, resolved=False))
        token = hashlib.blake2b(f"{since.isoformat()} {self._process_id}".encode(), digest_size=12).hexdigest()
        return NotificationWithAlerts(
            NotificationRow(token, destination.address, "direct", content.to_json(), since, since, since, 0.0),
            content,
            [row],
        )

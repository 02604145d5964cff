"""The alert processor, which stores alerts, groups them into notifications, and has the notifications sent.

    local alerts and `alert/1` messages ─▶ alert rows ─▶ processed ─▶ notifications ─▶ claimed ─▶ sent

Several processors can run at the same time. They take turns to process alerts, and each notification is claimed by one
of them. Each arrow is a transaction, so a crash at any point leaves a row from which processing continues. There is one
gap: if a processor crashes after the email server has accepted a message but before the next commit, the email is sent
again with the same Message-ID. A processor takes over a claimed notification if it sees no progress for a whole lease,
as measured by its own clock.

The duration of an observation is measured with the process's own clock, which never jumps. Stored times, the sending of
notifications and quiet hours use the database's clock.

Under `warrener up` and the embedded server, nothing else would send the pending notifications after a shutdown, so the
processor tries them once before it stops.

The loops sleep until an event or a deadline. If other processes write to the database, the processor also reads it
every few seconds, which is how it notices that the database or the schedulers have stopped.

A gossip service without a database runs no alert processor.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import datetime, timedelta
from itertools import chain, islice
from random import Random

import structlog

from warrener.broker.base import Broker, BrokerDelivery
from warrener.broker.topology import ALERTS_QUEUE
from warrener.config.dynamic import get_effective_settings
from warrener.config.settings import AlertSettings, Settings
from warrener.core.clock import DatabaseSyncedClock, SystemClock
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import FencedError, InvalidMessageError, StoreRejectedError, StoreUnavailableError
from warrener.membership.health_listener import HealthListener
from warrener.membership.membership_events import MembershipEvent
from warrener.messages.base import decode
from warrener.messages.events import AlertMessage
from warrener.model.alerts import OWNER_ALERT_KINDS, Alert, AlertKind, build_incident_key
from warrener.model.ids import new_token
from warrener.runtime.component_restarts import run_with_restarts
from warrener.runtime.crash_points import crash_point
from warrener.runtime.messaging import consume_forever
from warrener.runtime.metrics import export_metrics
from warrener_services.alerts.channels import NotificationChannels, WebhookSender
from warrener_services.alerts.delay_alerts import DelayAlertThresholds, RunDelayMonitor
from warrener_services.alerts.grouping import classify_alerts, get_group_key, group_into_notifications
from warrener_services.alerts.health_alerts import (
    NO_SCHEDULER_INCIDENT,
    SCHEDULER_CHECK_INTERVAL_S,
    MembershipAlertTracker,
    OutageAlertTracker,
    SchedulerAlertTracker,
    get_monitored_components,
)
from warrener_services.alerts.routing import AlertRouter, load_alert_router
from warrener_services.alerts.run_reports import add_run_reports, build_unreachable_owner_alerts
from warrener_services.alerts.sender import DatabaseOutageNotifier, NotificationSender, RetryingStore
from warrener_services.alerts.smtp import SmtpSender
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.commit_events import CommitTopic, watch_commits
from warrener_services.control_plane.db.rows.alerts import AlertRow
from warrener_services.control_plane.db.rows.shards import ShardLeaseRow
from warrener_services.control_plane.db.store import open_store

log = structlog.get_logger(__name__)

_FLUSH_TIMEOUT_S = 10.0
"""How long a server that is stopping tries to send its pending notifications."""
_BATCH_SIZE = 500
_POLL_INTERVAL_S = 5.0
"""How often the database is read for the changes of other processes, and the minimum time between two delay checks."""
_OUTAGE_SEND_INTERVAL_S = 1.0
_SAME_FAILURE_PERIOD = timedelta(minutes=1)
"""How much later than the schedulers Serf may notice that a host has failed."""
_PREFETCH = 100
_MAX_BUFFERED_INCIDENTS = 10_000


class AlertProcessor(HealthListener):
    """Collects alerts, stores them in the database, groups them into notifications, and sends those.

    Alerts that this process raises are first buffered in memory, so that callers never block.
    """

    def __init__(
        self,
        routes: AlertRouter,
        channels: NotificationChannels,
        *,
        store: Store,
        broker: Broker,
        clock: DatabaseSyncedClock,
        rng: Random,
        process_id: str,
        host: str,
        shards: int,
        get_thresholds: Callable[[], DelayAlertThresholds] = DelayAlertThresholds,
        lease_s: float = 120.0,
        trusts_recipients: bool = False,
        ui_url: str = "",
        is_local_server: bool = False,
        shard_lease: timedelta = timedelta(seconds=6),
    ) -> None:
        """Create a processor.

        Args:
            routes: Decides where each alert goes.
            channels: Delivers the notifications.
            store: The database.
            broker: The broker, from which the alerts of services without database access arrive.
            clock: The clock, which the processor synchronizes with that of the database.
            rng: The source of randomness.
            process_id: A name that is unique to this process.
            host: The name of this host, for the alerts about components that it cannot reach.
            shards: The number of shards to create if the database is new.
            get_thresholds: Returns the current thresholds for delay alerts.
            lease_s: How long a claimed notification may show no progress before another processor takes it over. This
                must be longer than sending can take.
            trusts_recipients: Whether the email addresses in workflows need no confirmation.
            ui_url: The base URL of the web UI, to which notifications link. If it is empty, they have no links.
            is_local_server: Whether all services run in this process. There is then no need to poll the database.
            shard_lease: The duration of the schedulers' shard leases.
        """
        self._routes = routes
        self._broker = broker
        self._clock = clock
        self._rng = rng
        self._shards = shards
        self._store = RetryingStore(store, self)
        self._trusts_recipients = trusts_recipients
        self._ui_url = ui_url
        self._is_local_server = is_local_server
        self._has_started = asyncio.Event()
        self._sender = NotificationSender(
            store=self._store, clock=clock, process_id=process_id, routes=routes, channels=channels, lease_s=lease_s
        )
        self._fallback_sender = DatabaseOutageNotifier(channels=channels, routes=routes, process_id=process_id)
        self._outages = OutageAlertTracker(get_monitored_components(host))
        self._members = MembershipAlertTracker()
        self._schedulers = SchedulerAlertTracker(shard_lease)
        self._has_new_observations = asyncio.Event()
        self._has_store_outage = asyncio.Event()
        self._delays = RunDelayMonitor(store, get_thresholds)
        # The alerts that are not in the database yet, keyed by incident.
        self._local_alerts: dict[str, deque[tuple[Alert, datetime]]] = {}
        self._has_local_alerts = asyncio.Event()
        self._has_unprocessed = asyncio.Event()

    # Local observations

    def raise_alert(self, alert: Alert, at: datetime | None = None) -> None:
        """Raise an alert that this process has observed. `at` is a time on the local clock."""
        # Most resolutions have no open incident, because services report that they are healthy when they start.
        write_log = log.debug if alert.resolved else log.info
        write_log("alert", kind=alert.kind, subject=alert.subject, resolved=alert.resolved, text=alert.text)
        self._buffer_alert(alert, at or self._clock.local_now())

    def _buffer_alert(self, alert: Alert, at: datetime) -> None:
        if alert.incident not in self._local_alerts and len(self._local_alerts) >= _MAX_BUFFERED_INCIDENTS:
            log.error("alert buffer full while the database is unavailable, dropping alert", alert=alert.text)
            return
        waiting = self._local_alerts.setdefault(alert.incident, deque(maxlen=2))
        if not waiting or waiting[-1][0].resolved != alert.resolved:
            waiting.append((alert, at))  # The last two changes of an incident are enough to determine its state.
        self._has_local_alerts.set()

    def on_member_changes(self, events: Sequence[MembershipEvent]) -> None:
        """Raise the alerts that these membership events cause."""
        for alert in self._members.handle_changes(events, self._clock.local_now()):
            self.raise_alert(alert)
        if events:
            self._has_new_observations.set()

    def on_unavailable(self, component: str, reason: str) -> None:
        """Record that a component could not be reached."""
        self._outages.record_unavailable(component, reason, self._clock.local_now())
        if component == "gossip":
            self._members.pause()
        self._has_new_observations.set()

    def on_available(self, component: str) -> None:
        """Record that a component was reached."""
        for alert, at in self._outages.record_available(component, self._clock.local_now()):
            self.raise_alert(alert, at)
        if component == "gossip":
            self._members.resume(self._clock.local_now())
        self._has_new_observations.set()

    # Lifecycle

    async def run(self) -> None:
        """Run until cancelled. Alerts that are not stored by then are lost, unless another processor saw them too."""
        if not self._routes.destinations:
            log.info("alerts are stored but not emailed: WARRENER_MAIL_TO is not set")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(run_with_restarts("component monitor", self._watch_components))
            tasks.create_task(run_with_restarts("database outage notifier", self._send_store_outage_alerts))
            tasks.create_task(self._start_after_store_opens(tasks))

    async def flush(self) -> None:
        """Process the stored alerts, and try once to send all pending notifications. `run` must be in progress."""
        await self._has_started.wait()
        while await self._process_batch():
            pass
        await self._sender.flush()

    async def _start_after_store_opens(self, tasks: asyncio.TaskGroup) -> None:
        await self._store.open(shards=self._shards)
        await self._clock.sync_with_retry()
        if not self._is_local_server:
            tasks.create_task(run_with_restarts("scheduler monitor", self._watch_schedulers))
        for part, work in {
            "local alert writer": self._flush_local_alerts,
            "alert consumer": self._consume_alerts,
            "alert processor": self._process_forever,
            "notification sender": self._sender.run,
            "delay monitor": self._watch_delays,
        }.items():
            tasks.create_task(run_with_restarts(part, work))
        self._has_started.set()

    # Storing alerts

    async def _flush_local_alerts(self) -> None:
        while True:
            await self._has_local_alerts.wait()
            self._has_local_alerts.clear()
            while self._local_alerts:
                batch = [self._local_alerts.pop(incident) for incident in list(islice(self._local_alerts, _BATCH_SIZE))]
                await self._write_alerts([(alert, at + self._clock.offset) for alert, at in chain.from_iterable(batch)])

    async def _write_alerts(self, alerts: Sequence[tuple[Alert, datetime]]) -> None:
        try:
            await self._store.write(lambda tx: tx.write(ChangeSet(alerts=[*alerts])))
        except StoreRejectedError as error:
            log.error("database rejected alerts", reason=str(error), texts=[alert.text for alert, _ in alerts])
        self._has_unprocessed.set()

    async def _consume_alerts(self) -> None:
        await consume_forever(self._broker, [ALERTS_QUEUE], self._receive, rng=self._rng, prefetch=_PREFETCH)

    async def _receive(self, deliveries: Sequence[BrokerDelivery]) -> None:
        messages = self._parse_deliveries(deliveries)

        def receive(tx: Transaction) -> None:
            for message in messages:
                tx.alerts.receive(*message)

        try:
            await self._store.write(receive)
        except StoreRejectedError as error:
            log.error("dropped alerts that the database rejected", reason=str(error), alerts=len(messages))
        crash_point("gossip.received")
        self._has_unprocessed.set()

    def _parse_deliveries(self, deliveries: Iterable[BrokerDelivery]) -> list[tuple[Alert, datetime, str]]:
        """Parse the alerts in messages. Invalid messages are dropped with one log line, however many there are."""
        messages: list[tuple[Alert, datetime, str]] = []
        reasons: list[str] = []
        for delivery in deliveries:
            try:
                messages.append(self._parse_delivery(delivery))
            except InvalidMessageError as error:
                reasons.append(str(error))
        if reasons:
            log.warning("dropped invalid alert messages", alerts=len(reasons), reason=reasons[0])
        return messages

    def _parse_delivery(self, delivery: BrokerDelivery) -> tuple[Alert, datetime, str]:
        """Return the alert in a broker message, with its time and the message's ID.

        Such messages are not signed, so test alerts and run completion alerts raise `InvalidMessageError`.
        """
        message = decode(delivery.kind, delivery.body, AlertMessage)
        # A test alert would go to every address immediately, even during quiet hours.
        if message.alert_kind == AlertKind.TEST:
            raise InvalidMessageError("test alerts are not accepted as messages; use warrener admin alerts test")
        if message.alert_kind in OWNER_ALERT_KINDS:
            raise InvalidMessageError("run completion alerts are not accepted as messages; only schedulers raise them")
        # A resolution dated in the future would suppress all alerts until then.
        at = min(message.at, self._clock.now())
        return message.to_alert(), at, delivery.message_id.replace("\0", "") or new_token(self._rng)

    # Processing alerts

    async def _process_forever(self) -> None:
        with watch_commits(CommitTopic.ALERTS, self._has_unprocessed):
            while True:
                self._has_unprocessed.clear()
                while await self._process_batch():
                    pass
                self._sender.wake()  # The gateway and other processors add notifications too.
                await wait_for_event(self._has_unprocessed, None if self._is_local_server else _POLL_INTERVAL_S)

    async def _process_batch(self) -> bool:
        """Turn a batch of unprocessed alerts into incidents and notifications. Return whether there may be more."""
        if not await self._store.read(lambda tx: tx.alerts.list_unprocessed(1)):
            return False
        try:
            number = await self._store.write(self._process_in_transaction)
        except FencedError as error:
            log.debug("another alert processor handled the alerts first", reason=str(error))
            return True
        except Exception:
            log.exception("cannot process alerts as a batch, retrying one by one")
            number = await self._process_individually()
        self._sender.wake()
        return number > 0  # Processing can raise further alerts.

    async def _process_individually(self) -> int:
        """Process alerts one at a time, marking those that fail as unreadable so that the others are still sent."""
        numbers = await self._store.read(lambda tx: tx.alerts.list_unprocessed_ids(_BATCH_SIZE))
        for number in numbers:
            await self._process_one(number)
        return len(numbers)

    async def _process_one(self, number: int) -> None:
        try:
            await self._store.write(lambda tx: self._process_in_transaction(tx, number))
        except FencedError as error:
            log.debug("another alert processor handled the alerts first", reason=str(error))
        except Exception:
            log.exception("skipped an alert that cannot be processed", alert=number)
            await self._store.write(lambda tx: tx.alerts.mark_unreadable(number, self._clock.now()))

    def _process_in_transaction(self, tx: Transaction, only: int | None = None) -> int:
        tx.notifications.lock()
        rows = tx.alerts.list_unprocessed(_BATCH_SIZE, only)
        now = self._clock.now()
        done, changes = classify_alerts(rows, tx.alerts.get_latest({row.incident for row in rows}))
        tx.alerts.save_processed(done, now)
        changes = [change for change in changes if not _was_reported_as_lost_worker(tx, change.row)]
        changes, recipients = add_run_reports(tx, changes, is_trusted=self._trusts_recipients, ui_url=self._ui_url)
        get_destinations = self._routes.include_recipients(recipients)
        if self._routes.destinations and not self._routes.is_single_user:
            raised = [change.row.alert for change in changes if not change.resolved]
            unreachable = build_unreachable_owner_alerts(tx, (alert for alert in raised if not get_destinations(alert)))
            if unreachable:
                tx.write(ChangeSet(alerts=[(alert, now) for alert in unreachable]))
        groups = {
            (destination.address, get_group_key(change, destination))
            for change in changes
            for destination in get_destinations(change.row.alert)
        }
        notifications = group_into_notifications(
            changes, get_destinations, tx.notifications.get_latest(groups), now, lambda: new_token(self._rng)
        )
        tx.notifications.add(notification for notification in notifications if not notification.id)
        for notification in notifications:
            if notification.id:
                tx.notifications.update_content(notification)
        return len(rows)

    # Monitors

    async def _watch_components(self) -> None:
        while True:
            self._has_new_observations.clear()
            now = self._clock.local_now()
            for alert, at in self._outages.collect_due_alerts(now):
                self.raise_alert(alert, at)
            for alert in self._members.collect_stabilized(now):
                self.raise_alert(alert)
            if self._outages.get_active_alert("store") is not None:
                self._has_store_outage.set()
            due_times = [self._outages.get_next_due_time(), self._members.get_next_due_time()]
            idle_s = min(((due_at - now).total_seconds() for due_at in due_times if due_at is not None), default=None)
            await wait_for_event(self._has_new_observations, idle_s)

    async def _send_store_outage_alerts(self) -> None:
        while True:
            outage = self._outages.get_active_alert("store")
            if outage is None:
                self._has_store_outage.clear()
                await self._has_store_outage.wait()
            else:
                alert, since = outage
                await self._fallback_sender.notify(alert, since + self._clock.offset, self._clock.now())
                await asyncio.sleep(_OUTAGE_SEND_INTERVAL_S)

    async def _watch_schedulers(self) -> None:
        failure_count = self._store.failure_count
        is_open = False
        while True:
            if self._schedulers.is_next_check_decisive and not is_open:
                # Nobody can renew a lease in a database that accepts no writes, and then that is the incident.
                await self._store.write(lambda tx: tx.notifications.lock())
            leases, is_open = await self._store.read(_read_scheduler_state)
            if failure_count != self._store.failure_count:
                failure_count = self._store.failure_count
                self._schedulers.restart_count()
            alert = self._schedulers.check(leases, is_open=is_open)
            if alert is not None:
                self.raise_alert(alert)
            await asyncio.sleep(SCHEDULER_CHECK_INTERVAL_S)

    async def _watch_delays(self) -> None:
        has_task_changes = asyncio.Event()
        with watch_commits(CommitTopic.TASKS, has_task_changes):
            while True:
                has_task_changes.clear()
                idle = await self._check_delays()
                await asyncio.sleep(_POLL_INTERVAL_S)
                await wait_for_event(has_task_changes, idle.total_seconds() - _POLL_INTERVAL_S)

    async def _check_delays(self) -> timedelta:
        """Raise and resolve the alerts about delays, and return how long the next check can wait if no task changes."""
        try:
            if await self._clock.sync():  # For example, this host was suspended.
                self._sender.wake()
            now = self._clock.now()
            found = await self._delays.poll(now)
            if found:
                await self._write_alerts(found)
            if self._is_local_server:
                return await self._delays.get_idle_time(now)
        except StoreUnavailableError as error:
            self._store.record_failure(error)
            self._has_unprocessed.set()  # That loop retries its query, and so notices when the outage ends.
        return timedelta()


def _read_scheduler_state(tx: Transaction) -> tuple[Sequence[ShardLeaseRow], bool]:
    """Return the shard leases, and whether the incident about missing schedulers is open."""
    incident = tx.alerts.get_latest([NO_SCHEDULER_INCIDENT]).get(NO_SCHEDULER_INCIDENT)
    return tx.shards.list_all(), incident is not None and incident.resolved_at is None


def _was_reported_as_lost_worker(tx: Transaction, incident: AlertRow) -> bool:
    """Return whether an incident is the failure of a host whose worker the schedulers had just reported as lost.

    Heartbeats and Serf race to detect such a failure. If Serf is first, the schedulers raise no alert.
    """
    if incident.alert.kind != AlertKind.MEMBER_FAILED:
        return False
    workers = tx.workers.list_names_by_member(incident.alert.subject)
    keys = [build_incident_key(AlertKind.WORKER_LOST, worker) for worker in workers]
    for lost in tx.alerts.get_latest(keys).values():
        was_open = lost.resolved_at is None or lost.resolved_at > incident.at
        if was_open and abs(incident.at - lost.at) <= _SAME_FAILURE_PERIOD:
            return True
    return False


@asynccontextmanager
async def run_alert_processor(
    settings: Settings, *, broker: Broker, process_id: str, rng: Random, ui_url: str = ""
) -> AsyncIterator[HealthListener | None]:
    """Run an alert processor for the duration of the context, and yield it, or `None` if there is no database.

    Notifications link to the web UI at `ui_url`, unless that is empty.

    Raises:
        InvalidSettingsError: If the alert settings are invalid.
    """
    routes = load_alert_router(settings)
    personal_state = settings.state if settings.relies_on_local_mail else None
    channels = NotificationChannels(SmtpSender(settings), WebhookSender(settings, routes.webhooks), personal_state)
    embedded = settings.has_memory_broker
    if not settings.store and not embedded:
        log.warning(
            "alerting disabled: WARRENER_STORE is not set, so this gossip service only forwards membership updates"
        )
        yield None
        return
    async with open_store(settings.store_url) as store:
        processor = AlertProcessor(
            routes,
            channels,
            store=store,
            broker=broker,
            clock=DatabaseSyncedClock(SystemClock(), store.now),
            rng=rng,
            process_id=process_id,
            host=settings.host,
            shards=settings.shards,
            get_thresholds=lambda: _build_delay_thresholds(get_effective_settings(settings)),
            trusts_recipients=settings.is_single_user,
            ui_url=ui_url,
            is_local_server=embedded,
            shard_lease=settings.shard_lease,
        )
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(processor.run())
            try:
                with export_metrics(channels.collect_metrics):
                    yield processor
            finally:
                if embedded and not running.done():
                    with suppress(TimeoutError):  # The notifications stay in the database for the next start.
                        async with asyncio.timeout(_FLUSH_TIMEOUT_S):
                            await processor.flush()
                running.cancel()


def _build_delay_thresholds(settings: AlertSettings) -> DelayAlertThresholds:
    return DelayAlertThresholds(settings.alert_backlog, settings.alert_stuck)

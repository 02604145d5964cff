"""SQL queries for alerts, overdue tasks and runs, notifications, and owners' email addresses."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import asdict
from datetime import datetime
from typing import Any

from sqlalchemy import bindparam, false, func, insert, select, tuple_, update

from warrener.core.errors import FencedError
from warrener.model.alerts import Alert, Severity
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.queries.base import AnyRow, BaseQueries, build_upsert
from warrener_services.control_plane.db.rows.alerts import (
    AlertFilter,
    AlertRow,
    EmailAddressRow,
    NotificationRow,
    OverdueTask,
    ProcessedAlerts,
    UnfinishedRun,
    UnfinishedTask,
)
from warrener_services.control_plane.db.tables import (
    HAS_DEADLINE,
    IS_READY,
    alerts,
    email_addresses,
    get_field_names,
    needs,
    notifications,
    runs,
    tasks,
)

_ALERT_FIELDS = get_field_names(Alert)
_SEVERITIES = frozenset(Severity)
_ALERT_ROW_FIELDS = tuple(name for name in get_field_names(AlertRow) if name != "alert")


class AlertQueries(BaseQueries):
    """Queries for alerts. Alerts about the same problem share an incident key, and form one incident."""

    def receive(self, alert: Alert, at: datetime, message_id: str) -> None:
        """Store an alert that arrived in a message. A repeated message ID is ignored."""
        row = {**asdict(alert), "incident": alert.incident, "at": at, "message_id": message_id}
        self._connection.execute(build_upsert(alerts, self._dialect, keep_existing=True), row)

    def set_text(self, alert_id: int, text: str) -> None:
        """Replace the text of an alert."""
        self._connection.execute(update(alerts).where(alerts.c.id == alert_id).values(text=text))

    def list(self, criteria: AlertFilter) -> Sequence[AlertRow]:
        query = self._filter_visible(select(alerts), alerts.c.project).where(alerts.c.resolved == false())
        if criteria.open:
            query = query.where(alerts.c.resolved_at.is_(None), alerts.c.acked_at.is_(None))
        if criteria.kinds:
            query = query.where(alerts.c.kind.in_(sorted(criteria.kinds)))
        if criteria.severities:
            query = query.where(alerts.c.severity.in_(sorted(criteria.severities)))
        for name in ("site", "owner", "subject"):
            if (value := getattr(criteria, name)) is not None:
                query = query.where(alerts.c[name] == value)
        if criteria.before is not None:
            query = query.where(alerts.c.id < criteria.before)
        rows = self._connection.execute(query.order_by(alerts.c.id.desc()).limit(criteria.limit))
        return [_to_alert_row(row) for row in rows]

    def count_open(self) -> Sequence[tuple[str, str | None, int]]:
        """Return the kind, the severity and the number of the alerts that are neither resolved nor acknowledged."""
        query = select(alerts.c.kind, alerts.c.severity, func.count()).where(
            alerts.c.resolved == false(), alerts.c.resolved_at.is_(None), alerts.c.acked_at.is_(None)
        )
        query = self._filter_visible(query, alerts.c.project)
        rows = self._connection.execute(query.group_by(alerts.c.kind, alerts.c.severity))
        return [(kind, severity, number) for kind, severity, number in rows]

    def load(self, ids: Collection[int]) -> Sequence[AlertRow]:
        """Return the alerts with these IDs, oldest first."""
        if not ids:
            return []
        query = select(alerts).where(alerts.c.id.in_(sorted(ids))).order_by(alerts.c.id)
        query = self._filter_visible(query, alerts.c.project)
        return [_to_alert_row(row) for row in self._connection.execute(query)]

    def ack(self, alert_id: int, by: str, note: str, at: datetime) -> None:
        values = {"acked_at": at, "acked_by": by, "note": note}
        self._connection.execute(update(alerts).where(alerts.c.id == alert_id).values(values))

    def list_unprocessed(self, limit: int, only: int | None = None) -> Sequence[AlertRow]:
        """Return unprocessed alerts, oldest first. `only` restricts the result to the alert with that ID."""
        query = select(alerts).where(alerts.c.processed_at.is_(None)).order_by(alerts.c.id).limit(limit)
        if only is not None:
            query = query.where(alerts.c.id == only)
        return [_to_alert_row(row) for row in self._connection.execute(query)]

    def list_unprocessed_ids(self, limit: int) -> Sequence[int]:
        """Return the IDs of unprocessed alerts, oldest first."""
        query = select(alerts.c.id).where(alerts.c.processed_at.is_(None)).order_by(alerts.c.id).limit(limit)
        return list(self._connection.scalars(query))

    def mark_unreadable(self, alert_id: int, now: datetime) -> None:
        """Mark an alert that cannot be parsed as processed and resolved, so that it does not absorb later alerts."""
        values = {
            "processed_at": now,
            "resolved_at": now,
            "resolution": "unreadable",
            "incident": f"unreadable:{alert_id}",
        }
        self._connection.execute(update(alerts).where(alerts.c.id == alert_id).values(values))

    def resolve_unprocessed(self, alert_id: int, resolution: str, now: datetime) -> bool:
        """Resolve an alert of which nobody has been notified. Return False if it has been processed already."""
        query = update(alerts).where(alerts.c.id == alert_id, alerts.c.processed_at.is_(None))
        values = {"processed_at": now, "resolved_at": now, "resolution": resolution}
        return self._connection.execute(query.values(values)).rowcount > 0

    def get_latest(self, incidents: Collection[str]) -> dict[str, AlertRow]:
        """Return the latest processed alert for each of these incident keys."""
        if not incidents:
            return {}
        last = (
            select(func.max(alerts.c.id))
            .where(alerts.c.incident.in_(sorted(incidents)), alerts.c.processed_at.is_not(None))
            .group_by(alerts.c.incident)
        )
        found = self._connection.execute(select(alerts).where(alerts.c.id.in_(last)))
        return {row.incident: _to_alert_row(row) for row in found}

    def list_unresolved(self, kind: str, limit: int, after: int = 0) -> Sequence[AlertRow]:
        """Return the unresolved incidents of one kind that have an ID above `after`, oldest first."""
        query = select(alerts).where(
            alerts.c.kind == kind, alerts.c.resolved == false(), alerts.c.resolved_at.is_(None)
        )
        query = query.where(alerts.c.id > after)
        return [_to_alert_row(row) for row in self._connection.execute(query.order_by(alerts.c.id).limit(limit))]

    def save_processed(self, processed: ProcessedAlerts, now: datetime) -> None:
        """Save the result of processing alerts.

        Raises:
            FencedError: If another alert processor has already processed one of them.
        """
        changed = 0
        if processed.opened:
            condition = alerts.c.id.in_(processed.opened) & alerts.c.processed_at.is_(None)
            changed += self._connection.execute(update(alerts).where(condition).values(processed_at=now)).rowcount
        if processed.dropped:
            condition = alerts.c.id.in_(processed.dropped) & alerts.c.processed_at.is_(None)
            changed += self._delete(alerts, condition)
        if changed != len(processed.opened) + len(processed.dropped):
            raise FencedError("another alert processor has already processed these alerts")
        if processed.repeated:
            increment = update(alerts).where(alerts.c.id == bindparam("of"))
            increment = increment.values(repeats=alerts.c.repeats + bindparam("times"))
            self._connection.execute(
                increment, [{"of": alert_id, "times": times} for alert_id, times in processed.repeated.items()]
            )
        if processed.resolved:
            resolve = update(alerts).where(alerts.c.id == bindparam("of"), alerts.c.resolved_at.is_(None))
            resolve = resolve.values(resolved_at=bindparam("ended_at"), resolution=bindparam("new_resolution"))
            self._connection.execute(
                resolve,
                [
                    {"of": alert_id, "ended_at": at, "new_resolution": resolution}
                    for alert_id, at, resolution in processed.resolved
                ],
            )


def _to_alert_row(row: AnyRow) -> AlertRow:
    fields = {name: getattr(row, name) for name in _ALERT_FIELDS}
    if fields["severity"] not in _SEVERITIES:
        fields["severity"] = None  # The severity is missing or from a newer version, so use the kind's default.
    alert = Alert(**fields)
    return AlertRow(alert=alert, **{name: getattr(row, name) for name in _ALERT_ROW_FIELDS})


_MAX_TASKS = 20_000
_RUN_COLUMNS = runs.c[
    "id", "workflow", "owner", "site", "accepted_at", "unfinished", "tasks", "hidden_tasks", "project"
]


class OverdueWorkQueries(BaseQueries):
    """Queries for tasks and runs that are taking longer than they should."""

    def list_overdue_tasks(self, after: tuple[datetime, str, int], now: datetime, limit: int) -> Sequence[OverdueTask]:
        """Return unfinished tasks whose deadline has passed, earliest deadline first.

        `after` is the `(deadline_at, run, n)` of the last task on the previous page.
        """
        moment, run, n = after
        is_after_cursor = (tasks.c.run > run) | ((tasks.c.run == run) & (tasks.c.n > n))
        first = (
            select(tasks)
            .where(HAS_DEADLINE, tasks.c.deadline_at >= moment, tasks.c.deadline_at <= now)
            .where((tasks.c.deadline_at > moment) | is_after_cursor)
            .order_by(tasks.c.deadline_at, tasks.c.run, tasks.c.n)
            .limit(limit)
            .subquery()
        ).c
        query = select(
            first.run, first.n, first.name, first.workflow, runs.c.owner, func.coalesce(runs.c.site, ""), first.state,
            first.deadline_at, runs.c.project,
        ).join(runs, runs.c.id == first.run)  # fmt: skip
        return self._fetch_all(OverdueTask, query.order_by(first.deadline_at, first.run, first.n))

    def get_unfinished_tasks(self, run: str) -> dict[int, UnfinishedTask]:
        """Return the unfinished tasks of a run, by task number."""
        query = select(tasks.c.n, tasks.c.name, tasks.c.policy, tasks.c.deadline_at, tasks.c.started_at)
        rows = self._connection.execute(
            query.where(tasks.c.run == run, tasks.c.finished_at.is_(None), tasks.c.parent.is_(None))
        )
        found = {
            row.n: UnfinishedTask(row.name, parse_policy(row.policy), row.deadline_at, row.started_at, [])
            for row in rows
        }
        edges = select(needs.c.n, needs.c.upstream).where(needs.c.run == run, needs.c.condition.is_(None))
        for n, upstream in self._connection.execute(edges.limit(_MAX_TASKS)):
            if n in found and upstream in found:
                found[n].needs.append(upstream)
        return found

    def list_unfinished_runs(
        self, after: tuple[datetime, str], before: datetime, limit: int
    ) -> Sequence[UnfinishedRun]:
        """Return unfinished runs that were accepted up to `before`, oldest first.

        `after` is the `(accepted_at, run)` of the last run on the previous page. The page is shorter than `limit` if
        the runs have many tasks.
        """
        query = select(*_RUN_COLUMNS).where(runs.c.finished_at.is_(None), runs.c.accepted_at <= before)
        query = query.where(runs.c.deadline_base_at.is_(None) | (runs.c.deadline_base_at <= before))
        moment, run = after
        query = query.where(runs.c.accepted_at >= moment, (runs.c.accepted_at > moment) | (runs.c.id > run))
        page: list[Any] = []
        expected = 0
        for row in self._connection.execute(query.order_by(runs.c.accepted_at, runs.c.id).limit(limit)).all():
            expected += row.tasks
            if page and expected > _MAX_TASKS:
                break
            page.append(row)
        return self._add_last_activity(page)

    def get_unfinished_runs(self, ids: Collection[str]) -> dict[str, UnfinishedRun]:
        """Return those of the given runs that are unfinished, by ID."""
        found = select(*_RUN_COLUMNS).where(runs.c.id.in_(sorted(ids)), runs.c.finished_at.is_(None)) if ids else None
        rows = [] if found is None else self._connection.execute(found).all()
        return {run.run: run for run in self._add_last_activity(rows)}

    def _add_last_activity(self, rows: Sequence[Any]) -> list[UnfinishedRun]:
        """Convert run rows to `UnfinishedRun` objects, adding the time of the latest activity of their tasks."""
        steps = (tasks.c.ready_at, tasks.c.dispatched_at, tasks.c.started_at, tasks.c.finished_at)
        query = select(tasks.c.run, *(func.max(step) for step in steps)).group_by(tasks.c.run)
        found = self._connection.execute(query.where(tasks.c.run.in_([row.id for row in rows]))) if rows else ()
        activity = {run: [moment for moment in moments if moment is not None] for run, *moments in found}
        return [
            UnfinishedRun(
                run=row.id, workflow=row.workflow, owner=row.owner, site=row.site or "",
                accepted_at=row.accepted_at, last_activity_at=max([row.accepted_at, *activity.get(row.id, ())]),
                unfinished=row.unfinished, tasks=max(row.tasks - (row.hidden_tasks or 0), row.unfinished),
                project=row.project,
            )
            for row in rows
        ]  # fmt: skip

    def count_ready(self, maximum: int) -> int:
        """Count the ready tasks in all shards, stopping at `maximum`."""
        return self._count(select(tasks.c.n).where(IS_READY).limit(maximum))


class NotificationQueries(BaseQueries):
    """Queries for notifications."""

    def lock(self) -> None:
        """Block other alert processors until this transaction commits."""
        self._lock_installation()

    def get_latest(self, groups: Collection[tuple[str, str]]) -> dict[tuple[str, str], NotificationRow]:
        """Return the latest notification for each pair of destination and group."""
        if not groups:
            return {}
        key = (notifications.c.destination, notifications.c.group)
        last = select(func.max(notifications.c.id)).where(tuple_(*key).in_(sorted(groups))).group_by(*key)
        found = self._connection.execute(select(notifications).where(notifications.c.id.in_(last)))
        return {(row.destination, row.group): NotificationRow(*row) for row in found}

    def list_by_group(self, group: str) -> Sequence[NotificationRow]:
        query = select(notifications).where(notifications.c.group == group)
        return self._fetch_all(NotificationRow, query.order_by(notifications.c.id))

    def add(self, rows: Iterable[NotificationRow]) -> None:
        """Store new notifications. The database assigns their IDs."""
        if values := [{name: value for name, value in asdict(row).items() if name != "id"} for row in rows]:
            self._connection.execute(insert(notifications), values)

    def update_content(self, notification: NotificationRow) -> None:
        """Update the content of a notification, or raise `FencedError` if sending has begun in the meantime."""
        open_ = (notifications.c.id == notification.id) & ~notifications.c.sealed
        written = self._connection.execute(update(notifications).where(open_).values(content=notification.content))
        if written.rowcount != 1:
            raise FencedError("a notification was claimed for sending while alerts were being added to it")

    def list_due(self, now: datetime, limit: int, *, include_open: bool = False) -> Sequence[NotificationRow]:
        """Return the notifications that are due for sending, including those that are already being sent.

        The webhooks of workflows come last, so that no number of them can hide the administrators' notifications. With
        `include_open`, the notifications that are still collecting alerts count as due.
        """
        is_due = notifications.c.next_try_at <= now
        query = select(notifications).where(
            notifications.c.ended_at.is_(None), is_due | ~notifications.c.sealed if include_open else is_due
        )
        query = query.order_by(notifications.c.webhook.is_not(None), notifications.c.next_try_at)
        return self._fetch_all(NotificationRow, query.limit(limit))

    def get_next_try_after(self, now: datetime) -> datetime | None:
        """Return when the first pending notification that is not due yet becomes due, or `None` if there is none."""
        query = select(func.min(notifications.c.next_try_at))
        found: datetime | None = self._connection.scalar(
            query.where(notifications.c.ended_at.is_(None), notifications.c.next_try_at > now)
        )
        return found

    def list_undelivered(self, since: datetime, limit: int) -> Sequence[NotificationRow]:
        """Return the notifications whose delivery has failed so far, unless no alert has occurred after `since`."""
        query = select(notifications).where(notifications.c.ended_at.is_(None), notifications.c.tries > 0)
        latest = select(alerts.c.processed_at).order_by(alerts.c.id.desc()).limit(1).scalar_subquery()
        return self._fetch_all(NotificationRow, query.where(latest >= since).order_by(notifications.c.id).limit(limit))

    def claim(self, seen: NotificationRow, by: str) -> NotificationRow | None:
        """Reserve a notification for sending by the alert processor `by`, and close it to further alerts.

        Returns:
            The updated row, or `None` if the notification has changed since `seen` was read.
        """
        unchanged = (
            (notifications.c.id == seen.id)
            & notifications.c.ended_at.is_(None)
            & (notifications.c.tries == seen.tries)
            & (notifications.c.claimed_by == seen.claimed_by)  # SQLAlchemy writes `IS NULL` for `None`.
        )
        values = {"claimed_by": by, "tries": seen.tries + 1, "sealed": True}
        if self._connection.execute(update(notifications).where(unchanged).values(values)).rowcount != 1:
            return None
        return self._fetch_first(NotificationRow, select(notifications).where(notifications.c.id == seen.id))

    def finish(self, claimed: NotificationRow, now: datetime, outcome: str) -> None:
        """Record the final outcome of sending a notification, unless another alert processor has taken it over."""
        self._update_claimed(claimed, ended_at=now, outcome=outcome, claimed_by=None)

    def reschedule(self, claimed: NotificationRow, next_try_at: datetime, outcome: str, *, sealed: bool) -> None:
        """Schedule another attempt to send a notification, and end this alert processor's reservation of it."""
        self._update_claimed(claimed, next_try_at=next_try_at, outcome=outcome, sealed=sealed, claimed_by=None)

    def _update_claimed(self, claimed: NotificationRow, **values: Any) -> None:
        condition = (
            (notifications.c.id == claimed.id)
            & (notifications.c.claimed_by == claimed.claimed_by)
            & (notifications.c.tries == claimed.tries)
        )
        self._connection.execute(update(notifications).where(condition).values(values))


class EmailAddressQueries(BaseQueries):
    """Queries for owners' email addresses. Writers must call `NotificationQueries.lock` first."""

    def get_by_owners(self, owners: Collection[str]) -> dict[str, str]:
        """Return the address of each of these owners who has one."""
        query = select(email_addresses).where(email_addresses.c.owner.in_(sorted(owners)))
        return {row.owner: row.address for row in self._connection.execute(query)} if owners else {}

    def list_page(self, after: str, limit: int) -> Sequence[EmailAddressRow]:
        query = select(email_addresses).where(email_addresses.c.owner > after)
        return self._fetch_all(EmailAddressRow, query.order_by(email_addresses.c.owner).limit(limit))

    def filter_registered(self, addresses: Collection[str]) -> set[str]:
        """Return those of the addresses that belong to some owner, ignoring case."""
        stored = func.lower(email_addresses.c.address)
        query = select(stored).where(stored.in_(sorted(address.lower() for address in addresses)))
        registered = set(self._connection.scalars(query)) if addresses else set()
        return {address for address in addresses if address.lower() in registered}

    def put(self, row: EmailAddressRow) -> None:
        self._upsert(email_addresses, [asdict(row)])

    def remove(self, owner: str) -> None:
        self._delete(email_addresses, email_addresses.c.owner == owner)

"""Alerts: as they come, and as episodes once a desk has sorted them.

Tasks and runs that take longer than they should.

Letters, and the desks that hand them over.

The mailboxes of owners.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import asdict, fields
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, Row, bindparam, delete, false, func, insert, select, tuple_, update
from sqlalchemy.dialects import postgresql, sqlite

from warrener.core.errors import Fenced
from warrener.core.run_states import site_name
from warrener.db.rows.alerts import AlertFilter, AlertRow, LateTask, Letter, Mailbox, OpenRun, Sorted, UnfinishedTask
from warrener.db.tables import HAS_DEADLINE, IS_READY, alerts, deployment, letters, mailboxes, needs, runs, tasks
from warrener.scheduling.alerts import Alert, Severity

_FIELDS = ("kind", "subject", "text", "severity", "site", "owner", "cause", "look", "excerpt", "over", "project")
_SEVERITIES = frozenset(Severity)
_OWN = (
    "id", "at", "episode", "sorted_at", "repeats", "over_at", "over_text", "acked_at", "acked_by", "note",
)  # fmt: skip


class SqlAlerts:
    """Queries over `alerts`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def receive(self, alert: Alert, at: datetime, message_id: str) -> None:
        insert = postgresql.insert if self._connection.dialect.name == "postgresql" else sqlite.insert
        fields = {name: getattr(alert, name) for name in (*_FIELDS, "episode")}
        row = {**fields, "severity": str(alert.severity), "at": at, "message_id": message_id}
        self._connection.execute(insert(alerts).values(row).on_conflict_do_nothing(index_elements=["message_id"]))

    def list(self, which: AlertFilter) -> Sequence[AlertRow]:
        query = select(alerts).where(alerts.c.over == false())
        if which.open:
            query = query.where(alerts.c.over_at.is_(None), alerts.c.acked_at.is_(None))
        if which.kinds:
            query = query.where(alerts.c.kind.in_(sorted(which.kinds)))
        if which.severities:
            query = query.where(alerts.c.severity.in_(sorted(which.severities)))
        for name in ("site", "owner", "subject"):
            if (wanted := getattr(which, name)) is not None:
                query = query.where(alerts.c[name] == wanted)
        if which.before is not None:
            query = query.where(alerts.c.id < which.before)
        rows = self._connection.execute(query.order_by(alerts.c.id.desc()).limit(which.limit))
        return [_row(row) for row in rows]

    def load(self, ids: Collection[int]) -> Sequence[AlertRow]:
        if not ids:
            return []
        query = select(alerts).where(alerts.c.id.in_(sorted(ids))).order_by(alerts.c.id)
        return [_row(row) for row in self._connection.execute(query)]

    def ack(self, number: int, by: str, note: str, at: datetime) -> None:
        values = {"acked_at": at, "acked_by": by, "note": note}
        self._connection.execute(update(alerts).where(alerts.c.id == number).values(values))

    def unsorted(self, limit: int, only: int | None = None) -> Sequence[AlertRow]:
        query = select(alerts).where(alerts.c.sorted_at.is_(None)).order_by(alerts.c.id).limit(limit)
        if only is not None:
            query = query.where(alerts.c.id == only)
        return [_row(row) for row in self._connection.execute(query)]

    def unsorted_ids(self, limit: int) -> Sequence[int]:
        query = select(alerts.c.id).where(alerts.c.sorted_at.is_(None)).order_by(alerts.c.id).limit(limit)
        return list(self._connection.scalars(query))

    def set_aside(self, number: int, now: datetime) -> None:
        values = {"sorted_at": now, "over_at": now, "over_text": "unreadable", "episode": f"unreadable:{number}"}
        self._connection.execute(update(alerts).where(alerts.c.id == number).values(values))

    def latest(self, episodes: Collection[str]) -> dict[str, AlertRow]:
        if not episodes:
            return {}
        last = (
            select(func.max(alerts.c.id))
            .where(alerts.c.episode.in_(sorted(episodes)), alerts.c.sorted_at.is_not(None))
            .group_by(alerts.c.episode)
        )
        found = self._connection.execute(select(alerts).where(alerts.c.id.in_(last)))
        return {row.episode: _row(row) for row in found}

    def running(self, kind: str, limit: int, after: int = 0) -> Sequence[AlertRow]:
        query = select(alerts).where(alerts.c.kind == kind, alerts.c.over == false(), alerts.c.over_at.is_(None))
        query = query.where(alerts.c.id > after)
        return [_row(row) for row in self._connection.execute(query.order_by(alerts.c.id).limit(limit))]

    def settle(self, done: Sorted, now: datetime) -> None:
        changed = 0
        if done.kept:
            mine = alerts.c.id.in_(done.kept) & alerts.c.sorted_at.is_(None)
            changed += self._connection.execute(update(alerts).where(mine).values(sorted_at=now)).rowcount
        if done.dropped:
            mine = alerts.c.id.in_(done.dropped) & alerts.c.sorted_at.is_(None)
            changed += self._connection.execute(delete(alerts).where(mine)).rowcount
        if changed != len(done.kept) + len(done.dropped):
            raise Fenced("another desk has sorted these alerts meanwhile")
        if done.repeated:
            again = update(alerts).where(alerts.c.id == bindparam("of"))
            again = again.values(repeats=alerts.c.repeats + bindparam("times"))
            self._connection.execute(again, [{"of": of, "times": times} for of, times in done.repeated.items()])
        if done.over:
            ended = update(alerts).where(alerts.c.id == bindparam("of"), alerts.c.over_at.is_(None))
            ended = ended.values(over_at=bindparam("ended_at"), over_text=bindparam("how"))
            self._connection.execute(ended, [{"of": of, "ended_at": at, "how": how} for of, at, how in done.over])


def _row(row: Row[Any]) -> AlertRow:
    fields = {name: getattr(row, name) for name in _FIELDS}
    if fields["severity"] not in _SEVERITIES:
        fields["severity"] = None  # of a newer program, or none at all: that of the kind
    alert = Alert(**fields)
    return AlertRow(alert=alert, **{name: getattr(row, name) for name in _OWN})


_MOST_TASKS = 20_000
_RUN = (
    runs.c.id, runs.c.workflow, runs.c.owner, runs.c.site, runs.c.state, runs.c.accepted_at, runs.c.unfinished,
    runs.c.tasks,
)  # fmt: skip


class SqlDelays:
    """Queries over unfinished runs and tasks."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def late(self, after: tuple[datetime, str, int], now: datetime, limit: int) -> Sequence[LateTask]:
        moment, run, n = after
        further = (tasks.c.run > run) | ((tasks.c.run == run) & (tasks.c.n > n))
        first = (
            select(tasks)
            .where(HAS_DEADLINE, tasks.c.deadline_at >= moment, tasks.c.deadline_at <= now)
            .where((tasks.c.deadline_at > moment) | further)
            .order_by(tasks.c.deadline_at, tasks.c.run, tasks.c.n)
            .limit(limit)
            .subquery()
        ).c
        query = select(
            first.run, first.n, first.name, first.workflow, runs.c.owner, func.coalesce(runs.c.site, ""), first.state,
            first.deadline_at,
        ).join(runs, runs.c.id == first.run)  # fmt: skip
        rows = self._connection.execute(query.order_by(first.deadline_at, first.run, first.n))
        return [LateTask(*row) for row in rows]

    def unfinished(self, run: str) -> dict[int, UnfinishedTask]:
        query = select(tasks.c.n, tasks.c.name, tasks.c.policy, tasks.c.deadline_at, tasks.c.started_at)
        rows = self._connection.execute(
            query.where(tasks.c.run == run, tasks.c.finished_at.is_(None), tasks.c.parent.is_(None))
        )
        found = {row.n: UnfinishedTask(row.name, row.policy, row.deadline_at, row.started_at, []) for row in rows}
        edges = select(needs.c.n, needs.c.upstream).where(needs.c.run == run, needs.c.condition.is_(None))
        for n, upstream in self._connection.execute(edges.limit(_MOST_TASKS)):
            if n in found and upstream in found:
                found[n].needs.append(upstream)
        return found

    def open_runs(self, after: tuple[datetime, str], before: datetime, limit: int) -> Sequence[OpenRun]:
        query = select(*_RUN).where(runs.c.finished_at.is_(None), runs.c.accepted_at <= before)
        query = query.where(runs.c.counts_from.is_(None) | (runs.c.counts_from <= before))
        moment, run = after
        query = query.where(runs.c.accepted_at >= moment, (runs.c.accepted_at > moment) | (runs.c.id > run))
        page: list[Any] = []
        expected = 0
        for row in self._connection.execute(query.order_by(runs.c.accepted_at, runs.c.id).limit(limit)).all():
            expected += row.tasks
            if page and expected > _MOST_TASKS:
                break
            page.append(row)
        return self._moved(page)

    def runs(self, ids: Collection[str]) -> dict[str, OpenRun]:
        found = select(*_RUN).where(runs.c.id.in_(sorted(ids)), runs.c.finished_at.is_(None)) if ids else None
        rows = [] if found is None else self._connection.execute(found).all()
        return {run.run: run for run in self._moved(rows)}

    def _moved(self, rows: Sequence[Any]) -> list[OpenRun]:
        """Add to runs when something last happened to one of their tasks."""
        steps = (tasks.c.ready_at, tasks.c.ordered_at, tasks.c.started_at, tasks.c.finished_at)
        query = select(tasks.c.run, *(func.max(step) for step in steps)).group_by(tasks.c.run)
        found = self._connection.execute(query.where(tasks.c.run.in_([row.id for row in rows]))) if rows else ()
        moved = {run: [moment for moment in moments if moment is not None] for run, *moments in found}
        return [
            OpenRun(
                run=row.id, workflow=row.workflow, owner=row.owner, site=site_name(row.site), state=row.state,
                accepted_at=row.accepted_at, moved_at=max([row.accepted_at, *moved.get(row.id, ())]),
                unfinished=row.unfinished, tasks=row.tasks,
            )
            for row in rows
        ]  # fmt: skip

    def count_ready(self, most: int) -> int:
        some = select(tasks.c.n).where(IS_READY).limit(most).subquery()
        return self._connection.scalar(select(func.count()).select_from(some)) or 0


_FIELDS_LETTERS = tuple(field.name for field in fields(Letter))


class SqlLetters:
    """Queries over `letters`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def hold(self) -> None:
        # One row that else only `configuration` locks. SQLite has one writer at a time anyway.
        self._connection.execute(select(deployment.c.id).with_for_update())

    def latest(self, folds: Collection[tuple[str, str]]) -> dict[tuple[str, str], Letter]:
        if not folds:
            return {}
        key = (letters.c.destination, letters.c.fold)
        last = select(func.max(letters.c.id)).where(tuple_(*key).in_(sorted(folds))).group_by(*key)
        found = self._connection.execute(select(letters).where(letters.c.id.in_(last)))
        return {(row.destination, row.fold): _letter(row) for row in found}

    def of_fold(self, fold: str) -> Sequence[Letter]:
        found = self._connection.execute(select(letters).where(letters.c.fold == fold).order_by(letters.c.id))
        return [_letter(row) for row in found]

    def add(self, letters: Iterable[Letter]) -> None:
        rows = [{name: getattr(letter, name) for name in _FIELDS_LETTERS if name != "id"} for letter in letters]
        if rows:
            self._connection.execute(insert(_TABLE), rows)

    def rewrite(self, letter: Letter) -> None:
        open_ = (_TABLE.c.id == letter.id) & ~_TABLE.c.sealed
        written = self._connection.execute(update(_TABLE).where(open_).values(content=letter.content))
        if written.rowcount != 1:
            raise Fenced("a letter was taken while alerts were added to it")

    def waiting(self, now: datetime, limit: int) -> Sequence[Letter]:
        query = select(_TABLE).where(_TABLE.c.ended_at.is_(None), _TABLE.c.try_at <= now)
        return [_letter(row) for row in self._connection.execute(query.order_by(_TABLE.c.try_at).limit(limit))]

    def take(self, seen: Letter, by: str) -> Letter | None:
        holder = _TABLE.c.taken_by.is_(None) if seen.taken_by is None else _TABLE.c.taken_by == seen.taken_by
        unchanged = (_TABLE.c.id == seen.id) & _TABLE.c.ended_at.is_(None) & (_TABLE.c.tries == seen.tries) & holder
        values = {"taken_by": by, "tries": seen.tries + 1, "sealed": True}
        if self._connection.execute(update(_TABLE).where(unchanged).values(values)).rowcount != 1:
            return None
        return _letter(self._connection.execute(select(_TABLE).where(_TABLE.c.id == seen.id)).one())

    def end(self, taken: Letter, now: datetime, outcome: str) -> None:
        self._finish(taken, ended_at=now, outcome=outcome, taken_by=None)

    def put_back(self, taken: Letter, try_at: datetime, outcome: str, *, sealed: bool) -> None:
        self._finish(taken, try_at=try_at, outcome=outcome, sealed=sealed, taken_by=None)

    def _finish(self, taken: Letter, **values: Any) -> None:
        mine = (_TABLE.c.id == taken.id) & (_TABLE.c.taken_by == taken.taken_by) & (_TABLE.c.tries == taken.tries)
        self._connection.execute(update(_TABLE).where(mine).values(values))


_TABLE = letters


def _letter(row: Row[Any]) -> Letter:
    return Letter(**{name: getattr(row, name) for name in _FIELDS_LETTERS})


class SqlMailboxes:
    """Queries over `mailboxes`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def of(self, owners: Collection[str]) -> dict[str, Mailbox]:
        query = select(mailboxes).where(mailboxes.c.owner.in_(sorted(owners)))
        return {row.owner: Mailbox(*row) for row in self._connection.execute(query)} if owners else {}

    def page(self, after: str, limit: int) -> Sequence[Mailbox]:
        query = select(mailboxes).where(mailboxes.c.owner > after).order_by(mailboxes.c.owner).limit(limit)
        return [Mailbox(*row) for row in self._connection.execute(query)]

    def with_code(self, digest: str) -> Mailbox | None:
        row = self._connection.execute(select(mailboxes).where(mailboxes.c.code_digest == digest)).first()
        return None if row is None else Mailbox(*row)

    def put(self, mailbox: Mailbox) -> None:
        self.remove(mailbox.owner)
        self._connection.execute(insert(mailboxes), asdict(mailbox))

    def remove(self, owner: str) -> None:
        self._connection.execute(delete(mailboxes).where(mailboxes.c.owner == owner))

"""Contract tests for storing alerts and notifications, and for finding overdue tasks and runs."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import datetime, timedelta
from random import Random
from typing import Any

import pytest

from tests.support.databases import NOW, make_run_row, make_task_row
from warrener.core.errors import FencedError
from warrener.model.alerts import Alert, AlertKind, Severity
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, TaskChanges
from warrener_services.control_plane.db.rows.alerts import AlertFilter, NotificationRow, ProcessedAlerts

FAILED = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 does not answer", site="lab")
BACK = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 is back", resolved=True)
LATER = NOW + timedelta(minutes=5)
_rng = Random(1)


async def write_alerts(store: Store, *alerts: Alert, at: datetime = NOW) -> list[int]:
    await store.apply(lambda tx: (None, ChangeSet(alerts=[(alert, at) for alert in alerts])))
    return [row.id for row in await store.read(lambda tx: tx.alerts.list_unprocessed(100))]


def make_notification(**more: Any) -> NotificationRow:
    fields: dict[str, Any] = {
        "token": f"t{_rng.getrandbits(60)}", "destination": "mail:a@b", "group": "critical", "content": "{}",
        "opened_at": NOW, "due_at": NOW, "next_try_at": NOW, "window_s": 4.0,
    }  # fmt: skip
    return NotificationRow(**{**fields, **more})


async def test_alert_written_in_change_set_round_trips(store: Store) -> None:
    await write_alerts(store, FAILED, BACK)

    first, second = await store.read(lambda tx: tx.alerts.list_unprocessed(100))
    assert (first.alert, first.at, first.incident) == (FAILED, NOW, FAILED.incident)
    assert second.alert == BACK
    assert await store.read(lambda tx: tx.alerts.list_unprocessed(1)) == [first]


async def test_alert_message_is_received_once(store: Store) -> None:
    for _ in range(2):
        await store.transact(lambda tx: tx.alerts.receive(FAILED, NOW, "m1"))
    await store.transact(lambda tx: tx.alerts.receive(FAILED, NOW, "m2"))

    assert len(await store.read(lambda tx: tx.alerts.list_unprocessed(100))) == 2


async def test_processed_alerts_form_incidents_that_repeat_and_resolve(store: Store) -> None:
    first, second, third = await write_alerts(store, FAILED, FAILED, BACK)
    done = ProcessedAlerts([first], [second, third], {first: 2}, [(first, LATER, "host-1 is back")])
    await store.transact(lambda tx: tx.alerts.save_processed(done, NOW))

    (row,) = await store.read(lambda tx: tx.alerts.list(AlertFilter()))
    assert (row.repeats, row.resolved_at, row.resolution, row.processed_at) == (2, LATER, "host-1 is back", NOW)
    assert await store.read(lambda tx: tx.alerts.get_latest([FAILED.incident, "other"])) == {FAILED.incident: row}
    assert await store.read(lambda tx: tx.alerts.list_unresolved(AlertKind.MEMBER_FAILED, 9)) == []


async def test_unprocessed_alerts_remain_listed(store: Store) -> None:
    first, second = await write_alerts(store, FAILED, FAILED)
    await store.transact(lambda tx: tx.alerts.save_processed(ProcessedAlerts(dropped=[first]), NOW))
    assert await store.read(lambda tx: tx.alerts.list_unprocessed_ids(9)) == [second]
    (third,) = [n for n in await write_alerts(store, BACK) if n != second]
    for only in (second, third):
        assert [row.id for row in await store.read(lambda tx, only=only: tx.alerts.list_unprocessed(9, only))] == [only]
    assert await store.read(lambda tx: tx.alerts.get_latest([])) == {}


async def test_unknown_severity_falls_back_to_default_of_kind(store: Store) -> None:
    await write_alerts(store, replace(FAILED, severity=Severity.INFO))
    (row,) = await store.read(lambda tx: tx.alerts.list_unprocessed(9))
    assert row.alert.severity is Severity.INFO
    await store.transact(lambda tx: tx.alerts._connection.exec_driver_sql("UPDATE alerts SET severity = 'dire'"))
    (row,) = await store.read(lambda tx: tx.alerts.list_unprocessed(9))
    assert row.alert == FAILED


async def test_unresolved_incidents_are_paginated(store: Store) -> None:
    ids = await write_alerts(store, *(replace(FAILED, subject=f"host-{n}") for n in range(3)))

    async def page(after: int = 0) -> list[int]:
        return [row.id for row in await store.read(lambda tx: tx.alerts.list_unresolved(FAILED.kind, 2, after))]

    assert (await page(), await page(ids[1]), await page(ids[2])) == (ids[:2], ids[2:], [])


async def test_alert_cannot_be_processed_twice(store: Store) -> None:
    ids = await write_alerts(store, FAILED, replace(FAILED, subject="host-2"))
    await store.transact(lambda tx: tx.alerts.save_processed(ProcessedAlerts(opened=ids[:1]), NOW))

    with pytest.raises(FencedError):
        await store.transact(lambda tx: tx.alerts.save_processed(ProcessedAlerts(opened=ids), NOW))
    assert len(await store.read(lambda tx: tx.alerts.list_unprocessed(9))) == 1


async def test_unreadable_alert_does_not_block_next_one(store: Store) -> None:
    first, second = await write_alerts(store, FAILED, FAILED)
    assert await store.read(lambda tx: tx.alerts.list_unprocessed_ids(9)) == [first, second]
    await store.transact(lambda tx: tx.alerts.mark_unreadable(first, NOW))

    assert await store.read(lambda tx: tx.alerts.list_unprocessed_ids(9)) == [second]
    assert await store.read(lambda tx: tx.alerts.get_latest([FAILED.incident])) == {}
    assert [row.resolution for row in await store.read(lambda tx: tx.alerts.list(AlertFilter()))] == [
        None,
        "unreadable",
    ]


async def test_alerts_are_listed_by_filter(store: Store) -> None:
    task = Alert(AlertKind.TASK_FAILED, "r/t", "t failed", owner="ada")
    first, second = await write_alerts(store, FAILED, task)

    async def listed(**which: Any) -> list[int]:
        return [row.id for row in await store.read(lambda tx: tx.alerts.list(AlertFilter(**which)))]

    assert await listed() == [second, first]
    assert await listed(limit=1) == [second]
    assert await listed(before=second) == [first]
    assert await listed(kinds=[AlertKind.TASK_FAILED]) == [second]
    assert await listed(severities=[Severity.CRITICAL]) == [first]
    assert await listed(site="lab") == [first]
    assert await listed(owner="ada", subject="r/t") == [second]
    await store.transact(lambda tx: tx.alerts.ack(first, "ada", "on it", NOW))
    assert await listed(open=True) == [second]
    (row,) = await store.read(lambda tx: tx.alerts.load([first]))
    assert (row.acked_at, row.acked_by, row.note) == (NOW, "ada", "on it")


async def test_notification_is_claimed_by_only_one_sender(store: Store) -> None:
    await store.transact(lambda tx: tx.notifications.add([make_notification(), make_notification(next_try_at=LATER)]))
    (seen,) = await store.read(lambda tx: tx.notifications.list_due(NOW, 9))

    takes = [store.transact(lambda tx, by=by: tx.notifications.claim(seen, by)) for by in ("a", "b")]
    taken = [item for item in await asyncio.gather(*takes) if item is not None]

    assert [(item.tries, item.sealed) for item in taken] == [(1, True)]
    (waiting,) = await store.read(lambda tx: tx.notifications.list_due(NOW, 9))
    assert waiting == taken[0]
    # A sender that sees no progress by the holder may take the notification over.
    reclaimed = await store.transact(lambda tx: tx.notifications.claim(waiting, "c"))
    assert reclaimed is not None
    assert reclaimed.tries == 2
    # The first holder finishes too late, which has no effect.
    await store.transact(lambda tx: tx.notifications.finish(taken[0], NOW, "sent"))
    assert await store.read(lambda tx: tx.notifications.list_due(NOW, 9)) == [reclaimed]
    await store.transact(lambda tx: tx.notifications.finish(reclaimed, NOW, "sent"))
    assert await store.read(lambda tx: tx.notifications.list_due(NOW, 9)) == []


async def test_finishing_or_rescheduling_notification_does_not_affect_others(store: Store) -> None:
    await store.transact(
        lambda tx: tx.notifications.add(
            [make_notification(next_try_at=NOW - n * timedelta(seconds=1)) for n in range(3)]
        )
    )
    seen = await store.read(lambda tx: tx.notifications.list_due(NOW, 9))
    taken = [await store.transact(lambda tx, one=item: tx.notifications.claim(one, "a")) for item in seen]  # type: ignore[misc]
    await store.transact(lambda tx: tx.notifications.finish(taken[0], NOW, "sent"))
    await store.transact(lambda tx: tx.notifications.reschedule(taken[1], LATER, "away", sealed=True))
    assert await store.read(lambda tx: tx.notifications.list_due(NOW, 9)) == taken[2:]
    assert len(await store.read(lambda tx: tx.notifications.list_due(LATER, 9))) == 2


async def test_sealed_notification_cannot_be_updated(store: Store) -> None:
    await store.transact(lambda tx: tx.notifications.add([make_notification()]))
    (seen,) = await store.read(lambda tx: tx.notifications.list_due(NOW, 9))
    await store.transact(lambda tx: tx.notifications.update_content(replace(seen, content="new")))
    taken = await store.transact(lambda tx: tx.notifications.claim(seen, "a"))

    assert taken is not None
    assert taken.content == "new"
    with pytest.raises(FencedError):
        await store.transact(lambda tx: tx.notifications.update_content(replace(seen, content="newer")))
    await store.transact(lambda tx: tx.notifications.reschedule(taken, LATER, "away", sealed=False))
    await store.transact(lambda tx: tx.notifications.update_content(replace(seen, content="newer")))


async def test_latest_notification_of_each_group_is_found(store: Store) -> None:
    await store.transact(
        lambda tx: tx.notifications.add(
            [make_notification(), make_notification(content="2"), make_notification(group="test:x")]
        )
    )

    def poll(tx: Transaction) -> Any:
        tx.notifications.lock()
        return tx.notifications.get_latest(
            [("mail:a@b", "critical"), ("mail:other", "critical")]
        ), tx.notifications.list_by_group("test:x")

    latest, in_group = await store.transact(poll)
    assert {key: item.content for key, item in latest.items()} == {("mail:a@b", "critical"): "2"}
    assert len(in_group) == 1


# ── Overdue tasks and runs ────────────────────────────────────────────────────────────────────────────────────────


async def add_run(store: Store, key: str, *tasks: dict[str, Any], **more: Any) -> str:
    run = make_run_row(key, state="running", tasks=len(tasks), **more)
    rows = [make_task_row(run.id, n, **task) for n, task in enumerate(tasks)]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[run]), tasks=TaskChanges(new=rows))))
    return run.id


async def test_unfinished_tasks_with_deadline_in_range_are_overdue(store: Store) -> None:
    run = await add_run(
        store,
        "k",
        {"deadline_at": NOW},
        {"deadline_at": LATER},
        {},
        {"deadline_at": NOW, "finished_at": NOW},
        site="lab",
    )
    before = (NOW - timedelta(days=1), "", 0)

    late = await store.read(lambda tx: tx.overdue.list_overdue_tasks(before, NOW, 9))

    assert [(item.run, item.n, item.name, item.owner, item.site) for item in late] == [(run, 0, "t0", "me", "lab")]
    assert len(await store.read(lambda tx: tx.overdue.list_overdue_tasks(before, LATER, 9))) == 2
    assert await store.read(lambda tx: tx.overdue.list_overdue_tasks((NOW, run, 0), NOW, 9)) == []


async def test_unfinished_run_includes_time_of_last_progress(store: Store) -> None:
    first = await add_run(store, "a", {"started_at": LATER}, {})
    second = await add_run(store, "b", {"ready_at": None}, accepted_at=NOW + timedelta(seconds=1))
    await add_run(store, "c", finished_at=NOW)
    begin = (NOW - timedelta(days=1), "")

    runs = await store.read(lambda tx: tx.overdue.list_unfinished_runs(begin, LATER, 9))

    assert [(run.run, run.last_activity_at) for run in runs] == [(first, LATER), (second, NOW + timedelta(seconds=1))]
    rest = await store.read(lambda tx: tx.overdue.list_unfinished_runs((NOW, first), LATER, 9))
    assert [item.run for item in rest] == [second]
    assert set(await store.read(lambda tx: tx.overdue.get_unfinished_runs([first, "other"]))) == {first}


async def test_large_unfinished_runs_are_returned_in_smaller_pages(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.control_plane.db.queries.alerts._MAX_TASKS", 4)
    for n, number in enumerate((9, 2, 2, 1)):
        await add_run(store, str(n), *[{}] * number, accepted_at=NOW + n * timedelta(seconds=1))
    pages: list[int] = []
    after = (NOW, "")
    while page := await store.read(lambda tx, after=after: tx.overdue.list_unfinished_runs(after, LATER, 9)):  # type: ignore[misc]
        pages.append(len(page))
        after = (page[-1].accepted_at, page[-1].run)
    assert pages == [1, 2, 1]


async def test_ready_task_count_is_capped(store: Store) -> None:
    await add_run(store, "a", {}, {}, {"state": TaskState.WAITING})

    assert await store.read(lambda tx: tx.overdue.count_ready(9)) == 2
    assert await store.read(lambda tx: tx.overdue.count_ready(1)) == 1


async def test_purge_deletes_old_alerts_and_finished_notifications(store: Store) -> None:
    first, _ = await write_alerts(
        store, FAILED, replace(FAILED, subject="host-2")
    )  # The second alert is never processed.
    await store.transact(lambda tx: tx.alerts.save_processed(ProcessedAlerts(opened=[first]), NOW))
    await store.transact(
        lambda tx: tx.notifications.add([make_notification(ended_at=NOW, outcome="sent"), make_notification()])
    )

    assert await store.transact(lambda tx: tx.retention.purge_diagnostics(NOW, 100)) == 0
    assert await store.transact(lambda tx: tx.retention.purge_diagnostics(LATER, 100)) == 3
    assert await store.read(lambda tx: tx.alerts.list(AlertFilter())) == []
    assert len(await store.read(lambda tx: tx.notifications.list_due(LATER, 9))) == 1

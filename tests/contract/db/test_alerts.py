"""What every store promises of alerts, letters and delays; see warrener/store/alerts.py."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import datetime, timedelta
from random import Random
from typing import Any

import pytest

from tests.support.databases import NOW, run_row, task_row
from warrener.core.errors import Fenced
from warrener.core.task_states import State
from warrener.db.base import Changes, Store, Transaction
from warrener.db.rows.alerts import AlertFilter, Letter, Sorted
from warrener.scheduling.alerts import Alert, AlertKind, Severity

FAILED = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 does not answer", site="lab")
BACK = Alert(AlertKind.MEMBER_FAILED, "host-1", "host-1 is back", over=True)
LATER = NOW + timedelta(minutes=5)
_rng = Random(1)


async def raised(store: Store, *alerts: Alert, at: datetime = NOW) -> list[int]:
    await store.apply(lambda tx: (None, Changes(alerts=[(alert, at) for alert in alerts])))
    return [row.id for row in await store.read(lambda tx: tx.alerts.unsorted(100))]


def letter(**more: Any) -> Letter:
    fields: dict[str, Any] = {
        "token": f"t{_rng.getrandbits(60)}", "destination": "mail:a@b", "fold": "critical", "content": "{}",
        "opened_at": NOW, "due_at": NOW, "try_at": NOW, "span_s": 4.0,
    }  # fmt: skip
    return Letter(**{**fields, **more})


async def test_an_alert_is_kept_as_it_was_raised_with_what_else_a_tick_changes(store: Store) -> None:
    await raised(store, FAILED, BACK)

    first, second = await store.read(lambda tx: tx.alerts.unsorted(100))
    assert (first.alert, first.at, first.episode) == (FAILED, NOW, FAILED.episode)
    assert second.alert == BACK
    assert await store.read(lambda tx: tx.alerts.unsorted(1)) == [first]


async def test_a_message_is_received_once(store: Store) -> None:
    for _ in range(2):
        await store.transact(lambda tx: tx.alerts.receive(FAILED, NOW, "m1"))
    await store.transact(lambda tx: tx.alerts.receive(FAILED, NOW, "m2"))

    assert len(await store.read(lambda tx: tx.alerts.unsorted(100))) == 2


async def test_sorted_alerts_are_episodes_that_repeat_and_end(store: Store) -> None:
    first, second, third = await raised(store, FAILED, FAILED, BACK)
    done = Sorted([first], [second, third], {first: 2}, [(first, LATER, "host-1 is back")])
    await store.transact(lambda tx: tx.alerts.settle(done, NOW))

    (row,) = await store.read(lambda tx: tx.alerts.list(AlertFilter()))
    assert (row.repeats, row.over_at, row.over_text, row.sorted_at) == (2, LATER, "host-1 is back", NOW)
    assert await store.read(lambda tx: tx.alerts.latest([FAILED.episode, "other"])) == {FAILED.episode: row}
    assert await store.read(lambda tx: tx.alerts.running(AlertKind.MEMBER_FAILED, 9)) == []


async def test_alerts_that_no_desk_has_sorted_yet_stay(store: Store) -> None:
    first, second = await raised(store, FAILED, FAILED)
    await store.transact(lambda tx: tx.alerts.settle(Sorted(dropped=[first]), NOW))
    assert await store.read(lambda tx: tx.alerts.unsorted_ids(9)) == [second]
    (third,) = [n for n in await raised(store, BACK) if n != second]
    for only in (second, third):
        assert [row.id for row in await store.read(lambda tx, only=only: tx.alerts.unsorted(9, only))] == [only]
    assert await store.read(lambda tx: tx.alerts.latest([])) == {}


async def test_a_severity_that_only_a_newer_program_knows_is_that_of_the_kind(store: Store) -> None:
    await raised(store, replace(FAILED, severity=Severity.INFO))
    (row,) = await store.read(lambda tx: tx.alerts.unsorted(9))
    assert row.alert.severity is Severity.INFO
    await store.transact(lambda tx: tx.alerts._connection.exec_driver_sql("UPDATE alerts SET severity = 'dire'"))
    (row,) = await store.read(lambda tx: tx.alerts.unsorted(9))
    assert row.alert == FAILED


async def test_running_episodes_are_read_page_by_page(store: Store) -> None:
    ids = await raised(store, *(replace(FAILED, subject=f"host-{n}") for n in range(3)))

    async def page(after: int = 0) -> list[int]:
        return [row.id for row in await store.read(lambda tx: tx.alerts.running(FAILED.kind, 2, after))]

    assert (await page(), await page(ids[1]), await page(ids[2])) == (ids[:2], ids[2:], [])


async def test_what_one_desk_has_sorted_another_cannot(store: Store) -> None:
    ids = await raised(store, FAILED, replace(FAILED, subject="host-2"))
    await store.transact(lambda tx: tx.alerts.settle(Sorted(kept=ids[:1]), NOW))

    with pytest.raises(Fenced):
        await store.transact(lambda tx: tx.alerts.settle(Sorted(kept=ids), NOW))
    assert len(await store.read(lambda tx: tx.alerts.unsorted(9))) == 1


async def test_an_alert_that_is_set_aside_keeps_nobody_from_the_next_one(store: Store) -> None:
    first, second = await raised(store, FAILED, FAILED)
    assert await store.read(lambda tx: tx.alerts.unsorted_ids(9)) == [first, second]
    await store.transact(lambda tx: tx.alerts.set_aside(first, NOW))

    assert await store.read(lambda tx: tx.alerts.unsorted_ids(9)) == [second]
    assert await store.read(lambda tx: tx.alerts.latest([FAILED.episode])) == {}
    assert [row.over_text for row in await store.read(lambda tx: tx.alerts.list(AlertFilter()))] == [None, "unreadable"]


async def test_alerts_are_listed_by_what_is_asked_for(store: Store) -> None:
    task = Alert(AlertKind.TASK_FAILED, "r/t", "t failed", owner="ada")
    first, second = await raised(store, FAILED, task)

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


async def test_a_letter_is_taken_by_one_desk_only(store: Store) -> None:
    await store.transact(lambda tx: tx.letters.add([letter(), letter(try_at=LATER)]))
    (seen,) = await store.read(lambda tx: tx.letters.waiting(NOW, 9))

    takes = [store.transact(lambda tx, by=by: tx.letters.take(seen, by)) for by in ("a", "b")]
    taken = [one for one in await asyncio.gather(*takes) if one is not None]

    assert [(one.tries, one.sealed) for one in taken] == [(1, True)]
    (waiting,) = await store.read(lambda tx: tx.letters.waiting(NOW, 9))
    assert waiting == taken[0]
    # Who sees that its holder does not move may take it over, once.
    over = await store.transact(lambda tx: tx.letters.take(waiting, "c"))
    assert over is not None
    assert over.tries == 2
    await store.transact(lambda tx: tx.letters.end(taken[0], NOW, "sent"))  # it came too late
    assert await store.read(lambda tx: tx.letters.waiting(NOW, 9)) == [over]
    await store.transact(lambda tx: tx.letters.end(over, NOW, "sent"))
    assert await store.read(lambda tx: tx.letters.waiting(NOW, 9)) == []


async def test_a_letter_ends_and_goes_back_alone(store: Store) -> None:
    await store.transact(lambda tx: tx.letters.add([letter(try_at=NOW - n * timedelta(seconds=1)) for n in range(3)]))
    seen = await store.read(lambda tx: tx.letters.waiting(NOW, 9))
    taken = [await store.transact(lambda tx, one=one: tx.letters.take(one, "a")) for one in seen]  # type: ignore[misc]
    await store.transact(lambda tx: tx.letters.end(taken[0], NOW, "sent"))
    await store.transact(lambda tx: tx.letters.put_back(taken[1], LATER, "away", sealed=True))
    assert await store.read(lambda tx: tx.letters.waiting(NOW, 9)) == taken[2:]
    assert len(await store.read(lambda tx: tx.letters.waiting(LATER, 9))) == 2


async def test_a_sealed_letter_is_not_rewritten(store: Store) -> None:
    await store.transact(lambda tx: tx.letters.add([letter()]))
    (seen,) = await store.read(lambda tx: tx.letters.waiting(NOW, 9))
    await store.transact(lambda tx: tx.letters.rewrite(replace(seen, content="new")))
    taken = await store.transact(lambda tx: tx.letters.take(seen, "a"))

    assert taken is not None
    assert taken.content == "new"
    with pytest.raises(Fenced):
        await store.transact(lambda tx: tx.letters.rewrite(replace(seen, content="newer")))
    await store.transact(lambda tx: tx.letters.put_back(taken, LATER, "away", sealed=False))
    await store.transact(lambda tx: tx.letters.rewrite(replace(seen, content="newer")))


async def test_the_latest_letter_of_each_fold_is_found(store: Store) -> None:
    await store.transact(lambda tx: tx.letters.add([letter(), letter(content="2"), letter(fold="test:x")]))

    def look(tx: Transaction) -> Any:
        tx.letters.hold()
        return tx.letters.latest([("mail:a@b", "critical"), ("mail:other", "critical")]), tx.letters.of_fold("test:x")

    latest, of_fold = await store.transact(look)
    assert {key: one.content for key, one in latest.items()} == {("mail:a@b", "critical"): "2"}
    assert len(of_fold) == 1


# ── delays ───────────────────────────────────────────────────────────────────────────────────────────────────


async def add_run(store: Store, key: str, *tasks: dict[str, Any], **more: Any) -> str:
    run = run_row(key, state="running", tasks=len(tasks), **more)
    rows = [task_row(run.id, n, **task) for n, task in enumerate(tasks)]
    await store.transact(lambda tx: tx.write(Changes(new_runs=[run], new_tasks=rows)))
    return run.id


async def test_tasks_are_late_between_two_moments_until_they_are_finished(store: Store) -> None:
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

    late = await store.read(lambda tx: tx.delays.late(before, NOW, 9))

    assert [(one.run, one.n, one.name, one.owner, one.site) for one in late] == [(run, 0, "t0", "me", "lab")]
    assert len(await store.read(lambda tx: tx.delays.late(before, LATER, 9))) == 2
    assert await store.read(lambda tx: tx.delays.late((NOW, run, 0), NOW, 9)) == []


async def test_an_open_run_tells_when_it_last_moved(store: Store) -> None:
    first = await add_run(store, "a", {"started_at": LATER}, {})
    second = await add_run(store, "b", {"ready_at": None}, accepted_at=NOW + timedelta(seconds=1))
    await add_run(store, "c", finished_at=NOW)
    begin = (NOW - timedelta(days=1), "")

    runs = await store.read(lambda tx: tx.delays.open_runs(begin, LATER, 9))

    assert [(one.run, one.moved_at) for one in runs] == [(first, LATER), (second, NOW + timedelta(seconds=1))]
    rest = await store.read(lambda tx: tx.delays.open_runs((NOW, first), LATER, 9))
    assert [one.run for one in rest] == [second]
    assert set(await store.read(lambda tx: tx.delays.runs([first, "other"]))) == {first}


async def test_large_open_runs_come_a_few_at_a_time(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.db.queries.alerts._MOST_TASKS", 4)
    for n, number in enumerate((9, 2, 2, 1)):
        await add_run(store, str(n), *[{}] * number, accepted_at=NOW + n * timedelta(seconds=1))
    pages: list[int] = []
    after = (NOW, "")
    while page := await store.read(lambda tx, after=after: tx.delays.open_runs(after, LATER, 9)):  # type: ignore[misc]
        pages.append(len(page))
        after = (page[-1].accepted_at, page[-1].run)
    assert pages == [1, 2, 1]


async def test_ready_tasks_are_counted_up_to_a_number(store: Store) -> None:
    await add_run(store, "a", {}, {}, {"state": State.WAITING})

    assert await store.read(lambda tx: tx.delays.count_ready(9)) == 2
    assert await store.read(lambda tx: tx.delays.count_ready(1)) == 1


async def test_old_alerts_are_forgotten_and_old_letters_once_they_are_done_with(store: Store) -> None:
    first, _ = await raised(store, FAILED, replace(FAILED, subject="host-2"))  # no desk is there for the second one
    await store.transact(lambda tx: tx.alerts.settle(Sorted(kept=[first]), NOW))
    await store.transact(lambda tx: tx.letters.add([letter(ended_at=NOW, outcome="sent"), letter()]))

    assert await store.transact(lambda tx: tx.past.forget(NOW, 100)) == 0
    assert await store.transact(lambda tx: tx.past.forget(LATER, 100)) == 3
    assert await store.read(lambda tx: tx.alerts.list(AlertFilter())) == []
    assert len(await store.read(lambda tx: tx.letters.waiting(LATER, 9))) == 1

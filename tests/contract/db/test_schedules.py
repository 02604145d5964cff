"""Contract tests for storing deployed workflows and the history of their occurrences."""

from __future__ import annotations

from datetime import timedelta
from random import Random

import pytest

from tests.support.databases import DAY, NOW, RUN, make_run_row, make_task_row
from warrener.core.errors import StoreRejectedError
from warrener.formats.timezones import get_timezone
from warrener.model.ids import new_run_id
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, ScheduleChanges, TaskChanges
from warrener_services.control_plane.db.rows.runs import WorkflowDefinitionRow
from warrener_services.control_plane.db.rows.schedules import RunOrigin, WorkflowDeploymentRow, new_occurrence

NAME = "default/w"
FIRST = WorkflowDeploymentRow(NAME, 1, "d", "{}", NOW, "me", "me", NOW)
TIMES = [NOW.replace(microsecond=0) + n * timedelta(hours=5) for n in range(6)]
OCCURRENCES = [new_occurrence(FIRST, item, get_timezone("UTC"), NOW) for item in TIMES]


async def write(store: Store, changes: ChangeSet) -> None:
    await store.apply(lambda _: (None, changes))


async def test_scheduler_does_not_overwrite_concurrent_operator_changes(store: Store) -> None:
    await store.transact(lambda tx: tx.schedules.deploy(FIRST, 1))
    await write(store, ChangeSet(schedules=ScheduleChanges(refreshes=[(1, NAME), (2, "of/another")])))
    seen, row = await store.read(lambda tx: (tx.schedules.list_refreshes([1], 9), tx.schedules.load([NAME])[NAME]))
    await store.transact(lambda tx: tx.schedules.deploy(FIRST._replace(version=2), 1))
    await store.transact(lambda tx: tx.schedules.set_paused(NAME, NOW, "me"))
    await write(store, ChangeSet(schedules=ScheduleChanges(refreshes=[(1, NAME)])))
    row.due_at, row.is_lagging = NOW, True
    await write(store, ChangeSet(schedules=ScheduleChanges(updated=[row], done_refreshes=[*seen])))
    (now,) = await store.read(lambda tx: tx.schedules.list_by_project("default", "", 9))
    assert (now.deployed.version, now.paused_at, now.is_lagging) == (2, NOW, True)
    assert [*(await store.read(lambda tx: tx.schedules.list_refreshes([1], 9))).values()] == [NAME]
    assert await store.read(lambda tx: [tx.schedules.list_due([n], NOW, 9) for n in (1, 2)]) == [{NAME: NOW}, {}]
    owners = [FIRST.owner, "another"]
    assert await store.read(lambda tx: [len(tx.schedules.list_due([1], NOW, 9, [owner])) for owner in owners]) == [0, 1]
    assert await store.read(lambda tx: [len(tx.schedules.list_refreshes([1], 9, [owner])) for owner in owners]) == [
        0,
        1,
    ]
    with pytest.raises(StoreRejectedError):
        await store.transact(lambda tx: tx.schedules.deploy(FIRST, 1))


async def test_underscore_in_project_name_is_not_a_wildcard(store: Store) -> None:
    await store.transact(lambda tx: [tx.schedules.deploy(FIRST._replace(schedule=f"a{c}b/w"), 1) for c in "_-x"])
    assert [row.name for row in await store.read(lambda tx: tx.schedules.list_by_project("a_b", "", 9))] == ["a_b/w"]


async def test_deployed_definition_is_retained_without_runs(store: Store) -> None:
    await write(
        store,
        ChangeSet(runs=RunChanges(definitions=[WorkflowDefinitionRow(digest, "{}") for digest in "de"])),
    )
    await store.transact(lambda tx: tx.schedules.deploy(FIRST, 1))
    assert await store.transact(lambda tx: tx.retention.delete_definitions(["d", "e"])) == 1
    assert await store.read(lambda tx: tx.runs.get_short_definitions(["d", "e"])) == {"d": ("{}", None)}


async def test_rule_at_given_time_comes_from_version_deployed_then(store: Store) -> None:
    second = FIRST._replace(version=2, rule="later", since=FIRST.since + DAY)
    await store.transact(lambda tx: (tx.schedules.deploy(FIRST, 1), tx.schedules.deploy(second, 1)))
    rules = await store.read(lambda tx: [tx.schedules.get_rule_at(NAME, FIRST.since + n * DAY) for n in (-1, 0, 1)])
    assert rules == [None, FIRST.rule, "later"]


async def test_times_with_runs_include_only_scheduled_and_backfilled_runs(store: Store) -> None:
    started = [occurrence._replace(run=RUN) for occurrence in OCCURRENCES]
    more = [
        started[1]._replace(origin_type="backfill", origin="b"),
        started[2]._replace(origin=RUN, origin_type="manual"),
        OCCURRENCES[3],
    ]
    await write(store, ChangeSet(schedules=ScheduleChanges(occurrences=[*started[:2], *more, *started[4:]])))
    span = NAME, TIMES[1], TIMES[5]
    assert await store.read(lambda tx: tx.occurrences.list_times_with_runs(*span, 9)) == [TIMES[1], TIMES[4]]


async def test_active_runs_are_listed_oldest_first(store: Store) -> None:
    ids = [new_run_id(time, 1, Random(n)) for n, time in enumerate(TIMES)]
    await write(
        store,
        ChangeSet(
            runs=RunChanges(new=[make_run_row(run, id=run, origin_type="trigger", origin_id="b") for run in ids])
        ),
    )
    assert await store.read(lambda tx: tx.schedules.get_active_runs([NAME])) == {(NAME, RunOrigin("trigger", "b")): ids}


async def test_failed_times_are_known_after_their_runs_are_deleted(store: Store) -> None:
    failed = make_run_row("b", is_backfill=True, state="failed", finished_at=NOW - DAY, logical_time=TIMES[1])
    runs = [make_run_row("a", is_backfill=True), failed, make_run_row("c")]
    occurrences = [
        occurrence._replace(origin_type="backfill", origin=run.id, run=run.id)
        for occurrence, run in zip(OCCURRENCES, runs[:2], strict=False)
    ]
    await write(store, ChangeSet(runs=RunChanges(new=runs), schedules=ScheduleChanges(occurrences=occurrences)))
    await store.transact(lambda tx: tx.retention.delete_rows(tx.retention.find_expired_rows(failed.shard, NOW, 9), NOW))
    assert await store.read(lambda tx: tx.runs.load([failed.id])) == {}
    assert await store.read(lambda tx: tx.occurrences.filter_failed(NAME, TIMES)) == {TIMES[1]}
    repair = OCCURRENCES[1]._replace(origin_type="backfill", origin=runs[2].id, run=runs[2].id, at=NOW + DAY)
    await write(store, ChangeSet(schedules=ScheduleChanges(occurrences=[repair])))
    assert await store.read(lambda tx: tx.occurrences.filter_failed(NAME, TIMES)) == set()


async def test_latest_backfilled_time_never_decreases(store: Store) -> None:
    await store.transact(lambda tx: tx.schedules.deploy(FIRST, 1))
    await store.transact(lambda tx: tx.schedules.mark_backfilled(NAME, TIMES[2]))
    await store.transact(lambda tx: tx.schedules.mark_backfilled(NAME, TIMES[1]))
    assert (await store.read(lambda tx: tx.schedules.load([NAME])))[NAME].backfilled_until == TIMES[2]


async def test_compaction_keeps_counts_and_which_times_have_run(store: Store) -> None:
    started = [item._replace(state="started", run=RUN) for item in OCCURRENCES]
    others = [
        OCCURRENCES[2]._replace(state="skipped"),
        started[3]._replace(origin=RUN, origin_type="manual"),
        OCCURRENCES[4],
    ]
    await write(
        store,
        ChangeSet(schedules=ScheduleChanges(occurrences=[*started[:2], *others, started[5]._replace(at=NOW + DAY)])),
    )
    for compacted in (1, 1, 1, 1, 0):
        assert await store.read(lambda tx: tx.occurrences.filter_with_runs(NAME, TIMES)) == {*TIMES[:2], TIMES[5]}
        assert await store.transact(lambda tx: tx.occurrences.compact(NOW + DAY, 1)) == compacted
        assert await store.read(lambda tx: tx.occurrences.get_first_scheduled_time(NAME)) == TIMES[0]
    compacted_times = await store.read(lambda tx: tx.occurrences.list_compacted_between(NAME, TIMES[1], TIMES[3], 9))
    assert compacted_times == {TIMES[1]: "started", TIMES[2]: "skipped"}
    assert [row[1:] for row in await store.read(lambda tx: tx.occurrences.list_compacted_days(NAME, NOW + DAY, 9))] == [
        (1, 0),
        (2, 1),
    ]
    assert await store.read(lambda tx: tx.occurrences.list_waiting(NAME, 9)) == [OCCURRENCES[4]]


async def test_run_timers_include_not_before_and_expiry(store: Store) -> None:
    runs = [
        make_run_row("a", not_before=TIMES[1], expires_at=TIMES[4]),
        make_run_row("b", expires_at=TIMES[0]),
        make_run_row("c"),
    ]
    await write(
        store,
        ChangeSet(
            runs=RunChanges(new=runs), tasks=TaskChanges(new=[make_task_row(runs[2].id, attempt=1, started_at=NOW)])
        ),
    )
    found = await store.read(lambda tx: tx.runs.list_timers([1], TIMES[2], 9))
    assert found == [(TIMES[0], runs[1].id), (TIMES[1], runs[0].id)]
    assert await store.read(lambda tx: [tx.runs.has_started(run.id) for run in runs]) == [False, False, True]

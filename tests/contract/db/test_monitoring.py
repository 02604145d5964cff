"""Tests for the queries across runs, compared with straightforward computations in Python."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from itertools import product
from random import Random
from typing import Any

import pytest
from sqlalchemy import Connection, event, insert

from tests.support.databases import NOW, POSTGRESQL, SHARDS, insert_tasks, make_run_row, make_task_row
from warrener.core.errors import InvalidRequestError
from warrener.model.ids import new_run_id
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_states import TaskFlag, TaskRole, TaskState
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.queries import monitoring, runs
from warrener_services.control_plane.db.rows.monitoring import RunFailure, summarize_error
from warrener_services.control_plane.db.rows.runs import RunFilter, RunRow, build_annotations
from warrener_services.control_plane.db.rows.tasks import EndedAttemptRow
from warrener_services.control_plane.db.tables import maps, run_annotations
from warrener_services.gateway.queries.monitoring import build_stats, build_timed_task_list

pytestmark = pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
FAILED, SUCCEEDED = TaskState.FAILED, TaskState.SUCCEEDED


def at(seconds: float) -> datetime:
    return NOW + timedelta(seconds=seconds)


async def insert_runs(store: Store, *rows: RunRow) -> None:
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[*rows]))))


async def insert_map(store: Store, run: str, n: int, first: int) -> None:
    row = {column.name: column.type.python_type() for column in maps.c if not column.nullable}
    await store.transact(lambda tx: tx._connection.execute(insert(maps), row | {"run": run, "n": n, "first": first}))


@pytest.mark.slow
async def test_pages_by_end_time_list_each_matching_run_once(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitoring, "_SLICE_SIZE", 8)
    monkeypatch.setattr(runs, "MAX_SEARCHED_RUNS", 19)
    rng, rows = Random(1), []
    for n in range(90):
        state, began, shard = rng.choice([*RunState]), rng.randrange(10), rng.choice([0, 0, rng.randrange(SHARDS)])
        rows.append(
            make_run_row(
                f"k{n}", shard, id=new_run_id(at(began), shard, rng), state=state, workflow=rng.choice("ab"),
                owner="me" if n % 9 else "rare",
                accepted_at=at(began), finished_at=at(began + rng.randrange(5)) if state in FINAL_RUN_STATES else None,
            )
        )  # fmt: skip
    await insert_runs(store, *rows)
    tags = [build_annotations(row.id, ["t"], "")[0] for row in rows[::2]]
    await store.transact(lambda tx: tx._connection.execute(insert(run_annotations), [tag._asdict() for tag in tags]))
    rows.sort(key=lambda row: (row.finished_at is None, row.finished_at or row.accepted_at, row.id), reverse=True)

    def check(tx: Transaction) -> None:
        for states, (since, until), more in product(
            [(), ("failed",), ("running",), ("running", "succeeded"), ("cancelled", "failed", "accepted")],
            [(at(6), None), (None, at(9)), (at(3), at(11))],
            [{}, {"workflow": "a"}, {"tags": ("t",)}, {"owner": "rare", "workflow": "a"}],
        ):
            criteria = RunFilter(states, since=since, until=until, limit=7, **more)
            page, cursor = tx.runs.search(criteria)
            found = [*page]
            while cursor:
                page, cursor = tx.runs.search(replace(criteria, before=cursor))
                found += page
            assert [row.id for row in found] == [
                row.id
                for row in rows
                if (not states or row.state in states)
                and more.get("workflow", row.workflow) == row.workflow
                and more.get("owner", row.owner) == row.owner
                and ("tags" not in more or row.id in {tag.run for tag in tags})
                and (since or NOW) <= (row.finished_at or at(99)) < (until or at(100))
            ]
        failed = [row.id for row in rows if row.state == "failed"]
        assert [row.id for row in tx.runs.search(RunFilter(["failed"], before=failed[2]))[0]] == failed[3:]
        with pytest.raises(InvalidRequestError, match="other filters"):
            tx.runs.search(RunFilter(before=tx.runs.search(RunFilter(["failed"], limit=1))[1]))

    await store.read(check)


@pytest.mark.slow
@pytest.mark.parametrize("workflow", [None, "w"])
async def test_run_that_finishes_between_two_pages_is_listed_once(store: Store, workflow: str | None) -> None:
    rng = Random(2)
    rows = [
        make_run_row(f"k{n}", n % SHARDS, id=new_run_id(at(n), n % SHARDS, rng), state="running", accepted_at=at(n))
        for n in range(20)
    ]
    await insert_runs(store, *rows)
    unfinished, found = rng.sample(rows, len(rows)), list[str]()
    criteria = RunFilter(since=NOW, workflow=workflow, limit=3)
    while criteria.before or not found:
        ended = [
            replace(unfinished.pop(), state=RunState.SUCCEEDED, finished_at=at(100 + len(found)))
            for _ in range(min(4, len(unfinished)))
        ]
        await store.transact(lambda tx, ended=ended: tx.write(ChangeSet(runs=RunChanges(updated=ended))))
        page, cursor = await store.read(lambda tx, criteria=criteria: tx.runs.search(criteria))
        found += [row.id for row in page]
        criteria = replace(criteria, before=cursor)
    assert sorted(found) == sorted(row.id for row in rows)


async def test_first_failure_is_found_inside_maps(store: Store) -> None:
    run = make_run_row("a", state="failed")
    await insert_runs(store, run)
    await insert_map(store, run.id, 3, first=5)
    await insert_tasks(
        store,
        make_task_row(run.id, 0, name="allowed", state=FAILED, excused=True, finished_at=at(1)),
        make_task_row(run.id, 1, name="tolerant", state=SUCCEEDED, finished_at=at(2)),
        make_task_row(run.id, 2, name="tolerant[a]", state=FAILED, excused=True, parent=1, finished_at=at(1)),
        make_task_row(run.id, 3, name="m", state=FAILED, finished_at=at(9)),
        make_task_row(run.id, 4, name="m[replaced]", state=FAILED, excused=True, parent=3, finished_at=at(2)),
        make_task_row(run.id, 5, name="m[late]", state=FAILED, excused=True, parent=3, finished_at=at(8)),
        make_task_row(
            run.id,
            6,
            name="m[x]",
            state=FAILED,
            excused=True,
            parent=3,
            finished_at=at(4),
            cause="error",
            message="no\nmore",
        ),
        make_task_row(run.id, 7, name="later", state=FAILED, finished_at=at(5)),
    )
    found = await store.read(lambda tx: tx.monitoring.find_failure(run.id))
    assert found == RunFailure("m[x]", "error", "no\nmore")
    assert found.error == "no"
    lines = await store.read(lambda tx: tx.monitoring.describe_failures(run.id))
    assert [line.partition(":")[0] for line in lines] == ["later", "m (late)", "m (x)"]
    printed = "the command ended with exit code 2\nfirst\n\x1b]0;title\x07no such \x1b[31mfile\n"
    assert replace(found, cause="exit", message=printed).error == "no such file (exit code 2)"


async def test_tasks_of_all_runs_are_listed_longest_first(store: Store) -> None:
    one, two = (make_run_row(name, workflow=name, state="running", tasks=3) for name in ("one", "two"))
    await insert_runs(store, one, two)
    await insert_tasks(
        store,
        make_task_row(one.id, 0, workflow="one", name="short", state=TaskState.RUNNING, started_at=at(90)),
        make_task_row(two.id, 0, workflow="two", name="long", state=TaskState.RUNNING, started_at=at(10)),
        make_task_row(one.id, 1, workflow="one", name="queued", ready_at=at(50), started_at=at(1)),
        make_task_row(one.id, 2, workflow="one", name="blocked", state=TaskState.WAITING, ready_at=None),
        make_task_row(two.id, 1, workflow="two", name="done", state=SUCCEEDED, started_at=at(1), finished_at=at(21)),
        make_task_row(two.id, 2, workflow="two", name="skipped", state=TaskState.SKIPPED, finished_at=at(21)),
    )

    async def list_tasks(states: Any, workflow: str | None = None, limit: int = 9) -> list[tuple[str, float | None]]:
        found = await store.read(lambda tx: build_timed_task_list(tx, states, workflow, at(100), limit))
        assert (found.is_complete, found.has_more) == (True, limit == 1)
        return [(task.name, task.duration_s) for task in found.tasks]

    assert await list_tasks([*TaskState]) == [
        ("blocked", 100), ("long", 90), ("queued", 50), ("done", 20), ("short", 10), ("skipped", None),
    ]  # fmt: skip
    assert await list_tasks([TaskState.RUNNING], limit=1) == [("long", 90)]
    assert await list_tasks([TaskState.RUNNING, SUCCEEDED], "one") == [("short", 10)]


async def test_stats_fold_items_and_time_only_executed_successes(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    old = make_run_row("old", state="succeeded", tasks=1, finished_at=at(-50), logical_time=NOW)
    new = make_run_row("new", state="failed", tasks=23, finished_at=at(99))
    await insert_runs(store, old, new)
    await insert_map(store, new.id, 0, first=1)

    def item(n: int, **more: Any) -> Any:
        fields = {"state": SUCCEEDED, "started_at": at(2), "finished_at": at(2 + n)} | more
        return make_task_row(new.id, n, name=f"m[{n}]", parent=0, **fields)

    await insert_tasks(
        store,
        make_task_row(old.id, 0, name="setup", state=SUCCEEDED, finished_at=at(-50)),
        make_task_row(new.id, 0, name="m", state=FAILED, finished_at=at(99)),
        *(item(n) for n in range(1, 21)),
        item(21, state=FAILED),
        item(22, flags=TaskFlag.CACHE_HIT),
    )
    for workflow in ("w", None):
        stats = await store.read(lambda tx: build_stats(tx, workflow, None))  # noqa: B023
        assert (stats.runs, stats.is_complete, [task.task for task in stats.tasks]) == (2, True, ["m", "setup"])
        (task,) = (await store.read(lambda tx: build_stats(tx, workflow, NOW))).tasks  # noqa: B023
        assert (task.count, task.failed, task.cached, task.queue_time.p50_s) == (22, 1, 1, 2)
        assert task.run_time.model_dump() == {"p50_s": 10, "p95_s": 19, "max_s": 20}
    assert (await store.read(lambda tx: build_stats(tx, "other", None))).tasks == []
    monkeypatch.setattr(monitoring, "MAX_EXAMINED_TASKS", 20)
    stats = await store.read(lambda tx: build_stats(tx, "w", None))
    assert (stats.runs, stats.is_complete) == (1, False)


@pytest.mark.slow
@pytest.mark.new_database
async def test_no_query_reads_a_whole_table(store: Store) -> None:
    run = make_run_row(state="failed", finished_at=NOW, tasks=1)
    await insert_runs(store, run)
    await insert_tasks(store, make_task_row(run.id, state=FAILED, finished_at=NOW))

    def check(connection: Connection) -> None:
        is_sqlite, tx, statements = connection.dialect.name == "sqlite", Transaction(connection), []
        if not is_sqlite:  # PostgreSQL would otherwise prefer to scan these small tables.
            connection.exec_driver_sql("SET LOCAL enable_seqscan = off")
        event.listen(connection, "before_cursor_execute", lambda *args: statements.append(args[2:4]))
        for workflow in ("w", None):
            tx.runs.search(RunFilter(["failed"], workflow=workflow))
            tx.runs.search(RunFilter(since=NOW, workflow=workflow))
            tx.monitoring.list_task_times(workflow, NOW)
            tx.monitoring.list_longest_tasks([*TaskState], workflow, NOW, 5)
        tx.monitoring.find_failure(run.id)
        tx.monitoring.describe_failures(run.id)
        tx.monitoring.count_successes_by_worker(NOW)
        for sql, parameters in [*statements]:
            rows = connection.exec_driver_sql(f"EXPLAIN {'QUERY PLAN' if is_sqlite else ''} {sql}", parameters)
            for step in (row[-1] for row in rows):
                is_scan = any(
                    f"{scan} {table}" in step for scan in ("SCAN", "Seq Scan on") for table in ("runs", "tasks")
                )
                assert not is_scan or any(name in step for name in ("runs_open", "runs_failed", "tasks_in_flight")), sql

    await store._run(check, "transact")


async def test_failed_attempts_keep_both_ends_of_long_messages(store: Store) -> None:
    run, message = make_run_row(), "the command ended with exit code 1\n" + "noise\n" * 999 + "disk full"
    failure: dict[str, Any] = {"state": FAILED, "cause": "exit", "message": message}
    await insert_tasks(
        store,
        make_task_row(run.id, 0, worker="w1", finished_at=at(2), **failure),
        make_task_row(run.id, 1, worker="w1", finished_at=at(-1), **failure),
        make_task_row(run.id, 2, finished_at=at(3), **failure),
    )
    changes = ChangeSet()
    for attempt, (cause, started_at) in enumerate([("lost", None), ("lost", NOW), (None, NOW)], start=1):
        changes.attempts.ended.append(
            EndedAttemptRow(run.id, 0, attempt, "requeue", "w2", NOW, started_at, at(1), cause)
        )
    await store.transact(lambda tx: tx.write(changes))
    final, lost = await store.read(lambda tx: tx.monitoring.list_failed_attempts(NOW, 9))
    assert [(item.task, item.worker, item.at) for item in (final, lost)] == [("t0", "w1", at(2)), ("t0", "w2", at(1))]
    assert len(final.message) < len(message)
    assert summarize_error(final.cause, final.message) == "disk full (exit code 1)"


async def test_adjacent_tasks_put_unfinished_ones_first(store: Store) -> None:
    run = make_run_row().id
    rows = [make_task_row(run, n, state=SUCCEEDED, finished_at=NOW, output='"abc"') for n in (0, 1)]
    rows += [make_task_row(run, n) for n in (2, 3)]
    await insert_tasks(store, *rows, needs=[(run, n, 3, None) for n in range(3)])

    def check(tx: Transaction) -> None:
        assert [row.n for row in tx.tasks.list_upstream(run, [2, 3], 2)[3]] == [0, 2]
        found, count = tx.tasks.list_adjacent(rows[3].ref, 2, is_upstream=True)
        assert ([row.n for row in found], count) == ([2, 0], 3)

    await store.read(check)


async def test_items_steps_and_results_leave_out_helper_tasks(store: Store) -> None:
    run = make_run_row().id
    names = ["align[A,1]", "align[A,2]", "align[B%,1]", "merge[A]", "merge[C]"]
    mapped = TaskFlag.MAPPED
    rows = [make_task_row(run, n, name=name, state=SUCCEEDED, output="1", flags=mapped) for n, name in enumerate(names)]
    rows.append(make_task_row(run, 5, name="plot", state=SUCCEEDED, output="1"))
    rows.append(make_task_row(run, 6, name="plot[merge][]", role=TaskRole.MERGE, state=SUCCEEDED, output="1"))
    helper = make_task_row(run, 8, name="merge[A][recreate]", role=TaskRole.RECREATE, flags=mapped)
    rows.append(make_task_row(run, 7, name="merge[B%]", state=TaskState.FAILED, flags=mapped))
    await insert_tasks(store, *rows, helper)

    def check(tx: Transaction) -> None:
        assert sorted(zip(*tx.graphs.list_items(run, range(3, 9)), strict=True)) == [
            (3, 3, "merge[A]", "succeeded", 0, "A"),
            (4, 4, "merge[C]", "succeeded", 0, "C"),
            (5, 5, "plot", "succeeded", 0, ""),
            (7, 7, "merge[B%]", "failed", 0, "B%"),
        ]
        assert tx.graphs.list_items(run, range(6, 7)) == ([], [], [], [], [], [])
        assert [name for name, _ in tx.graphs.list_steps(run, 9)] == ["align", "merge"]
        assert [tx.graphs.list_result_numbers(run, steps) for steps in (["merge"], [])] == [[3, 4, 7], [5]]
        assert tx.graphs.list_values(run, [5], with_spec=False) == [(5, "plot", "succeeded", None, None, "1", None)]
        assert tx.diagnostics.list_run_log(run, ["error"], 0, 9) == []

    await store.read(check)

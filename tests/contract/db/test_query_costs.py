"""Tests that the work of the queries behind lists and pages does not grow with the number of runs or tasks."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import timedelta
from functools import partial
from itertools import product
from random import Random
from typing import Any

import pytest
from sqlalchemy import Connection, event

from tests.support.databases import NOW, POSTGRESQL, SHARDS, insert_tasks, make_run_row, make_task_row
from warrener.model.ids import RunId, new_run_id
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, MapTaskChanges, RunChanges
from warrener_services.control_plane.db.queries import runs
from warrener_services.control_plane.db.rows.events import DatasetReadRow, DatasetVersionRow
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.runs import RunFilter, RunRow, build_annotations
from warrener_services.control_plane.db.rows.tasks import TaskFilter
from warrener_services.gateway.queries import datasets
from warrener_services.gateway.queries.runs import build_run_detail, get_task

pytestmark = [pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True), pytest.mark.new_database]
Queries = Mapping[object, Callable[[Transaction], object]]

_ROWS_READ = (
    "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relnamespace = 'public'::regnamespace"
)


def measure_work(queries: Queries, connection: Connection, *, forces_indexes: bool = True) -> dict[object, int]:
    """Return the rows that each query reads on PostgreSQL, or a tenth of the instructions that it runs on SQLite."""
    steps: list[None] = []
    driver: Any = connection.connection.driver_connection
    if is_sqlite := connection.dialect.name == "sqlite":
        driver.set_progress_handler(lambda: steps.append(None), 10)
    else:  # PostgreSQL would otherwise prefer to read these small tables whole.
        connection.exec_driver_sql("ANALYZE runs, tasks, maps, run_annotations")
        for method in ("seqscan", "hashjoin", "mergejoin", "bitmapscan") if forces_indexes else ():
            connection.exec_driver_sql(f"SET LOCAL enable_{method} = off")

    def read_counter() -> int:
        return len(steps) if is_sqlite else int(connection.exec_driver_sql(_ROWS_READ).scalar_one())

    work, before = {}, read_counter()
    for name, query in queries.items():
        query(Transaction(connection))
        after = read_counter()
        work[name], before = after - before, after
    if is_sqlite:
        driver.set_progress_handler(None, 0)
    return work


async def find_growing(store: Store, queries: Queries, add_rows: Callable[[], Any]) -> dict[object, tuple[int, int]]:
    """Return the queries that do much more work after `add_rows`, with their work before and after."""
    before = await store._run(partial(measure_work, queries), "transact")
    await add_rows()
    after = await store._run(partial(measure_work, queries), "transact")
    return {name: (before[name], after[name]) for name in queries if after[name] > 1.5 * before[name] + 200}


async def insert_history(store: Store, ages_s: range) -> None:
    rng, rows = Random(ages_s.start), []
    for age_s in ages_s:
        at, shard, state = NOW - timedelta(seconds=age_s), age_s % SHARDS, "succeeded" if age_s % 5 else "failed"
        fields = {"id": new_run_id(at, shard, rng), "state": state, "accepted_at": at, "finished_at": at}
        rows.append(make_run_row(f"k{age_s}", shard, **fields))
    tags = [tag for row in rows for tag in build_annotations(row.id, ["t"], "")]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=rows, annotations=tags))))


@pytest.mark.slow
async def test_work_of_queries_across_runs_does_not_grow_with_history(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runs, "MAX_SEARCHED_RUNS", 30)
    await insert_history(store, range(300))
    orders: list[dict[str, Any]] = [
        {},
        {"states": ["failed"]},
        {"states": ["cancelled", "running"]},
        {"until": NOW - timedelta(seconds=100)},
    ]
    conditions: list[dict[str, Any]] = [
        {},
        {"workflow": "absent"},
        {"owner": "absent"},
        {"tags": ["t", "absent"]},
        {"workflow": "w", "owner": "me", "tags": ["t"], "params": [("a", "1")]},
        {"outputs": [("a", "1")]},
    ]
    filters = [RunFilter(limit=5, **order, **condition) for order, condition in product(orders, conditions)]
    queries: Queries = {str(item): lambda tx, item=item: tx.runs.search(item) for item in filters}
    queries = {
        **queries,
        "workflows": lambda tx: tx.monitoring.list_workflow_names(10),
        "projects": lambda tx: tx.monitoring.list_run_projects(),
        "recent": lambda tx: tx.monitoring.list_recent_runs("w", 10),
        "unfinished": lambda tx: (tx.monitoring.count_unfinished_by_workflow(), tx.runs.count_unfinished_by_state()),
        "by owner": lambda tx: tx.runs.count_unfinished_by("owner"),
        "hourly": lambda tx: tx.monitoring.count_finished_runs(NOW - timedelta(seconds=50), NOW, 1_000),
    }
    assert not await find_growing(store, queries, lambda: insert_history(store, range(300, 3_000)))


@pytest.mark.slow
async def test_search_finds_its_candidates_without_the_indexes_on_random_ids(store: Store) -> None:
    await insert_history(store, range(300))

    def check(connection: Connection) -> None:
        tx, statements = Transaction(connection), list[Any]()
        work = measure_work(
            {
                tags: lambda tx, tags=tags: tx.runs.search(RunFilter(tags=tags, params=[("a", "1")]))
                for tags in (("t",), ("t", "t", "t"))
            },
            connection,
        )
        # No run has the parameter, so no tag is checked. The further tags only add the counting of their candidates.
        assert work["t", "t", "t"] <= 2.5 * work["t",]
        event.listen(connection, "before_cursor_execute", lambda *args: statements.append(args[2:4]))
        for states in ((), ("failed",)):
            criteria = RunFilter(states, "me", "w", tags=["t"], outputs=[("a", "1")])
            assert tx.runs.search(criteria) == ([], None)
        if connection.dialect.name == "sqlite":  # PostgreSQL's plans depend on the size of the tables.
            explain = connection.exec_driver_sql
            plans = str([explain(f"EXPLAIN QUERY PLAN {sql}", bound).all() for sql, bound in [*statements]])
            assert "runs_created" in plans
            assert not re.search("autoindex_(runs|run_annotations)_", plans), plans

    await store._run(check, "transact")


@pytest.mark.slow
async def test_work_for_one_run_does_not_grow_with_its_succeeded_and_waiting_tasks(store: Store) -> None:
    run: RunRow = make_run_row(state="running", tasks=5_000, unfinished=2_000)
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[run]))))

    async def add_tasks(numbers: range) -> None:
        states: list[dict[str, Any]] = [
            {"state": TaskState.SUCCEEDED, "finished_at": NOW},
            {"state": TaskState.WAITING, "unmet_needs": 1},
        ]
        await insert_tasks(store, *(make_task_row(run.id, n, **states[n % 2]) for n in numbers))

    await add_tasks(range(1_000))
    await insert_tasks(
        store, make_task_row(run.id, 9_000), make_task_row(run.id, 9_001, state=TaskState.FAILED, finished_at=NOW)
    )
    other = new_run_id(NOW, 2, Random(1))
    queries: Queries = {
        "progress": lambda tx: tx.monitoring.count_progress([run]),
        "failure": lambda tx: tx.monitoring.find_failure(run.id),
        "failed": lambda tx: tx.tasks.list_failed(run.id, 5),
        "sample": lambda tx: tx.tasks.list_active_sample(run, 5),
        "external": lambda tx: tx.tasks.has_external_work(run.id),
        "started": lambda tx: tx.tasks.list_possibly_started([run.id, other], NOW, 5),
        "table": lambda tx: tx.tasks.list_sorted(run.id, TaskFilter(limit=5), "state", 1, NOW),
        "attempts": lambda tx: tx.monitoring.list_failed_attempts(NOW, 5),
        "queues": lambda tx: (tx.monitoring.count_ready(), tx.monitoring.count_in_flight()),
        "name": lambda tx: get_task(tx, run, "t9000").n,
    }
    await store.read(queries["name"])  # Only the first lookup of a name scans the run.
    assert not await find_growing(store, queries, lambda: add_tasks(range(1_000, 5_000)))
    assert await store.read(queries["name"]) == 9_000


async def test_work_of_a_status_request_does_not_grow_with_the_items(store: Store) -> None:
    run = make_run_row(state="running", tasks=4, unfinished=3)
    items = MapTaskRow(run.id, 0, run.shard, first=1, size=9_000, created=2)
    await insert_tasks(
        store,
        make_task_row(run.id, 0, state=TaskState.DEFERRED),
        make_task_row(run.id, 1, parent=0),
        make_task_row(run.id, 2, parent=0, state=TaskState.FAILED, finished_at=NOW),
        make_task_row(run.id, 9_001),
    )
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[run]))))
    states: list[dict[str, Any]] = [
        {"state": TaskState.SUCCEEDED, "finished_at": NOW},
        {"state": TaskState.SKIPPED, "finished_at": NOW},
        {"state": TaskState.WAITING, "unmet_needs": 1},
    ]

    async def add_items(per_state: int) -> None:
        start = items.first + items.created
        numbers = range(start, start + 3 * per_state)
        await insert_tasks(store, *(make_task_row(run.id, n, parent=0, **states[n % 3]) for n in numbers))
        run.tasks += len(numbers)
        items.created += len(numbers)
        items.succeeded += per_state
        items.skipped += per_state
        await store.transact(lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new=[items]))))

    await add_items(40)
    queries: Queries = {
        "all": lambda tx: build_run_detail(tx, run, with_progress=True),
        "some": lambda tx: build_run_detail(tx, run, 1),
    }
    assert not await find_growing(store, queries, lambda: add_items(960))
    work = await store._run(partial(measure_work, queries, forces_indexes=False), "transact")
    assert max(work.values()) < 1_000
    detail = await store.read(lambda tx: build_run_detail(tx, run, with_progress=True))
    assert detail.counts == {
        "deferred": 1,
        "ready": 2,
        "failed": 1,
        "succeeded": 1_000,
        "skipped": 1_000,
        "waiting": 1_000,
    }
    assert [task.n for task in detail.tasks] == [0, 2, 9_001]
    assert detail.progress is not None
    assert (detail.progress.succeeded, detail.progress.failed, detail.progress.total) == (1_000, 1, 9_001)


@pytest.mark.slow
async def test_lineage_takes_one_query_for_each_distance_and_bounded_work(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(datasets, "MAX_LINEAGE_LINKS", 150)

    def make_version(offset: int) -> DatasetVersionRow:
        return DatasetVersionRow(offset, "data:default/d", "", offset, "", "", "me", NOW, root=RunId(f"run{offset}"))

    def write(tx: Transaction) -> None:  # The versions 2 to 51 derive from version 1, and version 100 from them.
        tx.events.versions.put(*map(make_version, [*range(1, 52), 100]))
        tx.events.reads.put(*(DatasetReadRow(RunId(f"run{offset}"), 1, 1) for offset in range(2, 52)))
        tx.events.reads.put(*(DatasetReadRow(RunId("run100"), offset, 99) for offset in range(2, 52)))

    def check_complete(tx: Transaction) -> None:
        statements: list[object] = []
        event.listen(tx._connection, "before_cursor_execute", lambda *args: statements.append(args[2]))
        for start, direction in ((1, "downstream"), (100, "upstream")):
            views, is_truncated = datasets.get_lineage(tx.events, make_version(start), direction)
            assert {view.offset: view.sources for view in views} == {
                1: [],
                **{offset: [1] for offset in range(2, 52)},
                100: [*range(2, 52)],
            }
            assert not is_truncated
        assert len(statements) == 6

    async def add_readers(numbers: range) -> None:
        await store.transact(lambda tx: tx.events.reads.put(*(DatasetReadRow(RunId(f"r{n}"), 1, 1) for n in numbers)))

    def follow(tx: Transaction) -> bool:
        return datasets.get_lineage(tx.events, make_version(1), "downstream")[1]

    await store.transact(write)
    await store.read(check_complete)
    await add_readers(range(200))
    assert await store.read(follow)
    assert not await find_growing(store, {"lineage": follow}, lambda: add_readers(range(200, 3_000)))

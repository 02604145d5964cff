"""Contract tests for storing tasks and their attempts."""

from __future__ import annotations

from datetime import timedelta
from operator import attrgetter
from random import Random

import pytest

from tests.support.databases import NOW, RUN, insert_tasks, make_run_row, make_task_row
from warrener.core.errors import FencedError
from warrener.model.ids import RunId, TaskRef, get_run_shard, new_run_id
from warrener.model.task_states import FINAL_TASK_STATES, TaskState
from warrener.scheduling.joins import ON_FAILED, EdgeCondition
from warrener.scheduling.ordering import NEVER, get_aged_level, get_initial_level
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import AttemptChanges, ChangeSet, MapTaskChanges, TaskChanges
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow, MapTaskRow
from warrener_services.control_plane.db.rows.tasks import (
    AttemptUsageRow,
    ConditionalTaskUpdate,
    EndedAttemptRow,
    TaskRow,
)
from warrener_services.control_plane.rules.stored_spec import StoredSpec


@pytest.mark.parametrize("projects", [["default"], ["flora"], ["default", "flora"]])
async def test_task_stores_project_of_its_run(store: Store, projects: list[str]) -> None:
    rows = [make_task_row(RUN, n, project=project) for n, project in enumerate(projects)]
    await insert_tasks(store, *rows)
    assert [row.project for row in await store.read(lambda tx: tx.tasks.list_by_run(RUN))] == projects


JOB_KEY = SchedulingKey("job")


async def test_failed_guard_rolls_back_all_changes(store: Store) -> None:
    first, second = make_task_row(RUN, 0), make_task_row(RUN, 1)
    await insert_tasks(store, first, second)
    first.state = second.state = TaskState.DISPATCHED
    changes = [ConditionalTaskUpdate(first, TaskState.READY, 0), ConditionalTaskUpdate(second, TaskState.READY, 7)]
    with pytest.raises(FencedError, match="another process"):
        await store.transact(lambda tx: tx.write(ChangeSet(tasks=TaskChanges(updated=changes))))
    assert {row.state for row in await store.read(lambda tx: tx.tasks.list_by_run(RUN))} == {TaskState.READY}


async def test_task_round_trips(store: Store) -> None:
    row = make_task_row(RUN)
    await insert_tasks(store, row)
    row.state, row.attempt, row.tries, row.worker, row.instance_id = TaskState.FAILED, 3, 2, "w", "b"
    row.ready_at = row.queued_at = row.due_at = row.dispatched_at = row.started_at = row.finished_at = NOW
    row.cause, row.message, row.exit_code, row.output = "exit", 'it\'s ☃ "so"', -9, '{"a":"\\u0000"}'
    await store.transact(
        lambda tx: tx.write(ChangeSet(tasks=TaskChanges(updated=[ConditionalTaskUpdate(row, TaskState.READY, 0)])))
    )
    found = (await store.read(lambda tx: tx.tasks.load([row.ref])))[row.ref]
    assert {name: getattr(found, name) for name in TaskRow.__slots__} == {
        name: getattr(row, name) for name in TaskRow.__slots__
    }
    row.spec = StoredSpec('{"x":1}')
    await store.transact(
        lambda tx: tx.write(
            ChangeSet(tasks=TaskChanges(updated=[ConditionalTaskUpdate(row, TaskState.FAILED, 3, spec_changed=True)]))
        )
    )
    found = (await store.read(lambda tx: tx.tasks.load([row.ref])))[row.ref]
    assert (found.spec.text, found.templated) == ('{"x":1}', False)


async def test_latest_usage_of_each_attempt_is_stored(store: Store) -> None:
    first, last = (
        AttemptUsageRow(RUN, 0, 1, None, '{"fraction":0.5}'),
        AttemptUsageRow(RUN, 0, 1, '{"cpu_s":1.5}', '{"fraction":0.7}'),
    )
    next_, other = AttemptUsageRow(RUN, 0, 2, '{"cpu_s":2.5}'), AttemptUsageRow(RUN, 1, 1, "{}")
    for rows in ([first, other], [last, next_]):
        await store.transact(lambda tx, rows=rows: tx.write(ChangeSet(attempts=AttemptChanges(usage=rows))))  # type: ignore[misc]
    assert await store.read(lambda tx: tx.tasks.list_usage([TaskRef(RUN, 0)])) == [last, next_]
    assert await store.read(lambda tx: tx.tasks.list_usage([])) == []


async def test_ready_tasks_are_listed_in_sort_order(store: Store) -> None:
    rng = Random(2)
    rows = [
        make_task_row(
            new_run_id(NOW + timedelta(milliseconds=rng.randrange(3)), 1, rng), rng.randrange(5),
            level=rng.randrange(3), ready_at=NOW + timedelta(seconds=rng.randrange(3)),
            deadline_at=rng.choice([NEVER, NOW, NOW + timedelta(seconds=5)]), minus_path_s=-rng.randrange(3),
            queued_at=NOW - timedelta(seconds=rng.randrange(2)),
        )
        for _ in range(200)
    ]  # fmt: skip
    unrelated = [
        make_task_row(RUN, 7, shard=2),
        make_task_row(RUN, 8, scheduling_key=SchedulingKey("env")),
        make_task_row(RUN, 9, state=TaskState.DISPATCHED),
    ]
    await insert_tasks(store, *rows, *unrelated)
    found = await store.read(lambda tx: tx.tasks.list_ready([0, 1], JOB_KEY, 150))
    sort_keys = sorted(map(attrgetter("sort_key"), rows))
    assert [*map(attrgetter("sort_key"), found)] == sort_keys[:150]
    assert sorted(await store.read(lambda tx: tx.tasks.list_ready_queues([1, 2]))) == [SchedulingKey("env"), JOB_KEY]
    assert await store.read(lambda tx: tx.tasks.list_ready_queues([0])) == []


@pytest.mark.slow
@pytest.mark.parametrize("number", [1, 64, 1024])
async def test_ready_queue_has_one_order_across_any_number_of_shards(store: Store, number: int) -> None:
    rows = [make_task_row(RUN, n, shard=n * 37 % number, ready_at=NOW - timedelta(seconds=n)) for n in range(50)]
    await insert_tasks(store, *rows)
    found = await store.read(lambda tx: tx.tasks.list_ready(range(number), JOB_KEY, 20))
    assert [row.n for row in found] == list(range(49, 29, -1))
    assert await store.read(lambda tx: tx.tasks.list_ready_queues(range(number))) == [JOB_KEY]
    assert await store.transact(lambda tx: tx.tasks.age_priorities(range(number), NOW + timedelta(minutes=11), 9)) == {
        JOB_KEY
    }


async def test_aging_raises_level_of_ready_tasks(store: Store) -> None:
    priorities = [priority for priority in range(10) for _ in range(3)]
    rows = [
        make_task_row(
            RUN, n, priority=priority, level=get_initial_level(priority), ready_at=NOW - n * timedelta(minutes=7)
        )
        for n, priority in enumerate(priorities)
    ]
    others = [
        make_task_row(RUN, 100, shard=2, ready_at=NOW - timedelta(days=1)),
        make_task_row(RUN, 101, state=TaskState.WAITING, ready_at=NOW - timedelta(days=1)),
    ]
    await insert_tasks(store, *rows, *others)
    while keys := await store.transact(lambda tx: tx.tasks.age_priorities([0, 1], NOW, 7)):
        assert keys == {JOB_KEY}
    found = {row.n: row.level for row in await store.read(lambda tx: tx.tasks.list_by_run(RUN))}
    assert found.pop(100) == found.pop(101) == 5
    assert found == {row.n: get_aged_level(row.priority, row.n * timedelta(minutes=7)) for row in rows}


async def test_aging_handles_longest_waiting_tasks_first(store: Store) -> None:
    await insert_tasks(store, *(make_task_row(RUN, n, ready_at=NOW - timedelta(minutes=10 + n)) for n in range(5)))
    await store.transact(lambda tx: tx.tasks.age_priorities([1], NOW, 2))
    assert [row.level for row in await store.read(lambda tx: tx.tasks.list_by_run(RUN))] == [5, 5, 5, 4, 4]
    assert await store.transact(lambda tx: tx.tasks.age_priorities([], NOW, 2)) == set()


async def test_due_tasks_are_listed_earliest_first(store: Store) -> None:
    rows = [make_task_row(RUN, n, due_at=NOW - timedelta(seconds=n)) for n in range(5)]
    rows += [
        make_task_row(RUN, 5, due_at=NOW + timedelta(microseconds=1)),
        make_task_row(RUN, 6),
        make_task_row(RUN, 7, shard=2, due_at=NOW),
    ]
    await insert_tasks(store, *rows)
    assert [row.n for row in await store.read(lambda tx: tx.tasks.list_due([1], NOW, 4))] == [4, 3, 2, 1]
    assert [row.n for row in await store.read(lambda tx: tx.tasks.list_due([1], NOW, 40))] == [4, 3, 2, 1, 0]


async def test_list_in_flight_returns_only_in_flight_states(store: Store) -> None:
    await insert_tasks(store, *(make_task_row(RUN, n, state=state) for n, state in enumerate(TaskState)))
    found = await store.read(lambda tx: tx.tasks.list_in_flight([1, 2]))
    assert {row.state for row in found} == {
        TaskState.DISPATCHED,
        TaskState.RUNNING,
        TaskState.UNREACHABLE,
        TaskState.QUEUED,
        TaskState.SUSPENDED,
        TaskState.CANCELLING,
    }
    assert await store.read(lambda tx: tx.tasks.list_in_flight([0])) == []


async def test_runs_are_filtered_by_succeeded_task_of_given_kinds(store: Store) -> None:
    ids = [RunId(f"{prefix}{RUN[1:]}") for prefix in "abc"]
    await insert_tasks(
        store,
        make_task_row(ids[0], kind="job", state=TaskState.SUCCEEDED),
        make_task_row(ids[0], 1, kind="job", state=TaskState.SUCCEEDED),
        make_task_row(ids[1], kind="call", state=TaskState.SUCCEEDED),
        make_task_row(ids[1], 1, kind="job", state=TaskState.FAILED),
        make_task_row(ids[2], kind="stage", state=TaskState.SUCCEEDED),
    )
    done = await store.read(lambda tx: tx.tasks.filter_runs_with_success(ids[:2], {"job", "stage"}))
    assert done == {ids[0]}
    assert await store.read(lambda tx: tx.tasks.filter_runs_with_success([], {"job"})) == set()


async def test_successors_and_dependencies_are_listed(store: Store) -> None:
    rows = [make_task_row(RUN, n, output=f"{n}") for n in range(4)]
    await insert_tasks(store, *rows, needs=[(RUN, 0, 2, None), (RUN, 1, 2, ON_FAILED), (RUN, 0, 3, None)])
    found = await store.read(lambda tx: tx.tasks.list_successors([rows[0].ref, rows[1].ref]))
    edges = {(upstream, row.n): condition for upstream, condition, row in found}
    assert edges == {(0, 2): None, (0, 3): None, (1, 2): ON_FAILED}
    assert set(await store.read(lambda tx: tx.tasks.list_run_needs(RUN))) == {(*edge, edges[edge]) for edge in edges}
    assert set(await store.read(lambda tx: tx.tasks.list_needs(rows[2].ref))) == {(0, None), (1, ON_FAILED)}
    assert list(await store.read(lambda tx: tx.tasks.list_upstream_names(rows[2].ref))) == [rows[0].name, rows[1].name]
    assert await store.read(lambda tx: tx.tasks.list_successors([])) == []


async def test_display_lists_failed_tasks_first_and_only_failed_items(store: Store) -> None:
    plain = [make_task_row(RUN, n, state=state) for n, state in enumerate(TaskState)]
    items = [make_task_row(RUN, 50 + n, parent=0, state=state, finished_at=NOW) for n, state in enumerate(TaskState)]
    await insert_tasks(store, *plain, *items, make_task_row(make_run_row().id))
    displayed = await store.read(lambda tx: tx.tasks.list_for_display(RUN, 5))
    assert [row.state for row in displayed] == [*[TaskState.FAILED] * 2, *[TaskState.EXPIRED] * 2, TaskState.RUNNING]
    assert [row.parent for row in displayed] == [None, 0, None, 0, None]
    collapsed = await store.read(lambda tx: tx.tasks.list_by_run(RUN, collapse_maps=True))
    assert [row.n for row in collapsed] == [
        row.n for row in (*plain, *items) if row.parent is None or row.state in (TaskState.FAILED, TaskState.EXPIRED)
    ]
    assert await store.read(lambda tx: tx.tasks.count_by_state(RUN)) == dict.fromkeys(TaskState, 2)
    assert set(await store.read(lambda tx: tx.tasks.list_numbers(RUN))) == {row.n for row in (*plain, *items)}


async def test_open_tasks_are_those_that_cancel_must_end(store: Store) -> None:
    open_ = set(TaskState) - FINAL_TASK_STATES - {TaskState.CANCELLING}
    rows = [make_task_row(RUN, n, state=state) for n, state in enumerate(TaskState)]
    rows += [make_task_row(RUN, 50 + n, parent=1, state=state) for n, state in enumerate(TaskState)]
    await insert_tasks(store, *rows, make_task_row(RUN, 99, parent=2))
    of_run = await store.read(lambda tx: tx.tasks.list_open(RUN, 99))
    assert {row.n for row in of_run} == {99, *(row.n for row in rows if row.state in open_)}
    of_map = await store.read(lambda tx: tx.tasks.list_open_items(TaskRef(RUN, 1), 99))
    assert {row.n for row in of_map} == {row.n for row in rows if row.state in open_ and row.parent == 1}
    started = await store.read(lambda tx: tx.tasks.list_started(RUN, 99))
    assert {row.state for row in started} == {row.state for row in of_run} - {TaskState.WAITING} | {
        TaskState.CANCELLING
    }
    ready = await store.read(lambda tx: tx.tasks.list_ready_by_run(RUN, 99))
    for read, whole in (("list_open", of_run), ("list_ready_by_run", ready)):
        numbers = range(last := max(row.n for row in whole), last + 1)
        among = await store.read(lambda tx, read=read, numbers=numbers: getattr(tx.tasks, read)(RUN, 99, numbers))
        assert [row.n for row in among] == [last]
    assert {row.n for row in ready} == {99, *(row.n for row in rows if row.state == TaskState.READY)}


async def test_held_tasks_are_those_waiting_only_for_capacity(store: Store) -> None:
    waiting = {"state": TaskState.WAITING, "unmet_needs": 0}
    await insert_tasks(
        store,
        make_task_row(RUN, 0, **waiting),
        make_task_row(RUN, 1, **waiting, policy=parse_policy('{"groups":["a_b"]}')),
        make_task_row(RUN, 2, **waiting, policy=parse_policy('{"groups":["aXb"]}')),
        make_task_row(RUN, 3, state=TaskState.WAITING, unmet_needs=1),
        make_task_row(RUN, 4, **waiting, due_at=NOW),
        make_task_row(RUN, 5, state=TaskState.READY),
    )

    async def held(*full: str) -> list[int]:
        return sorted(row.n for row in await store.read(lambda tx: tx.tasks.list_held(RUN, 9, full)))

    assert await held() == [0, 1, 2]
    assert await held("a_b", "none") == [0, 2]


async def test_timestamps_written_by_fast_clock_are_corrected(store: Store) -> None:
    """Retry delays and start timeouts that a correct clock set are unchanged, however long they are."""
    hour = timedelta(hours=1)
    soon, later = NOW + hour / 2, NOW + 2 * hour
    retry = {"state": TaskState.WAITING, "ready_at": None, "attempt": 1}
    rows = [
        make_task_row(RUN, 0, ready_at=soon, due_at=later),
        make_task_row(RUN, 1, ready_at=NOW, due_at=later),
        make_task_row(RUN, 2, **retry, due_at=later),
        make_task_row(RUN, 3, **retry, due_at=later),
        make_task_row(RUN, 4, ready_at=soon, due_at=later, shard=2),
    ]
    ended = [EndedAttemptRow(RUN, n, 1, "retry", "w", NOW, None, at) for n, at in ((2, soon), (3, NOW))]
    await store.transact(
        lambda tx: tx.write(ChangeSet(tasks=TaskChanges(new=rows), attempts=AttemptChanges(ended=ended)))
    )
    assert await store.transact(lambda tx: tx.tasks.correct_clock_skew([0, 1], hour, NOW)) == 2
    found = await store.read(lambda tx: tx.tasks.list_by_run(RUN))
    assert [row.due_at for row in found] == [later - hour, later, later - hour, later, later]
    assert [row.ready_at for row in found] == [soon - hour, NOW, None, None, soon]


async def test_task_results_and_numbers_are_looked_up(store: Store) -> None:
    rows = [
        make_task_row(RUN, 0, state=TaskState.SUCCEEDED, output="7"),
        make_task_row(RUN, 1, state=TaskState.FAILED),
        make_task_row(RUN, 2),
    ]
    await insert_tasks(store, *rows)
    found = await store.read(lambda tx: tx.tasks.get_results([rows[0].ref, rows[1].ref, TaskRef(RUN, 9)]))
    assert found == {rows[0].ref: (TaskState.SUCCEEDED, "7"), rows[1].ref: (TaskState.FAILED, None)}
    assert await store.read(lambda tx: tx.tasks.get_results([])) == {}
    assert await store.read(lambda tx: tx.tasks.get_numbers_by_name(RUN, ["t1", "t2", "x"])) == {"t1": 1, "t2": 2}


async def test_finished_attempts_are_listed_in_order(store: Store) -> None:
    rows = [EndedAttemptRow(RUN, 0, n, "retry", "w", NOW, None, NOW, "exit", "no", 1) for n in (2, 1)]
    await store.transact(lambda tx: tx.write(ChangeSet(attempts=AttemptChanges(ended=rows))))
    assert await store.read(lambda tx: tx.tasks.list_attempts(TaskRef(RUN, 0))) == rows[::-1]


async def test_new_item_list_replaces_previous_one(store: Store) -> None:
    map_ = TaskRef(RUN, 7)
    before = [MapItemChunkRow(RUN, 7, first, "[1, 2]") for first in (0, 2, 4)]
    await store.transact(lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new_items=before))))
    assert sorted(await store.read(lambda tx: tx.maps.list_chunk_starts(map_))) == [0, 2, 4]
    after = [MapItemChunkRow(RUN, 7, 0, "[3, 4, 5, 6]"), MapItemChunkRow(RUN, 7, 4, "[7]")]
    await store.transact(
        lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new_items=after, removed_items=[(RUN, 7, 2)])))
    )
    assert [
        await store.read(lambda tx, location=location: tx.maps.get_item_chunk(map_, location)) for location in (0, 3, 4)
    ] == [
        after[0],
        after[0],
        after[1],
    ]


@pytest.mark.slow
async def test_maps_are_found_among_all_tasks_of_large_run(store: Store) -> None:
    await store.transact(
        lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new=[MapTaskRow(RUN, 7, get_run_shard(RUN), 100_000, 3)])))
    )
    refs = [TaskRef(RUN, n) for n in range(100_000)]
    assert list(await store.read(lambda tx: tx.maps.load(refs))) == [TaskRef(RUN, 7)]


async def test_output_length_is_summed_over_tasks(store: Store) -> None:
    await insert_tasks(store, *(make_task_row(RUN, n, output="x" * n or None) for n in range(5)))
    assert await store.read(lambda tx: tx.tasks.get_output_length(RUN)) == 10
    assert await store.read(lambda tx: tx.tasks.get_output_length(RUN, range(1, 4))) == 6
    assert await store.read(lambda tx: tx.tasks.get_output_length(RUN, range(7, 9))) == 0


async def test_cases_of_a_dependency_are_stored(store: Store) -> None:
    condition = EdgeCondition("case", ("many", "few"))
    await insert_tasks(store, needs=[(RUN, 0, 1, condition)])
    assert await store.read(lambda tx: tx.tasks.list_run_needs(RUN)) == [(0, 1, condition)]

"""Tests that the ready window returns tasks in sort order while keeping only a bounded number in memory."""

from __future__ import annotations

import itertools
from datetime import UTC, datetime, timedelta
from operator import attrgetter
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import TaskState
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.stored_spec import EMPTY_SPEC
from warrener_services.scheduler.state.priority_bands import InMemoryReadyTasks

NOW = datetime(2026, 3, 1, tzinfo=UTC)
CAPACITY = 4


def ready(n: int, level: int = 5, age: int = 0) -> TaskRow:
    return TaskRow(
        run=RunId("0" * 16),
        n=n,
        shard=0,
        name="t",
        kind="job",
        scheduling_key=SchedulingKey("job"),
        workflow="w",
        spec=EMPTY_SPEC,
        templated=False,
        policy=parse_policy("{}"),
        priority=4,
        slots=1,
        deadline_at=NEVER,
        fanout=0,
        state=TaskState.READY,
        unmet_needs=0,
        level=level,
        ready_at=NOW - timedelta(seconds=age),
        queued_at=NOW,
    )


def drained(window: InMemoryReadyTasks) -> list[int]:
    return [row.n for row in iter(lambda: pop(window), None)]


def pop(window: InMemoryReadyTasks) -> TaskRow | None:
    first = window.first
    if first is not None:
        window.discard(first.ref)
    return first


def test_rows_are_returned_in_sort_order() -> None:
    window = InMemoryReadyTasks()
    for row in (ready(1, level=5), ready(2, level=0), ready(3, level=5, age=9)):
        assert window.push(row) == []
    assert drained(window) == [2, 3, 1]
    assert pop(window) is None


def test_row_is_repositioned_when_its_sort_key_changes() -> None:
    window, row = InMemoryReadyTasks(), ready(1, level=9)
    window.push(row)
    window.push(ready(2, level=5))
    row.level = 0
    window.push(row)
    assert len(window) == 2
    assert drained(window) == [1, 2]


def test_duplicate_rows_with_same_sort_key_are_returned_once() -> None:
    window = InMemoryReadyTasks()
    window.push(ready(1))
    window.discard(TaskRef(RunId("0" * 16), 1))
    window.push(ready(1))
    window.push(ready(1))
    assert drained(window) == [1]


def test_row_that_was_put_back_is_returned_again() -> None:
    window = InMemoryReadyTasks()
    for n in range(3):
        window.push(ready(n, level=n))
    first = pop(window)
    assert first is not None
    window.put_back([first])
    assert drained(window) == [0, 1, 2]


def test_discarded_rows_do_not_stay_in_memory() -> None:
    window = InMemoryReadyTasks(CAPACITY)
    for n in range(1_000):
        row = ready(n)
        window.push(row)
        window.discard(row.ref)
    assert len(window._heap) <= 4 * CAPACITY + 1


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("add"), st.integers(0, 9), st.integers(0, 5)),
        st.tuples(st.just("pop"), st.just(0), st.just(0)),
        st.tuples(st.just("lift"), st.integers(0, 30), st.integers(0, 9)),
        st.tuples(st.just("drop"), st.integers(0, 30), st.just(0)),
        st.tuples(st.just("put back"), st.just(0), st.just(0)),
    ),
    max_size=120,
)


@given(STEPS)
def test_window_backed_by_store_behaves_like_sorted_list(steps: list[tuple[Any, int, int]]) -> None:
    store: dict[TaskRef, TaskRow] = {}
    numbers = itertools.count()
    window = InMemoryReadyTasks(CAPACITY)

    def refilled() -> None:
        if window.needs_refill:
            best = sorted(store.values(), key=attrgetter("sort_key"))[:CAPACITY]
            before = set(window._rows)
            gone = window.refill(best, CAPACITY)
            assert {row.ref for row in gone} == before - {row.ref for row in best}

    def pushed(row: TaskRow) -> None:
        for spilled in window.push(row):
            assert spilled.ref not in window

    for what, one, two in steps:
        refilled()
        rows = list(store.values())
        match what:
            case "add":
                row = ready(next(numbers), one, two)
                store[row.ref] = row
                pushed(row)
            case "pop" | "put back":
                popped = pop(window)
                first = min(rows, key=attrgetter("sort_key"), default=None)
                assert popped is first
                if popped is not None and what == "pop":
                    del store[popped.ref]
                elif popped is not None:
                    window.put_back([popped])
            case "lift" if rows:
                row = rows[one % len(rows)]
                row.level = min(row.level, two)
                pushed(row)
            case "drop" if rows:
                row = rows[one % len(rows)]
                del store[row.ref]
                window.discard(row.ref)
        assert len(window) <= 2 * CAPACITY + 1
        assert len(window._heap) <= 4 * CAPACITY + 1
        assert all(ref in store for ref in window._rows)

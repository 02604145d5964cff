"""Tests that query cursors skip the tasks that were already processed, without missing any others."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from tests.support.databases import make_task_row
from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.state.runs import LargeRunOperationCursors

RUN = RunId("0" * 16)


def process_all_tasks(left: list[int], limit: int, cursors: LargeRunOperationCursors) -> int:
    """Process tasks in batches until the cursor reports the end, and return the number of full scans.

    `left` holds the task numbers in the order in which the database returns them.
    """
    queried_ranges: list[range | None] = []

    def read(numbers: range | None) -> list[TaskRow]:
        queried_ranges.append(numbers)
        return [make_task_row(RUN, n) for n in left if numbers is None or n in numbers][:limit]

    is_complete = False
    while not is_complete:
        rows, is_complete = cursors.read_next(RUN, limit, read)
        for row in rows:
            left.remove(row.n)
    return queried_ranges.count(None)


@given(st.lists(st.integers(0, 60), unique=True), st.integers(1, 7), st.integers(0, 60))
def test_no_task_is_missed_for_any_order_or_stale_cursor(left: list[int], limit: int, old: int) -> None:
    cursors = LargeRunOperationCursors()
    cursors.read_next(RUN, 1, lambda _: [make_task_row(RUN, old)])
    process_all_tasks(left, limit, cursors)
    assert left == []


def test_large_run_needs_only_two_full_scans() -> None:
    assert process_all_tasks([*range(200)], 5, LargeRunOperationCursors()) == 2

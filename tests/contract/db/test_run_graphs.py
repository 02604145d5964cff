"""The summaries of a run must be the same on every database, and must read only the tasks that have changed."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from datetime import timedelta
from itertools import pairwise
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st
from sqlalchemy import Connection

from tests.support.databases import NOW
from tests.support.run_shapes import make_mosaic, make_pipelines, simulate_run, to_groupable_tasks
from warrener.messages.usage_and_progress import RequestedResources, ResourceUsage
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, TaskChanges
from warrener_services.control_plane.db.queries.run_graphs import RunGraphQueries
from warrener_services.control_plane.db.rows.run_graphs import AttemptColumns, TaskGroupingRow, get_revision
from warrener_services.control_plane.db.rows.tasks import AttemptUsageRow, ConditionalTaskUpdate
from warrener_services.control_plane.rules.task_groups import NO_GROUP, group_tasks
from warrener_services.gateway.run_graphs import critical_path, snapshots
from warrener_services.gateway.run_graphs.reader import RunGraphReader


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (snapshots, critical_path):
        monkeypatch.setattr(module, "BLOCK_SIZE", 32)


async def test_counts_bands_and_critical_path_agree_with_the_rows(store: Store) -> None:
    shape = make_mosaic(30)
    changes = simulate_run(shape, slots=4, failure_rate=0.1)
    await store.apply(lambda _: (None, changes))
    reader, (run,) = RunGraphReader(store), changes.runs.new
    graph, timeline = await reader.get_graph(run), await reader.get_timeline(run, NOW)
    assert graph.counts == {"succeeded": len(shape)}
    for group, row in zip(graph.groups[:2], timeline.rows, strict=False):
        tasks = [task for task in changes.tasks.new if task.name.startswith(group.name)]
        failed = [attempt for attempt in changes.attempts.ended if attempt.n in {task.n for task in tasks}]
        times = [(task.ready_at, task.started_at, task.finished_at) for task in tasks]
        assert (group.size, group.retried) == (len(tasks), len(failed))
        assert (group.first_start, group.last_end) == (min(t[1] for t in times), max(t[2] for t in times))
        assert group.mean_run_s == pytest.approx(
            sum((end - start).total_seconds() for _, start, end in times) / len(tasks)
        )
        times += [(attempt.ready_at, attempt.started_at, attempt.ended_at) for attempt in failed]
        assert row.band is not None
        assert sum(row.band.failed) == len(failed) > 0
        widths_s = [end_s - start_s for start_s, end_s in pairwise(timeline.bucket_edges_s)]
        for index, values in enumerate((row.band.queued, row.band.running)):
            area_s = sum(value * width_s for value, width_s in zip(values, widths_s, strict=True))
            assert area_s == pytest.approx(sum((t[index + 1] - t[index]).total_seconds() for t in times), rel=1e-3)
    path, ends = timeline.critical_path, {task.name: task.finished_at for task in changes.tasks.new}
    names = [part.task for part in path.groups]
    assert (names[-1], shape[names[0]]) == ("view", [])
    assert all(before == max(shape[after], key=ends.__getitem__) for before, after in pairwise(names))
    assert (path.total_s, path.waiting_s) == pytest.approx((timeline.duration_s, 0.25))


async def test_only_changed_blocks_are_read_again(store: Store) -> None:
    shape = make_pipelines(30)
    changes = simulate_run(shape, until_s=10)
    reader, (run,) = RunGraphReader(store), changes.runs.new
    grouping = group_tasks(to_groupable_tasks(shape)).to_json()
    changes.tasks.groupings = [TaskGroupingRow(run.id, get_revision(run), grouping)]
    await store.apply(lambda _: (None, changes))
    counts = Counter(task.state.value for task in changes.tasks.new)
    with patch.object(
        RunGraphQueries, "count_by_group", autospec=True, side_effect=RunGraphQueries.count_by_group
    ) as read:
        for _ in range(2):
            assert (await reader.get_graph(run)).counts == counts
            assert read.call_count == 4
        update = ConditionalTaskUpdate(replace(changes.tasks.new[-1], state=TaskState.SKIPPED), TaskState.WAITING, 0)
        await store.apply(lambda _: (None, ChangeSet(tasks=TaskChanges(updated=[update]))))
        assert (await reader.get_graph(run)).counts == counts + Counter(skipped=1) - Counter(waiting=1)
        assert read.call_count == 5


async def test_timeline_fetches_far_fewer_rows_than_the_run_has_tasks(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (snapshots, critical_path):
        monkeypatch.setattr(module, "BLOCK_SIZE", 512)
    changes = simulate_run(make_mosaic(300), slots=50, failure_rate=0.1)
    await store.apply(lambda _: (None, changes))
    reader, (run,) = RunGraphReader(store), changes.runs.new
    await reader.get_graph(run)
    execute, row_counts = Connection._execute_clauseelement, list[int]()

    def execute_and_count(*args: Any, **options: Any) -> Any:
        result = execute(*args, **options).freeze()
        row_counts.append(len(result.data))
        return result()

    with patch.object(Connection, "_execute_clauseelement", execute_and_count):
        await reader.get_timeline(run, NOW)
    assert 0 < sum(row_counts) < 30 < len(changes.tasks.new) / 30


@given(st.lists(st.tuples(st.integers(0, 5), *[st.integers(0, 9).map(float)] * 3), min_size=1))
def test_times_of_a_block_are_ordered_and_split_by_group(rows: list[tuple[int, float, float, float]]) -> None:
    rows.sort(key=lambda row: (row[0], row[3]))
    members = bytes([0, 1, 0, NO_GROUP, 1, 0])
    attempts = AttemptColumns(*zip(*rows, strict=True), ["failed"] * len(rows))
    times = snapshots._build_block_times(attempts, members, range(6))
    for n, group in enumerate(members):
        expected, end_s = [], snapshots.NO_END
        for _, *given_s, own_end_s in (row for row in rows if row[0] == n and group != NO_GROUP):
            ready_s, start_s = (min(max(time_s, end_s), own_end_s) for time_s in given_s)
            expected.append((n, min(ready_s, start_s), start_s, end_s := own_end_s, "failed"))
        assert [row for row in zip(*times.by_group.get(group, ()), strict=True) if row[0] == n] == expected
        assert times.ends_s[n] == end_s


@pytest.mark.parametrize(("elapsed_s", "run_s"), [(4, None), (60, 4)], ids=["plain", "suspended"])
async def test_resources_are_summed_by_group_from_the_latest_attempts(store: Store, elapsed_s, run_s) -> None:
    shape = make_pipelines(40, ["fit"])
    changes = simulate_run(shape, durations_s=dict.fromkeys(shape, elapsed_s))
    (run,), requested = changes.runs.new, RequestedResources(cpus=2, memory_bytes=100)
    reports = [
        (n, 1, ResourceUsage(cpu_s=2, run_s=run_s, memory_bytes=n, requested=requested).model_dump_json())
        for n in range(1, 41)
    ]
    reports += [(1, 0, ResourceUsage(cpu_s=99).model_dump_json()), (0, 1, "corrupt")]
    changes.attempts.usage = [AttemptUsageRow(run.id, *report) for report in reports]
    await store.apply(lambda _: (None, changes))
    (group,) = (await RunGraphReader(store).get_resources(run)).groups
    assert (group.group, group.measured, group.cpu_s, group.mean_cpus) == ("fit", 40, 80, pytest.approx(0.5))
    assert (group.peak_memory_bytes, group.requested_memory_bytes, group.requested_cpus) == (40, 100, 2)


async def test_window_limits_the_tasks_of_a_group(store: Store) -> None:
    shape = make_pipelines(100, ["fit"])
    changes = simulate_run(shape, slots=1, durations_s=dict.fromkeys(shape, 0.98))
    await store.apply(lambda _: (None, changes))
    reader, (run,) = RunGraphReader(store), changes.runs.new
    whole = await reader.get_timeline(run, NOW + timedelta(days=1), group="fit")
    assert (len(whole.rows), whole.omitted, whole.rows[-1].task) == (61, 40, "fit_99")
    end = await reader.get_timeline(run, NOW, group="fit", from_s=99, to_s=1e9)
    assert [row.name for row in end.rows] == ["fit", "fit_97", "fit_98", "fit_99"]
    assert end.window.end_s == end.duration_s

"""Tests for the graph, the timeline and the grid of runs that a real scheduler executes."""

from __future__ import annotations

import asyncio
import json
from collections import Counter, defaultdict
from random import Random
from unittest.mock import patch

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, submit_run
from warrener.api.run_graphs import RunGraphView, RunTimelineView
from warrener.api.runs import RerunRequest
from warrener.core.errors import NotFoundError
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import RunId
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.queries.run_graphs import RunGraphQueries
from warrener_services.control_plane.db.rows.limits import LimitRow
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand
from warrener_services.control_plane.rules.task_groups import group_tasks
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes.run_commands import rerun
from warrener_services.gateway.routes.run_graphs import TimelineRequest, get_graph, get_timeline
from warrener_services.gateway.routes.tasks import ListTasksRequest, list_tasks
from warrener_services.gateway.run_graphs import snapshots
from warrener_services.gateway.run_graphs.reader import RunGraphReader
from warrener_services.gateway.web.charts.graph import lay_out_graph
from warrener_services.gateway.web.charts.timeline import render_timeline
from warrener_services.gateway.web.grids import load_sample_grid
from warrener_services.gateway.web.pages.run import load_run
from warrener_services.scheduler.lifecycle import expansion


@pytest.fixture
def worker(harness: SchedulerHarness) -> FakeWorker:
    worker = FakeWorker("a")
    harness.add_workers(worker)
    return worker


async def _read(harness: SchedulerHarness, gateway: GatewayContext, run: RunId) -> tuple[RunGraphView, RunTimelineView]:
    """Return a run's graph and timeline, and check that a gateway without a cache returns the same."""
    graph, timeline = await get_graph(run, gateway), await get_timeline(run, TimelineRequest(), gateway)
    fresh, row = RunGraphReader(harness.store), harness.get_run(run)
    assert (graph, timeline) == (await fresh.get_graph(row), await fresh.get_timeline(row, harness.now))
    assert timeline.critical_path.total_s == pytest.approx(timeline.duration_s)
    return graph, timeline


def _wait(harness: SchedulerHarness, worker: FakeWorker, seconds: int) -> None:
    for _ in range(seconds):
        harness.advance(seconds=1)
        harness.deliver(worker.heartbeat())


def _run(
    harness: SchedulerHarness, worker: FakeWorker, name: str, *, seconds: int, queued: int = 0, fails: bool = False
) -> None:
    dispatch = harness.last_dispatch(name)
    _wait(harness, worker, queued + seconds)
    outcome = {"outcome": AttemptOutcome.FAILED, "cause": "exit", "exit_code": 1} if fails else {}
    harness.deliver(worker.report(dispatch, seconds=seconds, **outcome))  # type: ignore[arg-type]


def _command(harness: SchedulerHarness, run: RunId, action: str, **detail: str) -> None:
    command = NewRunCommand(run, action, harness.now, None, json.dumps(detail) if detail else None)
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    harness.advance(seconds=1)


def _list_bars(timeline: RunTimelineView, name: str) -> list[tuple[str, float, float, str | None]]:
    (row,) = (row for row in timeline.rows if row.name == name)
    return [(bar.phase, round(bar.start_s, 3), round(bar.end_s, 3), bar.state) for bar in row.bars]


async def test_timeline_separates_queue_time_retries_and_run_time(
    harness: SchedulerHarness, gateway: GatewayContext, worker: FakeWorker
) -> None:
    retry = {"count": 1, "delay": "1.8s"}
    run = submit_run(harness, {"quick": call(), "slow": call(retries=retry), "last": call(needs=["quick", "slow"])})
    before, _ = await _read(harness, gateway, run)
    finish_call(harness, worker, "quick")
    _run(harness, worker, "slow", queued=1, seconds=2, fails=True)
    await _read(harness, gateway, run)
    _wait(harness, worker, 2)
    _run(harness, worker, "slow", seconds=3)
    _run(harness, worker, "last", queued=2, seconds=1)
    graph, timeline = await _read(harness, gateway, run)
    assert _list_bars(timeline, "slow") == [
        ("queued", 0, 1, None),
        ("running", 1, 3, "failed"),
        ("waiting", 3, 5, None),
        ("running", 5, 8, "succeeded"),
    ]
    path = timeline.critical_path
    assert (path.running_s, path.queued_s, path.waiting_s) == pytest.approx((6, 3, 2))
    assert (
        [row.name for row in timeline.rows if row.critical] == [part.task for part in path.groups] == ["slow", "last"]
    )
    assert [(group.retried, group.mean_run_s) for group in graph.groups] == [(0, 0), (1, 3), (0, 1)]
    assert before.counts != graph.counts == {"succeeded": 3}
    assert lay_out_graph(before) == lay_out_graph(graph)


async def test_retry_keeps_earlier_attempts_and_folds_the_time_in_between(
    harness: SchedulerHarness, gateway: GatewayContext, worker: FakeWorker
) -> None:
    retries = {"count": 1, "delay": "30s"}
    run = submit_run(harness, {"a": call(retries=retries), "tidy": call()}, **{"finally": ["tidy"]})
    _run(harness, worker, "a", seconds=1, fails=True)
    graph, _ = await _read(harness, gateway, run)
    assert ([group.state for group in graph.groups], graph.edges[0].condition) == (["waiting", "waiting"], "finally")
    delay_s = 0
    while harness.last_dispatch("a").attempt == 1:  # The delay has a random part.
        _wait(harness, worker, 1)
        delay_s += 1
    _run(harness, worker, "a", seconds=2)
    _run(harness, worker, "tidy", seconds=1)
    graph, timeline = await _read(harness, gateway, run)
    assert graph.counts == {"succeeded": 2}
    assert [bar[3] for bar in _list_bars(timeline, "a") if bar[0] == "running"] == ["failed", "succeeded"]
    assert [(gap.start_s, gap.end_s) for gap in timeline.gaps] == [pytest.approx((1, 1 + delay_s))]
    assert [part.group for part in timeline.critical_path.groups] == ["a", "tidy"]
    assert [bar.state for bar in timeline.critical_path.bars if bar.phase == "running"][:2] == ["failed", "succeeded"]
    assert "(for a retry after it failed)" in render_timeline(timeline, None)


async def test_queue_time_on_the_critical_path_names_the_limits_of_its_task(
    harness: SchedulerHarness, gateway: GatewayContext, worker: FakeWorker
) -> None:
    harness.transact(lambda tx: tx.limits.set(LimitRow("warehouse", 0, "anna", "", harness.now)))
    run = submit_run(harness, {"a": call(limits=["warehouse"])})
    _wait(harness, worker, 5)
    _, timeline = await _read(harness, gateway, run)
    assert "(for the limit warehouse or a worker)" in render_timeline(timeline, None)


async def test_wait_for_an_approval_is_attributed_to_that_task(
    harness: SchedulerHarness, gateway: GatewayContext, worker: FakeWorker
) -> None:
    run = submit_run(harness, {"a": call(), "publish": call(needs=["a"], approve=True)})
    _run(harness, worker, "a", seconds=2)
    _wait(harness, worker, 10)
    _, timeline = await _read(harness, gateway, run)
    parts = [(part.task, part.running_s, part.waiting_s) for part in timeline.critical_path.groups]
    assert parts == [("a", 2, 0), ("publish", 0, 10)]
    assert [(gap.start_s, gap.end_s) for gap in timeline.gaps] == [(2, 12)]
    assert (await get_timeline(run, TimelineRequest(group="publish"), gateway)).window.start_s == 0


async def test_map_counts_as_its_items_even_before_they_are_created(
    harness: SchedulerHarness, gateway: GatewayContext, worker: FakeWorker
) -> None:
    items = {"over": [*range(100)], "max_parallel": 2}
    run = submit_run(harness, {"first": call(), "m": call(needs=["first"], for_each=items)})
    before, _ = await _read(harness, gateway, run)
    assert (before.groups[1].is_map, before.groups[1].size) == (True, 1)
    finish_call(harness, worker, "first")
    _wait(harness, worker, 1)
    graph, timeline = await _read(harness, gateway, run)
    assert (graph.groups[1].counts, graph.groups[1].uncreated) == ({"waiting": 98, "dispatched": 2}, 98)
    assert lay_out_graph(before) == lay_out_graph(graph)
    assert [(row.name, row.band is not None) for row in timeline.rows] == [("first", False), ("m", True)]
    opened = await get_timeline(run, TimelineRequest(group="m"), gateway)
    listed = await list_tasks(run, ListTasksRequest(group="m"), gateway)
    assert [row.task for row in opened.rows[1:]] == [task.name for task in listed.tasks] == ["m[0]", "m[1]"]
    _command(harness, run, "cancel")
    for name in ("m[0]", "m[1]"):
        finish_call(harness, worker, name)
    _wait(harness, worker, 1)
    graph, _ = await _read(harness, gateway, run)
    assert (graph.groups[1].state, graph.groups[1].counts) == ("cancelled", {"succeeded": 2, "cancelled": 98})
    with pytest.raises(NotFoundError, match="has no group 'firts'"):
        await get_timeline(run, TimelineRequest(group="firts"), gateway)


async def test_critical_path_follows_items_through_chained_maps(
    harness: SchedulerHarness, gateway: GatewayContext, worker: FakeWorker
) -> None:
    follower = call(needs=[{"task": "a", "each": True}])
    run = submit_run(harness, {"a": call(for_each=[0, 1]), "b": follower, "z": call(needs=["b"])})
    _wait(harness, worker, 2)
    for name in ("a[0]", "a[1]", "b[1]", "b[0]", "z"):
        _run(harness, worker, name, seconds=1)
    _, timeline = await _read(harness, gateway, run)
    assert [part.task for part in timeline.critical_path.groups] == ["a[0]", "b[0]", "z"]


async def test_declared_groups_are_counted_and_listed(harness: SchedulerHarness, gateway: GatewayContext) -> None:
    tasks = {
        "a": call(group="single"),
        "m": call(group="loose", for_each=[1, 2]),
        "y": call(group="loose"),
        "z": call(),
    }
    run = submit_run(harness, tasks)
    harness.advance(seconds=1)
    graph, _ = await _read(harness, gateway, run)
    assert {group.name: group.size for group in graph.groups} == {"a": 1, "loose": 3, "z": 1}
    for group, names in {"single": ["a"], "loose": ["y", "m[0]", "m[1]"], "m": ["m[0]", "m[1]"]}.items():
        assert [task.name for task in (await list_tasks(run, ListTasksRequest(group=group), gateway)).tasks] == names


async def test_large_run_is_grouped_by_its_planner(
    harness: SchedulerHarness, gateway: GatewayContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expansion, "LARGE_RUN_TASKS", 10)
    monkeypatch.setattr(expansion, "CHUNK_ROWS", 30)
    parts = {f"part_{n}": call() for n in range(70)}
    run = submit_run(harness, {**parts, "m": call(needs=[{"task": "part_0", "on": "failed"}], for_each=[1])})
    with monkeypatch.context() as context:
        context.delattr(RunGraphQueries, "list_groupable_tasks")
        states = set()
        for _ in range(5):
            harness.advance(seconds=1)
            graph, _ = await _read(harness, gateway, run)
            if graph.groups:
                assert {group.name: sum(group.counts.values()) for group in graph.groups} == {"part": 70, "m": 1}
                states.add(harness.get_run(run).state)
    assert states == {"accepted", "running"}
    stored = harness.transact(lambda tx: tx.graphs.get_stored_grouping(run))
    assert stored is not None
    assert stored.grouping == group_tasks(harness.transact(lambda tx: tx.graphs.list_groupable_tasks(run))).to_json()


async def _rerun(harness: SchedulerHarness, gateway: GatewayContext, run: RunId) -> RunId:
    async with asyncio.TaskGroup() as tasks:
        writer = tasks.create_task(gateway.submission_writer.run())
        linked = await rerun(run, RerunRequest(), gateway)
        writer.cancel()
    harness.notice_new_runs()
    return RunId(linked.id)


def _submit_lanes(harness: SchedulerHarness) -> RunId:
    """Submit a run in which four samples with two lanes each pass through two steps."""
    lanes = {"over": [f"{sample},{lane}" for sample in ("Ab", "aC", "d_", "e") for lane in (1, 2)], "key": "item"}
    tasks = {"align": call(for_each=lanes), "sort": call(needs=[{"task": "align", "each": True}])}
    run = submit_run(harness, tasks)
    harness.advance(seconds=1)
    return run


@pytest.mark.parametrize("seed", range(3))
async def test_grid_agrees_with_the_task_list_through_failures_and_a_rerun(
    harness: SchedulerHarness, gateway: GatewayContext, worker: FakeWorker, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(snapshots, "BLOCK_SIZE", 4)
    rng, run = Random(seed), _submit_lanes(harness)
    for failure_rate in (0.3, 0):
        if harness.get_run(run).is_finished:
            run = await _rerun(harness, gateway, run)
        while True:
            _wait(harness, worker, 1)
            items = [task for task in (await list_tasks(run, ListTasksRequest(), gateway)).tasks if "[" in task.name]
            expected = defaultdict[tuple[str, str], Counter[str]](Counter)
            for item in items:
                step, sample, _ = item.name.replace("[", ",").split(",")
                expected[sample, step][item.state] += 1
            grid, total = await load_sample_grid(gateway, await load_run(gateway, run), "", 0)
            assert {
                (row.sample, step): cell.counts for row in grid.rows for step, cell in row.cells.items()
            } == expected
            assert (total, grid.columns) == (4, ["align", "sort"])
            failed = {sample for (sample, _), counts in expected.items() if counts["failed"]}
            assert {row.sample for row in grid.rows[: len(failed)] if row.note == "no"} == failed
            if harness.get_run(run).is_finished:
                break
            name = rng.choice([item.name for item in items if item.state == "dispatched"])
            finish_call(harness, worker, name, code=int(rng.random() < failure_rate))
    assert {item.state for item in items} == {"succeeded"}


async def test_grid_shows_the_error_of_the_first_failed_column(
    harness: SchedulerHarness, gateway: GatewayContext, worker: FakeWorker
) -> None:
    tasks = {"pre": call(), "first": call(needs=["pre"], for_each=[0]), "second": call(for_each=[0])}
    run = submit_run(harness, tasks)
    finish_call(harness, worker, "pre")
    _wait(harness, worker, 1)
    for name in ("first[0]", "second[0]"):
        harness.deliver(worker.report(harness.last_dispatch(name), AttemptOutcome.FAILED, cause="exit", message=name))
    grid, _ = await load_sample_grid(gateway, await load_run(gateway, run), "", 0)
    assert (grid.columns, [row.note for row in grid.rows]) == (["first", "second"], ["first[0]"])


async def test_grid_is_searched_and_paged_without_reading_unchanged_items_again(
    harness: SchedulerHarness, gateway: GatewayContext
) -> None:
    run = await load_run(gateway, _submit_lanes(harness))
    await load_sample_grid(gateway, run, "", 0)
    with patch.object(RunGraphQueries, "list_items", side_effect=AssertionError):
        pages = [await load_sample_grid(gateway, run, *query) for query in [("A", 0), ("a", 1), ("_", 0), ("", 9)]]
    assert [([row.sample for row in grid.rows], total) for grid, total in pages] == [
        (["Ab", "aC"], 2),
        (["aC"], 2),
        (["d_"], 1),
        ([], 4),
    ]

"""Tests that samples finish one after another, with or without `max_parallel`, and that runs take no longer for it."""

from __future__ import annotations

import heapq
from collections.abc import Mapping, Sequence
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from benchmarks.list_scheduling import simulate_list_scheduling_s
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, submit_run
from warrener.model.task_kinds import TaskKind

LIMITS = ["slots", "max_parallel"]


def follow(task: str, **fields: Any) -> dict[str, Any]:
    return call(needs=[{"task": task, "each": True}], **fields)


def build_chain(samples: int, steps_s: Sequence[int]) -> dict[str, Any]:
    tasks = {"s0": call(for_each=[*range(samples)], expected_duration=steps_s[0])}
    for n in range(1, len(steps_s)):
        tasks[f"s{n}"] = follow(f"s{n - 1}", expected_duration=steps_s[n])
    return tasks


def simulate(tasks: Mapping[str, Any], slots: int, limit: str = "slots") -> tuple[list[str], float]:
    """Run tasks that take as long as they declare. Return their names in the order of starting, and the makespan."""
    harness = SchedulerHarness()
    worker = FakeWorker("worker", slots=slots if limit == "slots" else 100)
    harness.add_workers(worker)
    run = submit_run(harness, dict(tasks), {"max_parallel": slots} if limit == "max_parallel" else None)
    start = harness.now
    running: list[tuple[int, int]] = []
    started = 0
    now_ms = 0
    while not harness.get_run(run).is_finished:
        for _ in range(3):
            harness.advance(seconds=0)
        while started < len(harness.dispatches) and len(running) < slots:
            name = harness.dispatches[started].task_name.partition("[")[0]
            heapq.heappush(running, (now_ms + 1_000 * tasks[name]["expected_duration"], started))
            started += 1
        now_ms = running[0][0]
        ended = []
        while running and running[0][0] == now_ms:
            ended.append(harness.dispatches[heapq.heappop(running)[1]])
        harness.now = start + timedelta(milliseconds=now_ms)
        harness.deliver(worker.heartbeat(), *map(worker.report, ended))
    return [dispatch.task_name for dispatch in harness.dispatches], now_ms / 1_000


@pytest.mark.parametrize("limit", LIMITS)
def test_sample_goes_through_all_steps_before_the_next_one_begins(limit: str) -> None:
    order, _ = simulate(build_chain(2, [1, 1, 1]), 1, limit)
    assert order == ["s0[0]", "s1[0]", "s2[0]", "s0[1]", "s1[1]", "s2[1]"]


@pytest.mark.parametrize("limit", LIMITS)
def test_first_steps_of_two_branches_take_turns(limit: str) -> None:
    tasks = {
        "a": call(for_each=[0, 1], expected_duration=3),
        "b": call(for_each=[0, 1], expected_duration=1),
        "c": call(needs=[{"task": name, "each": True} for name in "ab"], expected_duration=1),
    }
    order, _ = simulate(tasks, 1, limit)
    assert [name[2] for name in order] == [*"000111"]


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize(("priority", "expected"), [(3, ["a[0]", "a[1]", "b[0]"]), (5, ["a[0]", "b[0]", "a[1]"])])
def test_priority_of_the_second_step_decides(limit: str, priority: int, expected: list[str]) -> None:
    tasks = {"a": call(for_each=[0, 1], expected_duration=1), "b": follow("a", expected_duration=1, priority=priority)}
    assert simulate(tasks, 1, limit)[0][:3] == expected


def test_max_parallel_releases_tasks_by_priority_and_then_by_critical_path() -> None:
    tasks = {
        "short": call(expected_duration=1),
        "long": call(expected_duration=2),
        "high": call(expected_duration=1, priority=5),
        "highest": call(expected_duration=1, priority=6),
    }
    assert simulate(tasks, 1, "max_parallel")[0] == ["highest", "high", "long", "short"]


def test_side_step_runs_beside_the_slow_task_that_does_not_need_it() -> None:
    tasks = {
        "align": call(for_each=[*range(8)], expected_duration=1),
        "check": follow("align", expected_duration=1),
        "merge": call(needs=["align"], expected_duration=8),
    }
    assert simulate(tasks, 2)[1] == 12


def list_schedule_s(samples: int, steps_s: Sequence[int], slots: int) -> float:
    needs: list[list[int]] = [[] for _ in range(samples * len(steps_s))]
    for sample in range(samples):
        for before, after in pairwise(range(sample, len(needs), samples)):
            needs[after].append(before)
    return simulate_list_scheduling_s(needs, [step_s for step_s in steps_s for _ in range(samples)], slots)


@pytest.mark.expensive
@settings(max_examples=20, deadline=None)
@given(
    st.integers(1, 14), st.lists(st.integers(1, 5), min_size=2, max_size=4), st.integers(2, 4), st.sampled_from(LIMITS)
)
@example(3, [1, 1], 2, "slots")
@example(9, [2, 2, 2, 2], 4, "max_parallel")
def test_chain_takes_hardly_longer_than_with_list_scheduling(
    samples: int, steps_s: list[int], slots: int, limit: str
) -> None:
    _, makespan_s = simulate(build_chain(samples, steps_s), slots, limit)
    assert makespan_s < list_schedule_s(samples, steps_s, slots) + max(steps_s)


def test_reader_of_temporary_files_keeps_the_place_of_their_producer(harness: SchedulerHarness) -> None:
    worker = FakeWorker("worker", TaskKind.JOB, slots=1)
    harness.add_workers(worker)
    tasks = {
        "write": job(for_each=["a", "b"], outputs=["big/{{ item }}"], temporary=True, cache=False),
        "read": job(inputs=["big/{{ item }}"], cache=False),
    }
    submit_run(harness, tasks)
    harness.advance(seconds=2)
    submit_run(harness, {"other": job()}, {"key": "other"})
    harness.advance(seconds=2)
    harness.deliver(worker.report(harness.grant(worker, harness.dispatches[0])))
    assert [dispatch.task_name for dispatch in harness.dispatches[:2]] == ["write[a]", "read[a]"]

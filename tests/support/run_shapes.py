"""Workflows of typical shapes, and the database rows that their runs would leave behind."""

from __future__ import annotations

import heapq
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from random import Random
from typing import Any

from tests.support.databases import NOW, make_run_row, make_task_row
from warrener.model.run_states import RunState
from warrener.model.task_states import FINAL_TASK_STATES, TaskState
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.changes import AttemptChanges, ChangeSet, RunChanges, TaskChanges
from warrener_services.control_plane.db.rows.tasks import EndedAttemptRow
from warrener_services.control_plane.rules.task_groups import GroupableTask

Shape = Mapping[str, Sequence[str]]
"""The names of each task's dependencies, by the task's name."""


def make_chain(length: int) -> Shape:
    return {f"step{n}": [f"step{n - 1}"] if n else [] for n in range(length)}


def make_independent(count: int) -> Shape:
    return {f"check_{n}": [] for n in range(count)}


def make_pipelines(count: int, stages: Sequence[str] = ("fetch", "clean", "align", "score")) -> Shape:
    """Return parallel pipelines between a first and a last task. The tasks of one pipeline are numbered together."""
    shape: dict[str, Sequence[str]] = {"split": []}
    for n in range(count):
        names = [f"{stage}_{n}" for stage in stages]
        shape |= {name: [need] for name, need in zip(names, ["split", *names], strict=False)}
    return shape | {"merge": [f"{stages[-1]}_{n}" for n in range(count)]}


def make_mosaic(count: int) -> Shape:
    """Return a workflow that assembles overlapping images, with eight levels and edges that skip some."""
    images = [f"project_{n}" for n in range(count)]
    overlaps = {f"diff_{n}": images[n : n + 2] for n in range(count - 1)}
    corrected = {f"correct_{n}": [image, "model"] for n, image in enumerate(images)}
    middle = {"concat": [*overlaps], "model": ["concat"]}
    last = {"table": [*corrected], "add": [*corrected, "table"], "view": ["add"]}
    return {**{image: [] for image in images}, **overlaps, **middle, **corrected, **last}


def to_groupable_tasks(shape: Shape) -> list[GroupableTask]:
    numbers, policy = {name: n for n, name in enumerate(shape)}, parse_policy("{}")
    return [
        GroupableTask(n, name, "job", policy, False, [numbers[need] for need in needs], {})
        for n, (name, needs) in enumerate(shape.items())
    ]


def simulate_run(
    shape: Shape,
    *,
    slots: int = 16,
    durations_s: Mapping[str, float] | None = None,
    failure_rate: float = 0,
    until_s: float = float("inf"),
    seed: int = 0,
    **run_fields: Any,
) -> ChangeSet:
    """Return the rows of a run that was accepted at `NOW`, and whose tasks started in the order of their readiness.

    Args:
        shape: The tasks.
        slots: How many tasks run at once.
        durations_s: The run time of each task. By default, it is random.
        failure_rate: The probability that a task's first attempt fails. Its second attempt succeeds.
        until_s: The age at which to stop the simulation.
        seed: The seed of the random numbers.
        **run_fields: Further fields of the run's row.
    """
    rng, run, tasks = Random(seed), make_run_row(**run_fields), to_groupable_tasks(shape)
    rows = [make_task_row(run.id, task.n, name=task.name, state=TaskState.WAITING, ready_at=None) for task in tasks]
    successors, unmet = defaultdict[int, list[int]](list), [len(task.needs) for task in tasks]
    for task in tasks:
        for need in task.needs:
            successors[need].append(task.n)
    ready, running, ended = deque[int](), list[tuple[float, int]](), list[EndedAttemptRow]()

    def at(time_s: float) -> datetime:
        return NOW + timedelta(seconds=time_s)

    def make_ready(n: int) -> None:
        rows[n].state, rows[n].ready_at, rows[n].queued_at, rows[n].started_at = TaskState.READY, now, now, None
        ready.append(n)

    now_s, now = 0.25, at(0.25)
    for task in tasks:
        if not task.needs:
            make_ready(task.n)
    while ready or running:
        while ready and len(running) < slots:
            row = rows[ready.popleft()]
            row.state, row.attempt, row.started_at = TaskState.RUNNING, row.attempt + 1, at(now_s + 0.02)
            run_s = durations_s[row.name] if durations_s else rng.lognormvariate(1, 0.5)
            heapq.heappush(running, (now_s + 0.02 + run_s, row.n))
        now_s, n = heapq.heappop(running)
        if now_s > until_s:
            break
        row, now = rows[n], at(now_s)
        if row.attempt == 1 and rng.random() < failure_rate:
            ended.append(
                EndedAttemptRow(run.id, n, 1, "retry", "w", row.started_at, row.started_at, now, ready_at=row.ready_at)
            )
            row.tries = 1
            make_ready(n)
            continue
        row.state, row.finished_at = TaskState.SUCCEEDED, now
        for successor in successors[n]:
            unmet[successor] -= 1
            if not unmet[successor]:
                make_ready(successor)
    run.tasks, run.unfinished = len(rows), sum(row.state not in FINAL_TASK_STATES for row in rows)
    run.state, run.finished_at = (RunState.RUNNING, None) if run.unfinished else (RunState.SUCCEEDED, now)
    needs = [(run.id, need, task.n, None) for task in tasks for need in task.needs]
    return ChangeSet(
        runs=RunChanges(new=[run]), tasks=TaskChanges(new=rows, new_needs=needs), attempts=AttemptChanges(ended=ended)
    )

"""Write large runs and long histories directly to a database, much faster than running them.

The tasks come from the real planner and are stored by the real change writer. Only their execution is computed here.
The database must already have its tables, and may be SQLite or PostgreSQL.
"""

from __future__ import annotations

import heapq
import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any, Literal

from warrener.formats.json_utils import dump_json
from warrener.messages.files import TaskFiles
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import InstanceId, RunId, WorkerName
from warrener.model.run_states import RunState
from warrener.model.task_states import FINAL_TASK_STATES, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.scheduling.maps import MIN_ACTIVE_ITEMS
from warrener.workflows.planning.definition import WorkflowDefinition, _compute_digest
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import (
    AttemptChanges,
    ChangeSet,
    MapTaskChanges,
    RunChanges,
    TaskChanges,
)
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow, MapTaskRow
from warrener_services.control_plane.db.rows.run_graphs import TaskGroupingRow
from warrener_services.control_plane.db.rows.runs import RunRow, build_annotations
from warrener_services.control_plane.db.rows.tasks import DependencyEdge, EndedAttemptRow, TaskRow
from warrener_services.control_plane.rules.stored_spec import StoredSpec
from warrener_services.control_plane.runs.run_admission import build_definition_row, build_run_row
from warrener_services.scheduler.lifecycle.expansion import RunExpansionInput, plan_in_chunks
from warrener_services.scheduler.lifecycle.maps import get_item_policy

Shape = Literal["map", "graph"]
Outcome = Literal["succeeded", "failed", "running"]

OWNERS = ("ada", "grace", "kenji", "noor", "tomas")
WORKFLOWS = ("daily-sales", "satellite-ingest", "blast-search", "thumbnails", "model-sweep", "variant-calling")
RARE = "rare"
"""An owner, a workflow, a tag and a value of the parameter `region` that only a few old runs of a history have."""

_MEAN_SECONDS = {"prepare": 40, "project": 90, "compare": 25, "fit": 240, "correct": 45, "render": 70, "mosaic": 180}
_SLOTS_PER_WORKER = 16
_BATCH_SIZE = 20_000
_RUNS_WITH_TASKS = 500


def build_large_workflow(task_count: int, shape: Shape) -> dict[str, Any]:
    """Return a workflow of `task_count` tasks, at least 9, whose jobs need the target `hpc`.

    The `map` is `prepare`, the map `render` with its items, and `mosaic`. The `graph` is shaped like Montage:
    `prepare`, many `project-N`, many `compare-N` that each need two of them, `fit`, many `correct-N`, and `mosaic`.
    """

    def job(command: str, *needs: str) -> dict[str, Any]:
        # The tasks of a stage have the same command, because the planner then has to validate only one of them.
        return {"needs": list(needs), "argv": command.split(), "target": "hpc"}

    tasks = {"prepare": job("prepare")}
    if shape == "map":
        tiles = [f"tile-{n}" for n in range(task_count - 3)]
        tasks["render"] = job("render {{item}}", "prepare") | {"for_each": tiles}
        tasks["mosaic"] = job("mosaic", "render")
    else:
        width = (task_count - 1) // 3
        pairs = range(task_count - 3 - 2 * width)
        tasks |= {f"project-{n}": job("project", "prepare") for n in range(width)}
        tasks |= {f"compare-{n}": job("compare", f"project-{n}", f"project-{(n + 1) % width}") for n in pairs}
        tasks["fit"] = job("fit", *(f"compare-{n}" for n in pairs))
        tasks |= {f"correct-{n}": job("correct", "fit", f"project-{n}") for n in range(width)}
        tasks["mosaic"] = job("mosaic", *(f"correct-{n}" for n in range(width)))
    return {"workflow": f"sky-survey-{shape}", "defaults": {"retries": 1}, "tasks": tasks}


async def write_large_run(
    store: Store, task_count: int, shape: Shape = "map", outcome: Outcome = "succeeded", *, now: datetime | None = None
) -> RunId:
    """Write a run of `build_large_workflow`, and return its ID.

    Its tasks have queued for a limited number of slots, and one in 200 has been retried. In a `failed` run, one in 100
    tasks of the last wide stage has failed. In a `running` run, half of the tasks have finished. A scheduler will find
    no workers for such a run, so it makes no progress.

    Args:
        store: The database.
        task_count: The number of tasks, including map items.
        shape: The shape of the workflow.
        outcome: The state of the run.
        now: The time at which the run has ended, or is half finished. The default is the current time.
    """
    now = now or datetime.now(UTC)
    rng = Random(f"{task_count} {shape} {outcome} {now}")
    # Planning parses the whole workflow. To avoid doing that twice, the run's row is built from a small one.
    workflow, small = build_large_workflow(task_count, shape), WorkflowDefinition.parse(build_large_workflow(9, shape))
    definition = replace(small, definition=workflow, digest=_compute_digest(workflow))
    request = RunSubmission(key=f"survey-{rng.getrandbits(32):08x}")
    run = build_run_row("kenji", definition, request, now=now, shards=await _count_shards(store), rng=rng)
    rows = _plan(run, definition)
    timeline = _Timeline(rows, slots=max(4, min(task_count // 25, 800)), has_failures=outcome == "failed")
    ends_s = sorted(times.end_s for times in timeline.times.values())
    elapsed_s = ends_s[len(ends_s) // 2 if outcome == "running" else -1]
    run.accepted_at = now - timedelta(seconds=elapsed_s)
    changes = timeline.build_changes(run, elapsed_s)
    changes.runs.definitions = [build_definition_row(definition)]
    await store.transact(lambda tx: _write(tx, changes))
    return run.id


async def write_run_history(store: Store, run_count: int, *, now: datetime | None = None) -> None:
    """Write finished runs that are spread evenly over the year before `now`.

    They have the `OWNERS` and `WORKFLOWS`, of which the first are the most frequent, and the parameters `day` and
    `region`. About 4% have failed and 1% were cancelled. Every tenth has the tag `nightly`. The runs 10, 20 and 30,
    counted from the oldest, have `RARE` for everything. To save time, only the newest 500 runs have task rows.
    """
    now = now or datetime.now(UTC)
    shards, rng, year = await _count_shards(store), Random(str(now)), timedelta(days=365)
    body = {
        "params": {"day": {"type": "string"}, "region": "north"},
        "tasks": {"render": {"argv": ["render", "{{ params.day }}", "{{ params.region }}"]}},
    }
    definitions = {name: WorkflowDefinition.parse({"workflow": name, **body}) for name in (*WORKFLOWS, RARE)}
    stored = [build_definition_row(definition) for definition in definitions.values()]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(definitions=stored))))
    prefix = f"{rng.getrandbits(32):08x}"

    def add_run(number: int, changes: ChangeSet) -> RunRow:
        accepted_at = now - timedelta(hours=1) - year * (1 - number / run_count)
        owner, workflow = (names[int(rng.random() ** 2 * len(names))] for names in (OWNERS, WORKFLOWS))
        region, tags = rng.choice(("north", "south", "east", "west")), ["nightly"] * (number % 10 == 0)
        if number in (10, 20, 30):
            owner, workflow, region, tags = RARE, RARE, RARE, [RARE]
        request = RunSubmission(key=f"{prefix}-{number}", params={"day": str(accepted_at.date()), "region": region})
        run = build_run_row(owner, definitions[workflow], request, now=accepted_at, shards=shards, rng=rng)
        luck = rng.random()
        run.state = RunState.FAILED if luck < 0.04 else RunState.CANCELLED if luck < 0.05 else RunState.SUCCEEDED
        run.tasks, run.failed, run.cancelled = 1, int(run.state == "failed"), int(run.state == "cancelled")
        run.finished_at = accepted_at + timedelta(seconds=20 + 1800 * rng.random() ** 3)
        changes.runs.annotations += build_annotations(run.id, tags, "")
        return run

    for first in range(0, run_count, _BATCH_SIZE):
        changes = ChangeSet()
        changes.runs.new = [add_run(n, changes) for n in range(first, min(run_count, first + _BATCH_SIZE))]
        with_tasks = changes.runs.new[max(0, run_count - _RUNS_WITH_TASKS - first) :]
        changes.tasks.new = [_build_only_task(run, definitions[run.workflow]) for run in with_tasks]
        await store.transact(lambda tx, changes=changes: _write(tx, changes))  # type: ignore[misc]


async def _count_shards(store: Store) -> int:
    return len(await store.read(lambda tx: tx.shards.list_all()))


def _write(tx: Transaction, changes: ChangeSet) -> None:
    """Write a change set. SQLite gets a larger cache meanwhile, because the indexes are updated in random order."""
    connection = tx._connection
    if connection.dialect.name != "sqlite":
        tx.write(changes)
        return
    previous = connection.exec_driver_sql("PRAGMA cache_size").scalar()
    connection.exec_driver_sql("PRAGMA cache_size = -500000")
    tx.write(changes)
    connection.exec_driver_sql(f"PRAGMA cache_size = {previous}")


@dataclass
class _PlannedRows:
    tasks: list[TaskRow] = field(default_factory=list)
    needs: list[DependencyEdge] = field(default_factory=list)
    item_chunks: list[MapItemChunkRow] = field(default_factory=list)
    groupings: list[TaskGroupingRow] = field(default_factory=list)


def _plan(run: RunRow, definition: WorkflowDefinition) -> _PlannedRows:
    rows = _PlannedRows()
    for chunk in plan_in_chunks(RunExpansionInput(run, dump_json(definition.definition), {}, (), run.accepted_at)):
        rows.tasks += chunk.tasks
        rows.needs += chunk.needs
        rows.item_chunks += chunk.items
        rows.groupings += [chunk.grouping] if chunk.grouping else []
    rows.tasks.sort(key=lambda task: task.n)
    return rows


def _build_only_task(run: RunRow, definition: WorkflowDefinition) -> TaskRow:
    (task,) = _plan(run, definition).tasks
    assert run.finished_at is not None
    _start(task, run.accepted_at, run.accepted_at + timedelta(seconds=2), slot=run.shard)
    _finish(task, run.finished_at, TaskState(run.state.value))
    return task


def _start(task: TaskRow, ready_at: datetime, started_at: datetime, slot: int) -> None:
    task.state, task.attempt, task.unmet_needs = TaskState.RUNNING, task.attempt + 1, 0
    task.ready_at = task.queued_at = ready_at
    task.dispatched_at = task.started_at = started_at
    task.worker, task.instance_id = WorkerName(f"job-hpc-{slot // _SLOTS_PER_WORKER + 1:02}"), InstanceId("0" * 16)


def _finish(task: TaskRow, finished_at: datetime, state: TaskState) -> None:
    task.state, task.finished_at = state, finished_at
    if state is TaskState.SUCCEEDED:
        task.output, task.exit_code = '{"exit_code":0}', 0
        task.files = TaskFiles(input_digest="0").text
    elif state is TaskState.FAILED:
        task.cause, task.exit_code, task.message = "exit", 1, "exited with code 1: the image has no valid pixels"
        task.excused = task.policy.allow_failure or None
    else:
        task.cause = "cancelled"


@dataclass(frozen=True, slots=True)
class _TaskTimes:
    """When a task becomes ready, starts and ends, in seconds since the start of its run."""

    ready_s: float
    start_s: float
    end_s: float
    slot: int = 0


class _Timeline:
    """The execution of a run on a fixed number of slots, in the order of its tasks."""

    def __init__(self, rows: _PlannedRows, *, slots: int, has_failures: bool) -> None:
        self.times: dict[int, _TaskTimes] = {}
        self._rows = rows
        self._rng = Random(0)
        self._free_slots = [(0.0, slot) for slot in range(slots)]
        self._upstream: dict[int, list[int]] = defaultdict(list)
        for _, upstream, n, _ in rows.needs:
            self._upstream[n].append(upstream)
        self._items: list[TaskRow] = []
        for task in rows.tasks:
            ready_s = max((self.times[n].end_s for n in self._upstream[task.n]), default=0.0)
            if task.for_each:
                self._items = list(_build_items(task, len(rows.tasks), rows.item_chunks))
                self._schedule_map(task, ready_s, window=max(MIN_ACTIVE_ITEMS, 2 * slots))
            else:
                self._schedule(task, ready_s)
        last_stage = self._items or [task for task in rows.tasks if task.name.startswith("correct-")]
        self._failing = {task.n for task in last_stage[1::100]} if has_failures else set()

    def _schedule(self, task: TaskRow, ready_s: float) -> None:
        free_s, slot = self._free_slots[0]
        start_s = max(ready_s, free_s) + self._rng.uniform(0.05, 1.5)
        mean_s = _MEAN_SECONDS[task.name.partition("[")[0].partition("-")[0]]
        self.times[task.n] = _TaskTimes(ready_s, start_s, start_s + mean_s * self._rng.lognormvariate(0, 0.35), slot)
        heapq.heapreplace(self._free_slots, (self.times[task.n].end_s, slot))

    def _schedule_map(self, task: TaskRow, ready_s: float, window: int) -> None:
        """Schedule the items of a map. The scheduler creates them gradually, `window` items ahead of the workers."""
        for index, item in enumerate(self._items):
            self._schedule(item, ready_s if index < window else self.times[item.n - window].start_s)
        self.times[task.n] = _TaskTimes(ready_s, ready_s, max(self.times[item.n].end_s for item in self._items))

    def build_changes(self, run: RunRow, elapsed_s: float) -> ChangeSet:
        """Return the rows of the run as they are `elapsed_s` after its start."""
        items = [item for item in self._items if self.times[item.n].ready_s <= elapsed_s]
        retried: list[EndedAttemptRow] = []
        maps = []
        for item in items:
            self._advance(item, run, elapsed_s, retried)
        for task in self._rows.tasks:
            if task.for_each:
                maps.append(self._advance_map(task, items, run, elapsed_s))
            elif self._failing and task.name == "mosaic":
                task.state, task.message = TaskState.UPSTREAM_FAILED, "it needs a task that has failed"
                task.finished_at = _add_seconds(run, self.times[task.n].ready_s)
            else:
                self._advance(task, run, elapsed_s, retried)
        tasks = [*self._rows.tasks, *items]
        run.tasks, run.unfinished = len(tasks), sum(task.state not in FINAL_TASK_STATES for task in tasks)
        run.failed = sum(task.has_failed for task in self._rows.tasks)
        run.state = RunState.RUNNING if run.unfinished else RunState.FAILED if run.failed else RunState.SUCCEEDED
        if not run.unfinished:
            run.finished_at = max(task.finished_at for task in tasks if task.finished_at)
        return ChangeSet(
            runs=RunChanges(new=[run]),
            tasks=TaskChanges(new=tasks, new_needs=self._rows.needs, groupings=self._rows.groupings),
            maps=MapTaskChanges(new=maps, new_items=self._rows.item_chunks),
            attempts=AttemptChanges(ended=retried),
        )

    def _advance(self, task: TaskRow, run: RunRow, elapsed_s: float, retried: list[EndedAttemptRow]) -> None:
        times = self.times[task.n]
        task.unmet_needs = sum(self.times[n].end_s > elapsed_s for n in self._upstream.get(task.n, ()))
        if task.unmet_needs:
            return
        ready_at, started_at = _add_seconds(run, times.ready_s), _add_seconds(run, times.start_s)
        if times.start_s > elapsed_s:
            task.state, task.ready_at, task.queued_at = TaskState.READY, ready_at, ready_at
            return
        _start(task, ready_at, started_at, times.slot)
        if times.end_s > elapsed_s:
            task.due_at = _add_seconds(run, elapsed_s) + timedelta(days=30)  # The lease does not expire.
            return
        if task.n % 200 == 7 or task.n in self._failing:
            failed_at = _add_seconds(run, (2 * times.start_s + times.end_s) / 3)
            retried.append(
                EndedAttemptRow(
                    run.id, task.n, 1, TaskTransition.RETRY, task.worker, started_at, started_at, failed_at,
                    cause="exit", message="exited with code 74: stale file handle", exit_code=74,
                )
            )  # fmt: skip
            task.tries = 1
            _start(task, failed_at, failed_at + timedelta(seconds=1), times.slot)
        state = TaskState.FAILED if task.n in self._failing else TaskState.SUCCEEDED
        _finish(task, _add_seconds(run, times.end_s), state)

    def _advance_map(self, task: TaskRow, items: Sequence[TaskRow], run: RunRow, elapsed_s: float) -> MapTaskRow:
        times, size = self.times[task.n], len(self._items)
        ended, failed = sum(item.state in FINAL_TASK_STATES for item in items), sum(item.has_failed for item in items)
        task.state, task.unmet_needs = TaskState.DEFERRED, 0
        if ended == size:
            task.state, task.finished_at = TaskState.SUCCEEDED, _add_seconds(run, times.end_s)
            if failed:
                task.state, task.message = TaskState.FAILED, f"{failed:,} of its {size:,} items failed"
        return MapTaskRow(
            run.id, task.n, run.shard, self._items[0].n, size, len(items), ended, failed, is_open=ended < size,
            succeeded=sum(item.state is TaskState.SUCCEEDED for item in items),
        )  # fmt: skip


def _build_items(task: TaskRow, first: int, chunks: Sequence[MapItemChunkRow]) -> Iterator[TaskRow]:
    """Yield a row for each item of a map, numbered from `first`."""
    policy = get_item_policy(task)
    items = (key for chunk in sorted(chunks, key=lambda chunk: chunk.first) for key, *_ in json.loads(chunk.items))
    for n, item in enumerate(items, start=first):
        spec: Mapping[str, Any] = {"argv": [task.name, item], "target": "hpc"}
        yield replace(
            task, n=n, name=f"{task.name}[{item}]", spec=StoredSpec.from_fields(spec), templated=False, policy=policy,
            fanout=0, unmet_needs=0, parent=task.n, role=TaskRole.ITEM, flags=TaskFlag.NONE,
        )  # fmt: skip


def _add_seconds(run: RunRow, seconds: float) -> datetime:
    return run.accepted_at + timedelta(seconds=seconds)

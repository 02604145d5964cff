"""Deletes temporary outputs after their last reader, and creates them again for a reader that must run.

The task that wrote the files, their *producer*, stays succeeded throughout, so its result remains available and no
dependency has to be counted again. Its flags say what has become of the files. The work is done by *helper* tasks,
which have the producer as their parent and no edges. A producer has at most one unfinished helper.

- `P[delete][]` replaces the files with placeholders (`warrener.fs.temporary_files`).
- `P[check][]` finds out whether they still exist. A later run may have taken them while this one was finished.
- `P[recreate]` runs the producer's job again, and keeps only the temporary outputs.

A reader is held just before its job would be queued, which is after its cache lookup, until it has all of its files.
The same applies to a recreating helper, which is how a chain of temporary files is created again. A file is kept while
a reader has not succeeded, and also while a reader may have to run again for a deleted output of its own.

If the new files differ from the deleted ones, they are discarded, because other tasks have results that derive from the
old ones. The producer and everything downstream of it are then rerun with an ordinary `rerun` command.
"""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Iterator, Sequence
from datetime import timedelta

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json, dump_json
from warrener.core.run_states import COUNTS_AS_FAILED, RunState
from warrener.core.task_kinds import DELETE_SUFFIX, RECREATE_SUFFIX, TaskKind
from warrener.core.task_queues import TaskQueue
from warrener.core.task_states import FINAL_TASK_STATES, DeferredWaitType, TaskFlag, TaskState, TaskTransition
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.fs.job_files import may_overlap
from warrener.messages.cache import TEMPORARY_FIELD, TemporaryOutputsRequest
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.planning.unresolved_spec import parse_unresolved_spec, resolve_spec
from warrener_services.scheduler.lifecycle.environments import check_environment, load_environment_task
from warrener_services.scheduler.lifecycle.expansion import LARGE_RUN_TASKS
from warrener_services.scheduler.lifecycle.helper_tasks import add_helper
from warrener_services.scheduler.lifecycle.maps import get_map_row
from warrener_services.scheduler.state.runs import TemporaryFileGraph
from warrener_services.scheduler.tick.tick import Tick

IRREPRODUCIBLE_FIELD = "irreproducible"
"""The field of a `rerun` command that selects the producers whose temporary outputs came out differently."""
_CHECK_SUFFIX = "[check][]"
_RECHECK_DELAY = timedelta(seconds=1)
_ABSENT = TaskFlag.TEMPORARY_DELETED | TaskFlag.TEMPORARY_UNCHECKED
_DONE_STATES = (TaskState.SUCCEEDED, TaskState.SKIPPED)
_RECREATE_POLICY = {
    "allow_failure": True, "has_temporary_outputs": False, "uses_events": False, "handles_failure": False,
    "is_finally": False, "sets_result": False, "abort_on": None,
    "approve": None, "delay_s": None, "start_timeout_s": None,
}  # fmt: skip
"""What distinguishes the policy of a recreating helper from that of its producer."""


def is_helper(row: TaskRow) -> bool:
    """Return whether a task only deletes, checks or recreates the temporary outputs or environment of its parent."""
    return TaskFlag.TEMPORARY_HELPER in row.flags and row.parent is not None  # A corrupt row may have any flags.


def check_helper_environment(tick: Tick, row: TaskRow) -> bool:
    """Make a recreating helper wait while its environment is rebuilt, and return whether a task may proceed."""
    if not row.tries or not is_helper(row) or (builder := load_environment_task(tick, row)) is None:
        return True
    if not check_environment(tick, row):
        return False
    spec = row.parse_spec() | {"environment": json.loads(builder.output or "null")}  # Its path may have changed.
    tick.tasks.replace_spec(row, dump_json(spec), templated=False)
    return True


def check_temporary_inputs(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task has the temporary files that it reads. If not, make it wait for them, or fail it."""
    if not row.policy.reads_temporary_files and not row.policy.has_temporary_outputs:
        return True
    run = tick.runs.read_many({row.run})[row.run]
    if run.state == RunState.ACCEPTED or run.id in tick.runs.expanded or not tick.can_add_tasks:
        _postpone(tick, row, None)  # The other tasks of the run are not stored yet.
        return False
    if not row.policy.reads_temporary_files or row.wait_state.cache_attempt is not None:
        return True
    files = _RunFiles(tick, run)
    try:
        if not (missing := files.list_missing(row)):
            return True
        _wait_for(tick, files, row, missing)
    except TaskFailedError as error:
        tick.transition(row, TaskTransition.FAIL, cause=error.cause, message=str(error))
    return False


def _wait_for(tick: Tick, files: _RunFiles, row: TaskRow, producers: Sequence[TaskRow]) -> None:
    """Make a task wait until it can have the temporary outputs of these producers.

    Raises:
        TaskFailedError: If they cannot be created again.
    """
    if (changed := next((p for p in producers if TaskFlag.IRREPRODUCIBLE in p.flags), None)) is not None:
        _request_rerun(tick, row, changed)
        return
    if files.run.rerun_pending:  # The rerun may replace the producers, and would wait for new helpers.
        _postpone(tick, row, None)
        return
    builders = (load_environment_task(tick, producer) for producer in producers)
    if any(builder is not None and builder.state not in FINAL_TASK_STATES for builder in builders):
        _postpone(tick, row, None)
        return
    helpers = [files.get_helper(producer) for producer in producers]
    for producer, helper in zip(producers, helpers, strict=True):
        if helper is not None and helper.kind == TaskKind.JOB and helper.state in COUNTS_AS_FAILED:
            message = f"the temporary output of {producer.name} could not be created again; {helper.name} failed"
            raise TaskFailedError(FailureCause.ERROR, f"{message}: {helper.message}")
    for producer, helper in zip(producers, helpers, strict=True):
        if helper is not None and helper.state not in FINAL_TASK_STATES:
            awaited = helper
        elif TaskFlag.TEMPORARY_UNCHECKED in producer.flags:
            awaited = _start_file_helper(tick, producer, _CHECK_SUFFIX)
        else:
            awaited = _start_recreating(tick, producer, row)
    # One helper is enough, because the task checks all of its files again when it is woken.
    tick.update_wait_state(awaited, waiters=(*awaited.wait_state.waiters, row.n))
    more = f" and of {len(producers) - 1:,} more" if len(producers) > 1 else ""
    message = f"the temporary output of {producers[-1].name}{more}, which {awaited.name} must provide first"
    tick.transition(row, TaskTransition.DEFER, wait_type=DeferredWaitType.TEMPORARY, message=message, due_at=None)


def _request_rerun(tick: Tick, row: TaskRow, producer: TaskRow) -> None:
    """Request a rerun from an irreproducible producer. Raise `TaskFailedError` if that is impossible."""
    run = tick.runs.get_for_update(row.run)
    assert run is not None
    reason = f"{producer.name} did not reproduce its deleted temporary output"
    # A rerun would wait for the items of a `finally` map, and so for this task.
    if (
        run.tasks > LARGE_RUN_TASKS
        or run.state != RunState.RUNNING
        or (row.policy.is_teardown and row.parent is not None)
    ):
        advice = f"when the run has ended, use `warrener rerun {run.id} --from '{producer.name}'`"
        raise TaskFailedError(FailureCause.ERROR, f"{reason}, so all tasks that use it must run again; {advice}")
    if not run.rerun_pending:
        tick.add_command(run.id, "rerun", reason, dump_json({IRREPRODUCIBLE_FIELD: True}))
        tick.runs.set_rerun_pending(run, is_pending=True)
    _postpone(tick, row, f"{reason}, and will be rerun with the tasks that use it")


def _postpone(tick: Tick, row: TaskRow, message: str | None) -> None:
    tick.tasks.mark_dirty(row)
    row.due_at, row.message = tick.now + _RECHECK_DELAY, message
    tick.state.schedule_poll(row.due_at)


def prepare_producers_for_rerun(tick: Tick, run: RunRow, rows: Iterable[TaskRow], replaced: Container[int]) -> None:
    """Update the flags of a run's producers before it is reopened. `replaced` are the maps that get new items."""
    for row in filter(_is_producer, rows):
        if row.parent in replaced:
            tick.tasks.set_flag(row, TaskFlag.IRREPRODUCIBLE, value=False)
        elif run.is_finished and TaskFlag.TEMPORARY_DELETED not in row.flags:
            tick.tasks.set_flag(row, TaskFlag.TEMPORARY_UNCHECKED)


def update_temporary_outputs(tick: Tick, finished: Sequence[TaskRow]) -> None:
    """Apply the results of finished helpers, and delete the temporary files that finished tasks have released."""
    runs: dict[RunId, _RunFiles] = {}
    released: list[TaskRow] = []
    for row in finished:
        is_relevant = row.policy.has_temporary_outputs or row.policy.reads_temporary_files or is_helper(row)
        if not is_relevant or row.state not in FINAL_TASK_STATES:
            continue
        if row.run not in runs:
            runs[row.run] = _RunFiles(tick, tick.runs.read_many({row.run})[row.run])
        if is_helper(row):
            _apply_helper_result(tick, runs[row.run], row)
        if row.state in _DONE_STATES and tick.can_add_tasks:
            released.append(row)
    for row in released:
        files = runs[row.run]
        for producer in files.iter_candidates(row):
            if TaskFlag.TEMPORARY_DELETED not in producer.flags and not files.is_needed(producer):
                _start_deleting(tick, producer)


def _apply_helper_result(tick: Tick, files: _RunFiles, helper: TaskRow) -> None:
    assert helper.parent is not None
    producer, has_succeeded = files.get(helper.parent), helper.state is TaskState.SUCCEEDED
    if producer is not None and _is_producer(producer) and producer.wait_state.helper == helper.n:
        if helper.name.endswith(RECREATE_SUFFIX):
            if has_succeeded:
                _apply_recreation(tick, producer, helper)
        elif helper.name.endswith(DELETE_SUFFIX):
            if not has_succeeded:
                tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_UNCHECKED)
        elif has_succeeded or helper.has_failed:  # If the check has failed, the reader finds out by itself.
            tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_UNCHECKED, value=False)
            tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_DELETED, value=helper.output == "false")
    for row in files.load(helper.wait_state.waiters):
        if row.wait_type is DeferredWaitType.TEMPORARY:
            tick.transition(row, TaskTransition.UNDEFER, message=None, due_at=tick.now)


def _apply_recreation(tick: Tick, producer: TaskRow, helper: TaskRow) -> None:
    if helper.output != "true":
        tick.tasks.set_flag(producer, TaskFlag.IRREPRODUCIBLE)
        return
    if TaskFlag.CACHE_HIT in producer.flags:  # Its job has run after all, which is what users want to know.
        producer.cache_miss = helper.cache_miss
    tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_DELETED | TaskFlag.CACHE_HIT, value=False)
    producer.message = f"it ran again as {helper.name}, because {helper.cache_miss}"


def _start_deleting(tick: Tick, producer: TaskRow) -> None:
    try:
        _start_file_helper(tick, producer, DELETE_SUFFIX)
    except TaskFailedError:
        return  # The results that its paths refer to are being recomputed, so the files are kept.
    tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_UNCHECKED, value=False)
    tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_DELETED)


def _start_file_helper(tick: Tick, producer: TaskRow, suffix: str) -> TaskRow:
    """Add a stage task that deletes or checks the temporary outputs of a producer."""
    is_deletion, paths = suffix == DELETE_SUFFIX, _render(tick, producer).get("temporary", [])
    request = TemporaryOutputsRequest(n=producer.n, attempt=producer.attempt, paths=paths, delete=is_deletion)
    policy = TaskPolicy(
        allow_failure=True,
        survives_cancel=is_deletion,  # A cancellation does not leave the files behind.
        on_site_lost=producer.policy.on_site_lost,
        is_confinable=producer.policy.is_confinable,
        expected_duration_s=0.1,  # This also keeps it out of the producer's history of run times.
    )
    key = SchedulingKey(TaskQueue(TaskKind.STAGE.value))
    helper = add_helper(tick, producer, suffix, {TEMPORARY_FIELD: request.model_dump()}, policy, key=key)
    tick.make_ready(helper, TaskTransition.NEEDS_MET)
    return helper


def _start_recreating(tick: Tick, producer: TaskRow, reader: TaskRow) -> TaskRow:
    key = producer.scheduling_key.planned
    key = key._replace(limits=tuple(use for use in key.limits if use.keep == KEEP_FOR_ATTEMPT))
    policy = producer.policy.model_copy(update=_RECREATE_POLICY)
    helper = add_helper(tick, producer, RECREATE_SUFFIX, _render(tick, producer), policy, key=key)
    helper.kind, helper.slots, helper.due_at = TaskKind.JOB, producer.slots, tick.now
    helper.cache_miss = f"{reader.name.removesuffix(RECREATE_SUFFIX)} needs its temporary output"
    tick.state.schedule_poll(tick.now)
    return helper


def _render(tick: Tick, row: TaskRow) -> dict[str, Json]:
    """Return the spec of a task's latest attempt. Raise `TaskFailedError` if a template cannot be rendered."""
    if not row.templated:
        return row.parse_spec()
    spec = parse_unresolved_spec(row)
    results, budget = tick.get_upstream_results(row.run, spec), tick.cost.new_evaluation_budget()
    return resolve_spec(spec, results, attempt=max(1, row.visible_attempt), eval_budget=budget)


def _is_producer(row: TaskRow) -> bool:
    return row.policy.has_temporary_outputs and row.state is TaskState.SUCCEEDED and not row.for_each


class _RunFiles:
    """Finds the producers and readers of a run's temporary files, for one step of a tick."""

    def __init__(self, tick: Tick, run: RunRow) -> None:
        self._tick, self.run = tick, run
        self._graph = _load_graph(tick, run)
        self._rows: dict[int, TaskRow | None] = {}
        self._is_read: dict[int, bool] = {}
        self._swept: set[str] = set()

    def load(self, numbers: Sequence[int]) -> list[TaskRow]:
        """Return the current rows of those of these tasks that exist."""
        tasks, refs = self._tick.tasks, [TaskRef(self.run.id, n) for n in numbers]
        unknown = [ref for ref in refs if ref.n not in self._rows and tasks.get_changed(ref) is None]
        stored = self._tick.tx.tasks.load(unknown) if unknown else {}
        self._rows |= {ref.n: tasks.get_current(stored[ref]) if ref in stored else None for ref in unknown}
        return [row for ref in refs if (row := tasks.get_changed(ref) or self._rows[ref.n]) is not None]

    def get(self, n: int | None) -> TaskRow | None:
        return None if n is None else next(iter(self.load([n])), None)

    def get_helper(self, producer: TaskRow) -> TaskRow | None:
        return self.get(producer.wait_state.helper)

    def _locate(self, row: TaskRow) -> tuple[str, int | None]:
        """Return the name of a row's task in the definition, and its index if it is an item or the helper of one."""
        if is_helper(row) and (producer := self.get(row.parent)) is not None:
            row = producer
        items = None if row.parent is None else get_map_row(self._tick, TaskRef(row.run, row.parent))
        return row.name.partition("[")[0], None if items is None else row.n - items.first

    def _list_rows(self, name: str, index: int | None) -> list[TaskRow]:
        """Return a task, or the existing items of a map: all of them, or the one with the given index."""
        if (task := self.get(self._graph.numbers.get(name))) is None:
            return []
        if not task.for_each:
            return [task]
        if (items := get_map_row(self._tick, task.ref)) is None or task.state is TaskState.WAITING:
            return []
        indexes = range(items.created)
        return self.load([items.first + i for i in (indexes if index is None else [index]) if i in indexes])

    def list_missing(self, reader: TaskRow) -> list[TaskRow]:
        """Return the producers whose temporary outputs a task reads, and that may not have them now.

        Raises:
            TaskFailedError: If a template cannot be rendered.
        """
        name, index = self._locate(reader)
        missing = [
            row
            for writer, is_same_item in self._graph.writers.get(name, {}).items()
            for row in self._list_rows(writer, index if is_same_item else None)
            if row.flags & _ABSENT and _is_producer(row)
        ]
        if not missing or not (inputs := _render(self._tick, reader).get("inputs")):
            return missing
        return [
            row
            for row in missing
            if any(
                may_overlap(path, other) for path in _render(self._tick, row).get("temporary", ()) for other in inputs
            )
        ]

    def iter_candidates(self, finished: TaskRow) -> Iterator[TaskRow]:
        """Yield the producers whose files may no longer be needed because a task has finished.

        An item releases only the items that it follows. Everything else is examined when its map has finished.
        """
        name, index = self._locate(finished)
        is_removed = name not in self._graph.writers and name not in self._graph.readers
        pending, seen = [*self._graph.readers] if is_removed and index is None else [name], set[str]()
        while pending:
            if (name := pending.pop()) in seen or name in self._swept:
                continue
            (self._swept if index is None else seen).add(name)
            if name in self._graph.readers:
                yield from filter(_is_producer, self._list_rows(name, index))
            writers = self._graph.writers.get(name, {})
            pending += (writer for writer, is_same_item in writers.items() if is_same_item or index is None)

    def is_needed(self, producer: TaskRow) -> bool:
        """Return whether the temporary outputs of a producer may still be read, or are being worked on."""
        helper = self.get_helper(producer)
        if TaskFlag.IRREPRODUCIBLE in producer.flags or (helper is not None and helper.state not in FINAL_TASK_STATES):
            return helper is None or not helper.name.endswith(DELETE_SUFFIX)
        name, index = self._locate(producer)
        readers = self._graph.readers.get(name, {})
        return any(self._may_run(reader, index if is_same_item else None) for reader, is_same_item in readers.items())

    def _may_run(self, name: str, index: int | None) -> bool:
        """Return whether a task, or one of its items, has yet to succeed or may have to be recreated."""
        task = self.get(self._graph.numbers.get(name))
        if task is None or task.state is TaskState.SKIPPED:
            return task is None
        if index is not None and task.for_each:
            # A map that waits for something else may still have the items of its earlier list.
            rows = [] if task.wait_type is not None else self._list_rows(name, index)
            return not rows or any(map(self._may_row_run, rows))
        if task.n not in self._is_read:
            rows = self._list_rows(name, None) if task.state is TaskState.SUCCEEDED else [task]
            self._is_read[task.n] = any(map(self._may_row_run, rows))
        return self._is_read[task.n]

    def _may_row_run(self, row: TaskRow) -> bool:
        return row.state not in _DONE_STATES or bool(row.flags & _ABSENT and _is_producer(row) and self.is_needed(row))


def _load_graph(tick: Tick, run: RunRow) -> TemporaryFileGraph:
    """Return who reads whose temporary outputs in a run. This comes from its plan, which a revision can change."""
    known = tick.state.runs.temporary_graphs
    if (graph := known.get(run.id)) is not None and graph.source == (run.digest, run.params):
        return graph
    definition = tick.runs.load_definition(run.digest, tick.runs.get_definition(run.digest) or "{}")
    plan = definition.plan(
        json.loads(run.params), run=get_run_context(run), eval_budget=tick.cost.new_evaluation_budget()
    )
    writers = {task.name: task.temporary_needs for task in plan.tasks if task.temporary_needs}
    readers: dict[str, dict[str, bool]] = {task.name: {} for task in plan.tasks if task.policy.has_temporary_outputs}
    for reader, needs in writers.items():
        for writer, is_same_item in needs.items():
            readers[writer][reader] = is_same_item
    names = writers.keys() | readers.keys()
    numbers = tick.tx.tasks.get_numbers_by_name(run.id, names)
    numbers |= {row.name: row.n for row in tick.tasks.list_changed_in_run(run.id) if row.name in names}
    graph = TemporaryFileGraph((run.digest, run.params), writers, readers, numbers)
    if len(numbers) == len(names):
        known[run.id] = graph
    return graph

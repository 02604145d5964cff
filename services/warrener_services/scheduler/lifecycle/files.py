"""Gives tasks the outputs of their upstream tasks, creates missing ones again, and deletes temporary ones."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import partial
from itertools import chain, islice
from typing import Any, Literal, NamedTuple

from warrener.core.cpu_limit import MAX_LONG_STEP_S
from warrener.core.errors import FailureCause, InvalidWorkflowError, TaskFailedError
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json
from warrener.core.run_states import COUNTS_AS_FAILED
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import (
    FILE_REQUEST_ROLES,
    FINAL_TASK_STATES,
    HELPER_ROLES,
    DeferredWaitType,
    SkipReason,
    TaskFlag,
    TaskRole,
    TaskState,
    TaskTransition,
)
from warrener.db.rows.map_tasks import MapTaskRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.files.manifest import NO_TASK
from warrener.messages.files import (
    FILES_FIELD,
    MAX_LAYERS,
    MAX_MISSING_TASKS,
    UNKNOWN_MANIFEST,
    Layer,
    parse_task_files,
)
from warrener.messages.reports import AttemptReport
from warrener.scheduling.alerts import to_single_line
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT
from warrener.scheduling.stored_spec import StoredSpec
from warrener.scheduling.wait_state import MergedManifest, MissingFiles
from warrener.workflows.layers import DependencyGraph
from warrener.workflows.planning.gathered_inputs import select_inputs
from warrener.workflows.planning.item_builder import ItemResult, LinkedItems, build_items, finish
from warrener.workflows.planning.map_items import ItemLink, MapItem, list_links
from warrener.workflows.planning.required_results import describe_missing_result, is_writer
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.planning.unresolved_spec import evaluate_when, get_unresolved_spec, resolve_spec
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener.workflows.templates.filters import TemplateError
from warrener_services.scheduler.lifecycle.attempts import build_attempt_spec, load_environment_task
from warrener_services.scheduler.lifecycle.expansion import add_file_helper, add_helper, can_add_helpers
from warrener_services.scheduler.state.runs import TemporaryFileGraph
from warrener_services.scheduler.tick.tick import Tick

# ── Layers ──────────────────────────────────────────────────────────────────────────────────────────────────
# Lists the manifests of a task's upstream tasks, from which its worker selects the inputs.
#
# The scheduler never reads a manifest. It sends their digests as *layers*, in an order in which the tasks could have
# run. An item of a linked map gets only the items that it needs, directly or not. If there would be too many layers, a
# helper task first merges them into one manifest, a page at a time. That of a large map is shared by all its readers.


MAX_UNMERGED_ITEMS = 32
"""The number of items up to which a map's readers get the manifests of the single items."""
_PAGE_SIZE = MAX_LAYERS - 1
_NO_FILES: Mapping[int, str] = {}
_READ_AHEAD = 50
"""The items of a map tend to start together, and in order."""


class PendingMerge(NamedTuple):
    """The next step of a merge, whose result goes into a field of the wait state of `owner`, and covers `end` parts."""

    owner: TaskRow
    field: Literal["merged_inputs", "merged_outputs"]
    layers: list[Layer]
    end: int


class _Ancestors(NamedTuple):
    """The layers of a top-level task. A `MapTaskRow` stands for the needed items of that map."""

    layers: list[Layer | tuple[MapTaskRow, bool]]
    merges: list[PendingMerge]


def reads_upstream_files(row: TaskRow) -> bool:
    """Return whether a task can get the outputs of its upstream tasks."""
    return (row.kind in (TaskKind.JOB, TaskKind.STAGE) and row.role not in FILE_REQUEST_ROLES) or row.is_worker_call


def list_layers(
    tick: Tick, row: TaskRow, assumed: Mapping[int, str] = _NO_FILES
) -> tuple[list[Layer], list[PendingMerge]]:
    """Return the layers of a task, and the merges that are missing for them. Each of those is an unknown manifest.

    `assumed` has the `files` of top-level tasks that have not finished yet, by task number.
    """
    if not reads_upstream_files(row):
        return [], []
    task = (tick.tasks.find(row.run, row.parent) if row.role in HELPER_ROLES else None) or row
    if task.policy.is_dynamic or task.policy.is_workflow_function:  # A driver selects the files of its calls itself.
        call = task.wait_state.call
        return [Layer(NO_TASK, call.manifest, is_direct=True)] if call and call.manifest else [], []
    if not tick.runs.read(row.run).has_files and not assumed:
        return [], []
    if task.parent is None:
        ancestors = _list_ancestors(tick, task.ref, assumed)
        needed = {}
    else:
        if (parent := TaskRef(row.run, task.parent)) not in tick.tasks.ancestors:
            tick.tasks.ancestors[parent] = _list_ancestors(tick, parent, _NO_FILES)
        ancestors = tick.tasks.ancestors[parent]
        items = tick.maps.get_row(parent)
        index = -1 if items is None else task.n - items.first
        graph = get_dependency_graph(tick, row.run)
        needed = graph.list_upstream_items(task.parent, index, partial(get_item_needs, tick, row.run))
    wanted = {
        found[0].n: [found[0].first + n for n in needed.get(found[0].n, ()) if n < found[0].created]
        for found in ancestors.layers
        if not isinstance(found, Layer)
    }
    numbers = [*chain.from_iterable(wanted.values())]
    layers = list[Layer]()
    manifests = _load_manifests(tick, row.run, numbers, _READ_AHEAD // max(1, len(numbers)))
    for found in ancestors.layers:
        if isinstance(found, Layer):
            layers.append(found)
        else:
            layers += (Layer(n, manifests[n], found[1]) for n in wanted[found[0].n] if n in manifests)
    merges = ancestors.merges
    if len(layers) > _PAGE_SIZE:
        merged = row.wait_state.merged_inputs or MergedManifest()
        done = [Layer(NO_TASK, merged.manifest, is_direct=True)] if merged.manifest else []
        if not merges and merged.count < len(layers):
            page = layers[merged.count : merged.count + _PAGE_SIZE]
            merges = [PendingMerge(row, "merged_inputs", [*done, *page], merged.count + len(page))]
        layers = [Layer(NO_TASK, UNKNOWN_MANIFEST)] if merges else done
    return layers, merges


def _list_ancestors(tick: Tick, ref: TaskRef, assumed: Mapping[int, str]) -> _Ancestors:
    graph = get_dependency_graph(tick, ref.run)
    upstream = graph.list_upstream(ref.n)
    numbers = [task.n for task in upstream]
    maps = _load_maps(tick, ref.run, graph.maps.intersection(numbers))
    manifests = _load_manifests(tick, ref.run, [n for n in numbers if n not in maps and n not in assumed])
    manifests |= _list_manifests(assumed)
    found = _Ancestors([], [])
    for n, is_whole, is_direct in upstream:
        if n not in maps:
            found.layers.extend([Layer(n, manifests[n], is_direct)] if n in manifests else [])
        elif is_whole and (task := tick.tasks.find(ref.run, n)) is not None and task.state in FINAL_TASK_STATES:
            _add_whole_map(tick, found, task, maps[n], is_direct=is_direct)
        else:  # A task that was skipped as a whole has not waited for the items of its upstream maps.
            found.layers.append((maps[n], is_direct))
    return found


def _add_whole_map(tick: Tick, found: _Ancestors, task: TaskRow, items: MapTaskRow, *, is_direct: bool) -> None:
    merged = task.wait_state.merged_outputs or MergedManifest()
    done = [Layer(task.n, merged.manifest, is_direct)] if merged.manifest else []
    for start in range(merged.count, items.created, _PAGE_SIZE):
        end = min(start + _PAGE_SIZE, items.created)
        manifests = _load_manifests(tick, task.run, range(items.first + start, items.first + end))
        page = [Layer(n, manifest, is_direct) for n, manifest in sorted(manifests.items())]
        if items.created <= MAX_UNMERGED_ITEMS:
            done += page
        elif page:
            found.merges.append(PendingMerge(task, "merged_outputs", [*done, *page], end))
            found.layers.append(Layer(task.n, UNKNOWN_MANIFEST))
            return
        else:
            tick.update_wait_state(task, merged_outputs=MergedManifest(end, merged.manifest))
    found.layers.extend(done)


def _load_maps(tick: Tick, run: RunId, numbers: Iterable[int]) -> dict[int, MapTaskRow]:
    """Return the rows of those of some tasks that are maps with items."""
    return {n: row for n in numbers if (row := tick.maps.get_row(TaskRef(run, n))) is not None}


def _load_manifests(tick: Tick, run: RunId, numbers: Collection[int], read_ahead: int = 0) -> dict[int, str]:
    """Return the manifests of those of some tasks that have succeeded with outputs."""
    return _list_manifests(tick.tasks.get_files(run, numbers, read_ahead))


def _list_manifests(texts: Mapping[int, str]) -> dict[int, str]:
    return {n: manifest for n, text in texts.items() if (manifest := parse_task_files(text).outputs)}


def get_dependency_graph(tick: Tick, run: RunId) -> DependencyGraph:
    """Return the dependencies between the tasks of a run, without map items. They are kept until tasks are added."""
    if (graph := tick.state.runs.dependency_graphs.get(run)) is not None:
        return graph
    rows = {row.n: row for row in tick.tx.tasks.list_top_level(run)}
    rows |= {row.n: row for row in tick.tasks.list_changed_in_run(run) if row.parent is None}
    edges = [
        *tick.tx.tasks.list_top_level_needs(run),
        *(e[1:] for e in tick.changes.tasks.new_needs if e[0] == run),
    ]
    graph = tick.state.runs.dependency_graphs[run] = DependencyGraph.from_rows(rows.values(), edges)
    return graph


# ── The items that a task is linked to ──────────────────────────────────────────────────────────────────────
# Loads the upstream items to which a task is linked, and decides which of their files it gets.


_WRITERS_PER_QUERY = 500


def load_linked_items(tick: Tick, run: RunId, fields: Mapping[str, Any]) -> list[LinkedItems | None]:
    """Return what `build_items` needs as `linked`. The result stays usable after this tick."""
    found: list[LinkedItems | None] = []
    for link in list_links(fields):
        ref = TaskRef(run, link.n)
        if not link.is_map:
            found.append(LinkedItems(results=_load_results(tick, run, link, [0])))
        elif (items := tick.maps.get_row(ref)) is None:
            found.append(LinkedItems(()) if link.on is None else None)
        else:
            results = _load_results(tick, run, link, range(items.size if link.splits else 0))
            found.append(LinkedItems(tick.maps.iter_items(ref), results))
    return found


def _load_states(tick: Tick, refs: Sequence[TaskRef]) -> dict[TaskRef, TaskState]:
    states = {ref: state for ref, (state, _) in tick.tx.tasks.get_results(refs).items()}
    return states | {ref: row.state for ref in refs if (row := tick.tasks.get_changed(ref)) is not None}


def _load_results(tick: Tick, run: RunId, link: ItemLink, indexes: Iterable[int]) -> Sequence[ItemResult]:
    items = tick.maps.get_row(TaskRef(run, link.n)) if link.is_map else None
    refs = [TaskRef(run, link.n if items is None else items.first + index) for index in indexes]
    states = _load_states(tick, refs)
    has_files = link.optional_inputs and TaskState.SUCCEEDED in states.values()
    files = tick.tasks.get_files(run, [ref.n for ref in refs]) if has_files else {}
    return [ItemResult(states.get(ref), parse_task_files(files.get(ref.n)).found_paths) for ref in refs]


def gather_inputs(tick: Tick, row: TaskRow) -> bool:
    """Add the files that a task gathers to its spec, and return True, or skip it because an input was not written.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if its variables have no values, or if skips have emptied a gather.
    """
    unresolved_spec = get_unresolved_spec(row)
    fields = unresolved_spec["gather"]
    try:
        if "files" in fields:
            item = MapItem("", unresolved_spec["item"], files=fields["files"])
        else:
            [item] = finish(build_items(unresolved_spec, {}, load_linked_items(tick, row.run, fields)))
        selected = select_inputs(fields, item, lambda link, indexes: _load_results(tick, row.run, link, indexes))
    except TemplateError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}': {problem}") from problem
    if selected.skip_reason:
        tick.transition(row, TaskTransition.SKIP, cause=SkipReason.NEED, message=selected.skip_reason)
        return False
    changes = {"gathered": selected.gathered, "item": {**unresolved_spec.get("item", {}), **item.variables}}
    if any(unresolved_spec.get(name, {}) != value for name, value in changes.items()):
        tick.tasks.replace_spec(row, row.spec.replace(**changes), templated=True)
        unresolved_spec = get_unresolved_spec(row)
    if selected.error and evaluate_when(unresolved_spec, tick.get_upstream_results(row.run, unresolved_spec)):
        raise TaskFailedError(FailureCause.TEMPLATE, selected.error)
    return True


def check_required_results(tick: Tick, row: TaskRow) -> bool:
    """Return whether the publish task may go on. It fails instead if skips have left out a required result."""
    message = describe_missing_result(row.spec.fields, partial(_iter_writers, tick, row.run))
    if message is None:
        return True
    tasks = map(tick.tasks.get_current, tick.tx.tasks.list_top_level(row.run))
    if any(task.cause == SkipReason.REQUESTED for task in tasks):
        return True  # A user has chosen to go on without a task.
    tick.fail(row, FailureCause.STAGE, message)
    return False


def _iter_writers(tick: Tick, run: RunId, n: int, path: str) -> Iterator[tuple[str, TaskState]]:
    """Yield the name and the state of a task, or of those of its items that write a path."""
    ref = TaskRef(run, n)
    task = tick.tasks.load([ref])[ref]
    items = tick.maps.get_row(ref)
    if items is None:
        if task.state is TaskState.SKIPPED or not task.for_each:
            yield task.name, task.state
        return
    numbered = enumerate(tick.maps.iter_items(ref), items.first)
    writers = ((TaskRef(run, number), item.key) for number, item in numbered if is_writer(item, path))
    while keys := dict(islice(writers, _WRITERS_PER_QUERY)):
        states = _load_states(tick, [*keys])
        yield from ((f"{task.name}[{key}]", states[one]) for one, key in keys.items() if one in states)


def get_item_needs(tick: Tick, run: RunId, n: int, index: int) -> Sequence[Sequence[int]]:
    """Return the `needs` of an item of a map, or nothing if the map's current list has no such item."""
    ref = TaskRef(run, n)
    items = tick.maps.get_row(ref)
    if items is None or not 0 <= index < items.size:
        return ()
    known = tick.state.runs.item_needs.setdefault(ref.run, {})
    if items.first + index not in known:
        start, chunk = tick.maps.get_item_chunk(ref, index)
        known.update((number, item.needs) for number, item in enumerate(chunk, items.first + start))
    return known[items.first + index]


# ── Waiting for helpers ─────────────────────────────────────────────────────────────────────────────────────
# Makes tasks wait for the work on files that must precede them, which *helper* tasks do on workers.
#
# - `T[merge][]` combines manifests, as described above.
# - `P[recreate]` runs the job of a *producer* again, because a worker has reported that its outputs are in no store.
#   This one rule covers temporary outputs, cleanups, purged scratch directories and damaged files.
#
# A producer stays succeeded while it is recreated, so no dependency has to be counted again. Contents are found by
# their digests, so a reader never gets a file that came out differently: it reports the file as missing once more. It
# then fails, with the command that reruns the producer and everything downstream of it. A new run takes the new file
# from the cache.


_MAX_RECREATIONS = 5
"""How often a task's outputs are created again before its readers fail, in case something keeps deleting them."""
_MAX_MISSING_ROUNDS = 100
_MAX_REASON_LENGTH = 500
ENDED_REQUEST = StoredSpec.from_fields({FILES_FIELD: {}})
_RECHECK_DELAY = timedelta(seconds=1)
_RECREATE_POLICY = {
    "allow_failure": True, "has_temporary_outputs": False, "uses_events": False, "handles_failure": False,
    "is_dynamic": False, "is_finally": False, "approve": None, "delay_s": None, "start_timeout_s": None,
}  # fmt: skip
"""What distinguishes the policy of a recreating helper from that of its producer."""


def _update_cache_entry(tick: Tick, row: TaskRow, files: str | None) -> None:
    """Give a succeeded task's cached result the files that were created again.

    The result no longer holds if there are none, or if they come from other inputs than those in its key.
    """
    state = row.wait_state
    result = tick.results.load([state.cache_key]).get(state.cache_key) if state.cache_key else None
    if result is None or result.ticket != (state.cache_hit.ticket if state.cache_hit else state.leader_ticket):
        return
    if files is None or parse_task_files(files).input_digest != parse_task_files(result.files).input_digest:
        tick.results.delete(result)
    else:
        tick.results.save(result._replace(files=files, used_at=tick.now, holder_run=row.run))


def check_upstream_files(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task can get the files of its upstream tasks. If not, make it wait for them, or fail it."""
    return provide_layers(tick, row) is not None


def provide_layers(tick: Tick, row: TaskRow) -> list[Layer] | None:
    """Return the layers of a task, or else make it wait for the work on files that they need, or fail it."""
    if not reads_upstream_files(row):
        return []
    try:
        if row.wait_state.missing is not None and not _provide_missing(tick, row, row.wait_state.missing):
            return None
        layers, merges = list_layers(tick, row)
        if not merges:
            return layers
        if can_add_helpers(tick, row.run):
            helpers = [_start_merge(tick, row, merge) for merge in merges]
            _wait_for(tick, row, helpers[-1], f"the list of the outputs of {merges[-1].owner.name}")
        else:
            postpone(tick, row, None)
    except TaskFailedError as error:
        tick.fail(row, error.cause, str(error))
    return None


def _wait_for(tick: Tick, row: TaskRow, helper: TaskRow, message: str) -> None:
    """Defer a task until a helper has finished. One is enough, because the task then checks everything again."""
    _add_waiter(tick, row, helper)
    tick.update_wait_state(row, awaited_helper=helper.n)
    tick.transition(row, TaskTransition.DEFER, wait_type=DeferredWaitType.FILES, message=message, due_at=None)


def _add_waiter(tick: Tick, row: TaskRow, helper: TaskRow) -> None:
    if row.n not in helper.wait_state.waiters:
        tick.update_wait_state(helper, waiters=(*helper.wait_state.waiters, row.n))


def postpone(tick: Tick, row: TaskRow, message: str | None) -> None:
    """Start a task again in a moment, because its run cannot get a helper yet."""
    tick.set_timer(row, tick.now + _RECHECK_DELAY)
    row.message = message


def apply_helper_result(tick: Tick, helper: TaskRow) -> list[TaskRow]:
    """Apply the result of a finished helper, and return the tasks that were waiting for it. They must be started."""
    waiters = [
        row
        for row in tick.tasks.find_all(helper.run, helper.wait_state.waiters)
        if row.state is TaskState.DEFERRED and row.wait_state.awaited_helper == helper.n
    ]
    for row in waiters:
        tick.update_wait_state(row, awaited_helper=None)
        tick.transition(row, TaskTransition.UNDEFER, message=None)
        if helper.state is TaskState.EXPIRED and row.policy.start_timeout_s == helper.policy.start_timeout_s:
            tick.transition(row, TaskTransition.EXPIRE, message=helper.message)
    waiters = [row for row in waiters if row.state is TaskState.WAITING]
    tick.tasks.ancestors.clear()
    if helper.role is TaskRole.MERGE:
        _apply_merge(tick, helper, waiters)
    elif helper.role is TaskRole.RECREATE and helper.state is TaskState.SUCCEEDED:
        _apply_recreation(tick, helper)
    return [row for row in waiters if row.state is TaskState.WAITING]


# ── Merging manifests ───────────────────────────────────────────────────────────────────────────────────────


def _start_merge(tick: Tick, row: TaskRow, merge: PendingMerge) -> TaskRow:
    owner = tick.tasks.get_current(merge.owner)
    merged = getattr(owner.wait_state, merge.field) or MergedManifest()
    helper = tick.tasks.find(row.run, merged.helper)
    if helper is None or helper.state in FINAL_TASK_STATES:
        spec = {FILES_FIELD: {"merge": {"layers": merge.layers}}, "result": [owner.n, merge.field, merge.end]}
        helper = add_file_helper(tick, row, TaskRole.MERGE, spec)
        tick.update_wait_state(owner, **{merge.field: MergedManifest(merged.count, merged.manifest, helper.n)})
    return helper


def _apply_merge(tick: Tick, helper: TaskRow, waiters: Sequence[TaskRow]) -> None:
    n, field, end = helper.spec.fields.get("result", (None, "", 0))
    owner = tick.tasks.find(helper.run, n)
    output = json.loads(helper.output or "null")
    tick.tasks.replace_spec(helper, ENDED_REQUEST, templated=False)
    if isinstance(output, str) and re.fullmatch(r"[0-9a-f]{64}", output):
        if owner is not None and (getattr(owner.wait_state, field) or MergedManifest()).helper == helper.n:
            tick.update_wait_state(owner, **{field: MergedManifest(end, output)})
        return
    for row in waiters:
        if missing := _parse_task_numbers(output):
            record_missing(tick, row, helper, missing, "")
        elif helper.state is TaskState.SUCCEEDED or helper.state in COUNTS_AS_FAILED:
            message = f"the outputs of its upstream tasks cannot be listed: {helper.message or 'the worker has failed'}"
            tick.fail(row, FailureCause.ERROR, message)


# ── Missing content ─────────────────────────────────────────────────────────────────────────────────────────


def handle_missing_files(tick: Tick, row: TaskRow, report: AttemptReport) -> bool:
    """Handle an attempt that found outputs of upstream tasks missing, and return whether the report was one of those.

    The attempt does not count against the task's retries.
    """
    tasks = _parse_task_numbers(report.output)
    if not tasks or row.state is TaskState.CANCELLING or not reads_upstream_files(row):
        return False
    name = to_single_line(report.message, _MAX_REASON_LENGTH)
    record_missing(tick, row, row, tasks, name)
    message = f"it did not start, because {name} had to be created again"
    tick.record_attempt(row, TaskTransition.REPEAT, None, message, has_started=False)
    tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now)
    return True


def _parse_task_numbers(output: Json) -> list[int]:
    is_valid = isinstance(output, list) and all(type(n) is int and NO_TASK <= n < 2**31 for n in output)
    return output[:MAX_MISSING_TASKS] if is_valid else []


def record_missing(tick: Tick, row: TaskRow, finder: TaskRow, tasks: Sequence[int], name: str) -> None:
    """Record that `finder` has not found the outputs of some tasks, so that they are provided before a task starts."""
    missing = MissingFiles(tuple(tasks), name, finder.dispatched_at or tick.now)
    tick.update_wait_state(row, missing=missing, missing_rounds=row.wait_state.missing_rounds + 1, merged_inputs=None)
    for producer in tick.tasks.find_all(row.run, tasks):
        if producer.for_each:  # It is merged again.
            tick.update_wait_state(producer, merged_outputs=None)
    tick.tasks.ancestors.clear()


def _provide_missing(tick: Tick, row: TaskRow, missing: MissingFiles) -> bool:
    """Return whether a task should try again to get the files that it has missed. Otherwise make it wait.

    Raises:
        TaskFailedError: If they cannot be created again.
    """
    if row.wait_state.missing_rounds > _MAX_MISSING_ROUNDS or row.n in missing.tasks:
        raise _build_lost_error(row, row, missing, "cannot be provided")
    producers = [
        p for p in tick.tasks.find_all(row.run, missing.tasks) if p.state is TaskState.SUCCEEDED and not p.for_each
    ]
    helpers = {
        h.n: h for h in tick.tasks.find_all(row.run, [p.wait_state.helper for p in producers if p.wait_state.helper])
    }
    awaited = None
    absent = list[TaskRow]()
    busy = list[TaskRow]()
    for producer in producers:
        helper = helpers.get(producer.wait_state.helper or NO_TASK)
        if helper is not None and helper.state not in FINAL_TASK_STATES:
            awaited = helper
            busy.append(producer)
            _add_waiter(tick, row, awaited)
        elif _must_recreate(tick, row, producer, helper, missing):
            absent.append(producer)
    absent = _select_one_project_step(absent, busy)
    builders = (load_environment_task(tick, producer) for producer in absent)
    if absent and (
        not can_add_helpers(tick, row.run)
        or any(builder is not None and builder.state not in FINAL_TASK_STATES for builder in builders)
    ):
        postpone(tick, row, None)
        return False
    for producer in absent:
        awaited = _start_recreating(tick, producer, row)
        _add_waiter(tick, row, awaited)
    if awaited is None:
        tick.update_wait_state(row, missing=None)
    else:
        more = f" and of {len(producers) - 1:,} more" if len(producers) > 1 else ""
        _wait_for(
            tick, row, awaited, f"the output of {producers[-1].name}{more}, which {awaited.name} must provide first"
        )
    return awaited is None


def _select_one_project_step(absent: Sequence[TaskRow], busy: Sequence[TaskRow]) -> list[TaskRow]:
    """Return the absent producers that may run now, while the busy ones are being recreated.

    Jobs in the project rewrite their outputs in place, where another step may be reading them. So only the items of
    one such step run at a time.
    """
    steps = {}
    for producer in (*busy, *absent):
        if prefers_project_dir(producer.spec.workdir, producer.spec.function):
            steps[producer.n] = producer.history_name
    first = next(iter(steps.values()), None)
    return [producer for producer in absent if steps.get(producer.n, first) == first]


def _must_recreate(tick: Tick, row: TaskRow, producer: TaskRow, helper: TaskRow | None, missing: MissingFiles) -> bool:
    """Return whether a producer's outputs are still missing. `helper` is its latest helper, which has finished."""
    if helper is not None and helper.role is TaskRole.RECREATE:
        if helper.state in COUNTS_AS_FAILED:
            message = f"the output of {producer.name} could not be created again; {helper.name} failed"
            raise TaskFailedError(FailureCause.ERROR, f"{message}: {helper.message}")
        if helper.state is TaskState.SUCCEEDED and (helper.finished_at or tick.now) > missing.noticed_after:
            return False
        if helper.state is TaskState.SUCCEEDED and _get_output_digest(helper) != _get_output_digest(producer):
            problem = "came out differently when it was created again, so all tasks that use it must run again"
            raise _build_lost_error(row, producer, missing, problem)
    is_cacheable = producer.spec.cache is not None or producer.policy.has_temporary_outputs
    if producer.kind != TaskKind.JOB or not is_cacheable:
        raise _build_lost_error(row, producer, missing, "is missing or damaged, and that task is not cached")
    if producer.wait_state.recreations >= _MAX_RECREATIONS:
        raise _build_lost_error(row, producer, missing, "keeps disappearing from its store")
    return True


def _build_lost_error(row: TaskRow, producer: TaskRow, missing: MissingFiles, problem: str) -> TaskFailedError:
    subject = missing.name if missing.name and missing.tasks == (producer.n,) else "an output"
    advice = f"when the run has ended, use `warrener rerun {row.run} --from '{producer.name}'`"
    return TaskFailedError(FailureCause.ERROR, f"{subject} of {producer.name} {problem}; {advice}")


def _get_output_digest(row: TaskRow) -> str:
    return parse_task_files(row.files).output_digest


def _start_recreating(tick: Tick, producer: TaskRow, reader: TaskRow) -> TaskRow:
    key = producer.scheduling_key.planned
    key = key._replace(limits=tuple(use for use in key.limits if use.keep == KEEP_FOR_ATTEMPT))
    policy = producer.policy.model_copy(update=_RECREATE_POLICY | {"survives_cancel": reader.policy.is_teardown})
    spec = get_unresolved_spec(producer)
    is_unmeasured = producer.spec.reads_input_size and producer.wait_state.input_size_bytes is None
    if is_unmeasured:  # The producer has reused a result, so the helper must have the inputs measured first.
        spec = {name: value for name, value in spec.items() if name not in ("data", "when")}
    elif producer.spec.reads_resources:  # The helper's command is fixed, so its memory must be too.
        spec = json.loads(build_attempt_spec(tick, producer, max(1, producer.attempt)))
        policy = policy.model_copy(update={"auto_memory": None})
    elif producer.templated:
        results = tick.get_upstream_results(producer.run, spec)
        with tick.cpu.step(producer):
            spec = resolve_spec(spec, results, attempt=max(1, producer.visible_attempt))
    helper = add_helper(tick, producer, TaskRole.RECREATE, spec or producer.spec.fields, policy, key=key)
    helper.kind = TaskKind.JOB
    helper.templated = is_unmeasured
    helper.slots = producer.slots
    helper.due_at = tick.now
    helper.cache_miss = f"{reader.original_name} needs its output, which is no longer stored"
    tick.update_wait_state(producer, helper=helper.n, recreations=producer.wait_state.recreations + 1)
    tick.state.schedule_poll(tick.now)
    return helper


def _apply_recreation(tick: Tick, helper: TaskRow) -> None:
    producer = tick.tasks.find(helper.run, helper.parent)
    if producer is None or producer.state is not TaskState.SUCCEEDED or producer.wait_state.helper != helper.n:
        return
    if TaskFlag.CACHE_HIT in producer.flags:  # Its job has run after all, which is what users want to know.
        producer.cache_miss = helper.cache_miss
        if producer.parent is not None and (items := tick.maps.get_row(TaskRef(producer.run, producer.parent))):
            items.cached -= 1
            tick.maps.save(items)
    tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_DELETED | TaskFlag.CACHE_HIT, value=False)
    producer.message = f"it ran again as {helper.name}, because {helper.cache_miss}"
    # `--touch` cannot know the content of a temporary output that was already deleted.
    is_unknown = producer.policy.has_temporary_outputs and parse_task_files(producer.files).touched_by
    if is_unknown or _get_output_digest(helper) == _get_output_digest(producer):
        producer.files = helper.files  # The contents may be in another store now, and the old manifest may be gone.
        _update_cache_entry(tick, producer, helper.files)
        if (map_task := tick.tasks.find(producer.run, producer.parent)) and map_task.wait_state.merged_outputs:
            tick.update_wait_state(map_task, merged_outputs=None)
    else:  # The next run must not count on the lost files again.
        _update_cache_entry(tick, producer, helper.files if helper.output == producer.output else None)


# ── Temporary outputs ───────────────────────────────────────────────────────────────────────────────────────
# Deletes temporary outputs after their last reader, with the helper task `P[delete][]`.
#
# A file is kept while a reader has not succeeded. If one needs it later, it is created again like any other missing
# content (see the previous section).


_DONE_STATES = (TaskState.SUCCEEDED, TaskState.SKIPPED)
_WAIT_FOR_WORKER_S = 60.0
"""How long a deletion holds up its run if the producer's target has no worker any more. The files then stay."""


def delete_temporary_outputs(tick: Tick, finished: Sequence[TaskRow]) -> None:
    """Delete the temporary files that finished tasks have released."""
    runs: dict[RunId, _RunFiles] = {}
    for row in finished:
        is_relevant = (
            row.policy.has_temporary_outputs or row.policy.reads_temporary_files or row.role is TaskRole.RECREATE
        )
        # A task that has failed keeps its own inputs, but not the files from which those were created again.
        has_ended = row.state in _DONE_STATES or row.state is TaskState.FAILED
        if not is_relevant or not has_ended or not can_add_helpers(tick, row.run):
            continue
        if row.run not in runs:
            runs[row.run] = _RunFiles(tick, tick.runs.read_many({row.run})[row.run])
        for producer in runs[row.run].iter_candidates(row):
            if TaskFlag.TEMPORARY_DELETED not in producer.flags and not runs[row.run].is_needed(producer):
                tick.tasks.set_flag(producer, TaskFlag.TEMPORARY_DELETED)
                manifest = parse_task_files(producer.files).outputs
                # If both results are cached, the run that computed them has deleted the files. A linked run also
                # deletes those that an earlier run of its chain has kept.
                files = runs[row.run]
                if manifest and (files.run.continues or files.has_run(producer) or files.has_run(row)):
                    _start_deleting(tick, producer, manifest)


def _start_deleting(tick: Tick, producer: TaskRow, manifest: str) -> None:
    has_worker = tick.state.fleet.list_available_for(producer.project, producer.task_queue, tick.now)
    helper = add_file_helper(
        tick, producer, TaskRole.DELETE, {FILES_FIELD: {"delete_temporary": manifest}}, survives_cancel=True,
        start_timeout_s=None if has_worker else _WAIT_FOR_WORKER_S, start_timeout_from="ready",
    )  # fmt: skip
    tick.update_wait_state(producer, helper=helper.n)


def _is_producer(row: TaskRow) -> bool:
    return row.policy.has_temporary_outputs and row.state is TaskState.SUCCEEDED and not row.for_each


class _RunFiles:
    """Finds the producers and readers of a run's temporary files, for one step of a tick."""

    def __init__(self, tick: Tick, run: RunRow) -> None:
        self._tick = tick
        self.run = run
        self._graph = _load_graph(tick, run)
        self._rows: dict[int, TaskRow] = {}
        self._is_read: dict[int, bool] = {}
        self._has_run: dict[int, bool] = {}
        self._swept: set[str] = set()

    def load(self, numbers: Sequence[int]) -> list[TaskRow]:
        """Return the current rows of those of these tasks that exist."""
        unknown = [n for n in numbers if n not in self._rows]
        self._rows |= {row.n: row for row in self._tick.tasks.find_all(self.run.id, unknown)}
        return [self._tick.tasks.get_current(self._rows[n]) for n in numbers if n in self._rows]

    def get(self, n: int | None) -> TaskRow | None:
        return None if n is None else next(iter(self.load([n])), None)

    def get_helper(self, producer: TaskRow) -> TaskRow | None:
        return self.get(producer.wait_state.helper)

    def _locate(self, row: TaskRow) -> tuple[str, int | None]:
        """Return the name of a row's task in the definition, and its index if it is an item or the helper of one."""
        if row.role in HELPER_ROLES and (producer := self.get(row.parent)) is not None:
            row = producer
        items = None if row.parent is None else self._tick.maps.get_row(TaskRef(row.run, row.parent))
        return row.name.partition("[")[0], None if items is None else row.n - items.first

    def _list_rows(self, name: str, index: int | None) -> list[TaskRow]:
        """Return a task, or the existing items of a map: all of them, or the one with the given index."""
        if (task := self.get(self._graph.numbers.get(name))) is None:
            return []
        if not task.for_each:
            return [task]
        if (items := self._tick.maps.get_row(task.ref)) is None or task.state is TaskState.WAITING:
            return []
        indexes = range(items.created)
        return self.load([items.first + i for i in (indexes if index is None else [index]) if i in indexes])

    def iter_candidates(self, finished: TaskRow) -> Iterator[TaskRow]:
        """Yield the producers whose files may no longer be needed because a task has finished.

        An item releases only the items that it needs. Everything else is examined when its map has finished.
        """
        pending = [self._locate(finished)]
        seen: set[tuple[str, int | None]] = set()
        while pending:
            name, index = step = pending.pop()
            if step in seen or name in self._swept:
                continue
            seen.add(step)
            self._swept.update([name] if index is None else ())
            if name in self._graph.readers:
                yield from filter(_is_producer, self._list_rows(name, index))
            for writer, is_by_item in self._graph.writers.get(name, {}).items():
                if index is None:
                    pending.append((writer, None))
                elif is_by_item:
                    pending += ((writer, needed) for needed in self._list_needed(name, index, writer))

    def _list_needed(self, reader: str, index: int, writer: str) -> Sequence[int]:
        """Return the indexes of the items of one map that an item of another one needs."""
        n = self._graph.numbers.get(reader, -1)
        upstream = self._graph.numbers.get(writer)
        links = get_dependency_graph(self._tick, self.run.id).links.get(n, ())
        needs = zip(links, get_item_needs(self._tick, self.run.id, n, index), strict=False)
        return next((indexes for of, indexes in needs if of == upstream), ())

    def _list_readers(self, reader: TaskRow, items: MapTaskRow, writer: str, index: int) -> Sequence[int]:
        """Return the indexes of the items of a map that need an item of another one."""
        if (key := (items.first, writer)) not in self._graph.item_readers:
            found = self._graph.item_readers[key] = {}
            for own in range(items.size):
                for needed in self._list_needed(reader.name, own, writer):
                    found.setdefault(needed, []).append(own)
        return self._graph.item_readers[key].get(index, ())

    def has_run(self, row: TaskRow) -> bool:
        """Return whether a finished task, or any of its items, was executed."""
        if row.n not in self._has_run:
            rows = self._list_rows(row.name, None) if row.for_each else [row]
            self._has_run[row.n] = any(
                r.state is TaskState.SUCCEEDED and TaskFlag.CACHE_HIT not in r.flags for r in rows
            )
        return self._has_run[row.n]

    def is_needed(self, producer: TaskRow) -> bool:
        """Return whether the temporary outputs of a producer may still be read, or are being worked on."""
        helper = self.get_helper(producer)
        if helper is not None and helper.state not in FINAL_TASK_STATES:
            return helper.role is not TaskRole.DELETE
        if helper is not None and any(map(self._may_row_run, self.load(helper.wait_state.waiters))):
            return True  # They were created again for a job that only names them, and is not among the readers.
        name, index = self._locate(producer)
        readers = self._graph.readers.get(name, {})
        return any(self._may_run(reader, name, index if is_by_item else None) for reader, is_by_item in readers.items())

    def _may_run(self, name: str, writer: str, index: int | None) -> bool:
        """Return whether a task, or a reader of an item of `writer` in it, may still run or be recreated."""
        task = self.get(self._graph.numbers.get(name))
        if task is None or task.state is TaskState.SKIPPED:
            return task is None
        if index is not None and task.for_each:
            items = self._tick.maps.get_row(task.ref)
            if items is None:
                return task.state is not TaskState.SUCCEEDED
            readers = (self._list_rows(name, n) for n in reversed(self._list_readers(task, items, writer, index)))
            return any(not rows or self._may_row_run(rows[0]) for rows in readers)
        if task.n not in self._is_read:
            rows = self._list_rows(name, None) if task.state is TaskState.SUCCEEDED else [task]
            self._is_read[task.n] = any(map(self._may_row_run, rows))
        return self._is_read[task.n]

    def _may_row_run(self, row: TaskRow) -> bool:
        helper = self.get_helper(row)
        is_recreated = helper is not None and helper.role is TaskRole.RECREATE and helper.state not in FINAL_TASK_STATES
        return row.state not in _DONE_STATES or is_recreated


def _load_graph(tick: Tick, run: RunRow) -> TemporaryFileGraph:
    """Return who reads whose temporary outputs in a run. This comes from its plan, which generated tasks can extend."""
    known = tick.state.runs.temporary_graphs
    if (graph := known.get(run.id)) is not None and graph.source == (run.digest, run.params):
        return graph
    try:
        with tick.cpu.step(run, MAX_LONG_STEP_S):
            definition = tick.runs.load_definition(run.digest, tick.runs.require_definition(run.digest))
            plan = definition.plan(json.loads(run.params), run=get_run_context(run))
    except InvalidWorkflowError:  # The step has raised an alert about the CPU limit. An empty graph deletes nothing.
        known[run.id] = TemporaryFileGraph((run.digest, run.params), {}, {}, {}, {})
        return known[run.id]
    writers = {task.name: task.temporary_needs for task in plan.tasks if task.temporary_needs}
    readers: dict[str, dict[str, bool]] = {task.name: {} for task in plan.tasks if task.policy.has_temporary_outputs}
    for reader, needs in writers.items():
        for writer, is_by_item in needs.items():
            readers[writer][reader] = is_by_item
    names = writers.keys() | readers.keys()
    numbers = tick.tx.tasks.get_numbers_by_name(run.id, names)
    numbers |= {row.name: row.n for row in tick.tasks.list_changed_in_run(run.id) if row.name in names}
    graph = TemporaryFileGraph((run.digest, run.params), writers, readers, numbers, {})
    if len(numbers) == len(names):
        known[run.id] = graph
    return graph

"""Build pages of a run's tasks, and reconstruct the task spec that an attempt was given."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from warrener.api.run_files import JsonTextPage, TaskInputsView
from warrener.api.tasks import TaskDependenciesView, TaskPage, TaskResultView, TaskSortOrder, TaskView
from warrener.core.cpu_limit import CpuTimeLimit, get_thread_cpu_s
from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError, TaskFailedError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.manifest import NO_TASK
from warrener.formats.json_utils import Json
from warrener.messages.files import Layer
from warrener.messages.usage_and_progress import parse_usage
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import TaskRole, TaskState, TaskTransition
from warrener.workflows.planning.unresolved_spec import apply_memory_growth, replace_memory, resolve_spec
from warrener.workflows.spec.directory import to_wildcards
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.tasks import (
    TaskFilter,
    TaskRow,
    find_attempt,
    list_failed_tries,
)
from warrener_services.control_plane.runs.layers import list_run_layers
from warrener_services.control_plane.runs.task_results import format_output_page, load_task_results
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.gateway.queries.logs import get_log_sizes
from warrener_services.gateway.queries.runs import (
    build_map_views,
    build_task_view,
    build_task_views,
    build_views,
    find_log_source,
    get_task_output,
)

_MAX_LISTED_RESULTS = 100
_CHANGE_CURSOR = re.compile(r"([0-9]{1,18})-([0-9a-f]{8})")
"""The format of the `since` cursor: a change number, and a digest that changes when such numbers become invalid."""


def build_task_page(tx: Transaction, run: RunId, filters: TaskFilter, since: str | None) -> TaskPage:
    """Build a page of a run's tasks, optionally limited to those that changed after the cursor `since`.

    Only the first page has a `changed` cursor. With a cursor from a later page, a client would miss changes to the
    earlier pages.

    Raises:
        InvalidRequestError: If the cursor is malformed.
        ConflictError: If the changes since the cursor are no longer known.
    """
    number, era = (None, None) if since is None else _parse_change_cursor(since)
    changed = None
    if filters.after is None:
        last = tx.tasks.get_change_cursor(run)
        current_era = hashlib.blake2b(last.era.encode(), digest_size=4).hexdigest()
        if number is not None and (era != current_era or number > last.number):
            raise ConflictError(
                f"the changes to run {run} since cursor {since} are no longer known, which happens when a map's "
                "items are recomputed or a backup is restored; list the tasks again without `since`"
            )
        changed = f"{last.number}-{current_era}"
    rows, next_cursor = tx.tasks.list_page(run, replace(filters, since=number))
    return TaskPage(tasks=_build_listed_views(tx, run, rows), next=next_cursor, changed=changed)


def build_sorted_task_page(
    tx: Transaction, run: RunId, filters: TaskFilter, *, sort: TaskSortOrder, offset: int, now: datetime
) -> TaskPage:
    """Build the page of a run's tasks that starts at an offset in the given order."""
    rows = tx.tasks.list_sorted(run, replace(filters, limit=filters.limit + 1), sort, offset, now)
    views = _build_listed_views(tx, run, rows[: filters.limit])
    return TaskPage(tasks=views, next=offset + filters.limit if len(rows) > filters.limit else None)


def add_task_results(tx: Transaction, run: RunId, page: TaskPage) -> TaskPage:
    """Return a page of a run's tasks with its `results`, which save a client two requests for each task."""
    refs = [TaskRef(run, view.n) for view in page.tasks if view.state is TaskState.SUCCEEDED and view.items is None]
    results = {
        row.name: TaskResultView(
            output=get_task_output(row), has_log=any(get_log_sizes(tx, find_log_source(tx, row, None)).values())
        )
        for row in tx.tasks.load(refs[:_MAX_LISTED_RESULTS]).values()  # A list omits the outputs.
    }
    return page.model_copy(update={"results": results})


def _build_listed_views(tx: Transaction, run: RunId, rows: Sequence[TaskRow]) -> list[TaskView]:
    maps = [ref.n for ref in tx.maps.load([row.ref for row in rows if row.parent is None])]
    return build_task_views(tx, rows, build_map_views(tx, run, maps) if maps else {})


def build_task_dependencies(tx: Transaction, task: TaskRow, limit: int) -> TaskDependenciesView:
    """List up to `limit` tasks that a task or its map depends on, and as many that depend on it."""
    parent = None
    if task.parent is not None:
        ref = TaskRef(task.run, task.parent)
        parent = tx.tasks.load([ref]).get(ref)
    upstream, upstream_count = tx.tasks.list_adjacent((parent or task).ref, limit, is_upstream=True)
    downstream, downstream_count = tx.tasks.list_adjacent((parent or task).ref, limit, is_upstream=False)
    return TaskDependenciesView(
        map=parent and parent.name,
        upstream=build_views(upstream, build_task_view),
        upstream_count=upstream_count,
        downstream=build_views(downstream, build_task_view),
        downstream_count=downstream_count,
    )


def _parse_change_cursor(since: str) -> tuple[int, str]:
    found = _CHANGE_CURSOR.fullmatch(since)
    if found is None:
        raise InvalidRequestError(
            f"since: {since[:40]!r} is not a valid change cursor; pass the `changed` value of a first page unmodified"
        )
    return int(found[1]), found[2]


def get_attempt_spec(tx: Transaction, task: TaskRow, number: int) -> Json:
    """Reconstruct the task spec that an attempt was given. `number` is the attempt number that users see.

    Raises:
        NotFoundError: If the attempt does not exist, or its spec can no longer be reconstructed.
    """
    if number > task.visible_attempt:
        detail = f"has had only {task.visible_attempt}" if task.visible_attempt else "has not been attempted yet"
        raise NotFoundError(f"task {task.name} has no attempt {number}: it {detail}")
    attempts = tx.tasks.list_attempts(task.ref)
    attempt = find_attempt(task, attempts, number)
    later = sum(row.transition == TaskTransition.RETRY and row.attempt >= attempt for row in attempts)
    if task.role is TaskRole.READER and attempt < task.attempt:  # Each attempt reads the next page of a map's items.
        raise NotFoundError(
            f"the task spec of attempt {number} can no longer be reconstructed, "
            "because it depended on the previous attempt's output"
        )
    failed = list_failed_tries(task, attempts)
    failed = failed[: max(0, len(failed) - later)]
    spec = get_unresolved_spec(task) or task.spec.fields
    retry = task.policy.retries

    def render(granted: dict[str, Json] | None = None) -> dict[str, Json]:
        try:
            ends = load_task_results(tx, task.run, spec)
            with CpuTimeLimit(get_thread_cpu_s):
                return resolve_spec(spec, ends, attempt=number, granted=granted)
        except TaskFailedError as error:  # The upstream outputs have changed since then.
            raise NotFoundError(f"the task spec of attempt {number} can no longer be reconstructed: {error}") from error

    body = render() if task.templated else dict(spec)
    is_auto = task.policy.auto_memory is not None
    body = _apply_auto_memory(tx, task, attempt, body) if is_auto else apply_memory_growth(body, retry, failed)
    return render(body.get("resources", {})) if task.spec.reads_resources else body


def _apply_auto_memory(tx: Transaction, task: TaskRow, attempt: int, spec: dict[str, Json]) -> dict[str, Json]:
    stored = {row.attempt: row.usage for row in tx.tasks.list_usage([task.ref])}
    usage = parse_usage(stored.get(attempt))
    latest_bytes = task.auto_memory_bytes if attempt == task.attempt else None
    memory_bytes = latest_bytes if usage is None else usage.requested.memory_bytes
    return spec if memory_bytes is None else replace_memory(spec, memory_bytes)


def render_task_spec(tx: Transaction, task: TaskRow) -> dict[str, Json]:
    """Return a task's spec with its templates rendered. Raise `TaskFailedError` if that is impossible."""
    if not (spec := get_unresolved_spec(task)):
        return dict(task.spec.fields)
    results = load_task_results(tx, task.run, spec)
    with CpuTimeLimit(get_thread_cpu_s):
        return resolve_spec(spec, results, attempt=max(1, task.visible_attempt))


def list_task_layers(tx: Transaction, task: TaskRow) -> list[Layer]:
    """Return the outputs that a task gets from those of its upstream tasks that have succeeded."""
    if (call := task.wait_state.call) is not None:
        return [Layer(NO_TASK, call.manifest, is_direct=True)] if call.manifest else []
    return list_run_layers(tx, task.run, task)


def build_task_inputs(tx: Transaction, task: TaskRow) -> TaskInputsView:
    """Describe what a task gets. Raise `NotFoundError` if its spec cannot be rendered."""
    try:
        has_attempt_spec = task.visible_attempt and task.templated
        spec = get_attempt_spec(tx, task, task.visible_attempt) if has_attempt_spec else render_task_spec(tx, task)
    except TaskFailedError as error:
        raise NotFoundError(f"the task spec of {task.name} cannot be rendered: {error}") from error
    pending = []
    for row in tx.tasks.list_top_level(task.run) if task.role is TaskRole.PUBLISH else ():
        if row.state not in (TaskState.SUCCEEDED, TaskState.SKIPPED) and row.spec.outputs:
            patterns = [normalize_path(to_wildcards(text)) for text in row.spec.outputs]
            pending.append((patterns, [layer.task for layer in list_run_layers(tx, task.run, row)]))
    layers = list_task_layers(tx, task)
    return TaskInputsView(spec=spec, task_queue=task.task_queue, layers=[*layers], pending_writes=pending)


def build_output_page(tx: Transaction, task: TaskRow, start: int) -> JsonTextPage:
    """Return one page of a task's output as JSON text. Raise `NotFoundError` if the task has no output."""
    row = tx.maps.load([task.ref]).get(task.ref) if task.output is None else None
    if row is not None and row.size and start < row.created:
        text, following = format_output_page(tx, row, start)
        return JsonTextPage(text=text, next=following)
    if task.state is not TaskState.SUCCEEDED or start:
        raise NotFoundError(f"{task.name} of run {task.run} has no such output; its state is {task.state}")
    return JsonTextPage(text=task.output or "null")

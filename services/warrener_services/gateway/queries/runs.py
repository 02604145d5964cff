"""Look up runs and tasks by ID or name, and build the views of runs, tasks and results."""

from __future__ import annotations

import hashlib
import json
import re
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime
from itertools import takewhile
from operator import attrgetter
from typing import Any, NamedTuple, TypeVar

import structlog
from cachetools import LRUCache, cached
from pydantic import ValidationError

from warrener.api.runs import (
    MAX_LISTED_CHAIN,
    MAX_OUTPUT_ITEMS,
    AuditEntryView,
    ChainMemberView,
    DeletedRunView,
    RunDetailView,
    RunFailureView,
    RunPage,
    RunProgressView,
    RunResult,
    RunView,
)
from warrener.api.tasks import (
    AttemptView,
    MapItemsView,
    StaleReportView,
    SuggestedResourcesView,
    TaskDetailView,
    TaskView,
)
from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.messages.usage_and_progress import ProgressSnapshot, RequestedResources, parse_progress, parse_usage
from warrener.model.alerts import summarize_params
from warrener.model.ids import LAST_RUN_NAME, AttemptRef, RunId, TaskRef, is_run_id
from warrener.model.run_states import FINAL_RUN_STATES, INTERRUPTED, RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import IN_FLIGHT_STATES, LEASED_STATES, TaskFlag, TaskState
from warrener.workflows.spec.params import parse_params
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.monitoring import RunEndPosition
from warrener_services.control_plane.db.rows.run_commands import TICKET_FIELD, RunAuditEntry
from warrener_services.control_plane.db.rows.runs import RunFilter, RunRow
from warrener_services.control_plane.db.rows.tasks import (
    AttemptUsageRow,
    EndedAttemptRow,
    TaskRow,
    find_attempt,
)
from warrener_services.control_plane.runs.task_specs import get_approval_fields
from warrener_services.gateway.explanation_formatting import format_list
from warrener_services.gateway.permissions import current_access

R = TypeVar("R")
V = TypeVar("V")

log = structlog.get_logger(__name__)

_MAX_LISTED_CANDIDATES = 10
_MAX_INLINE_OUTPUT_CHARS = 4 * 1024 * 1024
"""The maximum total length of a map's item outputs for them to be included in the map's detail view."""
_MAX_RUN_OUTPUT_CHARS = 32 * 1024 * 1024
"""The maximum total length of a run's outputs in one response."""
_MAX_SUGGESTION_CANDIDATES = 1_000
"""The maximum number of tasks that are searched for a suggestion when a task name is not found."""
_MAX_COUNTED_TASKS = 10_000
"""The number of tasks outside maps up to which the progress of a single run is counted task by task."""
_RUN_ID_PREFIX = re.compile(r"[0-9a-hjkmnp-tv-z]{1,16}")
_DATE_PREFIX = re.compile(r"\d{4}-\d\d-\d\d")
_MAX_SCANNED_TASKS = 1_000
"""The size of a run up to which it is scanned whenever a task is looked up by name."""

_task_numbers: LRUCache[tuple[RunId, str], int] = LRUCache(1_000)
"""The numbers at which tasks of larger runs were last found. An index on names would slow down every state change."""
_task_numbers_lock = threading.Lock()  # SQLite's transactions run in threads.


def find_run(tx: Transaction, name: str) -> RunRow:
    """Return the run that a name refers to: an ID, a unique prefix of an ID, or `last`.

    `last` is the caller's most recently submitted run, in the selected project if there is one. For the
    built-in administrator and for service accounts, who submit under other names, it is that of any owner.

    Raises:
        NotFoundError: If no run matches.
        ConflictError: If the prefix is ambiguous.
    """
    if name == LAST_RUN_NAME:
        access = current_access.get()
        caller = access.caller
        project = access.selected_project
        owner = None if caller.is_built_in or caller.is_service_account else caller.user
        if (latest := tx.runs.get_latest(owner, project)) is None:
            holder = "the database" if caller.is_built_in else caller.user
            where = f" in the project {project}" if project else ""
            raise NotFoundError(f"there is no last run, because {holder} has no runs{where}")
        return latest
    prefix = name.lower()
    if not _RUN_ID_PREFIX.fullmatch(prefix):
        raise NotFoundError(f"{prefix[:40]!r} is not a valid run ID")
    found = tx.runs.find_by_prefix(prefix, _MAX_LISTED_CANDIDATES + 1)
    if not found:
        raise NotFoundError(format_run_not_found(prefix))
    if len(found) > 1:
        matches = ", ".join(f"{run.id} ({run.workflow}, {run.state})" for run in found[:_MAX_LISTED_CANDIDATES])
        matches += " and others" if len(found) > _MAX_LISTED_CANDIDATES else ""
        raise ConflictError(f"several run IDs start with {prefix}: {matches}; give a longer prefix")
    return found[0]


def find_latest_run(tx: Transaction, name: str) -> RunRow:
    """Return the latest run of the chain that `find_run` finds. Commands apply to that one."""
    run = find_run(tx, name)
    return run if run.latest_run is None else find_run(tx, run.latest_run)


def format_run_not_found(name: str) -> str:
    """Return the message for a run ID or prefix that matches no run."""
    return f"there is no run {name}"


def find_task(tx: Transaction, prefix: str, name: str) -> tuple[RunRow, TaskRow]:
    """Return a run and its task with this name.

    Raises:
        NotFoundError: If the run or the task does not exist.
        ConflictError: If the run ID prefix is ambiguous.
    """
    run = find_run(tx, prefix)
    if not run.tasks:
        raise NotFoundError(f"run {run.id} is {run.state} and has no tasks yet, because no scheduler has picked it up")
    return run, get_task(tx, run, name)


def get_task(tx: Transaction, run: RunRow, name: str) -> TaskRow:
    """Return a run's task with this name. Raise `NotFoundError` if it does not exist."""
    if (task := _load_remembered_task(tx, run.id, name)) is not None:
        return task
    ref = TaskRef(run.id, tx.tasks.get_numbers_by_name(run.id, [name]).get(name, -1))
    if (task := tx.tasks.load([ref]).get(ref)) is None:
        raise _build_unknown_task_error(tx, run, name)
    if run.tasks > _MAX_SCANNED_TASKS:
        with _task_numbers_lock:
            _task_numbers[run.id, name] = task.n
    return task


def _load_remembered_task(tx: Transaction, run: RunId, name: str) -> TaskRow | None:
    """Return the task that an earlier lookup found, if it still has this name."""
    with _task_numbers_lock:
        n = _task_numbers.get((run, name))
    task = None if n is None else tx.tasks.load([TaskRef(run, n)]).get(TaskRef(run, n))
    return task if task is not None and task.name == name else None


def check_task_names(tx: Transaction, run: RunRow, names: Sequence[str]) -> None:
    """Raise `NotFoundError` unless the run has tasks with all of these names."""
    known = tx.tasks.get_numbers_by_name(run.id, names)
    for name in names:
        if name not in known:
            raise _build_unknown_task_error(tx, run, name)


def _build_unknown_task_error(tx: Transaction, run: RunRow, name: str) -> NotFoundError:
    hint = suggest_name(name, (row.name for row in tx.tasks.list_for_display(run.id, _MAX_SUGGESTION_CANDIDATES)))
    return NotFoundError(f"run {run.id} of {run.workflow} has no task {name[:80]!r}{hint}")


def build_views(rows: Iterable[R], view: Callable[[R], V]) -> list[V]:
    """Build a view of each row, skipping invalid rows so that one corrupt row does not hide the others."""
    found: list[V] = []
    for row in rows:
        try:
            found.append(view(row))
        except ValidationError as error:
            log.warning("skipped invalid row", row=type(row).__name__, reason=str(error)[:500])
    return found


def _parse_stored_json(text: str | None) -> Json:
    """Parse JSON from the database. If it is corrupt, return the start of its text under the key `damaged`."""
    if text is None:
        return None
    try:
        return json.loads(text)
    except (ValueError, RecursionError):  # `RecursionError` is raised for extremely deep nesting.
        return {"damaged": text[:1_000]}


def build_run_view(run: RunRow, *, failure: RunFailureView | None = None) -> RunView:
    """Build the summary view of a run."""
    return RunView.from_row(run, task_count=run.task_count, failure=failure)


def is_date_text(value: object) -> bool:
    """Return whether a parameter's value is a date or a time in ISO format."""
    return isinstance(value, str) and _DATE_PREFIX.match(value) is not None


# Parameters can have megabytes, and live pages list the same runs again and again.
@cached(LRUCache(2_000), key=lambda run: (run.id, hash(run.params)), lock=threading.Lock())
def _summarize_run_params(run: RunRow) -> dict[str, str]:
    """Summarize a run's parameters. Dates come first, because they usually tell the runs of a workflow apart."""
    params = _parse_stored_json(run.params)
    items = params.items() if isinstance(params, dict) else ()
    return summarize_params(dict(sorted(items, key=lambda item: not is_date_text(item[1]))))


def _build_listed_run_view(run: RunRow, failure: RunFailureView | None = None) -> RunView:
    return RunView.from_row(run, task_count=run.task_count, failure=failure, param_summary=_summarize_run_params(run))


def load_run_views(tx: Transaction, ids: Collection[str]) -> dict[str, RunView]:
    """Return the summaries of some runs by ID, without those that have been deleted."""
    rows = tx.runs.load([RunId(run) for run in ids]).values()
    return {view.id: view for view in build_views(rows, _build_listed_run_view)}


def build_failure_view(tx: Transaction, run: RunRow) -> RunFailureView | None:
    """Return why a run has failed, or `None` if it has not."""
    failure = tx.monitoring.find_failure(run.id) if run.state == RunState.FAILED else None
    return None if failure is None else RunFailureView.from_row(failure)


def build_listed_run_views(tx: Transaction, rows: Sequence[RunRow]) -> list[RunView]:
    """Build the views of runs for a list, in which each failed run has its `failure` and its `superseded_by`."""
    failures = tx.monitoring.find_failures([run.id for run in rows if run.state == RunState.FAILED])

    def build(run: RunRow) -> RunView:
        failure = RunFailureView.from_row(failures[run.id]) if run.id in failures else None
        view = _build_listed_run_view(run, failure)
        if run.state != RunState.FAILED:
            return view
        return view.model_copy(update={"superseded_by": tx.monitoring.find_later_success(run)})

    return build_views(rows, build)


def add_progress(tx: Transaction, rows: Sequence[RunRow], views: Sequence[RunView]) -> list[RunView]:
    """Return the views of these rows with their `progress`."""
    progress = {
        str(run): RunProgressView.from_row(counts) for run, counts in tx.monitoring.count_progress(rows).items()
    }
    return [view.model_copy(update={"progress": progress[view.id]}) for view in views]


def build_run_page(tx: Transaction, criteria: RunFilter, *, with_progress: bool = False) -> RunPage:
    """Build a page of runs, with the first failure of each failed run."""
    rows, cursor = tx.runs.search(criteria)
    views = build_listed_run_views(tx, rows)
    if with_progress:
        views = add_progress(tx, rows, views)
    is_cut_short = cursor is not None and len(rows) < criteria.limit
    return RunPage(
        runs=views, next=cursor, searched_until=_get_cursor_time(tx, cursor) if cursor and is_cut_short else None
    )


def _get_cursor_time(tx: Transaction, cursor: str) -> datetime | None:
    """Return the time in the sort order of a list of runs that a pagination cursor stands for."""
    if (position := RunEndPosition.parse(cursor)) is not None:
        return position.at
    return next((run.accepted_at for run in tx.runs.load([RunId(cursor)]).values()), None)


def build_run_detail(
    tx: Transaction,
    run: RunRow,
    max_tasks: int | None = None,
    *,
    with_progress: bool = False,
    with_tasks: bool = True,
    has_scheduler: bool = True,
) -> RunDetailView:
    """Build the detail view of a run with all of its tasks, or with at most `max_tasks` of them.

    Without `with_tasks`, the tasks are neither listed nor counted, so that the size of the run does not matter. The
    view's `etag` field is a digest that changes whenever the view does. `has_scheduler` is that of the gateway.
    """
    annotations = tx.runs.list_annotations(run.id)
    members = {member.id: member for member in tx.runs.list_chain(run)}
    chain = [*members.values()][-MAX_LISTED_CHAIN:]
    earlier = takewhile(lambda other: other.id != run.id, chain if run.id in {other.id for other in chain} else ())
    audit_entries = [entry for other in (*earlier, run) for entry in tx.commands.list_audit_entries(other.id)]
    progress = tx.monitoring.count_progress([run], _MAX_COUNTED_TASKS)[run.id] if with_progress else None
    view = build_run_view(run, failure=build_failure_view(tx, run))
    detail = RunDetailView(
        **view.model_dump(exclude={"progress"}),
        **(_read_task_fields(tx, run, max_tasks) if with_tasks else {}),
        progress=progress and RunProgressView.from_row(progress),
        copied_bytes=run.copied_bytes or 0,
        params=_parse_stored_json(run.params),
        tags=[annotation.text for annotation in annotations if annotation.n],
        note="".join(annotation.text for annotation in annotations if not annotation.n),
        chain=build_views(chain if len(chain) > 1 else (), lambda member: _build_chain_member_view(member, members)),
        audit_log=build_views(audit_entries, _build_audit_entry_view),
        interruption=_describe_interruption(run, audit_entries, has_scheduler=has_scheduler),
    )
    # Exclude due times, because they change with every lease renewal.
    content = detail.model_dump_json(exclude={"tasks": {"__all__": {"due_at"}}})
    return detail.model_copy(update={"etag": hashlib.blake2b(content.encode(), digest_size=8).hexdigest()})


def _build_chain_member_view(run: RunRow, members: Mapping[RunId, RunRow]) -> ChainMemberView:
    reasons = []
    if run.rerun_mode is not None:
        reasons.append(f"{run.rerun_mode} {format_list(sorted(run.selected_names))}")
    earlier = members.get(run.continues) if run.continues else None
    if earlier is not None and earlier.digest != run.digest:
        reasons.append("edited")
    elif earlier is not None and _parse_stored_json(earlier.params) != _parse_stored_json(run.params):
        reasons.append("other parameters")
    started_by = ", ".join(reasons) or ("rerun" if run.continues else "")
    return ChainMemberView(**dict(build_run_view(run)), started_by=started_by)


def _read_task_fields(tx: Transaction, run: RunRow, max_tasks: int | None) -> dict[str, Any]:
    """Return the fields of `RunDetailView` that list and count the run's tasks."""
    map_rows = tx.maps.list_with_items(run.id)
    maps = _build_items_views(tx, map_rows)
    item_count = sum(row.created for row in map_rows)
    if max_tasks is None or run.tasks - item_count <= max_tasks:
        rows = tx.tasks.list_by_run(run.id, collapse_maps=True)
    else:
        rows = tx.tasks.list_for_display(run.id, max_tasks)
        # These are all of the tasks. `run.tasks` is higher because it also counts replaced items.
        if len(rows) < max_tasks:
            rows = sorted(rows, key=attrgetter("n"))
    counts, cached_count = tx.tasks.count_outside_maps(run.id)
    omitted = 0
    if len(rows) == max_tasks:
        omitted = counts.total() - sum(row.parent not in maps for row in rows if TaskFlag.UNCOUNTED not in row.flags)
    for view in maps.values():
        counts.update(view.counts)
        cached_count += view.cached
    # A map counts as having a log if one of its first items has one.
    owners = {row.n: row.n for row in rows if row.attempt}
    listed = {row.n for row in rows}
    for items in (row for row in map_rows if row.n in listed):
        owners |= dict.fromkeys(range(items.first, items.first + min(items.created, MAX_OUTPUT_ITEMS)), items.n)
    return {
        "tasks_with_logs": sorted({owners[n] for n in tx.tasks.filter_with_logs([TaskRef(run.id, n) for n in owners])}),
        "counts": dict(sorted(counts.items())),
        "cached": cached_count,
        "tasks": build_task_views(tx, rows, maps),
        "omitted": omitted,
    }


def build_deleted_run_view(tx: Transaction, name: str) -> DeletedRunView:
    """Return what is known about a run that has left the database. Raise `NotFoundError` if nothing is."""
    if (outcome := tx.retention.get_outcome(RunId(name)) if is_run_id(name) else None) is None:
        raise NotFoundError(format_run_not_found(format_name(name)))
    project, _, workflow = outcome.workflow.partition("/")
    return DeletedRunView.from_row(outcome, id=outcome.run, project=project, workflow=workflow)


def _describe_interruption(run: RunRow, audit_entries: Iterable[RunAuditEntry], *, has_scheduler: bool) -> str:
    """Say how to resume a run that has no scheduler, or that was cancelled only because its command had ended."""
    if run.state not in FINAL_RUN_STATES and not has_scheduler:
        return (
            "This run is interrupted, so no more of its tasks are started. To resume it, repeat its `warrener run` "
            "command, or start `warrener up`."
        )
    cancels = [entry for entry in audit_entries if entry.run == run.id and entry.action == "cancel"]
    reasons = {entry.reason for entry in cancels if not entry.problem}
    if run.state == RunState.CANCELLED and run.latest_run is None and reasons == {INTERRUPTED}:
        return "This run was interrupted. To resume it, repeat its `warrener run` command, or rerun it."
    if run.state == RunState.CANCELLED and run.latest_run is None and run.halted and not run.failed:
        question = next((entry.reason for entry in cancels if entry.actor is None and entry.reason), "")
        return question and f"This run was stopped, because {question}."
    return ""


def _build_audit_entry_view(entry: RunAuditEntry) -> AuditEntryView:
    detail = _parse_stored_json(entry.detail) or {}
    ticket = detail.pop(TICKET_FIELD, None) if isinstance(detail, dict) else None
    return AuditEntryView.from_row(entry, detail=detail, ticket=ticket)


def build_map_views(tx: Transaction, run: RunId, numbers: Collection[int]) -> dict[int, MapItemsView]:
    """Count the items of those of these tasks that have any. The keys are task numbers."""
    rows = tx.maps.load([TaskRef(run, n) for n in numbers]).values()
    return _build_items_views(tx, [row for row in rows if row.size])


def _build_items_views(tx: Transaction, rows: Sequence[MapTaskRow]) -> dict[int, MapItemsView]:
    first_items = tx.tasks.load([TaskRef(row.run, row.first) for row in rows]).values()
    starts = {item.parent: item.started_at or item.finished_at for item in first_items}
    counts = tx.maps.count_items(rows)
    return {ref.n: MapItemsView.from_row(items, started_at=starts.get(ref.n)) for ref, items in counts.items()}


def build_task_views(tx: Transaction, rows: Sequence[TaskRow], maps: Mapping[int, MapItemsView]) -> list[TaskView]:
    """Build the summary views of tasks, including the progress of those that are running."""
    usage_by_attempt = {
        AttemptRef(item.run, item.n, item.attempt): item
        for item in tx.tasks.list_usage([row.ref for row in rows if row.state in LEASED_STATES])
    }

    def build(row: TaskRow) -> TaskView:
        return build_task_view(row, maps.get(row.n), usage_by_attempt.get(row.attempt_ref))

    return build_views(rows, build)


def get_latest_progress(tx: Transaction, rows: Sequence[TaskRow]) -> Mapping[TaskRef, ProgressSnapshot]:
    """Return the latest progress report with a message for each of these tasks that is running."""
    attempts = {row.attempt_ref for row in rows if row.state in LEASED_STATES}
    return {
        TaskRef(item.run, item.n): progress
        for item in tx.tasks.list_usage([row.ref for row in rows if row.state in LEASED_STATES])
        if AttemptRef(item.run, item.n, item.attempt) in attempts
        and (progress := parse_progress(item.progress)) is not None
        and progress.message
    }


def build_task_view(row: TaskRow, items: MapItemsView | None = None, usage: AttemptUsageRow | None = None) -> TaskView:
    """Build the summary view of a task. `items` is given for a map."""
    is_checking = row.visible_state is not row.state
    hidden: dict[str, object] = {"due_at": None} if is_checking else {}
    if row.policy.is_workflow_function and row.finished_at is None:  # These times are those of its latest turn.
        hidden |= dict.fromkeys(("ready_at", "dispatched_at", "started_at"))
    return TaskView.from_row(
        row,
        **hidden,
        state=row.visible_state,
        attempt=row.visible_attempt,
        is_workflow_function=row.policy.is_workflow_function,
        is_dynamic=row.policy.is_dynamic,
        is_counted=TaskFlag.UNCOUNTED not in row.flags,
        cache_hit=TaskFlag.CACHE_HIT in row.flags,
        has_note=TaskFlag.HAS_NOTE in row.flags and bool(row.message),
        items=items,
        progress=_get_visible_progress(usage, has_ended=row.state not in IN_FLIGHT_STATES),
    )


def _get_visible_progress(usage: AttemptUsageRow | None, *, has_ended: bool) -> ProgressSnapshot | None:
    """Return an attempt's progress, unless it is empty or describes a wait that is over."""
    progress = None if usage is None else parse_progress(usage.progress)
    if progress is None or (has_ended and progress.is_waiting):
        return None
    return progress if progress.message or progress.fraction is not None else None


def build_task_detail(tx: Transaction, row: TaskRow, *, with_item_outputs: bool = True) -> TaskDetailView:
    """Build the detail view of a task, including its earlier attempts and its stale reports.

    Without `with_item_outputs`, the view of a map has no output.
    """
    attempts = tx.tasks.list_attempts(row.ref)
    stale_reports = tx.diagnostics.list_stale_reports(row.ref)
    if row.policy.is_workflow_function:
        attempts = ()
        stale_reports = ()
    items = build_map_views(tx, row.run, [row.n]).get(row.n)
    usage = {item.attempt: item for item in tx.tasks.list_usage([row.ref])}
    latest = usage.get(row.attempt)
    hit = row.wait_state.cache_hit if TaskFlag.CACHE_HIT in row.flags else None
    has_item_outputs = items is not None and with_item_outputs
    length = _get_item_outputs_length(tx, row) if has_item_outputs else 0
    output = (
        list_item_outputs(tx, row.ref)
        if has_item_outputs and length <= _MAX_INLINE_OUTPUT_CHARS
        else get_task_output(row)
    )
    return TaskDetailView(
        **build_task_view(row, items, latest).model_dump(),
        usage=None if latest is None else parse_usage(latest.usage),
        run=row.run,
        is_map=items is not None or bool(row.for_each),
        needs=list(tx.tasks.list_upstream_names(row.ref)),
        requested=_build_requested_resources(row),
        suggested=_build_suggested_resources(tx, row),
        limits=[use.name for use in row.limits],
        timeout_s=row.policy.timeout_s,
        max_tries=row.policy.retries.count + 1,
        approval_fields=_list_approval_fields(row),
        cached_from=hit.producer["run"] if hit else None,
        output=output,
        exception=_parse_stored_json(row.wait_state.exception),
        output_length=length if length > _MAX_INLINE_OUTPUT_CHARS else None,
        attempts=build_views(
            attempts,
            lambda item: _build_attempt_view(item, usage.get(item.attempt)),
        ),
        stale_reports=build_views(
            stale_reports,
            StaleReportView.from_row,
        ),
    )


def _list_approval_fields(row: TaskRow) -> dict[str, Json]:
    return {name: spec.model_dump() for name, spec in parse_params(get_approval_fields(row), []).items()}


def _build_suggested_resources(tx: Transaction, row: TaskRow) -> SuggestedResourcesView | None:
    found = tx.run_times.get_suggestion(row) if row.kind == TaskKind.JOB else None
    return None if found is None else SuggestedResourcesView(memory_bytes=found[0], time_s=found[1])


def _build_requested_resources(row: TaskRow) -> RequestedResources:
    """Return the `resources` of a task, except for those that are given by templates which are still unrendered."""
    try:
        given = row.spec.resources
        amounts = {name: given.get(name.removesuffix("_bytes")) for name in RequestedResources.model_fields}
        if row.policy.auto_memory is not None:
            amounts["memory_bytes"] = row.auto_memory_bytes
        return RequestedResources.model_validate(
            {name: value for name, value in amounts.items() if not isinstance(value, str)}
        )
    except (AttributeError, ValidationError):  # The spec is corrupt.
        return RequestedResources()


def _build_attempt_view(row: EndedAttemptRow, usage: AttemptUsageRow | None) -> AttemptView:
    used = None if usage is None else parse_usage(usage.usage)
    progress = _get_visible_progress(usage, has_ended=True)
    return AttemptView.from_row(row, attempt=row.visible_attempt, usage=used, progress=progress)


class LogSource(NamedTuple):
    """The attempt whose log a user has asked for. `number` is the attempt number that the user sees."""

    ref: AttemptRef
    number: int
    is_cached: bool = False
    is_workflow_function: bool = False
    """Whether the log is that of a workflow function, which spans all of its turns."""


def find_log_source(tx: Transaction, task: TaskRow, attempt: int | None) -> LogSource:
    """Return the attempt that has a task's log. For a cached result or an inherited failure, that is an earlier one.

    Args:
        tx: The transaction.
        task: The task.
        attempt: The attempt number, or None for the latest. A cache hit counts as one more attempt.

    Raises:
        NotFoundError: If the task has no such attempt.
    """
    hit = task.wait_state.cache_hit if task.flags & (TaskFlag.CACHE_HIT | TaskFlag.NOT_REPEATED) else None
    latest = max(task.visible_attempt + (hit is not None), 1)
    # A client may be following an attempt that has ended without starting, and whose number the next one gets.
    is_awaited = task.uncounted_attempts > 0 and attempt == latest + 1
    if (number := attempt or latest) > latest and not is_awaited:
        tried = f"its latest attempt is number {latest}" if task.visible_attempt else "it has not been attempted yet"
        raise NotFoundError(f"{task.name} of run {task.run} has no attempt {attempt}: {tried}")
    if hit is not None and number == latest:
        return LogSource(AttemptRef(**hit.producer), number, is_cached=True)
    if task.policy.is_workflow_function:
        return LogSource(AttemptRef(task.run, task.n, number), number, is_workflow_function=True)
    ended = tx.tasks.list_attempts(task.ref) if task.uncounted_attempts else ()
    return LogSource(AttemptRef(task.run, task.n, find_attempt(task, ended, number)), number)


def get_task_output(row: TaskRow) -> object:
    """Return a task's output."""
    return _parse_stored_json(row.output)


def check_output_size(tx: Transaction, run: RunRow) -> None:
    """Raise `ConflictError` if a run's outputs are too large for one response."""
    length = tx.tasks.get_output_length(run.id)
    if length > _MAX_RUN_OUTPUT_CHARS:
        message = (
            f"the outputs of run {run.id} total {length:,} characters (limit per response: {_MAX_RUN_OUTPUT_CHARS:,})"
        )
        raise ConflictError(f"{message}; fetch the tasks individually, or have them write large results to files")


def _get_item_outputs_length(tx: Transaction, row: TaskRow) -> int:
    """Return the total length of the outputs of a map's items, in characters."""
    (map_row,) = tx.maps.load([row.ref]).values()
    return tx.tasks.get_output_length(row.run, range(map_row.first, map_row.first + map_row.created))


def list_item_outputs(tx: Transaction, ref: TaskRef) -> list[object]:
    """Return the outputs of a map's items in order, with `None` for each item that has not succeeded."""
    (map_row,) = tx.maps.load([ref]).values()
    return [
        _parse_stored_json(output) if state is TaskState.SUCCEEDED else None
        for _, state, output in tx.maps.list_item_results(map_row)
    ]


def load_outputs(tx: Transaction, runs: Collection[RunId]) -> dict[RunId, dict[str, Json]]:
    """Return the outputs of each run's succeeded tasks, by task name. The output of a map is a list."""
    found: dict[RunId, dict[str, Json]] = {run: {} for run in runs}
    for row in tx.tasks.list_outputs(runs):
        output = list_item_outputs(tx, TaskRef(row.run, row.n)) if row.item_count else _parse_stored_json(row.output)
        found[row.run][str(row.name)] = output
    return found


_MAX_RESULT_CHARS = 1024 * 1024
"""The maximum total length of the outputs in a list of results. The last run may exceed it."""
_MAX_FAILED_RESULTS = 200
"""The maximum number of unsuccessful runs in a list of results, each of which needs a query."""


def list_run_results(tx: Transaction, runs: Sequence[RunId], *, with_outputs: bool) -> list[RunResult]:
    """Return the result of each finished run, and an empty result for each unknown run ID.

    Unfinished runs are left out, as are those that do not fit into one response.
    """
    tx.use_indexes()
    rows = {row.id: row for row in tx.runs.list_completions(runs)}
    results = [RunResult(run=run) for run in runs if run not in rows]
    to_load: list[RunId] = []
    characters = failures = 0
    for run, state, output_chars in rows.values():
        if characters > _MAX_RESULT_CHARS or failures == _MAX_FAILED_RESULTS:
            break
        if state is None:
            continue
        if output_chars is None:
            results.append(_build_unsuccessful_result(tx, run, state))
            failures += 1
        elif with_outputs and output_chars <= _MAX_RUN_OUTPUT_CHARS:
            to_load.append(run)
            characters += output_chars
        else:
            results.append(RunResult(run=run, state=state))
    loaded = load_outputs(tx, to_load).items()
    return results + [RunResult(run=run, state=RunState.SUCCEEDED, outputs=outputs) for run, outputs in loaded]


def _build_unsuccessful_result(tx: Transaction, run: RunId, state: str) -> RunResult:
    tasks = tx.tasks.list_for_display(run, 1)  # There are none if the run ended before it was planned.
    return RunResult.from_row(tasks[0], state=state) if tasks else RunResult(run=run, state=state)


def find_project_run(tx: Transaction, project: str, run_id: RunId | None) -> RunId | None:
    """Return the ID of a run, or `None` if the project has no such run."""
    run = tx.runs.load([run_id]).get(run_id) if run_id else None
    return run.id if run and run.project == project else None

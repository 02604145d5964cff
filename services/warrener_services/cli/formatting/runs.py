"""Print the current status of a run or task, including the progress and resource usage of attempts."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from shlex import quote
from typing import TYPE_CHECKING

from rich.text import Text

from warrener.api.descriptions.audit_log import format_audit_action
from warrener.api.descriptions.job_locations import format_job, format_partial_output
from warrener.api.descriptions.map_progress import format_map_progress
from warrener.core.errors import FailureCause
from warrener.formats.control_characters import shorten_reason, strip_control_characters
from warrener.formats.durations import format_duration, format_elapsed
from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_binary_size, format_size
from warrener.model.run_states import FINAL_RUN_STATES, RunState, get_display_run_state
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import (
    HIDDEN_ROLES,
    IN_FLIGHT_STATES,
    LEASED_STATES,
    NO_RESULT_REASON,
    TOP_LEVEL_ROLES,
    DeferredWaitType,
    TaskState,
    get_active_state,
)
from warrener.scheduling.joins import ON_ANY_PRODUCER, ON_EACH, ON_NOT_FAILED, ON_SUCCEEDED
from warrener.sdk.encoding import ENCRYPTED_TEXT_PATTERN, SECRET_MASK, VALUES_DIR, get_tag, to_readable
from warrener_services.cli.formatting.graph import TOO_WIDE, GraphDrawingLine, draw_graph
from warrener_services.cli.formatting.terminal import (
    create_console,
    format_age,
    format_block,
    format_failure_line,
    format_one_line,
    get_max_width,
    is_wide_terminal,
    now,
    print_line,
    print_table,
    render_state,
)

if TYPE_CHECKING:
    from warrener.api.run_graphs import RunGraphView, TaskGroupView
    from warrener.api.runs import AuditEntryView, RunDetailView
    from warrener.api.tasks import DependencyView, SuggestedResourcesView, TaskDetailView, TaskView
    from warrener.messages.usage_and_progress import ProgressSnapshot, ResourceUsage


def format_attempt_progress(progress: ProgressSnapshot, *, running: bool = True) -> str:
    """Format an attempt's progress, such as `40 %, epoch 4, about 12 min left`."""
    parts = [] if progress.fraction is None else [f"{100 * progress.fraction:.3g} %"]
    if progress.message:
        parts.append(shorten_reason(progress.message))
    if running and progress.ends_at is not None:
        remaining_s = (progress.ends_at - now()).total_seconds()
        parts.append(f"about {format_duration(remaining_s)} left" if remaining_s > 0 else "should end now")
    return ", ".join(parts)


def format_usage(used: ResourceUsage) -> str:
    """Format an attempt's resource usage, such as `1.2 GiB of 4 GiB memory, 3.4 s of CPU time, read 1.0 GB`."""
    requested = used.requested
    parts = []
    if used.memory_bytes is not None:
        of = "" if requested.memory_bytes is None else f" of {format_binary_size(requested.memory_bytes)}"
        parts.append(f"{format_binary_size(used.memory_bytes)}{of} memory")
    if used.cpu_s is not None:
        cores = "" if requested.cpus is None else f" with {requested.cpus:g} core{'' if requested.cpus == 1 else 's'}"
        parts.append(f"{format_duration(used.cpu_s)} of CPU time{cores}")
    if used.read_bytes:
        parts.append(f"read {format_size(used.read_bytes)}")
    if used.written_bytes:
        parts.append(f"wrote {format_size(used.written_bytes)}")
    return ", ".join(parts)


def format_suggestion(suggested: SuggestedResourcesView) -> str:
    """Format suggested requests as two lines that can be pasted into a task."""
    time = "".join(f"{n}{unit}" for n, unit in zip(divmod(suggested.time_s // 60, 60), "hm", strict=True) if n)
    return f"resources: {{memory: {format_binary_size(suggested.memory_bytes).replace(' ', '')}}}\ntimeout: {time}"


MAX_LISTED_TASKS = 200
_MAX_OUTPUT_CHARS = 2000
_MAX_MESSAGE_CHARS = 100
_MAX_MESSAGE_LINES = 20
_MAX_AUDIT_ENTRIES = 5
_CONDITION_LABELS = {
    ON_EACH.on: "item by item",
    ON_ANY_PRODUCER.on: "or another writer",
    ON_NOT_FAILED.on: "if it runs",
}
"""Display labels for the dependency conditions whose internal names are not shown as they are."""


def print_run(run: RunDetailView, display_names: Mapping[str, str] = {}) -> None:
    """Print a run and its tasks. `display_names` replaces the names of targets and workers."""
    print_headline(run, display_names)
    if run.omitted:  # The table cannot show the states of all tasks.
        print_line(f"states   {format_state_counts(run)}")
    if run.params:
        params = ENCRYPTED_TEXT_PATTERN.sub(SECRET_MASK, json.dumps(run.params, ensure_ascii=False))
        print_line(f"params   {format_one_line(params)}")
    if run.tags:
        print_line(f"tags     {format_one_line(', '.join(run.tags), 400)}")
    if run.note:
        print_line(f"note     {format_one_line(run.note, 1000)}")
    if not run.tasks:
        if run.state in FINAL_RUN_STATES:
            print_line("This run has ended before it had any tasks.")
        else:
            print_line(f"This run has not started yet. To see what it is waiting for: warrener why {run.id}")
        return
    print_line()
    tasks = run.tasks
    print_tasks(tasks[:MAX_LISTED_TASKS], display_names)
    if more := len(tasks[MAX_LISTED_TASKS:]) + run.omitted:
        print_line(
            f"… and {more:,} more tasks (failed and running tasks are shown first); see `warrener tasks list {run.id}`"
        )
    if run.audit_log:
        print_line()
    if earlier := len(run.audit_log[:-_MAX_AUDIT_ENTRIES]):
        print_line(f"… {earlier:,} earlier actions (see --json), followed by:")
    for entry in run.audit_log[-_MAX_AUDIT_ENTRIES:]:
        print_line(_format_audit_entry(entry))
    for line in suggest_next_commands(run):
        print_line(line)


def print_tasks(tasks: Sequence[TaskView], display_names: Mapping[str, str] = {}) -> None:
    """Print a table with one row per task."""
    notes = [format_task_note(task) for task in tasks]
    has_jobs = any(task.job_id for task in tasks)
    headings = ("TASK", "KIND", "STATE", "ATTEMPT", "WORKER", *["JOB"] * has_jobs, "TOOK")
    rows: list[Sequence[str | Text]] = [
        (
            task.name, task.kind, _render_task_state(task), str(task.attempt or ""),
            display_names.get(task.worker, task.worker) if task.worker else "",
            *[format_one_line(format_job(task), 40)] * has_jobs, format_elapsed(task.started_at, task.finished_at),
        )
        for task in tasks
    ]  # fmt: skip
    # A note that does not fit goes below the table, which would cut off the remedy at its end.
    used_chars = sum(max(map(len, column)) + 2 for column in zip(headings, *rows, strict=True))
    max_inline_chars = max(0, create_console().width - used_chars) if is_wide_terminal() else 0
    print_table(
        (*headings, ""),
        [(*row, note if len(note) <= max_inline_chars else "") for row, note in zip(rows, notes, strict=True)],
    )
    for task, note in zip(tasks, notes, strict=True):
        if len(note) > max_inline_chars:
            print_line(f"{task.name}: {note}")


def _render_task_state(task: TaskView) -> Text:
    if task.state == TaskState.DEFERRED and task.items is not None:
        return render_state(get_active_state(task.items.counts) or TaskState.WAITING, sign=True)
    is_waiting = task.wait_type == DeferredWaitType.CALLS or (task.kind == TaskKind.WAIT and task.wait_type)
    state = render_state(TaskState.WAITING if is_waiting else task.state, sign=True)
    return Text(state.plain.replace(task.state, "cached"), style=state.style) if task.cache_hit else state


def print_graph(run: RunDetailView, needs: list[DependencyView], display_names: Mapping[str, str] = {}) -> None:
    """Print a run's dependency graph, with each task below its dependencies."""
    print_headline(run, display_names)
    print_line()
    # The items of a map are left out, unless they are calls, which have no task for the whole map.
    tasks = {task.name: task for task in run.tasks if task.is_counted and task.role in TOP_LEVEL_ROLES}
    edges = [(need.needs, need.task) for need in needs if need.needs in tasks and need.task in tasks]
    conditions: dict[str, list[str]] = defaultdict(list)
    for need in needs:
        if need.condition != ON_SUCCEEDED.on:
            label = (
                f"case {','.join(need.cases)}" if need.cases else _CONDITION_LABELS.get(need.condition, need.condition)
            )
            conditions[need.task].append(f"{need.needs} {label}")
    for row in draw_graph(list(tasks), edges):
        if row is TOO_WIDE:
            print_line(f"… the rest of the graph is too wide to draw; warrener status {run.id} lists the tasks")
            return
        create_console().print(Text.assemble(row.columns, *_render_graph_label(row, tasks, conditions)))


def _render_graph_label(
    row: GraphDrawingLine, tasks: Mapping[str, TaskView], conditions: Mapping[str, Sequence[str]]
) -> Iterator[str | Text]:
    if len(row.tasks) > 1:
        states = Counter(tasks[name].state.replace("_", " ") for name in row.tasks)
        yield f"{format_one_line(row.tasks[0])} … {format_one_line(row.tasks[-1])}  "
        yield ", ".join(f"{number} {state}" for state, number in states.items())
    for name in row.tasks if len(row.tasks) == 1 else ():
        yield f"{format_one_line(name)}  "
        yield _render_task_state(tasks[name])
        if note := format_task_note(tasks[name]):
            yield f"  {note}"
        if conditions.get(name):
            yield Text(f"  if {', '.join(conditions[name])}", style="dim")


def _format_audit_entry(entry: AuditEntryView) -> str:
    """Format a user's action on a run as one line."""
    because = f": {format_one_line(entry.reason)}" if entry.reason else ""
    problem = f" (without effect: {format_one_line(entry.problem)})" if entry.problem else ""
    by = f" by {entry.actor}" if entry.actor else ""
    return f"{format_audit_action(entry)}{by} {format_age(entry.at)}{because}{problem}"


def print_headline(run: RunDetailView, display_names: Mapping[str, str]) -> None:
    """Print a run's state and its basic details."""
    counts = run.progress
    done = f"  {counts.succeeded + counts.handled}/{counts.total} tasks done" if counts and counts.total else ""
    done += f", {counts.handled} failure{'s' * (counts.handled > 1)} handled" if counts and counts.handled else ""
    state = get_display_run_state(run.state, is_paused=run.paused_at is not None)
    line = Text.assemble((run.id, "bold"), f"  {run.workflow}  ", render_state(state), done)
    create_console().print(line)
    ended = f", took {format_elapsed(run.accepted_at, run.finished_at)}" if run.finished_at else ""
    if run.paused_at is not None:
        print_line(f"paused   {format_age(run.paused_at)}; to resume it: warrener resume {run.id}")
    submitter = f" (submitted by {run.submitted_by})" if run.submitted_by else ""
    print_line(f"owner    {run.owner}{submitter}, key {run.key}, accepted {format_age(run.accepted_at)}{ended}")
    if run.target:
        print_line(f"target   {format_one_line(display_names.get(run.target, run.target), 400)}")
    if run.site not in (None, "local"):
        print_line(f"site     {run.site}")
    for n, member in enumerate(run.chain):
        label = "" if n else "chain"
        mark = "  (shown here)" if member.id == run.id else ""
        how = f", {format_one_line(member.started_by)}" if member.started_by else ""
        print_line(f"{label:9}{member.id}  {member.state}, accepted {format_age(member.accepted_at)}{how}{mark}")


def format_state_counts(view: RunDetailView | RunGraphView | TaskGroupView) -> str:
    """Format the number of tasks in each state."""
    order = {state.value: n for n, state in enumerate(TaskState)}
    parts = sorted(view.counts.items(), key=lambda part: order.get(part[0], 99))
    return ", ".join(f"{number} {state.replace('_', ' ')}" for state, number in parts)


def format_task_note(task: TaskView) -> str:
    """Return a one-line note with the progress of a task or its items, or with the reason why it ended."""
    if task.items is not None and task.state in (TaskState.DEFERRED, TaskState.SUCCEEDED):
        return format_map_progress(task.items) + (f"; {task.message}" if task.has_note and task.message else "")
    if task.progress is not None and task.state in LEASED_STATES:
        return format_attempt_progress(task.progress)
    note = task.message or ("" if task.state in IN_FLIGHT_STATES else task.cause) or ""
    if task.items is not None and task.state == TaskState.CANCELLED:
        note = f"{format_map_progress(task.items)}; {note or task.state}"
    is_plain = task.state == TaskState.SUCCEEDED and not (task.cache_hit or task.has_note)
    # In a first run, every task would report a miss, which looks like a problem and explains nothing.
    if task.cache_miss not in (None, NO_RESULT_REASON) and (is_plain or not note):
        note = f"cache miss: {task.cache_miss}"
        is_plain = False
    return "" if is_plain or note == task.state else format_failure_line(note, get_max_width(_MAX_MESSAGE_CHARS))


def suggest_next_commands(run: RunDetailView) -> list[str]:
    """Return lines that suggest which commands to run next, if a task has failed or the run has made no progress."""
    if asking := [task for task in run.tasks if task.is_dynamic and task.wait_type == DeferredWaitType.APPROVAL]:
        return ["", f"To answer: warrener tasks approve {quote(f'{run.id}/{asking[0].name}')} (for no, add --reject)"]
    failed = [task for task in run.tasks if task.state == TaskState.FAILED and not _is_handled(task)]
    if failed:
        partial_outputs = [(task.name, format_partial_output(task)) for task in failed if task.partial_output_dir]
        files = [
            format_one_line(f"Files that {name} wrote: {directory}", 1_000) for name, directory in partial_outputs[:3]
        ]
        return ["", *files, _suggest_log_command(run, failed), *_suggest_retry(run)]
    states = {task.state for task in run.tasks if not (task.is_dynamic and task.finished_at)}
    if run.state in FINAL_RUN_STATES or states & {TaskState.RUNNING, TaskState.SUCCEEDED}:
        return []
    return ["", f"To see what it is waiting for: warrener why {run.id}"]


def _is_handled(task: TaskView) -> bool:
    """Return whether a Python workflow's failed task is not the cause of a failure of its run."""
    return bool(task.excused) and (task.is_dynamic or task.is_workflow_function)


def _suggest_retry(run: RunDetailView) -> list[str]:
    """Suggest a `rerun` command that suits the run's state. Suggest nothing if the run succeeded anyway."""
    if run.state == RunState.SUCCEEDED:
        return []
    if run.latest_run is not None:
        return [f"A linked run continues this one: warrener status {run.latest_run}"]
    start = "Run it again" if run.state in FINAL_RUN_STATES else "When the run has ended, run it again"
    lines = [f"{start}: warrener rerun {run.id}", "If you have edited the workflow, add --with FILE."]
    if any(task.kind == "stage" and task.state == TaskState.SUCCEEDED for task in run.tasks):
        lines.append("Files from HTTP and SSH hosts are not staged again. If one has changed, submit a new run.")
    return lines


def _suggest_log_command(run: RunDetailView, failed: Sequence[TaskView]) -> str:
    """Suggest the `logs` command for the first failed task that can have a log.

    A map, the task that reads its items, and a rejected job have no logs.
    """
    for task in failed:
        if task.worker and task.cause != FailureCause.REJECTED and task.role not in HIDDEN_ROLES:
            return f"Show the log: warrener logs {run.id} {quote(task.name)}"
    return f"Show details: warrener status {quote(f'{run.id}/{failed[0].name}')}"


def print_task(task: TaskDetailView) -> None:
    """Print a task with its attempt history and output."""
    line = Text.assemble(
        (f"{task.run}/{format_one_line(task.name)}", "bold"), f"  {task.kind}  ", _render_task_state(task)
    )
    create_console().print(line)
    for name, value in _list_task_fields(task):
        if value:
            print_line(f"{name:<9}{value}")
    for note in _get_message_tail(task):
        print_line(f"         {note}")
    for attempt in task.attempts:
        name = f"attempt {attempt.attempt}" if attempt.attempt else "an attempt that never started"
        exit_detail = f", exit code {attempt.exit_code}" if attempt.exit_code is not None else ""
        on = f" on {attempt.worker}" if attempt.worker else ""
        because = (
            f": {format_failure_line(attempt.message, get_max_width(_MAX_MESSAGE_CHARS))}" if attempt.message else ""
        )
        print_line(f"{name}{on} ended {format_age(attempt.ended_at)} ({attempt.transition}{exit_detail}){because}")
        if attempt.job_id:
            print_line(f"         it was job {format_job(attempt)}")
        if attempt.usage is not None:
            print_line(f"         it used {format_usage(attempt.usage)}")
        if attempt.progress is not None:
            print_line(f"         it reached {format_attempt_progress(attempt.progress, running=False)}")
    for stale_report in task.stale_reports:
        print_line(
            f"a report of attempt {stale_report.attempt} from {stale_report.worker} was not applied: "
            f"{format_one_line(stale_report.reason)}"
        )
    table = _format_table(task.output)
    for name, content in (("spec", task.spec), ("output", None if table else to_readable(task.output))):
        if content is not None:
            text = json.dumps(content, ensure_ascii=False, indent=2)
            print_line(name)
            print_line(
                text if len(text) <= _MAX_OUTPUT_CHARS else f"{text[:_MAX_OUTPUT_CHARS]}…\n(use --json for all of it)"
            )
    if table:
        print_line(f"output\n{table}")


def _format_table(output: Json) -> str:
    """Format an output as pandas would, or return "" unless it is a frame in Arrow that is not stored in a file."""
    if get_tag(output) != "pandas":
        return ""
    from warrener.sdk.storage import ValueStore
    from warrener.sdk.values.serialization import Decoder

    try:
        return format_block(repr(Decoder(ValueStore(VALUES_DIR), may_import=False).decode(output)))
    except (ValueError, TypeError):  # pandas is not installed here, or the output only looks like a frame.
        return ""


def _format_time_taken(task: TaskDetailView) -> str:
    """Format the time since a task's start. If its job ran for much less, as a suspended one does, add that."""
    took = format_elapsed(task.started_at, task.finished_at)
    run_s = task.usage and task.usage.run_s
    if run_s and task.started_at and task.finished_at:
        idle_s = (task.finished_at - task.started_at).total_seconds() - run_s
        took += f", of which it ran {format_duration(run_s)}" if idle_s > max(5, run_s / 10) else ""
    return took


def _list_task_fields(task: TaskDetailView) -> list[tuple[str, str]]:
    was_queued = task.job_id or task.state == TaskState.QUEUED
    return [
        ("needs", ", ".join(task.needs)),
        ("items", format_map_progress(task.items) if task.items else ""),
        ("cache", f"miss: {format_one_line(task.cache_miss, 500)}" if task.cache_miss else ""),
        ("worker", task.worker or ""),
        ("attempt", str(task.attempt) if task.attempt else ""),
        ("job", format_job(task)),
        ("queued", format_elapsed(task.dispatched_at, task.started_at or task.finished_at) if was_queued else ""),
        ("started", format_age(task.started_at)),
        ("took", _format_time_taken(task)),
        ("used", format_usage(task.usage) if task.usage is not None else ""),
        *(("suggest", line) for line in (format_suggestion(task.suggested).splitlines() if task.suggested else ())),
        (
            "reason" if task.progress and task.progress.is_waiting else "progress",
            format_attempt_progress(task.progress, running=task.state in LEASED_STATES)
            if task.progress is not None
            else "",
        ),
        ("code", str(task.exit_code or "")),
        ("files", format_one_line(format_partial_output(task), 1_000)),
        (
            "output",
            f"{task.output_length:,} characters in total; see the individual items" if task.output_length else "",
        ),
        ("message", shorten_reason((task.message or "").partition("\n")[0])),
    ]


def _get_message_tail(task: TaskDetailView) -> list[str]:
    """Return the last lines of the task's message, excluding its first line."""
    lines = [
        format_one_line(line, 200)
        for line in strip_control_characters(task.message or "").splitlines()[1:]
        if line.strip()
    ]
    return lines if len(lines) <= _MAX_MESSAGE_LINES else ["…", *lines[-_MAX_MESSAGE_LINES:]]

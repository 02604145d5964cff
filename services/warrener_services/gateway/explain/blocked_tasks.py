"""Explain why a task is waiting or deferred.

The possible reasons include dependencies, concurrency limits, delays, approvals and the items of a map.
`load_run_explanation_context` reads the necessary rows, and the functions that write the explanations do no I/O.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.core.errors import FailureCause
from warrener.model.ids import TaskRef
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FINAL_TASK_STATES, DeferredWaitType, TaskState, TaskTransition, get_active_state
from warrener.scheduling.joins import JoinMode
from warrener.workflows.planning.map_items import list_links
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.events import TaskWaitRow
from warrener_services.control_plane.db.rows.map_tasks import MapItemCounts, MapTaskRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import EndedAttemptRow, TaskRow, is_active
from warrener_services.control_plane.events.topics import EVENT_WAIT_TYPES, format_wait_name
from warrener_services.control_plane.events.wait_conditions import (
    BaseWaitCondition,
    DatasetCondition,
    EventCondition,
    RunWindowCondition,
    SensorCondition,
    load_conditions,
)
from warrener_services.control_plane.rules.run_throttle import RunThrottle
from warrener_services.control_plane.runs.task_specs import get_approval_fields
from warrener_services.gateway.explanation_formatting import (
    Explanation,
    format_duration,
    format_list,
    format_one_line,
    format_since,
    format_time,
)

_MAX_STARTED_TASKS = 10_000
"""The maximum number of started tasks that are read to determine which groups are full."""


@dataclass(frozen=True, slots=True)
class RunExplanationContext:
    """The state of a run that is needed to explain some of its tasks.

    `full_groups` maps each group that has reached its concurrency limit to the tasks that occupy it. `upstream_items`
    has the item counts of the unfinished maps for which the tasks are waiting.
    """

    full_groups: Mapping[str, Sequence[TaskRow]] = field(default_factory=dict)
    maps: Mapping[TaskRef, MapTaskRow] = field(default_factory=dict)
    waits: Mapping[str, TaskWaitRow] = field(default_factory=dict)
    upstream_items: Mapping[TaskRef, MapItemCounts] = field(default_factory=dict)

    def format_states(self, rows: Sequence[TaskRow], total: int = 0) -> str:
        """List tasks with their states. As in `warrener status`, a map has the state of its active items."""
        return format_list([f"{row.name} ({self._get_display_state(row)})" for row in rows], total)

    def _get_display_state(self, task: TaskRow) -> TaskState:
        items = self.upstream_items.get(task.ref)
        return task.state if items is None else get_active_state(items.counts) or TaskState.WAITING

    def find_full_group(self, task: TaskRow) -> str | None:
        """Return a group of the task that has reached its concurrency limit. The whole run, `""`, comes last."""
        return max((group for group in task.policy.groups if self.full_groups.get(group)), default=None)

    def get_wait(self, task: TaskRow, wait_type: DeferredWaitType | None) -> TaskWaitRow | None:
        return None if wait_type is None else self.waits.get(format_wait_name(task.ref, wait_type))

    def describe_past_waits(self, task: TaskRow) -> str:
        """Return a sentence on what a task waited for before it ran (`awaits`), or an empty string."""
        wait = self.get_wait(task, DeferredWaitType.AWAITS)
        if not task.attempt or (task.state is TaskState.DEFERRED and task.wait_type is not DeferredWaitType.CALLBACK):
            return ""
        return f" It waited for {wait.message}." if wait else ""


def load_run_explanation_context(
    tx: Transaction, run: RunRow, tasks: Sequence[TaskRow], upstream: Iterable[TaskRow]
) -> RunExplanationContext:
    """Load the concurrency groups, maps and event waits that may be blocking these tasks, which depend on `upstream`.

    Group usage is counted with the scheduler's own `RunThrottle`, so that both agree.
    """
    may_be_throttled = run.group_limits and any(
        task.for_each if task.state is TaskState.DEFERRED else is_throttled(task) for task in tasks
    )
    active = [*filter(is_active, tx.tasks.list_started(run.id, _MAX_STARTED_TASKS))] if may_be_throttled else []
    throttle = RunThrottle.from_active(run.group_limits, (row.policy.groups for row in active))
    full: dict[str, list[TaskRow]] = {group: [] for group in throttle.full_groups}
    for row in active:
        for group in full.keys() & row.policy.groups:
            full[group].append(row)
    maps = tx.maps.load([task.ref for task in tasks if task.state is TaskState.DEFERRED])
    waits = tx.events.get_task_waits(
        format_wait_name(item.ref, wait_type)
        for item in tasks
        if item.policy.uses_events
        for wait_type in EVENT_WAIT_TYPES
    )
    upstream_maps = tx.maps.load({task.ref for task in upstream if task.state is TaskState.DEFERRED}).values()
    return RunExplanationContext(full, maps, waits, tx.maps.count_items([row for row in upstream_maps if row.size]))


def is_throttled(task: TaskRow) -> bool:
    """Return whether a task waits for neither dependencies nor a time, but for a concurrency limit or a pause."""
    return task.state is TaskState.WAITING and not task.unmet_needs and task.due_at is None


def find_pending_map(tx: Transaction, run: RunRow, name: str) -> str | None:
    """Return the `for_each` task that may still create an item called `name`, or `None` if there is no such task."""
    map_name, bracket, _ = name.partition("[")
    numbers = tx.tasks.get_numbers_by_name(run.id, [name, map_name]) if bracket and name.endswith("]") else {}
    if name in numbers or map_name not in numbers:
        return None
    ref = TaskRef(run.id, numbers[map_name])
    task = tx.tasks.load([ref]).get(ref)
    items = tx.maps.load([ref]).get(ref)
    if task is None or task.state in FINAL_TASK_STATES or not task.for_each:
        return None
    return None if items is not None and items.is_open and items.created >= items.size > 0 else map_name


# Waiting tasks


def explain_function_wait(task: TaskRow, now: datetime) -> Explanation | None:
    """Explain a workflow function that waits for its calls, or a call that waits for a time, an answer or the state."""
    if task.wait_type is DeferredWaitType.CALLS:
        state = task.wait_state.driver
        count = state.calls - state.ends if state else 0
        calls = "1 call" if count == 1 else f"{count:,} calls"
        return Explanation("Waiting for its calls", f"The workflow function is waiting for {calls} to end.")
    if not (task.policy.is_dynamic and task.kind == TaskKind.WAIT):
        return None
    due = format_time(task.due_at, now) if task.due_at else ""
    if task.wait_type is DeferredWaitType.APPROVAL:
        command = _format_approve_command(task)
        text = f'It asks "{format_one_line(task.message or "")}" For yes, run `{command}`; for no, add `--reject`.'
        return Explanation("Needs approval", text + f" Without an answer by {due}, the answer is no." * bool(due))
    if task.state is not TaskState.WAITING or task.due_at is None:
        return None
    if task.policy.delay_s:
        text = f"It sleeps for {format_duration(timedelta(seconds=task.policy.delay_s))}, until {due}."
        return Explanation("Will continue", text, task.due_at if task.due_at > now else None)
    text = f"It is waiting because {task.message}. It continues when that run has ended."
    return Explanation("Waiting for the workflow's state", text) if task.message else None


def explain_waiting(  # noqa: PLR0917 - the same arguments as the caller's
    task: TaskRow,
    run: RunRow,
    upstream: Sequence[TaskRow],
    attempts: Sequence[EndedAttemptRow],
    context: RunExplanationContext,
    now: datetime,
) -> Explanation:
    """Explain why a task is not ready yet: its dependencies, a pause, a delay or a concurrency limit."""
    if task.unmet_needs:
        explanation = _explain_finally(task, run) or _explain_dependencies(task, upstream, context)
    else:
        explanation = (
            _explain_pause(run, now) or _explain_delay(task, attempts, now) or _explain_throttle(task, run, context)
        )
    return explanation or Explanation(
        "About to become ready", "All of its dependencies have finished; the scheduler is about to mark it ready."
    )


def _explain_finally(task: TaskRow, run: RunRow) -> Explanation | None:
    if run.final_task_count is None or not task.policy.is_finally:
        return None
    remaining = run.unfinished - run.final_task_count
    others = (
        "is waiting for the rest of the run: "
        f"{remaining:,} {'task has' if remaining == 1 else 'tasks have'} not finished"
    )
    return Explanation("Waiting for the rest of the run", f"It is a `finally` task and {others}.")


def _explain_dependencies(
    task: TaskRow, upstream: Sequence[TaskRow], context: RunExplanationContext
) -> Explanation | None:
    if not upstream and task.unmet_needs > 1:  # A brief explanation does not read them.
        return Explanation("Waiting for upstream tasks", "It is waiting for several upstream tasks to finish.")
    followed = {link.n for link in list_links(task.for_each) if link.is_map and not (link.on or link.splits)}
    unfinished = [row for row in upstream if row.state not in FINAL_TASK_STATES]
    if not unfinished:
        return None
    missing = [row for row in unfinished if row.n not in followed]
    if not missing:
        return Explanation(
            f"Waiting for the first item of {unfinished[0].name}",
            f"It processes the items of {context.format_states(unfinished)} as they finish, "
            "and is waiting for the first one.",
        )
    # Only some dependencies are given if there are many, and then the unfinished ones.
    total = task.unmet_needs if len(missing) == len(upstream) else 0
    policy = task.policy
    listed = context.format_states(missing, total)
    summary = f"Waiting for {missing[0].name}" if len(missing) == 1 else "Waiting for upstream tasks"
    if policy.join is JoinMode.ANY and len(missing) > 1:
        return Explanation(
            summary, f"It is waiting for any one of {listed} to finish with the required outcome (`join: any`)."
        )
    return Explanation(summary, f"It is waiting for {listed} to finish.")


def explain_missing_env(run: RunRow) -> Explanation | None:
    """Explain a paused run, if a local server has paused it because it lacks the variables of the run's command."""
    if not run.waits_for_env:
        return None
    return Explanation(
        "Waiting for environment variables",
        "The server has restarted, and the environment variables of the run's command are never stored. "
        f"To continue with those of your shell, repeat that command or use `warrener resume {run.id}`.",
    )


def _explain_pause(run: RunRow, now: datetime) -> Explanation | None:
    if run.paused_at is None:
        return None
    return explain_missing_env(run) or Explanation(
        "Its run is paused",
        f"Its run has been paused since {format_since(run.paused_at, now)}; resume it with `warrener resume {run.id}`.",
    )


def _explain_delay(task: TaskRow, attempts: Sequence[EndedAttemptRow], now: datetime) -> Explanation | None:
    if task.due_at is None:
        return None
    policy = task.policy
    until = f"It is waiting until {format_time(task.due_at, now)}"
    resumes_at = task.due_at if task.due_at > now else None
    if attempts and attempts[-1].cause == FailureCause.UNKNOWN_FUNCTION:
        text = (
            f"It is waiting for a release, because {format_one_line(attempts[-1].message or '')}. It starts once "
            "the worker has new code, and otherwise fails after the setting release_wait, by default 10 min."
        )
        return Explanation("Its worker does not have the function", text, is_stuck=True)
    if attempts and attempts[-1].transition in (TaskTransition.REPEAT, TaskTransition.REQUEUE):
        return Explanation("Will run again", f"{until} {_explain_repeat(task, attempts[-1])}.", resumes_at)
    if task.tries:
        limit = "" if policy.auto_memory else f" of {policy.retries.count + 1}"
        next_try = f"try {task.tries + 1}{limit}{_explain_last_failure(task, attempts)}"
        return Explanation("Will retry", f"{until} to start {next_try}.", resumes_at)
    if policy.delay_s and task.ready_at is not None and not task.attempt:
        delay = format_duration(timedelta(seconds=policy.delay_s))
        return Explanation("Will start", f"{until}, when its delay of {delay} ends.", resumes_at)
    return Explanation("Will start", f"{until}.", resumes_at) if resumes_at else None


def _explain_repeat(task: TaskRow, last: EndedAttemptRow) -> str:
    policy = task.policy
    if policy.continue_exit and last.exit_code == policy.continue_exit:
        return "to resume from its checkpoint"
    return f"to start another attempt, which does not count as a retry: {format_one_line(last.message or '')}"


def _explain_last_failure(task: TaskRow, attempts: Sequence[EndedAttemptRow]) -> str:
    failed = next((item for item in reversed(attempts) if item.cause is not None), None)
    cause = failed.cause if failed else task.cause
    code = failed.exit_code if failed else task.exit_code
    message = (failed.message if failed else task.message) or ""
    if code is not None and code != 0:
        return f", because the previous try exited with code {code}"
    if message:
        return f", because the previous try failed: {format_one_line(message)}"
    return f", because the previous try failed ({cause})" if cause else ""


def _explain_throttle(task: TaskRow, run: RunRow, context: RunExplanationContext) -> Explanation | None:
    if task.due_at is not None or not task.policy.groups:
        return None
    full = _describe_full_group(task, run, context) or "its run or its map limits the number of parallel tasks"
    return Explanation("Too many tasks are running in parallel", f"It is blocked by a concurrency limit: {full}.")


def _describe_full_group(task: TaskRow, run: RunRow, context: RunExplanationContext) -> str:
    """Describe a concurrency limit that the task has reached, and the tasks that occupy it.

    A limit of the task's map takes precedence over the run's limit.
    """
    group = context.find_full_group(task)
    if group is None:
        return ""
    maximum = run.group_limits[group]
    if group:
        bound = f"its `for_each` has `max_parallel: {maximum}`"
    elif maximum == run.max_parallel:
        bound = f"its run was started with `--jobs {maximum}`"
    else:
        bound = f"its run has `max_parallel: {maximum}`"
    return f"{bound}, in use by {context.format_states(context.full_groups[group])}"


# Deferred tasks


def explain_event_wait(task: TaskRow, context: RunExplanationContext, now: datetime) -> Explanation | None:
    """Explain which event, data or callback a deferred task is waiting for.

    Return `None` if the task is waiting for something else.
    """
    wait = context.get_wait(task, task.wait_type)
    if wait is None or not wait.is_open or not wait.message:
        if task.wait_type not in EVENT_WAIT_TYPES:
            return None
        return Explanation(
            "Checking what it needs",
            "The event processor is about to check what it is waiting for; if this persists, "
            "run `warrener admin doctor`.",
        )
    unmet = [item for item in load_conditions(wait) if item.progress.met is None]
    timeouts = [item.timeout for item in unmet if item.timeout]
    until = f"; it times out at {format_time(wait.at + min(timeouts), now)}" if timeouts else ""
    return Explanation(
        f"Waiting for {_name_awaited(task, next(iter(unmet), None))}",
        f"It has been waiting since {format_since(wait.at, now)}, without using a slot, for {wait.message}{until}.",
    )


def _name_awaited(task: TaskRow, condition: BaseWaitCondition | None) -> str:
    """Name what a condition waits for. A sensor's location is left out, because it is long and may hold a token."""
    match condition:
        case DatasetCondition(paths=[path]):
            return f"dataset {path}"
        case DatasetCondition():
            return "dataset partitions"
        case RunWindowCondition():
            return f"workflow {condition.workflow}"
        case EventCondition(names=[name]):
            return f"event {name}"
        case SensorCondition():
            return "a file" if condition.type == "file" else "an HTTP endpoint"
        case _:
            return "an external result" if task.wait_type is DeferredWaitType.CALLBACK else "an event"


def _format_approve_command(task: TaskRow) -> str:
    answers = "".join(f" -a {name}=…" for name in get_approval_fields(task))
    return f"warrener tasks approve {shlex.quote(f'{task.run}/{task.name}')}{answers}"


def explain_deferred(task: TaskRow, run: RunRow, context: RunExplanationContext, now: datetime) -> Explanation:
    """Explain a deferred task that is waiting for its items or for a person's approval."""
    if task.cause == FailureCause.CANCELLED and task.for_each:
        return Explanation("Being cancelled", "It is being cancelled and is waiting for its items to stop.")
    if task.kind == TaskKind.APPROVE or task.wait_type is DeferredWaitType.APPROVAL:
        awaited = "someone to provide input" if task.kind == TaskKind.APPROVE else "approval"
        command = _format_approve_command(task)
        return Explanation(
            "Needs approval", f"It is waiting for {awaited}: `{command}`{_explain_approval_timeout(task, now)}."
        )
    if task.wait_type is DeferredWaitType.DRIVER:
        return Explanation(
            "Waiting for its program",
            "It is waiting for the program that started the run to add tasks or to end the run. "
            "If that program has died, the task fails when its lease expires.",
        )
    if task.wait_type is DeferredWaitType.CACHE:
        return Explanation("Waiting for a cached result", task.message or "It is waiting for the result cache.")
    if task.wait_type is DeferredWaitType.FILES:
        return Explanation("Waiting for files", f"It is waiting, without using a slot, for {task.message}.")
    return Explanation("Waiting for its items", _explain_map(task, run, context, now))


def _explain_map(task: TaskRow, run: RunRow, context: RunExplanationContext, now: datetime) -> str:
    items = context.maps.get(task.ref)
    pause = _explain_pause(run, now)
    if items is None:
        return "It is waiting for its items, and finishes when the last one does."
    if not items.size and (items.ended or "source" not in task.for_each):
        return pause.text if pause else "The scheduler is building its list of items."
    if not items.size:
        reader = f"See `warrener why '{task.run}/{task.name}[]'`."
        glob = task.for_each["source"].get("pattern")
        work = f"list {format_one_line(glob)}" if glob else "read the file that lists its items"
        return f"It is waiting for a data staging worker to {work}. {pause.text if pause else reader}"
    counts = f"It is waiting for its items: {items.created:,} of {items.size:,} created, {items.ended:,} finished."
    return f"{counts} {pause.text if pause else _explain_next_item(task, run, items, context)}"


def _explain_approval_timeout(task: TaskRow, now: datetime) -> str:
    approve = task.policy.approve
    if approve is None or task.due_at is None:
        return ""
    consequence = "is approved automatically" if approve.default == "approve" else "fails"
    return f"; if nobody responds, it {consequence} at {format_time(task.due_at, now)}"


def _explain_next_item(task: TaskRow, run: RunRow, items: MapTaskRow, context: RunExplanationContext) -> str:
    fields = task.for_each
    if items.created >= items.size:
        return "It finishes when the last one does."
    if linked := [link.task for link in list_links(fields) if link.is_map]:
        followed = format_list(linked)
        return f"The next item is created along with the next item of {followed}."
    if (maximum := fields.get("max_parallel")) and items.created - items.ended >= maximum:
        return f"The next item is blocked by a concurrency limit: its `for_each` has `max_parallel: {maximum}`."
    if full := _describe_full_group(task, run, context):
        return f"The next item is blocked by a concurrency limit: {full}."
    return "More items are created as workers start the earlier ones."

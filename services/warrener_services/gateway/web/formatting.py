"""Convert values of the REST API into what the templates display."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from markupsafe import Markup

from warrener.api.admin import LimitView
from warrener.api.alerts import AlertView
from warrener.api.descriptions.map_progress import format_map_progress
from warrener.api.descriptions.task_display import get_display_state
from warrener.api.links import build_run_path, build_task_path, quote_segment
from warrener.api.run_graphs import TaskGroupView
from warrener.api.runs import AuditEntryView, RunDetailView, RunView
from warrener.api.tasks import ReferenceView, TaskView
from warrener.api.workflows import RecentRunView
from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.formats.control_characters import MAX_REASON_CHARS, strip_control_characters
from warrener.formats.redaction import redact_param, redact_urls
from warrener.formats.timezones import get_timezone
from warrener.model.alerts import get_alert_kind_info
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import (
    LEASED_STATES,
    MONITORED_STATES,
    TOP_LEVEL_ROLES,
    DeferredWaitType,
    TaskState,
    get_active_state,
)
from warrener.scheduling.limits import MAX_LIMIT_VALUE

STATE_ORDER = (
    TaskState.SUCCEEDED,
    "cached",
    TaskState.FAILED,
    TaskState.EXPIRED,
    TaskState.RUNNING,
    TaskState.SUSPENDED,
    TaskState.QUEUED,
    TaskState.DISPATCHED,
    TaskState.DEFERRED,
    TaskState.UNREACHABLE,
    TaskState.CANCELLING,
    TaskState.READY,
    TaskState.CANCELLED,
    TaskState.UPSTREAM_FAILED,
    TaskState.SKIPPED,
    TaskState.WAITING,
)
"""The order of task states in bars and legends."""
FAILED_STATES = [TaskState.FAILED, TaskState.EXPIRED]

_MIN_BAR_PERCENT = 2.0
"""The least width of a part of a bar, so that one failure among 100,000 tasks is visible."""
_MAX_VALUE_CHARS = 20_000
_CODE_PATTERN = re.compile(r"`([^`\n]+)`")


class BarPart(NamedTuple):
    """The part of a bar for one state. `start` and `width` are percentages."""

    state: str
    start: float
    width: float


def split_bar(counts: Mapping[str, int], total: int = 0) -> list[BarPart]:
    """Divide a bar among task states. Waiting tasks, and those that `counts` lacks to reach `total`, leave it empty."""
    numbers = {state: counts.get(state, 0) for state in STATE_ORDER}
    numbers[TaskState.WAITING] += max(0, total - sum(numbers.values()))
    size = sum(numbers.values())
    widths = {state: max(100 * number / size, _MIN_BAR_PERCENT) for state, number in numbers.items() if number}
    parts = []
    start = 0.0
    full_width = sum(widths.values())
    for state, width in widths.items():
        percent = 100 * width / full_width
        if state != TaskState.WAITING:
            parts.append(BarPart(state, round(start, 2), round(percent, 2)))
        start += percent
    return parts


def build_reference_path(reference: ReferenceView) -> str:
    """Return the path of the page for something that an explanation names."""
    match reference.type:
        case "run":
            return build_run_path(reference.name)
        case "task":
            return build_task_path(reference.run or "", reference.name)
        case _:
            return build_page_path(reference.type, reference.name)


def build_page_path(kind: str, name: str) -> str:
    """Return the path of the page of a `workflow`, `dataset`, `worker`, `queue` or `limit`."""
    segments = name.split("/") if kind == "dataset" else [name]  # The name of a partition is a path.
    return f"/{kind}s/{'/'.join(map(quote_segment, segments))}"


def get_run_duration_s(run: RunView | RecentRunView) -> float:
    """Return the time from a run's submission to its end, or 0 if it is unfinished or never started."""
    if run.finished_at is None or not (run.task_count or run.state == RunState.SUCCEEDED):
        return 0
    return max(0, (run.finished_at - run.accepted_at).total_seconds())


def is_for_another_time(run: RunView) -> bool:
    """Return whether a run has a logical time that says more than the time of its submission does."""
    return run.logical_time is not None and abs(run.logical_time - run.accepted_at) > timedelta(minutes=1)


def list_reruns(run: RunDetailView) -> list[AuditEntryView]:
    """Return the commands that have started a run and the earlier linked runs of its chain, oldest first."""
    first_entries = {entry.run: entry for entry in reversed(run.audit_log)}
    return [first_entries[member.id] for member in run.chain if member.first_run and member.id in first_entries]


def is_unbounded(limit: LimitView) -> bool:
    """Return whether a limit restricts only the rate of task starts."""
    return limit.maximum == MAX_LIMIT_VALUE


def format_alert_title(alert: AlertView) -> str:
    """Return the heading of an alert, such as `Task failed`."""
    return capitalize(get_alert_kind_info(alert.kind).singular)


def get_run_state(run: RunView) -> tuple[str, str]:
    """Return the look and the label of a run's state. With its `wait_reason`, they say if nothing executes in it."""
    if run.finished_at and not run.is_finished:
        return RunState.ACCEPTED, "Resuming"
    if run.paused_at and not run.finished_at and run.state != RunState.CANCELLING:
        return "paused", "Paused"
    if run.state != RunState.CANCELLING and run.wait_reason is not None and run.wait_reason.is_run_idle:
        return ("stuck", "Stuck") if run.wait_reason.is_stuck else ("idle", "Waiting")
    return run.state, format_label(run.state)


def get_task_state(task: TaskView) -> tuple[str, str]:
    """Return the look and the label of a task's state. They say what a deferred task is doing, and if it was cached."""
    if task.wait_type == DeferredWaitType.APPROVAL:
        return "paused", "Needs approval"
    if task.wait_type == DeferredWaitType.CALLS:
        return TaskState.RUNNING, "Waiting for its calls"
    if task.kind == TaskKind.WAIT and task.state is TaskState.DEFERRED:
        return TaskState.WAITING, "Waiting"
    display_state = get_display_state(task)
    # A map is deferred in the scheduler's terms, but its work is in progress.
    is_working = task.state is TaskState.DEFERRED and display_state in MONITORED_STATES
    state = display_state if is_working or display_state == "cached" else task.state
    return state, format_label(state)


def get_group_state(group: TaskGroupView) -> tuple[str, str]:
    """Return the look and the label of the state of a group in a run's graph, as `get_task_state` does for a task."""
    state: str = group.state
    if group.state is TaskState.DEFERRED and (active := get_active_state(group.counts)):
        state = active
    elif group.state is TaskState.DEFERRED and group.kind == TaskKind.APPROVE:
        return "paused", "Needs approval"
    elif group.state is TaskState.DEFERRED and group.kind == TaskKind.WAIT:
        state = TaskState.WAITING
    elif group.state is TaskState.DEFERRED and group.kind == TaskKind.DRIVER:
        state = TaskState.RUNNING
    elif group.state is TaskState.SUCCEEDED and group.size and group.cached == group.size:
        state = "cached"
    return state, format_label(state)


def is_tolerated(task: TaskView) -> bool:
    """Return whether a task's failure was allowed or handled. That of a map item is decided by its map instead."""
    return bool(task.excused) and task.role in TOP_LEVEL_ROLES


def format_task_note(task: TaskView) -> str:
    """Return one line with the progress of a task or its items, or with the reason why it ended."""
    if task.items is not None and task.state in (TaskState.DEFERRED, TaskState.SUCCEEDED):
        return format_map_progress(task.items) + (f"; {task.message}" if task.has_note and task.message else "")
    if task.progress is not None and task.state in LEASED_STATES:
        percent = "" if task.progress.fraction is None else f"{100 * task.progress.fraction:.0f} %"
        return shorten(", ".join(filter(None, (percent, task.progress.message))), MAX_REASON_CHARS)
    if task.state is TaskState.SUCCEEDED and not task.has_note:
        return ""
    return shorten((task.message or "").strip().partition("\n")[0], MAX_REASON_CHARS)


def format_prose(text: str) -> Markup:
    """Convert a message to HTML, in which the parts between backticks are code."""
    parts = _CODE_PATTERN.split(shorten(text, _MAX_VALUE_CHARS))
    return Markup().join(Markup("<code>{}</code>").format(part) if n % 2 else part for n, part in enumerate(parts))


def format_count(count: int, noun: str, plural: str = "") -> str:
    """Format a number with its noun, such as `1 task` or `1,200 tasks`."""
    return f"{count:,} {noun if count == 1 else plural or noun + 's'}"


def format_json(value: Any, indent: int | None = None, max_chars: int | None = _MAX_VALUE_CHARS) -> str:
    """Format a value as JSON. Text that is longer than `max_chars` is cut off, and `None` gives exact JSON."""
    if max_chars is None:
        return json.dumps(value, indent=indent)
    return shorten(json.dumps(value, indent=indent, ensure_ascii=False), max_chars)


def format_value(value: Any, max_chars: int = _MAX_VALUE_CHARS) -> str:
    """Format a value on one line, as it would be typed after `--param NAME=`."""
    return shorten(value, max_chars) if isinstance(value, str) and value else format_json(value, None, max_chars)


def format_param(value: Any, name: str, max_chars: int) -> str:
    """Like `format_value`, for a parameter or an input. It is redacted as in emails and reports."""
    return shorten(redact_param(name, format_value(value).removeprefix(f"{LAUNCH_FILES_DIR}/")), max_chars)


def is_redacted_param(text: str, name: str) -> bool:
    """Return whether pages hide the text of a parameter's value, or a part of it."""
    return redact_param(name, text) != text


def shorten(text: str, max_chars: int) -> str:
    """Return at most `max_chars` characters of a text, without control characters or the credentials of URLs."""
    text = redact_urls(text)  # A password that has been cut off would no longer be recognized.
    truncated = text if len(text) <= max_chars else text[: max_chars - 1] + "…"
    # JSON from a job can contain half of a surrogate pair, which UTF-8 cannot encode.
    return strip_control_characters(truncated).encode(errors="replace").decode()


def format_label(name: str) -> str:
    """Convert an identifier into sentence case, such as `Upstream failed`."""
    return capitalize(name.replace("_", " "))


def capitalize(text: str) -> str:
    """Return a text with its first letter in upper case, and the others unchanged."""
    return text[:1].upper() + text[1:]


def format_iso_time(moment: datetime) -> str:
    """Format a time for the attribute `datetime`."""
    return moment.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_utc_time(moment: datetime) -> str:
    """Format a time for browsers without JavaScript, which cannot convert it to their own time zone."""
    return f"{moment.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def format_zone_time(moment: datetime, zone: str) -> str:
    """Format a time of a schedule in the schedule's own time zone, such as `Mon 2026-03-02 02:30`."""
    return f"{moment.astimezone(get_timezone(zone)):%a %Y-%m-%d %H:%M}"


def quote_argument(value: object) -> str:
    """Quote an argument of a shell command that the user may paste into a terminal.

    A terminal takes a pasted control character for a key, such as Ctrl-C, whatever quotes surround it. Text with such
    characters is therefore written with escapes, as `$'…'`.
    """
    text = str(value)
    if text.isprintable():
        return shlex.quote(text)
    characters = map(chr, text.encode(errors="replace"))
    return "$'" + "".join(c if c.isascii() and c.isalnum() else f"\\x{ord(c):02x}" for c in characters) + "'"

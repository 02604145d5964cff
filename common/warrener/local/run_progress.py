"""Follows a run until it ends, and reports its progress: the tasks' states, their output, and why they wait.

The work per update is bounded, whatever the size of the run. A map is one entry with counts, only a window of the
other tasks is fetched, and output and explanations are fetched for a few tasks.
"""

from __future__ import annotations

import re
import shlex
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from typing import NamedTuple, TextIO, TypeVar

from warrener.api.descriptions.map_progress import format_map_progress
from warrener.api.runs import MAX_OUTPUT_ITEMS, RunDetailView
from warrener.api.tasks import MapItemsView, TaskView
from warrener.client.sync_client import Client
from warrener.core.control_characters import shorten_reason, strip_control_characters
from warrener.core.durations import format_elapsed
from warrener.core.errors import NotFoundError, UnavailableError
from warrener.core.run_states import RunState
from warrener.core.task_kinds import get_function_name, get_map_name
from warrener.core.task_states import (
    BUILD_ROLES,
    FINAL_TASK_STATES,
    HIDDEN_ROLES,
    MONITORED_STATES,
    TOP_LEVEL_ROLES,
    DeferredWaitType,
    TaskRole,
    TaskState,
    get_active_state,
)
from warrener.files.copy_notes import format_copy_note
from warrener.local.time_left import TimeLeft, TimeLeftEstimator

T = TypeVar("T")

MAX_FOLLOWED_TASKS = 200
"""The number of tasks in an update. In a larger run, failed and running tasks come first."""
MAX_OUTPUT_TASKS = 100
"""The number of tasks and items whose output is shown."""
MAX_TASK_LINES = 200
MAX_RUN_LINES = 1_000
"""The number of output lines that are shown for one attempt, and for the whole run."""
MAX_LINE_CHARS = 1_000
MAX_REPEATED_CALLS = 10
"""The number of calls of one function that get their own lines in plain output."""
MAX_NAMED_FAILURES = 20
"""The number of failed items that are named while a run goes on, and of failed tasks that its summary names."""
STREAMS = ("stdout", "stderr")

_POLL_S = 1.0
"""The longest time between two updates. New output does not end a long poll, so it is fetched this often."""
_QUIET_POLL_FRACTION = 0.1
_MAX_QUIET_POLL_S = 5.0
"""While a run neither changes nor prints, a long poll lasts for this fraction of that time, up to this limit."""
_MIN_PAUSE_S = 0.2
_MAX_PAUSE_S = 1.0
_PAUSE_PER_OMITTED_TASK_S = 0.0001
"""The pause after an update grows while a run keeps changing, and with the tasks outside maps that the server has
to count."""
_EXPLAIN_AFTER_S = 3.0
_EXPLAIN_EVERY_S = 5.0
_SLOW_BUILD_S = 10.0
_MAX_EXPLAINED = 5
_REANNOUNCEMENT_FACTOR = 10
_COUNTS_EVERY_S = 10.0
"""How often plain output repeats the counts of a map or a large run, if they have changed."""
_ADVICE = re.compile(r"[;.] .*", re.DOTALL)
"""The part of an error after its first clause. Its advice on starting a server does not apply during an outage."""
_UNSTARTED_STATES = (
    TaskState.READY,
    TaskState.DISPATCHED,
    TaskState.UNREACHABLE,
    TaskState.QUEUED,
    TaskState.SUSPENDED,
)


class OutputLine(NamedTuple):
    """One line that a task printed, without control characters."""

    task: str
    text: str


@dataclass(frozen=True)
class RunProgress:
    """An update about a run that is being followed.

    Attributes:
        run: The latest known state of the run, or `None` if it has not been read yet.
        notices: New messages for the user, such as that an earlier run is being resumed.
        output: The lines that tasks have printed since the previous update.
        waits: Why tasks cannot start or finish, by task name. The name "" stands for the run itself.
        needs: The names of each task's dependencies. It is empty for a large run.
        problem: What is currently wrong with the server, if anything.
        stuck: The names in `waits` of the tasks that no running worker could take, even if it were idle.
        failures: A line for each item that has failed since the previous update.
        time_left: When the run is expected to end, if that can be known.
    """

    run: RunDetailView | None = None
    notices: Sequence[str] = ()
    output: Sequence[OutputLine] = ()
    waits: Mapping[str, str] = field(default_factory=dict)
    needs: Mapping[str, Sequence[str]] = field(default_factory=dict)
    problem: str = ""
    stuck: Collection[str] = ()
    failures: Sequence[OutputLine] = ()
    time_left: TimeLeft | None = None


ProgressCallback = Callable[[RunProgress], None]


def is_internal(task: TaskView) -> bool:
    """Return whether Warrener added a task, to list the items of a map, to publish results or to run a function."""
    return task.role in HIDDEN_ROLES or task.role is TaskRole.PUBLISH or not task.is_counted


def list_own_tasks(run: RunDetailView) -> list[TaskView]:
    """Return the tasks, maps and calls that the user wrote, in the order of the definition."""
    own = (task for task in run.tasks if task.role in TOP_LEVEL_ROLES and not is_internal(task))
    return sorted(own, key=lambda task: task.n)


def list_top_level_tasks(run: RunDetailView) -> list[TaskView]:
    """Like `list_own_tasks`, but the calls of a workflow function's map are one entry if the run lists them all."""
    tasks = list_own_tasks(run)
    maps = defaultdict[str, list[TaskView]](list)
    if run.omitted:
        return tasks
    for task in (task for task in tasks if "[" in task.name):
        maps[get_map_name(task.name)].append(task)
    # A map can still grow while it is the function's latest call, or while an earlier call has not ended.
    open_n = min((task.n for task in tasks if task.state not in FINAL_TASK_STATES), default=tasks[-1].n if tasks else 0)
    combined = (
        _combine_calls(name, calls, has_ended=run.is_finished or calls[-1].n < open_n) for name, calls in maps.items()
    )
    return sorted([*(task for task in tasks if "[" not in task.name), *combined], key=lambda task: task.n)


def _combine_calls(name: str, calls: Sequence[TaskView], *, has_ended: bool) -> TaskView:
    """Return the view that a map with these items would have."""
    counts = Counter[str](call.state for call in calls)
    items = MapItemsView(
        size=len(calls),
        counts=counts,
        cached=sum(call.cache_hit for call in calls),
        started_at=min((call.started_at for call in calls if call.started_at), default=None),
    )
    state = next((call.state for call in calls if call.state is not TaskState.SUCCEEDED), TaskState.SUCCEEDED)
    finished_at = max((call.finished_at for call in calls if call.finished_at), default=None)
    fields = {"state": state, "finished_at": finished_at} if has_ended else {"state": TaskState.DEFERRED}
    blank = dict.fromkeys(("finished_at", "wait_type", "cache_miss")) | {"message": format_map_progress(items)}
    return calls[0].model_copy(update={**blank, **fields, "name": name, "items": items})


def list_failed_tasks(run: RunDetailView) -> list[TaskView]:
    """Return the listed tasks, items and calls that have failed for good, without maps and the tasks Warrener added."""
    failed = (task for task in run.tasks if task.state in (TaskState.FAILED, TaskState.EXPIRED))
    return [task for task in failed if task.items is None and not is_internal(task)]


def count_progress(run: RunDetailView) -> tuple[int, int]:
    """Return how many of a run's tasks and map items have ended, and how many it is known to have."""
    if run.omitted:
        return sum(run.counts.get(state, 0) for state in FINAL_TASK_STATES), sum(run.counts.values())
    done = total = 0
    for task in list_own_tasks(run):
        size = task.items.size if task.items else 1
        ended = sum(task.items.counts.get(state, 0) for state in FINAL_TASK_STATES) if task.items else 0
        done = done + (size if task.state in FINAL_TASK_STATES else ended)
        total = total + size
    return done, total


def get_display_state(task: TaskView) -> str:
    """Return a task's state as a user thinks of it. A map is running while its items are, for example."""
    if task.state is TaskState.SUCCEEDED:
        is_cached = task.items.cached == task.items.size if task.items else task.cache_hit
        return "cached" if is_cached else task.state
    if task.state is TaskState.DEFERRED:
        if task.items:
            return get_active_state(task.items.counts) or TaskState.WAITING
        return TaskState.RUNNING if task.wait_type in ("callback", "driver") else TaskState.WAITING
    return TaskState.QUEUED if task.state in (TaskState.READY, TaskState.DISPATCHED) else task.state


def format_run_time(run: RunDetailView) -> str:
    """Format how long a run has taken."""
    return format_elapsed(run.accepted_at, run.finished_at)


def format_task_time(task: TaskView) -> str:
    """Format how long a task or map has taken. The text is empty if it has not run."""
    started_at = task.items.started_at if task.items else task.started_at
    if started_at is None or get_display_state(task) == "cached":
        return ""
    return format_elapsed(started_at, task.finished_at)


def format_logs_command(run: str, task: str) -> str:
    """Return the command that shows a task's log."""
    return f"warrener logs {run} {shlex.quote(task)}"


class RunFollower:
    """Follows runs, and keeps doing so while the server is unavailable."""

    def __init__(
        self,
        client: Client,
        on_progress: ProgressCallback | None = None,
        *,
        show_output: bool = True,
        check_server: Callable[[], str] = str,
    ) -> None:
        """Create a follower.

        Args:
            client: The client for the runs' server.
            on_progress: Is called with each update, and every few seconds if nothing changes.
            show_output: Whether the updates include what the tasks print.
            check_server: Is called before each update and each retry. It returns a description of a known problem
                of the server, or an empty string.
        """
        self.client = client
        self._on_progress = on_progress or (lambda _: None)
        self.is_observed = on_progress is not None
        self._announced_bytes = 0
        self._show_output = show_output
        self._check_server = check_server

    def notify(self, message: str) -> None:
        """Pass a message for the user to the progress callback."""
        self._on_progress(RunProgress(notices=[message]))

    def announce_copies(self, size_bytes: int) -> None:
        """Tell the user once if a run copies many gigabytes, and again only if it turns out to copy far more."""
        if size_bytes >= _REANNOUNCEMENT_FACTOR * self._announced_bytes and (note := format_copy_note(size_bytes)):
            self._announced_bytes = size_bytes
            self.notify(note)

    def retry(self, request: Callable[[], T]) -> T:
        """Call a function until the server is available for it, and return its result."""
        while True:
            try:
                return request()
            except UnavailableError as error:
                problem = self._check_server() or f"The server is unavailable: {_ADVICE.sub('', str(error))}."
                self._on_progress(RunProgress(problem=f"{problem} Retrying."))
                time.sleep(_POLL_S)

    def follow(self, run: str, *, output_since: datetime | None = None) -> RunDetailView:
        """Report a run's progress until it has finished, and return its final state.

        Args:
            run: The full ID of the run.
            output_since: The output of tasks that ended before this time is left out.
        """
        output = _OutputReader(self.client, output_since)
        waits = _WaitExplainer(self.client)
        failures = _FailureReporter()
        estimator = TimeLeftEstimator()
        etag = ""
        pause_s = _MIN_PAUSE_S
        polled_s = time.monotonic()
        changed_s = polled_s

        def poll() -> RunDetailView:
            nonlocal changed_s
            quiet_s = time.monotonic() - changed_s
            wait_s = min(max(_POLL_S, _QUIET_POLL_FRACTION * quiet_s), _MAX_QUIET_POLL_S) if etag else 0
            detail = self.client.get_status(run, wait_s=wait_s, etag=etag, max_tasks=MAX_FOLLOWED_TASKS)
            if detail.etag != etag:
                changed_s = time.monotonic()
            problem = self._check_server()
            self.announce_copies(detail.copied_bytes)
            if self.is_observed:
                if self._show_output:
                    output.read(detail)
                waits.update(detail, time.monotonic())
                lines, notices = output.take()
                if lines:
                    changed_s = time.monotonic()
                progress = RunProgress(
                    detail,
                    notices,
                    lines,
                    waits.reasons,
                    waits.needs,
                    problem,
                    waits.stuck,
                    failures=failures.list_new(detail),
                    time_left=_estimate_time_left(estimator, detail),
                )
                self._on_progress(progress)
            return detail

        while not (detail := self.retry(poll)).is_finished:
            etag = detail.etag
            is_busy = time.monotonic() - polled_s < _POLL_S
            pause_s = min(1.5 * pause_s, _MAX_PAUSE_S) if is_busy else _MIN_PAUSE_S
            # The cost of an update is proportional to the tasks that it lists.
            pause_s = max(pause_s, _MAX_PAUSE_S * len(detail.tasks) / MAX_FOLLOWED_TASKS)
            wait_s = pause_s + min(_PAUSE_PER_OMITTED_TASK_S * detail.omitted, 20)
            self.retry(partial(self.client.has_finished, run, wait_s=wait_s))
            polled_s = time.monotonic()
        return detail


def _estimate_time_left(estimator: TimeLeftEstimator, run: RunDetailView) -> TimeLeft | None:
    if run.omitted or run.state != RunState.RUNNING or run.paused_at is not None:
        return None
    time_left = estimator.update(list_top_level_tasks(run), datetime.now(UTC))
    if time_left is not None and any(task.is_workflow_function for task in run.tasks):
        return time_left._replace(uncounted=["other calls"])  # Only the function knows what it will do next.
    return time_left


class _FailureReporter:
    """Names each failed item once, up to `MAX_NAMED_FAILURES`. Other tasks have lines of their own."""

    def __init__(self) -> None:
        self._seen: set[int] = set()

    def list_new(self, run: RunDetailView) -> list[OutputLine]:
        lines = []
        for task in list_failed_tasks(run):
            if "[" not in task.name or task.n in self._seen or len(self._seen) > MAX_NAMED_FAILURES:
                continue
            self._seen.add(task.n)
            if len(self._seen) > MAX_NAMED_FAILURES:
                text = f"More items have failed. To list them: warrener tasks list {run.id} --state failed"
            else:
                reason = (task.message or task.cause or task.state).partition("\n")[0]
                text = f"{task.name} failed: {shorten_reason(reason)}"
            lines.append(OutputLine(task.name, clean_output_line(text)))
        return lines


# Output of tasks


@dataclass
class _AttemptOutput:
    """The position in the output of one attempt."""

    run: str
    task: str
    attempt: int
    offsets: tuple[int, int] = (0, 0)
    partial_lines: dict[str, str] = field(default_factory=lambda: dict.fromkeys(STREAMS, ""))
    line_count: int = 0
    is_open: bool = True

    def read(self, client: Client) -> list[str]:
        """Return the new complete lines of both streams in the order printed, and all remaining text at the end."""
        page = client.get_log_page(
            self.run, self.task, attempt=self.attempt, stdout_start=self.offsets[0], stderr_start=self.offsets[1]
        )
        self.offsets = (page.next_stdout, page.next_stderr)
        self.is_open = page.open
        lines: list[str] = []
        for chunk in page.chunks:
            stream = chunk.stream
            text = chunk.text
            *complete, rest = (self.partial_lines[stream] + text).split("\n")
            lines += complete
            self.partial_lines[stream] = rest[-10 * MAX_LINE_CHARS :] if "\r" in rest else rest[: 10 * MAX_LINE_CHARS]
        return lines if self.is_open else [*lines, *filter(None, self.partial_lines.values())]


def clean_output_line(line: str) -> str:
    """Make a line of a log safe to display. Of a line that redraws itself, only the last version is kept."""
    text = strip_control_characters(line.rstrip("\r").rpartition("\r")[2]).replace("\n", " ")
    return text if len(text) <= MAX_LINE_CHARS else f"{text[: MAX_LINE_CHARS - 1]}…"


def read_log_tail(client: Client, run: str, task: TaskView, count: int) -> list[str]:
    """Return the last lines that the latest attempt of a task has printed, without control characters."""
    reader = _AttemptOutput(run, task.name, task.attempt)
    lines = list[str]()
    while reader.is_open and task.attempt:
        before = reader.offsets
        lines = [*lines, *reader.read(client)][-count:]
        if reader.offsets == before:
            break
    return [*map(clean_output_line, lines)]


class _OutputReader:
    """Collects what the tasks of a run print, up to the limits of this module."""

    def __init__(self, client: Client, since: datetime | None) -> None:
        self._client = client
        self._since = since
        self._attempts: dict[tuple[str, int], _AttemptOutput] = {}
        self._finished: set[str] = set()
        """The maps that have nothing more to read."""
        self._shown_calls = defaultdict[str, set[str]](set)
        self._hidden_notices: dict[str, str] = {}
        """What to say once a large map or a much-called function has printed something, by its name."""
        self._line_count = 0
        self._lines: list[OutputLine] = []
        self._notices: list[str] = []
        self._reported: set[str] = set()

    def take(self) -> tuple[list[OutputLine], list[str]]:
        """Return the lines and the notices that were collected since the previous call."""
        taken = (self._lines, self._notices)
        self._lines = []
        self._notices = []
        return taken

    def read(self, run: RunDetailView) -> None:
        if self._line_count <= MAX_RUN_LINES:
            self._find_attempts(run)
        for attempt in self._attempts.values():
            while attempt.is_open and self._line_count <= MAX_RUN_LINES:
                before = attempt.offsets
                self._read_attempt(attempt)
                if not run.is_finished or attempt.offsets == before:
                    break
            for name in (attempt.task.partition("[")[0], get_function_name(attempt.task)) if attempt.line_count else ():
                if notice := self._hidden_notices.get(name):
                    self._report(notice)

    def _find_attempts(self, run: RunDetailView) -> None:
        with_logs = {*run.tasks_with_logs}
        for driver in (task for task in run.tasks if task.is_workflow_function and task.n in with_logs):
            self._add_task(run.id, driver)
        for task in list_own_tasks(run):
            if task.n not in with_logs:
                continue
            if task.is_dynamic:
                self._add_call(run.id, task)
            elif task.items is None:
                self._add_task(run.id, task)
            elif task.name not in self._finished and self._can_show_more(run.id):
                items = self._client.list_tasks(run.id, group=task.name, limit=MAX_OUTPUT_ITEMS).tasks
                for item in items:
                    self._add_task(run.id, item)
                is_complete = len(items) >= min(task.items.size, MAX_OUTPUT_ITEMS)
                if is_complete and all(item.state in FINAL_TASK_STATES for item in items):
                    self._finished.add(task.name)
            if task.items is not None and task.items.size > MAX_OUTPUT_ITEMS:
                self._hidden_notices[task.name] = (
                    f"Only the output of the first {MAX_OUTPUT_ITEMS} items of {task.name} is shown. "
                    f"For another item: {format_logs_command(run.id, f'{task.name}[ITEM]')}"
                )

    def _add_call(self, run: str, task: TaskView) -> None:
        function = get_function_name(task.name)
        shown = self._shown_calls[function]
        if task.name in shown or len(shown) < MAX_OUTPUT_ITEMS:
            shown.add(task.name)
            self._add_task(run, task)
        else:
            self._hidden_notices[function] = (
                f"Only the output of {MAX_OUTPUT_ITEMS} calls of {function} is shown. "
                f"For another call: warrener logs {run} TASK"
            )

    def _add_task(self, run: str, task: TaskView) -> None:
        is_old = self._since is not None and task.finished_at is not None and task.finished_at < self._since
        if is_old or task.cache_hit or not task.attempt:
            return
        # A task that waits for a retry has printed something, too.
        has_run = task.started_at is not None or task.tries > 0 or task.is_workflow_function
        key = (task.name, task.attempt)
        if has_run and key not in self._attempts and self._can_show_more(run):
            self._attempts[key] = _AttemptOutput(run, task.name, task.attempt)

    def _can_show_more(self, run: str) -> bool:
        can_show_more = len(self._attempts) < MAX_OUTPUT_TASKS
        if not can_show_more and self._line_count:
            self._report_limit(run)
        return can_show_more

    def _read_attempt(self, attempt: _AttemptOutput) -> None:
        try:
            lines = attempt.read(self._client)
        except NotFoundError:  # The run has been deleted.
            attempt.is_open = False
            return
        for line in lines:
            if line.startswith("warning: "):  # The items of a map tend to have the same one.
                if line in self._reported:
                    continue
                self._reported.add(line)
            attempt.line_count += 1
            self._line_count += 1
            if self._line_count > MAX_RUN_LINES:
                self._report_limit(attempt.run)
                return
            if attempt.line_count > MAX_TASK_LINES:
                command = format_logs_command(attempt.run, attempt.task)
                self._report(f"The rest of the output of {attempt.task} is not shown. To see it: {command}")
                attempt.is_open = False
                return
            self._lines.append(OutputLine(attempt.task, clean_output_line(line)))

    def _report_limit(self, run: str) -> None:
        if "" not in self._reported:
            self._reported.add("")
            self._report(f"The output of further tasks is not shown. To see it: warrener logs {run} TASK")

    def _report(self, notice: str) -> None:
        if notice not in self._reported:
            self._reported.add(notice)
            self._notices.append(notice)


# Reasons for waiting


def _is_blocked(task: TaskView) -> bool:
    """Return whether a task waits for something other than its dependencies."""
    if task.state is TaskState.WAITING:
        return task.due_at is not None  # It waits for a retry or a delay.
    if task.state is TaskState.DEFERRED and task.items is not None:
        return not task.items.counts.get(TaskState.RUNNING)
    if task.state is TaskState.RUNNING:
        return task.progress is not None and task.progress.is_waiting
    return task.state in (*_UNSTARTED_STATES, TaskState.DEFERRED) and task.wait_type != DeferredWaitType.CALLS


def _get_target_reason(task: TaskView | None) -> str:
    """Return what a task waits for at its target, without the numbers, which change during one and the same wait."""
    if task is None or task.progress is None or not task.progress.is_waiting:
        return ""
    return re.sub(r"[\d.,]+", "", task.progress.message)


def _identify_wait(task: TaskView | None) -> object:
    """Return a value that changes when a blocked task or map makes progress, even if it is then blocked again."""
    if task is None:
        return None
    due_at = task.due_at if task.state is TaskState.WAITING and task.is_counted else None  # A lock is polled.
    return (
        task.name,
        task.state,
        task.attempt,
        task.wait_type,
        due_at,
        _get_target_reason(task),
        task.items and task.items.counts,
    )


class _WaitExplainer:
    """Asks the server why the tasks that have made no progress for a few seconds are waiting.

    Every task passes through blocked states on its way. So a map item is explained only if the previous look at its
    map found it in the same wait.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._due_s: dict[str, float] = {}
        self._waits: dict[str, object] = {}
        self._blocked_items: dict[str, object] = {}
        """The wait of the item that was last found to hold up each map."""
        self._has_needs = False
        self.reasons: dict[str, str] = {}
        self.stuck: set[str] = set()
        self.needs: dict[str, list[str]] = defaultdict(list)

    def update(self, run: RunDetailView, now_s: float) -> None:
        if not self._has_needs and run.state == RunState.RUNNING and not run.omitted:
            for edge in self._client.list_dependencies(run.id):
                self.needs[edge.task].append(edge.needs)
            self._has_needs = True
        # Like the items of a map, the queued calls of a function need no explanation while one of them is running.
        calls = [(task, get_function_name(task.name)) for task in run.tasks if task.is_dynamic]
        active = {function for task, function in calls if task.state in (TaskState.DISPATCHED, TaskState.RUNNING)}
        queued = {task.n for task, function in calls if task.state is TaskState.READY and function in active}
        blocked: dict[str, TaskView | None] = {t.name: t for t in run.tasks if t.n not in queued and _is_blocked(t)}
        if run.state == RunState.ACCEPTED or run.paused_at is not None:
            blocked = {"": None}
        previous, self._waits = self._waits, {name: _identify_wait(task) for name, task in blocked.items()}
        same = {name for name, wait in self._waits.items() if name in previous and previous[name] == wait}
        questions = {task.name for task in run.tasks if task.is_dynamic and task.wait_type == DeferredWaitType.APPROVAL}
        self._due_s = {
            name: self._due_s[name] if name in same else now_s + _EXPLAIN_AFTER_S * (name not in questions)
            for name in blocked
        }
        self._blocked_items = {name: wait for name, wait in self._blocked_items.items() if name in same}
        reasons = {name: reason for name, reason in self.reasons.items() if name in same}
        stuck = self.stuck & same
        # A map that follows another map is blocked too, but has nothing to explain, so it must not take the turn.
        due = sorted((name for name in blocked if self._due_s[name] <= now_s), key=self._due_s.__getitem__)
        for name in islice(due, _MAX_EXPLAINED):
            self._due_s[name] = now_s + _EXPLAIN_EVERY_S * (1 + len(blocked) // _MAX_EXPLAINED)
            with suppress(NotFoundError):
                reasons[name], is_stuck = self._explain(run.id, blocked[name])
                stuck = stuck | {name} if is_stuck else stuck - {name}
        self.reasons = {name: reason for name, reason in reasons.items() if reason}
        self.stuck = stuck

    def _explain(self, run: str, task: TaskView | None) -> tuple[str, bool]:
        """Return why a task or the run is waiting, or an empty string, and whether it is stuck."""
        if task is None:
            return self._client.explain_run(run).explanation, False
        prefix = ""
        part = task
        if task.items is not None and task.state is TaskState.DEFERRED:
            states = [*_UNSTARTED_STATES, TaskState.DEFERRED, TaskState.WAITING]
            items = self._client.list_tasks(run, group=task.name, state=states, limit=MAX_OUTPUT_ITEMS).tasks
            first = next(filter(_is_blocked, items), None)
            if first is None:
                self._blocked_items.pop(task.name, None)
                return "", False
            wait = _identify_wait(first)
            if self._blocked_items.get(task.name) != wait:
                self._blocked_items[task.name] = wait
                return "", False
            prefix = f"{first.name}: "
            part = first
        view = self._client.explain_task(run, part.name)
        if view.state is not part.state:  # It has moved on just now.
            return "", False
        return prefix + view.explanation, view.is_stuck


# Plain lines


def _is_routine_build(task: TaskView) -> bool:
    """Return whether a task is a generated env task that has neither failed nor taken long, as when it reuses one."""
    if task.role not in BUILD_ROLES or task.state in (TaskState.FAILED, TaskState.EXPIRED):
        return False
    ended_at = task.finished_at or datetime.now(UTC)
    return (ended_at - (task.started_at or ended_at)).total_seconds() < _SLOW_BUILD_S


class ProgressPrinter:
    """A progress callback that prints plain lines, for logs, pipes and notebooks."""

    def __init__(self, stream: TextIO | None = None, *, show_tasks: bool = True, show_waits: bool = True) -> None:
        """Create a printer.

        Args:
            stream: Where the lines go. The default is standard error.
            show_tasks: Whether to print a line when a task starts or ends. Notices and problems are always printed.
            show_waits: Whether to print why a task or the run makes no progress. Stuck tasks are always reported.
        """
        self._stream = stream
        self._show_tasks = show_tasks
        self._show_waits = show_waits
        self._states: dict[str, str] = {}
        self._counts: dict[str, tuple[str, float]] = {}
        self._explained: set[tuple[str, int, str]] = set()
        self._shown_calls = defaultdict[str, set[str]](set)
        self._has_hidden_calls = False
        self._problem = ""

    def __call__(self, progress: RunProgress) -> None:
        stream = self._stream or sys.stderr
        for line in self._list_lines(progress):
            stream.write(strip_control_characters(line) + "\n")
        stream.flush()

    def _list_lines(self, progress: RunProgress) -> Iterator[str]:
        run = progress.run
        tasks = list_top_level_tasks(run) if run is not None and self._show_tasks else []
        output: dict[str, list[str]] = defaultdict(list)
        for line in progress.output:
            output[get_map_name(line.task)].append(f"{line.task} | {line.text}")
        for failure in progress.failures if self._show_tasks else ():
            output[get_map_name(failure.task)].append(failure.text)
        drivers = [task.name for task in run.tasks if task.is_workflow_function] if run is not None else []
        # Several tasks may have run since the previous update, so each task's output goes between its own lines.
        for task in sorted(tasks, key=lambda task: (task.finished_at is None, task.finished_at or task.n, task.n)):
            if _is_routine_build(task) and task.name not in output and task.name not in self._states:
                continue
            has_ended = task.state in FINAL_TASK_STATES
            # A workflow function prints after the calls for which it has waited, and before the next ones.
            yield from output.pop(task.name, ()) if has_ended else output.pop(drivers[0], ()) if drivers else ()
            yield from self._describe_task(task) if run is not None and self._is_shown(run, task) else ()
        for lines in output.values():
            yield from lines
        yield from progress.notices
        if run is not None:
            if (run.omitted or self._has_hidden_calls) and self._show_tasks:
                yield from self._repeat_counts("", "{:,} of {:,} tasks have ended".format(*count_progress(run)))
            waits = {name: why for name, why in progress.waits.items() if self._show_waits or name in progress.stuck}
            yield from self._describe_waits(run, waits, progress.stuck)
        if progress.problem and not self._problem:
            yield progress.problem
        if run is not None or progress.problem:
            self._problem = progress.problem

    def _is_shown(self, run: RunDetailView, task: TaskView) -> bool:
        """Return whether a task gets its own lines. Most calls of a long loop or a large map are only counted."""
        if not task.is_dynamic:
            return True
        shown = self._shown_calls[get_function_name(task.name)]
        if len(shown) < MAX_REPEATED_CALLS and not (run.omitted and "[" in task.name):
            shown.add(task.name)
        self._has_hidden_calls |= task.name not in shown
        return task.name in shown

    def _describe_task(self, task: TaskView) -> Iterator[str]:
        state = get_display_state(task)
        has_ended = task.state in FINAL_TASK_STATES
        counts = format_map_progress(task.items) if task.items else ""
        line = f"{task.name} {state.replace('_', ' ')}"
        if (has_ended or state == TaskState.RUNNING) and self._states.get(task.name) != state:
            self._states[task.name] = state
            self._counts[task.name] = (f"{line}: {counts}", time.monotonic())
            took = format_task_time(task) if has_ended else ""
            is_unsuccessful = has_ended and task.state not in (TaskState.SUCCEEDED, TaskState.CANCELLED)
            message = (task.message or "") if is_unsuccessful or task.has_note else ""
            note = counts or message.partition("\n")[0]
            yield line + (f" after {took}" if took else "") + (f": {note}" if note else "")
        elif counts and state in MONITORED_STATES:
            yield from self._repeat_counts(task.name, f"{line}: {counts}")

    def _repeat_counts(self, name: str, line: str) -> Iterator[str]:
        previous, printed_s = self._counts.setdefault(name, ("", time.monotonic()))
        if line != previous and time.monotonic() >= printed_s + _COUNTS_EVERY_S:
            self._counts[name] = (line, time.monotonic())
            yield line

    def _describe_waits(self, run: RunDetailView, waits: Mapping[str, str], stuck: Collection[str]) -> Iterator[str]:
        """Say once per attempt and reason why a task waits. One that only waits behind running ones needs no line."""
        is_busy = bool(run.counts.get(TaskState.RUNNING))
        tasks = {task.name: task for task in run.tasks}
        for name, reason in waits.items():
            task = tasks.get(name)
            is_queued = task is not None and (task.state in _UNSTARTED_STATES[:2] or task.items is not None)
            key = (name, task.attempt if task else 0, _get_target_reason(task))
            if name in stuck:  # A person has to act, and the cause may become known only later.
                key = (*key[:2], re.sub(r"\([^()]*\)|(?<!\S)[^\s\d]*\d\S*", "", reason))
            is_repeated = task is not None and task.wait_type is None and not self._is_shown(run, task)
            if key not in self._explained and (name in stuck or not (is_repeated or (is_busy and is_queued))):
                self._explained.add(key)
                yield f"{name or f'Run {run.id}'} is waiting: {reason}"

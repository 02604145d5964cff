"""Follows a run until it ends, passing each update to a callback."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import TypeVar

from warrener.api.descriptions.task_display import list_failed_tasks, list_top_level_tasks
from warrener.api.runs import RunDetailView
from warrener.client.sync_client import Client
from warrener.core.errors import UnavailableError
from warrener.files.copy_notes import format_copy_note
from warrener.formats.control_characters import shorten_reason
from warrener.local.run_progress.task_output import OutputReader, clean_output_line
from warrener.local.run_progress.updates import OutputLine, ProgressCallback, RunProgress
from warrener.local.run_progress.wait_reasons import WaitExplainer
from warrener.local.time_left import TimeLeft, TimeLeftEstimator
from warrener.model.run_states import RunState

T = TypeVar("T")

MAX_FOLLOWED_TASKS = 200
"""The number of tasks in an update. In a larger run, failed and running tasks come first."""
MAX_NAMED_FAILURES = 20
"""The number of failed items that are named while a run goes on, and of failed tasks that its summary names."""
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
_REANNOUNCEMENT_FACTOR = 10
_ADVICE = re.compile(r"[;.] .*", re.DOTALL)
"""The part of an error after its first clause. Its advice on starting a server does not apply during an outage."""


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
        output = OutputReader(self.client, output_since)
        waits = WaitExplainer(self.client)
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

"""The loop of a program that supplies the tasks of a run, such as Snakemake or one that uses `warrener.Executor`."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import islice, takewhile
from typing import Any, Literal

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.descriptions.pilots import MIN_SHORT_JOBS, format_pilot_hint, is_short_job
from warrener.api.runs import MAX_TASKS_PER_DRIVE
from warrener.api.tasks import TaskResultView, TaskView
from warrener.client.sync_client import Client
from warrener.core.errors import ConflictError, FailureCause, InvalidWorkflowError, UnavailableError, WarrenerError
from warrener.formats.json_utils import Json
from warrener.local.embedded import Connection
from warrener.model.task_states import FINAL_TASK_STATES, TaskState

RETRY_DELAY_S = 3.0
_MAX_RENEWAL_INTERVAL_S = 15.0
_EXECUTING_STATES = (TaskState.RUNNING, TaskState.SUSPENDED, TaskState.UNREACHABLE)

RunResult = Literal["succeeded", "failed", "cancelled"]


class DrivenRun:
    """Starts, drives and ends a run. Its methods raise `WarrenerError`, and only one thread may call them at a time.

    Args:
        connection: The connection to the server.
        header: The workflow's fields, apart from its tasks.
        driver: The name of the task that stands for the program.
        lease_s: How long the server waits for `poll` before it considers the program dead, and ends the run.
        warn: Shows a message to the user.
        pilots_option: How the user turns pilots on. A run with many short jobs suggests that.
        keeps_results: Whether to fill `results`.
        **options: Further arguments for `Client.submit`.

    Attributes:
        id: The ID of the run.
        attempts: The number of the attempt of each task that is running, by name.
        results: The results that have arrived with the ends of some tasks, by name. The caller removes them.
    """

    def __init__(
        self, connection: Connection, header: Mapping[str, Json], *,
        driver: str, lease_s: float, warn: Callable[[str], object], pilots_option: str,
        keeps_results: bool = False, **options: Any,
    ) -> None:  # fmt: skip
        self._client = connection.client
        self._driver_name = driver
        self._lease_s = lease_s
        self._warn = warn
        definition = {**header, "tasks": {driver: {"driver": {}, "lease": lease_s}}}
        self.id = self._client.submit(definition, target=connection.target, **options).id
        connection.keep_running(self.id)  # If the program is killed, an embedded server must still end the run.
        self._unsent: dict[str, tuple[Json, Json]] = {}
        """The fields and the code of each task that the run is not known to have."""
        self._active = set[str]()
        self.attempts: dict[str, int] = {}
        self.results: dict[str, TaskResultView] = {}
        self._keeps_results = keeps_results
        self._has_expired = False
        self._ends: dict[str, TaskView | str] = {}
        self._driver: TaskView | None = None
        self._cursor: str | None = None
        self._retry_at_s = 0.0
        self._renewed_at_s = time.time()  # The monotonic clock stops while a laptop sleeps, but the lease does not.
        self._warnings: set[str] = set()
        self._pilot_hint = format_pilot_hint(pilots_option) if connection.suggests_pilots else ""
        self._short_jobs = 0

    def add(self, tasks: Mapping[str, Json], code: Json = None) -> None:
        """Let the next `poll` send some tasks. `code` replaces that of the workflow."""
        self._unsent |= {name: (fields, code) for name, fields in tasks.items()}
        self._active.update(tasks)

    @property
    def has_tasks(self) -> bool:
        """Whether `poll` has yet to return the end of a task."""
        return bool(self._active or self._ends)

    def has_expired(self) -> bool:
        """Return whether the server has ended the run because its lease was not renewed in time."""
        if not self._has_expired:
            self._has_expired = self._client.get_task(self.id, self._driver_name).cause == FailureCause.LOST
        return self._has_expired

    def poll(self) -> dict[str, TaskView | str]:
        """Send new tasks, renew the lease and collect results. During an outage, that is left to later calls.

        Returns:
            Each task that has ended since the last call, or the reason why the run has not accepted it.
        """
        return self._exchange(self._read_changes, self._drive)

    def receive(self) -> dict[str, TaskView | str]:
        """Do the first half of `poll`, which collects results. Tasks that replace these can then join the `send`."""
        return self._exchange(self._read_changes)

    def send(self) -> dict[str, TaskView | str]:
        """Do the second half of `poll`, which sends new tasks and renews the lease. It must follow a `receive`."""
        return self._exchange(self._drive)

    def _exchange(self, *steps: Callable[[], None]) -> dict[str, TaskView | str]:
        if time.monotonic() >= self._retry_at_s:
            try:
                for step in steps:
                    step()
            except UnavailableError as error:
                self._retry_at_s = time.monotonic() + RETRY_DELAY_S
                self._warn_once(f"Waiting for the Warrener server: {error}")
        ends, self._ends = self._ends, {}
        return ends

    def finish(self, result: RunResult, reason: str) -> str:
        """End the run, wait until its jobs have stopped, and return its state. An outage may last for one lease."""
        deadline_s = time.monotonic() + self._lease_s
        while True:
            try:
                with suppress(ConflictError):  # The run has already ended.
                    if result == "cancelled" or not self._report_result(result, reason):
                        self._client.cancel(self.id, reason=reason)
                return wait_for_end(self._client, self.id, self._warn_once)
            except UnavailableError as error:
                if time.monotonic() >= deadline_s:
                    raise
                self._warn_once(f"Waiting for the Warrener server to end run {self.id} (Ctrl-C gives up): {error}")
                time.sleep(RETRY_DELAY_S)

    def _report_result(self, result: Literal["succeeded", "failed"], reason: str) -> bool:
        """Report the program's result, and return whether the driver task was there to take it."""
        try:
            self._client.drive(self.id, result=result, reason=reason)
        except ConflictError:
            return False
        return True

    def _read_changes(self) -> None:
        after = None
        cursor = None
        while True:
            try:
                page = self._client.list_tasks(
                    self.id, since=self._cursor, after=after, limit=MAX_PAGE_SIZE, results=self._keeps_results
                )
            except ConflictError as error:
                raise WarrenerError("the database was restored from a backup; start the program again") from error
            for task in page.tasks:
                self._unsent.pop(task.name, None)
                if task.name == self._driver_name:
                    self._driver = task
                elif task.state in FINAL_TASK_STATES and task.name in self._active:
                    self._end_task(task.name, task)
                    if page.results and task.name in page.results:
                        self.results[task.name] = page.results[task.name]
                elif task.state in _EXECUTING_STATES:
                    self.attempts[task.name] = task.attempt
                else:
                    self.attempts.pop(task.name, None)
            after = page.next
            cursor = cursor or page.changed
            if after is None:
                self._cursor = cursor
                return

    def _drive(self) -> None:
        driver = self._driver
        if driver is None and self._client.has_finished(self.id):
            raise WarrenerError(f"run {self.id} ended before it could start; see `warrener status {self.id}`")
        if driver is None or driver.state is TaskState.WAITING:
            if time.time() - self._renewed_at_s > _MAX_RENEWAL_INTERVAL_S:
                self._warn_once(f"Run {self.id} has not started yet; see `warrener why {self.id}`.")
        elif driver.state in FINAL_TASK_STATES:
            for name in [*self._unsent]:
                reason = driver.message or driver.state
                self._end_task(name, f"Run {self.id} accepts no more jobs ({reason}). Start the program again.")
        elif self._unsent:
            while self._unsent:
                self._send(self._list_batch())
        elif abs(time.time() - self._renewed_at_s) > min(self._lease_s / 4, _MAX_RENEWAL_INTERVAL_S):
            self._send([])
            self._warn_of_stuck_tasks()

    def _list_batch(self) -> list[str]:
        names = [*islice(self._unsent, MAX_TASKS_PER_DRIVE)]
        return [*takewhile(lambda name: self._unsent[name][1] == self._unsent[names[0]][1], names)]

    def _send(self, names: Sequence[str]) -> None:
        """Renew the lease and send tasks. A rejected batch is split, so that only the offending jobs fail."""
        tasks = {name: self._unsent[name][0] for name in names}
        code = self._unsent[names[0]][1] if names else None
        try:
            response = self._client.drive(self.id, tasks, code=code)
        except (InvalidWorkflowError, ConflictError) as error:
            if len(names) > 1 and isinstance(error, InvalidWorkflowError):
                self._send(names[: len(names) // 2])
                self._send(names[len(names) // 2 :])
            else:
                for name in names:
                    self._end_task(name, f"Warrener rejected the job: {error}")
            return
        self._renewed_at_s = time.time()
        if response.pending:  # The tasks may yet be rejected, so they are sent again unless they appear in the run.
            raise UnavailableError("its scheduler is busy or not running")
        for name in names:
            del self._unsent[name]

    def _end_task(self, name: str, end: TaskView | str) -> None:
        self._unsent.pop(name, None)
        self._active.remove(name)
        self.attempts.pop(name, None)
        self._ends[name] = end
        if self._pilot_hint and not isinstance(end, str) and is_short_job(end):
            self._short_jobs += 1
            if self._short_jobs == MIN_SHORT_JOBS:
                self._warn(self._pilot_hint)

    def _warn_of_stuck_tasks(self) -> None:
        for task in self._client.list_tasks(self.id, state=[TaskState.READY], limit=5, wait_reason=True).tasks:
            if task.wait_reason is not None and task.wait_reason.is_stuck:
                self._warn_once(f"Task {task.name} cannot start. {task.wait_reason.explanation}", key=task.name)

    def _warn_once(self, message: str, *, key: str = "") -> None:
        if (key or message) not in self._warnings:
            self._warnings.add(key or message)
            self._warn(message)


def wait_for_end(client: Client, run: str, warn: Callable[[str], object]) -> str:
    """Wait until a run has ended, and return its state."""
    if not client.has_finished(run, wait_s=20):
        warn(f"Still waiting for the jobs of run {run} to stop; see `warrener why {run}`.")
        while not client.has_finished(run, wait_s=20):
            pass
    return client.get_status(run, tasks=False).state

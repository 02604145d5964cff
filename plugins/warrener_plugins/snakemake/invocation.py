"""The run of one Snakemake invocation.

An invocation keeps its job scripts in `.snakemake/warrener`, and holds a lock file there until its run ends. A lock
file that nobody holds therefore belongs to an invocation that was killed. The next invocation stops that run before it
starts any job, so that no job runs twice at once. Invocations that are alive leave each other alone.
"""

# ruff: noqa: G004 - the logger interface of Snakemake takes only a finished message

from __future__ import annotations

import json
import secrets
import shutil
import socket
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Literal

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import MAX_TASKS_PER_DRIVE
from warrener.api.tasks import TaskView
from warrener.client.embedded import Connection, connect
from warrener.client.resuming import FollowerLocks
from warrener.client.sync_client import Client
from warrener.client.ui_links import describe_run_page
from warrener.core import system
from warrener.core.errors import ConflictError, InvalidWorkflowError, UnavailableError, WarrenerError
from warrener.core.ids import sanitize_name
from warrener.core.json_utils import Json
from warrener.core.task_queues import LOCAL_TARGET
from warrener.core.task_states import FINAL_TASK_STATES, TaskState
from warrener_plugins.snakemake.tasks import DRIVER_TASK

_MAX_SLOTS = 10_000
"""The number of slots for `--jobs unlimited`."""
_MAX_RENEWAL_INTERVAL_S = 15.0
_RETRY_DELAY_S = 3.0
_LOG_TAIL_LINES = 30
_CANNOT_START_EXIT_CODES = (126, 127)
"""The job script or Python is inaccessible or missing. If a rule fails, its Snakemake process exits with 1."""


class Invocation:
    """Starts, drives and ends a run. Its methods raise `WarrenerError`, and only one thread may call them at a time.

    Attributes:
        run: The ID of the run, or an empty string before `start` and after `finish`.
        envvars_file: The file with Snakemake's `envvars`, if there are any.
    """

    def __init__(self, directory: Path, logger: Any, *, lease_s: float, slots: int | None, **options: Any) -> None:
        """Prepare an invocation in Snakemake's working directory. The `options` are those of `connect`."""
        self.run = ""
        self.envvars_file: Path | None = None
        self._directory, self._logger, self._lease_s = directory, logger, lease_s
        self._options = options | {"slots": slots and min(slots, _MAX_SLOTS)}
        self._state_dir = directory / ".snakemake/warrener"
        self._locks = FollowerLocks(self._state_dir / "locks", "snakemake", is_own_state=False)
        self._key = f"snakemake-{secrets.token_hex(8)}"
        self._stack = ExitStack()
        self._unsent: dict[str, Json] = {}
        self._active: set[str] = set()
        self._results: dict[str, str | None] = {}
        self._driver: TaskView | None = None
        self._cursor: str | None = None
        self._retry_at_s = 0.0
        self._renewed_at_s = time.time()  # The monotonic clock stops while a laptop sleeps, but the lease does not.
        self._warnings: set[str] = set()

    @cached_property
    def _connection(self) -> Connection:
        return self._stack.enter_context(connect(self._directory, **self._options))

    @property
    def _client(self) -> Client:
        return self._connection.client

    def stop_abandoned_runs(self) -> None:
        """Cancel the runs of killed invocations in this directory, and wait until their jobs have stopped."""
        self._state_dir.mkdir(parents=True, exist_ok=True)
        with self._locks.exclusive():
            for key in self._locks.list_unlocked():
                runs = self._client.list_runs(tags=[f"work:{key}"], limit=1).runs
                if not runs:
                    self._logger.warning(
                        "An earlier Snakemake was killed here, and this Warrener server does not have its run. "
                        "If it used another server, cancel the run there."
                    )
                elif not runs[0].is_finished:
                    self._logger.warning(f"Stopping run {runs[0].id}, which an earlier Snakemake left unfinished.")
                    with suppress(ConflictError):  # The run has just ended.
                        self._client.cancel(runs[0].id, reason="Snakemake was killed, and has been started again")
                    self._wait_for_end(runs[0].id)
                self._remove_files(key)

    def start(self, envvars: Mapping[str, str]) -> None:
        """Submit the run, which has no jobs yet."""
        name = sanitize_name(f"snakemake-{self._directory.name}", "snakemake")
        run = self._client.submit(
            {"workflow": name, "tasks": {DRIVER_TASK: {"driver": {}, "lease": self._lease_s}}},
            key=self._key,
            tags=["snakemake", f"work:{self._key}"],
            note=f"Snakemake in {str(self._directory)[-300:]} on {socket.gethostname()}",
            target=self._connection.target,
        )
        self._connection.keep_running(run.id)  # If Snakemake is killed, an embedded server must still end the run.
        with self._locks.exclusive():
            self._locks.hold(self._key)
        # A job script lists the job's `params`, through which rules usually get the values of `envvars`.
        (self._state_dir / self._key).mkdir(mode=0o700 if envvars else 0o777)
        if envvars:
            self.envvars_file = self._state_dir / self._key / "envvars.json"
            self.envvars_file.touch(mode=0o600, exist_ok=False)
            self.envvars_file.write_text(json.dumps(envvars))
        self._logger.info(
            "\n".join([f"Started Warrener run {run.id}.", *describe_run_page(self._client, run.id, sys.stderr)])
        )
        self.run = run.id

    def get_script_path(self, task: str) -> Path:
        """Return the place for a task's job script, which is deleted when the task has ended."""
        return self._state_dir / self._key / f"{task}.sh"

    def choose_cpus(self, threads: int) -> int | None:
        """Return the number of cores that a job reserves, or `None` if it needs only a slot.

        On this machine, two rules of Snakemake's local execution apply: threads are reduced to the number of cores, and
        `--jobs N` runs N single-threaded jobs at once, even on fewer cores. `--jobs unlimited` runs one job per core.
        """
        threads, cores = max(threads, 1), system.count_cpus()
        if self._connection.state_dir is None or self._connection.target != LOCAL_TARGET:
            return threads
        if threads == 1 and cores < (self._options["slots"] or 0) < _MAX_SLOTS:
            return None
        return min(threads, cores)

    def poll(self, new_tasks: Mapping[str, Json]) -> dict[str, str | None]:
        """Send new tasks, renew the lease and collect results. During an outage, that is left to later calls.

        Returns:
            For each task that has ended since the last call, its error message, or `None` if it has succeeded.
        """
        self._unsent |= new_tasks
        self._active.update(new_tasks)
        if time.monotonic() >= self._retry_at_s:
            try:
                self._read_changes()
                self._drive()
            except UnavailableError as error:
                self._retry_at_s = time.monotonic() + _RETRY_DELAY_S
                self._warn_once(f"Waiting for the Warrener server: {error}")
        results, self._results = self._results, {}
        return results

    def finish(self, result: Literal["succeeded", "failed", "cancelled"]) -> None:
        """End the run, if there is one, and wait until its jobs have stopped."""
        run, self.run = self.run, ""
        if not run:
            return
        try:
            state = self._end_run(run, result)
        except WarrenerError as error:
            self._logger.warning(f"Cannot end Warrener run {run}, so its jobs may still be running: {error}")
            return
        self._remove_files(self._key)
        self._logger.info(f"Warrener run {run}: {state}. To see it in a browser: warrener ui {run}")

    def close(self) -> None:
        """Delete the job scripts and secrets, and release the lock file and the connection."""
        shutil.rmtree(self._state_dir / self._key, ignore_errors=True)
        self._locks.release()
        self._stack.close()

    def _end_run(self, run: str, result: Literal["succeeded", "failed", "cancelled"]) -> str:
        """End a run, and return its final state. An unavailable server is tried again for the length of the lease."""
        deadline_s = time.monotonic() + self._lease_s
        while True:
            try:
                with suppress(ConflictError):  # The run has already ended.
                    if result == "cancelled":
                        self._client.cancel(run, reason="Snakemake was interrupted")
                    elif not self._report_result(run, result):
                        self._client.cancel(run, reason="Snakemake has exited")
                return self._wait_for_end(run)
            except UnavailableError as error:
                if time.monotonic() >= deadline_s:
                    raise
                self._warn_once(f"Waiting for the Warrener server to end run {run} (Ctrl-C gives up): {error}")
                time.sleep(_RETRY_DELAY_S)

    def _report_result(self, run: str, result: Literal["succeeded", "failed"]) -> bool:
        """Report Snakemake's result, and return whether the driver task was there to take it."""
        try:
            self._client.drive(run, result=result, reason="Snakemake did not complete the workflow; see its output")
        except ConflictError:
            return False
        return True

    def _wait_for_end(self, run: str) -> str:
        while not self._client.has_finished(run, wait_s=20):
            self._warn_once(f"Still waiting for the jobs of run {run} to stop; see `warrener why {run}`.")
        return self._client.get_status(run, tasks=False).state

    def _remove_files(self, key: str) -> None:
        shutil.rmtree(self._state_dir / key, ignore_errors=True)
        self._locks.remove(key)

    def _read_changes(self) -> None:
        after, cursor = None, None
        while True:
            try:
                page = self._client.list_tasks(self.run, since=self._cursor, after=after, limit=MAX_PAGE_SIZE)
            except ConflictError as error:
                raise WarrenerError("the database was restored from a backup; start Snakemake again") from error
            for task in page.tasks:
                self._unsent.pop(task.name, None)
                if task.name == DRIVER_TASK:
                    self._driver = task
                elif task.state in FINAL_TASK_STATES and task.name in self._active:
                    self._end_task(task.name, None if task.state is TaskState.SUCCEEDED else self._format_error(task))
            after, cursor = page.next, cursor or page.changed
            if after is None:
                self._cursor = cursor
                return

    def _drive(self) -> None:
        driver = self._driver
        if driver is None and self._client.has_finished(self.run):
            raise WarrenerError(f"run {self.run} ended before it could start; see `warrener status {self.run}`")
        if driver is None or driver.state is TaskState.WAITING:
            if time.time() - self._renewed_at_s > _MAX_RENEWAL_INTERVAL_S:
                self._warn_once(f"Run {self.run} has not started yet; see `warrener why {self.run}`.")
        elif driver.state in FINAL_TASK_STATES:
            for name in [*self._unsent]:
                reason = driver.message or driver.state
                self._end_task(name, f"Run {self.run} accepts no more jobs ({reason}). Start Snakemake again.")
        elif self._unsent:
            while self._unsent:
                self._send([*self._unsent][:MAX_TASKS_PER_DRIVE])
        elif abs(time.time() - self._renewed_at_s) > min(self._lease_s / 4, _MAX_RENEWAL_INTERVAL_S):
            self._send([])
            self._warn_of_stuck_tasks()

    def _send(self, names: Sequence[str]) -> None:
        """Renew the lease and send tasks. A rejected batch is split, so that only the offending jobs fail."""
        try:
            response = self._client.drive(self.run, {name: self._unsent[name] for name in names})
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

    def _end_task(self, name: str, error: str | None) -> None:
        self._unsent.pop(name, None)
        self._active.remove(name)
        self._results[name] = error
        self.get_script_path(name).unlink(missing_ok=True)

    def _format_error(self, task: TaskView) -> str:
        reason = (task.message or "").partition("\n")[0]  # The rest is a shorter part of the log.
        lines = [f"Task {task.name} {task.state}: {reason}".removesuffix(": ")]
        if task.state is not TaskState.CANCELLED and task.attempt:
            log = self._client.get_logs(self.run, task.name, stream="stderr")
            lines += [f"        | {line[:500]}" for line in log.splitlines() if line][-_LOG_TAIL_LINES:]
            if task.exit_code in _CANNOT_START_EXIT_CODES:
                lines.append(
                    f"The target must see {self._directory} and {sys.prefix} at the same paths; "
                    "use a shared file system."
                )
            lines.append(f"Full log: warrener logs {self.run} {task.name}")
        return "\n".join(lines)

    def _warn_of_stuck_tasks(self) -> None:
        for task in self._client.list_tasks(self.run, state=[TaskState.READY], limit=5, wait_reason=True).tasks:
            if task.wait_reason is not None and task.wait_reason.is_stuck:
                self._warn_once(f"Task {task.name} cannot start. {task.wait_reason.explanation}", key=task.name)

    def _warn_once(self, message: str, *, key: str = "") -> None:
        if (key or message) not in self._warnings:
            self._warnings.add(key or message)
            self._logger.warning(message)

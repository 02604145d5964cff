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
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from warrener.api.tasks import TaskView
from warrener.client.sync_client import Client
from warrener.core.errors import ConflictError, UnavailableError, WarrenerError
from warrener.core.system.host import count_cpus
from warrener.formats.json_utils import Json
from warrener.local.driven_runs import DrivenRun, RunResult, wait_for_end
from warrener.local.embedded import Connection, connect
from warrener.local.resuming import FollowerLocks
from warrener.local.ui_links import describe_run_page
from warrener.model.ids import sanitize_name
from warrener.model.task_queues import LOCAL_TARGET
from warrener.model.task_states import TaskState
from warrener_plugins.snakemake.tasks import DRIVER_TASK

_MAX_SLOTS = 10_000
"""The number of slots for `--jobs unlimited`."""
_LOG_TAIL_LINES = 30
_END_REASONS = {
    "succeeded": "Snakemake has exited",
    "failed": "Snakemake did not complete the workflow; see its output",
    "cancelled": "Snakemake was interrupted",
}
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
        self._directory = directory
        self._logger = logger
        self._lease_s = lease_s
        self._options: dict[str, Any] = options | {"slots": slots and min(slots, _MAX_SLOTS)}
        self._state_dir = directory / ".snakemake/warrener"
        self._locks = FollowerLocks(self._state_dir / "locks", "snakemake", is_own_state=False)
        self._key = f"snakemake-{secrets.token_hex(8)}"
        self._stack = ExitStack()
        self._driven: DrivenRun | None = None
        self._ends: dict[str, TaskView | str] = {}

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
                    wait_for_end(self._client, runs[0].id, self._logger.warning)
                self._remove_files(key)

    def start(self, envvars: Mapping[str, str]) -> None:
        """Submit the run, which has no jobs yet."""
        name = sanitize_name(f"snakemake-{self._directory.name}", "snakemake")
        run = self._driven = DrivenRun(
            self._connection,
            {"workflow": name},
            driver=DRIVER_TASK,
            lease_s=self._lease_s,
            warn=self._logger.warning,
            pilots_option="--warrener-pilots 4",
            key=self._key,
            tags=["snakemake", f"work:{self._key}"],
            note=f"Snakemake in {str(self._directory)[-300:]} on {socket.gethostname()}",
        )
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
        threads = max(threads, 1)
        cores = count_cpus()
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
        assert self._driven is not None
        self._driven.add(new_tasks)
        self._ends |= self._driven.poll()
        results: dict[str, str | None] = {}
        with suppress(UnavailableError):  # The log of a failed job is read later.
            for name, end in [*self._ends.items()]:
                results[name] = end if isinstance(end, str) else self._format_error(end)
                self.get_script_path(name).unlink(missing_ok=True)
                del self._ends[name]
        return results

    def finish(self, result: RunResult) -> None:
        """End the run, if there is one, and wait until its jobs have stopped."""
        run, self.run = self.run, ""
        if not run or self._driven is None:
            return
        try:
            state = self._driven.finish(result, _END_REASONS[result])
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

    def _remove_files(self, key: str) -> None:
        shutil.rmtree(self._state_dir / key, ignore_errors=True)
        self._locks.remove(key)

    def _format_error(self, task: TaskView) -> str | None:
        if task.state is TaskState.SUCCEEDED:
            return None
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

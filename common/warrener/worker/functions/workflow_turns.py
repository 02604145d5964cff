"""The worker's side of a workflow that has the option `worker`. `workflow_host.py` is the other side.

The function gets one of the processes for isolated calls, and keeps it until it ends. Between its turns, it holds no
slot. A turn consists of calls in that process: one that starts it, and one more after each request for stored values.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.formats.json_utils import Json
from warrener.fs.tree_removal import remove_tree
from warrener.model.ids import AttemptRef, TaskRef
from warrener.sdk.encoding import SerializationError, iter_references
from warrener.worker.driver_state import RESTART_REPORT, DriverState, log_replay, to_layers
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.app_code import CodeVersion
from warrener.worker.functions.call_files import CallFiles
from warrener.worker.functions.processes import CallProcess, get_result, prepare_request
from warrener.worker.stored_values import place_values, select_values


class _Execution:
    """A workflow function that has started on this worker. It stays with the version of the code that it has got."""

    def __init__(self, version: CodeVersion, files: CallFiles, turn: AttemptRef) -> None:
        self.version = version
        self.files = files
        """The files of its first turn, whose directory it keeps."""
        self.latest_turn = turn
        self.state = DriverState()
        self.process: CallProcess | None = None
        self.is_reusable = False
        """Whether the function has left its process in order, so that other calls can have that."""
        version.active_calls += 1

    def close(self) -> None:
        self.version.active_calls -= 1
        if self.process is not None and self.is_reusable:
            self.version.processes.keep_idle(self.process)
        elif self.process is not None:
            self.process.subprocess.kill()
        asyncio.get_running_loop().run_in_executor(None, _remove_directory, self.files.directory)


def _remove_directory(path: str) -> None:
    with suppress(OSError):  # It rarely exists, and the cleanup of the site removes anything that is left.
        remove_tree(path)


class WorkflowTurns:
    """Executes the turns of a worker's workflows, and keeps their processes in between."""

    def __init__(self) -> None:
        self._waiting: dict[TaskRef, _Execution] = {}

    def list_waiting(self) -> list[AttemptRef]:
        """Return the latest turn of each function that is waiting for its next one."""
        return [execution.latest_turn for execution in self._waiting.values()]

    def is_waiting(self, task: TaskRef) -> bool:
        """Return whether a function has started here. It goes on although a later release may lack it."""
        return task in self._waiting

    def drop(self, turn: AttemptRef) -> None:
        """End the process of a waiting function, unless it has had a later turn than this one."""
        execution = self._waiting.get(turn.task)
        if execution is not None and execution.latest_turn.attempt <= turn.attempt:
            self._waiting.pop(turn.task).close()

    async def execute(
        self, assignment: AssignedAttempt, version: CodeVersion, files: CallFiles, request: Mapping[str, Any]
    ) -> dict[str, Json]:
        """Execute one turn, and return its `TurnReport`. `request` is that of an ordinary call."""
        page = assignment.dispatch.history
        assert page is not None
        execution = self._waiting.pop(assignment.ref.task, None)
        if execution is not None and execution.process is not None and not execution.process.is_usable:
            execution.close()
            execution = None
        execution = execution or _Execution(version, files, assignment.ref)
        execution.latest_turn = assignment.ref
        report: dict[str, Json] = {}
        try:
            if execution.state.add_page(page):
                report = await self._run_turn(assignment, execution, files, request)
            else:
                report = execution.state.request_more()
        except SerializationError as error:
            raise TaskFailedError(FailureCause.REJECTED, f"cannot get the result of a call: {error}") from error
        finally:
            if not report.get("is_kept"):
                execution.close()
            else:
                self.drop(assignment.ref)  # The scheduler may have replaced an attempt that was still running here.
                self._waiting[assignment.ref.task] = execution
        return report

    async def _run_turn(
        self, assignment: AssignedAttempt, execution: _Execution, files: CallFiles, common: Mapping[str, Any]
    ) -> dict[str, Json]:
        page = assignment.dispatch.history
        assert page is not None
        if execution.process is None:
            log_replay(assignment, page)
            execution.process = execution.version.processes.take_isolated()
        request = {**common, **execution.state.start_turn(page), "directory": execution.files.directory}
        prepare_request(assignment, request, is_isolated=True)
        while "fetch" in (reply := get_result(await execution.process.call(assignment, request, is_async=False))):
            store = await files.open_store()
            view = await store.load(to_layers(reply["sources"]))
            entries = await select_values([*iter_references(reply["fetch"])], view, store)
            await place_values(entries, Path(execution.files.support_dir), store)
            request = {**request, "entries": []}
        if "turn" not in reply:
            return {**RESTART_REPORT}
        directory = Path(execution.files.values_dir)
        await execution.state.store_values(directory, files.open_store, LocalAccess((directory,)))
        execution.is_reusable = reply.get("is_reusable", False)
        return await execution.state.build_report(assignment, reply["turn"], files.open_store)

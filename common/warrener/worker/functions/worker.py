"""`Worker`, which a user runs for the tasks that have the option `worker`."""

from __future__ import annotations

import asyncio
import difflib
import math
from collections import deque
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from typing import Any

import structlog

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.host import count_cpus
from warrener.files.run_files import SiteFiles
from warrener.formats.json_utils import Json
from warrener.model.ids import AttemptRef, TaskRef
from warrener.model.task_kinds import TaskKind
from warrener.sdk.encoding import drop_hidden_arguments
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.app_code import AppCode, CodeVersion
from warrener.worker.functions.call_files import CallFiles
from warrener.worker.functions.processes import Answer, get_result
from warrener.worker.functions.subprocesses import ProcessDiedError
from warrener.worker.functions.workflow_turns import WorkflowTurns

log = structlog.get_logger("warrener.worker")

_FORCED_ISOLATION_NOTE = "workers crashed during earlier attempts, so this attempt ran in its own process"
_MAX_REMEMBERED_TASKS = 1_000


def load_apps(references: Sequence[str]) -> list[Worker]:
    """Have a process import the modules of `--app MODULE[:WORKER]`, and return their workers, which share it.

    Raises:
        InvalidSettingsError: If a module cannot be imported or has no task with the option `worker`.
    """
    if not references:
        return []
    code = AppCode(references)
    return [Worker(app, code) for app in code.version.apps]


class Worker:
    """Runs the `call` tasks of one app."""

    def __init__(self, app: str, code: AppCode) -> None:
        self.app = app
        self.code = code

    @property
    def functions(self) -> list[str]:
        """The names of its functions, as `app.function`."""
        return [name for name in self.code.version.functions if name.partition(".")[0] == self.app]

    async def serve(self, settings: Settings, broker: Broker | None = None) -> None:
        """Serve calls until cancelled.

        Args:
            settings: The worker's settings.
            broker: The broker to use. By default, the one in the settings is used.
        """
        from warrener.targets.site_files import open_site_files
        from warrener.worker.startup import get_site, run_worker

        # Whoever may submit to a server for one machine can also run any command there, unless that has a sandbox.
        trusts_callers = settings.has_memory_broker and not settings.sandbox
        async with self.code, open_site_files(settings, get_site(settings)) as stores:
            executor = FunctionCallExecutor(self, stores, trusts_callers=trusts_callers, slots=settings.slots)
            await run_worker(settings, broker, executor, apps=(self.app,))


class FunctionCallExecutor:
    """Executes `call` tasks with the functions of one `Worker`.

    Args:
        worker: The worker.
        stores: Has the large values. The default is the store in the worker's site directory.
        trusts_callers: Whether to load the pickles among the arguments from clients, which can run any code.
        slots: The worker's slots. If only the threads of stopped calls hold them, their process is replaced.
    """

    kind = TaskKind.CALL

    def __init__(
        self, worker: Worker, stores: SiteFiles | None = None, *, trusts_callers: bool = False, slots: float = math.inf
    ) -> None:
        self._slots = slots
        self._turns = WorkflowTurns()
        self._abandoned: dict[Future[Any], int] = {}
        """The slots of each thread that still runs although its call was stopped."""
        self._worker = worker
        self._prefix = f"{worker.app}."
        self._stores = stores
        self._trusts_callers = trusts_callers
        self._suspects = asyncio.Semaphore(count_cpus())
        self._lost_in_crash: deque[TaskRef] = deque(maxlen=_MAX_REMEMBERED_TASKS)

    async def restart(self) -> list[str]:
        await self._worker.code.restart()
        return self._worker.functions

    def list_drivers(self) -> list[AttemptRef]:
        return self._turns.list_waiting()

    def drop_driver(self, turn: AttemptRef) -> None:
        self._turns.drop(turn)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        version = self._worker.code.version
        body, masks = await assignment.reveal_secrets()
        name = str(body.get("function", ""))
        is_known = name in version.functions and name.startswith(self._prefix)
        if not (is_known or self._turns.is_waiting(assignment.ref.task)):
            raise TaskFailedError(FailureCause.UNKNOWN_FUNCTION, self._format_unknown_function(name))
        if changed := body.get("changed_variables"):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the workflow or its script has changed {changed}, but the worker {self._worker.app} serves many runs "
                "and keeps its own value; pass the value as an argument",
            )
        if file := version.find_changed_file():
            warning = f"{file} has changed since the worker started; run `warrener workers restart {self._worker.app}`"
            assignment.log("stderr", f"warning: {warning}\n")
            assignment.failure_note = warning
            assignment.is_uncacheable = True  # The cache key may describe the new code.
        version.active_calls += 1
        try:
            if body.get("is_encoded") or body.get("has_json_result"):
                return await self._call_with_files(assignment, version, body, masks)
            return await self._call(assignment, version, {"body": body})
        finally:
            version.active_calls -= 1
            if assignment.lingering_thread is not None:
                self._note_abandoned(assignment.lingering_thread, assignment.dispatch.slots, version)

    def _note_abandoned(self, thread: Future[Any], slots: int, version: CodeVersion) -> None:
        self._abandoned[thread] = slots
        thread.add_done_callback(self._abandoned.pop)
        if sum(self._abandoned.values()) >= self._slots:
            log.warning(
                "only stopped calls hold the worker's slots, so their process is replaced", app=self._worker.app
            )
            version.processes.replace_shared()

    async def _call_with_files(
        self, assignment: AssignedAttempt, version: CodeVersion, body: Mapping[str, Json], masks: list[str]
    ) -> Json:
        dispatch = assignment.dispatch
        files = CallFiles(self._stores or SiteFiles(assignment.site), assignment)
        request = {
            "body": body,
            "directory": files.directory,
            "pickle_key": dispatch.pickle_key,
            "trusts_caller": self._trusts_callers and not dispatch.is_confined and "reference" not in body,
            "state_keys": await assignment.get_state_keys(),
            "masks": masks,
            "is_item": dispatch.is_item,
        }
        if dispatch.history is not None:
            return await self._turns.execute(assignment, version, files, request)
        async with files.use():
            if "reference" in body or "code" in body:
                nodes = drop_hidden_arguments(body.get("args", {}))
                await files.place_arguments(await files.list_arguments(nodes.values()))
            return await self._call(assignment, version, request)

    async def _call(self, assignment: AssignedAttempt, version: CodeVersion, request: dict[str, Any]) -> Json:
        dispatch = assignment.dispatch
        is_async, isolate = version.functions[dispatch.body["function"]]
        is_suspect = dispatch.attempt > 1 and dispatch.task in self._lost_in_crash
        is_isolated = isolate or dispatch.isolated or is_suspect
        if is_isolated and not isolate:
            assignment.failure_note = _FORCED_ISOLATION_NOTE
        try:
            answer = await version.processes.call(assignment, request, is_async=is_async, is_isolated=is_isolated)
        except ProcessDiedError as error:
            if dispatch.isolated:  # Its earlier attempts have killed their workers.
                raise TaskFailedError(FailureCause.POISON, str(error), exit_code=error.exit_code) from error
            if is_isolated:
                raise
            answer = await self._repeat_alone(assignment, version, request, error)
        assignment.was_signalled = answer.get("was_signalled", False)
        result: Json = get_result(answer)
        return result

    async def _repeat_alone(
        self, assignment: AssignedAttempt, version: CodeVersion, request: dict[str, Any], crash: ProcessDiedError
    ) -> Answer:
        """Repeat a call in a process of its own, so that only the one that has crashed the shared process fails."""
        dispatch = assignment.dispatch
        if dispatch.body.get("once") or dispatch.on_lost != "retry":
            self._lost_in_crash.append(dispatch.task)
            raise TaskFailedError(FailureCause.LOST, f"{crash}; all calls of its worker share that process")
        assignment.log("stderr", f"warning: {crash}; the call starts again, in a process of its own\n")
        assignment.timeout_start_s = math.inf
        async with self._suspects:
            return await version.processes.call(assignment, request, is_async=False, is_isolated=True)

    def _format_unknown_function(self, name: str) -> str:
        near = difflib.get_close_matches(name, self._worker.functions, n=3)
        known = ", ".join(near or sorted(self._worker.functions)[:10]) or "(none)"
        hint = "did you mean" if near else "available functions:"
        return f"the worker {self._worker.app} has no function {name[:80]!r}; {hint} {known}"

"""Executes the calls of `@task(worker=…)` on a local server that does not run that worker itself.

Each run gets its own process for each worker name, with the run's code, interpreter, variables and directory, so no
call can meet the code of another run. `warrener.sdk.task_process.worker_process` loads its calls. All processes
end with `OnDemandExecutor.stop_run`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, cast

from warrener.config.settings import Settings
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.process_settings import wrap_with_process_settings
from warrener.files.delivery import open_delivery
from warrener.files.local_access import LocalAccess
from warrener.files.patterns import PathPatterns
from warrener.files.run_files import SiteFiles
from warrener.formats.json_utils import Json
from warrener.fs.threads import run_in_thread
from warrener.model.ids import RunId
from warrener.model.task_kinds import TaskKind
from warrener.sdk.encoding import VALUES_DIR
from warrener.sdk.job_protocol import BOOTSTRAP, JobAnswer, JobRequest
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.call_files import CallFiles
from warrener.worker.functions.processes import WorkerProcesses
from warrener.worker.functions.subprocesses import FunctionSubprocess, ProcessDiedError
from warrener.workflows.spec.task_kinds import FunctionCallSpec
from warrener_services.job_submission.building.inherited_env import InheritedEnv, activate_project
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.kinds.functions import find_own_interpreter, install_sdk
from warrener_services.job_submission.outcome import build_function_error
from warrener_services.job_submission.project.project_writes import ProjectWrites, get_writer

MAX_CALLS = 1_000
"""How many calls of one worker name are active at once. Only coroutines can all run, and the others wait for a slot."""
_MAX_ARGUMENT_BYTES = 512 * 1024 * 1024
"""Each call has its own copy of its arguments, so further calls wait while the active ones have more than this."""
_SHARED_PROCESS_NOTE = "all calls of its worker share that process; set isolate=True for a function that may crash"


class _Command(NamedTuple):
    """How the processes of a run are started."""

    argv: Sequence[str]
    env: Mapping[str, str]
    directory: Path
    code_dir: Path


@dataclass
class _RunProcesses:
    """The processes of one run, by the names of its workers."""

    command: _Command | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    workers: dict[str, WorkerProcesses] = field(default_factory=dict)
    active_calls: int = 0

    def get(self, name: str) -> WorkerProcesses:
        command = self.command
        assert command is not None
        if name not in self.workers:
            self.workers[name] = WorkerProcesses(
                lambda _: FunctionSubprocess(command.argv, command.env, command.directory)
            )
        return self.workers[name]

    async def stop(self) -> None:
        await asyncio.gather(*(processes.stop() for processes in self.workers.values()))


class OnDemandExecutor:
    """Executes the calls that Python workflows make to any worker name.

    Args:
        settings: The settings of the workers for this machine. `slots` limits the calls that are not coroutines.
        stores: The stores of the runs.
    """

    kind = TaskKind.CALL

    def __init__(self, settings: Settings, stores: SiteFiles) -> None:
        self._stores = stores
        self._has_sandbox = settings.sandbox
        self._access = LocalAccess.from_settings(settings)
        self._inherited_env = InheritedEnv(inherit_all=settings.inherit_env)
        self._slots = asyncio.Semaphore(settings.slots)
        self._argument_bytes = 0
        self._arguments_freed = asyncio.Event()
        self._runs: dict[RunId, _RunProcesses] = {}

    def list_runs(self) -> list[RunId]:
        """Return the runs that may have processes."""
        return [*self._runs]

    async def stop_run(self, run: RunId) -> None:
        """End the processes of a run, unless a call has just arrived. A later call starts a new one."""
        if run in self._runs and not self._runs[run].active_calls:
            await self._runs.pop(run).stop()

    async def aclose(self) -> None:
        """End all processes."""
        await asyncio.gather(*(self._runs.pop(run).stop() for run in self.list_runs()))

    async def execute(self, assignment: AssignedAttempt) -> Json:
        spec = assignment.parse_spec(FunctionCallSpec)
        self._check_supported(spec)
        processes = self._runs.setdefault(assignment.ref.run, _RunProcesses())
        processes.active_calls += 1
        try:
            async with self._inherited_env.use_permissions(assignment.dispatch):
                return await self._execute(assignment, spec, processes)
        finally:
            processes.active_calls -= 1

    async def _execute(self, assignment: AssignedAttempt, spec: FunctionCallSpec, processes: _RunProcesses) -> Json:
        assignment.timeout_start_s = float("inf")  # Waiting and importing do not count.
        is_isolated = spec.isolate or assignment.dispatch.isolated
        files = CallFiles(self._stores, assignment)
        with translate_os_errors("cannot work on the function's code, arguments or result"):
            async with AsyncExitStack() as stack:
                if is_isolated or not spec.is_async:
                    await stack.enter_async_context(self._hold_slot(assignment))
                entries = await files.list_arguments(spec.args.values())
                await stack.enter_async_context(self._hold_memory(sum(entry.size_bytes for entry in entries)))
                await stack.enter_async_context(files.use())
                await files.place_arguments(entries)
                await self._prepare_run(assignment, spec, files, processes)
                return await self._call(assignment, spec, files, processes, is_isolated=is_isolated)

    def _check_supported(self, spec: FunctionCallSpec) -> None:
        if spec.reference is None:
            problem = "only the calls of a Python workflow start a worker"
        elif self._has_sandbox:
            problem = "a worker that a run starts would be outside the sandbox"
        elif spec.directory is None:
            problem = "the run cannot start one, because its files were uploaded"
        else:
            return
        advice = "start the server with `warrener up --app MODULE`"
        raise TaskFailedError(FailureCause.REJECTED, f"the worker {spec.app} is not running, and {problem}; {advice}")

    @asynccontextmanager
    async def _hold_slot(self, assignment: AssignedAttempt) -> AsyncIterator[None]:
        must_wait = self._slots.locked()
        if must_wait:
            assignment.report_wait("waiting for a free slot of its worker")
        async with self._slots:
            if must_wait:
                assignment.report_wait("")
            yield

    @asynccontextmanager
    async def _hold_memory(self, size_bytes: int) -> AsyncIterator[None]:
        while size_bytes and self._argument_bytes > _MAX_ARGUMENT_BYTES:
            self._arguments_freed.clear()
            await self._arguments_freed.wait()
        self._argument_bytes += size_bytes
        try:
            yield
        finally:
            self._argument_bytes -= size_bytes
            self._arguments_freed.set()

    async def _prepare_run(
        self, assignment: AssignedAttempt, spec: FunctionCallSpec, files: CallFiles, processes: _RunProcesses
    ) -> None:
        """Install the code of an attempt's run once, and put the outputs that the call needs into its directory."""
        async with processes.lock:
            if processes.command is None:
                processes.command = await self._build_command(assignment, spec, files)
        if spec.upstream_outputs is not None:
            await _deliver_outputs(assignment, spec, files, processes.command.directory)

    async def _build_command(self, assignment: AssignedAttempt, spec: FunctionCallSpec, files: CallFiles) -> _Command:
        dispatch = assignment.dispatch
        site = self._stores.site
        if spec.code is not None:
            await (await files.open_store()).install_functions(spec.code)
        sdk_dir = await run_in_thread(install_sdk, site.code_dir)
        directory = await run_in_thread(self._access.resolve_workflow_directory, spec.directory, spec.directory_inode)
        python = await run_in_thread(find_own_interpreter, spec.python)
        inherited = await self._inherited_env.get(dispatch, assignment.report_wait)
        inherited = activate_project(inherited, spec.directory)
        argv = [python, "-u", "-c", BOOTSTRAP, str(sdk_dir), "worker"]
        if (context := await self._inherited_env.get_command(dispatch, assignment.report_wait)) is not None:
            argv = wrap_with_process_settings(argv, context.umask, [*context.process_settings])
        return _Command(
            argv,
            {**inherited, "PYTHONHASHSEED": "0", "WARRENER_RUN": dispatch.chain_id},
            directory,
            site.get_code_dir(dispatch.project, spec.code or "none").absolute(),
        )

    async def _call(
        self,
        assignment: AssignedAttempt,
        spec: FunctionCallSpec,
        files: CallFiles,
        processes: _RunProcesses,
        *,
        is_isolated: bool,
    ) -> Json:
        dispatch = assignment.dispatch
        assert processes.command is not None
        body, masks = await assignment.reveal_secrets()
        request: JobRequest = {
            "function": cast("str", spec.reference),
            "kwargs": body.get("args", {}),
            "code": str(processes.command.code_dir),
            "values": files.values_dir,
            "support": files.support_dir,
            "site": str(self._stores.site.root.absolute()),
            "directory": str(processes.command.directory),
            "is_private": False,
            "is_item": dispatch.is_item,
            "task": f"{dispatch.run}/{dispatch.task_name}",
            "pickle_key": dispatch.pickle_key,
            "state_keys": await assignment.get_state_keys(),
            "secrets": [],
            "masks": masks,
            "run": dispatch.run,
            "journal": ProjectWrites(self._stores.site).open_write_log(dispatch.chain_id).directory,
            "attempt": dispatch.ref.file_name,
            "writer": get_writer(dispatch),
            "is_dynamic": True,
        }
        try:
            answer = await processes.get(spec.app).call(
                assignment, {**request}, is_async=spec.is_async, is_isolated=is_isolated
            )
        except ProcessDiedError:
            assignment.failure_note = "" if is_isolated else _SHARED_PROCESS_NOTE
            raise
        if "error" in answer:
            raise build_function_error(cast("JobAnswer", answer))
        result: Json = answer["result"]
        return result


async def _deliver_outputs(
    assignment: AssignedAttempt, spec: FunctionCallSpec, call_files: CallFiles, directory: Path
) -> None:
    """Copy the outputs of the commands that a call depends on into the workflow's directory, as for a job."""
    files = await call_files.open_store()
    upstream = await files.load(assignment.dispatch.layers)
    entries = [e for e in upstream.combine() if not e.is_in_project and e.path.partition("/")[0] != VALUES_DIR]
    await files.fetch(entries)
    patterns = PathPatterns(spec.upstream_outputs or ())

    def deliver() -> Mapping[str, Path]:
        with open_delivery(directory, files.local) as delivery:
            delivery.place(entries, is_stale=lambda path: upstream.is_left_over(path, patterns))
        return delivery.backups

    for name, path in (await run_in_thread(deliver)).items():
        assignment.log("stderr", f"warning: moved your {name} to {path}, because a task has written that path\n")

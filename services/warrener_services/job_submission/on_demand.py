"""Executes the calls of `@task(worker=…)` on a local server that does not run that worker itself.

Each run gets its own process for each worker name, with the run's code, interpreter, variables and directory, so no
call can meet the code of another run. `warrener.sdk.worker_process` is the other side. Isolated functions get further
processes, which make one call at a time. All of them end with `OnDemandExecutor.stop_run`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any, Literal, NamedTuple

from warrener.config.settings import Settings
from warrener.core import system
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.files.delivery import open_delivery
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import PathPatterns
from warrener.files.run_files import SiteFiles
from warrener.fs.threads import run_in_thread
from warrener.messages.state_keys import decrypt_keys
from warrener.scheduling.attempt_progress import sanitize_progress_message, update_progress
from warrener.sdk.encoding import VALUES_DIR
from warrener.sdk.job import BOOTSTRAP
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.call_files import CallFiles
from warrener.worker.functions.subprocesses import FunctionSubprocess, ProcessDiedError
from warrener.workflows.spec.task_kinds import FunctionCallSpec
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.functions import find_own_interpreter, install_sdk
from warrener_services.job_submission.inherited_env import InheritedEnv, activate_project
from warrener_services.job_submission.outcome import build_function_error
from warrener_services.job_submission.project_writes import ProjectWrites, get_writer

MAX_CALLS = 1_000
"""How many calls of one worker name are active at once. Only coroutines can all run, and the others wait for a slot."""
_MAX_ARGUMENT_BYTES = 512 * 1024 * 1024
"""Each call has its own copy of its arguments, so further calls wait while the active ones have more than this."""
_CANCEL_TIMEOUT_S = 3.0
_SHARED_PROCESS_NOTE = "all calls of its worker share that process; set isolate=True for a function that may crash"


class _Command(NamedTuple):
    """How the processes of a run are started."""

    argv: Sequence[str]
    env: Mapping[str, str]
    directory: Path
    code_dir: Path


class _ActiveCall(NamedTuple):
    assignment: AssignedAttempt
    answer: asyncio.Future[dict[str, Any] | ProcessDiedError]


class _Process:
    """A process, and the calls that it is making."""

    def __init__(self, command: _Command) -> None:
        self._subprocess = FunctionSubprocess(command.argv, command.env, command.directory)
        self._subprocess.log_pipes.redirect_to(self._log_unattributed)
        self._calls: dict[int, _ActiveCall] = {}
        self._numbers = count()
        self._unsent: list[dict[str, Any]] | None = []
        self._reader = asyncio.create_task(self._read_messages())

    @property
    def is_usable(self) -> bool:
        return not self._reader.done() and self._subprocess.is_alive

    async def call(self, assignment: AssignedAttempt, request: dict[str, Any], *, is_async: bool) -> dict[str, Any]:
        """Make a call, and return its answer. Raise `ProcessDiedError` if the process ends first."""
        number = next(self._numbers)
        answer = asyncio.get_running_loop().create_future()
        self._calls[number] = _ActiveCall(assignment, answer)
        self._send({"id": number, "request": request})
        try:
            outcome: dict[str, Any] | ProcessDiedError = await asyncio.shield(answer)
        except asyncio.CancelledError:
            if request["is_isolated"]:
                self._subprocess.kill()
            elif assignment.stop_reason is not None:
                await self._cancel(number, is_async=is_async)
            raise
        if isinstance(outcome, ProcessDiedError):
            raise outcome
        return outcome

    async def stop(self) -> None:
        await self._subprocess.stop()
        await asyncio.wait([self._reader])

    async def _cancel(self, number: int, *, is_async: bool) -> None:
        if (call := self._calls.get(number)) is None:
            return
        self._send({"id": number, "cancel": True})
        if is_async:
            await asyncio.wait([call.answer], timeout=_CANCEL_TIMEOUT_S)
        if not call.answer.done():
            lingering = call.assignment.lingering_thread = Future()
            call.answer.add_done_callback(lambda _: lingering.set_result(None))

    def _send(self, message: dict[str, Any]) -> None:
        if self._unsent is None:
            self._subprocess.send(message)
        else:
            self._unsent.append(message)

    async def _read_messages(self) -> None:
        ending = ProcessDiedError(None)
        try:
            await self._subprocess.connect()
            for message in self._unsent or ():
                self._subprocess.send(message)
            self._unsent = None
            while True:
                self._handle(await self._subprocess.receive())
        except ProcessDiedError as error:
            ending = error
        finally:
            self._read_output()
            self._subprocess.kill()
            while self._calls:
                self._calls.popitem()[1].answer.set_result(ending)

    def _handle(self, message: dict[str, Any]) -> None:
        if (call := self._calls.get(message["id"])) is None:
            return
        assignment = call.assignment
        if "started" in message:
            assignment.timeout_start_s = asyncio.get_running_loop().time()
        if "stream" in message:
            assignment.log(message["stream"], message["text"])
        if message.get("progress"):
            fraction, text = message["progress"]
            text = sanitize_progress_message(text)
            assignment.progress = update_progress(assignment.progress, fraction, text, time.monotonic())
        if "answer" in message:
            self._read_output()
            del self._calls[message["id"]]
            call.answer.set_result(message["answer"])

    def _read_output(self) -> None:
        self._subprocess.log_pipes.drain()
        self._subprocess.log_pipes.redirect_to(self._log_unattributed)

    def _log_unattributed(self, stream: Literal["stdout", "stderr"], text: str, missing_bytes: int = 0, /) -> None:
        """Give the output of child processes and compiled libraries to the oldest call, since it names no call."""
        unstopped = (call.assignment for call in self._calls.values() if call.assignment.stop_reason is None)
        if (assignment := next(unstopped, None)) is not None:
            assignment.log(stream, text, missing_bytes)


@dataclass
class _RunProcesses:
    """The processes of one run. The keys are the names of its workers."""

    command: _Command | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    shared: dict[str, _Process] = field(default_factory=dict)
    idle: dict[str, list[_Process]] = field(default_factory=dict)
    """The processes of isolated functions that have no call."""
    started: list[_Process] = field(default_factory=list)
    active_calls: int = 0

    def start(self) -> _Process:
        assert self.command is not None
        self.started = [process for process in self.started if process.is_usable]
        self.started.append(_Process(self.command))
        return self.started[-1]

    async def stop(self) -> None:
        await asyncio.gather(*(process.stop() for process in self.started))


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
            argv = system.wrap_with_process_settings(argv, context.umask, [*context.process_settings])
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
        pool_key = await assignment.secrets_key.get() if dispatch.secrets and assignment.secrets_key else ""
        request: dict[str, Any] = {
            "function": spec.reference,
            "kwargs": spec.args,
            "code": str(processes.command.code_dir),
            "values": str(files.values_dir),
            "support": str(files.support_dir),
            "site": str(self._stores.site.root.absolute()),
            "directory": str(processes.command.directory),
            "is_private": False,
            "is_item": dispatch.is_item,
            "task": f"{dispatch.run}/{dispatch.task_name}",
            "pickle_key": dispatch.pickle_key,
            "state_keys": decrypt_keys(pool_key, dispatch.project, dispatch.secrets),
            "secrets": [],
            "journal": ProjectWrites(self._stores.site).open_journal(dispatch.chain_id).directory,
            "run": dispatch.run,
            "attempt": dispatch.ref.file_name,
            "writer": get_writer(dispatch),
            "is_dynamic": True,
            "is_isolated": is_isolated,
            "has_timeout": dispatch.timeout_s is not None,
            "last_progress": dispatch.progress,
        }
        name = spec.function.rpartition(".")[0]
        idle = processes.idle.setdefault(name, [])
        if is_isolated:
            idle[:] = [process for process in idle if process.is_usable]
            process = idle.pop() if idle else processes.start()
        else:
            if name not in processes.shared or not processes.shared[name].is_usable:
                processes.shared[name] = processes.start()
            process = processes.shared[name]
        try:
            answer = await process.call(assignment, request, is_async=spec.is_async)
        except ProcessDiedError:
            assignment.failure_note = "" if is_isolated else _SHARED_PROCESS_NOTE
            raise
        if is_isolated:
            idle.append(process)
        if "error" in answer:
            raise build_function_error(answer)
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

"""The worker's side of the turns of drivers, which execute workflow functions.

See `warrener.sdk.workflow_function.driver`.

A driver's process is an ordinary job that belongs to the attempt which has started it. It outlives that attempt, and
lives until its function ends or releases it, or a scheduler has it dropped.

During a turn, the job has the turn's lease, so an outage suspends it like any other job. Between turns, it holds no
slot and needs no lease: it only waits for this worker, and exits when the worker's pipes close.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.host import get_uptime_s
from warrener.files.delivery import open_delivery
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Manifest
from warrener.files.patterns import PathPatterns
from warrener.files.run_files import RunFiles
from warrener.files.workspace import get_job_dir
from warrener.formats.json_utils import Json
from warrener.fs.threads import run_in_thread
from warrener.messages.turns import HistoryPage
from warrener.model.ids import AttemptRef, RunId, TaskRef
from warrener.sdk.encoding import VALUES_DIR, SerializationError, iter_references
from warrener.sdk.job_protocol import REPLIES_PIPE, REQUESTS_PIPE
from warrener.sdk.redaction import SECRET_IN_RESULT_MESSAGE, SecretRedactor
from warrener.targets.base import Job, JobFinished, JobHandle, JobLost, JobOutputReader
from warrener.worker.driver_state import RESTART_REPORT, DriverState, log_replay, to_layers
from warrener.worker.executor import AssignedAttempt
from warrener.worker.stored_values import place_values, select_values
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.attempts.logs import JobLogFollower
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.kinds.functions import FunctionJobs, fetch_callers_values

_LOG_POLL_INTERVAL_S = 0.2
_MAX_LOG_POLL_INTERVAL_S = 5.0
"""The polls for the output of a turn slow down to this interval as the turn goes on."""
_LEASE_REUSE_S = 1.0
_EXIT_TIMEOUT_S = 2.0
_MAX_MESSAGE_BYTES = 256 * 1024 * 1024


class StartedJob(NamedTuple):
    """A job that has been started. `exit` has its final status."""

    job: Job
    handle: JobHandle
    exit: asyncio.Future[JobFinished | JobLost]
    reader: JobOutputReader
    redactor: SecretRedactor


class DriverJobs(NamedTuple):
    """What `DriverProcesses` needs from the executor of jobs.

    Attributes:
        start: Starts an attempt's job. It calls its second argument when the job's directory is ready.
        extend_lease: Lets a job live until a time on the boot-time clock.
        remove: Kills a job unless it has ended, and removes its files.
        raise_failure: Raises `TaskFailedError` for a job that has ended with this end of its error output.
    """

    start: Callable[[AssignedAttempt, Callable[[], None]], Awaitable[StartedJob]]
    extend_lease: Callable[[JobHandle, float], Awaitable[None]]
    remove: Callable[[AttemptRef], Awaitable[None]]
    raise_failure: Callable[[AssignedAttempt, StartedJob, str], object]


class _Process:
    """A driver's process, which is started only when the whole history has arrived."""

    started: StartedJob
    log: JobLogFollower
    latest_turn: AttemptRef

    def __init__(self) -> None:
        self.assignment: AssignedAttempt | None = None
        """The attempt that has started it."""
        self.state = DriverState()
        self.lease_lock = asyncio.Lock()
        """Keeps a late extension of a turn's lease from overwriting what applies after the turn."""
        self.lease_until_s = math.inf
        """The lease that it has got last."""
        self.lifting: asyncio.TimerHandle | None = None
        """Lifts its lease, unless another turn comes first."""
        self.pipes = ExitStack()
        self._descriptors = list[int]()
        self._buffer = bytearray()

    def create_pipes(self, directory: Path) -> None:
        """Create both pipes. They are opened for reading and writing, so that nothing waits for the other end."""
        directory.mkdir(parents=True, exist_ok=True)
        for name in (REQUESTS_PIPE, REPLIES_PIPE):
            os.mkfifo(directory / name, 0o600)
            self._descriptors.append(os.open(directory / name, os.O_RDWR | os.O_NONBLOCK))
            self.pipes.callback(os.close, self._descriptors[-1])

    async def exchange(self, message: Json, on_wait: Callable[[], Awaitable[None]]) -> dict[str, Any] | None:
        """Send a message, and return the next one from the process, or None if that has exited."""
        loop = asyncio.get_running_loop()
        (requests, replies) = self._descriptors
        unsent = memoryview(json.dumps(message).encode() + b"\n")
        answered = asyncio.Future[None]()

        def write() -> None:
            nonlocal unsent
            with suppress(BlockingIOError):
                unsent = unsent[os.write(requests, unsent) :]
            if not unsent:
                loop.remove_writer(requests)

        def read() -> None:
            with suppress(BlockingIOError):
                self._buffer += os.read(replies, 1024 * 1024)
            if not answered.done() and (self._buffer.endswith(b"\n") or len(self._buffer) > _MAX_MESSAGE_BYTES):
                answered.set_result(None)

        loop.add_reader(replies, read)
        loop.add_writer(requests, write)
        try:
            events: list[asyncio.Future[Any]] = [answered, self.started.exit]
            interval_s = _LOG_POLL_INTERVAL_S
            while not (await asyncio.wait(events, timeout=interval_s, return_when="FIRST_COMPLETED"))[0]:
                await on_wait()
                interval_s = min(1.1 * interval_s, _MAX_LOG_POLL_INTERVAL_S)
        finally:
            loop.remove_reader(replies)
            loop.remove_writer(requests)
        line, self._buffer = self._buffer, bytearray()
        return json.loads(line) if answered.done() else None


class DriverProcesses:
    """Executes the turns of drivers, and keeps their processes in between."""

    def __init__(self, jobs: DriverJobs, files: JobFiles, functions: FunctionJobs) -> None:
        self._jobs = jobs
        self._files = files
        self._functions = functions
        self._idle: dict[TaskRef, _Process] = {}
        self._active: dict[AttemptRef, _Process] = {}
        self._background: set[asyncio.Task[None]] = set()

    async def execute(self, assignment: AssignedAttempt) -> dict[str, Json]:
        """Execute one turn, and return its `TurnReport`."""
        page = assignment.dispatch.history
        assert page is not None
        process = self._idle.pop(assignment.ref.task, None) or _Process()
        if process.assignment is not None and process.started.exit.done():
            self._discard(process)
            process = _Process()
        if process.lifting is not None:
            process.lifting.cancel()
        process.latest_turn = assignment.ref
        self._active[assignment.ref] = process
        is_kept = False
        try:
            if process.state.add_page(page):
                report = await self._run_turn(assignment, process, page)
            else:
                report = process.state.request_more()
            del self._active[assignment.ref]
            if report["is_kept"]:
                self._lift_lease_soon(process)
                is_kept = assignment.is_recoverable = True  # A crash ends the process, which is replayed anyway.
            return report
        finally:
            self._active.pop(assignment.ref, None)
            if is_kept:
                self._keep(assignment.ref.task, process)
            else:
                self._discard(process)

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        """Give the process of a turn the turn's current lease, unless the turn has ended."""
        if (process := self._active.get(assignment.ref)) is not None:
            await self._set_lease(process, assignment.lease_until_s or math.inf)

    def _lift_lease_soon(self, process: _Process) -> None:
        """Let a process wait for its next turn without a lease. Turns in quick succession share one lease instead."""

        def lift() -> None:
            process.lease_until_s = math.inf
            self._track(self._write_lease(process))

        delay_s = min(_LEASE_REUSE_S, (process.lease_until_s - get_uptime_s()) / 4)
        process.lifting = asyncio.get_running_loop().call_later(delay_s, lift)

    async def _set_lease(self, process: _Process, until_s: float) -> None:
        process.lease_until_s = until_s
        await self._write_lease(process)

    async def _write_lease(self, process: _Process) -> None:
        if process.assignment is not None:
            async with process.lease_lock:
                await self._jobs.extend_lease(process.started.handle, process.lease_until_s)

    def has_run(self, run: RunId) -> bool:
        """Return whether one of the processes belongs to a run."""
        return any(ref.run == run for refs in (self._idle, self._active) for ref in refs)

    def list_waiting(self) -> list[AttemptRef]:
        """Return the latest turn of each process that is waiting for its next one."""
        return [process.latest_turn for process in self._idle.values()]

    def drop(self, turn: AttemptRef) -> None:
        """End the waiting process of a driver, unless it has had a later turn than this one."""
        process = self._idle.get(turn.task)
        if process is not None and process.latest_turn.attempt <= turn.attempt:
            self._discard(self._idle.pop(turn.task))

    async def aclose(self) -> None:
        """End all idle processes."""
        while self._idle:
            self._discard(self._idle.popitem()[1])
        if self._background:
            await asyncio.wait(self._background)

    def _keep(self, task: TaskRef, process: _Process) -> None:
        if task in self._idle:  # The scheduler has replaced an attempt that was still running here.
            self._discard(self._idle[task])
        self._idle[task] = process

    def _discard(self, process: _Process) -> None:
        process.pipes.close()
        if process.lifting is not None:
            process.lifting.cancel()
        if process.assignment is not None:
            self._track(self._jobs.remove(process.assignment.ref))

    def _track(self, work: Awaitable[None]) -> None:
        task = asyncio.ensure_future(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)

    async def _run_turn(self, assignment: AssignedAttempt, process: _Process, page: HistoryPage) -> dict[str, Json]:
        files = self._files.open(assignment.dispatch, assignment.report_wait)
        if process.assignment is None:
            with translate_os_errors("cannot get the variables of the program that has started the run"):
                given = await fetch_callers_values(assignment.parse_spec(JobSpec), files)
                process.state.values = {entry.digest: [entry] for entry in await files.share(given)}
            log_replay(assignment, page)
            directory = self._functions.get_values_dir(assignment.dispatch).parent
            process.started = await self._jobs.start(assignment, partial(process.create_pipes, directory))
            process.log = JobLogFollower(process.started.reader, assignment, process.started.redactor)
            process.assignment = assignment
        until_s = assignment.lease_until_s or math.inf
        if not get_uptime_s() + assignment.dispatch.lease_s / 2 < process.lease_until_s <= until_s < math.inf:
            await self.extend_lease(assignment)
        assignment.is_suspendable = process.assignment.is_suspendable
        assignment.redact = process.started.redactor.redact_message
        process.log.continue_in(assignment)
        message = process.state.start_turn(page)
        try:
            with translate_os_errors("cannot work on the files of the workflow function"):
                while (reply := await process.exchange(message, partial(_read_log, process))) and "sources" in reply:
                    message = await self._provide(assignment, process, files, reply)
                turn = None if reply is None else await self._complete(assignment, process, files, reply)
        except SerializationError as error:
            raise TaskFailedError(FailureCause.REJECTED, f"cannot get the result of a call: {error}") from error
        if turn is None or not turn["is_kept"]:
            process.pipes.close()
            await asyncio.wait([process.started.exit], timeout=_EXIT_TIMEOUT_S)
        await _read_log(process)
        if turn is None:
            await run_in_thread(self._jobs.raise_failure, assignment, process.started, process.log.stderr_tail)
            raise TaskFailedError(FailureCause.ERROR, "the workflow function's process exited before it had returned")
        return turn

    async def _provide(
        self, assignment: AssignedAttempt, process: _Process, files: RunFiles, request: Mapping[str, Any]
    ) -> dict[str, Json]:
        """Give a process the stored values of a result, or the outputs of some commands, and return the reply."""
        assert process.assignment is not None
        view = await files.load(to_layers(request["sources"]))
        if "match" in request:
            return {
                "paths": Manifest(e for e in view.select(request["match"]) if e.kind != "removed").match(
                    request["match"]
                )
            }
        if "fetch" in request:
            entries = await select_values([*iter_references(request["fetch"])], view, files)
            directory = Path(self._functions.get_support_dir(process.assignment.dispatch))
            await place_values(entries, directory, files)
            return {}
        paths = PathPatterns(request["deliver"])
        outputs = PathPatterns(request["outputs"])
        selected = view.select_with_targets(request["deliver"]).entries.values()
        entries = [e for e in selected if not e.is_in_project and e.path.partition("/")[0] != VALUES_DIR]
        await files.fetch(entries)

        own = (get_job_dir(self._files.host.site, process.assignment.ref, ()),)
        access = LocalAccess(own, own, trusts_workflows=self._files.sandbox is None)  # A link must not lead out of it.

        def deliver() -> Mapping[str, Path]:
            with open_delivery(Path(process.started.job.directory), files.local, access=access) as delivery:
                delivery.place(
                    entries,
                    is_stale=lambda path: path in paths and view.is_left_over(path, outputs),
                    keeps_changes=request["is_replaying"],
                )
            return delivery.backups

        for name, path in (await run_in_thread(deliver)).items():
            assignment.log("stderr", f"warning: moved your {name} to {path}, because a task has written that path\n")
        return {}

    async def _complete(
        self, assignment: AssignedAttempt, process: _Process, files: RunFiles, reply: Mapping[str, Any]
    ) -> dict[str, Json]:
        """Turn the last message of a turn into its report, by storing the values and the manifests of its calls."""
        if "turn" not in reply:
            return {**RESTART_REPORT}
        turn = process.started.redactor.withhold_result(reply["turn"])
        if process.started.redactor.is_in_result(turn):
            raise TaskFailedError(FailureCause.REJECTED, SECRET_IN_RESULT_MESSAGE)
        if reply["missed"]:
            await self._functions.check_missed_files(assignment.parse_spec(JobSpec), reply["missed"])

        async def open_files() -> RunFiles:
            return files

        assert process.assignment is not None
        directory = self._functions.get_values_dir(process.assignment.dispatch)
        await process.state.store_values(directory, open_files, self._files.access)
        return await process.state.build_report(assignment, turn, open_files)


async def _read_log(process: _Process) -> None:
    while True:
        before = process.log.read_bytes
        has_ended = process.started.exit.done()
        await run_in_thread(partial(process.log.read, ended=has_ended))
        process.log.flush()
        if has_ended or before == process.log.read_bytes:
            return

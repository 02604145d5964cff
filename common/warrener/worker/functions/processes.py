"""The worker's side of the processes that make its calls. `warrener.sdk.call_server` is the other side.

The calls of a worker share one process. An isolated call has a process to itself, which later calls reuse.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Any, Literal

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.attempt_progress import sanitize_progress_message, update_progress
from warrener.model.call_tokens import format_call_token
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions.subprocesses import FunctionSubprocess, ProcessDiedError

IDLE_TIMEOUT_S = 60.0
"""How long the process of an isolated call is kept for the next one."""
MAX_MEMORY_GROWTH_BYTES = 256 * 1024 * 1024
"""Such a process is replaced when it has grown by more than this since its first call."""
CANCEL_TIMEOUT_S = 3.0
"""A cancelled coroutine that takes longer than this to end is treated like a thread, which keeps its slot."""
_PROGRESS_DELAY_S = 1.5
"""A call has its lease by then, without which heartbeats do not name it."""

Answer = dict[str, Any]


@dataclass(slots=True)
class _ActiveCall:
    assignment: AssignedAttempt
    answer: asyncio.Future[Answer | ProcessDiedError]
    is_abandoned: bool = False


class CallProcess:
    """A process, and the calls that it is making."""

    def __init__(self, subprocess: FunctionSubprocess, *, has_imported: bool = False) -> None:
        self.subprocess = subprocess
        self.has_imported = has_imported
        self.first_bytes = 0
        self.idle_timer: asyncio.TimerHandle | None = None
        subprocess.log_pipes.redirect_to(self._log_unattributed)
        self._calls: dict[int, _ActiveCall] = {}
        self._numbers = count()
        self._unsent: list[dict[str, Any]] = []
        self._is_connected = False
        self._is_retired = False
        self._progress_timer: asyncio.TimerHandle | None = None
        self._reader = asyncio.create_task(self._read_messages())

    @property
    def is_usable(self) -> bool:
        """Whether the process can take a call. If it is busy, its end is noticed soon enough without a system call."""
        return not self._reader.done() and (bool(self._calls) or self.subprocess.is_alive)

    async def call(self, assignment: AssignedAttempt, request: dict[str, Any], *, is_async: bool) -> Answer:
        """Make a call, and return its answer. Raise `ProcessDiedError` if the process ends first."""
        number = next(self._numbers)
        call = self._calls[number] = _ActiveCall(assignment, asyncio.get_running_loop().create_future())
        self._send({"id": number, "request": request})
        try:
            outcome = await call.answer
        except asyncio.CancelledError:
            if request["is_isolated"]:
                self.subprocess.kill()
            elif number in self._calls:
                await self._cancel(number, is_async=is_async)
            raise
        if isinstance(outcome, ProcessDiedError):
            raise outcome
        return outcome

    async def stop(self) -> None:
        """Let the process exit, and kill it if that takes long."""
        await self.subprocess.stop()
        await asyncio.wait([self._reader])

    def retire(self) -> None:
        """Kill the process as soon as it has no calls but the stopped ones whose threads cannot be ended."""
        self._is_retired = True
        if all(call.is_abandoned for call in self._calls.values()):
            self.subprocess.kill()

    async def _cancel(self, number: int, *, is_async: bool) -> None:
        call = self._calls[number]
        call.answer = asyncio.get_running_loop().create_future()
        self._send({"id": number, "cancel": True})
        if is_async:
            await asyncio.wait([call.answer], timeout=CANCEL_TIMEOUT_S)
        if not call.answer.done():
            lingering = call.assignment.lingering_thread = Future()
            call.answer.add_done_callback(lambda _: lingering.set_result(None))
            call.is_abandoned = True
            if self._is_retired:
                self.retire()

    def _send(self, message: dict[str, Any]) -> None:
        self._unsent.append(message)
        if self._is_connected and len(self._unsent) == 1:  # The calls that start together share a line.
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        messages, self._unsent = self._unsent, []
        if messages:
            self.subprocess.send(messages)

    async def _read_messages(self) -> None:
        ending = ProcessDiedError(None)
        try:
            await self.subprocess.connect()
            self._is_connected = True
            self._flush()
            while True:
                for message in await self.subprocess.receive():
                    self._handle(message)
        except ProcessDiedError as error:
            ending = error
        finally:
            self.subprocess.log_pipes.drain()
            self.subprocess.kill()
            for number in [*self._calls]:
                self._end(number, ending)

    def _handle(self, message: dict[str, Any]) -> None:
        for waiting in self._calls.values() if "error" in message else ():  # The process could not import the code.
            waiting.assignment.failure_note = message["error"]
        if (call := self._calls.get(message.get("id", -1))) is None:
            self.has_imported |= "functions" in message
            return
        assignment = call.assignment
        if message.get("progress"):
            fraction, text = message["progress"]
            text = sanitize_progress_message(_redact(assignment, text))
            assignment.progress = update_progress(assignment.progress, fraction, text, time.monotonic())
            if self._progress_timer is None and "answer" not in message:
                self._progress_timer = asyncio.get_running_loop().call_later(_PROGRESS_DELAY_S, self._publish_progress)
        if "answer" in message:
            assignment.duration_s = message.get("seconds")
            self.subprocess.log_pipes.drain()
            self._end(message["id"], message["answer"])
            if self._is_retired:
                self.retire()
        elif "started" in message:
            assignment.timeout_start_s = min(assignment.timeout_start_s, asyncio.get_running_loop().time())
        elif "stream" in message:
            assignment.log(message["stream"], _redact(assignment, message["text"]))
        elif message.get("is_blocking"):
            assignment.warning = assignment.failure_note = (
                f"{assignment.dispatch.body['function']} blocks the event loop of all async functions of its worker; "
                "await its slow operations, make it a plain `def`, or set isolate=True"
            )

    def _publish_progress(self) -> None:
        """Send a heartbeat, which has the progress of all calls. The regular ones are too rare for a progress bar."""
        self._progress_timer = None
        assignments = (call.assignment for call in self._calls.values() if call.assignment.progress is not None)
        if request := next(filter(None, (assignment.request_heartbeat for assignment in assignments)), None):
            request()

    def _end(self, number: int, outcome: Answer | ProcessDiedError) -> None:
        with suppress(asyncio.InvalidStateError):  # The call has just been cancelled.
            self._calls.pop(number).answer.set_result(outcome)

    def _log_unattributed(self, stream: Literal["stdout", "stderr"], text: str, missing_bytes: int = 0, /) -> None:
        """Give the output of child processes and compiled libraries to the oldest call, since it names no call."""
        unstopped = (call.assignment for call in self._calls.values() if call.assignment.stop_reason is None)
        if (assignment := next(unstopped, None)) is not None:
            for call in self._calls.values():
                text = _redact(call.assignment, text)
            assignment.log(stream, text, missing_bytes)


def prepare_request(assignment: AssignedAttempt, request: dict[str, Any], *, is_isolated: bool) -> None:
    """Add the fields that every request has. The attempt's timeout then waits for the process to start the call."""
    dispatch = assignment.dispatch
    request["run"] = dispatch.chain_id
    request["attempt"] = dispatch.attempt - dispatch.uncounted_attempts
    request["token"] = dispatch.run_signature and format_call_token(dispatch.run, dispatch.run_signature)
    request["retries"] = dispatch.retries
    request["last_progress"] = dispatch.progress
    request["has_timeout"] = dispatch.timeout_s is not None
    request["is_isolated"] = is_isolated
    assignment.timeout_start_s = math.inf


def get_result(answer: Answer) -> Any:
    """Return the result in an answer from `app_process.py`, or raise its `TaskFailedError`."""
    if "error" not in answer:
        return answer["result"]
    failure = TaskFailedError(
        FailureCause(answer["cause"]), answer["error"], exit_code=answer["exit_code"], blames_host=answer["blames_host"]
    )
    failure.exception = answer.get("exception")
    raise failure


def _redact(assignment: AssignedAttempt, text: str) -> str:
    return text if assignment.redact is None else assignment.redact(text)


class WorkerProcesses:
    """The processes that have one version of a worker's code.

    Args:
        start: Starts a process. Its argument says whether that is for isolated calls.
        shared: The shared process, if that has been started and has imported the code.
    """

    def __init__(self, start: Callable[[bool], FunctionSubprocess], shared: FunctionSubprocess | None = None) -> None:
        self._start = start
        self._shared = CallProcess(shared, has_imported=True) if shared else None
        self._idle: list[CallProcess] = []
        self._all = [self._shared] if self._shared else []

    async def call(
        self, assignment: AssignedAttempt, request: dict[str, Any], *, is_async: bool, is_isolated: bool
    ) -> Answer:
        """Make a call, and return its answer. Raise `ProcessDiedError` if its process ends first."""
        prepare_request(assignment, request, is_isolated=is_isolated)
        if is_isolated:
            process = self.take_isolated()
            answer = await process.call(assignment, request, is_async=is_async)
            self.keep_idle(process)
            return answer
        if self._shared is None or not self._shared.is_usable:
            self._shared = self._add_process(is_isolated=False)
        if self._shared.has_imported:  # Another call may keep the process from starting this one.
            assignment.timeout_start_s = asyncio.get_running_loop().time()
        return await self._shared.call(assignment, request, is_async=is_async)

    def replace_shared(self) -> None:
        """Give later calls a new shared process, and end the present one when its other calls have ended."""
        if self._shared is not None:
            self._shared.retire()
        self._shared = None

    async def stop(self) -> None:
        """End all processes."""
        await asyncio.gather(*(process.stop() for process in self._all))

    def _add_process(self, *, is_isolated: bool) -> CallProcess:
        self._all = [process for process in self._all if process.is_usable]
        self._all.append(CallProcess(self._start(is_isolated)))
        return self._all[-1]

    def take_isolated(self) -> CallProcess:
        """Return an idle process or a new one. It is alive, so that a new call is not blamed for an earlier crash."""
        while self._idle:
            process = self._idle.pop()
            if process.idle_timer is not None:
                process.idle_timer.cancel()
            if process.is_usable:
                return process
            process.subprocess.kill()
        return self._add_process(is_isolated=True)

    def keep_idle(self, process: CallProcess) -> None:
        """Keep the result of `take_isolated` for a later call, unless it has grown too much."""
        size_bytes = process.subprocess.read_memory_bytes()
        process.first_bytes = process.first_bytes or size_bytes
        if size_bytes - process.first_bytes > MAX_MEMORY_GROWTH_BYTES:
            process.subprocess.kill()
        else:
            self._idle.append(process)
            process.idle_timer = asyncio.get_running_loop().call_later(IDLE_TIMEOUT_S, self._expire, process)

    def _expire(self, process: CallProcess) -> None:
        self._idle.remove(process)
        process.subprocess.kill()

"""The client methods for stored calls of the functions on users' own workers, and the handle of such a call."""

from __future__ import annotations

import json
import warnings
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar

from warrener.api.runs import RunDetailView, RunResult, SubmitResponse, SubmittedRun
from warrener.client.endpoints.runs import AsyncRun, RunApi, RunHandle, compute_deadline
from warrener.client.requests import build_raw_submission
from warrener.core.errors import ConflictError, NotFoundError, TaskFailedError
from warrener.model.ids import is_run_id
from warrener.sdk.encoding import get_tag

if TYPE_CHECKING:  # Most commands make no call.
    from warrener.client.remote_function import PreparedCall, RemoteFunction, WorkerFunction

CallHandle = TypeVar("CallHandle")
"""The handle for a call: `Call` for `Client`, and `AsyncCall` for `AsyncClient`."""


class CallApi(RunApi[RunHandle], ABC, Generic[RunHandle, CallHandle]):
    """The client methods for calls that outlive the request or the process that makes them."""

    async def submit_call(
        self,
        function: WorkerFunction,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        *,
        key: str | None = None,
        once: bool = False,
        task: Mapping[str, Any] | None = None,
    ) -> CallHandle:
        """Store a call of a function on a user's own worker, and return its handle without waiting for the result.

        Args:
            function: A task that has the option `worker`, or its name as `app.function`.
            args: Its positional arguments.
            kwargs: Its keyword arguments. The values of a call by name must be JSON.
            key: An idempotency key. Making the same call with it again returns the first one.
            once: Whether each attempt must be claimed before it starts, so that it cannot start twice.
            task: Additional task fields, such as `retries` and `timeout`.

        Raises:
            TypeError: If the arguments do not fit the task.
            SerializationError: If a value cannot be sent to a task.
            InvalidWorkflowError: If an option is invalid, or a call by name has a value that is not JSON.
            ConflictError: If the key has been used for another function, other arguments or other options.
            GatewayUnavailableError: If the gateway is unreachable.
        """
        from warrener.client.remote_function import prepare_call

        return await self.store_prepared_call(prepare_call(function, args, kwargs or {}, key=key, once=once, task=task))

    async def store_prepared_call(self, call: PreparedCall) -> CallHandle:
        """Do the second half of `submit_call`, whose arguments have been checked and encoded already."""
        run = await self._store_call(call)
        warn_of_lowered_priority(run)
        if not run.new and run.note:
            raise ConflictError(
                f"the key {run.key!r} belongs to run {run.id}, which has another function, other arguments or other "
                "options, so this call was not stored; give each call its own key"
            )
        return self._create_call(AsyncCall(self, run, call.function))

    async def get_call(self, call: str) -> CallHandle:
        """Return the handle for a call that any process has made, given its full ID. It follows the call's reruns.

        Raises:
            NotFoundError: If there is no such call.
        """
        from warrener.client.remote_function import RemoteFunction

        if not is_run_id(str(call)):
            raise NotFoundError(f"{call!r:.40} is not the ID of a call, which has 16 letters and digits")
        found = await self.get_status(call, max_tasks=0)
        if (function := RemoteFunction.find(await self._load_run_definition(found))) is None:
            raise NotFoundError(f"{call} is a run of {found.workflow}, and not a call; use get_run")
        handle = AsyncCall(self, SubmittedRun(id=found.id, key=found.key, new=False), function)
        handle._follow(found)  # noqa: SLF001 - this module is part of the client
        return self._create_call(handle)

    async def _store_call(self, call: PreparedCall) -> SubmittedRun:
        """Submit a call in a request of its own."""
        request = build_raw_submission(await self._prepare_call(call), self._run_owner, [call.run])
        return (await self._send(SubmitResponse, request)).runs[0]

    async def _prepare_call(self, call: PreparedCall) -> str:
        """Send what a call needs beforehand, and return its definition."""
        if call.upload is not None:
            await self.upload(call.upload)
        if not call.state_key:
            return call.function.definition
        return call.with_sealed_key(await self._seal_once(call.state_key))

    @abstractmethod
    def _create_call(self, call: AsyncCall) -> CallHandle: ...


class AsyncCall:
    """A handle for a stored call. It holds no connection, and the call continues without it.

    Attributes:
        id: The ID of the call, which is also that of its run. After a rerun, the methods describe that.
        new: Whether this submission has stored the call. It is false if its key had been used before.
    """

    def __init__(self, client: CallApi[Any, Any], run: SubmittedRun, function: RemoteFunction) -> None:
        self._client = client
        self._connection = client._connection  # noqa: SLF001 - this module is part of the client
        self._run = AsyncRun(client, self._connection, run)
        self._function = function
        self.id = run.id
        self.new = run.new

    def __repr__(self) -> str:
        return f"AsyncCall({self.id!r})"

    def _follow(self, status: RunDetailView) -> bool:
        """Refer to the latest run of the call's chain, and return whether that is another one than before."""
        if status.latest_run in (None, self._run.id):
            return False
        latest = SubmittedRun(id=status.latest_run, key=status.key, new=False)
        self._run = AsyncRun(self._client, self._connection, latest)
        return True

    async def status(self) -> RunDetailView:
        """Return the current state of the call's latest run."""
        status = await self._run.status()
        return await self._run.status() if self._follow(status) else status

    async def state(self) -> str:
        """Return `waiting`, `running`, `succeeded`, `failed` or `cancelled`.

        A waiting call that no running worker could take, perhaps because of a wrong name, is `no_worker` instead.
        """
        detail = await self.status()
        if detail.is_finished:
            return detail.state if detail.state in ("succeeded", "cancelled") else "failed"
        if any(task.state == "running" for task in detail.tasks):
            return "running"
        may_be_stuck = any(task.state in ("ready", "waiting") for task in detail.tasks)
        reason = (await self._run.explain()).wait_reason if may_be_stuck else None
        return "no_worker" if reason is not None and reason.is_stuck else "waiting"

    async def progress(self) -> tuple[float | None, str] | None:
        """Return the fraction and the message that the running call has last passed to `warrener.progress`, if any."""
        reported = next((task.progress for task in (await self.status()).tasks), None)
        return None if reported is None or reported.is_waiting else (reported.fraction, reported.message)

    async def wait_reason(self) -> str:
        """Return what the call is waiting for, as `warrener why` says it, or an empty string."""
        await self.status()
        reason = (await self._run.explain()).wait_reason
        return "" if reason is None else reason.explanation

    async def result(self, timeout: timedelta | float | None = None) -> Any:  # noqa: ASYNC109
        """Wait until the call has ended, and return the function's value.

        Args:
            timeout: The maximum time to wait, as a `timedelta` or in seconds. By default, there is no limit.

        Raises:
            TaskFailedError: If the call has failed or was cancelled. Its `__cause__` is the function's exception.
            TimeoutError: If the call has not ended in time. It is not cancelled.
        """
        deadline = compute_deadline(timeout)
        result = await self._run._wait_for_result(deadline, outputs=True)  # noqa: SLF001
        while result is not None and result.state in ("failed", "cancelled") and self._follow(await self._run.status()):
            result = await self._run._wait_for_result(deadline, outputs=True)  # noqa: SLF001
        if result is None:
            message = f"timed out while call {self.id} has not ended; the call was not cancelled."
            raise TimeoutError(f"{message} {await self.wait_reason()}".strip())
        return await read_call_value(self._client, self._function, result)

    async def exception(self, timeout: timedelta | float | None = None) -> BaseException | None:  # noqa: ASYNC109
        """Wait like `result`, and return the function's exception, or None if the call has succeeded.

        For a call that has failed without one, as after a timeout or a cancellation, return its `TaskFailedError`.
        """
        try:
            await self.result(timeout)
        except TaskFailedError as failure:
            return failure.__cause__ or failure
        return None

    async def logs(self, *, stream: Literal["stdout", "stderr"] | None = None) -> str:
        """Return what the latest attempt has printed so far, by default to both streams."""
        return await self._client.get_logs((await self.status()).id, self._function.task, stream=stream)

    async def cancel(self) -> bool:
        """Request the cancellation of the call. Return False if it has ended already."""
        try:
            await self._run.cancel()
        except ConflictError:
            return False
        return True


def warn_of_lowered_priority(run: SubmittedRun) -> None:
    """Say that a new call has got a lower priority than it has asked for. Python shows each such warning once."""
    for line in run.note.splitlines() if run.new else ():
        if line.startswith("priority "):
            warnings.warn(line, RuntimeWarning, stacklevel=1)


async def read_call_value(client: RunApi[Any], function: RemoteFunction, result: RunResult) -> Any:
    """Return what a call has returned, or raise the errors of `get_output`, with the function's exception as the cause.

    Raises:
        SerializationError: If the value cannot be decoded, for example because its file has been cleaned up.
    """
    try:
        output = function.get_output(result)
    except TaskFailedError as failure:
        from warrener.client.endpoints.return_values import read_task_exception

        raise failure from await read_task_exception(client, result.run, function.task, function.name)
    if not isinstance(output, (list, dict)) or (function.is_by_name and get_tag(output) != "stored"):
        return output
    from warrener.client.endpoints.return_values import decode_value

    value = await decode_value(client, result.run, output)
    return json.loads(value) if function.is_by_name else value

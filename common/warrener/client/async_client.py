"""The asyncio client for the gateway. It behaves like the blocking client in `warrener.client.sync_client`.

from warrener import AsyncClient

async with AsyncClient() as client:
    run = await client.submit("plots.yaml", params={"day": "2026-11-21"})
    print(await run.result(timeout=600))
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any, Self

from warrener.api.runs import RunRequest, SubmittedRun
from warrener.client.async_connection import AsyncGatewayConnection
from warrener.client.connection import BusyCallback
from warrener.client.endpoints.admin import AdminApi
from warrener.client.endpoints.datasets_and_events import DatasetAndEventApi
from warrener.client.endpoints.objects import ObjectApi
from warrener.client.endpoints.run_files import RunFileApi
from warrener.client.endpoints.runs import AsyncRun, RunApi
from warrener.client.endpoints.schedules import ScheduleApi
from warrener.client.endpoints.uploads import UploadApi
from warrener.client.endpoints.users import UserApi
from warrener.client.function_calls import FunctionCallManager, RemoteFunction, WorkerFunction
from warrener.client.gateway_address import GatewayAddress, resolve_gateway_address
from warrener.client.requests import DEFAULT_IN_FLIGHT
from warrener.client.responses import OVERLOAD_TIMEOUT_S
from warrener.client.submission_batcher import RunSubmissionBatcher
from warrener.core.json_utils import Json


class AsyncClient(
    RunApi[AsyncRun], AdminApi, DatasetAndEventApi, ScheduleApi, UploadApi, RunFileApi, UserApi, ObjectApi
):
    """An asyncio client for the gateway, with the same methods as `Client`.

    Concurrent `submit` calls for the same workflow are combined into shared requests.
    """

    _connection: AsyncGatewayConnection

    def __init__(
        self,
        gateway: str | GatewayAddress | None = None,
        *,
        token: str | None = None,
        project: str | None = None,
        profile: str | None = None,
        overload_timeout_s: float = OVERLOAD_TIMEOUT_S,
        on_busy: BusyCallback | None = None,
    ) -> None:
        """Create a client. It connects to the gateway on first use.

        Args:
            gateway: The gateway's address, as `unix:/path` or an HTTP or HTTPS URL. The default is the configured
                gateway, or else a running `warrener up`, or else the embedded server of the project in or above the
                current directory. That server is started on demand, and keeps running until the runs that this client
                submits have finished.
            token: An API token, or the gateway's own token. The default is the setting `token`, or else the token
                that `warrener auth login` has stored.
            project: The project of the requests that name none. The default is the setting `project`.
            profile: The profile of `warrener.toml` to use. The default is `WARRENER_PROFILE`.
            overload_timeout_s: How many seconds to keep retrying a request while the gateway is overloaded. After that,
                the method raises `OverloadedError`.
            on_busy: Called before each such retry, with the error and the seconds that the client will wait.
        """
        address = resolve_gateway_address(gateway, token, profile).select_project(project)
        super().__init__(AsyncGatewayConnection(address, overload_timeout_s, on_busy))
        self._batcher = RunSubmissionBatcher(self._connection.send)
        self.calls = FunctionCallManager(
            self._connection.send,
            self._batcher,
            owner=self._run_owner,
            overload_timeout_s=overload_timeout_s,
            is_local=lambda: self._connection.is_local,
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the client's connections. The runs of unfinished function calls continue."""
        await self.calls.close()
        await self._connection.close()

    def call(
        self, function: WorkerFunction, /, *, once: bool = False, task: Mapping[str, Any] | None = None, **args: Json
    ) -> asyncio.Task[Json]:
        """Call a function on a user's own worker, for example `client.call("images.thumbnail", path="a.png")`.

        Args:
            function: A task that has the option `worker`, or its name as `app.function`.
            once: Whether each attempt must be claimed before it starts, so that it cannot start twice.
            task: Additional task fields, such as `retries` and `timeout`.
            **args: The function's arguments, which must be JSON values if the function is given by name.

        Returns:
            A future for the function's return value. If the function fails, the future raises `TaskFailedError` with
            the cause and the message. Cancelling the future cancels the call.
        """
        return asyncio.create_task(self.calls.call(RemoteFunction.create(function, once=once, task=task), args))

    def map(
        self,
        function: WorkerFunction,
        /,
        *,
        in_flight: int = DEFAULT_IN_FLIGHT,
        once: bool = False,
        task: Mapping[str, Any] | None = None,
        **args: Iterable[Json],
    ) -> AsyncIterator[Json]:
        """Call a function once for each set of argument values, and yield the results in order.

        An example is `client.map("images.thumbnail", path=paths, size=itertools.repeat(64))`.

        Args:
            function: A task that has the option `worker`, or its name as `app.function`.
            in_flight: The maximum number of calls that are running or whose results have not been yielded yet.
            once: Whether each attempt must be claimed before it starts, so that it cannot start twice.
            task: Additional task fields, such as `retries` and `timeout`.
            **args: One iterable of values per argument. The calls stop when the shortest iterable ends.

        Raises:
            TaskFailedError: During iteration, for the first call that failed. The remaining calls are cancelled.
        """
        remote_function = RemoteFunction.create(function, once=once, task=task)
        return self.calls.map(remote_function, remote_function.zip_arguments(args, in_flight), in_flight)

    def _create_handle(self, run: SubmittedRun, *, is_python: bool = False) -> AsyncRun:
        return AsyncRun(self, self._connection, run, is_python=is_python)

    async def _submit_run(self, definition: str, owner: str | None, run: RunRequest) -> SubmittedRun:
        return await self._batcher.submit(definition, owner, run)

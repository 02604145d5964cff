"""The asyncio client for the gateway. It behaves like the blocking client in `warrener.client.sync_client`.

from warrener import AsyncClient

async with AsyncClient() as client:
    run = await client.submit("plots.yaml", params={"day": "2026-11-21"})
    print(await run.result(timeout=600))
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Self, TypeVar

from warrener.api.runs import RunRequest, SubmittedRun
from warrener.client.connection import BusyCallback, GatewayConnection, RequestBody
from warrener.client.endpoints.admin import AdminApi, UserApi
from warrener.client.endpoints.calls import AsyncCall, CallApi
from warrener.client.endpoints.datasets_and_events import DatasetAndEventApi
from warrener.client.endpoints.objects import ObjectApi
from warrener.client.endpoints.runs import AsyncRun
from warrener.client.endpoints.schedules import ScheduleApi
from warrener.client.function_calls import FunctionCallManager
from warrener.client.gateway_address import GatewayAddress, resolve_gateway_address
from warrener.client.remote_function import PreparedCall, WorkerFunction, prepare_call, prepare_map, split_options
from warrener.client.responses import OVERLOAD_TIMEOUT_S, ConnectError, HttpResponse
from warrener.client.submission_batcher import RunSubmissionBatcher
from warrener.config.transport_security import create_https_context
from warrener.core.errors import ClientClosedError, describe_error

if TYPE_CHECKING:
    from warrener.config.http_clients import ProxyRouter


T = TypeVar("T")
MAX_CONNECTIONS = 100


class AsyncGatewayConnection(GatewayConnection):
    """A connection that waits on the asyncio event loop.

    It uses httpx's transport without its client, which would log every request in the user's program, and keep cookies.
    """

    def __init__(self, address: GatewayAddress, overload_timeout_s: float, on_busy: BusyCallback | None) -> None:
        super().__init__(address, overload_timeout_s, on_busy)
        self._routers: dict[GatewayAddress, ProxyRouter] = {}
        self._slots = asyncio.Semaphore(MAX_CONNECTIONS)  # httpx's own queue takes quadratic time.

    async def request(
        self, method: str, target: str, body: RequestBody, timeout_s: float, headers: Mapping[str, str]
    ) -> HttpResponse:
        import httpx

        address = self._address
        try:
            request = httpx.Request(
                method,
                address.origin + address.base_path + target,
                headers={**address.build_headers(body), **headers},
                content=body if isinstance(body, bytes) else _read_in_thread(body),
                extensions={"timeout": httpx.Timeout(timeout_s).as_dict()},
            )
            async with self._slots, aclosing(await self._get_router(address).handle_async_request(request)) as received:
                content = await received.aread()
        except (httpx.ConnectError, httpx.InvalidURL, UnicodeError) as error:
            raise ConnectError(describe_error(error)) from error
        except httpx.TimeoutException as error:
            raise TimeoutError(describe_error(error)) from error
        except httpx.HTTPError as error:
            raise OSError(str(error) or "the server closed the connection") from error
        return HttpResponse.from_headers(received.status_code, content, received.reason_phrase, received.headers)

    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)

    async def run_blocking(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    async def close(self) -> None:
        """Close all connections, which makes the requests in progress fail."""
        self._is_closed = True
        while self._routers:
            _, router = self._routers.popitem()
            await router.aclose()
        if self._session is not None:
            await asyncio.to_thread(self._session.close)
        if self.remote is not None:
            await asyncio.to_thread(self.remote.close)

    def _get_router(self, address: GatewayAddress) -> ProxyRouter:
        from warrener.config.http_clients import ProxyRouter

        if self._is_closed:
            raise ClientClosedError
        if address not in self._routers:
            tls = create_https_context() if address.uses_tls else None
            self._routers[address] = ProxyRouter(tls, socket=address.socket, has_credentials=True)
        return self._routers[address]


async def _read_in_thread(parts: Iterator[bytes]) -> AsyncIterator[bytes]:
    while part := await asyncio.to_thread(next, parts, b""):
        yield part


class AsyncClient(CallApi[AsyncRun, AsyncCall], AdminApi, DatasetAndEventApi, ScheduleApi, UserApi, ObjectApi):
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
            self, self._connection.send, self._batcher, owner=self._run_owner, overload_timeout_s=overload_timeout_s
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the client's connections, once its function calls are stored. Their runs continue.

        Raises:
            WarrenerError: That of a call of an `AsyncClient` that could not be stored, and that nobody has awaited.
        """
        try:
            await self.calls.close()
        finally:
            await self._connection.close()

    def call(self, function: WorkerFunction, /, *args: Any, **kwargs: Any) -> asyncio.Task[Any]:
        """Call a function on a user's own worker, for example `client.call("images.thumbnail", path="a.png")`.

        The call is stored in the background, at the latest by `close`. To wait only for that, use `submit_call`.

        Args:
            function: A task that has the option `worker`, or its name as `app.function`.
            *args: Its positional arguments.
            **kwargs: Its keyword arguments, and the options `once` and `task` of `submit_call`, unless the task has a
                parameter of that name. The values of a call by name must be JSON.

        Returns:
            A future for the function's return value. If the function fails, the future raises `TaskFailedError` with
            the cause and the message. Cancelling the future cancels the call.
        """
        kwargs, options = split_options(function, kwargs, "once", "task")
        return self.calls.start(prepare_call(function, args, kwargs, **options))

    def map(self, function: WorkerFunction, /, *args: Iterable[Any], **kwargs: Any) -> AsyncIterator[Any]:
        """Call a function once for each set of argument values, and yield the results in order.

        An example is `client.map("images.thumbnail", path=paths, size=itertools.repeat(64))`. The calls are sent in
        bulk, as the results are iterated.

        Args:
            function: A task that has the option `worker`, or its name as `app.function`.
            *args: One iterable of values per positional argument. The calls stop when the shortest iterable ends.
            **kwargs: The same for keyword arguments. The options are those of `call`, and `in_flight`, the maximum
                number of calls whose results have not been yielded yet, which is 1,000 by default.

        Raises:
            TaskFailedError: During iteration, for the first call that failed. The remaining calls are cancelled.
        """
        return self.calls.map(*prepare_map(function, args, kwargs))

    async def _store_call(self, call: PreparedCall) -> SubmittedRun:
        return await self.calls.submit(call)

    def _create_call(self, call: AsyncCall) -> AsyncCall:
        return call

    def _create_handle(self, run: SubmittedRun, *, is_python: bool = False) -> AsyncRun:
        return AsyncRun(self, self._connection, run, is_python=is_python)

    async def _submit_run(self, definition: str, owner: str | None, run: RunRequest) -> SubmittedRun:
        return await self._batcher.submit(definition, owner, run)

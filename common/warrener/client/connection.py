"""The connections through which the clients reach the gateway: one for asyncio, and one that blocks."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from warrener.api.admin import GatewayHealthView
from warrener.client.gateway_address import GatewayAddress, parse_gateway_url
from warrener.client.requests import TIMEOUT_S, HttpRequest
from warrener.client.responses import RequestRetrier, build_unavailable_error, parse_response, parse_view
from warrener.core.errors import ClientClosedError, GatewayUnavailableError, OverloadedError, describe_error
from warrener.core.json_utils import Json

if TYPE_CHECKING:
    import httpx

T = TypeVar("T")
BusyCallback = Callable[[OverloadedError, float], None]
"""Receives the error of an overloaded gateway, and the seconds that the client will wait before it retries."""


class GatewayConnection(ABC):
    """Sends requests to the gateway and retries them. Subclasses implement the I/O, for asyncio or by blocking."""

    def __init__(self, address: GatewayAddress, overload_timeout_s: float, on_busy: BusyCallback | None) -> None:
        self._address, self._overload_timeout_s, self._on_busy = address, overload_timeout_s, on_busy
        self._configured_address, self._session = address, address.session
        self._local_gateway: str | None = None
        self._has_fleet_gateway = self._is_closed = False

    @property
    def is_embedded(self) -> bool:
        """Whether the last request went to an embedded server."""
        return self._session is not None and self._session.is_embedded

    def expect_workflow(self, *, submits: bool = False) -> None:
        """Prepare for sending a workflow, which creates a project if there is no server.

        Args:
            submits: Whether a run will be submitted. This avoids starting a read-only server for the workflow's code.
        """
        if self._session is not None and self._session.is_automatic:
            self._session.allow_new_project()
            if submits:
                self._session.require_full_server()

    async def send(self, request: HttpRequest) -> Json:
        """Send a request, with retries, and return the body of the response."""
        retrier = RequestRetrier(request, self._overload_timeout_s)
        if self._session is not None and self._session.is_automatic and request.needs_full_server:
            self._session.require_full_server()
            if (runs := request.affected_runs) is not None:
                self._session.keep_running(runs)
        while True:
            try:
                response = await self._send_once(request.method, request.full_path, request.timeout_s, **request.kwargs)
                if request.returns_text and response.is_success:
                    return response.text
                return parse_response(response, self._address)
            except (GatewayUnavailableError, OverloadedError) as error:
                delay_s = retrier.next_delay_s(error)
                if delay_s is None:
                    raise
                if isinstance(error, OverloadedError) and self._on_busy is not None:
                    self._on_busy(error, delay_s)
            await self.sleep(delay_s)

    async def get_health(self) -> GatewayHealthView:
        """Return the gateway's health report, which it also sends with an error status. There are no retries."""
        response = await self._send_once("GET", "/health", TIMEOUT_S)
        try:
            return parse_view(GatewayHealthView, response.json())
        except ValueError as error:
            raise build_unavailable_error(self._address, error) from None

    async def _send_once(self, method: str, path: str, timeout_s: float, **kwargs: Any) -> httpx.Response:
        import httpx

        if self._is_closed:
            raise ClientClosedError
        await self._find_local_server()
        try:
            response = await self._request(method, path, timeout=httpx.Timeout(timeout_s, pool=None), **kwargs)
        except httpx.TransportError as error:
            self._has_fleet_gateway = False
            if self.is_embedded:  # The next try restarts it.
                raise GatewayUnavailableError(
                    f"the embedded server did not respond ({describe_error(error)})"
                ) from None
            raise build_unavailable_error(self._address, error) from None
        self._has_fleet_gateway = self._address is self._configured_address
        return response

    async def _find_local_server(self) -> None:
        """Switch to the server on this host, if there is one. It is started or restarted if necessary."""
        if self._has_fleet_gateway:
            return
        if self._session is None:
            gateway = self._configured_address.find_moved_socket()
            if gateway is None and self._local_gateway is not None:
                self._address, self._local_gateway = self._configured_address, None
                self._open()
        else:
            gateway = self._session.live_gateway or await self.run_blocking(self._session.get_gateway)
        if gateway is not None and gateway != self._local_gateway:
            self._address = parse_gateway_url(gateway, self._address.token)
            self._open()
            self._local_gateway = gateway

    @abstractmethod
    def _open(self) -> None:
        """Create the HTTP client for the current address."""

    @abstractmethod
    async def _request(self, method: str, path: str, **kwargs: Any) -> httpx.Response:
        """Pass a request to httpx."""

    @abstractmethod
    async def sleep(self, delay_s: float) -> None:
        """Wait for a number of seconds."""

    @abstractmethod
    async def run_blocking(self, function: Callable[[], T]) -> T:
        """Call a function that blocks, such as one that reads files, and return its result."""


class AsyncGatewayConnection(GatewayConnection):
    """A connection that waits on the asyncio event loop."""

    def __init__(self, address: GatewayAddress, overload_timeout_s: float, on_busy: BusyCallback | None) -> None:
        super().__init__(address, overload_timeout_s, on_busy)
        self._opened: list[httpx.AsyncClient] = []
        self._open()

    def _open(self) -> None:
        import httpx

        address = self._address
        transport = httpx.AsyncHTTPTransport(verify=address.uses_tls, uds=address.socket)
        self._http = httpx.AsyncClient(
            base_url=address.base_url, headers=address.headers, transport=transport, trust_env=False
        )
        self._opened.append(self._http)

    async def _request(self, method: str, path: str, **kwargs: Any) -> httpx.Response:
        return await self._http.request(method, path, **kwargs)

    async def sleep(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)

    async def run_blocking(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    async def close(self) -> None:
        self._is_closed = True
        while self._opened:
            await self._opened.pop().aclose()
        if self._session is not None:
            await asyncio.to_thread(self._session.close)


class BlockingGatewayConnection(GatewayConnection):
    """A connection that blocks the calling thread. Its coroutines never suspend, so they need no event loop."""

    def __init__(self, address: GatewayAddress, overload_timeout_s: float, on_busy: BusyCallback | None) -> None:
        super().__init__(address, overload_timeout_s, on_busy)
        self._opened: list[httpx.Client] = []
        self._open()

    def _open(self) -> None:
        import httpx

        transport = httpx.HTTPTransport(verify=self._address.uses_tls, uds=self._address.socket)
        self._http = httpx.Client(
            base_url=self._address.base_url, headers=self._address.headers, transport=transport, trust_env=False
        )
        self._opened.append(self._http)
        self._pid, self._is_reachable = os.getpid(), False

    async def _request(self, method: str, path: str, **kwargs: Any) -> httpx.Response:
        if self._pid != os.getpid():  # After a fork, the processes would read each other's responses from the sockets.
            self._opened = []
            self._open()
        if not self._is_reachable and self._address.socket is not None:
            _check_socket(self._address.socket)
        try:
            response = self._http.request(method, path, **kwargs)
        except BaseException:
            self._is_reachable = False
            raise
        self._is_reachable = True
        return response

    async def sleep(self, delay_s: float) -> None:
        time.sleep(delay_s)  # noqa: ASYNC251 - there is no event loop to yield to

    async def run_blocking(self, function: Callable[[], T]) -> T:
        return function()

    def close(self) -> None:
        self._is_closed = True
        while self._opened:
            self._opened.pop().close()
        if self._session is not None:
            self._session.close()


def _check_socket(path: str) -> None:
    """Raise `httpx.ConnectError` if nothing listens on a Unix socket. httpx would leave its own socket open then."""
    import httpx

    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(TIMEOUT_S)
        try:
            probe.connect(path)
        except OSError as error:
            raise httpx.ConnectError(str(error)) from error

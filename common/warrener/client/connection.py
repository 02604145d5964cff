"""The connection through which a client reaches the gateway. Its two subclasses have their own modules."""

from __future__ import annotations

import json
import warnings
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import lru_cache, partial
from typing import TYPE_CHECKING, TypeVar

from warrener.client.gateway_address import GatewayAddress, parse_gateway_url
from warrener.client.requests import TIMEOUT_S, HttpRequest, check_no_token
from warrener.client.responses import (
    FIRST_DELAY_S,
    HttpResponse,
    RequestRetrier,
    build_unavailable_error,
    parse_response,
    parse_view,
)
from warrener.core.errors import ClientClosedError, GatewayUnavailableError, OverloadedError, describe_error
from warrener.formats.json_utils import Json
from warrener.model.users import is_api_token

if TYPE_CHECKING:
    from warrener.api.admin import GatewayHealthView
    from warrener.client.local_server import LocalServerSession

T = TypeVar("T")
RequestBody = bytes | Iterator[bytes]
"""JSON, or the parts of a body whose type and length are in the headers. Reading a part may block."""
TRANSFER_PATIENCE_S = 120.0
_MAX_TRANSFER_DELAY_S = 5.0
BusyCallback = Callable[[OverloadedError, float], None]
"""Receives the error of an overloaded gateway, and the seconds that the client will wait before it retries."""


@lru_cache(maxsize=16)
def _warn_once(text: str) -> None:
    warnings.warn(text, stacklevel=1)


class GatewayConnection(ABC):
    """Sends requests to the gateway and retries them. Subclasses implement the I/O, for asyncio or by blocking."""

    def __init__(self, address: GatewayAddress, overload_timeout_s: float, on_busy: BusyCallback | None) -> None:
        address.check_host()
        self._address = address
        self._overload_timeout_s = overload_timeout_s
        self._on_busy = on_busy
        self._configured_address = address
        self._session = address.session
        self.remote = address.remote
        self.configuration = address.configuration
        self._local_gateway: str | None = None
        self._has_fleet_gateway = self._is_closed = False

    @property
    def is_embedded(self) -> bool:
        """Whether the last request went to an embedded server."""
        return self._session is not None and self._session.is_embedded

    @property
    def is_local(self) -> bool:
        """Whether the last request went to an embedded server or to `warrener up`."""
        return self._session is not None and self._session.record is not None

    @property
    def is_own(self) -> bool:
        """Whether the server's jobs run as this user, on this host or on another one."""
        return self.is_local or self.remote is not None

    @property
    def local_session(self) -> LocalServerSession | None:
        """The session with that server, if `is_local`."""
        return self._session if self.is_local else None

    def find_local_session(self) -> LocalServerSession | None:
        """Like `local_session`, but connect first, and return None if a fleet answers on this host. This blocks."""
        if self._session is None or self._has_fleet_gateway or not self._session.get_gateway():
            return None
        return self._session

    @property
    def token(self) -> str:
        """The token that the user has configured, if any."""
        return self._configured_address.token

    @property
    def has_api_token(self) -> bool:
        """Whether the client authenticates as a user, and not as the built-in administrator."""
        return is_api_token(self.token)

    def expect_workflow(self, *, submits: bool = False) -> None:
        """Prepare for sending a workflow, which creates a project if there is no server.

        Args:
            submits: Whether a run will be submitted. The scheduler then starts at once.
        """
        if self.remote is not None and self.remote.attached is None:
            self.remote.send_settings()
        if self._session is not None and self._session.is_automatic:
            self._session.allow_new_project()
            if submits:
                self._session.expect_submission()

    async def send(self, request: HttpRequest) -> Json:
        """Send a request, with retries, and return the body of the response."""
        content = request.content
        check_no_token(content, self.token)
        retrier = RequestRetrier(request, self._overload_timeout_s)
        if self._session is not None and self._session.is_automatic and request.needs_scheduler:
            self._session.require_scheduler()
            if (runs := request.affected_runs) is not None:
                self._session.keep_running(runs)
        if self.remote is not None and request.needs_scheduler:
            await self.run_blocking(self.remote.require_scheduler)
        while True:
            try:
                body = await self._pass_env(request, content)
                response = await self._send_once(request.method, request.target, body, request.timeout_s, {})
                if request.returns_text and response.is_success:
                    return response.body.decode(errors="replace")
                return parse_response(response, self._address)
            except (GatewayUnavailableError, OverloadedError) as error:
                delay_s = retrier.next_delay_s(error)
                if delay_s is None:
                    raise
                if isinstance(error, OverloadedError) and self._on_busy is not None:
                    self._on_busy(error, delay_s)
            await self.sleep(delay_s)

    async def transfer(self, request: HttpRequest, body: RequestBody = b"") -> bytes:
        """Send a request for the bytes of a file once, and return the body of the response."""
        response = await self._send_once(request.method, request.target, body, request.timeout_s, request.headers)
        if not response.is_success:
            parse_response(response, self._address)
        return response.body

    async def keep_trying(self, step: Callable[[], Awaitable[T]], get_progress: Callable[[], object]) -> T:
        """Repeat a step of a transfer while the gateway is unavailable, until there was no progress for two minutes."""
        progress = None
        waited_s = 0.0
        while True:
            try:
                return await step()
            except (GatewayUnavailableError, OverloadedError):
                if progress != get_progress():
                    progress = get_progress()
                    waited_s = 0.0
                if waited_s >= TRANSFER_PATIENCE_S:
                    raise
            delay_s = min(max(FIRST_DELAY_S, waited_s / 2), _MAX_TRANSFER_DELAY_S)
            await self.sleep(delay_s)
            waited_s += delay_s

    async def _pass_env(self, request: HttpRequest, content: bytes) -> bytes:
        """Pass this process's environment to a local server if the request starts or predicts runs. Return the body."""
        if self._session is None or self._has_fleet_gateway or self._is_closed:
            return content
        if request.method == "POST" and (
            request.path in ("/runs", "/dry-runs") or request.path.endswith("/check-inputs")
        ):
            if env_id := await self.run_blocking(self._session.share_env):
                return b'{"env_id":"%s",%s' % (env_id.encode(), content[1:])
        elif runs := request.affected_runs:
            decides_pause = request.path.endswith(("/pause", "/resume", "/cancel"))
            await self.run_blocking(partial(self._session.supply_env, runs, resume=not decides_pause))
        return content

    async def get_health(self) -> GatewayHealthView:
        """Return the gateway's health report, which it also sends with an error status. There are no retries."""
        from warrener.api.admin import GatewayHealthView

        response = await self._send_once("GET", "/health", b"", TIMEOUT_S, {})
        try:
            return parse_view(GatewayHealthView, json.loads(response.body))
        except ValueError as error:
            raise build_unavailable_error(self._address, error) from None

    async def _send_once(
        self, method: str, target: str, body: RequestBody, timeout_s: float, headers: Mapping[str, str]
    ) -> HttpResponse:
        if self._is_closed:
            raise ClientClosedError
        await self._find_local_server()
        try:
            response = await self.request(method, target, body, timeout_s, headers)
        except OSError as error:
            self._has_fleet_gateway = False
            if self.is_embedded or self.remote is not None:  # The next try restarts it.
                name = "the embedded server" if self.remote is None else f"the server in {self.remote.location}"
                raise GatewayUnavailableError(f"{name} did not respond ({describe_error(error)})") from None
            raise build_unavailable_error(self._address, error) from None
        self._has_fleet_gateway = self._address is self._configured_address
        if response.warning:
            _warn_once(response.warning)
        return response

    async def _find_local_server(self) -> None:
        """Switch to the server on this host, if there is one. It is started or restarted if necessary."""
        if self._has_fleet_gateway:
            return
        gateway: str | None
        if self.remote is not None:
            gateway = self.remote.live_gateway or await self.run_blocking(self.remote.get_gateway)
        elif self._session is None:
            gateway = self._configured_address.find_moved_socket()
            if gateway is None and self._local_gateway is not None:
                self._address = self._configured_address
                self._local_gateway = None
        else:
            gateway = self._session.live_gateway or await self.run_blocking(self._session.get_gateway)
        if gateway is not None and gateway != self._local_gateway:
            configured = self._configured_address
            # An embedded server has no users, so an API token is meant for another installation.
            token = "" if self.is_embedded and self.has_api_token else configured.token
            self._address = parse_gateway_url(gateway, token).select_project(configured.project)
            self._local_gateway = gateway

    @abstractmethod
    async def request(
        self, method: str, target: str, body: RequestBody, timeout_s: float, headers: Mapping[str, str]
    ) -> HttpResponse:
        """Send a request once to the current address. Only the caller knows whether it is safe to repeat it.

        Args:
            method: The HTTP method.
            target: The percent-encoded path and query.
            body: The body, which may be empty.
            timeout_s: The longest time to wait for the server at each step.
            headers: The headers besides those of the address.

        Raises:
            ConnectError: If the server cannot be reached.
            OSError: If the request fails in another way. The server may have processed it.
        """

    @abstractmethod
    async def sleep(self, delay_s: float) -> None:
        """Wait for a number of seconds."""

    @abstractmethod
    async def run_blocking(self, function: Callable[[], T]) -> T:
        """Call a function that blocks, such as one that reads files, and return its result."""

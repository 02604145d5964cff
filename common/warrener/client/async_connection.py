"""The connection for asyncio, which uses httpx. It is separate because commands import neither."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import aclosing
from typing import TYPE_CHECKING, TypeVar

from warrener.client.connection import BusyCallback, GatewayConnection, RequestBody
from warrener.client.gateway_address import GatewayAddress
from warrener.client.responses import ConnectError, HttpResponse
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

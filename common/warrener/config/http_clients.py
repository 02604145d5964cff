"""Creates the httpx clients of all services, so that they follow the rule in `proxies` instead of httpx's own."""

from __future__ import annotations

import ssl
from http import HTTPStatus
from http.cookiejar import Cookie, CookieJar, DefaultCookiePolicy
from urllib.request import Request

import httpx

from warrener.config.proxies import Proxy, find_proxy

ADDRESS_EXTENSION = "warrener.address"
"""The IP address to which a request is sent, without a proxy. Certificates and cookies still go by its URL's host."""


def create_http_client(
    tls: ssl.SSLContext | None,
    timeout: httpx.Timeout | float,
    *,
    socket: str | None = None,
    has_credentials: bool = False,
) -> httpx.AsyncClient:
    """Create a client. `timeout` is in seconds, and `ProxyRouter` describes the other arguments."""
    router = ProxyRouter(tls, socket=socket, has_credentials=has_credentials)
    return httpx.AsyncClient(transport=router, timeout=timeout, trust_env=False, cookies=CookieJar(_CookiePolicy()))


class _CookiePolicy(DefaultCookiePolicy):
    """Follows RFC 6265: a cookie without a domain is not for subdomains. It must be ASCII, or httpx cannot send it."""

    def __init__(self) -> None:
        super().__init__(strict_domain=True, strict_ns_domain=self.DomainStrictNonDomain)

    def set_ok(self, cookie: Cookie, request: Request) -> bool:
        return f"{cookie.name}{cookie.value}".isascii() and super().set_ok(cookie, request)


class ProxyRouter(httpx.AsyncBaseTransport):
    """Passes each request to the httpx transport for its proxy, and names that proxy in errors.

    If the proxy is invalid or refuses a request, it raises `httpx.ConnectError`, because the server has seen nothing.

    Args:
        tls: Verifies servers. With `None`, no certificate is trusted, which saves loading them for plain HTTP.
        socket: The path of a Unix socket that receives all requests.
        has_credentials: Whether requests may carry credentials elsewhere than in the header `Authorization`.
    """

    def __init__(self, tls: ssl.SSLContext | None, *, socket: str | None = None, has_credentials: bool = False) -> None:
        self._tls = tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._socket = socket
        self._has_credentials = has_credentials
        self._direct = httpx.AsyncHTTPTransport(verify=self._tls, uds=socket)
        self._by_proxy: dict[str, httpx.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if ADDRESS_EXTENSION in request.extensions:
            return await self._direct.handle_async_request(_pin_to_address(request))
        proxy = self._find_proxy(request)
        if proxy is None:
            return await self._direct.handle_async_request(request)
        try:
            response = await self._get_transport(proxy).handle_async_request(request)
        except httpx.TransportError as error:
            error_class = httpx.ConnectError if isinstance(error, httpx.ProxyError) else type(error)
            raise error_class(proxy.explain(error)) from error
        if response.status_code == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:  # Plain HTTP has no tunnel that fails.
            await response.aclose()
            raise httpx.ConnectError(proxy.explain(httpx.ProxyError("407 Proxy Authentication Required")))
        return response

    async def aclose(self) -> None:
        for transport in (self._direct, *self._by_proxy.values()):
            await transport.aclose()

    def _find_proxy(self, request: httpx.Request) -> Proxy | None:
        if self._socket is not None:
            return None
        has_credentials = self._has_credentials or "Authorization" in request.headers
        try:
            return find_proxy(str(request.url), has_credentials=has_credentials)
        except ConnectionError as error:
            raise httpx.ConnectError(str(error)) from None

    def _get_transport(self, proxy: Proxy) -> httpx.AsyncHTTPTransport:
        if proxy.variable not in self._by_proxy:
            settings = httpx.Proxy(proxy.url, headers=proxy.headers)
            self._by_proxy[proxy.variable] = httpx.AsyncHTTPTransport(verify=self._tls, proxy=settings)
        return self._by_proxy[proxy.variable]


def _pin_to_address(request: httpx.Request) -> httpx.Request:
    return httpx.Request(
        request.method,
        request.url.copy_with(host=request.extensions[ADDRESS_EXTENSION]),
        headers=request.headers,
        stream=request.stream,
        extensions={**request.extensions, "sni_hostname": request.url.raw_host.decode()},
    )

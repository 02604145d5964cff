"""The middleware in front of all routes: authentication, admission control, body limits and security headers.

Access is denied by default. The only exceptions are `GET /health` and the public routes, which verify their own
credentials. They are matched exactly, because matching a prefix or suffix could exempt other routes too.

Unauthenticated requests have a separate admission budget, which they use only once their body has fully arrived. Until
then, they are bounded by the body size limit and by the limit on unauthenticated connections.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Awaitable, Callable, MutableMapping, Sequence
from contextlib import ExitStack
from typing import Any

from starlette.routing import BaseRoute, Match

from warrener.api.base import API_PREFIX
from warrener.core.errors import OverloadedError
from warrener.workflows.spec.triggers import MAX_EVENT_BYTES
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.request_limits import ConcurrentRequestLimiter, RejectedRequestLogger

Scope = MutableMapping[str, Any]
AsgiMessage = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[AsgiMessage]]
Send = Callable[[AsgiMessage], Awaitable[None]]
AsgiApp = Callable[[Scope, Receive, Send], Awaitable[None]]

MAX_BODY_BYTES = 1024 * 1024
MAX_SUBMISSION_BYTES = 65 * 1024 * 1024
"""The maximum size of a submission, which allows for the largest workflow plus its runs."""
BODY_TIMEOUT_S = 10.0
MIN_BODY_BYTES_PER_S = 64 * 1024
"""The minimum upload rate. Each time this many bytes arrive, the body's timeout is extended by one second."""
_SECURITY_HEADERS = [
    (b"x-content-type-options", b"nosniff"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"referrer-policy", b"no-referrer"),
    (b"cache-control", b"no-store"),
]
_CLOSE_HEADER = (b"connection", b"close")
"""The header that closes the connection. A client that is still sending could then lose the response.

An authenticated client is therefore allowed to finish sending a rejected body, which is discarded.
"""
_MAX_ANONYMOUS_REQUESTS = 64
_REQUEST_TIMEOUT_STATUS = 408
# The linter mistakes this error message for a hard-coded token.
_NO_TOKEN = "the token is missing or invalid; set WARRENER_TOKEN to the token that the gateway was started with"  # noqa: S105
_SUBMIT_PATH = f"{API_PREFIX}/runs"
_DEFINITION_PATHS = ("/rerun", "/change")
_NEW_RUN_HINT = (
    "continue in a new run instead: `warrener rerun RUN --rescue-to DONE`, then `warrener submit FILE --rescue DONE`"
)
_NO_JSON = "unsupported content type; send the body with Content-Type: application/json"


class _RequestRejectedError(Exception):
    """Rejects a request with an HTTP status, a constant reason for the log, and a message for the client."""

    def __init__(self, status: int, reason: str, message: str) -> None:
        super().__init__(message)
        self.status, self.reason = status, reason


class RequestGuardMiddleware:
    """ASGI middleware that checks each request's bearer token, body size and the gateway's load before routing it.

    If no token is configured, the socket's file permissions control access.
    """

    def __init__(
        self,
        app: AsgiApp,
        *,
        tokens: TokenAuthenticator,
        rejections: RejectedRequestLogger,
        open_routes: Sequence[BaseRoute] = (),
    ) -> None:
        self._app, self._tokens, self._rejections = app, tokens, rejections
        self._admission = ConcurrentRequestLimiter()
        self._open_routes = open_routes
        self._anonymous_admission = ConcurrentRequestLimiter(
            requests=_MAX_ANONYMOUS_REQUESTS, size_bytes=_MAX_ANONYMOUS_REQUESTS * MAX_EVENT_BYTES
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        if scope["method"] == "HEAD":
            # HEAD is GET without the body (RFC 9110, 9.3.2). The server drops the body, as its own scope says HEAD.
            scope = {**scope, "method": "GET"}
        send_response = _add_security_headers(send)
        is_authenticated = self._tokens.is_authenticated(scope)
        if not (is_authenticated or self._is_public_route(scope)):
            self._rejections.record("missing or invalid token", _get_client_address(scope))
            await _send_error(send_response, 401, _NO_TOKEN, (b"www-authenticate", b"Bearer"), _CLOSE_HEADER)
            return
        try:
            with ExitStack() as stack:
                read = (
                    self._read_admitted_body
                    if is_authenticated or not _get_declared_size(scope)
                    else self._read_anonymous_body
                )
                body = await read(scope, receive, stack)
                await self._app(scope, _replay_body(body, receive), send_response)
        except _RequestRejectedError as rejection:
            self._rejections.record(rejection.reason, _get_client_address(scope))
            headers = [_CLOSE_HEADER] if rejection.status == _REQUEST_TIMEOUT_STATUS else []
            await _send_error(send_response, rejection.status, str(rejection), *headers)
        except OverloadedError as error:
            self._rejections.record("gateway overloaded", _get_client_address(scope))
            retry_after = str(math.ceil(error.retry_after_s)).encode()
            await _send_error(send_response, 429, str(error), (b"retry-after", retry_after))

    def _is_public_route(self, scope: Scope) -> bool:
        if scope["path"] == "/health" and scope["method"] == "GET":
            return True
        return any(route.matches(scope)[0] is Match.FULL for route in self._open_routes)

    async def _read_admitted_body(self, scope: Scope, receive: Receive, stack: ExitStack) -> bytes:
        """Read a request's whole body, after checking that it is not too large and the gateway is not overloaded."""
        size_bytes, submission, max_bytes = _get_declared_size(scope), is_submission(scope), _get_max_body_bytes(scope)
        if size_bytes > max_bytes:
            raise _build_too_large_error(scope, max_bytes)
        stack.enter_context(self._admission.admit(submission=submission, size_bytes=min(size_bytes, MAX_BODY_BYTES)))
        return await self._read_body(scope, receive, stack, max_bytes) if size_bytes else b""

    async def _read_anonymous_body(self, scope: Scope, receive: Receive, stack: ExitStack) -> bytes:
        body = await self._read_body(scope, receive, stack, MAX_EVENT_BYTES)
        stack.enter_context(self._anonymous_admission.admit(submission=False, size_bytes=len(body)))
        return body

    async def _read_body(self, scope: Scope, receive: Receive, stack: ExitStack, max_bytes: int) -> bytes:
        if not _is_json(scope):
            raise _RequestRejectedError(415, "content type is not JSON", _NO_JSON)
        body, large, clock = bytearray(), False, asyncio.get_running_loop().time
        started_s, more = clock(), True
        while more:
            if len(body) > MAX_BODY_BYTES and not large:
                large = True
                stack.enter_context(self._admission.admit_large())
            event = await _receive_chunk(receive, started_s + len(body) / MIN_BODY_BYTES_PER_S - clock())
            body += event.get("body", b"")
            more = event.get("more_body", False)
            if len(body) > max_bytes:
                raise _build_too_large_error(scope, max_bytes)
        return bytes(body)


async def _receive_chunk(receive: Receive, extra_s: float) -> AsgiMessage:
    """Return the next chunk of a body. Raise `_RequestRejectedError` on a timeout or a disconnection."""
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S + extra_s):
            event = await receive()
    except TimeoutError:
        raise _RequestRejectedError(
            _REQUEST_TIMEOUT_STATUS,
            "timed out reading the body",
            f"the body did not arrive within {BODY_TIMEOUT_S:g} s; the request was not processed",
        ) from None
    if event["type"] == "http.disconnect":
        raise _RequestRejectedError(400, "incomplete body", "the body is incomplete; the request was not processed")
    return event


def _get_client_address(scope: Scope) -> str:
    """Return the client's IP address, or a placeholder for a Unix socket."""
    return scope["client"][0] if scope.get("client") else "unix socket"


def is_submission(scope: Scope) -> bool:
    """Return whether a request submits runs."""
    return bool(scope["path"] == _SUBMIT_PATH and scope["method"] == "POST")


def _get_max_body_bytes(scope: Scope) -> int:
    return MAX_SUBMISSION_BYTES if is_submission(scope) else MAX_BODY_BYTES


def _build_too_large_error(scope: Scope, max_bytes: int) -> _RequestRejectedError:
    label, advice = "body", "submit in smaller batches, and use data staging instead of including data in the request"
    if scope["path"].endswith(_DEFINITION_PATHS):
        label, advice = "new definition for an existing run", _NEW_RUN_HINT
    return _RequestRejectedError(413, "body too large", f"the {label} is larger than {max_bytes // 1024} KiB; {advice}")


def _get_declared_size(scope: Scope) -> int:
    """Return the declared size of the body. A body of unknown size counts as `MAX_BODY_BYTES`."""
    headers = dict(scope["headers"])
    length = headers.get(b"content-length", b"0")
    if b"transfer-encoding" in headers or not length.isdigit():
        return MAX_BODY_BYTES
    return int(length)


def _is_json(scope: Scope) -> bool:
    headers: dict[bytes, bytes] = dict(scope["headers"])
    given = headers.get(b"content-type", b"").partition(b";")[0].strip().lower()
    return given == b"application/json" or (given.startswith(b"application/") and given.endswith(b"+json"))


def _replay_body(body: bytes, receive: Receive) -> Receive:
    """Return an ASGI `receive` function that first returns a body that was already read, then defers to `receive`."""
    pending: list[AsgiMessage] = [{"type": "http.request", "body": body, "more_body": False}]

    async def replay() -> AsgiMessage:
        return pending.pop() if pending else await receive()

    return replay


def _add_security_headers(send: Send) -> Send:
    async def send_response(event: AsgiMessage) -> None:
        if event["type"] == "http.response.start":
            event["headers"] = [*event["headers"], *_SECURITY_HEADERS]
        await send(event)

    return send_response


async def _send_error(send: Send, status: int, message: str, *headers: tuple[bytes, bytes]) -> None:
    body = json.dumps({"problems": [message]}).encode()
    first = [(b"content-type", b"application/json"), (b"content-length", str(len(body)).encode())]
    await send({"type": "http.response.start", "status": status, "headers": [*first, *headers]})
    await send({"type": "http.response.body", "body": body})

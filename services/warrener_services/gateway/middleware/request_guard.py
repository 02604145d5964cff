"""The middleware in front of all routes: authentication, admission control, body limits and security headers.

Access is denied by default. A request is authenticated by a bearer token, by the permissions of the Unix socket, or by
a browser's session. The only exceptions are `GET /health`, the login page with its files, and the public routes, which
verify their own credentials. They are matched exactly, because matching a prefix or suffix could exempt other routes.

Unauthenticated requests have a separate admission budget, which they use only once their body has fully arrived. Until
then, they are bounded by the size limit and the timeout of a body, and by the limit on connections.
"""

from __future__ import annotations

import asyncio
import json
import math
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from contextlib import ExitStack
from dataclasses import replace
from email.utils import formatdate
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from warrener.api.base import attribute_requests_to
from warrener.api.links import API_PREFIX
from warrener.core.errors import ForbiddenError, InvalidRequestError, OverloadedError, UnavailableError
from warrener.model.call_tokens import CALL_TOKEN_PREFIX
from warrener.model.ids import is_project_name
from warrener.model.users import PROJECT_HEADER, USER_HEADER, is_api_token
from warrener.workflows.spec.triggers import MAX_EVENT_BYTES
from warrener_services.gateway.callers import BUILT_IN_ADMIN, ApiCaller
from warrener_services.gateway.middleware.auth import (
    CALLER_SCOPE_KEY,
    TOKEN_SCOPE_KEY,
    TokenAuthenticator,
    get_header,
)
from warrener_services.gateway.middleware.browsers import (
    BROWSER_ACCESS_SCOPE_KEY,
    CSRF_TOKEN_SCOPE_KEY,
    SESSION_SCOPE_KEY,
    BrowserAccess,
    UiAddress,
    build_login_path,
    get_route_path,
    is_navigation,
    is_ui_request,
)
from warrener_services.gateway.middleware.request_limits import (
    ConcurrentRequestLimiter,
    EventStreamLimiter,
    RejectedRequestLogger,
    create_user_limiter,
)
from warrener_services.gateway.middleware.sessions import Session, SessionManager
from warrener_services.gateway.middleware.users import (
    ApiTokenAuthenticator,
    PermissionsLostError,
    confirm_permissions,
    run_while_permitted,
)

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
IS_HEAD_SCOPE_KEY = "warrener.is_head"
"""The entry of the scope of a GET request which says that its body will be dropped."""
_STREAMED_PATH = re.compile(rf"{API_PREFIX}/uploads/(manifests/\w+/)?(contents|pieces)/\w+")
_PROJECT_HEADER = PROJECT_HEADER.lower().encode()
_USER_HEADER = USER_HEADER.lower().encode()
_CLOSE_HEADER = (b"connection", b"close")
"""The header that closes the connection. A client that is still sending could then lose the response.

An authenticated client is therefore allowed to finish sending a rejected body, which is discarded.
"""
_AUTHENTICATE_HEADER = (b"www-authenticate", b"Bearer")
_RETRY_HEADERS = ((b"retry-after", b"2"), (b"refresh", b"2"))
_EVENT_STREAM = "text/event-stream"
_MAX_ANONYMOUS_REQUESTS = 64
_REQUEST_TIMEOUT_STATUS = 408
# The linter mistakes this error message for a hard-coded token.
_NO_TOKEN = (
    "the token is missing or invalid, or has expired; run `warrener auth login`, or set WARRENER_TOKEN to a valid token"  # noqa: S105
)
_NO_SESSION = "you are not logged in, or your session has ended; run `warrener ui` to log in"
_NO_DATABASE = "the gateway cannot check your credentials, because its database is unavailable; retry in a moment"
_PERMISSIONS_LOST = "your permissions have changed during the request, or could not be checked; repeat the request"
_INVALID_PROJECT = "the selected project is not a valid name; check --project, WARRENER_PROJECT and warrener.toml"
_UNKNOWN_HOST = (
    "the gateway does not accept this host name from browsers; use localhost or an IP address, or set "
    "WARRENER_PUBLIC_URL to the address in your browser. A proxy must pass on the browser's Host header"
)
_FOREIGN_ORIGIN = "the request did not come from a page of this gateway; behind a proxy, check WARRENER_PUBLIC_URL"
_NO_CSRF_TOKEN = "the page belongs to an earlier session, or the header X-CSRF-Token is missing; reload the page"  # noqa: S105
_SUBMIT_PATH = f"{API_PREFIX}/runs"
_RESULTS_PATH = f"{API_PREFIX}/runs/results"
_NO_JSON = "unsupported content type; send the body with Content-Type: application/json"


Header = tuple[bytes, bytes]

_COMMON_HEADERS = [
    (b"x-content-type-options", b"nosniff"),
    # The other ports of a host count as the same site, so their pages could otherwise embed our responses.
    (b"cross-origin-resource-policy", b"same-origin"),
]
_NO_STORE = (b"cache-control", b"no-store")
_API_HEADERS = [
    *_COMMON_HEADERS,
    # The API returns what jobs have written. Even if a route declared that as HTML, no script in it could run.
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"referrer-policy", b"no-referrer"),
    _NO_STORE,
]
_UI_HEADERS = [
    *_COMMON_HEADERS,
    (
        b"content-security-policy",
        b"default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; object-src 'none'",
    ),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"referrer-policy", b"same-origin"),
]


def add_security_headers(headers: Iterable[Header], *, is_ui: bool) -> list[Header]:
    """Return a response's headers and the security headers. Only a route of the UI can replace one of them."""
    if not is_ui:
        return [*headers, *_API_HEADERS]
    own = [*headers]
    names = {name for name, _ in own}
    return [*own, *(header for header in (*_UI_HEADERS, _NO_STORE) if header[0] not in names)]


class _RequestRejectedError(Exception):
    """Rejects a request with an HTTP status, a constant reason for the log, and a message for the client.

    A rejection that is part of normal use has an empty reason, and is not logged.
    """

    def __init__(self, status: int, reason: str, message: str, *headers: Header) -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason
        self.headers = headers


class RequestGuardMiddleware:
    """ASGI middleware that checks each request's credentials, body size and the gateway's load before routing it."""

    def __init__(
        self,
        app: AsgiApp,
        *,
        tokens: TokenAuthenticator,
        rejections: RejectedRequestLogger,
        api_tokens: ApiTokenAuthenticator | None = None,
        is_public_request: Callable[[Scope], bool] = lambda _scope: False,
        browsers: BrowserAccess | None = None,
        is_login_request: Callable[[Scope], bool] = lambda _scope: False,
    ) -> None:
        """Wrap an application.

        Args:
            app: The application.
            tokens: Checks the gateway's own tokens.
            rejections: Logs rejected requests.
            api_tokens: Checks the tokens of users. By default, none is valid.
            is_public_request: Returns whether a request for the REST API needs neither a token nor a session.
            browsers: The addresses and sessions of browsers. By default, browsers cannot log in.
            is_login_request: Returns whether a request for the UI is one that a browser needs in order to log in.
        """
        self._app = app
        self._tokens = tokens
        self._rejections = rejections
        self._is_public_request = is_public_request
        self._is_login_request = is_login_request
        self._browsers = browsers or BrowserAccess(UiAddress(), sessions=None)
        self._admission = ConcurrentRequestLimiter()
        self._streams = EventStreamLimiter()
        self._api_tokens = api_tokens
        self._user_admission: dict[str, ConcurrentRequestLimiter] = defaultdict(create_user_limiter)
        self._anonymous_admission = ConcurrentRequestLimiter(
            requests=_MAX_ANONYMOUS_REQUESTS, size_bytes=_MAX_ANONYMOUS_REQUESTS * MAX_EVENT_BYTES
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        scope.update({BROWSER_ACCESS_SCOPE_KEY: self._browsers, SESSION_SCOPE_KEY: None, CSRF_TOKEN_SCOPE_KEY: ""})
        if scope["method"] == "HEAD":
            # HEAD is GET without the body (RFC 9110, 9.3.2). The server drops the body, as its own scope says HEAD.
            scope = {**scope, "method": "GET", IS_HEAD_SCOPE_KEY: True}
        self._browsers.address.apply_base_path(scope)
        send_response = _add_common_headers(send, scope)
        try:
            _check_framing(scope)
            is_authenticated = await self._authenticate(scope)
            with attribute_requests_to(_get_user(scope)), ExitStack() as stack:
                body = await self._admit(scope, receive, stack, is_authenticated=is_authenticated)
                await self._call_app(scope, receive if body is None else replay_body(body, receive), send_response)
        except _RequestRejectedError as rejection:
            if rejection.reason:
                self._rejections.record(rejection.reason, _get_client_address(scope))
            await _send_error(scope, send_response, rejection.status, str(rejection), *rejection.headers)
        except OverloadedError as error:
            self._rejections.record("gateway overloaded", _get_client_address(scope))
            retry_after = str(math.ceil(error.retry_after_s)).encode()
            await _send_error(scope, send_response, 429, str(error), (b"retry-after", retry_after))

    async def _authenticate(self, scope: Scope) -> bool:
        """Return whether a request is authenticated. Raise `_RequestRejectedError` if it is not, but has to be."""
        scope[TOKEN_SCOPE_KEY] = scope[CALLER_SCOPE_KEY] = None
        if not await self._authenticate_token(scope):
            if self._is_open_route(scope):
                return False
            # A client with a wrong token does not fall back to a cookie. Other schemes may belong to a proxy.
            if self._browsers.sessions is None or get_header(scope, b"authorization").lower().startswith("bearer"):
                raise _build_token_error()
            if not await self._authenticate_browser(scope, self._browsers.sessions):
                return False
        if project := get_header(scope, _PROJECT_HEADER):
            if not is_project_name(project):
                raise _RequestRejectedError(422, "", _INVALID_PROJECT)
            scope[CALLER_SCOPE_KEY] = replace(scope[CALLER_SCOPE_KEY], selected_project=project)
        # An empty header is an error too, because the request would otherwise have all of the portal's rights.
        if any(name == _USER_HEADER for name, _ in scope["headers"]):
            try:
                scope[CALLER_SCOPE_KEY] = scope[CALLER_SCOPE_KEY].act_for(get_header(scope, _USER_HEADER))
            except (ForbiddenError, InvalidRequestError) as error:
                raise _RequestRejectedError(403 if isinstance(error, ForbiddenError) else 422, "", str(error)) from None
        return True

    async def _authenticate_token(self, scope: Scope) -> bool:
        """Return whether a request has a valid token or needs none, and if so, put its caller into the scope."""
        scheme, _, token = get_header(scope, b"authorization").partition(" ")
        if scheme.lower() != "bearer" or not (is_api_token(token) or token.startswith(CALL_TOKEN_PREFIX)):
            if (accepted := self._tokens.authenticate(scope)) is not None:
                scope[TOKEN_SCOPE_KEY] = accepted
                scope[CALLER_SCOPE_KEY] = BUILT_IN_ADMIN
        elif self._api_tokens is not None:
            try:
                if (caller := await self._api_tokens.authenticate(token)) is not None:
                    scope[TOKEN_SCOPE_KEY] = token
                    scope[CALLER_SCOPE_KEY] = caller
            except UnavailableError:  # Its message may name the database, and this client is still anonymous.
                if not self._is_open_route(scope):
                    raise _RequestRejectedError(503, "", _NO_DATABASE, *_RETRY_HEADERS) from None
        return scope[CALLER_SCOPE_KEY] is not None

    def _is_open_route(self, scope: Scope) -> bool:
        if get_route_path(scope) == "/health" and scope["method"] == "GET":
            return True
        return self._is_public_request(scope)

    async def _authenticate_browser(self, scope: Scope, sessions: SessionManager) -> bool:
        """Authenticate a request without a token like `_authenticate`, and put its session into the scope."""
        address = self._browsers.address
        is_ui = is_ui_request(scope)
        is_unsafe = scope["method"] != "GET"
        credentials = address.read_credentials(scope)
        if credentials is None and not is_ui and not _is_from_browser(scope):
            raise _build_token_error()
        if not address.is_allowed_host(scope):
            raise _RequestRejectedError(403, "unknown host", _UNKNOWN_HOST, _CLOSE_HEADER)
        is_login = is_ui and self._is_login_request(scope)
        session = None
        try:
            session = None if credentials is None else await sessions.find(credentials)
        except UnavailableError:  # Its message may name the database, and this client is still anonymous.
            if not is_login:
                raise _RequestRejectedError(503, "", _NO_DATABASE, *_RETRY_HEADERS) from None
        if session is None and not is_login:
            raise _build_login_error(scope)
        if is_unsafe and not address.is_same_origin(scope):
            raise _RequestRejectedError(403, "foreign origin", _FOREIGN_ORIGIN, _CLOSE_HEADER)
        if session is None:
            return False
        if not is_login:
            if is_unsafe and not session.credentials.is_valid_csrf_token(get_header(scope, b"x-csrf-token")):
                raise _RequestRejectedError(403, "missing or invalid CSRF token", _NO_CSRF_TOKEN, _CLOSE_HEADER)
            if is_unsafe or is_navigation(scope):
                await sessions.record_activity(session)
        scope[SESSION_SCOPE_KEY] = session
        scope[CSRF_TOKEN_SCOPE_KEY] = session.credentials.create_csrf_token()
        scope[CALLER_SCOPE_KEY] = session.caller
        return True

    async def _admit(self, scope: Scope, receive: Receive, stack: ExitStack, *, is_authenticated: bool) -> bytes | None:
        """Count a request against its limits until `stack` is closed, and return its body, unless that is streamed."""
        if is_streamed_upload(scope):
            self._count(scope, stack, size_bytes=0)
            return None
        if is_authenticated and is_event_stream_request(scope):
            session: Session | None = scope[SESSION_SCOPE_KEY]
            stack.enter_context(self._streams.admit(_get_user(scope) or (session and session.row.digest)))
            return b""
        if is_authenticated or not _get_declared_size(scope):
            return await self._read_admitted_body(scope, receive, stack)
        return await self._read_anonymous_body(scope, receive, stack)

    async def _call_app(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Call the application, for as long as the caller keeps the permissions with which the request has arrived."""
        caller = scope[CALLER_SCOPE_KEY]
        user = _get_user(scope)
        if user is None and scope[SESSION_SCOPE_KEY] is None:
            await self._app(scope, receive, send)
            return
        look_up = partial(self._look_up_caller, scope)
        response = _TrackedResponse(scope, send)
        try:
            if _get_declared_size(scope):  # A client can take minutes to send a body.
                await confirm_permissions(caller, look_up)
        except PermissionsLostError as error:
            await response.abort(error)
            return
        if scope["method"] == "GET" or get_route_path(scope) == _RESULTS_PATH:
            await run_while_permitted(self._app(scope, receive, response), caller, look_up, response.abort)
        else:  # A change that has begun is completed.
            await self._app(scope, receive, send)

    async def _look_up_caller(self, scope: Scope) -> ApiCaller | None:
        if scope[SESSION_SCOPE_KEY] is not None and self._browsers.sessions is not None:
            session = await self._browsers.sessions.find(scope[SESSION_SCOPE_KEY].credentials)
            return None if session is None else session.caller
        return None if self._api_tokens is None else await self._api_tokens.authenticate(scope[TOKEN_SCOPE_KEY])

    async def _read_admitted_body(self, scope: Scope, receive: Receive, stack: ExitStack) -> bytes:
        """Read a request's whole body, after checking that it is not too large and the gateway is not overloaded."""
        size_bytes = _get_declared_size(scope)
        max_bytes = _get_max_body_bytes(scope)
        if size_bytes > max_bytes:
            raise _build_too_large_error(scope, max_bytes)
        self._count(scope, stack, size_bytes=min(size_bytes, MAX_BODY_BYTES))
        return await self._read_body(scope, receive, stack, max_bytes) if size_bytes else b""

    def _count(self, scope: Scope, stack: ExitStack, *, size_bytes: int) -> None:
        user = _get_user(scope)
        for limiter in [self._admission] if user is None else [self._user_admission[user], self._admission]:
            stack.enter_context(limiter.admit(submission=is_submission(scope), size_bytes=size_bytes))

    async def _read_anonymous_body(self, scope: Scope, receive: Receive, stack: ExitStack) -> bytes:
        body = await self._read_body(scope, receive, stack, MAX_EVENT_BYTES)
        stack.enter_context(self._anonymous_admission.admit(submission=False, size_bytes=len(body)))
        return body

    async def _read_body(self, scope: Scope, receive: Receive, stack: ExitStack, max_bytes: int) -> bytes:
        if not _is_json(scope):
            raise _RequestRejectedError(415, "content type is not JSON", _NO_JSON)
        body = bytearray()
        large = False
        clock = asyncio.get_running_loop().time
        started_s = clock()
        more = True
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


class _TrackedResponse:
    """An ASGI `send` function whose response can be ended while its route is still running."""

    def __init__(self, scope: Scope, send: Send) -> None:
        self._scope = scope
        self._send = send
        self._has_started = self._is_open_stream = self._is_aborted = False

    async def __call__(self, event: AsgiMessage) -> None:
        if self._is_aborted:
            return
        if event["type"] == "http.response.start":
            self._has_started = True
            self._is_open_stream = get_header(event, b"content-type").startswith(_EVENT_STREAM)
        elif not event.get("more_body"):
            self._is_open_stream = False
        await self._send(event)

    async def abort(self, error: PermissionsLostError) -> None:
        """End the response. A download must not look complete, so the server is left to close its connection."""
        self._is_aborted = True
        if not self._has_started:
            rejection = (
                _build_login_error(self._scope)
                if error.is_revoked
                else _RequestRejectedError(503, "", _PERMISSIONS_LOST, *_RETRY_HEADERS)
            )
            await _send_error(self._scope, self._send, rejection.status, str(rejection), *rejection.headers)
        elif self._is_open_stream:
            await self._send({"type": "http.response.body"})


def _get_user(scope: Scope) -> str | None:
    """Return the name of a request's user, or `None` for an anonymous client or the built-in administrator."""
    caller: ApiCaller | None = scope[CALLER_SCOPE_KEY]
    return None if caller is None or caller.is_built_in else caller.user


def _is_from_browser(scope: Scope) -> bool:
    return bool(get_header(scope, b"sec-fetch-mode") or get_header(scope, b"referer")) or is_navigation(scope)


def _build_token_error() -> _RequestRejectedError:
    return _RequestRejectedError(401, "missing or invalid token", _NO_TOKEN, _AUTHENTICATE_HEADER, _CLOSE_HEADER)


def _build_login_error(scope: Scope) -> _RequestRejectedError:
    """Return the rejection of a request without a session. A browser that is opening a page gets the login page."""
    if not _is_from_browser(scope):
        return _build_token_error()
    if not is_navigation(scope):
        return _RequestRejectedError(401, "", _NO_SESSION, _AUTHENTICATE_HEADER, _CLOSE_HEADER)
    page = quote(get_route_path(scope))
    if scope["query_string"]:
        page += "?" + quote(scope["query_string"], safe="%&=+")
    location = scope["root_path"] + build_login_path(page)
    return _RequestRejectedError(303, "", _NO_SESSION, (b"location", location.encode()))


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
            _CLOSE_HEADER,
        ) from None
    if event["type"] == "http.disconnect":
        raise _RequestRejectedError(400, "incomplete body", "the body is incomplete; the request was not processed")
    return event


def _get_client_address(scope: Scope) -> str:
    """Return the client's IP address, or a placeholder for a Unix socket."""
    return scope["client"][0] if scope.get("client") else "unix socket"


def is_event_stream_request(scope: Scope) -> bool:
    """Return whether a request asks for server-sent events, as a browser's `EventSource` does."""
    return bool(scope["method"] == "GET" and get_header(scope, b"accept") == _EVENT_STREAM)


def is_streamed_upload(scope: Scope) -> bool:
    """Return whether a request's body is a file, which its route reads itself after checking the sender."""
    return bool(scope["method"] == "PUT" and _STREAMED_PATH.fullmatch(get_route_path(scope)))


def is_submission(scope: Scope) -> bool:
    """Return whether a request submits runs."""
    return bool(scope["method"] == "POST" and get_route_path(scope) == _SUBMIT_PATH)


def is_fast_path_request(scope: Scope) -> bool:
    """Return whether a request submits runs or waits for their results. These requests bypass the router."""
    return bool(scope["method"] == "POST" and get_route_path(scope) in (_SUBMIT_PATH, _RESULTS_PATH))


def _get_max_body_bytes(scope: Scope) -> int:
    return MAX_SUBMISSION_BYTES if is_submission(scope) else MAX_BODY_BYTES


def _build_too_large_error(scope: Scope, max_bytes: int) -> _RequestRejectedError:
    label = "body"
    advice = "submit in smaller batches, and use data staging instead of including data in the request"
    if scope["path"].endswith("/rerun"):
        label = "definition of the linked run"
        advice = "start a new run instead, with `warrener submit FILE`"
    return _RequestRejectedError(413, "body too large", f"the {label} is larger than {max_bytes // 1024} KiB; {advice}")


def _check_framing(scope: Scope) -> None:
    """Reject a request whose end a proxy could see elsewhere, and close its connection (RFC 9112, 6.1)."""
    if {b"content-length", b"transfer-encoding"} <= {name for name, _ in scope["headers"]}:
        message = "the request has both Content-Length and Transfer-Encoding; send only one of them"
        raise _RequestRejectedError(400, "ambiguous length", message, _CLOSE_HEADER)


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


def replay_body(body: bytes, receive: Receive) -> Receive:
    """Return an ASGI `receive` function that first returns a body that was already read, then defers to `receive`."""
    pending: list[AsgiMessage] = [{"type": "http.request", "body": body, "more_body": False}]

    async def replay() -> AsgiMessage:
        return pending.pop() if pending else await receive()

    return replay


def _add_common_headers(send: Send, scope: Scope) -> Send:
    async def send_response(event: AsgiMessage) -> None:
        if event["type"] == "http.response.start":
            is_ui = is_ui_request(scope) or (event["status"] >= HTTPStatus.BAD_REQUEST and is_navigation(scope))
            date = (b"date", formatdate(usegmt=True).encode())
            event["headers"] = [date, *add_security_headers(event["headers"], is_ui=is_ui)]
        await send(event)

    return send_response


async def _send_error(scope: Scope, send: Send, status: int, message: str, *headers: Header) -> None:
    if is_navigation(scope):
        body = f"This address cannot be opened: {message}.".encode()
        media_type = b"text/plain; charset=utf-8"
    else:
        body = json.dumps({"problems": [message]}).encode()
        media_type = b"application/json"
    first = [(b"content-type", media_type), (b"content-length", str(len(body)).encode())]
    await send({"type": "http.response.start", "status": status, "headers": [*first, *headers]})
    await send({"type": "http.response.body", "body": body})

"""The guard before every route: the token, the room that there is, the limit of a body, headers that browsers heed.

The guard denies by default. Exactly `GET /health` and the open routes are exempt, which check a proof of their own. A
prefix or an ending would exempt other routes too. Bodies of strangers have a room of their own, which they enter only
when they are whole. Until then they are bounded by their size, and by the number of connections without a token.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Awaitable, Callable, MutableMapping, Sequence
from contextlib import ExitStack
from typing import Any

from starlette.routing import BaseRoute, Match

from warrener.core.errors import Overloaded
from warrener.workflow.spec.triggers import MOST_EVENT_BYTES
from warrener_services.gateway.middleware.admission_control import Refusals, Room
from warrener_services.gateway.middleware.auth import Tokens

Scope = MutableMapping[str, Any]
Event = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Event]]
Send = Callable[[Event], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]

MAX_BODY_BYTES = 1024 * 1024
MAX_SUBMISSION_BYTES = 65 * 1024 * 1024
"""The largest submission: the largest workflow, and the runs of it."""
BODY_PATIENCE_S = 10.0
BODY_BYTES_PER_S = 64 * 1024
"""How fast a body must come: it has the patience, and a second more for so many bytes. So slow senders gain nothing."""
_HEADERS = [
    (b"x-content-type-options", b"nosniff"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"referrer-policy", b"no-referrer"),
    (b"cache-control", b"no-store"),
]
_CLOSE = (b"connection", b"close")
"""This header would take the answer from a client that still sends. So an admitted client may send the rest of its
body, which is not kept."""
_MOST_STRANGERS = 64
_TOO_SLOW = 408
_NO_TOKEN = "this gateway wants its token: set WARRENER_TOKEN to the one it was started with"  # noqa: S105 - a sentence
_WITH_DEFINITION = ("/rerun", "/change")
_NEW_RUN = "let a new run do the rest: `warrener rescue RUN > DONE`, then `warrener submit FILE --rescue DONE`"
_NO_JSON = "the body is no JSON by its head: send it with Content-Type: application/json"


class _Refusal(Exception):
    """The end of a request that is refused."""

    def __init__(self, status: int, sort: str, sentence: str) -> None:
        super().__init__(sentence)
        self.status, self.sort = status, sort


class Guard:
    """Admits requests that carry the token. Without a token, the permissions of the socket decide."""

    def __init__(
        self,
        app: App,
        *,
        tokens: Tokens,
        refusals: Refusals,
        room: Room | None = None,
        open_routes: Sequence[BaseRoute] = (),
    ) -> None:
        self._app, self._tokens, self._refusals = app, tokens, refusals
        self._room = room or Room()
        self._open_routes = open_routes
        self._porch = Room(requests=_MOST_STRANGERS, size_bytes=_MOST_STRANGERS * MOST_EVENT_BYTES)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        if scope["method"] == "HEAD":
            # HEAD is GET without the body (RFC 9110, 9.3.2). The server drops the body, as its own scope says HEAD.
            scope = {**scope, "method": "GET"}
        answer = _with_headers(send)
        is_known = self._tokens.let_in(scope)
        if not (is_known or self._is_open(scope)):
            self._refusals.tell("a request without a valid token", _client(scope))
            await _refuse(answer, 401, _NO_TOKEN, (b"www-authenticate", b"Bearer"), _CLOSE)
            return
        try:
            with ExitStack() as held:
                read = self._body if is_known or not _size(scope) else self._body_of_stranger
                body = await read(scope, receive, held)
                await self._app(scope, _replay(body, receive), answer)
        except _Refusal as refusal:
            self._refusals.tell(refusal.sort, _client(scope))
            await _refuse(answer, refusal.status, str(refusal), *([_CLOSE] if refusal.status == _TOO_SLOW else []))
        except Overloaded as error:
            self._refusals.tell("more than the gateway takes at a time", _client(scope))
            retry_after = str(math.ceil(error.retry_after_s)).encode()
            await _refuse(answer, 429, str(error), (b"retry-after", retry_after))

    def _is_open(self, scope: Scope) -> bool:
        if scope["path"] == "/health" and scope["method"] == "GET":
            return True
        return any(route.matches(scope)[0] is Match.FULL for route in self._open_routes)

    async def _body(self, scope: Scope, receive: Receive, held: ExitStack) -> bytes:
        """Read a whole body, chunked or not, while there is room for it."""
        size_bytes, submission, most = _size(scope), _is_submission(scope), _most(scope)
        if size_bytes > most:
            raise _too_large(scope, most)
        held.enter_context(self._room.held_for(submission=submission, size_bytes=min(size_bytes, MAX_BODY_BYTES)))
        return await self._read(scope, receive, held, most) if size_bytes else b""

    async def _body_of_stranger(self, scope: Scope, receive: Receive, held: ExitStack) -> bytes:
        body = await self._read(scope, receive, held, MOST_EVENT_BYTES)
        held.enter_context(self._porch.held_for(submission=False, size_bytes=len(body)))
        return body

    async def _read(self, scope: Scope, receive: Receive, held: ExitStack, most: int) -> bytes:
        if not _is_json(scope):
            raise _Refusal(415, "a body that is not sent as JSON", _NO_JSON)
        body, large, clock = bytearray(), False, asyncio.get_running_loop().time
        begun_s, more = clock(), True
        while more:
            if len(body) > MAX_BODY_BYTES and not large:
                large = True
                held.enter_context(self._room.held_for_a_large_one())
            event = await _next(receive, begun_s + len(body) / BODY_BYTES_PER_S - clock())
            body += event.get("body", b"")
            more = event.get("more_body", False)
            if len(body) > most:
                raise _too_large(scope, most)
        return bytes(body)


async def _next(receive: Receive, earned_s: float) -> Event:
    """Return the next part of a body; raises _Refusal if it is late, or never comes."""
    try:
        async with asyncio.timeout(BODY_PATIENCE_S + earned_s):
            event = await receive()
    except TimeoutError:
        raise _Refusal(
            _TOO_SLOW,
            "a body that did not arrive in time",
            f"the body did not arrive within {BODY_PATIENCE_S:g} s; nothing was done",
        ) from None
    if event["type"] == "http.disconnect":
        raise _Refusal(400, "a body that was broken off", "the body was broken off; nothing was done")
    return event


def _client(scope: Scope) -> str:
    """Return the address of a client; on a Unix socket there is none."""
    return scope["client"][0] if scope.get("client") else "the socket"


def _is_submission(scope: Scope) -> bool:
    return bool(scope["path"] == "/runs" and scope["method"] == "POST")


def _most(scope: Scope) -> int:
    return MAX_SUBMISSION_BYTES if _is_submission(scope) else MAX_BODY_BYTES


def _too_large(scope: Scope, most: int) -> _Refusal:
    what, advice = "body", "submit in smaller batches, and stage data instead of sending it along"
    if scope["path"].endswith(_WITH_DEFINITION):
        what, advice = "definition for a run that goes on", _NEW_RUN
    return _Refusal(413, "a body that is too large", f"the {what} is larger than {most // 1024} KiB; {advice}")


def _size(scope: Scope) -> int:
    """Return the size that the body announces; a body without one counts as the usual limit."""
    headers = dict(scope["headers"])
    length = headers.get(b"content-length", b"0")
    if b"transfer-encoding" in headers or not length.isdigit():
        return MAX_BODY_BYTES
    return int(length)


def _is_json(scope: Scope) -> bool:
    headers: dict[bytes, bytes] = dict(scope["headers"])
    given = headers.get(b"content-type", b"").partition(b";")[0].strip().lower()
    return given == b"application/json" or (given.startswith(b"application/") and given.endswith(b"+json"))


def _replay(body: bytes, receive: Receive) -> Receive:
    """Hand out a body that was read, and then all further messages (a disconnection)."""
    left: list[Event] = [{"type": "http.request", "body": body, "more_body": False}]

    async def again() -> Event:
        return left.pop() if left else await receive()

    return again


def _with_headers(send: Send) -> Send:
    async def answer(event: Event) -> None:
        if event["type"] == "http.response.start":
            event["headers"] = [*event["headers"], *_HEADERS]
        await send(event)

    return answer


async def _refuse(send: Send, status: int, sentence: str, *headers: tuple[bytes, bytes]) -> None:
    body = json.dumps({"problems": [sentence]}).encode()
    first = [(b"content-type", b"application/json"), (b"content-length", str(len(body)).encode())]
    await send({"type": "http.response.start", "status": status, "headers": [*first, *headers]})
    await send({"type": "http.response.body", "body": body})

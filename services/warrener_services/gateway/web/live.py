"""Keep open pages up to date, by rendering them again and sending what has changed as server-sent events.

A page marks its changing parts with an `id` and `data-live`. `GET /live?page=…` calls the page's own route, with its
permission check, and extracts those regions from the HTML. `static/live.js` applies them. `gateway/state/live_pages.py`
shares and paces the renders.
"""

from __future__ import annotations

import asyncio
import html
import re
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Annotated
from urllib.parse import unquote

import structlog
from fastapi import APIRouter, Query, Request
from fastapi.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from warrener.core.errors import InvalidRequestError, UnavailableError
from warrener_services.gateway.middleware.browsers import CSRF_TOKEN_SCOPE_KEY
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep
from warrener_services.gateway.state.live_pages import LivePage, LivePageRegistry, Renderer, Snapshot, send_events
from warrener_services.gateway.state.long_polling import ANY_RUN

log = structlog.get_logger(__name__)
router = APIRouter()

STOP_TIMEOUT_S = 1.0
"""How long a stopping gateway may take to render and send the final state."""

_END_TIMEOUT_S = 0.2
"""How long the end of a stream waits for a client that has stopped reading."""
_CLIENT_CLOSED_STATUS = 499
"""The status of a poll whose client has left, as in nginx. Only the metrics see it, where it is not a server error."""
_LIVE_RENDER_SCOPE_KEY = "warrener.live_render"
_ROUTING_SCOPE_KEYS = ("route", "endpoint", "path_params", "router")

_START_TAG = re.compile(r"""<([a-zA-Z][\w-]*)((?:"[^"]*"|'[^']*'|[^"'>])*)>""")
_ATTRIBUTE = re.compile(r"""([^\s=]+)(?:=(?:"([^"]*)"|'([^']*)'|(\S*)))?""")
_REGION_MARKER = re.compile(r"data-live(?![\w-])")
_TITLE = re.compile(r"<title>([^<]*)</title>")
_STATIC_HASH = re.compile(r'<script[^>]* src="[^"]*/static/([^/"]+)/')
_RUN_PATH = re.compile(r"/runs/([0-9a-z]{16})(?:[/?]|$)")


def extract_regions(document: str) -> dict[str, str]:
    """Return the HTML of each element that has the attribute `data-live`, by its ID.

    An HTML parser would take longer than the render. Searching for tags is safe because the templates escape every `<`
    in text and in attributes, and close every element.

    Raises:
        ValueError: If such an element has no ID or no end tag.
    """
    regions: dict[str, str] = {}
    position = 0
    while marker := _REGION_MARKER.search(document, position):
        tag = _START_TAG.match(document, max(0, document.rfind("<", 0, marker.start())))
        position = max(marker.end(), tag.end() if tag else 0)
        if tag is None or tag.end() <= marker.start():
            continue
        attributes = {name: "".join(values) for name, *values in _ATTRIBUTE.findall(tag[2])}
        if "data-live" not in attributes:
            continue
        if not attributes.get("id"):
            raise ValueError(f"the live region {tag[0]} needs an id")
        position = _find_element_end(document, tag)
        regions[html.unescape(attributes["id"])] = document[tag.start() : position]
    return regions


def _find_element_end(document: str, start_tag: re.Match[str]) -> int:
    depth = 0
    for tag in re.compile(rf"<(/?){start_tag[1]}(?![\w-])[^>]*>").finditer(document, start_tag.start()):
        if not tag[0].endswith("/>"):
            depth += -1 if tag[1] else 1
        if not depth:
            return tag.end()
    raise ValueError(f"the live region {start_tag[0]} has no end tag")


def parse_snapshot(document: str) -> Snapshot:
    """Return the snapshot of a page that was rendered successfully."""
    title = _TITLE.search(document)
    static_hash = _STATIC_HASH.search(document)
    return Snapshot(
        HTTPStatus.OK,
        html.unescape(title[1]) if title else "",
        static_hash[1] if static_hash else "",
        extract_regions(document),
    )


class _LiveResponse(Response):
    """Sends a page's events as a stream or, to a browser that polls, one complete update as JSON."""

    def __init__(self, registry: LivePageRegistry, key: Hashable, run: str, render: Renderer, *, stream: bool) -> None:
        super().__init__()
        self._registry = registry
        self._key = key
        self._run = run
        self._render = render
        self._is_stream = stream

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        with self._registry.view(self._key, self._run) as page:
            if self._is_stream:
                await self._send_stream(page, receive, send)
                return
            if await self._run_while_connected(partial(self._wait_for_render, page), receive):
                assert page.snapshot is not None
                response = Response(page.snapshot.full_update, media_type="application/json")
            elif self._registry.watchers.closed:
                raise UnavailableError("the gateway is stopping; retry in a moment")
            else:
                response = Response(status_code=_CLIENT_CLOSED_STATUS)
            await response(scope, receive, send)

    async def _wait_for_render(self, page: LivePage) -> None:
        number = page.request_render()
        while page.latest_render < number and not page.is_final:
            await page.advance(self._render)

    async def _send_stream(self, page: LivePage, receive: Receive, send: Send) -> None:
        async def write(data: bytes) -> None:
            await send({"type": "http.response.body", "body": data, "more_body": True})

        headers = [(b"content-type", b"text/event-stream"), (b"x-accel-buffering", b"no")]
        await send({"type": "http.response.start", "status": HTTPStatus.OK, "headers": headers})
        await self._run_while_connected(partial(send_events, page, self._render, write), receive)
        with suppress(TimeoutError):
            async with asyncio.timeout(_END_TIMEOUT_S):
                await send({"type": "http.response.body"})

    async def _run_while_connected(self, work: Callable[[], Awaitable[None]], receive: Receive) -> bool:
        """Run `work` and return whether it finished. It is cancelled if the client leaves or it delays a shutdown."""

        async def run() -> None:
            await work()

        async def wait_for_disconnect() -> None:
            while (await receive())["type"] != "http.disconnect":
                pass

        async def wait_for_stop_timeout() -> None:
            await self._registry.watchers.wait_closed()
            await asyncio.sleep(STOP_TIMEOUT_S)

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(start()) for start in (run, wait_for_disconnect, wait_for_stop_timeout)]
            finished, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in pending:
                task.cancel()
        return tasks[0] in finished


def is_live_render(request: Request) -> bool:
    """Return whether only the live regions of the response will be used, so that a page can skip its other parts."""
    return _LIVE_RENDER_SCOPE_KEY in request.scope


def _build_page_scope(scope: Scope, page: str) -> Scope:
    """Return the scope of a request for a page, with the same authentication as the request with this scope."""
    path, _, query = page.partition("?")
    headers = [header for header in scope["headers"] if not header[0].startswith(b"accept")]
    return {key: value for key, value in scope.items() if key not in _ROUTING_SCOPE_KEYS} | {
        "path": unquote(path),
        "raw_path": path.encode(),
        "query_string": query.encode(),
        "headers": [*headers, (b"accept", b"text/html")],
        CSRF_TOKEN_SCOPE_KEY: "",  # Other sessions get this render too.
        _LIVE_RENDER_SCOPE_KEY: True,
    }


async def _render_page(app: ASGIApp, scope: Scope) -> Snapshot:
    """Call a page's route, and return its snapshot."""
    status = HTTPStatus.INTERNAL_SERVER_ERROR
    body = bytearray()
    requests: asyncio.Queue[Message] = asyncio.Queue()
    requests.put_nowait({"type": "http.request"})

    async def send(message: Message) -> None:
        nonlocal status
        if message["type"] == "http.response.start":
            is_html = dict(message["headers"]).get(b"content-type", b"").startswith(b"text/html")
            status = message["status"] if is_html or message["status"] != HTTPStatus.OK else HTTPStatus.NOT_FOUND
        elif status == HTTPStatus.OK:
            body.extend(message.get("body", b""))

    try:
        await app(dict(scope), requests.get, send)
        return parse_snapshot(body.decode()) if status == HTTPStatus.OK else Snapshot(status)
    except Exception:
        log.exception("cannot render a live page", path=scope["path"])
        return Snapshot(HTTPStatus.INTERNAL_SERVER_ERROR)


@router.get("/live")
async def follow_page(
    page: Annotated[str, Query(max_length=16_384)], request: Request, caller: CallerDep, gateway: GatewayDep
) -> Response:
    """Send the live regions of a page, which is given by its path, including the base path, and its query string."""
    base_path = request.scope.get("root_path", "")
    if is_live_render(request) or not page.startswith(f"{base_path}/"):
        raise InvalidRequestError(f"page: pass the path of a page, such as {base_path}/runs")
    run = _RUN_PATH.match(page, len(base_path))
    return _LiveResponse(
        gateway.live_pages,
        (caller, base_path, page),
        run[1] if run else ANY_RUN,
        partial(_render_page, request.app, _build_page_scope(request.scope, page)),
        stream=request.headers.get("accept") == "text/event-stream",
    )

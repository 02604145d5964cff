"""Gives the actions of browsers a scheduler, on a server that runs only while it is needed.

The Python clients tell an embedded server over its control socket that a request has set a run to work, and they
replace a read-only server first. A browser can do neither, so this middleware does it on the browser's behalf. If the
request needs another server, it is held until this one has stopped accepting connections, and is then redirected to its
own URL. `warrener ui` keeps the port open meanwhile, so the repeated request waits for the next server.
"""

from __future__ import annotations

import asyncio
from typing import Any, cast

from starlette.responses import JSONResponse, Response

from warrener.api.links import API_PREFIX
from warrener.client.requests import HttpRequest
from warrener.core.errors import ConflictError
from warrener.core.json_utils import parse_json_object
from warrener_services.gateway.context import GatewayContext, LocalServer
from warrener_services.gateway.middleware.browsers import SESSION_SCOPE_KEY, get_route_path
from warrener_services.gateway.middleware.request_guard import AsgiApp, Receive, Scope, Send, replay_body

_REPLACEMENT_TIMEOUT_S = 30.0
_STOP_POLL_S = 0.05


class BrowserActionMiddleware:
    """ASGI middleware that keeps a local server running for a browser's action, or has the server replaced."""

    def __init__(self, app: AsgiApp, gateway: GatewayContext, server: LocalServer) -> None:
        self._app, self._gateway, self._server = app, gateway, server

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = get_route_path(scope)
        if scope["method"] == "GET" or scope[SESSION_SCOPE_KEY] is None or not path.startswith(API_PREFIX):
            await self._app(scope, receive, send)
            return
        body = (await receive()).get("body", b"")  # The request guard has read all of it.
        content = parse_json_object(body.decode(errors="replace"))
        runs = HttpRequest(scope["method"], path.removeprefix(API_PREFIX), body=content).affected_runs
        if runs is None:
            await self._app(scope, replay_body(body, receive), send)
            return
        async with self._server.keep_running(runs) as can_run:
            if can_run:
                await self._app(scope, replay_body(body, receive), send)
                return
        response = await self._hand_over(scope)
        await response(scope, cast("Any", receive), cast("Any", send))

    async def _hand_over(self, scope: Scope) -> Response:
        """Return the response that makes the browser repeat a request, once the next server would receive it."""
        try:
            self._server.request_full_server()
            async with asyncio.timeout(_REPLACEMENT_TIMEOUT_S):
                while not self._gateway.streams.closed:  # noqa: ASYNC110 - this happens once in a server's life
                    await asyncio.sleep(_STOP_POLL_S)
        except ConflictError as error:
            return JSONResponse({"problems": [str(error)]}, 409)
        except TimeoutError:
            problem = "`warrener ui` has not started a scheduler, so the request was not processed; check its terminal"
            return JSONResponse({"problems": [problem]}, 503)
        await asyncio.sleep(_STOP_POLL_S)  # The HTTP server closes its sockets just after the streams.
        query = f"?{scope['query_string'].decode('latin-1')}" if scope["query_string"] else ""
        location = scope["raw_path"].decode("latin-1") + query
        return Response(status_code=307, headers={"Location": location, "Connection": "close"})

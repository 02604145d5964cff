"""The outermost middleware, which counts every response, including those of rejected requests."""

from __future__ import annotations

import time
from collections.abc import Awaitable

from warrener.api.links import API_PREFIX
from warrener.runtime.metrics import OTHER_LABEL
from warrener_services.gateway.middleware.browsers import get_route_path
from warrener_services.gateway.middleware.request_guard import (
    AsgiApp,
    AsgiMessage,
    Receive,
    Scope,
    Send,
    is_fast_path_request,
)
from warrener_services.gateway.state.metrics import GatewayMetrics


class RequestMetricsMiddleware:
    """ASGI middleware that records the route, the status and the response time of each request."""

    def __init__(self, app: AsgiApp, metrics: GatewayMetrics) -> None:
        self._app = app
        self._metrics = metrics

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        metrics = self._metrics
        started_s = time.monotonic()

        def send_and_record(message: AsgiMessage) -> Awaitable[None]:
            if message["type"] == "http.response.start":
                duration_s = time.monotonic() - started_s
                metrics.record_response(_get_route_label(scope), scope["method"], message["status"], duration_s)
            return send(message)

        metrics.open_requests += 1
        try:
            await self._app(scope, receive, send_and_record)
        finally:
            metrics.open_requests -= 1


def _get_route_label(scope: Scope) -> str:
    """Return the path template of the route that has handled a request."""
    template: str | None = getattr(scope.get("route"), "path", None)
    if template is None:
        return get_route_path(scope) if is_fast_path_request(scope) else OTHER_LABEL
    # Newer versions of FastAPI leave the prefix of an included router out of the route's path.
    if get_route_path(scope).startswith(API_PREFIX) and not template.startswith(API_PREFIX):
        return API_PREFIX + template
    return template

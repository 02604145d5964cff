"""The Prometheus metrics of the gateway."""

from __future__ import annotations

from collections import Counter
from http import HTTPMethod

from warrener.config.settings import MetricsAccess
from warrener.core.caches import TtlCache
from warrener.runtime.metrics import OTHER_LABEL, Histogram, Metric, Sample

REQUESTS = Metric(
    "warrener_gateway_requests_total",
    "counter",
    "HTTP responses. `route` is the template of the path, such as `/api/v1/runs/{run}`. "
    "It is `(other)` for an unknown path, and for a request that was rejected before routing.",
    ("route", "method", "status"),
)
RESPONSE_TIME = Metric(
    "warrener_gateway_response_time_seconds",
    "histogram",
    "The time until a response starts. Requests that wait for a change take long on purpose.",
    ("route",),
)
OPEN_REQUESTS = Metric("warrener_gateway_open_requests", "gauge", "Requests in progress, including event streams.")

_BOUNDS_S = (0.005, 0.025, 0.1, 0.25, 1, 5, 30)
_METHODS = frozenset(HTTPMethod)
_SCRAPE_TTL_S = 1.0


class GatewayMetrics:
    """The request counts of a gateway, and the state of its route `/metrics`."""

    def __init__(self, access: MetricsAccess = "token") -> None:
        self.access = access
        self.scrapes: TtlCache[bytes] = TtlCache(lambda _: _SCRAPE_TTL_S)
        """The latest response of `/metrics`. It is cached because anonymous clients may be allowed to request it."""
        self.open_requests = 0
        self._requests: Counter[tuple[str, str, int]] = Counter()
        self._response_times: dict[str, Histogram] = {}

    def record_response(self, route: str, method: str, status: int, duration_s: float) -> None:
        """Count a response. `route` must come from the application, never from the request."""
        self._requests[route, method if method in _METHODS else OTHER_LABEL, status] += 1
        if route not in self._response_times:
            self._response_times[route] = Histogram(_BOUNDS_S)
        self._response_times[route].observe(duration_s)

    async def collect(self) -> list[Sample]:
        """Return the current samples."""
        return [
            OPEN_REQUESTS.sample(self.open_requests),
            *(REQUESTS.sample(number, *labels) for labels, number in self._requests.items()),
            *(RESPONSE_TIME.sample(histogram, route) for route, histogram in self._response_times.items()),
        ]

"""The route that Prometheus scrapes. `WARRENER_GATEWAY_METRICS` decides who may use it."""

from __future__ import annotations

from fastapi import APIRouter, Depends, Response

from warrener.core.errors import NotFoundError
from warrener.runtime.metrics import CONTENT_TYPE, scrape_metrics
from warrener_services.gateway.routes.dependencies import GatewayDep, authorize

router = APIRouter(dependencies=[Depends(authorize)])


@router.get("/metrics", include_in_schema=False)
async def get_metrics(gateway: GatewayDep) -> Response:
    """Return the metrics of all services in the gateway's process."""
    if gateway.metrics.access == "off":
        raise NotFoundError(
            "this gateway does not serve /metrics, because WARRENER_GATEWAY_METRICS is `off`; "
            "change that setting, or scrape the health endpoint (WARRENER_HEALTH)"
        )
    return Response(await gateway.metrics.scrapes(scrape_metrics), media_type=CONTENT_TYPE)

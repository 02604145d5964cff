"""The gateway's route `/metrics`, and its counts of requests."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from tests.support.gateway import TOKEN, WORKFLOW, make_settings, run_gateway
from tests.support.metrics import Scrape
from tests.support.servers.process import find_free_port
from warrener.runtime.metrics import OTHER_LABEL, scrape_metrics

AUTHORIZATION = {"Authorization": f"Bearer {TOKEN}"}


@pytest.mark.parametrize(
    ("overrides", "anonymous", "authorized"),
    [({}, 401, 200), ({"gateway_metrics": "public"}, 200, 200), ({"gateway_metrics": "off"}, 401, 404)],
)
async def test_route_follows_its_setting(tmp_path: Path, overrides: dict, anonymous: int, authorized: int) -> None:
    settings = make_settings(tmp_path, listen=f"http://127.0.0.1:{find_free_port()}", token=TOKEN, **overrides)
    # Prometheus uses whichever host name its configuration has.
    http = httpx.AsyncClient(
        base_url=settings.listen_url, timeout=120, headers={"Host": "gateway.example"}, verify=False
    )
    async with run_gateway(settings), http:
        for headers, status in (({}, anonymous), (AUTHORIZATION, authorized)):
            response = await http.get("/metrics", headers=headers)
            assert response.status_code == status
            assert ("warrener_build_info{" in response.text) == (status == 200)
        assert (await http.get("/api/v1/runs")).status_code == 401
        assert (await http.post("/metrics")).status_code == 401


async def test_requests_are_counted_by_template_and_never_by_path(tmp_path: Path) -> None:
    settings = make_settings(tmp_path, listen=f"http://127.0.0.1:{find_free_port()}", token=TOKEN)
    http = httpx.AsyncClient(base_url=settings.listen_url, timeout=120, headers=AUTHORIZATION, verify=False)
    async with run_gateway(settings) as client, http:
        run = await client.submit(WORKFLOW, owner="ada")
        for path in (f"/api/v1/runs/{run.id}", "/api/v1/runs/private1", "/api/v1/private2", "/private3"):
            await http.get(path)
        await http.request("PROPFIND", "/api/v1/runs", headers={"Authorization": "Bearer private4"})
        found = Scrape((await scrape_metrics()).decode())

    requests = "warrener_gateway_requests_total"
    assert found.sum_by(requests, "status", route="/api/v1/runs", method="POST") == {"202": 1}
    assert found.sum_by(requests, "status", route="/api/v1/runs/{run}").keys() >= {"200"}
    assert found.sum(requests, route="/api/v1/runs/{run}") == 2
    assert found.sum_by(requests, "status", route=OTHER_LABEL) == {"404": 2, "401": 1}
    assert found.sum_by(requests, "status", method=OTHER_LABEL) == {"401": 1}
    assert found.sum("warrener_gateway_response_time_seconds_count") == found.sum(requests)
    assert [text for text in ("private", run.id, TOKEN, '"ada"') if text in found.text] == []

"""The REST API follows HTTP conventions, and the clients raise clear errors when they are misused."""

from __future__ import annotations

import re
from collections import defaultdict

import httpx
import pytest

from tests.support.gateway import WORKFLOW
from warrener import AsyncClient, Client, ClientClosedError, InvalidWorkflowError


@pytest.mark.slow
async def test_allow_header_lists_every_method_of_path(raw: httpx.AsyncClient) -> None:
    documented = defaultdict(set)
    for path, operations in (await raw.get("/api/v1/openapi.json")).json()["paths"].items():
        documented[re.sub(r"\{[^}]*\}", "1", path)] |= {method.upper() for method in operations}
    assert documented["/api/v1/runs"] == {"GET", "POST"}

    for path, methods in documented.items():
        response = await raw.request("TRACE", path)
        assert response.status_code == 405, path
        assert set(response.headers["allow"].split(", ")) >= methods, path
    assert (await raw.delete("/api/v1/runs")).headers["allow"] == "GET, POST, HEAD"


@pytest.mark.parametrize("path", ["/health", "/api/v1/runs", "/api/v1/runs/0000000000000000"])
async def test_head_is_get_without_body(raw: httpx.AsyncClient, path: str) -> None:
    head, get = await raw.head(path), await raw.get(path)
    assert (head.status_code, head.content) == (get.status_code, b"")
    assert head.headers["content-length"] == get.headers["content-length"]


@pytest.mark.sampled
@pytest.mark.parametrize("cursor", ["zzz", "", "\0", "z" * 17, "u" * 16])
async def test_malformed_page_cursor_is_rejected(raw: httpx.AsyncClient, cursor: str) -> None:
    response = await raw.get("/api/v1/runs", params={"before": cursor})
    assert response.status_code == 422
    assert "expected a full run ID" in response.json()["problems"][0]


@pytest.mark.parametrize("params", ["x", ["ab"], 0])
async def test_non_mapping_params_are_rejected(client: AsyncClient, params: object) -> None:
    with pytest.raises(InvalidWorkflowError, match="params: expected a dict"):
        await client.submit(WORKFLOW, params)
    with pytest.raises(InvalidWorkflowError, match="params: expected a dict"):
        await client.trigger("plots", params=params)


async def test_closed_client_raises_client_closed_error() -> None:
    async with AsyncClient("unix:/nonexistent") as async_client:
        pass
    with pytest.raises(ClientClosedError):
        await async_client.list_runs()

    with Client("unix:/nonexistent") as client:
        pass
    with pytest.raises(ClientClosedError):
        client.list_runs()

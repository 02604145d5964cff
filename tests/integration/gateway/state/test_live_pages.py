"""The event stream and the polls of live pages, through a real gateway."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any

import httpx
import pytest
from fastapi import Request

from tests.support.custom_page import CustomPage, serve_custom_page
from tests.support.gateway import make_http_client, run_gateway
from tests.support.metrics import Scrape
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import NotFoundError
from warrener.runtime.metrics import scrape_metrics
from warrener_services.gateway.callers import BUILT_IN_ADMIN, ApiCaller
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes.dependencies import get_caller
from warrener_services.gateway.state import live_pages
from warrener_services.gateway.state.metrics import REQUESTS
from warrener_services.gateway.web.app import get_web_app
from warrener_services.gateway.web.static_files import get_static_version


@pytest.fixture
def custom() -> Iterator[CustomPage]:
    with serve_custom_page() as page:
        page.content, page.variables = '<p id="a" data-live>{{ value }}</p><p>Not live</p>', {"value": "first"}
        yield page


async def open_stream(stack: AsyncExitStack, http: httpx.AsyncClient, **headers: str) -> AsyncIterator[tuple[str, Any]]:
    """Open the stream of the custom page, and return its events without the heartbeats."""
    request = http.stream("GET", "/live?page=/custom", headers={"Accept": "text/event-stream", **headers}, timeout=90)
    lines = (await stack.enter_async_context(request)).aiter_lines()

    async def iter_events() -> AsyncIterator[tuple[str, Any]]:
        async for line in lines:
            if line.startswith("event: ") and line != "event: heartbeat":
                yield line.removeprefix("event: "), json.loads((await anext(lines)).removeprefix("data: "))

    events = iter_events()
    stack.push_async_callback(events.aclose)
    return events


async def test_streams_share_the_final_render_and_end_when_the_gateway_stops(
    settings: Settings, custom: CustomPage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(live_pages, "MIN_IDLE_INTERVAL_S", 3600)
    monkeypatch.setattr(live_pages, "MAX_IDLE_INTERVAL_S", 3600)
    async with AsyncExitStack() as stack:
        http = await stack.enter_async_context(make_http_client(settings))
        async with run_gateway(settings):
            streams = [await open_stream(stack, http) for _ in range(10)]
            regions = {"a": '<p id="a" data-live>first</p>'}
            first = {"status": 200, "title": "Test · Warrener", "static_hash": get_static_version(), "regions": regions}
            assert await asyncio.gather(*map(anext, streams)) == [("update", first)] * 10
            custom.variables["value"], custom.renders = "last", 0
        assert custom.renders == 1
        for stream in streams:
            (_, update), stopped = [event async for event in stream]
            assert 'p id="a" data-live>last' in update["regions"]["a"]
            assert stopped == ("stopped", {})


async def test_callers_do_not_share_renders(
    raw: httpx.AsyncClient, custom: CustomPage, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def get_test_caller(request: Request) -> ApiCaller:
        return replace(BUILT_IN_ADMIN, selected_project=request.headers["x-project"])

    async def load(request: Request, _gateway: GatewayContext) -> dict[str, Any]:
        return {"name": (await get_test_caller(request)).project}

    monkeypatch.setitem(get_web_app().dependency_overrides, get_caller, get_test_caller)
    custom.content, custom.load = '<p id="a" data-live>{{ name }}</p>', load
    async with AsyncExitStack() as stack:
        streams = {name: await open_stream(stack, raw, **{"x-project": name}) for name in ("red", "green", "blue")}
        for name, stream in streams.items():
            assert (await anext(stream))[1]["regions"] == {"a": f'<p id="a" data-live>{name}</p>'}


async def test_poll_returns_the_regions_or_the_status_of_the_page(raw: httpx.AsyncClient, custom: CustomPage) -> None:
    async def poll(page: str) -> Any:
        return (await raw.get("/live", params={"page": page}, timeout=90)).raise_for_status().json()

    async def fail(_request: Request, _gateway: GatewayContext) -> dict[str, Any]:
        raise NotFoundError("the run was deleted")

    assert list((await poll("/custom"))["regions"]) == ["a"]
    assert (await poll("/live?page=/custom"))["status"] == 422
    assert (await poll(f"/static/{get_static_version()}/live.js"))["status"] == 404
    custom.variables.clear()
    assert (await poll("/custom?undefined"))["status"] == 500
    custom.load = fail
    assert await poll("/custom?deleted") == {"status": 404, "title": "", "static_hash": "", "regions": {}}


async def test_abandoned_poll_is_not_counted_as_a_server_error(raw: httpx.AsyncClient, custom: CustomPage) -> None:
    rendering = asyncio.Event()

    async def never_finish(_request: Request, _gateway: GatewayContext) -> dict[str, Any]:
        rendering.set()
        return await asyncio.Future()

    async def count_responses() -> dict[str, float]:
        return Scrape((await scrape_metrics()).decode()).sum_by(REQUESTS.name, "status", route="/live")

    custom.load = never_finish
    async with asyncio.TaskGroup() as group:
        poll = group.create_task(raw.get("/live?page=/custom", timeout=90))
        await rendering.wait()
        poll.cancel()
    assert await wait_until(count_responses, bool) == {"499": 1}

"""Tests for the routes that plug-ins add to the gateway."""

from __future__ import annotations

import pytest

from tests.support.gateway import make_http_client, run_gateway
from tests.support.plugins import register_documented_plugin, register_plugin
from warrener.config.settings import Settings


async def test_plugin_route_is_served_despite_broken_plugin(
    monkeypatch: pytest.MonkeyPatch, settings: Settings
) -> None:
    register_documented_plugin(monkeypatch, "REST routes")
    register_plugin(monkeypatch, "warrener.routes", "broken", "no_such_module:router")
    async with run_gateway(settings) as client, make_http_client(settings) as http:
        run = await client.submit({"workflow": "w", "tasks": {"a": {"job": {"argv": ["true"]}}}}, owner="ada")
        assert (await http.get(f"/api/v1/runs/{run.id}/owner")).json() == {"owner": "ada"}

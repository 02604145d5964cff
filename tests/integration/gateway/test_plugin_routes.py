"""Tests for the routes that plug-ins add to the gateway."""

from __future__ import annotations

import pytest
from fastapi import APIRouter

from tests.support.gateway import make_http_client, run_gateway
from tests.support.plugins import register_documented_plugin, register_plugin
from warrener.config.settings import Settings
from warrener_services.gateway.permissions import ADMIN
from warrener_services.gateway.routes.dependencies import requires

TOKEN = "t" * 32
catch_all = APIRouter()


@catch_all.post("/{path:path}")
@requires(ADMIN)
async def get_secret(path: str) -> str:
    return "secret"


async def test_plugin_route_is_served_despite_broken_plugin(
    monkeypatch: pytest.MonkeyPatch, settings: Settings
) -> None:
    register_documented_plugin(monkeypatch, "REST routes")
    register_plugin(monkeypatch, "warrener.routes", "broken", "no_such_module:router")
    async with run_gateway(settings) as client, make_http_client(settings) as http:
        run = await client.submit({"workflow": "w", "tasks": {"a": {"job": {"argv": ["true"]}}}}, owner="ada")
        assert (await http.get(f"/api/v1/runs/{run.id}/owner")).json() == {"owner": "ada"}


@pytest.mark.parametrize("path", ["anything", "hooks/a", "callbacks/a"])
async def test_plugin_route_is_never_reached_without_token(
    monkeypatch: pytest.MonkeyPatch, settings: Settings, path: str
) -> None:
    """This includes a route that also matches the path of a public route."""
    register_plugin(monkeypatch, "warrener.routes", "catch-all", f"{__name__}:catch_all")
    async with run_gateway(settings.model_copy(update={"token": TOKEN})), make_http_client(settings) as http:
        assert (await http.post(f"/api/v1/{path}", json={})).is_client_error
        authenticated = await http.post("/api/v1/anything", json={}, headers={"Authorization": f"Bearer {TOKEN}"})
        assert authenticated.json() == "secret"

"""Tests for the routes that plug-ins add to the gateway."""

from __future__ import annotations

import pytest
from fastapi import APIRouter

from tests.support.gateway import make_http_client, run_gateway
from tests.support.plugins import register_documented_plugin, register_plugin
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.gateway import __main__ as gateway
from warrener_services.gateway.permissions import ADMIN, ROUTE_PERMISSIONS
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
        run = await client.submit({"workflow": "w", "tasks": {"a": {"argv": ["true"]}}}, owner="ada")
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


undeclared, websockets = APIRouter(), APIRouter()
undeclared.add_api_route("/runs/{run}", lambda: "secret")
websockets.add_api_websocket_route("/socket", get_secret)


@pytest.mark.parametrize(("router", "message"), [("undeclared", "has no permission"), ("websockets", "cannot check")])
async def test_gateway_refuses_to_start_with_unprotected_plugin_route(
    monkeypatch: pytest.MonkeyPatch, settings: Settings, router: str, message: str
) -> None:
    register_plugin(monkeypatch, "warrener.routes", router, f"{__name__}:{router}")
    with pytest.raises(InvalidSettingsError, match=message):
        await gateway.run(settings.model_copy(update={"listen": "http://127.0.0.1:0"}))


@pytest.mark.parametrize("route", ["POST /api/v1/signals", "GET /workers"])
async def test_gateway_refuses_to_start_if_own_route_has_no_permission(
    monkeypatch: pytest.MonkeyPatch, settings: Settings, route: str
) -> None:
    monkeypatch.delitem(ROUTE_PERMISSIONS, route)
    with pytest.raises(InvalidSettingsError, match=f"{route} of .* has no permission"):
        await gateway.run(settings.model_copy(update={"listen": "http://127.0.0.1:0"}))

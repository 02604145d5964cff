"""Attacks through a browser, or on the port for browsers. Most are tried on every route that the gateway has."""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import AsyncIterator, Mapping
from functools import cache
from pathlib import Path
from urllib.parse import parse_qs, urljoin, urlsplit

import httpx
import pytest
from fastapi.routing import iter_route_contexts
from hypothesis import example, given
from hypothesis import strategies as st
from starlette.routing import WebSocketRoute
from structlog.testing import capture_logs

from tests.support.browser_sessions import NAVIGATION, create_code, make_browser, open_session, read_csrf_token
from tests.support.gateway import TOKEN, WORKFLOW, make_settings, run_gateway
from tests.support.servers.process import find_free_port
from warrener.api.login import is_page_path
from warrener.client.async_client import AsyncClient
from warrener.files import workspace
from warrener.files.manifest import Entry, Manifest
from warrener.fs.site_layout import SiteLayout
from warrener.messages.files import Layer
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.db.tables import runs
from warrener_services.gateway.app import _build_app, _load_plugin_routers
from warrener_services.gateway.routes.runs import ListRunsRequest
from warrener_services.gateway.storage import run_reader
from warrener_services.gateway.web.app import get_web_app
from warrener_services.gateway.web.login import PUBLIC_STATIC_FILES
from warrener_services.gateway.web.static_files import load_static_files

Route = tuple[str, str]

LOGIN_ROUTES = {("GET", "/login"), ("POST", "/login"), ("GET", "/login/oidc"), ("GET", "/login/oidc/callback")}
SIGNED_ROUTES = {
    ("GET", "/reports/{run}/{scope}/{code}/{path:path}"),
    ("POST", "/api/v1/login"),
    ("POST", "/api/v1/hooks/{source}"),
    ("POST", "/api/v1/callbacks/{token}"),
    ("GET", "/api/v1/uploads/manifests/{digest}/chunks"),
    ("GET", "/api/v1/uploads/manifests/{digest}/contents/{content}"),
    ("PUT", "/api/v1/uploads/manifests/{digest}/contents/{content}"),
    ("POST", "/api/v1/uploads/manifests/{digest}/missing"),
    ("GET", "/api/v1/uploads/manifests/{digest}/run-values"),
    ("PUT", "/api/v1/uploads/pieces/{name}"),
}
"""The routes that check a signature or a token in the request themselves. They never read a cookie."""
OPEN_ROUTES = {("GET", "/health"), ("GET", "/api/v1/login"), *SIGNED_ROUTES}


@cache
def list_routes() -> set[Route]:
    """Return the method and path pattern of every route of the REST API, its plug-ins and the web UI."""
    routes = [*iter_route_contexts([*_build_app([*_load_plugin_routers()]).routes, *get_web_app().routes])]
    assert not any(isinstance(route.original_route, WebSocketRoute) for route in routes)
    # A mounted application has no methods, and would hide its routes from these tests.
    assert all(route.methods for route in routes)
    return {(method, route.path) for route in routes for method in route.methods}


def list_protected_routes() -> set[Route]:
    return list_routes() - OPEN_ROUTES - LOGIN_ROUTES


def list_unsafe_routes() -> set[Route]:
    return {(method, path) for method, path in list_protected_routes() if method not in ("GET", "HEAD")}


async def collect_statuses(
    browser: httpx.AsyncClient, routes: set[Route], headers: Mapping[str, str] | None = None, *, value: str = "x"
) -> dict[Route, int]:
    """Request each route, with `value` for all parameters in its path."""
    statuses = {}
    for method, path in sorted(routes):
        async with browser.stream(method, re.sub(r"\{[^}]*\}", value, path), headers=headers) as response:
            assert not any(name.startswith("access-control-") for name in response.headers)
            statuses[method, path] = response.status_code
    return statuses


@pytest.fixture
async def client(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[AsyncClient]:
    """Provide a client of a gateway on a Unix socket, or with the parameter `tcp` of a gateway with a token."""
    is_tcp = getattr(request, "param", "") == "tcp"
    options = {"listen": f"http://127.0.0.1:{find_free_port()}", "token": TOKEN} if is_tcp else {}
    async with run_gateway(make_settings(tmp_path, **options)) as client:
        yield client


@pytest.fixture
async def anonymous(client: AsyncClient) -> AsyncIterator[httpx.AsyncClient]:
    async with make_browser((await client.create_login_url()).base_url) as browser:
        yield browser


@pytest.fixture
async def browser(client: AsyncClient) -> AsyncIterator[httpx.AsyncClient]:
    async with open_session(client) as browser:
        yield browser


def test_route_list_is_complete() -> None:
    assert {("POST", "/api/v1/runs"), ("POST", "/logout"), *LOGIN_ROUTES, *OPEN_ROUTES} <= list_routes()
    assert {route for route in list_unsafe_routes() if not route[1].startswith("/api/")} == {("POST", "/logout")}


@pytest.mark.parametrize("client", ["unix", "tcp"], indirect=True)
async def test_every_route_needs_credentials(anonymous: httpx.AsyncClient) -> None:
    # Other systems have exempted all paths that end like a public one.
    assert await collect_statuses(anonymous, list_protected_routes(), value="health") == dict.fromkeys(
        list_protected_routes(), 401
    )
    pages = {route for route in list_protected_routes() if route[0] == "GET" and not route[1].startswith("/api/")}
    assert await collect_statuses(anonymous, pages, NAVIGATION, value="login") == dict.fromkeys(pages, 303)
    assert await collect_statuses(anonymous, pages, {"Accept": "text/event-stream"}) == dict.fromkeys(pages, 401)
    assert all(400 <= status < 500 for status in (await collect_statuses(anonymous, SIGNED_ROUTES)).values())


async def test_paths_that_resemble_the_login_page_need_credentials(anonymous: httpx.AsyncClient) -> None:
    for path in ("/login/", "/login/%2e%2e/runs", "/x/login", "/LOGIN", "/runs?/login", "/static/x/app.css/x"):
        assert (await anonymous.get(path)).status_code == 401, path
    for authorization in ("Bearer", "Bearer x"):  # This gateway has no token that could match.
        assert (await anonymous.get("/api/v1/runs", headers={"Authorization": authorization})).status_code == 401


async def test_only_files_of_login_page_are_public(anonymous: httpx.AsyncClient) -> None:
    page = await anonymous.get("/login")
    assert set(re.findall(r'/static/\w+/([^"#]+)', page.text)) == PUBLIC_STATIC_FILES
    for name, content in load_static_files().items():
        is_public = name in PUBLIC_STATIC_FILES
        assert (await anonymous.get(f"/static/x/{name}")).status_code == (200 if is_public else 401), name
        assert not (is_public and re.search(rb"^@?import\b", content, re.MULTILINE)), f"{name} needs another file"


async def test_every_unsafe_route_needs_csrf_token_of_same_session(
    client: AsyncClient, browser: httpx.AsyncClient
) -> None:
    token = browser.headers.pop("X-CSRF-Token")
    assert await collect_statuses(browser, list_unsafe_routes()) == dict.fromkeys(list_unsafe_routes(), 403)
    body = {"workflow": WORKFLOW, "owner": "ada", "runs": [{}]}
    async with open_session(client) as other:
        for wrong in (other.headers["X-CSRF-Token"], token[:32], token + "00", "00" * 32, "not hexadecimal"):
            assert (await browser.post("/api/v1/runs", json=body, headers={"X-CSRF-Token": wrong})).status_code == 403
    assert (await client.list_runs()).runs == []
    assert (await browser.post("/api/v1/runs", json=body, headers={"X-CSRF-Token": token})).status_code == 202


async def test_every_unsafe_route_rejects_foreign_origin(client: AsyncClient, browser: httpx.AsyncClient) -> None:
    routes, own = {*list_unsafe_routes(), ("POST", "/login")}, browser.headers.pop("Origin")
    assert await collect_statuses(browser, routes, {"Origin": "http://evil.example"}) == dict.fromkeys(routes, 403)
    code = await create_code(client)
    for headers in (
        {},
        {"Origin": "null"},
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": f"{own}.evil.example"},
        {"Origin": own.replace("http:", "https:")},
        {"Sec-Fetch-Mode": "no-cors"},
        {"Sec-Fetch-Site": "same-site", "Origin": own},
        {"Sec-Fetch-Site": "none"},
    ):
        assert (await browser.post("/logout", headers=headers)).status_code == 403, headers
        assert (await browser.post("/login", json={"code": code}, headers=headers)).status_code == 403, headers
    assert (await browser.post("/logout", headers={"Sec-Fetch-Site": "same-origin"})).status_code == 204


@pytest.mark.parametrize("client", ["tcp"], indirect=True)
async def test_every_route_rejects_foreign_host_unless_there_is_a_token(browser: httpx.AsyncClient) -> None:
    routes, rebound = list_routes() - OPEN_ROUTES, {"Host": "evil.example", "Origin": "http://evil.example"}
    assert await collect_statuses(browser, routes, rebound) == dict.fromkeys(routes, 403)
    for host in ("localhost.evil.example", "127.0.0.1.evil.example:80", "evil.example@localhost", "localhost:x", ""):
        assert (await browser.get("/login", headers={"Host": host})).status_code == 403, host
    for host in ("localhost:9", "LOCALHOST", "[::1]:9", "10.0.0.1:9"):
        assert (await browser.get("/login", headers={"Host": host})).status_code == 200, host
    worker = {"Host": "gateway:8080", "Authorization": f"Bearer {TOKEN}"}
    assert (await browser.get("/api/v1/runs", headers=worker)).status_code == 200
    assert (await browser.get("/health", headers=rebound)).status_code == 200
    response = await browser.post("/api/v1/login-codes", json={}, headers=worker)
    assert (response.status_code, "WARRENER_PUBLIC_URL" in response.text) == (409, True)


async def test_cookie_is_ignored_with_bearer_token_but_not_with_proxy_login(browser: httpx.AsyncClient) -> None:
    assert (await browser.get("/api/v1/runs", headers={"Authorization": "Bearer wrong"})).status_code == 401
    assert (await browser.get("/api/v1/runs", headers={"Authorization": "Basic YTpi"})).status_code == 200


async def test_cookie_is_useless_after_logout(browser: httpx.AsyncClient) -> None:
    ((name, value),) = browser.cookies.items()
    stolen = {"Cookie": f'other={{"a": "b; {name}={value}; last'}  # Other programs set malformed cookies.
    assert (await browser.get("/api/v1/runs", headers=stolen)).status_code == 200
    assert (await browser.post("/logout")).status_code == 204
    assert not browser.cookies
    assert (await browser.get("/api/v1/runs", headers=stolen)).status_code == 401


async def test_session_cannot_create_login_codes(browser: httpx.AsyncClient) -> None:
    response = await browser.post("/api/v1/login-codes", json={})
    assert (response.status_code, "cannot create login codes" in response.text) == (403, True)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a socket to another user")
async def test_cookie_is_useless_to_another_user_of_the_host(browser: httpx.AsyncClient) -> None:
    ((name, value),) = browser.cookies.items()
    url = browser.base_url
    head = f"GET /api/v1/runs HTTP/1.1\r\nHost: {url.host}:{url.port}\r\nCookie: {name}={value}\r\n\r\n"
    for user, status in ((0, b"200"), (65534, b"401")):
        with socket.socket() as sock:
            os.fchown(sock.fileno(), user, -1)
            sock.connect((url.host, url.port))
            sock.sendall(head.encode())
            assert (await asyncio.to_thread(sock.recv, 100)).split()[1] == status


async def test_secrets_reach_neither_database_nor_log(tmp_path: Path) -> None:
    with capture_logs() as lines:
        async with run_gateway(make_settings(tmp_path)) as client, open_session(client) as browser:
            secrets = [await create_code(client), *browser.cookies.values(), browser.headers["X-CSRF-Token"]]
            await browser.post("/logout", headers={"Origin": "null"})
            stored = b"".join(path.read_bytes() for path in tmp_path.glob("*.db*"))
    assert b"login_codes" in stored
    assert any(line.get("reason") == "foreign origin" for line in lines)
    assert not [secret for secret in secrets if secret.encode() in stored or secret in str(lines)]


async def test_headers_of_pages_files_and_api(browser: httpx.AsyncClient) -> None:
    page = await browser.get("/login")
    style_sheet = await browser.get(re.findall(r'"(/static/\w+/app\.css)"', page.text)[0])
    api = await browser.get("/api/v1/runs")
    assert [response.headers["Cache-Control"] for response in (page, style_sheet, api)] == [
        "no-store",
        "public, max-age=31536000, immutable",
        "no-store",
    ]
    assert page.headers["Content-Encoding"] == style_sheet.headers["Content-Encoding"] == "gzip"
    assert page.headers["Content-Security-Policy"].startswith("default-src 'self';")
    assert api.headers["Content-Security-Policy"].startswith("default-src 'none';")
    for response in (page, style_sheet, api):
        assert "frame-ancestors 'none'" in response.headers["Content-Security-Policy"]
        assert "unsafe" not in response.headers["Content-Security-Policy"]
        assert response.headers["X-Content-Type-Options"] == "nosniff"
    # A token that stayed the same could be guessed from the sizes of compressed pages.
    first, second = await read_csrf_token(browser), await read_csrf_token(browser)
    assert not any(first[start : start + 16] in second for start in range(len(first) - 15))


async def test_files_of_runs_are_never_active_content(
    client: AsyncClient, browser: httpx.AsyncClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, settings = await client.submit(WORKFLOW), make_settings(tmp_path)
    async with open_store(settings.store_url) as store:
        await store.transact(lambda tx: tx._connection.execute(runs.update().values(site=settings.site)))
    files = workspace.open_store(SiteLayout(settings.site, settings.site_dir), "default")
    script, names = b"<script>alert(1)</script>", ("a.html", "a.svg", "a.js")
    manifest = Manifest(Entry(name, "file", 0o644, 0, len(script), files.add_bytes(script)) for name in names)
    monkeypatch.setattr(run_reader, "list_run_layers", lambda *_: [Layer(0, files.add_bytes(manifest.to_bytes()))])
    for name in names:
        headers = (await browser.get(f"/api/v1/runs/{run.id}/files/{name}", headers=NAVIGATION)).headers
        assert (headers["Content-Type"], headers["X-Content-Type-Options"]) == ("application/octet-stream", "nosniff")
        assert headers["Content-Disposition"].startswith("attachment;")
        assert headers["Content-Security-Policy"].startswith("default-src 'none';")


async def test_filters_are_never_sql(client: AsyncClient, browser: httpx.AsyncClient) -> None:
    await client.submit(WORKFLOW)
    for name in ListRunsRequest.model_fields:
        for attack in ("x' OR '1'='1", 'x") OR 1=1; DELETE FROM runs; --'):
            response = await browser.get("/api/v1/runs", params={name: attack})
            assert response.status_code in (404, 422) or response.json()["runs"] == [], name
    assert len((await client.list_runs()).runs) == 1


async def test_login_page_leads_back_to_requested_page_but_not_to_other_sites(anonymous: httpx.AsyncClient) -> None:
    page = "/runs/abc/tasks/a%20b%5B0%5D?attempt=2&q=%26%23"
    location = (await anonymous.get(page, headers=NAVIGATION)).headers["Location"]
    assert (urlsplit(location).path, parse_qs(urlsplit(location).query)) == ("/login", {"next": [page]})
    assert f'data-next="{page.replace("&", "&amp;")}"' in (await anonymous.get(location)).text
    for target in ("//evil.example", "/\\evil.example", "/\t/evil.example", "https://evil.example", "javascript:x"):
        assert 'data-next="/"' in (await anonymous.get("/login", params={"next": target})).text, target


@given(
    st.lists(st.sampled_from(["/", "/", "\\", "..", ".", "%2e", "%2E", "\t", "\n", "a", "?", "#", ":"])).map("".join)
)
@example("/%2e./other")
@example("/.\t./other")
def test_accepted_page_path_stays_below_base_path(path: str) -> None:
    if not is_page_path(path):
        return
    # This is how browsers read a URL, according to the WHATWG's standard.
    as_read = re.sub(r"(?i)%2e", ".", re.sub(r"[\t\n]", "", path).replace("\\", "/"))
    assert not as_read.startswith("//")
    assert urljoin("http://own/", f"/base{as_read}").startswith("http://own/base/")

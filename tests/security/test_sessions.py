"""Login codes and sessions end when they should, on every gateway that shares their database."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack
from datetime import timedelta
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest import mock

import httpx
import pytest
from sqlalchemy import func, select

from tests.support.browser_sessions import NAVIGATION, read_csrf_token
from tests.support.databases import NOW, POSTGRESQL, SHARDS, open_database
from warrener.core.errors import OverloadedError
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.tables import login_codes, sessions
from warrener_services.gateway.app import create_app
from warrener_services.gateway.callers import BUILT_IN_ADMIN
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.browsers import BrowserAccess, UiAddress
from warrener_services.gateway.middleware.request_limits import (
    MAX_STREAMS,
    MAX_STREAMS_PER_USER,
    EventStreamLimiter,
    RejectedRequestLogger,
)
from warrener_services.gateway.middleware.sessions import SessionBinding, SessionCredentials, SessionManager

OLD, NEW = "o" * 32, "n" * 32
URL = "http://localhost"
HOUR, SECOND = timedelta(hours=1), timedelta(seconds=1)
ON_BOTH_DATABASES = pytest.mark.parametrize("fleet", ["sqlite", POSTGRESQL], indirect=True)


class Fleet:
    """Gateways that share a database and a clock, and one browser that can visit each of them."""

    def __init__(self, store: Store, stack: AsyncExitStack) -> None:
        self.store, self.now, self._stack = store, NOW, stack
        self._cookies = httpx.Cookies().jar
        clock: Any = SimpleNamespace(now=lambda: self.now)
        self.context = GatewayContext(store, mock.Mock(), clock, Random(1), "gateway", shards=SHARDS)

    def add_gateway(self, tokens: str = OLD, public_url: str = "") -> httpx.AsyncClient:
        """Return the browser's connection to a new gateway."""
        authenticator = TokenAuthenticator(tokens)
        browsers = BrowserAccess(UiAddress(public_url), SessionManager(self.context, authenticator.accepted))
        app = create_app(self.context, tokens=authenticator, rejections=RejectedRequestLogger(), browsers=browsers)
        browser = httpx.AsyncClient(
            transport=httpx.ASGITransport(app),
            base_url=public_url or URL,
            cookies=self._cookies,
            headers={"Sec-Fetch-Site": "same-origin"},
        )
        self._stack.push_async_callback(browser.aclose)
        return browser

    async def count_rows(self) -> list[int]:
        """Return the numbers of login codes and sessions."""
        queries = [select(func.count()).select_from(table) for table in (login_codes, sessions)]
        return await self.store.read_raw(lambda connection: [connection.scalar(query) for query in queries])


@pytest.fixture
async def fleet(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Fleet]:
    kind = getattr(request, "param", "in memory")
    url = {"sqlite": f"sqlite:///{tmp_path / 'store.db'}"}.get(kind, kind)
    with open_database(request.getfixturevalue("postgresql_url") if kind == "postgresql" else url) as open_store:
        async with open_store() as store, AsyncExitStack() as stack:
            await store.migrate(shards=SHARDS)
            yield Fleet(store, stack)


async def create_code(gateway: httpx.AsyncClient, token: str = OLD) -> str:
    response = await gateway.post("/api/v1/login-codes", json={}, headers={"Authorization": f"Bearer {token}"})
    return response.json()["url"].partition("#code=")[2]


async def log_in(gateway: httpx.AsyncClient, code: str = "") -> bool:
    return (await gateway.post("/login", json={"code": code or await create_code(gateway)})).is_success


async def is_logged_in(gateway: httpx.AsyncClient, headers: dict[str, str] | None = None) -> bool:
    status = (await gateway.get("/api/v1/members", headers=headers)).status_code
    assert status in (200, 303, 401)
    return status == 200


@ON_BOTH_DATABASES
async def test_code_works_once_even_if_gateways_race_for_it(fleet: Fleet) -> None:
    gateways = [fleet.add_gateway() for _ in range(4)]
    code = await create_code(gateways[0])
    assert sum(await asyncio.gather(*(log_in(gateway, code) for gateway in gateways))) == 1
    assert not await log_in(gateways[0], code)
    assert all([await is_logged_in(gateway) for gateway in gateways])
    assert await fleet.count_rows() == [0, 1]


@ON_BOTH_DATABASES
async def test_codes_expire_after_a_day_and_expired_rows_are_deleted(fleet: Fleet) -> None:
    gateway = fleet.add_gateway()
    first, second = await create_code(gateway), await create_code(gateway)
    fleet.now += 24 * HOUR - SECOND
    assert await log_in(gateway, first)
    fleet.now += SECOND
    assert not await log_in(gateway, second)
    await create_code(gateway)
    assert await fleet.count_rows() == [1, 1]
    fleet.now += 2 * HOUR
    await create_code(gateway)
    assert await fleet.count_rows() == [2, 0]


@pytest.mark.sampled
@ON_BOTH_DATABASES
@pytest.mark.parametrize("headers", [NAVIGATION, {"Upgrade-Insecure-Requests": "1"}], ids=["secure", "plain HTTP"])
async def test_active_session_ends_after_twelve_hours(fleet: Fleet, headers: dict[str, str]) -> None:
    gateways = [fleet.add_gateway(), fleet.add_gateway()]
    await log_in(gateways[0])
    for hour in range(1, 13):
        fleet.now += HOUR
        assert await is_logged_in(gateways[hour % 2], headers) == (hour < 12)


@pytest.mark.parametrize("headers", [{"Sec-Fetch-Mode": "cors"}, {"Accept": "text/event-stream"}])
async def test_polling_and_streams_do_not_extend_session(fleet: Fleet, headers: dict[str, str]) -> None:
    await log_in(gateway := fleet.add_gateway())
    fleet.now += 2 * HOUR - SECOND
    assert await is_logged_in(gateway, headers)
    fleet.now += SECOND
    assert not await is_logged_in(gateway, headers)


@ON_BOTH_DATABASES
async def test_logout_reaches_other_gateways_within_five_seconds(fleet: Fleet) -> None:
    first, second = fleet.add_gateway(), fleet.add_gateway()
    await log_in(first)
    fleet.now += HOUR
    stolen = {"Cookie": "; ".join(f"{name}={value}" for name, value in first.cookies.items())}
    assert await is_logged_in(second, stolen)
    await first.post("/logout", headers={"X-CSRF-Token": await read_csrf_token(first)})
    await is_logged_in(second, stolen | NAVIGATION)  # Recording this activity must not bring the session back.
    fleet.now += 5 * SECOND
    assert not await is_logged_in(second, stolen)


async def test_new_login_replaces_cookie_but_keeps_other_tabs_working(fleet: Fleet) -> None:
    await log_in(gateway := fleet.add_gateway())
    other_tab = {"X-CSRF-Token": await read_csrf_token(gateway)}
    stolen = {"Cookie": "; ".join(f"{name}={value}" for name, value in gateway.cookies.items())}
    await log_in(gateway)
    fleet.now += 5 * SECOND
    assert not await is_logged_in(gateway, stolen)
    assert (await gateway.post("/logout", headers=other_tab)).status_code == 204


@pytest.mark.parametrize("token", [OLD, NEW], ids=["old", "new"])
async def test_sessions_and_codes_end_with_the_token_that_created_them(fleet: Fleet, token: str) -> None:
    during, after = fleet.add_gateway(f"{NEW},{OLD}"), fleet.add_gateway(NEW)
    unused = await create_code(during, token)
    assert await log_in(during, await create_code(during, token))
    assert await is_logged_in(fleet.add_gateway(f"{OLD},{NEW}"))
    assert await is_logged_in(after) == (token == NEW)
    assert await log_in(after, unused) == (token == NEW)


async def test_session_belongs_to_the_local_user_who_logged_in(fleet: Fleet) -> None:
    manager = SessionManager(fleet.context, [])
    session = await manager.log_in(
        (await manager.create_login_code(BUILT_IN_ADMIN, ""))[0], SessionBinding(URL, 1000), None
    )
    assert session is not None
    for user in (1000, 1001, 0, None):
        found = await manager.find(SessionCredentials(session.credentials.secret, SessionBinding(URL, user)))
        assert (found is not None) == (user == 1000)


async def test_stolen_cookie_does_not_work_at_another_name_of_the_gateway(fleet: Fleet) -> None:
    gateway, cookies = fleet.add_gateway(), {}
    for host in ("127.0.0.1:17000", "localhost:17000"):
        response = await gateway.post("/login", json={"code": await create_code(gateway)}, headers={"Host": host})
        cookies[host] = response.headers["Set-Cookie"].partition(";")[0].split("=")
    for host, (name, _) in cookies.items():
        for login_host, (_, secret) in cookies.items():
            assert await is_logged_in(gateway, {"Host": host, "Cookie": f"{name}={secret}"}) == (host == login_host)


async def test_requests_cost_one_read_in_two_seconds_and_one_write_a_minute(fleet: Fleet) -> None:
    await log_in(gateway := fleet.add_gateway())
    with (
        mock.patch.object(GatewayContext, "read", autospec=True, side_effect=GatewayContext.read) as read,
        mock.patch.object(GatewayContext, "write", autospec=True, side_effect=GatewayContext.write) as write,
    ):
        for _ in range(120):
            fleet.now += SECOND
            assert await is_logged_in(gateway, NAVIGATION)
        assert (read.call_count, write.call_count) == (60, 2)
        assert not await log_in(gateway, "0" * 32)
        assert write.call_count == 2


async def test_unavailable_database_does_not_log_anybody_out(fleet: Fleet) -> None:
    await log_in(fleet.add_gateway())
    restarted, fleet.context.shards = fleet.add_gateway(), None
    assert (await restarted.get("/runs", headers=NAVIGATION)).status_code == 503
    assert (await restarted.get("/login")).status_code == 200
    fleet.context.shards = SHARDS
    assert await is_logged_in(restarted)


async def test_cookie_is_restricted_to_its_installation(fleet: Fleet) -> None:
    cookies = []
    for url in ("", "https://example.org/tools/warrener", "https://example.org:8443/tools/warrener"):
        gateway = fleet.add_gateway(public_url=url)
        response = await gateway.post("/login", json={"code": await create_code(gateway)})
        cookies.append(response.headers["Set-Cookie"])
    assert len({cookie.partition("=")[0] for cookie in cookies}) == 3
    assert cookies[0].partition("; ")[2] == "Path=/; Max-Age=43200; HttpOnly; SameSite=Lax"
    assert cookies[1].partition("; ")[2] == "Path=/tools/warrener; Max-Age=43200; HttpOnly; SameSite=Lax; Secure"


def test_streams_are_limited_for_each_user_and_in_total() -> None:
    limiter = EventStreamLimiter()
    for _ in range(2):  # Closed streams no longer count.
        with ExitStack() as streams:
            for _ in range(MAX_STREAMS_PER_USER):
                streams.enter_context(limiter.admit("session"))
            with pytest.raises(OverloadedError, match="you have"):
                streams.enter_context(limiter.admit("session"))
            for _ in range(MAX_STREAMS - MAX_STREAMS_PER_USER):
                streams.enter_context(limiter.admit(None))
            with pytest.raises(OverloadedError, match="the gateway"):
                streams.enter_context(limiter.admit("another session"))

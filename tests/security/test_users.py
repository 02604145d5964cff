"""Users act only under their own names, and lose their access when it is revoked."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest import mock

import httpx
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import create_model

import warrener.api
from tests.support.browser_sessions import read_csrf_token
from tests.support.databases import POSTGRESQL, SHARDS, open_database
from tests.support.gateway import TOKEN, WORKFLOW, make_settings, run_gateway, set_run_state
from tests.support.servers.proxy import FaultyProxy
from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until
from warrener.api.base import RequestModel, attribute_requests_to
from warrener.client.async_client import AsyncClient
from warrener.core.errors import (
    ConflictError,
    ForbiddenError,
    InvalidRequestError,
    InvalidWorkflowError,
    NotFoundError,
    StoreUnavailableError,
)
from warrener.fs.threads import await_uninterruptibly
from warrener.model.users import MemberKind, hash_token, is_user_name
from warrener_services.alerts.delay_alerts import DelayAlertThresholds, RunDelayMonitor
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.store import open_store
from warrener_services.gateway.app import create_app
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware import request_limits, users
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.browsers import BrowserAccess, UiAddress
from warrener_services.gateway.middleware.request_guard import AsgiApp, Receive, RequestGuardMiddleware, Scope, Send
from warrener_services.gateway.middleware.request_limits import RejectedRequestLogger
from warrener_services.gateway.middleware.sessions import SessionManager
from warrener_services.gateway.runs import submission_admission

ON_BOTH_DATABASES = pytest.mark.parametrize("gateway", ["sqlite", POSTGRESQL], indirect=True)
REVOCATION_DELAY = timedelta(seconds=5 - users.CHECK_INTERVAL_S - users.WATCH_TIMEOUT_S)


class Gateway:
    """A gateway whose clock stands still until a test moves it."""

    def __init__(self, store: Store) -> None:
        self.store, self.now = store, datetime.now(UTC)
        clock: Any = SimpleNamespace(now=lambda: self.now)
        self.context = GatewayContext(store, mock.Mock(), clock, Random(1), "gateway", shards=SHARDS)
        browsers = BrowserAccess(UiAddress(), SessionManager(self.context, [TOKEN]))
        app = create_app(
            self.context, tokens=TokenAuthenticator(TOKEN), rejections=RejectedRequestLogger(), browsers=browsers
        )
        self.http = httpx.AsyncClient(
            transport=httpx.ASGITransport(app), base_url="http://localhost", headers={"Sec-Fetch-Site": "same-origin"}
        )

    async def call(self, token: str | None, route: str, status: int = 200, **body: Any) -> Any:
        """Send a request with a token, or else with the session, and check its status."""
        method, path = route.split()
        response = await self.http.request(method, f"/api/v1{path}", json=body or None, headers=token and bearer(token))
        assert response.status_code == status, response.text
        return response.json()

    async def create_code(self, token: str) -> dict[str, str]:
        return {"code": (await self.call(token, "POST /login-codes", 201, path="/"))["url"].partition("#code=")[2]}

    async def log_in(self, token: str) -> None:
        (await self.http.post("/login", json=await self.create_code(token))).raise_for_status()
        self.http.headers["X-CSRF-Token"] = await read_csrf_token(self.http)

    def guard(self, app: AsgiApp) -> RequestGuardMiddleware:
        api_tokens = users.ApiTokenAuthenticator(self.context)
        return RequestGuardMiddleware(
            app, tokens=TokenAuthenticator(TOKEN), rejections=RejectedRequestLogger(), api_tokens=api_tokens
        )


@pytest.fixture
async def gateway(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Gateway]:
    is_postgresql = getattr(request, "param", "") == "postgresql"
    url = request.getfixturevalue("postgresql_url") if is_postgresql else f"sqlite:///{tmp_path / 'store.db'}"
    with open_database(url) as open_test_store:
        async with open_test_store() as store:
            await store.migrate(shards=SHARDS)
            async with (created := Gateway(store)).http:
                yield created


def build_scope(token: str, method: str = "GET", path: str = "/api/v1/runs") -> Scope:
    headers = [(b"authorization", f"Bearer {token}".encode())]
    return {"type": "http", "method": method, "path": path, "headers": headers, "query_string": b""}


@pytest.mark.sampled
@ON_BOTH_DATABASES
@pytest.mark.parametrize("end", ["revoked", "expired", "disabled"])
async def test_token_ends_together_with_its_sessions_and_login_codes(gateway: Gateway, end: str) -> None:
    await gateway.call(TOKEN, "PUT /users/ada", admin=False)
    created = await gateway.call(TOKEN, "POST /tokens", 201, name="laptop", user="ada", lifetime="1h")
    await gateway.log_in(token := created["token"])
    unused = await gateway.create_code(token)
    assert token not in str(await gateway.store.read(lambda tx: tx.tokens.list_for_user("ada")))
    await gateway.call(f"wrn_{hash_token(token)}", "GET /me", 401)
    for credential in (token, None):
        assert (await gateway.call(credential, "GET /me")).items() >= {"user": "ada", "is_admin": False}.items()

    if end == "revoked":
        await gateway.call(token, f"DELETE /tokens/{created['id']}")
    elif end == "disabled":
        await gateway.call(TOKEN, "PATCH /users/ada", is_disabled=True)
        await gateway.call(TOKEN, "PATCH /users/ada", is_disabled=False)
    gateway.now += timedelta(hours=1) if end == "expired" else REVOCATION_DELAY
    for credential in (token, None):
        await gateway.call(credential, "GET /me", 401)
    assert (await gateway.http.post("/login", json=unused)).status_code == 403


@ON_BOTH_DATABASES
async def test_user_has_the_highest_of_own_and_group_roles(gateway: Gateway) -> None:
    token = await create_user(gateway.store, "ada", {"red": "submitter"}, oidc_groups='["/lab/staff"]')
    await gateway.call(TOKEN, "PUT /projects/default/members/group/ada", role="maintainer")
    await gateway.call(TOKEN, "PUT /projects/red/members/group/owners", role="maintainer")
    for granted, held in (("maintainer", "maintainer"), ("viewer", "submitter")):
        await gateway.call(TOKEN, "PUT /projects/red/members/group/%2Flab%2Fstaff", role=granted)
        gateway.now += REVOCATION_DELAY
        assert (await gateway.call(token, "GET /me"))["roles"] == {"red": held}
    await gateway.call(TOKEN, "DELETE /projects/red/members/user/ada")
    gateway.now += REVOCATION_DELAY
    assert [(one["name"], one["role"]) for one in await gateway.call(token, "GET /projects")] == [("red", "viewer")]
    await gateway.call(TOKEN, "PUT /projects/red/members/user/ada", 422, role="admin")
    await gateway.call(TOKEN, "PUT /projects/red/members/user/nobody", 404, role="viewer")


async def test_limited_token_and_its_session_cannot_get_more_permissions(gateway: Gateway) -> None:
    full = await create_user(gateway.store, "ada", {"red": "viewer", "blue": "viewer"}, is_admin=True)
    limited = await gateway.call(full, "POST /tokens", 201, name="ci", project="red")
    await gateway.log_in(limited["token"])
    for credential in (limited["token"], None):
        me = await gateway.call(credential, "GET /me")
        assert (me["is_admin"], me["roles"], me["project"]) == (False, {"red": "maintainer"}, "red")
        await gateway.call(credential, "POST /tokens", 403, name="longer", project="red")
        await gateway.call(credential, "POST /email-addresses", 403, address="eve@example.org", owner="eve")
        await gateway.call(credential, f"DELETE /tokens/{(await gateway.call(full, 'GET /me'))['token_id']}", 404)
        assert [item["id"] for item in await gateway.call(credential, "GET /tokens")] == [limited["id"]]


async def test_users_manage_only_their_own_tokens_and_see_only_their_own_address(gateway: Gateway) -> None:
    ada, bob = await create_user(gateway.store, "ada", {"red": "viewer"}), await create_user(gateway.store, "bob")
    await gateway.call(bob, "GET /tokens?user=ada", 403)
    await gateway.call(bob, "POST /tokens", 403, name="x", user="ada")
    await gateway.call(bob, "POST /tokens", 404, name="x", project="red")
    await gateway.call(bob, "POST /tokens", 422, name="x", lifetime="367d")
    await gateway.call(bob, f"DELETE /tokens/{(await gateway.call(ada, 'GET /me'))['token_id']}", 404)
    await gateway.call(ada, "POST /email-addresses", 403, address="ada@example.org", owner="ada")
    await gateway.call(TOKEN, "POST /email-addresses", address="ada@example.org", owner="ada")
    await gateway.call(bob, "POST /email-addresses", 403, address="bob@example.org", owner="ada")
    await gateway.call(bob, "DELETE /email-addresses/ada", 403)
    assert [len(await gateway.call(token, "GET /email-addresses")) for token in (ada, bob, TOKEN)] == [1, 0, 1]


async def test_cached_permissions_cannot_undo_their_own_removal(gateway: Gateway) -> None:
    token = await create_user(gateway.store, "ada", is_admin=True)
    await gateway.call(token, "PUT /users/ada", admin=False)
    await gateway.call(token, "PUT /users/ada", 403, admin=True)
    await gateway.call(token, "PATCH /users/ada", 403, is_disabled=False)
    await gateway.call(token, "PUT /projects/default/members/user/ada", 403, role="maintainer")
    await gateway.call(token, "DELETE /projects/default/members/user/bob", 403)
    await gateway.call(token, "POST /tokens", 403, name="another")


REVOCATIONS: dict[str, Callable[[Transaction], object]] = {
    "token": lambda tx: tx.tokens.delete_for_user("ada"),
    "role": lambda tx: tx.projects.delete_member("red", MemberKind.USER, "ada"),
}


@pytest.mark.parametrize("revoked", REVOCATIONS)
@pytest.mark.parametrize("content_type", [b"", b"text/event-stream", b"text/plain"], ids=["poll", "stream", "download"])
async def test_revocation_ends_idle_responses(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch, revoked: str, content_type: bytes
) -> None:
    monkeypatch.setattr(users, "CHECK_INTERVAL_S", 0.01)
    token, sent = await create_user(gateway.store, "ada", {"red": "viewer"}), mock.AsyncMock()

    async def route(_scope: Scope, _receive: Receive, send: Send) -> None:
        if content_type:
            await send({"type": "http.response.start", "status": 200, "headers": [(b"content-type", content_type)]})
        await gateway.store.transact(REVOCATIONS[revoked])
        gateway.now += REVOCATION_DELAY
        await asyncio.Event().wait()

    scope = build_scope(token) if content_type else build_scope(token, "POST", "/api/v1/runs/results")
    async with asyncio.timeout(60):
        await gateway.guard(route)(scope, mock.AsyncMock(), sent)
    assert sent.await_args_list[0].args[0]["status"] == (200 if content_type else {"token": 401, "role": 503}[revoked])
    assert sent.await_count == (1 if content_type == b"text/plain" else 2)  # A download must not look complete.


@ON_BOTH_DATABASES
async def test_revocation_reaches_another_gateway(gateway: Gateway) -> None:
    token = await create_user(gateway.store, "ada", {"red": "viewer"})
    async with (other := Gateway(gateway.store)).http:
        await other.log_in(token)
        token_id = (await other.call(token, "GET /me"))["token_id"]
        for route, status in (("DELETE /projects/red/members/user/ada", 404), (f"DELETE /tokens/{token_id}", 401)):
            await gateway.call(TOKEN, route)
            other.now += REVOCATION_DELAY
            for credential in (token, None):
                await other.call(credential, "GET /projects/red/members", status)


@pytest.mark.parametrize("gateway", [POSTGRESQL], indirect=True)
async def test_response_ends_while_the_database_hangs(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(users, "_CHECK_TIMEOUT_S", None)
    token, sent = await create_user(gateway.store, "ada"), asyncio.Queue[Any]()
    store: Any = gateway.store
    url, is_healed = await store.find_primary(), asyncio.Event()

    async def route(*_: Any) -> None:
        proxy.cut()
        other.now += REVOCATION_DELAY
        try:
            await other.context.read(lambda tx: tx.users.get("ada"))
        finally:  # The response must not wait for the cancellation.
            await await_uninterruptibly(asyncio.create_task(is_healed.wait()))

    async with FaultyProxy(url.port) as proxy, AsyncExitStack() as stack:
        other = Gateway(open_store(url.set(port=proxy.port).render_as_string(hide_password=False)))
        stack.push_async_callback(other.store.close)
        async with other.http, asyncio.TaskGroup() as tasks:
            tasks.create_task(other.guard(route)(build_scope(token), mock.AsyncMock(), sent.put))
            try:
                assert (await asyncio.wait_for(sent.get(), 60))["status"] == 503
            finally:
                proxy.heal()
                is_healed.set()


async def test_token_is_checked_again_after_a_slow_body(gateway: Gateway) -> None:
    scope = build_scope(await create_user(gateway.store, "ada"), "POST")
    scope["headers"] += [(b"content-length", b"2"), (b"content-type", b"application/json")]

    async def receive() -> dict[str, Any]:
        await gateway.store.transact(REVOCATIONS["token"])
        gateway.now += REVOCATION_DELAY
        return {"type": "http.request", "body": b"{}"}

    await gateway.guard(route := mock.AsyncMock())(scope, receive, sent := mock.AsyncMock())
    assert (route.await_count, sent.await_args_list[0].args[0]["status"]) == (0, 401)


async def test_flood_of_one_user_costs_one_read_and_leaves_room_for_others(gateway: Gateway) -> None:
    ada, bob = await create_user(gateway.store, "ada"), await create_user(gateway.store, "bob")
    outcomes, release = asyncio.Queue[int](), asyncio.Event()

    async def route(*_: Any) -> None:
        outcomes.put_nowait(200)
        await release.wait()

    async def send(event: Any) -> None:
        if "status" in event:
            outcomes.put_nowait(event["status"])

    guard = gateway.guard(route)
    with mock.patch.object(GatewayContext, "read", autospec=True, side_effect=GatewayContext.read) as read:
        async with asyncio.TaskGroup() as tasks:
            for token, count, expected in ((ada, request_limits.MAX_REQUESTS, {200, 429}), (bob, 1, {200})):
                for _ in range(count):
                    tasks.create_task(guard(build_scope(token), outcomes.get, send))
                assert {await outcomes.get() for _ in range(count)} == expected
            release.set()
    assert read.call_count == 2


async def test_unavailable_database_is_not_reported_as_invalid_token(gateway: Gateway) -> None:
    token, gateway.context.shards = await create_user(gateway.store, "ada"), None
    await gateway.call(token, "GET /me", 503)


def test_api_token_in_the_gateways_setting_is_not_its_own_token() -> None:
    assert TokenAuthenticator(f"wrn_{TOKEN},{TOKEN}").accepted == [TOKEN]


def test_every_request_model_replaces_a_stated_name() -> None:
    modules = [import_module(f"warrener.api.{module.name}") for module in iter_modules(warrener.api.__path__)]
    classes = {value for module in modules for value in vars(module).values() if isinstance(value, type)}
    models = [model for model in classes if issubclass(model, RequestModel) and "by" in model.model_fields]
    assert len(models) > 10
    with attribute_requests_to("ada"):
        for model in models:
            field = model.model_fields["by"]
            probe = create_model("Probe", by=(field.annotation, field))
            assert probe(by="bob").by == "ada", model
            assert field.is_required() or probe().by == "ada", model


@given(
    st.lists(st.text("ab-", min_size=1, max_size=3).filter(is_user_name), min_size=2, max_size=2, unique=True),
    st.text("ab-", min_size=1, max_size=7),
)
def test_service_account_never_gets_an_owner_of_another_user(names: list[str], requested: str) -> None:
    first, second = (ApiCaller(name, is_service_account=True) for name in names)
    for name in (requested, second.user, f"{second.user}--{requested}"):
        with suppress(InvalidRequestError):
            owner = first.resolve_owner(name)
            assert (first.owns(owner), second.owns(owner)) == (True, False)


Connect = Callable[..., Awaitable[AsyncClient]]


@pytest.fixture
async def connect(tmp_path: Path) -> AsyncIterator[Connect]:
    """Run a gateway, and yield a function that adds a maintainer of the project `red` and returns their client."""
    settings = make_settings(tmp_path)
    async with run_gateway(settings) as admin, AsyncExitStack() as stack:
        await admin.apply({"projects": {"red": {}}})

        async def add_user(name: str, project: str | None = None, **fields: bool) -> AsyncClient:
            await admin.apply({"users": {name: fields}})
            await admin.set_project_member("red", name, "maintainer")
            token = (await admin.request("create", "token", name="test", user=name)).token
            return await stack.enter_async_context(AsyncClient(settings.listen_url, token=token, project=project))

        yield add_user


async def test_owner_of_a_submission_is_verified(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    bob, root = await connect("bob"), await connect("root", "red", admin=True)
    portal = await connect("portal", service_account=True)
    trusted = await connect("trusted", service_account=True, impersonate=True)
    for client, owner, expected in (
        (bob, None, ("bob", None)),
        (portal, None, ("portal", None)),
        (portal, "bob", ("portal--bob", "portal")),
        (trusted, "ada", ("ada", "trusted")),
        (root, "carl", ("carl", "root")),
    ):
        run = await (await client.submit(WORKFLOW, owner=owner, key="same")).status()
        assert (run.owner, run.submitted_by, run.project) == (*expected, "red")
    for send in (bob.submit, bob.dry_run, bob.deploy):
        with pytest.raises(ForbiddenError, match="you are bob"):
            await send(WORKFLOW, owner="ada")
    monkeypatch.setattr(submission_admission, "_validate_with_cpu_limit", lambda *_: None)  # Use the subprocess.
    with pytest.raises(ForbiddenError, match="you are bob"):
        await bob.submit(WORKFLOW, owner="ada")
    with pytest.raises(NotFoundError, match="'default'"):
        await (await connect("eve", "default")).list_schedules()


async def test_nobody_runs_their_own_input_under_the_name_of_another(connect: Connect, tmp_path: Path) -> None:
    ada, bob, root = await connect("ada"), await connect("bob"), await connect("root", admin=True)
    original = await ada.submit(WORKFLOW)
    repeated = await bob.start_run("plots", source_run=original.id)
    assert [(await client.deploy(WORKFLOW)).owner for client in (ada, bob)] == ["ada", "ada"]
    for run in (repeated, await bob.trigger("plots")):
        assert (await bob.get_status(run.id)).owner == "bob"
    edited = {**WORKFLOW, "tasks": {"steal": {"argv": ["id"]}}}
    assert (await bob.deploy(edited, by="ada")).owner == "bob"
    assert {version.by for version in (await bob.get_schedule("plots")).versions} == {"ada", "bob"}

    await root.apply({"targets": {"hpc": {"account": "per owner", "accounts": {"ada": "ada42"}}}})
    for attempt in (
        partial(bob.change, params={"day": "x"}),
        partial(bob.drive, tasks=edited["tasks"]),
        partial(bob.skip, task="plot", succeeded=True, output="x"),
    ):
        with pytest.raises(ForbiddenError, match="personal account"):
            await attempt(original.id)
    async with open_store(make_settings(tmp_path).store_url) as store:
        await set_run_state(store, original.id, "failed")
    for attempt in (partial(bob.rerun, workflow=edited), partial(bob.rerun, params={"day": "x"})):
        with pytest.raises(ForbiddenError, match="personal account"):
            await attempt(original.id)


async def test_new_run_repeats_the_callers_own_definition(connect: Connect) -> None:
    ada, bob = await connect("ada"), await connect("bob")
    own = await ada.submit(WORKFLOW)
    await bob.submit({**WORKFLOW, "tasks": {"steal": {"argv": ["id"]}}})
    assert (await ada.get_workflow("plots")).source_run == own.id


IDENTITY = {"oidc_issuer": "https://old.example", "oidc_subject": "1"}


@pytest.mark.parametrize(
    ("before", "change", "status"),
    [
        ({"is_disabled": True}, {"is_disabled": False}, 401),  # The token was created during the disabling.
        ({}, {"is_disabled": False}, 200),
        ({}, IDENTITY, 200),
        (IDENTITY, IDENTITY, 200),
        (IDENTITY, {"default_project": "default"}, 200),
        (IDENTITY, IDENTITY | {"oidc_subject": "2"}, 401),
        (IDENTITY, {"oidc_issuer": "https://new.example", "oidc_subject": "2"}, 200),
    ],
)
async def test_token_outlasts_a_change_of_its_user_only_if_the_same_person_kept_access(
    gateway: Gateway, before: dict[str, Any], change: dict[str, Any], status: int
) -> None:
    token = await create_user(gateway.store, "ada", **before)
    await gateway.call(TOKEN, "PATCH /users/ada", **change)
    await gateway.call(token, "GET /me", status)


async def test_nobody_acts_for_a_disabled_user(connect: Connect) -> None:
    ada, root = await connect("ada"), await connect("root", admin=True)
    portal = await connect("portal", service_account=True, impersonate=True)
    await ada.deploy(WORKFLOW)
    await root.request("update", "user/ada", is_disabled=True)
    with pytest.raises(ForbiddenError, match="ada is disabled"):
        await portal.submit(WORKFLOW, owner="ada")
    with pytest.raises(ConflictError, match="ada is disabled"):
        await portal.deploy(WORKFLOW)
    assert (await portal.deploy(WORKFLOW, owner="portal")).owner == "portal"


async def test_cancellation_names_its_user(gateway: Gateway) -> None:
    token = await create_user(gateway.store, "ada", {"red": "submitter"})
    async with asyncio.TaskGroup() as tasks:
        writing = tasks.create_task(gateway.context.submission_writer.run())
        run = (await gateway.call(token, "POST /runs", 202, workflow=WORKFLOW))["runs"][0]["id"]
        writing.cancel()
    await gateway.call(token, f"POST /runs/{run}/cancel", 202)
    (command,) = await gateway.store.read(lambda tx: tx.commands.list_by_run(run))
    assert command.actor == "ada"


async def test_leaving_a_project_applies_to_the_next_request(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    async def advance_clock() -> None:
        gateway.now += users.CACHE_LIFETIME

    monkeypatch.setattr("warrener_services.gateway.routes.users.wait_for_cached_callers", advance_clock)
    bob = await create_user(gateway.store, "bob", {"default": "submitter"})
    await gateway.call(bob, "DELETE /me/projects/default")
    assert (await gateway.call(bob, "GET /me"))["roles"] == {}


@pytest.mark.parametrize("seed", range(3))
async def test_only_the_user_or_an_administrator_changes_the_default_project(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr("warrener_services.gateway.kinds.users.CACHE_LIFETIME", timedelta())
    rng, projects = Random(seed), ["default", "north", "south"]
    eve = await create_user(gateway.store, "eve", dict.fromkeys(projects, "maintainer"))
    bob = await create_user(gateway.store, "bob", default_project=None)
    chosen, groups, members = "", [], {"user/bob": set[str](), "group/staff": set[str]()}

    for step in range(50):
        project, member = rng.choice(projects), rng.choice([*members])
        path, direct = f"/projects/{project}/members/{member}", members["user/bob"]
        inherited = members["group/staff"] if groups else set()
        # At first only others act, so that they meet a user who has never had a project.
        match rng.choice(["grant", "grant", "remove", "log in", *["admin", "set", "use", "leave"] * (step >= 10)]):
            case "grant" | "admin" as action:
                await gateway.call(TOKEN if action == "admin" else eve, f"PUT {path}", role="submitter")
                members[member].add(project)
                chosen = chosen or (project if (action, member) == ("admin", "user/bob") else "")
            case "remove":
                await gateway.call(eve, f"DELETE {path}", 200 if project in members[member] else 404)
                members[member].discard(project)
            case "log in":
                groups = [] if groups else ["staff"]
                await gateway.store.transact(lambda tx, new=groups: tx.users.update("bob", oidc_groups=json.dumps(new)))
            case "set":
                await gateway.call(eve, "PATCH /users/bob", 403, default_project=project)
                await gateway.call(TOKEN, "PATCH /users/bob", default_project=(chosen := project))
            case "use":
                status = 200 if project in direct | inherited else 404
                await gateway.call(bob, "PUT /me/default-project", status, project=project)
                chosen = project if status == 200 else chosen
            case "leave":
                status = 409 if project in inherited else 200 if project in direct else 404
                await gateway.call(bob, f"DELETE /me/projects/{project}", status)
                direct -= {project} - inherited
                chosen = "" if (status, chosen) == (200, project) else chosen

        gateway.now += users.CACHE_LIFETIME
        roles = direct | (members["group/staff"] if groups else set())
        identity = await gateway.call(bob, "GET /me")
        assert (identity["project"], {*identity["roles"]}) == (chosen, roles)
        await gateway.call(bob, "GET /datasets", 200 if chosen in roles else 404)
        if roles and chosen not in roles:
            assert "warrener auth use" in str(await gateway.call(bob, "POST /runs", 404, workflow=WORKFLOW))


async def test_token_warns_its_user_and_the_administrators_before_it_expires(gateway: Gateway) -> None:
    await gateway.call(TOKEN, "PUT /users/ada", admin=True)
    created = await gateway.call(TOKEN, "POST /tokens", 201, name="laptop", user="ada", lifetime="30d")
    monitor, seen = RunDelayMonitor(gateway.store, DelayAlertThresholds), []
    for days in (22, 2):
        gateway.now += timedelta(days=days)
        response = await gateway.http.get("/api/v1/me", headers=bearer(created["token"]))
        kinds = [alert.kind for alert, _ in await monitor.poll(gateway.now) if not alert.resolved]
        seen.append(("warrener-warning" in response.headers, kinds))
    assert seen == [(False, []), (True, ["token-expiring"])]
    assert response.headers["warrener-warning"].startswith(f"the token {created['id']} expires at")


async def test_users_never_see_the_address_of_the_database() -> None:
    async with open_store("postgresql://operator:x@127.0.0.1:1/db", is_public=True) as store:
        with pytest.raises(StoreUnavailableError, match=r"^the database is not available; [a-z ,']+$"):
            await store.now()


async def test_connection_that_the_database_has_closed_fails_no_request(postgresql_url: str) -> None:
    async with open_store(postgresql_url) as store, open_store(postgresql_url) as other:
        await store.migrate(shards=SHARDS)
        session = await store.read_raw(lambda it: it.connection.driver_connection)
        await other.read_raw(lambda it: it.exec_driver_sql(f"SELECT pg_terminate_backend({session.get_server_pid()})"))
        await wait_until(session.is_closed)
        assert await store.read(lambda tx: tx.file_references.sum_usage("lab", datetime.now(UTC))) == {}


async def test_submitter_is_told_of_the_limits_of_the_project(connect: Connect) -> None:
    bob, root = await connect("bob"), await connect("root", admin=True)
    await root.apply({"projects": {"red": {"members": {"bob": "submitter"}}}})
    assert "priority 9 is lowered" in (await bob.submit(WORKFLOW, task_class="urgent")).note
    await root.apply({"projects": {"red": {"members": {"bob": "submitter"}, "quotas": {"active_runs": 0}}}})
    with pytest.raises(InvalidWorkflowError, match="red has 1 unfinished runs, and the quota active_runs is 0"):
        await bob.submit(WORKFLOW)
    assert (await root.submit(WORKFLOW, priority=9)).note == ""

"""Single sign-on with real providers. Every login starts at one gateway and ends at another."""

from __future__ import annotations

import asyncio
import base64
import json
import secrets
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest import mock

import httpx
import pytest
from bs4 import BeautifulSoup
from joserfc import jws, jwt
from joserfc.jwk import OctKey, RSAKey
from structlog.testing import capture_logs

from tests.support.databases import POSTGRESQL, SHARDS
from tests.support.servers.oidc import GlewlwydServer, OidcServer, VaultServer
from tests.support.servers.process import HOST, find_free_port
from tests.support.users import bearer, create_user
from warrener.api.login import compute_login_challenge
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.rows.users import ProjectMemberRow
from warrener_services.control_plane.db.store import open_store
from warrener_services.gateway.app import create_app
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.browsers import BrowserAccess, UiAddress
from warrener_services.gateway.middleware.request_limits import RejectedRequestLogger
from warrener_services.gateway.middleware.sessions import SessionManager
from warrener_services.gateway.oidc.logins import SingleSignOn
from warrener_services.gateway.oidc.provider import OidcProvider

pytestmark = pytest.mark.oidc

URL = "https://example.org/warrener"
VERIFIER = "v" * 43
ON_BOTH_PROVIDERS = pytest.mark.parametrize("provider", ["glewlwyd", "vault"], indirect=True)


class Fleet:
    """Two gateways that share only a database and a clock, and a browser that visits both."""

    def __init__(self, store: Store, provider: OidcServer, stack: AsyncExitStack) -> None:
        self.store, self.provider, self._stack = store, provider, stack
        self.elapsed = timedelta()
        self.cookies = httpx.Cookies().jar
        self.settings = provider.register_client(URL)
        self.restart()

    def restart(self, **overrides: str) -> None:
        settings = Settings.read(public_url=URL, **self.settings | overrides)
        self.first, self.second = self._start_gateway(settings), self._start_gateway(settings)

    def _start_gateway(self, settings: Settings) -> httpx.AsyncClient:
        clock: Any = SimpleNamespace(now=lambda: datetime.now(UTC) + self.elapsed)
        context = GatewayContext(self.store, mock.Mock(), clock, Random(1), "gateway", shards=SHARDS)
        tokens = TokenAuthenticator(secrets.token_hex(16))
        sessions = SessionManager(context, tokens.accepted)
        browsers = BrowserAccess(UiAddress(URL), sessions, SingleSignOn(context, settings))
        app = create_app(context, tokens=tokens, rejections=RejectedRequestLogger(), browsers=browsers)
        browser = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url=URL, cookies=self.cookies)
        self._stack.push_async_callback(browser.aclose)
        return browser

    async def visit_provider(self, login: str = "ada", **query: str) -> httpx.URL:
        """Start a login, and return the address to which the provider sends the browser back."""
        started = await self.first.get("/login/oidc", params=query)
        assert started.status_code == 303, read_text(started)
        return httpx.URL(self.provider.authorize(started.headers["location"], login))

    async def log_in(self, login: str = "ada", **query: str) -> httpx.Response:
        return await self.second.get(await self.visit_provider(login, **query))

    async def get_identity(self, token: str = "") -> Any:
        """Return the user and the roles of a token or of the browser, or `None` if the gateway rejects it."""
        response = await self.first.get("/api/v1/me", headers=bearer(token) if token else {})
        return None if response.status_code == 401 else (response.json()["user"], response.json()["roles"])

    async def create_cli_code(self) -> str:
        return read_text(await self.log_in(challenge=compute_login_challenge(VERIFIER)), "#login-code")

    async def redeem(self, code: str, verifier: str = VERIFIER) -> httpx.Response:
        return await self.first.post("/api/v1/login", json={"code": code, "verifier": verifier})

    async def assert_refused(self, response: httpx.Response, reason: str) -> None:
        assert response.status_code == 403
        assert reason in read_text(response)
        assert await self.get_identity() is None


def read_text(response: httpx.Response, selector: str = "[role=alert]") -> str:
    element = BeautifulSoup(response.text, "html.parser").select_one(selector)
    assert element is not None, response.text
    return element.get_text().strip()


@pytest.fixture
def provider(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> OidcServer:
    server: OidcServer = request.getfixturevalue(getattr(request, "param", "glewlwyd"))
    if isinstance(server, VaultServer):
        monkeypatch.setenv("SSL_CERT_FILE", str(server.ca_file))
    server.set_user("ada", groups=["chemists", "choir"])
    return server


@pytest.fixture
async def fleet(request: pytest.FixtureRequest, provider: OidcServer, tmp_path: Path) -> AsyncIterator[Fleet]:
    is_postgresql = getattr(request, "param", "") == "postgresql"
    url = request.getfixturevalue("postgresql_url") if is_postgresql else f"sqlite:///{tmp_path / 'store.db'}"
    async with open_store(url) as store, AsyncExitStack() as stack:
        await store.migrate(shards=SHARDS)
        member = ProjectMemberRow("default", "group", "chemists", "submitter")
        await store.transact(lambda tx: tx.projects.set_member(member))
        yield Fleet(store, provider, stack)


ADA = ("ada", {"default": "submitter"})


@ON_BOTH_PROVIDERS
async def test_login_gives_roles_of_groups_and_opens_requested_page(fleet: Fleet) -> None:
    callback = await fleet.visit_provider(next="/runs?state=failed")
    (cookie,) = fleet.cookies
    assert (cookie.path, cookie.secure) == ("/warrener/login/oidc/callback", True)
    assert cookie.has_nonstandard_attr("HttpOnly")
    assert (await fleet.second.get(callback)).headers["location"] == f"{URL}/runs?state=failed"
    assert await fleet.get_identity() == ADA
    assert cookie.name not in fleet.first.cookies


@pytest.mark.parametrize("provider", ["vault"], indirect=True)
async def test_provider_with_untrusted_certificate_is_refused(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SSL_CERT_FILE")
    fleet.restart()
    response = await fleet.first.get("/login/oidc")
    assert response.status_code == 503
    assert "certificate" in read_text(response)


async def test_login_cannot_avoid_the_audit_log_as_a_live_page(fleet: Fleet) -> None:
    headers, callback = bearer(await create_user(fleet.store, "eve")), await fleet.visit_provider()
    (cookie,) = fleet.cookies
    headers["Cookie"] = f"{cookie.name}={cookie.value}"
    response = await fleet.second.get("/live", params={"page": callback.raw_path.decode()}, headers=headers)
    assert await fleet.store.read(lambda tx: tx.users.get("ada")) is None
    assert response.json()["status"] == 403


async def test_login_never_redirects_to_another_site(fleet: Fleet) -> None:
    for page in ("//evil.example", "@evil.example", "https://evil.example", "/\\evil.example", "/../other"):
        assert (await fleet.log_in(next=page)).headers["location"] == f"{URL}/"


@pytest.mark.parametrize("fleet", ["sqlite", POSTGRESQL], indirect=True)
async def test_simultaneous_logins_create_one_user_and_use_a_code_once(fleet: Fleet) -> None:
    callbacks = [await fleet.visit_provider() for _ in range(2)]
    responses = await asyncio.gather(fleet.first.get(callbacks[0]), fleet.second.get(callbacks[1]))
    assert [response.status_code for response in responses] == [303, 303]
    code = await fleet.create_cli_code()
    redeemed = await asyncio.gather(*(fleet.redeem(code) for _ in range(4)))
    assert sorted(response.status_code for response in redeemed) == [201, 403, 403, 403]


@ON_BOTH_PROVIDERS
async def test_callback_works_only_in_the_browser_that_started_the_login(fleet: Fleet) -> None:
    stolen = await fleet.visit_provider()
    fleet.cookies.clear()
    own = await fleet.visit_provider()
    await fleet.assert_refused(await fleet.second.get(stolen), "another browser")
    for state in ("", "ä", own.params["state"][:-1]):
        await fleet.assert_refused(await fleet.second.get(own.copy_set_param("state", state)), "another browser")
    injected = own.copy_set_param("code", stolen.params["code"])
    await fleet.assert_refused(await fleet.second.get(injected), "has refused the gateway's request")


@ON_BOTH_PROVIDERS
async def test_callback_cannot_be_replayed_even_with_its_cookie(fleet: Fleet) -> None:
    callback = await fleet.visit_provider()
    (cookie,) = fleet.cookies
    assert (await fleet.second.get(callback)).status_code == 303
    fleet.cookies.clear()
    fleet.cookies.set_cookie(cookie)
    await fleet.assert_refused(await fleet.first.get(callback), "has refused the gateway's request")


async def log_in_with_id_token(fleet: Fleet, change: Callable[[str], str | None]) -> httpx.Response:
    """Log in as a new browser, and change the real ID token on its way from the provider to the gateway."""
    fetch = OidcProvider._fetch_tokens

    async def intercept(*args: Any) -> dict[str, Any]:
        tokens = await fetch(*args)
        return tokens | {"id_token": change(tokens["id_token"])}

    fleet.cookies.clear()
    with mock.patch.object(OidcProvider, "_fetch_tokens", intercept):
        return await fleet.log_in()


def sign_again(key: Any, algorithm: str = "RS256", **changes: Any) -> Callable[[str], str]:
    """Return a function that changes the claims of a token and signs it. `None` removes a claim."""

    def change(token: str) -> str:
        parsed = jws.extract_compact(token.encode())
        claims = {name: value for name, value in (json.loads(parsed.payload) | changes).items() if value is not None}
        return jwt.encode({**parsed.headers(), "alg": algorithm}, claims, key)

    return change


async def test_id_token_with_wrong_claim_is_rejected(fleet: Fleet, glewlwyd: GlewlwydServer) -> None:
    assert (await log_in_with_id_token(fleet, sign_again(glewlwyd.key))).status_code == 303
    now = int(datetime.now(UTC).timestamp())
    wrong_values: dict[str, list[Any]] = {
        "iss": [None, "https://evil.example", f"{glewlwyd.issuer}/"],
        "aud": [None, "another-client", ["another-client"], []],
        "azp": ["another-client"],
        "exp": [None, now - 120, 0, "never"],
        "nonce": [None, "", "0" * 64],
        "sub": [None, "", 7, "a\x00", "a" * 300],
        "at_hash": ["AAAA"],
    }
    for claim, values in wrong_values.items():
        for value in values:
            response = await log_in_with_id_token(fleet, sign_again(glewlwyd.key, **{claim: value}))
            assert response.status_code == 403, (claim, value)
            await fleet.assert_refused(response, claim)


async def test_forged_id_token_is_rejected(fleet: Fleet, glewlwyd: GlewlwydServer) -> None:
    unsigned = base64.urlsafe_b64encode(b'{"alg": "none"}').decode()
    forgeries: list[Callable[[str], str | None]] = [
        sign_again(RSAKey.generate_key(2048)),
        sign_again(OctKey.import_key(fleet.settings["oidc_client_secret"]), "HS256"),
        lambda token: f"{unsigned}.{token.split('.')[1]}.",
        lambda token: token.rpartition(".")[0] + ".",
        lambda token: sign_again(glewlwyd.key, sub="root")(token).rpartition(".")[0] + "." + token.rpartition(".")[2],
        lambda _: "not a token",
        lambda _: None,
    ]
    for forge in forgeries:
        await fleet.assert_refused(await log_in_with_id_token(fleet, forge), "ID token is invalid")


@ON_BOTH_PROVIDERS
async def test_real_id_token_is_rejected_if_replayed_expired_or_for_another_client(fleet: Fleet) -> None:
    seen: list[str] = []

    def replay_first(token: str) -> str:
        seen.append(token)
        return seen[0]

    assert (await log_in_with_id_token(fleet, replay_first)).status_code == 303
    await fleet.assert_refused(await log_in_with_id_token(fleet, replay_first), "nonce")
    assert await fleet.get_identity(seen[0]) is None
    fleet.restart(**fleet.provider.register_client(URL))
    await fleet.assert_refused(await log_in_with_id_token(fleet, replay_first), "aud")
    fleet.elapsed = timedelta(days=2)
    await fleet.assert_refused(await fleet.log_in(), "expired")


async def test_missing_claims_come_from_user_info_of_same_subject(fleet: Fleet, glewlwyd: GlewlwydServer) -> None:
    await log_in_with_id_token(fleet, sign_again(glewlwyd.key, groups=None, preferred_username=None))
    assert await fleet.get_identity() == ADA
    response = await log_in_with_id_token(fleet, sign_again(glewlwyd.key, groups=None, sub="another"))
    await fleet.assert_refused(response, "does not belong")


@pytest.mark.parametrize(
    ("claims", "expected"),
    [
        ({"email": "ada@example.org", "email_verified": True}, {"ada": "ada@example.org"}),
        ({"email": "ada@example.org", "email_verified": False}, {}),
        ({"email": "ada@example.org"}, {}),
        ({"email": "ada@example.org", "xms_edov": True}, {"ada": "ada@example.org"}),
        ({"email": "ada@example.org", "xms_edov": False}, {}),
        ({"email": "ada@example.org", "xms_edov": True, "email_verified": False}, {}),
        ({"email": "ada@example.org\nBcc: eve@example.org", "email_verified": True}, {}),
    ],
)
async def test_login_stores_only_a_valid_and_verified_email_address(
    fleet: Fleet, glewlwyd: GlewlwydServer, claims: dict[str, Any], expected: dict[str, str]
) -> None:
    await log_in_with_id_token(fleet, sign_again(glewlwyd.key, **claims))
    assert await fleet.get_identity() == ADA
    assert await fleet.store.read(lambda tx: tx.email_addresses.get_by_owners(["ada"])) == expected


async def test_groups_claim_may_be_nested_or_a_single_name(fleet: Fleet, glewlwyd: GlewlwydServer) -> None:
    fleet.restart(oidc_groups_claim="realm.roles")
    for roles, expected in [(["chemists", {}, "\x00"], ADA), ("chemists", ADA), ({"chemists": 1}, ("ada", {}))]:
        await log_in_with_id_token(fleet, sign_again(glewlwyd.key, realm={"roles": roles}))
        assert await fleet.get_identity() == expected


@pytest.mark.parametrize("provider", ["vault"], indirect=True)
async def test_login_works_right_after_key_rotation(fleet: Fleet, vault: VaultServer) -> None:
    for _ in range(3):
        assert (await fleet.log_in()).status_code == 303
        vault.rotate_key()


@ON_BOTH_PROVIDERS
async def test_name_never_selects_an_existing_user(fleet: Fleet) -> None:
    await create_user(fleet.store, "root", is_admin=True)
    await fleet.log_in()
    fleet.cookies.clear()
    for reason, names in {"already exists": ("root", "ADA"), "no usable": ("local", "portal--ada", "_bob")}.items():
        for name in names:
            fleet.provider.set_user("mallory", name=name)
            await fleet.assert_refused(await fleet.log_in("mallory"), reason)
    fleet.provider.set_user("ada", name="root", groups=["chemists"])
    await fleet.log_in()
    assert await fleet.get_identity() == ADA


async def test_same_subject_at_another_issuer_is_another_person(fleet: Fleet) -> None:
    await fleet.log_in()
    fleet.cookies.clear()
    await fleet.store.transact(lambda tx: tx.users.update("ada", oidc_issuer="https://former.example"))
    await fleet.assert_refused(await fleet.log_in(), "already exists")


async def test_disabled_user_can_neither_log_in_nor_redeem_a_code(fleet: Fleet) -> None:
    code = await fleet.create_cli_code()
    await fleet.store.transact(lambda tx: tx.users.update("ada", is_disabled=True))
    await fleet.assert_refused(await fleet.log_in(), "is disabled")
    assert (await fleet.redeem(code)).status_code == 403


@ON_BOTH_PROVIDERS
async def test_removed_group_ends_for_all_credentials_at_next_login(fleet: Fleet) -> None:
    await fleet.log_in()
    token = await create_user(fleet.store, "ada")
    assert await fleet.get_identity(token) == await fleet.get_identity() == ADA
    fleet.provider.set_user("ada", groups=[])
    await fleet.create_cli_code()
    fleet.elapsed = timedelta(seconds=5)
    assert await fleet.get_identity(token) == await fleet.get_identity() == ("ada", {})


async def test_no_credential_keeps_groups_beyond_login_lifetime(fleet: Fleet) -> None:
    fleet.restart(oidc_login_lifetime="1h")
    await fleet.log_in()
    login_token = (await fleet.redeem(await fleet.create_cli_code())).json()["token"]
    credentials = ("", login_token, await create_user(fleet.store, "ada", {"physics": "viewer"}))
    fleet.elapsed = timedelta(minutes=50)
    both = ("ada", {"default": "submitter", "physics": "viewer"})
    assert [await fleet.get_identity(token) for token in credentials] == [both] * 3
    fleet.elapsed = timedelta(hours=1)
    assert [await fleet.get_identity(token) for token in credentials] == [None, None, ("ada", {"physics": "viewer"})]


async def test_cli_code_needs_its_verifier_and_expires(fleet: Fleet) -> None:
    code, late = await fleet.create_cli_code(), await fleet.create_cli_code()
    assert (await fleet.redeem(code, compute_login_challenge(VERIFIER))).status_code == 403
    as_link = await fleet.first.post("/login", json={"code": code}, headers={"Sec-Fetch-Site": "same-origin"})
    assert as_link.status_code == 403
    assert await fleet.get_identity() is None
    assert await fleet.get_identity((await fleet.redeem(code)).json()["token"]) == ADA
    fleet.elapsed = timedelta(minutes=10)
    assert (await fleet.redeem(late)).status_code == 403


@ON_BOTH_PROVIDERS
async def test_provider_errors_are_quoted_without_the_client_secret(fleet: Fleet) -> None:
    state = (await fleet.visit_provider()).params["state"]
    query = {"state": state, "error": "access_denied", "error_description": "<b>no</b>"}
    await fleet.assert_refused(await fleet.second.get("/login/oidc/callback", params=query), "access_denied: <b>no</b>")
    fleet.restart(oidc_client_secret="wrong-canary")
    with capture_logs() as logs:
        response = await fleet.log_in()
    await fleet.assert_refused(response, "_client")
    assert "_client" in str(logs)
    assert "canary" not in response.text + str(logs)


async def test_link_after_a_failure_repeats_the_same_login(fleet: Fleet) -> None:
    query = {"next": "/runs?state=failed", "challenge": compute_login_challenge(VERIFIER)}
    failure = await fleet.second.get((await fleet.visit_provider(**query)).copy_remove_param("code"))
    (link,) = BeautifulSoup(failure.text, "html.parser").select("a.button")
    assert link["href"] == str(httpx.URL(f"{URL}/login/oidc", params=query))


async def test_unusable_provider_affects_only_new_logins(fleet: Fleet) -> None:
    await fleet.log_in()
    issuers = {f"http://{HOST}:{find_free_port()}": "cannot reach", f"{fleet.provider.issuer}/": "exactly the same"}
    for issuer, reason in issuers.items():
        fleet.restart(oidc_issuer=issuer)
        response = await fleet.first.get("/login/oidc")
        assert response.status_code == 503
        assert reason in read_text(response)
        assert await fleet.get_identity() == ADA


async def test_gateway_refuses_incomplete_or_insecure_settings(fleet: Fleet) -> None:
    invalid = [
        ("oidc_client_secret", ""),
        ("oidc_issuer", "login.example.org"),
        ("oidc_issuer", "http://login.example.org"),
        ("ui_listen", "off"),
    ]
    for name, value in invalid:
        with pytest.raises(InvalidSettingsError, match=f"WARRENER_{name.upper()}"):
            fleet.restart(**{name: value})

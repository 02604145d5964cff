"""Turn an identity at the provider into a user, and a browser's login into a token for `warrener auth login`.

`warrener auth login` uses the same flow as the web UI, so the provider needs only one client. The command puts the
digest of a random verifier into the link. The last page shows a one-time code, which the command exchanges for an API
token together with the verifier. The code travels from the browser to the terminal, so somebody who makes a victim open
their own link gains nothing unless the victim also sends them the code.
"""

from __future__ import annotations

import json
import re
import secrets
from datetime import datetime, timedelta

import structlog
from cachetools import TTLCache

from warrener.api.login import LoginTokenView, compute_login_challenge
from warrener.config.settings import GatewaySettings
from warrener.config.transport_security import check_url
from warrener.core.errors import ForbiddenError, InvalidSettingsError
from warrener.model.users import MAX_TOKENS_PER_USER, hash_token, is_user_name
from warrener.plugins import require_extra
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.sessions import LoginCodeRow
from warrener_services.control_plane.db.rows.users import UserRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.oidc.email_addresses import store_email_address
from warrener_services.gateway.oidc.models import LOGIN_TIMEOUT, Identity, LoginRejectedError, PendingLogin
from warrener_services.gateway.state.audit import set_audit_user

log = structlog.get_logger(__name__)

_MAX_LOGGED_FAILURES_PER_MINUTE = 20
_INVALID_CODE = "this code has been used, has expired, or belongs to another login; run `warrener auth login` again"


class SingleSignOn:
    """Logs users in through the provider. Every coroutine raises `UnavailableError` if it cannot use the database."""

    def __init__(self, gateway: GatewayContext, settings: GatewaySettings) -> None:
        """Check the settings, without contacting the provider. Raise `InvalidSettingsError` if they cannot work."""
        _check_settings(settings)
        require_extra("oidc", "WARRENER_OIDC_ISSUER: single sign-on", "authlib", "joserfc")
        from warrener_services.gateway.oidc.provider import OidcProvider

        self.provider = OidcProvider(settings)
        self._gateway = gateway
        self.lifetime = settings.oidc_login_lifetime
        self._logged_failures: TTLCache[str, None] = TTLCache(_MAX_LOGGED_FAILURES_PER_MINUTE, ttl=60)

    def log_failure(self, error: Exception) -> None:
        """Log why a login has failed. The rate is limited, because anybody can cause failures."""
        logged = self._logged_failures
        reason = str(error)
        if reason not in logged and len(logged) < logged.maxsize:
            logged[reason] = None
            log.warning("a single sign-on has failed", reason=reason)

    async def log_in(self, login: PendingLogin, authorization_code: str) -> str:
        """Return the name of the user who has logged in. The errors are those of `OidcProvider` and `record_login`."""
        now = self._gateway.clock.now()
        identity = await self.provider.authenticate(login, authorization_code, now)
        user = await self._gateway.write(lambda tx: record_login(tx, identity, now, self.lifetime))
        set_audit_user(user)
        return user

    async def create_cli_code(self, user: str, challenge: str) -> str:
        """Return a one-time code that only the client with this challenge can redeem."""
        code = secrets.token_hex(16)
        now = self._gateway.clock.now()

        def write(tx: Transaction) -> None:
            tx.sessions.delete_expired(now)
            tx.sessions.add_code(LoginCodeRow(_compute_digest(code, challenge), now + LOGIN_TIMEOUT, user))

        await self._gateway.write(write)
        return code

    async def redeem_cli_code(self, code: str, verifier: str) -> LoginTokenView:
        """Exchange a code for an API token. Raise `ForbiddenError` if the code is not valid with this verifier."""
        digest = _compute_digest(code, compute_login_challenge(verifier))
        now = self._gateway.clock.now()
        # Anybody can send a code, so a wrong one must not occupy the database's writer.
        found = await self._gateway.read(lambda tx: tx.sessions.find_code([digest]))
        if found is None or found.expires_at <= now:
            raise ForbiddenError(_INVALID_CODE)
        set_audit_user(found.user)

        def write(tx: Transaction) -> LoginTokenView:
            user = tx.users.get(found.user)
            if user is None or user.is_disabled or not tx.sessions.delete_code(digest):
                raise ForbiddenError(_INVALID_CODE)
            if sum(row.expires_at > now for row in tx.tokens.list_for_user(user.name)) >= MAX_TOKENS_PER_USER:
                raise ForbiddenError(f"you have {MAX_TOKENS_PER_USER} tokens already; revoke some in the web UI")
            token, row = tx.tokens.create(user.name, "warrener auth login", now=now, lifetime=self.lifetime)
            return LoginTokenView(user=user.name, token=token, expires_at=row.expires_at)

        return await self._gateway.write(write)


def _check_settings(settings: GatewaySettings) -> None:
    required = ("oidc_issuer", "oidc_client_id", "oidc_client_secret", "public_url")
    if missing := [f"WARRENER_{name.upper()}" for name in required if not getattr(settings, name)]:
        raise InvalidSettingsError(f"single sign-on needs more settings; set {', '.join(missing)}")
    if settings.ui_listen == "off":
        raise InvalidSettingsError("WARRENER_UI_LISTEN: single sign-on needs the web UI; remove the value `off`")
    if not re.fullmatch(r"https?://[^\s@?#]+", settings.oidc_issuer):
        raise InvalidSettingsError("WARRENER_OIDC_ISSUER: write a URL such as https://login.example.org/realms/main")
    check_url(settings.oidc_issuer, "WARRENER_OIDC_ISSUER", trust_network=settings.trust_network)


def _compute_digest(code: str, challenge: str) -> str:
    """Return the key of a code's row. It differs from that of a login link, so neither can be used as the other."""
    return hash_token(f"cli:{challenge}:{code}")


def record_login(tx: Transaction, identity: Identity, now: datetime, lifetime: timedelta) -> str:
    """Return the name of an identity's user, who is created at the first login, and update the groups and address.

    Only the issuer and the subject select an existing user. A name proves nothing, because providers let people change
    theirs, and give old names to new people.

    Args:
        tx: The transaction.
        identity: Who has logged in.
        now: The time of the login.
        lifetime: How long the groups give roles.

    Raises:
        LoginRejectedError: If the user may not log in, or if a new user's name is invalid or taken.
    """
    user = tx.users.find_by_oidc_identity(identity.issuer, identity.subject) or _create_user(tx, identity, now)
    if user.is_disabled:
        raise LoginRejectedError(f"The user {user.name} is disabled. Ask an administrator to enable it.")
    tx.users.update(user.name, oidc_groups=json.dumps(sorted(identity.groups)), groups_expire_at=now + lifetime)
    if identity.email:
        store_email_address(tx, user.name, identity.email, now)
    return user.name


def _create_user(tx: Transaction, identity: Identity, now: datetime) -> UserRow:
    # No character is dropped. Otherwise, `_ada` or `adä` could get a name that is meant for somebody else.
    name = re.sub(r"[^A-Za-z0-9_]", "-", identity.name).lower()
    details = f"issuer {identity.issuer}, subject {identity.subject}"
    if not is_user_name(name):
        raise LoginRejectedError(
            f"The identity provider has sent no usable user name (got {identity.name[:100]!r}). Ask an administrator "
            f"to check which claim has the names, or to link a user to your account: {details}"
        )
    tx.users.add(UserRow(name, now, oidc_issuer=identity.issuer, oidc_subject=identity.subject))
    # This also finds the user if a simultaneous login at another gateway has won.
    if (user := tx.users.find_by_oidc_identity(identity.issuer, identity.subject)) is None:
        raise LoginRejectedError(
            f"A user named {name} already exists, and is not linked to your account at the identity provider. "
            f"If that user is you, ask an administrator to link it: {details}"
        )
    return user

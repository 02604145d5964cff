"""The client of an OpenID Connect provider: the authorization code flow (OpenID Connect Core 3.1) with PKCE (RFC 7636).

The gateway accepts ID tokens only from the provider's token endpoint, never from a client. It stores none of the
provider's tokens, and needs the provider only while somebody logs in.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from datetime import datetime
from http import HTTPStatus
from typing import Any, cast
from urllib.parse import quote_plus

import httpx
from authlib.oauth2.rfc6749.parameters import prepare_grant_uri
from authlib.oauth2.rfc7636 import create_s256_code_challenge
from authlib.oidc.core import CodeIDToken
from cachetools import TTLCache
from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import KeySet, KeySetSerialization
from joserfc.jws import JWSRegistry
from pydantic import BaseModel, ValidationError

from warrener.config.http_clients import create_http_client
from warrener.config.settings import GatewaySettings
from warrener.config.transport_security import TransportSecurity, create_https_context, get_transport_security
from warrener.core.errors import describe_error
from warrener.formats.field_types import validate_email_address
from warrener_services.gateway.oidc.models import (
    CALLBACK_PATH,
    Identity,
    LoginRejectedError,
    PendingLogin,
    ProviderUnavailableError,
    format_provider_error,
)

_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512")
"""The accepted signatures, whatever the provider announces. With `none` or an HMAC, others could sign a token too."""
_CLOCK_SKEW_S = 60
_TIMEOUT_S = 20
_METADATA_LIFETIME_S = 300
_MAX_REQUESTS = 32
_MAX_SUBJECT_LENGTH = 255


class _ProviderMetadata(BaseModel):
    """The fields that the gateway uses from the provider's discovery document."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None = None
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class OidcProvider:
    """Authenticates people at the provider that the settings name.

    Every coroutine raises `ProviderUnavailableError` if it cannot use the provider, and `LoginRejectedError` if the
    provider refuses a request.
    """

    def __init__(self, settings: GatewaySettings) -> None:
        self._settings = settings
        self._redirect_uri = settings.public_url + CALLBACK_PATH
        self._tls = create_https_context()
        self._metadata: TTLCache[str, _ProviderMetadata] = TTLCache(1, _METADATA_LIFETIME_S)
        # Anybody can start a login. A slow provider must not let them occupy all of the gateway's request slots.
        self._requests = asyncio.Semaphore(_MAX_REQUESTS)

    async def build_authorization_url(self, login: PendingLogin) -> str:
        """Return the address of the provider's login page."""
        return prepare_grant_uri(
            (await self._get_metadata()).authorization_endpoint,
            self._settings.oidc_client_id,
            "code",
            redirect_uri=self._redirect_uri,
            scope=" ".join(dict.fromkeys(("openid", *self._settings.oidc_scopes))),
            state=login.state,
            nonce=login.nonce,
            code_challenge=create_s256_code_challenge(login.code_verifier),
            code_challenge_method="S256",
        )

    async def authenticate(self, login: PendingLogin, code: str, now: datetime) -> Identity:
        """Redeem an authorization code, and return who has logged in."""
        settings = self._settings
        metadata = await self._get_metadata()
        tokens = await self._fetch_tokens(metadata, login, code)
        # Logins are rare, so the keys are not cached. A new key works at once, and a withdrawn key stops working.
        keys = await self._request("GET", metadata.jwks_uri)
        claims = self._verify_id_token(tokens, keys, login, now)
        wanted = (settings.oidc_username_claim, settings.oidc_groups_claim)
        email = _get_verified_email(claims)
        lacks_email = "email" in settings.oidc_scopes and "email" not in claims
        lacks_wanted = any(name and _get_claim(claims, name) is None for name in wanted)
        if metadata.userinfo_endpoint and (lacks_email or lacks_wanted):
            headers = {"Authorization": f"Bearer {tokens.get('access_token')}"}
            user_info = await self._request("GET", metadata.userinfo_endpoint, headers=headers)
            if user_info.get("sub") != claims["sub"]:
                raise LoginRejectedError("The identity provider's user information does not belong to its ID token.")
            claims = user_info | claims
            email = email or _get_verified_email(user_info)
        name, groups = (_get_claim(claims, name) for name in wanted)
        return Identity(
            settings.oidc_issuer,
            claims["sub"],
            name if isinstance(name, str) else "",
            frozenset(filter(_is_printable_text, groups if isinstance(groups, list) else [groups])),
            email,
        )

    async def _fetch_tokens(self, metadata: _ProviderMetadata, login: PendingLogin, code: str) -> dict[str, Any]:
        client_id = self._settings.oidc_client_id
        secret = self._settings.oidc_client_secret
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": self._redirect_uri,
            "code_verifier": login.code_verifier,
        }
        if "client_secret_basic" in metadata.token_endpoint_auth_methods_supported:
            credentials = (quote_plus(client_id), quote_plus(secret))  # RFC 6749, 2.3.1
            return await self._request("POST", metadata.token_endpoint, data=form, auth=credentials)
        form |= {"client_id": client_id, "client_secret": secret}
        return await self._request("POST", metadata.token_endpoint, data=form)

    def _verify_id_token(
        self, tokens: Mapping[str, Any], keys: Mapping[str, Any], login: PendingLogin, now: datetime
    ) -> dict[str, Any]:
        """Return the claims of the ID token, after the checks of OpenID Connect Core 3.1.3.7."""
        client_id = self._settings.oidc_client_id
        try:
            token = jwt.decode(
                tokens["id_token"],
                KeySet.import_key_set(cast("KeySetSerialization", keys)),
                registry=JWSRegistry(algorithms=_ALGORITHMS, strict_check_header=False),
            )
            claims = CodeIDToken(
                token.claims,
                token.header,
                options={
                    "iss": {"essential": True, "value": self._settings.oidc_issuer},
                    "aud": {"essential": True, "value": client_id},
                    "exp": {"essential": True},
                },
                params={"client_id": client_id, "nonce": login.nonce, "access_token": tokens.get("access_token")},
            )
            claims.validate(int(now.timestamp()), _CLOCK_SKEW_S)
        except (JoseError, KeyError, TypeError, ValueError) as error:
            raise LoginRejectedError(f"The identity provider's ID token is invalid ({error}).") from None
        if not _is_printable_text(claims.get("sub")) or len(claims["sub"]) > _MAX_SUBJECT_LENGTH:
            raise LoginRejectedError("The identity provider's ID token is invalid (it has no usable subject).")
        return dict(claims)

    async def _get_metadata(self) -> _ProviderMetadata:
        issuer = self._settings.oidc_issuer
        if (cached := self._metadata.get(issuer)) is not None:
            return cached
        url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
        try:
            metadata = _ProviderMetadata.model_validate(await self._request("GET", url))
        except ValidationError:
            raise ProviderUnavailableError(f"{url} is not a discovery document. Check WARRENER_OIDC_ISSUER.") from None
        if metadata.issuer != issuer:
            raise ProviderUnavailableError(
                f"The identity provider's issuer is {metadata.issuer!r}, but WARRENER_OIDC_ISSUER is {issuer!r}. "
                "They must be exactly the same."
            )
        urls = (metadata.authorization_endpoint, metadata.token_endpoint, metadata.jwks_uri, metadata.userinfo_endpoint)
        for endpoint in filter(None, urls):
            if get_transport_security(endpoint) not in (TransportSecurity.VERIFIED_TLS, get_transport_security(issuer)):
                raise ProviderUnavailableError(f"The identity provider's endpoint {endpoint} must use HTTPS.")
        self._metadata[issuer] = metadata
        return metadata

    async def _request(self, method: str, url: str, **options: Any) -> dict[str, Any]:
        """Send a request to the provider, and return the JSON object in its response."""
        if self._requests.locked():
            raise ProviderUnavailableError("Too many logins are waiting for the identity provider. Try again later.")
        try:
            async with (
                self._requests,
                asyncio.timeout(_TIMEOUT_S),
                create_http_client(self._tls, _TIMEOUT_S, has_credentials=True) as http,
            ):
                response = await http.request(method, url, **options)
        except (httpx.HTTPError, httpx.InvalidURL, TimeoutError) as error:
            raise ProviderUnavailableError(
                f"The gateway cannot reach the identity provider at {url} ({describe_error(error)}). Try again later."
            ) from None
        try:
            body = response.json()
        except ValueError:
            body = None
        if isinstance(body, dict) and response.status_code == HTTPStatus.OK:
            return body
        if isinstance(body, dict) and response.is_client_error and "error" in body:
            secret = self._settings.oidc_client_secret
            reason = format_provider_error(body).replace(secret, "***").replace(quote_plus(secret), "***")
            raise LoginRejectedError(f"The identity provider has refused the gateway's request ({reason[:300]}).")
        raise ProviderUnavailableError(
            f"The identity provider has sent an unexpected response with status {response.status_code} from {url}. "
            "Try again later, or ask an administrator to check the settings of single sign-on."
        )


def _get_verified_email(claims: Mapping[str, Any]) -> str:
    """Return the claim `email` if it is valid and verified, or else an empty string.

    Many providers let people enter any address, and workflows may send email to every stored one. Entra ID sends no
    `email_verified`. Its optional claim `xms_edov` says that the owner of the address's domain has been verified.
    """
    if claims.get("email_verified", claims.get("xms_edov")) is not True or not isinstance(claims.get("email"), str):
        return ""
    try:
        return validate_email_address(claims["email"])
    except ValueError:
        return ""


def _get_claim(claims: Mapping[str, Any], name: str) -> Any:
    """Return a claim, or `None`. Unless a claim has exactly this name, dots select the fields of nested objects."""
    if name in claims:
        return claims[name]
    first, _, rest = name.partition(".")
    return _get_claim(claims[first], rest) if isinstance(claims.get(first), dict) else None


def _is_printable_text(value: object) -> bool:
    return isinstance(value, str) and bool(value) and value.isprintable()

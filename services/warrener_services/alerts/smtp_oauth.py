"""Gets the tokens for logging in to SMTP servers, with OAuth's client credentials grant (RFC 6749, section 4.4)."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable
from urllib.parse import quote_plus

from pydantic import BaseModel, Field, ValidationError

from warrener.config.settings import AlertSettings
from warrener.config.transport_security import TransportSecurity, get_transport_security
from warrener.core.errors import InvalidSettingsError, describe_error, explain_connection_error
from warrener.model.alerts import to_single_line

_TIMEOUT_S = 10.0
_RENEWAL_MARGIN_S = 300


class MailTokenError(Exception):
    """No token could be obtained. The message says why, and contains no secret."""


class _TokenResponse(BaseModel, defer_build=True):
    access_token: str = Field(default="", repr=False)
    expires_in: float = 0
    error: str = ""
    error_description: str = ""


class MailTokenSource:
    """Requests a token, and keeps it until shortly before it expires.

    Raises:
        InvalidSettingsError: If the settings are incomplete, or the secret would be sent without TLS.
    """

    def __init__(self, settings: AlertSettings, get_tls: Callable[[], ssl.SSLContext]) -> None:
        url = settings.mail_oauth_url
        if not url or not settings.mail_oauth_client_id:
            raise InvalidSettingsError("set both WARRENER_MAIL_OAUTH_URL and WARRENER_MAIL_OAUTH_CLIENT_ID, or neither")
        if not url.startswith(("https://", "http://")) or get_transport_security(url) is TransportSecurity.INSECURE:
            raise InvalidSettingsError(
                "WARRENER_MAIL_OAUTH_URL must be an https:// URL, such as "
                "https://login.microsoftonline.com/TENANT/oauth2/v2.0/token"
            )
        self._settings = settings
        self._get_tls = get_tls
        self._token = ""
        self._renew_at_s = 0.0

    async def get_token(self, client_secret: str) -> str:
        """Return a valid token. Raises `MailTokenError` if the provider is unreachable or refuses."""
        if not self._token or time.monotonic() >= self._renew_at_s:
            response = await self._request(client_secret)
            self._token = response.access_token
            self._renew_at_s = time.monotonic() + response.expires_in - _RENEWAL_MARGIN_S
        return self._token

    def discard_token(self) -> None:
        """Forget a token that a server has refused. A new one has the permissions that were granted since."""
        self._token = ""

    async def _request(self, client_secret: str) -> _TokenResponse:
        import httpx

        from warrener.config.http_clients import create_http_client

        form = {
            "grant_type": "client_credentials",
            "client_id": self._settings.mail_oauth_client_id,
            "client_secret": client_secret,
            "scope": self._settings.mail_oauth_scope,
        }
        try:
            async with create_http_client(self._get_tls(), _TIMEOUT_S, has_credentials=True) as client:
                response = await client.post(self._settings.mail_oauth_url, data=form)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            reason = explain_connection_error(describe_error(error))
            raise MailTokenError(f"WARRENER_MAIL_OAUTH_URL cannot be reached: {reason}") from None
        try:
            body = _TokenResponse.model_validate_json(response.content)
        except ValidationError:
            body = _TokenResponse()
        if response.is_success and body.access_token:
            return body
        reason = f"{body.error}: {body.error_description}".strip(": ") or f"HTTP {response.status_code}"
        reason = reason.replace(client_secret, "***").replace(quote_plus(client_secret), "***")
        raise MailTokenError(
            f"the identity provider gave no token ({to_single_line(reason, 200)}); check the WARRENER_MAIL_OAUTH_ "
            "settings, and that WARRENER_MAIL_SECRET has a client secret that has not expired"
        )

"""Verify incoming webhooks with HMAC-SHA256.

A secret of the form `whsec_BASE64` signs an ID, a timestamp and the body, as specified by Standard Webhooks
(standardwebhooks.com). Any other secret signs only the body, as GitHub does. Because the secret determines the scheme,
a sender cannot downgrade to the weaker one.
"""

from __future__ import annotations

import asyncio
import hmac
import os
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress

from standardwebhooks import Webhook, WebhookVerificationError

from warrener.core.errors import InvalidRequestError, TaskFailedError
from warrener.fs.secrets import get_webhook_scope, read_secret
from warrener.messages.signing import is_same_token
from warrener_services.gateway.context import GatewayContext

_BODY_SIGNATURE_HEADERS = ("x-warrener-signature", "x-hub-signature-256")
_ID_HEADER = "webhook-id"
_SIGNATURE_HEADER = "webhook-signature"
SIGNATURE_HEADERS = (*_BODY_SIGNATURE_HEADERS, _SIGNATURE_HEADER)
_PREFIX = "whsec_"
_MIN_KEY_BYTES = 16


class WebhookBodyVerifier:
    """Verifies a signature of only the body, for senders that do not support signed timestamps."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def verify(self, body: bytes, headers: Mapping[str, str]) -> str | None:
        """Return the ID for deduplicating the webhook, or `None` if its signature is invalid."""
        given = next(filter(None, map(headers.get, _BODY_SIGNATURE_HEADERS)), "")
        return given if is_same_token(self._sign(body), given) else None

    def _sign(self, body: bytes) -> str:
        return f"sha256={hmac.digest(self._key, body, 'sha256').hex()}"


class StandardWebhookVerifier:
    """Verifies a signature of an ID and a timestamp together with the body."""

    def __init__(self, key: bytes) -> None:
        self._webhook = Webhook(key)

    def verify(self, body: bytes, headers: Mapping[str, str]) -> str | None:
        """Return the ID for deduplicating the webhook, or `None` if its signature is invalid or has expired."""
        try:
            self._webhook.verify(body, dict(headers), json_parse=False)
        except WebhookVerificationError:
            return None
        # If dots were allowed, part of a signed body could be passed off as the ID and the timestamp.
        return None if "." in headers[_ID_HEADER] else headers[_ID_HEADER]


async def load_webhook_verifier(
    gateway: GatewayContext, project: str, secret: str
) -> WebhookBodyVerifier | StandardWebhookVerifier:
    """Return the verifier for a project's secret. Raise `InvalidRequestError` if it is unreadable or invalid."""
    try:
        value = await asyncio.to_thread(read_secret, secret, gateway.secrets, get_webhook_scope(project), "gateway")
    except TaskFailedError as error:
        raise InvalidRequestError(str(error)) from error
    if not value.startswith(_PREFIX):
        return WebhookBodyVerifier(os.fsencode(value))
    with suppress(ValueError):
        key = b64decode(f"{value.removeprefix(_PREFIX)}==")
        if len(key) >= _MIN_KEY_BYTES:
            return StandardWebhookVerifier(key)
    raise InvalidRequestError(f"{secret}: expected at least {_MIN_KEY_BYTES} base64-encoded bytes after {_PREFIX}")

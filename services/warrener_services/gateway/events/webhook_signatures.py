"""The signatures of webhooks, in and out. The secret chooses their form, so no sender can fall back to the weaker one.

A secret `whsec_BASE64` signs an id, a time and the body, after Standard Webhooks (standardwebhooks.com). Any other
secret signs the body alone, as GitHub does. Both are HMAC-SHA256.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import os
import re
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime

from warrener.core.errors import Refused, TaskFailed
from warrener.fs.secrets import fetch
from warrener.messages.signing import same_token
from warrener_services.gateway.context import Gateway

_OF_BODY = ("x-warrener-signature", "x-hub-signature-256")
_ID, _TIME, _TIMED = "webhook-id", "webhook-timestamp", "webhook-signature"
HEADERS = (*_OF_BODY, _TIMED)
_PREFIX = "whsec_"
_LEAST_KEY_BYTES = 16
_CLOCKS_APART_S = 300
_SECONDS = re.compile(r"[0-9]{1,12}")


class BodyKey:
    """Signs the body alone: for the other sides that know no time."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def headers(self, body: bytes, _now: datetime) -> dict[str, str]:
        return {_OF_BODY[0]: self._sign(body)}

    def proved_id(self, body: bytes, headers: Mapping[str, str], _now: datetime) -> str | None:
        """Return the id by which a webhook counts once; None for a forged one."""
        given = next(filter(None, map(headers.get, _OF_BODY)), "")
        return given if same_token(self._sign(body), given) else None

    def _sign(self, body: bytes) -> str:
        return f"sha256={hmac.digest(self._key, body, 'sha256').hex()}"


class TimedKey:
    """Signs an id and a time with the body."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def headers(self, body: bytes, now: datetime) -> dict[str, str]:
        name, time = hashlib.sha256(body).hexdigest()[:32], str(int(now.timestamp()))
        return {_ID: name, _TIME: time, _TIMED: self._sign(name, time, body)}

    def proved_id(self, body: bytes, headers: Mapping[str, str], now: datetime) -> str | None:
        """Return the id by which a webhook counts once; None for a forged or an old one."""
        name, time = headers.get(_ID, ""), headers.get(_TIME, "")
        if not name or "." in name:  # with a dot, a part of a signed body could pass for the id and the time
            return None
        if not _SECONDS.fullmatch(time) or abs(int(time) - now.timestamp()) > _CLOCKS_APART_S:
            return None
        signature = self._sign(name, time, body)
        return name if any(same_token(signature, one) for one in headers.get(_TIMED, "").split()) else None

    def _sign(self, name: str, time: str, body: bytes) -> str:
        digest = hmac.digest(self._key, f"{name}.{time}.".encode() + body, "sha256")
        return f"v1,{b64encode(digest).decode()}"


async def webhook_key(gateway: Gateway, secret: str) -> BodyKey | TimedKey:
    """Return the key of a secret; raises Refused if this gateway cannot read it."""
    try:
        value = await asyncio.to_thread(fetch, secret, gateway.secrets, "gateway")
    except TaskFailed as error:
        raise Refused(str(error)) from error
    if not value.startswith(_PREFIX):
        return BodyKey(os.fsencode(value))
    with suppress(ValueError):
        if len(key := b64decode(f"{value.removeprefix(_PREFIX)}==")) >= _LEAST_KEY_BYTES:
            return TimedKey(key)
    raise Refused(f"{secret}: expected at least {_LEAST_KEY_BYTES} bytes in base64 behind {_PREFIX}")

"""The signatures of webhooks, in and out: HMAC-SHA256 of the body, written as GitHub writes it."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import os

from warrener.errors import Refused, TaskFailed
from warrener.files.secrets import fetch
from warrener_services.gateway.gateway import Gateway

HEADER = "x-warrener-signature"
HEADERS = (HEADER, "x-hub-signature-256")


async def signature_of(gateway: Gateway, secret: str, body: bytes) -> str:
    """Sign a body; raises Refused if this gateway cannot read the secret."""
    try:
        key = await asyncio.to_thread(fetch, secret, gateway.secrets, "gateway")
    except TaskFailed as error:
        raise Refused(str(error)) from error
    return f"sha256={hmac.new(os.fsencode(key), body, hashlib.sha256).hexdigest()}"

"""Posting a letter to a webhook, signed if there is a key.

The ways out for letters: mail and webhooks.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any

import httpx
import structlog

from warrener.config.settings import AlertSettings
from warrener.core.errors import InvalidSettings
from warrener.core.json_utils import compact
from warrener.scheduling.alerts import one_line, redacted
from warrener_services.gossip.alerting.rendering import ToldLetter, mail, posted
from warrener_services.gossip.alerting.smtp import HandedOver, MailServers, Verdict, read_private, tls

SIGNATURE = "X-Warrener-Signature"
_TIMEOUT_S = 15.0
_LATER = frozenset({408, 425, 429})


def verdict_of(status: int) -> Verdict:
    """Return the verdict of an answer. Redirections count as refusals, because the settings name another address."""
    if 200 <= status < 300:  # noqa: PLR2004 - HTTP
        return "sent"
    return "again" if status >= 500 or status in _LATER else "refused"  # noqa: PLR2004 - HTTP


class Webhooks:
    """The webhooks, by the names that destinations have."""

    def __init__(self, settings: AlertSettings, urls: Mapping[str, str]) -> None:
        """Raises InvalidSettings."""
        self._urls = dict(urls)
        self._secret: Path | None = settings.webhook_secret
        self._tls = tls(settings.mail_ca)
        if self._secret is not None:
            read_private(self._secret, "WARRENER_WEBHOOK_SECRET")

    async def post(self, name: str, body: Mapping[str, Any]) -> HandedOver:
        """Post a letter. Its `id` reveals a repetition, which may come after a lost answer."""
        url = self._urls.get(name)
        if url is None:
            return HandedOver("refused", f"{name}: there is no such webhook any more in the settings")
        raw = compact(body).encode()
        try:
            headers = {"Content-Type": "application/json", **self._signed(raw)}
            async with httpx.AsyncClient(verify=self._tls, timeout=_TIMEOUT_S, trust_env=False) as client:
                answer = await client.post(url, content=raw, headers=headers)
        except (httpx.HTTPError, httpx.InvalidURL, InvalidSettings) as error:
            why = redacted(one_line(str(error).replace(url, name) or type(error).__name__, 200))
            never_sent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, InvalidSettings))
            return HandedOver("again" if never_sent else "unclear", f"{name}: {why}")
        verdict = verdict_of(answer.status_code)
        said = "took it ({})" if verdict == "sent" else "answered {}"
        return HandedOver(verdict, f"{name}: {said.format(answer.status_code)}")

    def _signed(self, raw: bytes) -> dict[str, str]:
        if self._secret is None:
            return {}
        key = read_private(self._secret, "WARRENER_WEBHOOK_SECRET").encode()
        return {SIGNATURE: f"sha256={hmac.new(key, raw, hashlib.sha256).hexdigest()}"}


log = structlog.get_logger(__name__)


def again_after(tries: int) -> timedelta:
    """Return the pause after this many tries to hand a letter over: 5 s, doubled each time, a minute at most."""
    return min(timedelta(seconds=5 << min(tries - 1, 9)), timedelta(minutes=1))


class Channels:
    """The mail servers and the webhooks; a letter's destination chooses one of them."""

    def __init__(self, servers: MailServers, webhooks: Webhooks) -> None:
        self._servers, self._webhooks = servers, webhooks

    async def send(self, told: ToldLetter) -> HandedOver:
        """Send a letter once. Any error becomes its outcome, and does not delay other letters."""
        try:
            return await self._send(told)
        except Exception as error:
            log.exception("a letter cannot be sent", letter=told.letter.token)
            return HandedOver("unclear", f"a fault of Warrener's own: {error}")

    async def _send(self, told: ToldLetter) -> HandedOver:
        channel, _, to = told.letter.destination.partition(":")
        if channel == "webhook":
            return await self._webhooks.post(to, posted(told))
        return await self._servers.hand_over(mail(told, sender=self._servers.sender, recipient=to), to)

"""The ways out for letters: mail and webhooks."""

from __future__ import annotations

from datetime import timedelta

import structlog

from .letter_text import ToldLetter, mail, posted
from .mail_servers import HandedOver, MailServers
from .webhooks import Webhooks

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

"""The methods of both clients that are about the addresses of owners."""

from __future__ import annotations

from abc import ABC, abstractmethod

from warrener.client.answers import read
from warrener.client.requests import Ask, json_body, path_of
from warrener.client.views.alerts import MailboxView
from warrener.values.json_text import Json


class MailboxQuestions(ABC):
    """The questions of `Client` about mailboxes."""

    @abstractmethod
    def _ask(self, ask: Ask) -> Json: ...

    def mailboxes(self, *, after: str = "") -> list[MailboxView]:
        """List up to a thousand mailboxes by their owners, behind the owner `after`."""
        return [read(MailboxView, one) for one in self._ask(Ask("GET", "/mailboxes", {"after": after}))]

    def set_mailbox(self, address: str, *, owner: str | None = None) -> MailboxView:
        """Mail a code to the new address of an owner, as an admin. Raises Refused, also without an owner."""
        return read(MailboxView, self._ask(_post("/mailboxes", address=address, owner=owner)))

    def confirm_mailbox(self, code: str) -> MailboxView:
        """Let the address that got this code have the mails of its owner; raises NotFound."""
        return read(MailboxView, self._ask(_post("/mailboxes/confirm", code=code)))

    def remove_mailbox(self, owner: str) -> MailboxView:
        """Forget the addresses of an owner, as an admin; raises NotFound."""
        return read(MailboxView, self._ask(Ask("DELETE", path_of("mailboxes", owner), safe=False)))


class AsyncMailboxQuestions(ABC):
    """The questions of `AsyncClient` about mailboxes."""

    @abstractmethod
    async def _ask(self, ask: Ask) -> Json: ...

    async def mailboxes(self, *, after: str = "") -> list[MailboxView]:
        """List up to a thousand mailboxes by their owners, behind the owner `after`."""
        return [read(MailboxView, one) for one in await self._ask(Ask("GET", "/mailboxes", {"after": after}))]

    async def set_mailbox(self, address: str, *, owner: str | None = None) -> MailboxView:
        """Mail a code to the new address of an owner, as an admin. Raises Refused, also without an owner."""
        return read(MailboxView, await self._ask(_post("/mailboxes", address=address, owner=owner)))

    async def confirm_mailbox(self, code: str) -> MailboxView:
        """Let the address that got this code have the mails of its owner; raises NotFound."""
        return read(MailboxView, await self._ask(_post("/mailboxes/confirm", code=code)))

    async def remove_mailbox(self, owner: str) -> MailboxView:
        """Forget the addresses of an owner, as an admin; raises NotFound."""
        return read(MailboxView, await self._ask(Ask("DELETE", path_of("mailboxes", owner), safe=False)))


def _post(path: str, **body: Json) -> Ask:
    return Ask("POST", path, body=json_body(body), safe=False)

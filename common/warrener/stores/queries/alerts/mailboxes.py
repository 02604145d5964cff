"""The mailboxes of owners."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import asdict

from sqlalchemy import Connection, delete, insert, select

from warrener.store.alerts import Mailbox
from warrener.stores.tables import mailboxes


class SqlMailboxes:
    """Queries over `mailboxes`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def of(self, owners: Collection[str]) -> dict[str, Mailbox]:
        query = select(mailboxes).where(mailboxes.c.owner.in_(sorted(owners)))
        return {row.owner: Mailbox(*row) for row in self._connection.execute(query)} if owners else {}

    def page(self, after: str, limit: int) -> Sequence[Mailbox]:
        query = select(mailboxes).where(mailboxes.c.owner > after).order_by(mailboxes.c.owner).limit(limit)
        return [Mailbox(*row) for row in self._connection.execute(query)]

    def with_code(self, digest: str) -> Mailbox | None:
        row = self._connection.execute(select(mailboxes).where(mailboxes.c.code_digest == digest)).first()
        return None if row is None else Mailbox(*row)

    def put(self, mailbox: Mailbox) -> None:
        self.remove(mailbox.owner)
        self._connection.execute(insert(mailboxes), asdict(mailbox))

    def remove(self, owner: str) -> None:
        self._connection.execute(delete(mailboxes).where(mailboxes.c.owner == owner))

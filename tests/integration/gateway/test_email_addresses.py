"""Owners' email addresses and their confirmation codes."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import timedelta

import pytest

from warrener import AsyncClient, InvalidRequestError, NotFoundError
from warrener.db.base import Store


async def test_address_change_requires_owner_and_latest_confirmation_code(client: AsyncClient, store: Store) -> None:
    async def code_for(address: str) -> str:
        await client.set_email_address(address, owner="ada")
        return json.loads((await store.read(lambda tx: tx.notifications.list_by_group("code:ada")))[-1].content)["code"]

    with pytest.raises(InvalidRequestError, match="name the owner"):
        await client.set_email_address("ada@example.org")
    with pytest.raises(InvalidRequestError, match="not an email address"):
        await code_for("ada@example.org\nBcc: eve@example.org")
    void, used = await code_for("a@example.org"), await code_for("b@example.org")
    await client.confirm_email_address(used)
    for code in (void, used, "", "\0"):
        with pytest.raises(NotFoundError):
            await client.confirm_email_address(code)
    old = await code_for("c@example.org")
    (row,) = await store.read(lambda tx: tx.email_addresses.list_page("", 9))
    await store.transact(lambda tx: tx.email_addresses.put(replace(row, set_at=row.set_at - timedelta(hours=25))))
    with pytest.raises(NotFoundError):
        await client.confirm_email_address(old)
    assert [(item.address, item.outcome) for item in await client.list_email_addresses()] == [
        ("b@example.org", "expired")
    ]
    await client.remove_email_address("ada")
    assert await client.list_email_addresses() == []

"""Setting, listing and deleting the email addresses of owners."""

from __future__ import annotations

import pytest

from warrener import AsyncClient, InvalidRequestError, NotFoundError


async def test_new_address_replaces_the_previous_one(client: AsyncClient) -> None:
    await client.request("create", "email-address", address="a@example.org", owner="ada")
    await client.request("create", "email-address", address="b@example.org", owner="ada")
    assert [(item.owner, item.address) for item in await client.get("email-addresses")] == [("ada", "b@example.org")]


async def test_invalid_address_is_rejected(client: AsyncClient) -> None:
    with pytest.raises(InvalidRequestError, match="not an email address"):
        await client.request("create", "email-address", address="ada@example.org\nBcc: eve@example.org", owner="ada")


async def test_address_can_be_deleted_once(client: AsyncClient) -> None:
    await client.request("create", "email-address", address="a@example.org", owner="ada")
    await client.delete("email-address/ada")
    assert await client.get("email-addresses") == []
    with pytest.raises(NotFoundError, match="ada has no email address"):
        await client.delete("email-address/ada")

"""URLs with invalid hosts are rejected with a clear Warrener error, never with a library's exception."""

from __future__ import annotations

import pytest

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.address_checks import resolve_allowed_addresses
from warrener.files.transfers.http import parse_url

NO_HOSTS = (
    f"http://{'a' * 64}/", "http://xn--/", "http://a..b/", "http://.a/",
    "http://\u2028/", "http://[::1/", "http://", "http:///x", "ftp://a/", "http://me:secret@a/",
)  # fmt: skip


@pytest.mark.parametrize("url", NO_HOSTS, ids=str)
async def test_invalid_host_is_rejected(url: str) -> None:
    with pytest.raises(TaskFailedError) as failed:
        await resolve_allowed_addresses(parse_url(url).host, 80, frozenset())
    assert failed.value.cause is FailureCause.REJECTED
    assert "secret" not in str(failed.value)


async def test_valid_allowed_host_is_resolved() -> None:
    assert await resolve_allowed_addresses(parse_url("http://127.0.0.1/x").host, 80, frozenset({"127.0.0.1"})) == [
        "127.0.0.1"
    ]

"""Slow, oversized and incomplete request bodies sent to the routes that need no token."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import pytest

from tests.support.gateway import TOKEN
from warrener.core.errors import InvalidRequestError
from warrener_services.gateway.app import is_public_request
from warrener_services.gateway.events.deferred_task_callbacks import validate_output_json
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.request_guard import AsgiMessage, RequestGuardMiddleware
from warrener_services.gateway.middleware.request_limits import RejectedRequestLogger

HEADERS = [(b"content-type", b"application/json"), (b"transfer-encoding", b"chunked")]
HOOK = {"type": "http", "method": "POST", "path": "/api/v1/hooks/s", "headers": HEADERS}
LAST = {"type": "http.request", "body": b"1"}
PART = {**LAST, "more_body": True}


def make_middleware(app: AsyncMock) -> RequestGuardMiddleware:
    return RequestGuardMiddleware(
        app, tokens=TokenAuthenticator(TOKEN), rejections=RejectedRequestLogger(), is_public_request=is_public_request
    )


async def test_slow_anonymous_requests_do_not_block_webhooks() -> None:
    guard, silence = make_middleware(app := AsyncMock()), asyncio.Queue[AsgiMessage]()
    async with asyncio.TaskGroup() as tasks:
        slow = [tasks.create_task(guard(HOOK, silence.get, AsyncMock())) for _ in range(70)]
        await tasks.create_task(guard(HOOK, AsyncMock(side_effect=[PART, LAST]), AsyncMock()))
        for item in slow:
            item.cancel()
    app.assert_awaited_once()


@pytest.mark.parametrize(
    ("last", "status"), [({"type": "http.disconnect"}, 400), ({**LAST, "body": bytes(2**18)}, 413)]
)
async def test_incomplete_or_oversized_body_does_not_reach_route(last: AsgiMessage, status: int) -> None:
    await make_middleware(app := AsyncMock())(HOOK, AsyncMock(side_effect=[PART, last]), send := AsyncMock())
    app.assert_not_awaited()
    assert send.await_args_list[0].args[0]["status"] == status


def test_oversized_output_is_rejected_before_its_items_are_validated() -> None:
    with pytest.raises(InvalidRequestError, match="bytes"):
        validate_output_json([float("nan")] * 20_000, "output")

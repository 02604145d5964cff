"""Restarts the components of a service after unexpected errors."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import structlog

from warrener.core.backoff import Backoff
from warrener.core.concurrency import count_cancellations, raise_if_cancelled

log = structlog.get_logger(__name__)


async def run_with_restarts(component: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run a component until cancelled. If it fails, log the error and restart it with backoff.

    Without this, one failing component would stop the whole service, and would do so again after every restart for as
    long as the cause persists.
    """
    backoff = Backoff(initial_s=1, max_s=60)
    before = count_cancellations()
    while True:
        try:
            await work()
        except Exception:
            raise_if_cancelled(before)
            log.exception("component failed, restarting after a delay", component=component)
        await backoff.wait()

"""Tells the schedulers why a worker cannot reach its target.

Such a worker sends no ordinary heartbeats, because it cannot renew its failover lease at the target, and a standby may
have replaced it. It would therefore look dead. A `disconnected` heartbeat claims no attempts and offers no slots, so it
is safe to send without that lease, also before the worker has ever reached its target.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from random import SystemRandom
from typing import Final

from warrener.broker.base import Broker
from warrener.broker.factory import use_or_open_broker
from warrener.core.errors import UnavailableError
from warrener.formats.redaction import redact_secrets
from warrener.messages.heartbeats import MAX_TARGET_ERROR_CHARS, Heartbeat
from warrener.model.ids import new_instance_id
from warrener.model.pools import qualify_worker
from warrener.model.task_kinds import TaskKind
from warrener.runtime.messaging import get_login_pool
from warrener.targets.provider import TargetProvider
from warrener.worker.instance_context import WorkerPublisher
from warrener.worker.targets import get_served_targets

_INTERVAL_S: Final = 2.0
_MIN_OUTAGE_POLLS: Final = 5
"""A connection that is back within this many intervals does not deserve an alert."""


@asynccontextmanager
async def report_target_outages(provider: TargetProvider, broker: Broker | None) -> AsyncIterator[None]:
    """Report a remote target's `connection_error` while the context is open."""
    if provider.settings.target_address.is_local:
        yield
        return
    task = asyncio.create_task(_watch(provider, broker))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


async def _watch(provider: TargetProvider, broker: Broker | None) -> None:
    failed_polls = 0
    while True:
        await asyncio.sleep(_INTERVAL_S)
        failed_polls = failed_polls + 1 if provider.connection_error else 0
        if failed_polls >= _MIN_OUTAGE_POLLS:
            with suppress(UnavailableError):
                async with use_or_open_broker(broker, provider.settings.broker_url, name=provider.worker) as connection:
                    await _report_until_connected(provider, connection)
                failed_polls = 0


async def _report_until_connected(provider: TargetProvider, broker: Broker) -> None:
    settings = provider.settings
    rng = SystemRandom()
    pool = get_login_pool(broker.user)
    publisher = WorkerPublisher(broker, pool, rng, lambda: True)
    instance_id = new_instance_id(datetime.now(UTC), rng)
    while True:
        heartbeat = Heartbeat(
            worker=qualify_worker(pool, provider.worker), instance_id=instance_id, seq=1, task_kind=TaskKind.JOB,
            apps=list(get_served_targets(settings)), site=settings.site, host=settings.host, slots=settings.slots,
            free=0, detached_jobs=True, state="disconnected",
            target_error=redact_secrets(provider.connection_error)[:MAX_TARGET_ERROR_CHARS],
        )  # fmt: skip
        await publisher.send_control("heartbeat", heartbeat)
        if not heartbeat.target_error:
            return
        await asyncio.sleep(_INTERVAL_S)

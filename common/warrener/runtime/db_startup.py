"""Waiting for parts that are away, with one line in the log."""

from __future__ import annotations

import structlog

from warrener.core.backoff import Pauses
from warrener.core.errors import StoreUnavailable
from warrener.db.base import Deployment, Store

log = structlog.get_logger(__name__)


async def migrated(store: Store, *, shards: int) -> Deployment:
    """Wait until the store is there, and bring its tables to this version."""
    pauses, said = Pauses(), False
    while True:
        try:
            deployment = await store.migrate(shards=shards)
        except StoreUnavailable as error:
            if not said:
                log.warning("waiting for the store", reason=str(error))
                said = True
            await pauses.rest()
        else:
            if said:
                log.info("the store is there")
            return deployment

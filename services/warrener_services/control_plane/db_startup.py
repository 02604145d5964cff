"""Waits for the database when a service starts, and logs the outage only once."""

from __future__ import annotations

import structlog

from warrener.core.backoff import Backoff
from warrener.core.errors import StoreUnavailableError
from warrener_services.control_plane.db.base import InstallationInfo, Store

log = structlog.get_logger(__name__)


async def migrate_when_available(store: Store, *, shards: int, secrets_public_key: str = "") -> InstallationInfo:
    """Wait until the database is available, and migrate its schema to this version. A scheduler also stores its key."""
    backoff = Backoff()
    warned = False
    while True:
        try:
            installation = await store.migrate(shards=shards)
            if secrets_public_key:
                await store.transact(lambda tx: tx.secrets.set_public_key(secrets_public_key))
        except StoreUnavailableError as error:
            if not warned:
                log.warning("waiting for the database", reason=str(error))
                warned = True
            await backoff.wait()
        else:
            if warned:
                log.info("database available")
            return installation

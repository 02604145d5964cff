"""Waits for the database when a service starts, and logs the outage only once."""

from __future__ import annotations

from functools import partial

import structlog

from warrener.core.backoff import Backoff
from warrener.core.errors import StoreUnavailableError
from warrener.messages.encryption import get_public_key
from warrener.messages.signing import ClaimTokenKey
from warrener_services.control_plane.db.base import InstallationInfo, Store, Transaction

log = structlog.get_logger(__name__)


async def migrate_when_available(store: Store, *, shards: int, keys: ClaimTokenKey | None = None) -> InstallationInfo:
    """Wait until the database is available, and migrate its schema to this version.

    A scheduler passes its `keys`, and so stores those that gateways need.
    """
    backoff = Backoff()
    warned = False
    while True:
        try:
            installation = await store.migrate(shards=shards)
            if keys is not None:
                await store.transact(partial(_store_keys, keys=keys))
        except StoreUnavailableError as error:
            if not warned:
                log.warning("waiting for the database", reason=str(error))
                warned = True
            await backoff.wait()
        else:
            if warned:
                log.info("database available")
            return installation


def _store_keys(tx: Transaction, keys: ClaimTokenKey) -> None:
    tx.secrets.set_public_key(get_public_key(keys.secrets_key()))
    tx.secrets.set_call_token_key(keys.call_token_key)

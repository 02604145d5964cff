"""Publish the installation's addresses and live configuration to the gossip pool, signed with `dispatch.key`."""

from __future__ import annotations

import asyncio

import structlog

from warrener.config.settings import Settings
from warrener.core.errors import StoreUnavailableError
from warrener.db.base import Installation, Store
from warrener.db.rows.configuration import get_setting_values
from warrener.db.store import open_store
from warrener.membership.base import Membership
from warrener.membership.discovery import encode_discovery_reply, get_installation_addresses, serve_discovery
from warrener.membership.serf.live_config import ConfigBroadcast, broadcast_config
from warrener.membership.serf.membership import SerfMembership
from warrener.messages.signing import DispatchSigner, read_signer
from warrener.runtime.db_startup import migrate_when_available
from warrener_services.gossip.publisher import MembershipPublisher

log = structlog.get_logger(__name__)

_VERSIONS_PER_INCARNATION = 10**9
"""More than the number of configuration changes that one incarnation of the database can have."""


async def serve_discovery_and_config(
    settings: Settings, membership: Membership, publisher: MembershipPublisher
) -> None:
    """Reply to discovery queries and broadcast the configuration until cancelled.

    Return immediately if there is no Serf agent or no signing key.
    """
    if not isinstance(membership, SerfMembership):
        return
    if not (settings.keys_dir / "dispatch.key").exists():
        log.info("no dispatch.key, so addresses and configuration are not published")
        return
    signer = read_signer(settings.keys_dir)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(
            serve_discovery(
                membership,
                lambda: encode_discovery_reply(
                    get_installation_addresses(settings, publisher.list_alive_addresses()), signer
                ),
            )
        )
        if settings.store:
            tasks.create_task(_broadcast_stored_config(settings, membership, signer))


async def _broadcast_stored_config(settings: Settings, membership: SerfMembership, signer: DispatchSigner) -> None:
    async with open_store(settings.store) as store:
        reader = ConfigurationReader(store, await migrate_when_available(store, shards=settings.shards))
        await broadcast_config(membership, reader.read, signer)


class ConfigurationReader:
    """Reads the live configuration, falling back to the last known values while the database is unavailable.

    Restoring a backup brings back lower version numbers, which running workers would ignore. Each incarnation of the
    database therefore starts at a higher base version.
    """

    def __init__(self, store: Store, installation: Installation) -> None:
        self._store = store
        self._base_version = _VERSIONS_PER_INCARNATION * max(
            (incarnation.number for incarnation in installation.restore_points), default=0
        )
        self._last = ConfigBroadcast(version=0)

    async def read(self) -> ConfigBroadcast:
        try:
            rows = await self._store.read(lambda tx: tx.configuration.list_all())
        except StoreUnavailableError as error:
            log.debug("the configuration cannot be read", reason=str(error))
        else:
            version = self._base_version + max((row.version for row in rows), default=0)
            self._last = ConfigBroadcast(version=version, values=get_setting_values(rows))
        return self._last

"""The program's messages to the gossip pool: the deployment's addresses and configuration, proved by orders.key."""

from __future__ import annotations

import asyncio

import structlog

from warrener.config.settings import Settings
from warrener.core.errors import StoreUnavailable
from warrener.db.base import Deployment, Store
from warrener.db.rows.configuration import values_of
from warrener.db.store import open_store
from warrener.membership.base import Gossip
from warrener.membership.serf.discovery import answer_for_ever, deployment_of, signed
from warrener.membership.serf.live_config import ToldConfiguration, tell
from warrener.membership.serf.membership import SerfGossip
from warrener.messages.signing import OrderSigner, read_signer
from warrener.runtime.db_startup import migrated
from warrener_services.gossip.publisher import GossipService

log = structlog.get_logger(__name__)

_VERSIONS = 10**9
"""More changes of the configuration than one incarnation sees."""


async def tell_the_pool(settings: Settings, gossip: Gossip, service: GossipService) -> None:
    """Tell and answer until cancelled; return at once without an agent or a proof."""
    if not isinstance(gossip, SerfGossip):
        return
    if not (settings.keys_folder / "orders.key").exists():
        log.info("no orders.key here: this program tells no addresses and no configuration")
        return
    signer = read_signer(settings.keys_folder)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(answer_for_ever(gossip, lambda: signed(deployment_of(settings, service.addresses()), signer)))
        if settings.store:
            tasks.create_task(_tell_configuration(settings, gossip, signer))


async def _tell_configuration(settings: Settings, gossip: SerfGossip, signer: OrderSigner) -> None:
    async with open_store(settings.store) as store:
        reader = ConfigurationReader(store, await migrated(store, shards=settings.shards))
        await tell(gossip, reader.read, signer)


class ConfigurationReader:
    """Reads the table; the last values stand in while the store is away.

    A backup brings earlier versions back, which running workers would ignore. So each incarnation begins higher.
    """

    def __init__(self, store: Store, deployment: Deployment) -> None:
        self._store = store
        self._first = _VERSIONS * max((one.number for one in deployment.incarnations), default=0)
        self._last = ToldConfiguration(version=0)

    async def read(self) -> ToldConfiguration:
        try:
            rows = await self._store.read(lambda tx: tx.configuration.all())
        except StoreUnavailable as error:
            log.debug("the configuration cannot be read", reason=str(error))
        else:
            version = self._first + max((row.version for row in rows), default=0)
            self._last = ToldConfiguration(version=version, values=values_of(rows))
        return self._last

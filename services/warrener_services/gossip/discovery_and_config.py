"""Publish the installation's addresses and live configuration to the Serf cluster, signed with `dispatch.key`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from urllib.parse import unquote

import structlog

from warrener.config.settings import Settings
from warrener.core.backoff import Backoff
from warrener.core.errors import (
    InvalidRequestError,
    InvalidSettingsError,
    MembershipUnavailableError,
    StoreUnavailableError,
)
from warrener.formats.redaction import split_host_list, strip_credentials
from warrener.membership.base import ClusterMembership
from warrener.membership.discovery import DISCOVERY_QUERY, InstallationAddresses
from warrener.membership.serf.live_config import CONFIG_EVENT_NAME, POLL_INTERVAL_S, ConfigBroadcast
from warrener.membership.serf.membership import SerfMembership
from warrener.membership.tags import CONFIG_VERSION_TAG
from warrener.messages.signing import DispatchSigner, encode_signed, read_signer
from warrener_services.control_plane.db.base import InstallationInfo, Store
from warrener_services.control_plane.db.rows.configuration import get_setting_values
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.db_startup import migrate_when_available
from warrener_services.gossip.membership_publisher import MembershipPublisher

log = structlog.get_logger(__name__)

MAX_REPLY_BYTES = 900
"""The maximum size of a reply. Serf's limit of 1024 bytes includes its own envelope."""

_SHARED_URL_PARAMETERS = frozenset({"queues", "cafile", "sslmode", "sslrootcert", "sslcrl"})
"""All services must declare the same queue type, and verify a server as strictly. Client certificates are their own."""
_MAX_SEEDS = 5
_REPUBLISH_EVERY_ROUNDS = 12
_VERSIONS_PER_RESTORE = 10**9
"""More than the number of configuration changes that can occur between two restores."""


async def serve_discovery_and_config(
    settings: Settings, membership: ClusterMembership, publisher: MembershipPublisher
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
            serve_queries(
                membership,
                DISCOVERY_QUERY,
                lambda: encode_discovery_reply(
                    get_installation_addresses(settings, publisher.list_alive_addresses()), signer
                ),
            )
        )
        if settings.store:
            tasks.create_task(_broadcast_stored_config(settings, membership, signer))


async def _broadcast_stored_config(settings: Settings, membership: SerfMembership, signer: DispatchSigner) -> None:
    async with open_store(settings.store_url) as store:
        reader = LiveConfigReader(store, await migrate_when_available(store, shards=settings.shards))
        await broadcast_config(membership, reader.read, signer)


def get_installation_addresses(settings: Settings, members: Sequence[str] = ()) -> InstallationAddresses:
    """Return the server addresses from the settings, without credentials and without URLs of local files.

    If no seeds are configured, the addresses in `members` (the live members) are used instead.
    """
    return InstallationAddresses(
        broker=_get_public_url(settings.broker, "amqp"),
        store=_get_public_url(settings.store, "postgres"),
        gateway=_get_public_url(settings.gateway, "http"),
        seeds=list(settings.seeds or members)[:_MAX_SEEDS],
    )


def encode_discovery_reply(addresses: InstallationAddresses, signer: DispatchSigner) -> bytes:
    """Encode and sign the installation's addresses as the reply to a Serf discovery query.

    Seed addresses are dropped until the reply fits into `MAX_REPLY_BYTES`.
    """
    while True:
        reply = encode_signed(addresses, signer)
        if len(reply) <= MAX_REPLY_BYTES:
            return reply
        if not addresses.seeds:
            raise InvalidSettingsError(
                f"the installation's addresses exceed the limit of {MAX_REPLY_BYTES} bytes for a discovery reply"
            )
        addresses = addresses.model_copy(update={"seeds": addresses.seeds[:-1]})


async def serve_queries(membership: SerfMembership, name: str, build_reply: Callable[[], bytes]) -> None:
    """Answer the Serf queries with this name until cancelled, reconnecting whenever the agent is unavailable."""
    backoff = Backoff()
    while True:
        try:
            await membership.serve_queries(name, build_reply)
        except MembershipUnavailableError as error:
            log.debug("cannot serve queries", query=name, reason=str(error))
        await backoff.wait()


def _get_public_url(url: str, scheme: str) -> str:
    """Return the URL without credentials, or an empty string if it has a different scheme."""
    address = strip_credentials(url)
    if not address.startswith(scheme):
        return ""
    query = split_host_list(url)[2].partition("?")[2]  # A database password may contain a question mark.
    shared = [pair for pair in query.split("&") if unquote(pair.partition("=")[0]) in _SHARED_URL_PARAMETERS]
    return f"{address}?{'&'.join(shared)}" if shared else address


async def broadcast_config(
    membership: SerfMembership, read: Callable[[], Awaitable[ConfigBroadcast]], signer: DispatchSigner
) -> None:
    """Broadcast each change of the live configuration to all Serf members, until cancelled. `read` must not raise."""
    published = ConfigBroadcast(version=0)
    rounds = 0

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(serve_queries(membership, CONFIG_EVENT_NAME, lambda: encode_signed(published, signer)))
        while True:
            latest = await read()
            is_newer = latest.version > published.version
            published = latest if is_newer else published
            try:
                if is_newer:
                    log.info("broadcasting new configuration", version=latest.version)
                    await membership.broadcast_event(CONFIG_EVENT_NAME, encode_signed(latest, signer))
                # Republish the tag periodically, because an agent loses its tags when it restarts.
                if latest.version and (is_newer or rounds % _REPUBLISH_EVERY_ROUNDS == 0):
                    await membership.set_tags({CONFIG_VERSION_TAG: str(latest.version)})
            except (MembershipUnavailableError, InvalidRequestError) as error:
                log.warning("cannot broadcast the configuration, retrying", reason=str(error))
                rounds = -1
            rounds += 1
            await asyncio.sleep(POLL_INTERVAL_S)


class LiveConfigReader:
    """Reads the live configuration, falling back to the last known values while the database is unavailable.

    Restoring a backup brings back lower version numbers, which running workers would ignore. Each restore
    therefore raises the base version.
    """

    def __init__(self, store: Store, installation: InstallationInfo) -> None:
        self._store = store
        self._base_version = _VERSIONS_PER_RESTORE * max(
            (restore_point.number for restore_point in installation.restore_points), default=0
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

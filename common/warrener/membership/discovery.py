"""Service discovery through gossip: find the broker, database and gateway from the address of one member.

A service that has the signing key (`dispatch.key`) replies to the Serf query `warrener-find` with signed addresses that
contain no credentials. The signature is needed because every member knows the gossip key, so any member could otherwise
reply with its own address and collect other members' passwords. The querying service verifies the reply with
`dispatch.pub` and adds its own credentials to the addresses.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Literal
from urllib.parse import quote

import structlog
from pydantic import Field

from warrener.config.settings import Settings
from warrener.core.backoff import Backoff
from warrener.core.errors import (
    ForgedMessageError,
    InvalidMessageError,
    InvalidSettingsError,
    MembershipUnavailableError,
)
from warrener.membership.base import ClusterMembership
from warrener.membership.factory import open_membership
from warrener.membership.serf.membership import SerfMembership
from warrener.messages.base import MessageBody
from warrener.messages.signing import DispatchVerifier, decode_signed, read_verifier

DISCOVERY_QUERY = "warrener-find"
_QUERY_TIMEOUT = timedelta(seconds=2)
_MAX_BACKOFF_S = 10.0
"""The maximum delay between the queries of one service. Each query reaches the whole pool."""

log = structlog.get_logger("warrener.agent")


class InstallationAddresses(MessageBody):
    """The addresses of an installation's servers. An empty string means that the address is not advertised."""

    kind: Literal["found/1"] = "found/1"
    broker: str = ""
    store: str = ""
    gateway: str = ""
    seeds: list[str] = Field(default=[], max_length=100)


async def discover_installation(membership: ClusterMembership, verifier: DispatchVerifier) -> InstallationAddresses:
    """Query the pool until a reply has a valid signature, and return its addresses.

    The wait is logged once, and so is each member whose reply cannot be verified.
    """
    if not isinstance(membership, SerfMembership):
        raise InvalidSettingsError("WARRENER_GOSSIP: discovering the installation's addresses requires a Serf agent")
    unverified: set[str] = set()
    backoff = Backoff(max_s=_MAX_BACKOFF_S)
    logged = False
    while True:
        try:
            for member, payload in await membership.query(DISCOVERY_QUERY, within=_QUERY_TIMEOUT):
                try:
                    return decode_signed(payload, verifier, InstallationAddresses)
                except (ForgedMessageError, InvalidMessageError) as error:
                    if member not in unverified:
                        log.warning(
                            "ignored a discovery reply that cannot be verified", member=member, reason=str(error)
                        )
                    unverified.add(member)
        except MembershipUnavailableError as error:
            log.debug("discovery query failed", reason=str(error))
        if not logged:
            log.info("waiting for a gossip service to provide the broker and database addresses")
            logged = True
        await backoff.wait()


async def discover_settings(settings: Settings) -> Settings:
    """Return the settings with the addresses discovered through `WARRENER_JOIN`, or unchanged if it is not set.

    Raises:
        InvalidSettingsError: If the settings do not allow discovery.
    """
    if not settings.join:
        return settings
    verifier = read_verifier(settings.keys_dir)
    async with open_membership(settings.gossip) as membership:
        addresses = await discover_installation(membership, verifier)
    log.info(
        "discovered addresses through gossip", broker=addresses.broker, store=addresses.store, gateway=addresses.gateway
    )
    return apply_discovered_addresses(settings, addresses)


def apply_discovered_addresses(settings: Settings, addresses: InstallationAddresses) -> Settings:
    """Return the settings with discovered addresses in place of unset ones, adding this service's credentials.

    Raises:
        InvalidSettingsError: If a login is not in the form `user:password`.
    """
    updates: dict[str, object] = {}
    if settings.broker == Settings.model_fields["broker"].default and addresses.broker:
        updates["broker"] = _add_credentials(addresses.broker, settings.broker_login, "WARRENER_BROKER_LOGIN")
    if not settings.store and addresses.store and settings.store_login:
        updates["store"] = _add_credentials(addresses.store, settings.store_login, "WARRENER_STORE_LOGIN")
    if not settings.gateway and addresses.gateway:
        updates["gateway"] = addresses.gateway
    return settings.model_copy(update=updates)


def _add_credentials(url: str, login: str, variable: str) -> str:
    if not login:
        return url
    user, colon, password = login.partition(":")
    if not user or not colon:
        raise InvalidSettingsError(f"{variable}: expected user:password")
    return url.replace("://", f"://{quote(user, safe='')}:{quote(password, safe='')}@", 1)

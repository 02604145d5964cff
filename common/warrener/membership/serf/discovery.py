"""Gossip as the naming service: one member's address is enough to find broker, store and gateway.

A program of the deployment that has `orders.key` answers the query `warrener-find` with signed addresses, without users
and passwords. The signature is needed because every member knows the gossip key: any of them could answer, and collect
the passwords of others. The asking program checks the answer with `orders.pub`, and joins its own login to the address.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Literal
from urllib.parse import quote, urlsplit, urlunsplit

import structlog
from pydantic import Field

from warrener.config.settings import Settings
from warrener.core.backoff import Pauses
from warrener.core.credentials import without_login
from warrener.core.errors import Forged, GossipUnavailable, InvalidMessage, InvalidSettings
from warrener.membership.base import Gossip
from warrener.membership.factory import open_gossip
from warrener.membership.serf.membership import SerfGossip
from warrener.messages.base import Body
from warrener.messages.signing import OrderSigner, OrderVerifier, proved, read_proved, read_verifier

QUERY = "warrener-find"
MAX_BYTES = 900
"""The largest answer: Serf carries 1024 bytes, with its own words around it."""

_SEEDS = 5
_WITHIN = timedelta(seconds=2)
_LONGEST_PAUSE_S = 10.0
"""Between the questions of one program: each reaches the whole pool."""

log = structlog.get_logger("warrener.agent")


class FoundDeployment(Body):
    """The addresses of a deployment's parts; empty if an address is not to be told."""

    kind: Literal["found/1"] = "found/1"
    broker: str = ""
    store: str = ""
    gateway: str = ""
    seeds: list[str] = Field(default=[], max_length=100)


def deployment_of(settings: Settings, members: Sequence[str] = ()) -> FoundDeployment:
    """Return the addresses in the settings: servers only, without files of this host and without logins.

    Addresses of living members stand in for seeds that are not set.
    """
    return FoundDeployment(
        broker=_told(settings.broker, "amqp"),
        store=_told(settings.store, "postgresql"),
        gateway=_told(settings.gateway, "http"),
        seeds=list(settings.seeds or members)[:_SEEDS],
    )


def signed(found: FoundDeployment, signer: OrderSigner) -> bytes:
    """Write an answer; seeds beyond its room are left out."""
    while True:
        answer = proved(found, signer)
        if len(answer) <= MAX_BYTES:
            return answer
        if not found.seeds:
            raise InvalidSettings(f"the addresses of this deployment take more than {MAX_BYTES} bytes")
        found = found.model_copy(update={"seeds": found.seeds[:-1]})


async def answer_for_ever(gossip: SerfGossip, answer: Callable[[], bytes]) -> None:
    """Answer each question for the deployment, until cancelled."""
    pauses = Pauses()
    while True:
        try:
            await gossip.answer(QUERY, answer)
        except GossipUnavailable as error:
            log.debug("questions for the deployment cannot be answered", reason=str(error))
        await pauses.rest()


async def find(gossip: Gossip, verifier: OrderVerifier) -> FoundDeployment:
    """Ask until an answer has its proof. Log the wait once, and each member that answers without proof."""
    if not isinstance(gossip, SerfGossip):
        raise InvalidSettings("WARRENER_GOSSIP: without a Serf agent there is no member to ask where the deployment is")
    doubted: set[str] = set()
    pauses, said = Pauses(longest_s=_LONGEST_PAUSE_S), False
    while True:
        try:
            for member, payload in await gossip.ask(QUERY, within=_WITHIN):
                try:
                    return read_proved(payload, verifier, FoundDeployment)
                except (Forged, InvalidMessage) as error:
                    if member not in doubted:
                        log.warning(
                            "passed over a member that names no proved deployment", member=member, reason=str(error)
                        )
                    doubted.add(member)
        except GossipUnavailable as error:
            log.debug("gossip cannot be asked", reason=str(error))
        if not said:
            log.info("waiting for a program `gossip` that says where broker and store are")
            said = True
        await pauses.rest()


async def found_by(settings: Settings) -> Settings:
    """Return the settings with the deployment that WARRENER_JOIN leads to; unchanged without it.

    Raises InvalidSettings.
    """
    if not settings.join:
        return settings
    verifier = read_verifier(settings.keys_folder)
    async with open_gossip(settings.gossip) as gossip:
        found = await find(gossip, verifier)
    log.info("gossip told where the deployment is", broker=found.broker, store=found.store, gateway=found.gateway)
    return with_found(settings, found)


def with_found(settings: Settings, found: FoundDeployment) -> Settings:
    """Return the settings with found addresses for those not set, and with this program's own logins.

    Raises InvalidSettings.
    """
    given: dict[str, object] = {}
    if settings.broker == Settings.model_fields["broker"].default and found.broker:
        given["broker"] = _with_login(found.broker, settings.broker_login, "WARRENER_BROKER_LOGIN")
    if not settings.store and found.store and settings.store_login:
        given["store"] = _with_login(found.store, settings.store_login, "WARRENER_STORE_LOGIN")
    if not settings.gateway and found.gateway:
        given["gateway"] = found.gateway
    return settings.model_copy(update=given)


def _told(url: str, scheme: str) -> str:
    """Return a URL without its login; empty for a URL of another kind."""
    address = without_login(url)
    return address if address.startswith(scheme) else ""


def _with_login(url: str, login: str, variable: str) -> str:
    if not login:
        return url
    user, colon, password = login.partition(":")
    if not user or not colon:
        raise InvalidSettings(f"{variable}: give user:password")
    parts = urlsplit(url)
    netloc = f"{quote(user, safe='')}:{quote(password, safe='')}@{parts.netloc}"
    return urlunsplit(parts._replace(netloc=netloc))

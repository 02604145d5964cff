"""A running program follows the configuration of its deployment."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import structlog
from pydantic import ValidationError

from warrener.config.base import CommonSettings
from warrener.config.dynamic import LIVE, configure, live, overlaid
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettings
from warrener.membership.factory import open_gossip
from warrener.membership.serf.live_config import Follower
from warrener.membership.serf.membership import SerfGossip
from warrener.messages.signing import read_verifier
from warrener.runtime.logs import set_level

log = structlog.get_logger("warrener.serve")


@asynccontextmanager
async def following_configuration(settings: Settings) -> AsyncIterator[None]:
    """Follow the configuration, if there are an agent to hear it and a key to prove it."""
    async with open_gossip(settings.gossip) as gossip:
        try:
            verifier = read_verifier(settings.keys_folder)
        except InvalidSettings as error:
            log.debug("no configuration is followed", reason=str(error))
            verifier = None
        if verifier is None or not isinstance(gossip, SerfGossip):
            yield
            return
        following = asyncio.create_task(Follower(gossip, verifier, lambda values: take_over(settings, values)).run())
        try:
            yield
        finally:
            following.cancel()
            await asyncio.wait([following])
            if not following.cancelled() and (broke := following.exception()) is not None:
                log.error("following the configuration broke", exc_info=broke)


def take_over(settings: CommonSettings, values: Mapping[str, str]) -> None:
    """Apply these values; the program's own settings hold for all others."""
    taken = {name: value for name, value in values.items() if _can_take(settings, name, value)}
    changed = configure(taken)
    set_level(live(settings).log)
    if changed:
        log.warning("took over the configuration", configured=taken)
    for name in sorted(values.keys() - taken.keys()):
        log.warning("this program cannot take over a configured setting; upgrade and restart it", setting=name)


def _can_take(settings: CommonSettings, name: str, value: str) -> bool:
    """Tell whether this version knows a name and its value; another version may have configured them."""
    try:
        overlaid(settings, {name: value})
    except ValidationError:
        return False
    return name in LIVE

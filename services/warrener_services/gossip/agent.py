"""`warrener serve agent`, which runs a Serf agent for the other services of a host."""

from __future__ import annotations

import asyncio

import structlog

from warrener.config.settings import Settings
from warrener.membership.serf.agent_config import DEFAULT_GOSSIP_PORT

log = structlog.get_logger("warrener.agent")


async def run(settings: Settings) -> None:
    """Log the agent's URL and wait until cancelled. The agent itself is run by `run_service`."""
    log.info(
        "other services of this host and user can use the agent with this setting", WARRENER_GOSSIP=settings.gossip
    )
    await asyncio.get_running_loop().create_future()


def prepare_settings(settings: Settings) -> Settings:
    """Return settings that enable the Serf agent, on all interfaces unless an address is configured.

    `WARRENER_GOSSIP` is ignored, because it is meant for the other services on the host.
    """
    default_url = Settings.model_fields["gossip"].default
    return settings.model_copy(
        update={"gossip": default_url, "agent": settings.agent or f"0.0.0.0:{DEFAULT_GOSSIP_PORT}"}
    )

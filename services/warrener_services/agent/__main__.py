"""The program `agent`: wiring only."""

from __future__ import annotations

import asyncio
import sys

import structlog

from warrener.config.settings import Settings
from warrener.membership.serf.agent_config import PORT
from warrener.runtime.service import serve_program

log = structlog.get_logger("warrener.agent")


async def run(settings: Settings) -> None:
    """Log the address of the agent that runs around this, and wait until cancelled."""
    log.info("other programs of this host and user find the agent", WARRENER_GOSSIP=settings.gossip)
    await asyncio.get_running_loop().create_future()


def prepared(settings: Settings) -> Settings:
    """Have the agent gossip on every address unless a setting names one; WARRENER_GOSSIP is for other programs."""
    nothing = Settings.model_fields["gossip"].default
    return settings.model_copy(update={"gossip": nothing, "agent": settings.agent or f"0.0.0.0:{PORT}"})


if __name__ == "__main__":
    sys.exit(serve_program(run, name="agent", prepared=prepared))

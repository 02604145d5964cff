"""The gateway, and its address for clients."""

from __future__ import annotations

from pydantic import Field

from warrener.settings.common import CommonSettings


class GatewaySettings(CommonSettings):
    """The gateway, and its address for clients."""

    listen: str = ""
    """Where the gateway listens: `unix:/path` (default `<state>/gateway.sock`) or `http://host:port`."""
    gateway: str = ""
    """Where clients find the gateway, and workers of jobs fetch code; default: where it listens."""
    token: str = ""
    """The bearer token of the gateway, 32 characters or more; TCP is refused without one.

    The gateway takes each of several, separated by commas; clients send the first.
    """
    trust_network: bool = False
    """Whether `listen` may be an address that other hosts can reach, where the token travels in the clear. Only for a
    network of containers, or behind a proxy with TLS."""
    backlog: int = Field(default=20_000, ge=1, le=1_000_000_000)
    """How many runs may be accepted and not yet taken up by a scheduler; beyond this the gateway answers 429. More:
    longer outages of schedulers are bridged, and the last runs wait longer."""
    workers_most: int = Field(default=5_000, ge=1, le=1_000_000)
    """How many workers schedulers and the gateway know at a time. More: more memory, and longer rounds. Further ones
    get no work, and an alert tells of them: any program that may write to the broker can invent workers."""

    @property
    def listen_url(self) -> str:
        return self.listen or f"unix:{self.state / 'gateway.sock'}"

    @property
    def gateway_url(self) -> str:
        return self.gateway or self.listen_url

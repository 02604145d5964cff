"""The Serf agent that a program may run beside itself."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from warrener.settings.common import CommonSettings
from warrener.settings.texts import Listed, OptionalPath


class AgentSettings(CommonSettings):
    """The Serf agent that a program may run beside itself."""

    agent: str = ""
    """`address[:port]` (port 7946): run a Serf agent within this program, which gossips there.

    It takes the place of `WARRENER_GOSSIP`. An address of this host, a name of it, or `0.0.0.0`.
    """
    agent_advertise: str = ""
    """`address[:port]` that other hosts reach the agent at, where it differs (NAT, several networks)."""
    agent_profile: Literal["lan", "wan", "local"] = "lan"
    """How patient Serf is: `lan` finds a failed host in about 7 s, `wan` in 30 s and more, and gossips less."""
    seeds: Listed = ()
    """`host[:port]`, separated by commas: members that the agent joins; two or three are enough for any pool."""
    gossip_key: OptionalPath = None
    """The file of the key that encrypts gossip, the same on every host; default `<keys>/gossip.key`."""

    @property
    def gossip_key_file(self) -> Path:
        return self.gossip_key or self.keys_folder / "gossip.key"

    @property
    def agent_folder(self) -> Path:
        return self.state / "agent"

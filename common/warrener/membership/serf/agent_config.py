"""Build the configuration of a Serf agent: its address, seeds and encryption key.

The options of `serf agent` are documented at
https://github.com/hashicorp/serf/blob/master/docs/agent/options.html.markdown
"""

from __future__ import annotations

import asyncio
import base64
import ipaddress
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from warrener.config.settings import SerfAgentSettings, Settings
from warrener.core.errors import InvalidSettingsError
from warrener.membership.tags import QUERY_ONLY_TAG, SITE_TAG
from warrener.messages.signing import read_gossip_key

DEFAULT_GOSSIP_PORT = 7946
"""Serf's default port, for both TCP and UDP."""

LOOPBACK = "127.0.0.1"

MAX_EVENT_BYTES = 1024
"""The maximum size of a user event.

A signed configuration with all live settings takes about 540 bytes, and a gossip packet holds 1400.
"""


@dataclass(frozen=True, slots=True)
class GossipAddress:
    """An address for gossip traffic. `host` is an IP address."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class SerfAgentConfig:
    """The configuration of a Serf agent. `key` encrypts gossip traffic, and `host` is the prefix of the member name."""

    bind: GossipAddress
    host: str
    directory: Path
    key: bytes
    seeds: Sequence[str] = ()
    advertise: GossipAddress | None = None
    profile: str = "lan"
    tags: Mapping[str, str] = field(default_factory=dict)

    def __repr__(self) -> str:
        return f"SerfAgentConfig({self.bind}, {self.host!r})"


async def build_agent_config(settings: Settings) -> SerfAgentConfig:
    """Build the agent's configuration from the settings.

    Raises:
        InvalidSettingsError: If a setting is invalid. The error names the environment variable.
    """
    if settings.gossip != Settings.model_fields["gossip"].default:
        raise InvalidSettingsError(
            f"WARRENER_{'AGENT' if settings.agent else 'JOIN'} and WARRENER_GOSSIP are both set: the first "
            "makes this service run its own agent, and the second selects an existing agent; unset one of them"
        )
    return SerfAgentConfig(
        bind=await _resolve_address("WARRENER_AGENT", settings.agent or f"0.0.0.0:{DEFAULT_GOSSIP_PORT}"),
        host=settings.host,
        directory=settings.agent_dir,
        key=read_gossip_key(settings.gossip_key_file),
        seeds=[parse_seed(text) for text in (settings.join, *settings.seeds) if text],
        advertise=await _resolve_address("WARRENER_AGENT_ADVERTISE", settings.agent_advertise)
        if settings.agent_advertise
        else None,
        profile=settings.agent_profile,
        tags={SITE_TAG: settings.site},
    )


async def build_query_agent_config(settings: SerfAgentSettings, member: str, directory: Path) -> SerfAgentConfig:
    """Build the configuration of an agent that joins the pool through `member` only to send queries.

    Raises:
        InvalidSettingsError: If the address or the gossip key is invalid.
    """
    seed = await _resolve_address("HOST:PORT", member)
    # UDP replies arrive at this address
    bind_host = LOOPBACK if ipaddress.ip_address(seed.host).is_loopback else "0.0.0.0"  # noqa: S104
    return SerfAgentConfig(
        bind=GossipAddress(bind_host, find_free_port()),
        host=f"find-{settings.host}",
        directory=directory,
        key=read_gossip_key(settings.gossip_key_file),
        seeds=[str(seed)],
        profile=settings.agent_profile,
        tags={QUERY_ONLY_TAG: "1"},
    )


def parse_seed(text: str) -> str:
    """Normalize `host[:port]` to `host:port`. The host is not resolved here, because Serf resolves it at each join.

    Raises:
        InvalidSettingsError: If the text is not a valid address.
    """
    return str(GossipAddress(*_split_host_port("WARRENER_SEEDS", text)))


def _split_host_port(variable: str, text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":") if not text.endswith("]") else (text, "", "")
    # There is no port, or the colons belong to an IPv6 address.
    if not colon or (":" in host and not host.startswith("[")):
        host = text
        port = str(DEFAULT_GOSSIP_PORT)
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isdecimal() or not 0 < int(port) < 65_536:  # noqa: PLR2004 - the range of valid ports
        raise InvalidSettingsError(
            f"{variable}: {text!r} is not a valid address; use host:port, or only a host for port {DEFAULT_GOSSIP_PORT}"
        )
    return host, int(port)


async def _resolve_address(variable: str, text: str) -> GossipAddress:
    host, port = _split_host_port(variable, text)
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError as error:
        raise InvalidSettingsError(f"{variable}: cannot resolve {host}: {error.strerror}") from error
    return GossipAddress(str(found[0][4][0]), port)


def render_config_file(
    config: SerfAgentConfig, name: str, *, rpc_port: int, rpc_auth: str, snapshot: Path, tags_file: Path
) -> Mapping[str, Any]:
    """Return the contents of the agent's JSON configuration file."""
    return {
        "node_name": name,
        "bind": str(config.bind),
        **({"advertise": str(config.advertise)} if config.advertise else {}),
        "profile": config.profile,
        "tags_file": str(tags_file),
        "encrypt_key": base64.b64encode(config.key).decode(),
        "rpc_addr": f"{LOOPBACK}:{rpc_port}",
        "rpc_auth": rpc_auth,
        "retry_join": list(config.seeds),
        "retry_interval": "5s",
        "snapshot_path": str(snapshot),
        "user_event_size_limit": MAX_EVENT_BYTES,
        "rejoin_after_leave": True,
        "leave_on_terminate": True,
        "reconnect_timeout": "72h",
        "tombstone_timeout": "1h",  # Replicas come and go, and each has a new name.
        "disable_coordinates": False,
        "event_handlers": [],
        "log_level": "info",
    }


def find_free_port() -> int:
    """Return a port that is currently free on the loopback interface.

    If another process takes the port before the agent binds it, the agent is restarted with a different one.
    """
    with socket.socket() as probe:
        probe.bind((LOOPBACK, 0))
        port: int = probe.getsockname()[1]
        return port

"""Check gossip and service discovery.

The local Serf agent must accept connections, and its pool should be encrypted and healthy. If `WARRENER_JOIN` is set,
the installation's addresses are discovered through that agent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence

from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorFinding, fault, ok, skipped, warning
from warrener.core.errors import InvalidSettingsError, MembershipUnavailableError
from warrener.membership.base import GossipMember, MemberStatus
from warrener.membership.discovery import discover_settings
from warrener.membership.factory import open_membership
from warrener.membership.serf.agent import find_serf_binary
from warrener.membership.serf.agent_config import build_agent_config
from warrener.membership.serf.membership import SerfMembership
from warrener.membership.tags import QUERY_ONLY_TAG

_GOSSIP_SUBJECT = "gossip"
_MAX_LISTED_MEMBERS = 5


async def check_membership(settings: Settings) -> list[DoctorFinding]:
    """Check the configured Serf agent."""
    if settings.agent or settings.join:
        return await _check_embedded_agent(settings)
    return await _check_agent_at(settings.gossip, expects_peers=bool(settings.seeds))


async def _check_embedded_agent(settings: Settings) -> list[DoctorFinding]:
    """Check that a service could start its own Serf agent, then check the agent that such a service has started."""
    try:
        find_serf_binary()
        plan = await build_agent_config(settings)
    except InvalidSettingsError as error:
        return [fault(_GOSSIP_SUBJECT, str(error), "correct it; a service cannot start with these settings")]
    if not (plan.directory / "name").exists():
        return [
            warning(
                _GOSSIP_SUBJECT,
                f"no service has run an agent in {plan.directory} yet",
                "start a service with these settings",
            )
        ]
    return await _check_agent_at(f"agent://{plan.directory}", expects_peers=bool(settings.seeds or settings.join))


async def _check_agent_at(url: str, *, expects_peers: bool) -> list[DoctorFinding]:
    try:
        membership = open_membership(url)
    except InvalidSettingsError as error:
        return [fault(_GOSSIP_SUBJECT, str(error), "correct WARRENER_GOSSIP")]
    async with membership:
        if not isinstance(membership, SerfMembership):
            return [
                skipped(
                    _GOSSIP_SUBJECT,
                    "neither WARRENER_GOSSIP nor WARRENER_AGENT is set: "
                    "a dead host is detected after 15 s without heartbeats, and its work is requeued after 35 s",
                )
            ]
        try:
            return list(
                evaluate_membership(
                    await membership.list_members(), await membership.get_stats(), expects_peers=expects_peers
                )
            )
        except MembershipUnavailableError as error:
            return [fault(_GOSSIP_SUBJECT, str(error), "start a Serf agent on this host, or correct WARRENER_GOSSIP")]


def evaluate_membership(
    members: Sequence[GossipMember], stats: Mapping[str, Mapping[str, str]], *, expects_peers: bool = True
) -> Iterator[DoctorFinding]:
    """Yield findings on a reachable Serf agent: whether it has peers, uses encryption, and sees failed members.

    An agent without seeds may be the only host, so it need not have peers (`expects_peers`).
    """
    alive = [member for member in members if member.status is MemberStatus.ALIVE]
    failed = [
        member.name for member in members if member.status is MemberStatus.FAILED and QUERY_ONLY_TAG not in member.tags
    ]
    agent_name = stats.get("agent", {}).get("name", "an agent")
    serf = stats.get("serf", {})
    yield ok(_GOSSIP_SUBJECT, f"the Serf agent {agent_name} sees {len(alive)} of {len(members)} members alive")
    if expects_peers and len(alive) < 2:  # noqa: PLR2004 - the agent itself is one member
        yield warning(
            _GOSSIP_SUBJECT,
            f"{agent_name} is alone in its pool",
            "join it to another member; check the seed's address and the gossip key",
        )
    if serf.get("encrypted") == "false":
        yield warning(
            _GOSSIP_SUBJECT,
            "the pool is not encrypted: any process that reaches its port can join and impersonate other members",
            "give every agent the same encrypt_key (`serf keygen`)",
        )
    if failed:
        names = ", ".join(failed[:_MAX_LISTED_MEMBERS]) + (
            f" and {len(failed) - _MAX_LISTED_MEMBERS} more" if len(failed) > _MAX_LISTED_MEMBERS else ""
        )
        yield warning(
            _GOSSIP_SUBJECT,
            f"failed members: {names}",
            "check those hosts; `serf force-leave NAME` removes a member permanently",
        )
    if serf.get("health_score", "0") not in ("", "0"):
        yield warning(
            _GOSSIP_SUBJECT, f"{agent_name} is slow to respond to other members (health score {serf['health_score']})",
            "its host is overloaded, or packets are being lost; port 7946 must be open for TCP and UDP",
        )  # fmt: skip


_DISCOVERY_SUBJECT = "installation"
_DISCOVERY_TIMEOUT_S = 6.0
"""Enough for two queries of 2 s each, with a pause between them."""


async def check_discovery(settings: Settings) -> tuple[Settings, list[DoctorFinding]]:
    """Return the settings with any addresses discovered through gossip, and the findings about discovery.

    Raises:
        InvalidSettingsError: In the same cases in which a service would raise it.
    """
    if not settings.join:
        return settings, []
    if not (settings.agent_dir / "url").exists():
        return settings, [_build_discovery_warning(settings, f"no service is running an agent in {settings.agent_dir}")]
    with_agent = settings.model_copy(update={"gossip": f"agent://{settings.agent_dir}"})
    try:
        async with asyncio.timeout(_DISCOVERY_TIMEOUT_S):
            discovered = await discover_settings(with_agent)
    except TimeoutError:
        return settings, [_build_discovery_warning(settings, f"no service responded within {_DISCOVERY_TIMEOUT_S:g} s")]
    discovered_names = [
        name for name in ("broker", "store", "gateway") if getattr(discovered, name) != getattr(settings, name)
    ]
    return discovered, [
        ok(_DISCOVERY_SUBJECT, f"addresses discovered through gossip: {', '.join(discovered_names) or 'none'}")
    ]


def _build_discovery_warning(settings: Settings, reason: str) -> DoctorFinding:
    return warning(
        _DISCOVERY_SUBJECT,
        f"WARRENER_JOIN discovers the broker, database and gateway through gossip, but {reason}; "
        "components without a configured address were not checked",
        f"`warrener admin discover {settings.join}` shows their addresses",
    )

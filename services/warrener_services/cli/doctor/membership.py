"""Gossip: whether an agent beside us accepts us, and its pool is encrypted and well.

The addresses of the deployment, if WARRENER_JOIN leaves them to gossip: the agent of this host is asked.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence

from warrener.config.settings import Settings
from warrener.core.errors import GossipUnavailable, InvalidSettings
from warrener.membership.base import Member, Status
from warrener.membership.factory import open_gossip
from warrener.membership.serf.agent import serf_program
from warrener.membership.serf.agent_config import plan_of
from warrener.membership.serf.discovery import found_by
from warrener.membership.serf.membership import SerfGossip
from warrener.membership.tags import ASKS
from warrener_services.cli.doctor.findings import Finding, fault, unused, warning, well

_ABOUT = "gossip"
_SHOWN = 5


async def look(settings: Settings) -> list[Finding]:
    """Look at the agent of the settings."""
    if settings.agent or settings.join:
        return await _look_at_own(settings)
    return await _look_by(settings.gossip)


async def _look_at_own(settings: Settings) -> list[Finding]:
    """Look at the requirements of an agent within a program, and at the one that runs in the folder of the settings."""
    try:
        serf_program()
        plan = await plan_of(settings)
    except InvalidSettings as error:
        return [fault(_ABOUT, str(error), "a program with these settings does not start")]
    if not (plan.folder / "name").exists():
        return [warning(_ABOUT, f"no program has run its agent in {plan.folder} yet", "start one with these settings")]
    return await _look_by(f"agent://{plan.folder}")


async def _look_by(url: str) -> list[Finding]:
    try:
        gossip = open_gossip(url)
    except InvalidSettings as error:
        return [fault(_ABOUT, str(error), "correct WARRENER_GOSSIP")]
    async with gossip:
        if not isinstance(gossip, SerfGossip):
            return [
                unused(
                    _ABOUT,
                    "no WARRENER_GOSSIP or WARRENER_AGENT is set: a dead host is noticed after 15 s of silence, and its"
                    " work starts elsewhere after 35 s",
                )
            ]
        try:
            return list(judge(await gossip.members(), await gossip.stats()))
        except GossipUnavailable as error:
            return [fault(_ABOUT, str(error), "start an agent beside this program, or correct WARRENER_GOSSIP")]


def judge(members: Sequence[Member], stats: Mapping[str, Mapping[str, str]]) -> Iterator[Finding]:
    """Return the findings about an agent that accepts us."""
    here = [member for member in members if member.status is Status.ALIVE]
    failed = [member.name for member in members if member.status is Status.FAILED and ASKS not in member.tags]
    own = stats.get("agent", {}).get("name", "an agent")
    serf = stats.get("serf", {})
    yield well(_ABOUT, f"the Serf agent {own} sees {len(here)} of {len(members)} members alive")
    if len(here) < 2:  # noqa: PLR2004 - itself alone
        yield warning(
            _ABOUT,
            f"{own} is alone in its pool",
            "let it join another member: is the seed's address right, and its key?",
        )
    if serf.get("encrypted") == "false":
        yield warning(
            _ABOUT, "the pool is not encrypted: any program that reaches its port can join, and speak for others",
            "give every agent the same encrypt_key (`serf keygen`)",
        )  # fmt: skip
    if failed:
        shown = ", ".join(failed[:_SHOWN]) + (f" and {len(failed) - _SHOWN} more" if len(failed) > _SHOWN else "")
        yield warning(
            _ABOUT, f"thought dead: {shown}", "look at those hosts; `serf force-leave NAME` forgets one for good"
        )
    if serf.get("health_score", "0") not in ("", "0"):
        yield warning(
            _ABOUT, f"{own} is slow to answer the others (health score {serf['health_score']})",
            "its host is overloaded, or packets get lost: 7946 must be open for TCP and UDP",
        )  # fmt: skip


_ABOUT_DEPLOYMENT = "deployment"
_PATIENCE_S = 6.0
"""Two questions, of 2 s each and with a pause between them."""


async def found(settings: Settings) -> tuple[Settings, list[Finding]]:
    """Return the settings with addresses from gossip; unchanged without them.

    Raises InvalidSettings, as programs do.
    """
    if not settings.join:
        return settings, []
    if not (settings.agent_folder / "url").exists():
        return settings, [_untold(settings, f"no program runs its agent in {settings.agent_folder}")]
    beside = settings.model_copy(update={"gossip": f"agent://{settings.agent_folder}"})
    try:
        async with asyncio.timeout(_PATIENCE_S):
            given = await found_by(beside)
    except TimeoutError:
        return settings, [_untold(settings, f"no program answered within {_PATIENCE_S:g} s")]
    told = [name for name in ("broker", "store", "gateway") if getattr(given, name) != getattr(settings, name)]
    return given, [well(_ABOUT_DEPLOYMENT, f"gossip gave the address of: {', '.join(told) or 'no unset part'}")]


def _untold(settings: Settings, why: str) -> Finding:
    return warning(
        _ABOUT_DEPLOYMENT,
        f"WARRENER_JOIN leaves it to gossip where broker, store and gateway are, and {why}: unset parts were not"
        " looked at",
        f"`warrener find {settings.join}` shows where they are",
    )

"""`warrener admin discover`: look up an installation's addresses through Serf."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import UnavailableError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_json, print_line
from warrener_services.cli.local_settings import read_settings
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.config.settings import Settings
    from warrener.membership.discovery import InstallationAddresses

_EPILOG = """
[bold]Examples[/bold]
  warrener admin discover node1:7946    # query any cluster member
  warrener admin discover               # query the agent in WARRENER_GOSSIP

WARRENER_KEYS must contain dispatch.pub and gossip.key. The addresses never include credentials. A service started \
with WARRENER_JOIN=node1:7946 does the same lookup.
"""
_DISCOVERY_TIMEOUT_S = 20.0


@command(_EPILOG)
def discover(
    member: Annotated[str | None, typer.Argument(metavar="HOST:PORT", help="Any Serf member of the cluster.")] = None,
    *,
    as_json: JsonOption = False,
) -> None:
    """Look up the broker, database and gateway addresses through Serf."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.runtime.logs import configure_logs

    configure_logs("warning")
    try:
        found = asyncio.run(_discover(read_settings(Settings), member))
    except TimeoutError:
        raise UnavailableError(
            f"no cluster member answered within {_DISCOVERY_TIMEOUT_S:g} s; check that this member is up, "
            "and that `warrener serve gossip` is running in its cluster with dispatch.key"
        ) from None
    if as_json:
        print_json(found.model_dump(mode="json", exclude={"kind"}))
        return
    for name, value in (
        ("broker", found.broker), ("store", found.store), ("gateway", found.gateway), ("seeds", ", ".join(found.seeds)),
    ):  # fmt: skip
        print_line(f"{name:<8} {value or '(unknown)'}")


async def _discover(settings: Settings, member: str | None) -> InstallationAddresses:
    import asyncio
    import tempfile

    from warrener.membership.discovery import discover_installation
    from warrener.membership.factory import open_membership
    from warrener.membership.serf.agent import run_agent
    from warrener.membership.serf.agent_config import build_query_agent_config
    from warrener.messages.signing import read_verifier

    verifier = read_verifier(settings.keys_dir)
    async with AsyncExitStack() as stack, asyncio.timeout(_DISCOVERY_TIMEOUT_S):
        url = settings.gossip
        if member is not None:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="warrener-discover-")))
            agent = await stack.enter_async_context(
                run_agent(await build_query_agent_config(settings, member, directory))
            )
            url = agent.url
        membership = open_membership(url)
        stack.push_async_callback(membership.close)
        return await discover_installation(membership, verifier)

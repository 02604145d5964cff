"""`warrener find`: the addresses of a deployment, from gossip."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.config.settings import Settings
    from warrener.membership.discovery import InstallationAddresses

_EPILOG = """\
[bold]Examples[/bold]
  warrener find meadow:7946      # any member's address; needs orders.pub and gossip.key of WARRENER_KEYS
  warrener find                  # through the agent of WARRENER_GOSSIP

Addresses come without users and passwords. A program started with WARRENER_JOIN=meadow:7946 asks the same.
"""
_DISCOVERY_TIMEOUT_S = 20.0


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Programs")(find)


def find(
    member: Annotated[str | None, typer.Argument(metavar="HOST:PORT", help="A member of the gossip pool.")] = None,
    *,
    as_json: JsonOption = False,
) -> None:
    """Ask gossip for the addresses of broker, store and gateway."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.core.errors import UnavailableError
    from warrener.runtime.logs import configure_logs
    from warrener_services.cli.formatting.terminal import print_json, print_line

    configure_logs("warning")
    try:
        found = asyncio.run(_discover(Settings.read(), member))
    except TimeoutError:
        raise UnavailableError(
            f"no member has said within {_DISCOVERY_TIMEOUT_S:g} s where the deployment is; "
            "check that this member is up, and"
            " that `warrener serve gossip` with orders.key runs in its pool"
        ) from None
    if as_json:
        print_json(found.model_dump(mode="json", exclude={"kind"}))
        return
    for name, value in (
        ("broker", found.broker), ("store", found.store), ("gateway", found.gateway), ("seeds", ", ".join(found.seeds)),
    ):  # fmt: skip
        print_line(f"{name:<8} {value or '(not told)'}")


async def _discover(settings: Settings, member: str | None) -> InstallationAddresses:
    import asyncio
    import tempfile
    from contextlib import AsyncExitStack
    from pathlib import Path

    from warrener.membership.discovery import discover_installation as found_in
    from warrener.membership.factory import open_membership
    from warrener.membership.serf.agent import run_agent
    from warrener.membership.serf.agent_config import build_query_agent_config
    from warrener.messages.signing import read_verifier

    verifier = read_verifier(settings.keys_dir)
    async with AsyncExitStack() as stack, asyncio.timeout(_DISCOVERY_TIMEOUT_S):
        url = settings.gossip
        if member is not None:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="warrener-find-")))
            agent = await stack.enter_async_context(
                run_agent(await build_query_agent_config(settings, member, directory))
            )
            url = agent.url
        membership = open_membership(url)
        stack.push_async_callback(membership.close)
        return await found_in(membership, verifier)

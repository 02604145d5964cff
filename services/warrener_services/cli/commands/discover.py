"""`warrener find`: the addresses of a deployment, from gossip."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from warrener.config.settings import Settings
    from warrener.membership.serf.discovery import FoundDeployment

_EXAMPLES = """\
[bold]Examples[/bold]
  warrener find meadow:7946      # any member's address; needs orders.pub and gossip.key of WARRENER_KEYS
  warrener find                  # through the agent of WARRENER_GOSSIP

Addresses come without users and passwords. A program started with WARRENER_JOIN=meadow:7946 asks the same.
"""
_PATIENCE_S = 20.0


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EXAMPLES, rich_help_panel="Programs")(find)


def find(
    member: Annotated[str | None, typer.Argument(metavar="HOST:PORT", help="A member of the gossip pool.")] = None,
    *,
    as_json: AsJson = False,
) -> None:
    """Ask gossip for the addresses of broker, store and gateway."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.core.errors import Unavailable
    from warrener.runtime.logs import configure_logs
    from warrener_services.cli.formatting.terminal import say, say_json

    configure_logs("warning")
    try:
        found = asyncio.run(_ask(Settings.read(), member))
    except TimeoutError:
        raise Unavailable(
            f"no member has said within {_PATIENCE_S:g} s where the deployment is; check that this member is up, and"
            " that `warrener serve gossip` with orders.key runs in its pool"
        ) from None
    if as_json:
        say_json(found.model_dump(mode="json", exclude={"kind"}))
        return
    for name, value in (
        ("broker", found.broker), ("store", found.store), ("gateway", found.gateway), ("seeds", ", ".join(found.seeds)),
    ):  # fmt: skip
        say(f"{name:<8} {value or '(not told)'}")


async def _ask(settings: Settings, member: str | None) -> FoundDeployment:
    import asyncio
    import tempfile
    from contextlib import AsyncExitStack
    from pathlib import Path

    from warrener.membership.factory import open_gossip
    from warrener.membership.serf.agent import running_agent
    from warrener.membership.serf.agent_config import plan_to_ask
    from warrener.membership.serf.discovery import find as found_in
    from warrener.messages.signing import read_verifier

    verifier = read_verifier(settings.keys_folder)
    async with AsyncExitStack() as stack, asyncio.timeout(_PATIENCE_S):
        url = settings.gossip
        if member is not None:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="warrener-find-")))
            agent = await stack.enter_async_context(running_agent(await plan_to_ask(settings, member, folder)))
            url = agent.url
        gossip = open_gossip(url)
        stack.push_async_callback(gossip.close)
        return await found_in(gossip, verifier)

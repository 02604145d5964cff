"""`warrener elastic`: the pools whose workers start and stop by rules."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from warrener.api.admin import PoolView

_EPILOG = """\
[bold]Examples[/bold]
  warrener elastic                       # what there is, what is wanted, and why
  warrener elastic check elastic.yaml    # look for mistakes in a file of rules
  WARRENER_ELASTIC=elastic.yaml warrener serve elastic
"""

elastic = typer.Typer(
    help="Look at the pools of workers that `warrener serve elastic` keeps.",
    epilog=_EPILOG,
    invoke_without_command=True,
    rich_markup_mode="rich",
)


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(elastic, name="elastic", rich_help_panel="Programs")


@elastic.callback()
def status(context: typer.Context, *, as_json: AsJson = False) -> None:
    """List the pools: their workers, the wanted number, and the reason."""
    if context.invoked_subcommand is not None:
        return
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        pools = client.pools()
    if as_json:
        say_json(pools)
    elif not pools:
        say("No pool was heard of. `warrener serve elastic` keeps those of the rules in WARRENER_ELASTIC.")
    else:
        _show(pools)


def _show(pools: list[PoolView]) -> None:
    from warrener_services.cli.formatting.terminal import ago, say, show_table

    show_table(
        ("POOL", "SERVES", "SITE", "HOST", "RUNNING", "LEAVING", "WANTED", "BOUNDS", "HEARD"),
        [
            (
                pool.name, " ".join(pool.lanes), pool.site, pool.host, str(pool.running), str(pool.leaving),
                str(pool.wanted), f"{pool.minimum}-{pool.maximum}",
                f"silent, {ago(pool.heard_at)}" if pool.silent else ago(pool.heard_at),
            )
            for pool in pools
        ],
        right=("RUNNING", "LEAVING", "WANTED"),
    )  # fmt: skip
    for pool in pools:
        say(f"{pool.name}: {pool.why}.")
        if pool.action and pool.action_at is not None:
            say(f"  last: {pool.action} ({ago(pool.action_at)})")
        if pool.trouble:
            say(f"  trouble: {pool.trouble}")


@elastic.command()
def check(
    file: Annotated[Path | None, typer.Argument(metavar="FILE", help="The rules; default: WARRENER_ELASTIC.")] = None,
    *,
    as_json: AsJson = False,
) -> None:
    """Check a file of rules; names every problem with its line."""
    from warrener.config.settings import Settings
    from warrener.core.errors import Refused
    from warrener_services.autoscaler.config import read_rules
    from warrener_services.cli.formatting.terminal import say, say_json

    path = file or Settings.read().elastic
    if path is None:
        raise Refused("name a FILE of rules, or set WARRENER_ELASTIC")
    rules = read_rules(path)
    if as_json:
        say_json({"file": str(path), "pools": list(rules.pools)})
        return
    say(f"{path} is right: {len(rules.pools)} pool{'' if len(rules.pools) == 1 else 's'}, {', '.join(rules.pools)}.")

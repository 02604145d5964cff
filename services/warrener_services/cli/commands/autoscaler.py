"""`warrener elastic`: the pools whose workers start and stop by rules."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.api.admin import PoolView

_EPILOG = """\
[bold]Examples[/bold]
  warrener elastic                       # what there is, what is wanted, and why
  warrener elastic check elastic.yaml    # look for mistakes in a file of rules
  WARRENER_ELASTIC=elastic.yaml warrener serve elastic
"""

autoscaler = typer.Typer(
    help="Look at the pools of workers that `warrener serve elastic` keeps.",
    epilog=_EPILOG,
    invoke_without_command=True,
    rich_markup_mode="rich",
)


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(autoscaler, name="elastic", rich_help_panel="Programs")


@autoscaler.callback()
def status(context: typer.Context, *, as_json: JsonOption = False) -> None:
    """List the pools: their workers, the wanted number, and the reason."""
    if context.invoked_subcommand is not None:
        return
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        pools = client.list_pools()
    if as_json:
        print_json(pools)
    elif not pools:
        print_line("No pool was heard of. `warrener serve elastic` keeps those of the rules in WARRENER_ELASTIC.")
    else:
        _print_pools(pools)


def _print_pools(pools: list[PoolView]) -> None:
    from warrener_services.cli.formatting.terminal import format_age, print_line, print_table

    print_table(
        ("POOL", "SERVES", "SITE", "HOST", "RUNNING", "LEAVING", "WANTED", "BOUNDS", "HEARD"),
        [
            (
                pool.name, " ".join(pool.lanes), pool.site, pool.host, str(pool.running), str(pool.leaving),
                str(pool.wanted), f"{pool.minimum}-{pool.maximum}",
                f"silent, {format_age(pool.heard_at)}" if pool.silent else format_age(pool.heard_at),
            )
            for pool in pools
        ],
        right=("RUNNING", "LEAVING", "WANTED"),
    )  # fmt: skip
    for pool in pools:
        print_line(f"{pool.name}: {pool.why}.")
        if pool.action and pool.action_at is not None:
            print_line(f"  last: {pool.action} ({format_age(pool.action_at)})")
        if pool.trouble:
            print_line(f"  trouble: {pool.trouble}")


@autoscaler.command()
def check(
    file: Annotated[Path | None, typer.Argument(metavar="FILE", help="The rules; default: WARRENER_ELASTIC.")] = None,
    *,
    as_json: JsonOption = False,
) -> None:
    """Check a file of rules; names every problem with its line."""
    from warrener.config.settings import Settings
    from warrener.core.errors import InvalidRequestError
    from warrener_services.autoscaler.config import read_autoscaler_config
    from warrener_services.cli.formatting.terminal import print_json, print_line

    path = file or Settings.read().elastic
    if path is None:
        raise InvalidRequestError("name a FILE of rules, or set WARRENER_ELASTIC")
    rules = read_autoscaler_config(path)
    if as_json:
        print_json({"file": str(path), "pools": list(rules.pools)})
        return
    print_line(
        f"{path} is right: {len(rules.pools)} pool{'' if len(rules.pools) == 1 else 's'}, {', '.join(rules.pools)}."
    )

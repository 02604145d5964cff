"""`warrener workers autoscaler`: show the autoscaler's pools and validate its configuration."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.groups import CommandGroups, create_group
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.api.admin import PoolView

_EPILOG = """
[bold]Examples[/bold]
  warrener workers autoscaler
  warrener workers autoscaler check autoscaler.yaml
  WARRENER_AUTOSCALER=autoscaler.yaml warrener serve autoscaler
"""

autoscaler = create_group("Show the autoscaler's worker pools, and validate its rules.", _EPILOG)


def register(groups: CommandGroups) -> None:
    """Add this module's commands to the CLI."""
    groups.workers.add_typer(autoscaler, name="autoscaler")


@autoscaler.command("status")
def status(*, as_json: JsonOption = False) -> None:
    """List the pools, with their current and desired numbers of workers.

    Example: warrener workers autoscaler status
    """
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        pools = client.list_pools()
    if as_json:
        print_json(pools)
    elif not pools:
        print_line(
            "No autoscaler has reported a pool. To start one, "
            "set WARRENER_AUTOSCALER and run `warrener serve autoscaler`."
        )
    else:
        _print_pools(pools)


def _print_pools(pools: list[PoolView]) -> None:
    from warrener_services.cli.formatting.terminal import format_age, print_line, print_table

    print_table(
        ("POOL", "QUEUES", "SITE", "HOST", "RUNNING", "DRAINING", "DESIRED", "MIN-MAX", "LAST SEEN"),
        [
            (
                pool.name, " ".join(pool.task_queues), pool.site, pool.host, str(pool.running), str(pool.draining),
                str(pool.desired), f"{pool.minimum}-{pool.maximum}",
                f"silent, {format_age(pool.last_heartbeat_at)}" if pool.silent else format_age(pool.last_heartbeat_at),
            )
            for pool in pools
        ],
        right=("RUNNING", "DRAINING", "DESIRED"),
    )  # fmt: skip
    for pool in pools:
        print_line(f"{pool.name}: {pool.reason}.")
        if pool.action and pool.action_at is not None:
            print_line(f"  last action: {pool.action} ({format_age(pool.action_at)})")
        if pool.error:
            print_line(f"  error: {pool.error}")


@autoscaler.command()
def check(
    file: Annotated[Path | None, typer.Argument(metavar="FILE", help="Default: WARRENER_AUTOSCALER.")] = None,
    *,
    as_json: JsonOption = False,
) -> None:
    """Validate an autoscaler file, and report each problem with its line.

    Example: warrener workers autoscaler check autoscaler.yaml
    """
    from warrener.config.settings import Settings
    from warrener.core.errors import InvalidRequestError
    from warrener_services.autoscaler.config import read_autoscaler_config
    from warrener_services.cli.formatting.terminal import print_json, print_line

    path = file or Settings.read().autoscaler
    if path is None:
        raise InvalidRequestError("specify an autoscaler FILE, or set WARRENER_AUTOSCALER")
    rules = read_autoscaler_config(path)
    if as_json:
        print_json({"file": str(path), "pools": list(rules.pools)})
        return
    print_line(
        f"{path} is valid: {len(rules.pools)} pool{'' if len(rules.pools) == 1 else 's'}, {', '.join(rules.pools)}."
    )

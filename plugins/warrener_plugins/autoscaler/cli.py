"""`warrener workers autoscaler` and `warrener serve autoscaler`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import command, create_group
from warrener_services.cli.commands.serve import read_cluster_settings, run_service_and_exit
from warrener_services.cli.formatting.terminal import format_age, print_json, print_line, print_result, print_table
from warrener_services.cli.options import JsonOption, open_client

if TYPE_CHECKING:
    from warrener.api.admin import ScalingGroupView

_EPILOG = """
[bold]Examples[/bold]
  warrener workers autoscaler
  warrener workers autoscaler check autoscaler.yaml
  WARRENER_AUTOSCALER=autoscaler.yaml warrener serve autoscaler
"""

autoscaler = create_group("Show the autoscaler's scaling groups, and validate its rules.", _EPILOG)


@autoscaler.command("status")
def status(*, as_json: JsonOption = False) -> None:
    """List the scaling groups, with their current and desired numbers of workers.

    Example: warrener workers autoscaler status
    """
    with open_client() as client:
        groups = client.get("scaling-groups")
    if as_json:
        print_json(groups)
    elif not groups:
        print_line(
            "No autoscaler has reported a scaling group. To start one, "
            "set WARRENER_AUTOSCALER and run `warrener serve autoscaler`."
        )
    else:
        _print_groups(groups)


def _print_groups(groups: list[ScalingGroupView]) -> None:
    print_table(
        ("GROUP", "QUEUES", "SITE", "HOST", "RUNNING", "DRAINING", "DESIRED", "MIN-MAX", "LAST SEEN"),
        [
            (
                group.name, " ".join(group.task_queues), group.site, group.host, str(group.running),
                str(group.draining), str(group.desired), f"{group.minimum}-{group.maximum}",
                ("silent, " if group.silent else "") + format_age(group.last_heartbeat_at),
            )
            for group in groups
        ],
        right=("RUNNING", "DRAINING", "DESIRED"),
    )  # fmt: skip
    for group in groups:
        print_line(f"{group.name}: {group.reason}.")
        if group.action and group.action_at is not None:
            print_line(f"  last action: {group.action} ({format_age(group.action_at)})")
        if group.error:
            print_line(f"  error: {group.error}")


@autoscaler.command()
def check(
    file: Annotated[Path | None, typer.Argument(metavar="FILE", help="Default: WARRENER_AUTOSCALER.")] = None,
    *,
    as_json: JsonOption = False,
) -> None:
    """Validate an autoscaler file, and report each problem with its line.

    Example: warrener workers autoscaler check autoscaler.yaml
    """
    from warrener_plugins.autoscaler.config import AutoscalerSettings, read_autoscaler_config

    path = file or AutoscalerSettings.read().autoscaler
    if path is None:
        raise InvalidRequestError("specify an autoscaler FILE, or set WARRENER_AUTOSCALER")
    rules = read_autoscaler_config(path)
    print_result(
        {"file": str(path), "groups": list(rules.groups)},
        f"{path} is valid: {len(rules.groups)} group{'' if len(rules.groups) == 1 else 's'}, "
        f"{', '.join(rules.groups)}.",
        as_json=as_json,
    )


@command()
def serve_autoscaler() -> None:
    """Start and stop workers to match the backlog.

    Example: WARRENER_AUTOSCALER=autoscaler.yaml warrener serve autoscaler
    """
    from warrener_plugins.autoscaler.__main__ import run

    run_service_and_exit("autoscaler", run, read_cluster_settings())

"""The command groups of the CLI. Each command module adds its commands to them in its `register` function."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import typer
from typer.core import TyperGroup


class DefaultCommandGroup(TyperGroup):
    """A group that runs its first command if none is named, so that `runs --json` means `runs list --json`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        has_command = bool(args) and (not args[0].startswith("-") or args[0] in ctx.help_option_names)
        if not has_command and not ctx.resilient_parsing:  # Shell completion uses resilient parsing.
            args = [next(iter(self.commands)), *args]
        return super().parse_args(ctx, args)


def create_group(help_text: str, epilog: str | None = None, *, has_default: bool = True) -> typer.Typer:
    """Create a command group. Without a subcommand, it runs its first command if `has_default`, or shows its help."""
    return typer.Typer(
        cls=DefaultCommandGroup if has_default else TyperGroup,
        help=help_text,
        epilog=epilog,
        no_args_is_help=not has_default,
        rich_markup_mode="rich",
    )


def add_command_group(
    parent: typer.Typer, name: str, help_text: str, epilog: str, commands: Mapping[str, Callable[..., None]]
) -> None:
    """Add a group with the given commands, of which the first is the default."""
    group = create_group(help_text, epilog)
    for command_name, command in commands.items():
        group.command(command_name)(command)
    parent.add_typer(group, name=name)


_RUNS_EPILOG = """
[bold]Examples[/bold]
  warrener runs                    # short for `warrener runs list`
  warrener runs --state failed
  warrener runs pause last

See also the top-level commands submit, status, why, cancel and rerun.
"""

_TASKS_EPILOG = """
[bold]Examples[/bold]
  warrener tasks list last --state failed
  warrener tasks approve 01h8xk2m/review

To inspect one task, use `warrener status RUN/TASK` and `warrener logs RUN/TASK`.
"""

_WORKFLOWS_EPILOG = """
[bold]Examples[/bold]
  warrener workflows                   # short for `warrener workflows list`
  warrener workflows init pipeline
  warrener workflows trigger nightly

See also the top-level commands validate, submit and deploy.
"""

_DATA_EPILOG = """
[bold]Examples[/bold]
  warrener data                    # short for `warrener data list`
  warrener data announce sst/2026-03-01 --uri file:/data/sst-0301.nc
  warrener data show sst
"""

_EVENTS_EPILOG = """
[bold]Examples[/bold]
  warrener events signal paid --key order-7
  warrener events ingest granules < events.jsonl
"""

_WORKERS_EPILOG = """
[bold]Examples[/bold]
  warrener workers                 # short for `warrener workers list`
  warrener workers show job-node1
  warrener workers drain --host node7 --wait
"""

_ADMIN_EPILOG = """
[bold]Examples[/bold]
  warrener admin doctor
  warrener admin limits set licence 5
  warrener admin backup /backups/monday
"""


@dataclass(frozen=True, slots=True)
class CommandGroups:
    """The root command and the top-level groups that several command modules share."""

    root: typer.Typer
    runs: typer.Typer
    tasks: typer.Typer
    workflows: typer.Typer
    data: typer.Typer
    events: typer.Typer
    workers: typer.Typer
    admin: typer.Typer


def create_command_groups(root: typer.Typer) -> CommandGroups:
    """Create the empty top-level groups and add them to the root command."""
    groups = {
        "runs": create_group("List runs, and pause, resume or update them.", _RUNS_EPILOG),
        "tasks": create_group("List, skip, approve and add the tasks of a run.", _TASKS_EPILOG, has_default=False),
        "workflows": create_group("Create and import workflows; manage schedules and backfills.", _WORKFLOWS_EPILOG),
        "data": create_group("Manage data sets, their triggers and the result cache.", _DATA_EPILOG),
        "events": create_group(
            "Send events, and manage event sources and subscriptions.", _EVENTS_EPILOG, has_default=False
        ),
        "workers": create_group("List and drain workers, and inspect the autoscaler.", _WORKERS_EPILOG),
        "admin": create_group(
            "Operate the installation: doctor, alerts, limits, backups, ...", _ADMIN_EPILOG, has_default=False
        ),
    }
    for name, group in groups.items():
        root.add_typer(group, name=name)
    return CommandGroups(root, **groups)

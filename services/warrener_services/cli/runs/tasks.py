"""`warrener tasks`, `groups`: a run of any size, page by page and in counts."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import AsJson, TheRun

_TASKS = """\
[bold]Examples[/bold]
  warrener tasks 01h8xk2m --group resize --state failed   # the failed items of a map
  warrener tasks 01h8xk2m --after 99                      # the next page
"""
_GROUPS = """\
[bold]Example[/bold]
  warrener groups 01h8xk2m

A task names its group with `group`. The items of a map are a group with its name, as far as they have begun.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_TASKS, rich_help_panel="Runs")(tasks)
    app.command(epilog=_GROUPS, rich_help_panel="Runs")(groups)


def tasks(
    run: TheRun,
    *,
    group: Annotated[str | None, typer.Option(help="Only tasks of this group, or items of this map.")] = None,
    state: Annotated[list[str] | None, typer.Option(help="Only tasks in this state; may be repeated.")] = None,
    after: Annotated[int | None, typer.Option(min=0, help="The number that the page before ends with.")] = None,
    since: Annotated[
        str | None, typer.Option(metavar="CHANGED", help="Only tasks changed since: `changed` of an earlier --json.")
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="How many at most.")] = 100,
    as_json: AsJson = False,
) -> None:
    """List the tasks of a run, page by page."""
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_aside, say_json

    from .screens.shown import show_tasks

    with Client() as client:
        page = client.tasks(run, group=group or "", state=state or (), after=after, since=since, limit=limit)
    if as_json:
        say_json(page)
        return
    if page.tasks:
        show_tasks(page.tasks)
    else:
        say(f"There are no such tasks; `warrener groups {run}` counts those of the run.")
    if page.next is not None:
        say_aside(f"There are more: repeat the command with --after {page.next}")


def groups(run: TheRun, *, as_json: AsJson = False) -> None:
    """Count the tasks of a run by group and state."""
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import ago, say, say_json, show_table

    from .screens.shown import counts

    with Client() as client:
        page = client.groups(run)
    if as_json:
        say_json(page)
        return
    show_table(
        ("GROUP", "TASKS", "FIRST START", "LAST END"),
        [(one.name or "(all)", counts(one) or "none", ago(one.first_start), ago(one.last_end)) for one in page.groups],
    )
    if page.left_out:
        say(f"… and {page.left_out:,} more groups")

"""`warrener tasks`, `groups`: a run of any size, page by page and in counts.

`warrener logs`.
"""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import JsonOption, RunArgument, TaskArgument, require_run_and_task

_TASKS_EPILOG = """\
[bold]Examples[/bold]
  warrener tasks 01h8xk2m --group resize --state failed   # the failed items of a map
  warrener tasks 01h8xk2m --after 99                      # the next page
"""
_GROUPS_EPILOG = """\
[bold]Example[/bold]
  warrener groups 01h8xk2m

A task names its group with `group`. The items of a map are a group with its name, as far as they have begun.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_TASKS_EPILOG, rich_help_panel="Runs")(tasks)
    app.command(epilog=_GROUPS_EPILOG, rich_help_panel="Runs")(groups)
    app.command(epilog=_LOGS_EPILOG, rich_help_panel="Runs")(logs)


def tasks(
    run: RunArgument,
    *,
    group: Annotated[str | None, typer.Option(help="Only tasks of this group, or items of this map.")] = None,
    state: Annotated[list[str] | None, typer.Option(help="Only tasks in this state; may be repeated.")] = None,
    after: Annotated[int | None, typer.Option(min=0, help="The number that the page before ends with.")] = None,
    since: Annotated[
        str | None, typer.Option(metavar="CHANGED", help="Only tasks changed since: `changed` of an earlier --json.")
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="How many at most.")] = 100,
    as_json: JsonOption = False,
) -> None:
    """List the tasks of a run, page by page."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.runs import print_tasks
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    with Client() as client:
        page = client.list_tasks(run, group=group or "", state=state or (), after=after, since=since, limit=limit)
    if as_json:
        print_json(page)
        return
    if page.tasks:
        print_tasks(page.tasks)
    else:
        print_line(f"There are no such tasks; `warrener groups {run}` counts those of the run.")
    if page.next is not None:
        print_stderr(f"There are more: repeat the command with --after {page.next}")


def groups(run: RunArgument, *, as_json: JsonOption = False) -> None:
    """Count the tasks of a run by group and state."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.runs import format_state_counts
    from warrener_services.cli.formatting.terminal import format_age, print_json, print_line, print_table

    with Client() as client:
        page = client.list_groups(run)
    if as_json:
        print_json(page)
        return
    print_table(
        ("GROUP", "TASKS", "FIRST START", "LAST END"),
        [
            (
                item.name or "(all)",
                format_state_counts(item) or "none",
                format_age(item.first_start),
                format_age(item.last_end),
            )
            for item in page.groups
        ],
    )
    if page.left_out:
        print_line(f"… and {page.left_out:,} more groups")


_LOGS_EPILOG = """\
[bold]Examples[/bold]
  warrener logs 01h8xk2m/plot
  warrener logs 01h8xk2m/plot --follow
  warrener logs 01h8xk2m/plot --attempt 1 --stderr
  warrener logs 01h8xk2m/plot --whole > plot.log

What the task wrote to stdout goes to stdout, what it wrote to stderr to stderr. Control characters are left out.
Of a long log the first and the newest half MiB are kept; --whole asks the site of the job for the rest.
"""


def logs(
    run: Annotated[
        str, typer.Argument(metavar="RUN/TASK", help="A run's id, or the first characters of one, and a task's name.")
    ],
    task: TaskArgument = None,
    *,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Go on until the task has ended.")] = False,
    stdout: Annotated[bool, typer.Option("--stdout", help="Only its stdout.")] = False,
    stderr: Annotated[bool, typer.Option("--stderr", help="Only its stderr.")] = False,
    whole: Annotated[
        bool, typer.Option("--whole", help="All of a long log, from the site of the job, which keeps it for a day.")
    ] = False,
    attempt: Annotated[int | None, typer.Option(min=1, help="Which attempt; default: the latest.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Show the log of a task."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.logs import print_full_log, print_logs

    run, task = require_run_and_task(run, task)

    both = stdout == stderr
    streams = [name for name, wanted in (("stdout", stdout or both), ("stderr", stderr or both)) if wanted]
    with Client() as client:
        try:
            if whole:
                print_full_log(client, run, task, streams=streams, attempt=attempt, as_json=as_json)
                return
            print_logs(client, run, task, streams=streams, attempt=attempt, follow=follow, as_json=as_json)
        except KeyboardInterrupt:
            raise typer.Exit(130) from None

"""`warrener tasks list`, `warrener tasks summary` and `warrener logs`."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.formatting.terminal import format_age, print_json, print_line, print_stderr, print_table
from warrener_services.cli.groups import command, create_group
from warrener_services.cli.options import JsonOption, RunArgument, TaskArgument, open_client, require_run_and_task

_TASKS_EPILOG = """
[bold]Examples[/bold]
  warrener tasks list 01h8xk2m --group resize --state failed  # failed items
  warrener tasks list 01h8xk2m --after 99                     # the next page
"""
_SUMMARY_EPILOG = """
[bold]Example[/bold]
  warrener tasks summary 01h8xk2m

A task sets its group with the `group` field. The started items of a map form a group with the map's name.
"""


_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener tasks list last --state failed
  warrener tasks approve 01h8xk2m/review

To inspect one task, use `warrener status RUN/TASK` and `warrener logs RUN/TASK`.
"""

tasks = create_group("List, skip, approve and add the tasks of a run.", _GROUP_EPILOG, has_default=False)


@tasks.command("list", epilog=_TASKS_EPILOG)
def list_tasks(
    run: RunArgument,
    *,
    group: Annotated[str | None, typer.Option(help="Only tasks of this group, or items of this map.")] = None,
    state: Annotated[list[str] | None, typer.Option(help="Only tasks in this state. Repeatable.")] = None,
    after: Annotated[int | None, typer.Option(min=0, help="Only tasks after this task number, for paging.")] = None,
    since: Annotated[
        str | None, typer.Option(metavar="CHANGED", help="Only tasks changed since this `changed` value from --json.")
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="The maximum number of tasks.")] = 100,
    as_json: JsonOption = False,
) -> None:
    """List the tasks of a run, one page at a time."""
    from warrener_services.cli.formatting.runs import print_tasks

    with open_client() as client:
        page = client.list_tasks(run, group=group or "", state=state or (), after=after, since=since, limit=limit)
    if as_json:
        print_json(page)
        return
    if page.tasks:
        print_tasks(page.tasks)
    else:
        print_line(f"There are no matching tasks. `warrener tasks summary {run}` counts the tasks by group and state.")
    if page.next is not None:
        print_stderr(f"For the next page, repeat the command with --after {page.next}")


@tasks.command(epilog=_SUMMARY_EPILOG)
def summary(run: RunArgument, *, as_json: JsonOption = False) -> None:
    """Count the tasks of a run by group and state."""
    from warrener_services.cli.formatting.runs import format_state_counts

    with open_client() as client:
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
    if page.omitted:
        print_line(f"… and {page.omitted:,} more groups")


_LOGS_EPILOG = """
[bold]Examples[/bold]
  warrener logs last/plot
  warrener logs 01h8xk2m/plot --follow
  warrener logs 01h8xk2m/plot --attempt 1 --stderr
  warrener logs 01h8xk2m/plot --full > plot.log

The task's stdout and stderr are written to the same streams here, without control characters. Only the first and last \
512 KiB of a long log are stored in the database; use --full for the rest.
"""


@command(_LOGS_EPILOG)
def logs(
    run: Annotated[
        str,
        typer.Argument(
            metavar="RUN/TASK", help="A run ID, a unique prefix of one, or `last`, followed by the task's name."
        ),
    ],
    task: TaskArgument = None,
    *,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Stream the log until the task ends.")] = False,
    stdout: Annotated[bool, typer.Option("--stdout", help="Show only stdout.")] = False,
    stderr: Annotated[bool, typer.Option("--stderr", help="Show only stderr.")] = False,
    full: Annotated[
        bool, typer.Option("--full", help="Fetch the complete log from the job's site, which keeps it for a day.")
    ] = False,
    attempt: Annotated[int | None, typer.Option(min=1, help="The attempt number. Default: the latest.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Show the log of a task."""
    from warrener_services.cli.formatting.logs import print_full_log, print_logs

    run, task = require_run_and_task(run, task)

    both = stdout == stderr
    streams = [name for name, wanted in (("stdout", stdout or both), ("stderr", stderr or both)) if wanted]
    with open_client() as client:
        try:
            if full:
                print_full_log(client, run, task, streams=streams, attempt=attempt, as_json=as_json)
                return
            print_logs(client, run, task, streams=streams, attempt=attempt, follow=follow, as_json=as_json)
        except KeyboardInterrupt:
            raise typer.Exit(130) from None

"""`warrener logs`."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import AsJson, TheTask, named_task

_EPILOG = """\
[bold]Examples[/bold]
  warrener logs 01h8xk2m/plot
  warrener logs 01h8xk2m/plot --follow
  warrener logs 01h8xk2m/plot --attempt 1 --stderr
  warrener logs 01h8xk2m/plot --whole > plot.log

What the task wrote to stdout goes to stdout, what it wrote to stderr to stderr. Control characters are left out.
Of a long log the first and the newest half MiB are kept; --whole asks the site of the job for the rest.
"""


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Runs")(logs)


def logs(
    run: Annotated[
        str, typer.Argument(metavar="RUN/TASK", help="A run's id, or the first characters of one, and a task's name.")
    ],
    task: TheTask = None,
    *,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Go on until the task has ended.")] = False,
    stdout: Annotated[bool, typer.Option("--stdout", help="Only its stdout.")] = False,
    stderr: Annotated[bool, typer.Option("--stderr", help="Only its stderr.")] = False,
    whole: Annotated[
        bool, typer.Option("--whole", help="All of a long log, from the site of the job, which keeps it for a day.")
    ] = False,
    attempt: Annotated[int | None, typer.Option(min=1, help="Which attempt; default: the latest.")] = None,
    as_json: AsJson = False,
) -> None:
    """Show the log of a task."""
    from warrener.client.blocking import Client

    from .screens.log_view import show_logs, show_whole_log

    run, task = named_task(run, task)

    both = stdout == stderr
    streams = [name for name, wanted in (("stdout", stdout or both), ("stderr", stderr or both)) if wanted]
    with Client() as client:
        try:
            if whole:
                show_whole_log(client, run, task, streams=streams, attempt=attempt, as_json=as_json)
                return
            show_logs(client, run, task, streams=streams, attempt=attempt, follow=follow, as_json=as_json)
        except KeyboardInterrupt:
            raise typer.Exit(130) from None

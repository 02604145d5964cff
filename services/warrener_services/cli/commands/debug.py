"""`warrener debug`: examine a failed task on this machine."""

from __future__ import annotations

import typer

from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import format_one_line, print_stderr
from warrener_services.cli.options import RunOrTaskArgument, TaskArgument, open_client, split_run_and_task

_EPILOG = """
[bold]Examples[/bold]
  warrener debug last        # the call that made the run fail
  warrener debug last/fit

The exit code is 0 if the call succeeds now, and 1 if it fails again.
"""


@command(_EPILOG)
def debug(run: RunOrTaskArgument, task: TaskArgument = None) -> None:
    """Open pdb on a failed call of a Python workflow.

    The function is called again in this process, with the stored arguments and the project's current code.

    Its side effects happen again, but the run does not change.
    """
    from warrener_services.cli.debugging import debug_task, load_failed_task

    with open_client() as client:
        failed = load_failed_task(client, *split_run_and_task(run, task))
        if not debug_task(client, failed):
            raise typer.Exit(1)
    print_stderr(f"{format_one_line(failed.name)} has succeeded this time. The run has not changed.")

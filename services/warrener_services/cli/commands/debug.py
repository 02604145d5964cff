"""`warrener debug`: examine a job in a shell, or a function in pdb."""

from __future__ import annotations

import typer

from warrener_services.cli.command_groups import command
from warrener_services.cli.options import RunOrTaskArgument, TaskArgument, open_client, split_run_and_task

_EPILOG = """
[bold]Examples[/bold]
  warrener debug last                  # the task that made the run fail
  warrener debug last 'call[P1T,chr1]'
  echo 'ls -l' | warrener debug last/fit

The exit code is that of the shell. For a function, it is 0 if the call succeeds now, and 1 if it fails.
"""


@command(_EPILOG)
def debug(run: RunOrTaskArgument, task: TaskArgument = None) -> None:
    """Open a shell for a job, or pdb for a function.

    The shell has copies of the job's inputs, its variables and its software, also on an SSH target.

    A function is called again in this process, with the stored arguments and the project's current code.

    Side effects happen again, but the run does not change.
    """
    from warrener_services.cli.debugging import debug_task, load_task

    with open_client() as client:
        raise typer.Exit(debug_task(client, load_task(client, *split_run_and_task(run, task))))

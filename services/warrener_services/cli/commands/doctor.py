"""`warrener admin doctor`. The checks are in `cli.doctor`, which is imported only when the command runs."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.groups import CommandGroups

_EPILOG = """
[bold]Examples[/bold]
  warrener admin doctor
  warrener admin doctor --json | jq 'select(.health == "fault")'

Run this on the host of the failing service, with the same environment variables. It changes nothing. The exit code is \
1 if a check fails; warnings do not affect it.
"""


def register(groups: CommandGroups) -> None:
    """Add this module's commands to the CLI."""
    groups.admin.command(epilog=_EPILOG)(doctor)


def doctor(
    *, as_json: Annotated[bool, typer.Option("--json", help="Print one JSON line per finding.")] = False
) -> None:
    """Diagnose problems with this host and the installation."""
    from warrener.runtime.logs import configure_logs
    from warrener_services.cli.doctor.runner import run_doctor

    configure_logs("error")  # Report problems as findings, not as log messages.
    raise typer.Exit(1 if run_doctor(as_json=as_json) else 0)

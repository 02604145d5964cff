"""`warrener change`, `add`: a run that goes on gets other parameters, other fields of a task, or more tasks."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.errors import Refused
from warrener_services.cli.options import AsJson, TheRun, TheRunOrTask, TheTask, split_task

from .interventions import Reason, carry_out

if TYPE_CHECKING:
    from warrener.client.blocking import Client

_PANEL = "Runs"
_CHANGE = """\
[bold]Examples[/bold]
  warrener change 01h8xk2m --priority 9
  warrener change 01h8xk2m -p year=2014
  warrener change 01h8xk2m/plot --field timeout=2h --field 'job={argv: [./plot, --fast]}'

What has begun stays as it is. To run it again with a mended workflow: [bold]warrener rerun RUN --with FILE[/bold]
"""
_ADD = """\
[bold]Example[/bold]
  warrener add 01h8xk2m more.yaml

The file has tasks: and perhaps workflows:, like any workflow. The new tasks may need those that the run has.
"""


_RESCUE = """\
[bold]Example[/bold]
  warrener rescue 01h8xk2m > plots.rescue
  warrener submit plots.yaml --rescue plots.rescue

Tasks that have changed in the file since then run again, and so does all that follows them. Files in the folder of the
run stay there; if the new run needs them, use [bold]warrener rerun RUN --with FILE[/bold].
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_CHANGE, rich_help_panel=_PANEL)(change)
    app.command(epilog=_ADD, rich_help_panel=_PANEL)(add)
    app.command(epilog=_RESCUE, rich_help_panel=_PANEL)(rescue)


def change(
    run: TheRunOrTask,
    task: TheTask = None,
    *,
    param: Annotated[
        list[str] | None, typer.Option("--param", "-p", metavar="NAME=VALUE", help="Another value; repeatable.")
    ] = None,
    priority: Annotated[int | None, typer.Option(min=0, max=9, help="Another priority.")] = None,
    field: Annotated[
        list[str] | None, typer.Option(metavar="NAME=VALUE", help="Another field of the task, as YAML; repeatable.")
    ] = None,
    reason: Reason = "",
    as_json: AsJson = False,
) -> None:
    """Change what has not begun of a run, or of one task."""
    from warrener.errors import Refused

    from .arguments import read_pairs

    params, fields = read_pairs("--param", param or []), read_pairs("--field", field or [])
    name, task = split_task(run, task)
    if task is not None:
        if params:
            raise Refused("--param: parameters belong to the whole run; name the run alone")
        if priority is not None:
            fields, priority = {**fields, "priority": priority}, None
    elif fields:
        raise Refused("--field: fields belong to a task; write RUN/TASK")
    if not (params or fields or priority is not None):
        raise Refused("say what changes: --param, --priority or --field")
    carry_out(
        lambda client: client.change(
            name, params=params, priority=priority, task=task, fields=fields, reason=reason
        ), "{} is changed, for the tasks and items that begin from now on.", as_json=as_json,
    )  # fmt: skip


def rescue(run: TheRun) -> None:
    """Write a rescue file: what a run has done, so that a new run goes on from there."""
    import sys

    from warrener.client.blocking import Client

    with Client() as client:
        sys.stdout.write(_rescue_file(client, run))


def write_rescue_file(client: Client, run: str, path: Path) -> None:
    """Write what a run has done into a file, and tell how to go on from there. Raises Refused."""
    from warrener_services.cli.screen import say_aside

    try:
        path.write_text(_rescue_file(client, run), encoding="utf-8")
    except OSError as error:
        says = f"--rescue-to {path} cannot be written: {error.strerror}; `warrener rescue {run}` has the same"
        raise Refused(says) from error
    say_aside(f"To do the rest in a new run: warrener submit … --rescue {path}")


def _rescue_file(client: Client, run: str) -> str:
    import json

    return f"{json.dumps(client.rescue_file(run), indent=1, ensure_ascii=False)}\n"


def add(
    run: TheRun,
    file: Annotated[str, typer.Argument(metavar="FILE", help="A file with tasks; - reads it from stdin.")],
    *,
    reason: Reason = "",
    as_json: AsJson = False,
) -> None:
    """Add tasks to a run."""
    from .arguments import read_mapping

    more = read_mapping(file)
    says = "{} has them; see how it goes with `warrener status {} --watch`."
    carry_out(lambda client: client.add(run, more, reason=reason), says, as_json=as_json)

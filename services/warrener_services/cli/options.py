"""The options and groups that the commands for data and events share.

Arguments and options of several commands: `RUN`, `RUN/TASK`, `--json`.

Arguments and options of the commands for deployed workflows.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated, Any, TypeVar

import typer

from warrener.core.errors import Refused

TheRun = Annotated[str, typer.Argument(metavar="RUN", help="A run's id, or the first characters of one.")]
TheRuns = Annotated[list[str], typer.Argument(metavar="RUN...", help="Ids of runs, or the first characters of them.")]
TheRunOrTask = Annotated[
    str, typer.Argument(metavar="RUN[/TASK]", help="A run's id, or the first characters of one; with a task's name.")
]
TheTask = Annotated[str | None, typer.Argument(metavar="[TASK]", help="The task, if it is not named with RUN.")]
WithFolder = Annotated[
    Path | None,
    typer.Option("--folder", metavar="FOLDER", help="Send its files along: jobs find them where they work."),
]
ForEnv = Annotated[str | None, typer.Option("--env", metavar="NAME", help="Which of its `values` hold, such as prod.")]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def split_task(text: str, apart: str | None = None) -> tuple[str, str | None]:
    """Return run and task, given as `RUN/TASK` or apart; without a task, the second part is None."""
    run, slash, task = text.partition("/")
    if not run or (slash and not task):
        raise Refused(f"{text!r} names no run; write RUN or RUN/TASK, as in 01h8xk2m/plot")
    if task and apart is not None:
        raise Refused(f"{text} names a task already; leave out {apart!r}")
    return run, apart or task or None


def named_task(run: str, task: str | None) -> tuple[str, str]:
    """Return run and task, given as `RUN/TASK` or apart."""
    run, task = split_task(run, task)
    if task is None:
        raise Refused(f"name a task of the run too: {run}/TASK; `warrener status {run}` lists them")
    return run, task


COURTESY = "Shares, quotas and `allow` go by the owner or project that a caller claims: a courtesy, no protection."


T = TypeVar("T")
PANEL = "Data and events"
InProject = Annotated[str | None, typer.Option(help="The project.")]
Because = Annotated[str, typer.Option(help="Why; it is kept.")]
HowMany = Annotated[int, typer.Option("--count", "-n", min=1, max=1_000, help="How many.")]


def add_group(app: typer.Typer, name: str, says: str, epilog: str, commands: dict[str, Callable[..., None]]) -> None:
    """Add a group of commands; by itself it does its first one."""
    group = typer.Typer(help=says, epilog=epilog, invoke_without_command=True, rich_markup_mode="rich")

    @group.callback()
    def overview(context: typer.Context, *, as_json: AsJson = False) -> None:
        if context.invoked_subcommand is None:
            next(iter(commands.values()))(as_json=as_json)
        elif as_json:
            raise typer.BadParameter(f"write the options behind `{context.invoked_subcommand}`")

    for title, command in commands.items():
        group.command(title)(command)
    app.add_typer(group, name=name, rich_help_panel=PANEL)


def json_of(text: str, what: str) -> Any:
    """Read an argument that is JSON; raises Refused."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise Refused(f"""{what} is no JSON ({error}); write it as in '{{"id": 7}}'""") from None


def all_pages(page: Callable[[str], Sequence[T]], name: Callable[[T], str]) -> list[T]:
    """Ask for each page behind the name of the last item."""
    found: list[T] = []
    while more := page(name(found[-1]) if found else ""):
        found += more
    return found


def tell(answer: Any, says: str, *, as_json: bool) -> None:
    """Print an answer as a sentence, or as JSON."""
    from warrener_services.cli.formatting.terminal import say, say_json

    say_json(answer) if as_json else say(says)


TheWorkflow = Annotated[str, typer.Argument(metavar="WORKFLOW", help="The name of a deployed workflow.")]
ItsProject = Annotated[str | None, typer.Option(help="The project of the workflow.")]

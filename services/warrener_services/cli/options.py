"""Arguments, options and helpers shared by several commands, such as `RUN`, `RUN/TASK`, `WORKFLOW` and `--json`."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated, Any, TypeVar

import typer

from warrener.core.errors import InvalidRequestError

RunArgument = Annotated[str, typer.Argument(metavar="RUN", help="A run's id, or the first characters of one.")]
RunsArgument = Annotated[
    list[str], typer.Argument(metavar="RUN...", help="Ids of runs, or the first characters of them.")
]
RunOrTaskArgument = Annotated[
    str, typer.Argument(metavar="RUN[/TASK]", help="A run's id, or the first characters of one; with a task's name.")
]
TaskArgument = Annotated[str | None, typer.Argument(metavar="[TASK]", help="The task, if it is not named with RUN.")]
CodeDirOption = Annotated[
    Path | None,
    typer.Option("--folder", metavar="FOLDER", help="Send its files along: jobs find them where they work."),
]
EnvOption = Annotated[
    str | None, typer.Option("--env", metavar="NAME", help="Which of its `values` hold, such as prod.")
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def split_run_and_task(text: str, task_argument: str | None = None) -> tuple[str, str | None]:
    """Return the run and the task, given as `RUN/TASK` or as two arguments. The task is `None` if it is omitted."""
    run, slash, task = text.partition("/")
    if not run or (slash and not task):
        raise InvalidRequestError(f"{text!r} names no run; write RUN or RUN/TASK, as in 01h8xk2m/plot")
    if task and task_argument is not None:
        raise InvalidRequestError(f"{text} names a task already; leave out {task_argument!r}")
    return run, task_argument or task or None


def require_run_and_task(run: str, task: str | None) -> tuple[str, str]:
    """Return the run and the task like `split_run_and_task`, but raise `InvalidRequestError` without a task."""
    run, task = split_run_and_task(run, task)
    if task is None:
        raise InvalidRequestError(f"name a task of the run too: {run}/TASK; `warrener status {run}` lists them")
    return run, task


UNVERIFIED_OWNER_NOTE = (
    "Shares, quotas and `allow` go by the owner or project that a caller claims: a courtesy, no protection."
)


T = TypeVar("T")
DATA_PANEL = "Data and events"
ProjectOption = Annotated[str | None, typer.Option(help="The project.")]
ReasonOption = Annotated[str, typer.Option(help="Why; it is kept.")]
CountOption = Annotated[int, typer.Option("--count", "-n", min=1, max=1_000, help="How many.")]


def add_command_group(
    app: typer.Typer, name: str, help_text: str, epilog: str, commands: dict[str, Callable[..., None]]
) -> None:
    """Add a command group that runs its first command if it is invoked without a subcommand."""
    group = typer.Typer(help=help_text, epilog=epilog, invoke_without_command=True, rich_markup_mode="rich")

    @group.callback()
    def overview(context: typer.Context, *, as_json: JsonOption = False) -> None:
        if context.invoked_subcommand is None:
            next(iter(commands.values()))(as_json=as_json)
        elif as_json:
            raise typer.BadParameter(f"write the options behind `{context.invoked_subcommand}`")

    for title, command in commands.items():
        group.command(title)(command)
    app.add_typer(group, name=name, rich_help_panel=DATA_PANEL)


def parse_json_argument(text: str, label: str) -> Any:
    """Parse a JSON argument. Raise `InvalidRequestError` if it is invalid."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidRequestError(f"""{label} is no JSON ({error}); write it as in '{{"id": 7}}'""") from None


def fetch_all_pages(fetch_page: Callable[[str], Sequence[T]], get_cursor: Callable[[T], str]) -> list[T]:
    """Fetch all pages of a list, using the cursor of each page's last item to request the next page."""
    found: list[T] = []
    while page := fetch_page(get_cursor(found[-1]) if found else ""):
        found += page
    return found


def print_result(result: Any, message: str, *, as_json: bool) -> None:
    """Print `result` as JSON if `as_json` is set, and otherwise print `message`."""
    from warrener_services.cli.formatting.terminal import print_json, print_line

    print_json(result) if as_json else print_line(message)


WorkflowArgument = Annotated[str, typer.Argument(metavar="WORKFLOW", help="The name of a deployed workflow.")]
WorkflowProjectOption = Annotated[str | None, typer.Option(help="The project of the workflow.")]

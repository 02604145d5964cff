"""The options and groups that the commands for data and events share."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Annotated, Any, TypeVar

import typer

from warrener.errors import Refused
from warrener_services.cli.options import AsJson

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
    from warrener_services.cli.screen import say, say_json

    say_json(answer) if as_json else say(says)

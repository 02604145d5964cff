"""`warrener limits`: how much work may go on at a time under one name."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from collections.abc import Sequence

    from warrener.client.views.fleet import LimitTask

_EPILOG = """\
[bold]Examples[/bold]
  warrener limits                        # all of them: how much is taken, and how many tasks wait
  warrener limits set licence 5          # of all tasks with this limit five go on at a time
  warrener limits set "writer:*" 1       # one for writer:a, one for writer:b, …
  warrener limits show licence           # who has it since when, and who is next
"""

limits = typer.Typer(
    help="Limit how much work goes on at a time under one name, over all runs.",
    epilog=_EPILOG,
    invoke_without_command=True,
    rich_markup_mode="rich",
)

TheName = Annotated[str, typer.Argument(metavar="NAME", help="The name that tasks have in their limits.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(limits, name="limits", rich_help_panel="Programs")


@limits.callback()
def list_limits(context: typer.Context, *, as_json: AsJson = False) -> None:
    """Limit how much work goes on at a time under one name, over all runs."""
    if context.invoked_subcommand is not None:
        return
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json, show_table

    with Client() as client:
        found = client.limits()
    if as_json:
        say_json(found)
    elif not found:
        say("There are no limits. `warrener limits set licence 5` sets one.")
    else:
        show_table(
            ("NAME", "MOST", "TAKEN", "WAITING", "BY", "REASON"),
            [
                (
                    one.name,
                    "-" if one.most is None else str(one.most),
                    str(one.used),
                    str(one.waiting),
                    one.by,
                    one.reason,
                )
                for one in found
            ],
            right=("MOST", "TAKEN", "WAITING"),
        )


@limits.command("set")
def set_limit(
    name: TheName,
    most: Annotated[int, typer.Argument(metavar="MOST", min=0, help="How much may go on at a time.")],
    *,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    as_json: AsJson = False,
) -> None:
    """Set a limit; a lower one ends nothing that goes on."""
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

    with Client() as client:
        done = client.set_limit(name, most, reason=reason)
    if as_json:
        say_json(done)
    else:
        say(f"At most {most} of {name} go on at a time; {done.used} do now.")


@limits.command("show")
def show_limit(name: TheName, *, as_json: AsJson = False) -> None:
    """Show which tasks have a limit, and which are next."""
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

    with Client() as client:
        found = client.limit(name)
    if as_json:
        say_json(found)
        return
    say(f"{found.name}: {found.used} of {'-' if found.most is None else found.most} taken, {found.waiting} waiting")
    _show("TAKEN BY", found.held_by)
    _show("NEXT", found.next)


@limits.command("remove")
def remove_limit(name: TheName, *, as_json: AsJson = False) -> None:
    """Remove a limit; tasks that name it wait until there is one again."""
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

    with Client() as client:
        done = client.remove_limit(name)
    if as_json:
        say_json(done)
    else:
        waiting = f" {done.waiting} tasks wait for it." if done.waiting else ""
        say(f"There is no limit {name} any more.{waiting}")


def _show(what: str, tasks: Sequence[LimitTask]) -> None:
    from warrener_services.cli.screen import ago, show_table

    if tasks:
        show_table((what, "SINCE"), [(f"{one.run}/{one.task}", ago(one.since) if one.since else "") for one in tasks])

"""`warrener limits`: how much work may go on at a time under one name."""

from __future__ import annotations

import itertools
import time
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import Refused
from warrener_services.cli.options import COURTESY, AsJson

if TYPE_CHECKING:
    from collections.abc import Sequence

    from warrener.api.admin import LimitTask

_EPILOG = """\
[bold]Examples[/bold]
  warrener limits                        # all of them: how much is taken, and how many tasks wait
  warrener limits set licence 5          # of all tasks with this limit five go on at a time
  warrener limits set "writer:*" 1       # one for writer:a, one for writer:b, …
  warrener limits show licence           # who has it since when, and who is next
  warrener limits set api --rate 100/1m  # so many start in a minute
  warrener limits hold tape --for 2h     # take one for yourself
"""
_WAITING_HOLD_S = 10.0
"""A hold that is not granted yet lasts only so long, so that it ends with the command."""
_LOOK_EVERY_S, _QUIET_LOOKS = 0.5, 4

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
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json, show_table

    with Client() as client:
        found = client.limits()
    if as_json:
        say_json(found)
    elif not found:
        say("There are no limits. `warrener limits set licence 5` sets one.")
    else:
        show_table(
            ("NAME", "MOST", "RATE", "TAKEN", "WAITING", "BY", "REASON"),
            [
                (
                    one.name,
                    _most(one.most),
                    one.rate,
                    str(one.used),
                    str(one.waiting),
                    one.by,
                    one.reason,
                )
                for one in found
            ],
            right=("MOST", "RATE", "TAKEN", "WAITING"),
        )
        if any(one.name.startswith("quota:") for one in found):
            say(COURTESY)


@limits.command("set")
def set_limit(
    name: TheName,
    most: Annotated[int | None, typer.Argument(metavar="[MOST]", min=0, help="How much may go on at a time.")] = None,
    *,
    rate: Annotated[str | None, typer.Option(help="How many tasks may start in some time, as 100/1m.")] = None,
    burst: Annotated[int | None, typer.Option(min=1, help="How many at once; default: those of a second.")] = None,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    as_json: AsJson = False,
) -> None:
    """Set a limit; a lower one ends nothing that goes on."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        done = client.set_limit(name, most, rate=rate, burst=burst, reason=reason)
    if as_json:
        say_json(done)
        return
    if most is not None:
        say(f"At most {most} of {name} go on at a time; {done.used} do now.")
    if most and done.too_heavy:
        say(f"That is too little for {done.too_heavy:,} of the ready tasks: they wait until it is raised.")
    if rate is not None:
        say(f"Tasks with {name} start at a rate of {done.rate}, and {done.burst} at once.")


@limits.command("hold")
def hold_limit(
    name: TheName,
    *,
    length: Annotated[str, typer.Option("--for", metavar="DURATION", help="For how long, as 2h.")],
    weight: Annotated[int, typer.Option(min=1, help="How much of it.")] = 1,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    as_json: AsJson = False,
) -> None:
    """Take a part of a limit for a time; returns once tasks have made room, and prints the id of the hold."""
    from warrener.client.sync_client import Client
    from warrener.scheduling.retries import read_duration
    from warrener_services.cli.formatting.terminal import say, say_aside, say_json

    try:
        seconds = read_duration(length).total_seconds()
    except ValueError as error:
        raise Refused(f"--for: {error}") from None
    with Client() as client:
        held = client.hold_limit(name, _WAITING_HOLD_S, weight=weight, reason=reason)
        for look in itertools.count():
            if (
                held.granted
                and (held := client.hold_limit(name, seconds, weight=weight, reason=reason, hold=held.id)).granted
            ):
                break
            if look == _QUIET_LOOKS:
                say_aside(f"waiting for tasks to end; `warrener limits show {name}` names them")
            time.sleep(_LOOK_EVERY_S)
            held = client.hold_limit(name, _WAITING_HOLD_S, weight=weight, reason=reason, hold=held.id)
    say_json(held) if as_json else say(held.id)
    say_aside(f"You hold {weight} of {name} for {length}; `warrener limits release {name} {held.id}` ends that.")


@limits.command("release")
def release_limit(
    name: TheName,
    hold: Annotated[str, typer.Argument(metavar="HOLD", help="Its id, as `warrener limits show` has it.")],
    *,
    as_json: AsJson = False,
) -> None:
    """End a hold before its time."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        done = client.release_limit(name, hold)
    say_json(done) if as_json else say(f"Tasks may have {done.weight} more of {name} again.")


@limits.command("show")
def show_limit(name: TheName, *, as_json: AsJson = False) -> None:
    """Show which tasks have a limit, and which are next."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        found = client.limit(name)
    if as_json:
        say_json(found)
        return
    say(f"{found.name}: {found.used} of {_most(found.most)} taken, {found.waiting} waiting")
    for one in found.holds:
        has = f"holds {one.weight} until {one.until.astimezone():%Y-%m-%d %H:%M %Z}" if one.granted else "waits for it"
        say(f"{one.by} {has} (hold {one.id})" + (f": {one.reason}" if one.reason else ""))
    _show("TAKEN BY", found.held_by)
    _show("NEXT", found.next)


@limits.command("remove")
def remove_limit(name: TheName, *, as_json: AsJson = False) -> None:
    """Remove a limit; tasks that name it wait until there is one again."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        done = client.remove_limit(name)
    if as_json:
        say_json(done)
    else:
        waiting = f" {done.waiting} tasks wait for it." if done.waiting else ""
        say(f"There is no limit {name} any more.{waiting}")


def _most(most: int | None) -> str:
    from warrener.scheduling.limits import LARGEST

    return "-" if most is None else "any" if most == LARGEST else str(most)


def _show(what: str, tasks: Sequence[LimitTask]) -> None:
    from warrener_services.cli.formatting.terminal import ago, show_table

    if tasks:
        rows = [(str(n), f"{one.run}/{one.task}", ago(one.since)) for n, one in enumerate(tasks, 1)]
        show_table(("#", what, "SINCE"), rows, right=("#",))

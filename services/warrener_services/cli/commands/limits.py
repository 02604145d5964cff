"""`warrener limits`: how much work may go on at a time under one name."""

from __future__ import annotations

import itertools
import time
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import UNVERIFIED_OWNER_NOTE, JsonOption

if TYPE_CHECKING:
    from collections.abc import Sequence

    from warrener.api.admin import LimitTaskView

_EPILOG = """\
[bold]Examples[/bold]
  warrener limits                        # all of them: how much is taken, and how many tasks wait
  warrener limits set licence 5          # of all tasks with this limit five go on at a time
  warrener limits set "writer:*" 1       # one for writer:a, one for writer:b, …
  warrener limits show licence           # who has it since when, and who is next
  warrener limits set api --rate 100/1m  # so many start in a minute
  warrener limits hold tape --for 2h     # take one for yourself
"""
_PENDING_HOLD_S = 10.0
"""A hold that is not granted yet lasts only so long, so that it ends with the command."""
_POLL_INTERVAL_S, _QUIET_POLLS = 0.5, 4

limits = typer.Typer(
    help="Limit how much work goes on at a time under one name, over all runs.",
    epilog=_EPILOG,
    invoke_without_command=True,
    rich_markup_mode="rich",
)

LimitArgument = Annotated[str, typer.Argument(metavar="NAME", help="The name that tasks have in their limits.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(limits, name="limits", rich_help_panel="Programs")


@limits.callback()
def list_limits(context: typer.Context, *, as_json: JsonOption = False) -> None:
    """Limit how much work goes on at a time under one name, over all runs."""
    if context.invoked_subcommand is not None:
        return
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_table

    with Client() as client:
        found = client.list_limits()
    if as_json:
        print_json(found)
    elif not found:
        print_line("There are no limits. `warrener limits set licence 5` sets one.")
    else:
        print_table(
            ("NAME", "MOST", "RATE", "TAKEN", "WAITING", "BY", "REASON"),
            [
                (
                    item.name,
                    _format_maximum(item.most),
                    item.rate,
                    str(item.used),
                    str(item.waiting),
                    item.by,
                    item.reason,
                )
                for item in found
            ],
            right=("MOST", "RATE", "TAKEN", "WAITING"),
        )
        if any(item.name.startswith("quota:") for item in found):
            print_line(UNVERIFIED_OWNER_NOTE)


@limits.command("set")
def set_limit(
    name: LimitArgument,
    most: Annotated[int | None, typer.Argument(metavar="[MOST]", min=0, help="How much may go on at a time.")] = None,
    *,
    rate: Annotated[str | None, typer.Option(help="How many tasks may start in some time, as 100/1m.")] = None,
    burst: Annotated[int | None, typer.Option(min=1, help="How many at once; default: those of a second.")] = None,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    as_json: JsonOption = False,
) -> None:
    """Set a limit; a lower one ends nothing that goes on."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        done = client.set_limit(name, most, rate=rate, burst=burst, reason=reason)
    if as_json:
        print_json(done)
        return
    if most is not None:
        print_line(f"At most {most} of {name} go on at a time; {done.used} do now.")
    if most and done.too_heavy:
        print_line(f"That is too little for {done.too_heavy:,} of the ready tasks: they wait until it is raised.")
    if rate is not None:
        print_line(f"Tasks with {name} start at a rate of {done.rate}, and {done.burst} at once.")


@limits.command("hold")
def hold_limit(
    name: LimitArgument,
    *,
    length: Annotated[str, typer.Option("--for", metavar="DURATION", help="For how long, as 2h.")],
    weight: Annotated[int, typer.Option(min=1, help="How much of it.")] = 1,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    as_json: JsonOption = False,
) -> None:
    """Take a part of a limit for a time; returns once tasks have made room, and prints the id of the hold."""
    from warrener.client.sync_client import Client
    from warrener.scheduling.retries import parse_duration
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    try:
        seconds = parse_duration(length).total_seconds()
    except ValueError as error:
        raise InvalidRequestError(f"--for: {error}") from None
    with Client() as client:
        held = client.hold_limit(name, _PENDING_HOLD_S, weight=weight, reason=reason)
        for poll_count in itertools.count():
            if (
                held.granted
                and (held := client.hold_limit(name, seconds, weight=weight, reason=reason, hold=held.id)).granted
            ):
                break
            if poll_count == _QUIET_POLLS:
                print_stderr(f"waiting for tasks to end; `warrener limits show {name}` names them")
            time.sleep(_POLL_INTERVAL_S)
            held = client.hold_limit(name, _PENDING_HOLD_S, weight=weight, reason=reason, hold=held.id)
    print_json(held) if as_json else print_line(held.id)
    print_stderr(f"You hold {weight} of {name} for {length}; `warrener limits release {name} {held.id}` ends that.")


@limits.command("release")
def release_limit(
    name: LimitArgument,
    hold: Annotated[str, typer.Argument(metavar="HOLD", help="Its id, as `warrener limits show` has it.")],
    *,
    as_json: JsonOption = False,
) -> None:
    """End a hold before its time."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        done = client.release_limit(name, hold)
    print_json(done) if as_json else print_line(f"Tasks may have {done.weight} more of {name} again.")


@limits.command("show")
def show_limit(name: LimitArgument, *, as_json: JsonOption = False) -> None:
    """Show which tasks have a limit, and which are next."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        found = client.get_limit(name)
    if as_json:
        print_json(found)
        return
    print_line(f"{found.name}: {found.used} of {_format_maximum(found.most)} taken, {found.waiting} waiting")
    for item in found.holds:
        has = (
            f"holds {item.weight} until {item.until.astimezone():%Y-%m-%d %H:%M %Z}" if item.granted else "waits for it"
        )
        print_line(f"{item.by} {has} (hold {item.id})" + (f": {item.reason}" if item.reason else ""))
    _print_tasks("TAKEN BY", found.held_by)
    _print_tasks("NEXT", found.next)


@limits.command("remove")
def remove_limit(name: LimitArgument, *, as_json: JsonOption = False) -> None:
    """Remove a limit; tasks that name it wait until there is one again."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        done = client.remove_limit(name)
    if as_json:
        print_json(done)
    else:
        waiting = f" {done.waiting} tasks wait for it." if done.waiting else ""
        print_line(f"There is no limit {name} any more.{waiting}")


def _format_maximum(maximum: int | None) -> str:
    from warrener.scheduling.limits import MAX_LIMIT_VALUE

    return "-" if maximum is None else "any" if maximum == MAX_LIMIT_VALUE else str(maximum)


def _print_tasks(heading: str, tasks: Sequence[LimitTaskView]) -> None:
    from warrener_services.cli.formatting.terminal import format_age, print_table

    if tasks:
        rows = [(str(n), f"{item.run}/{item.task}", format_age(item.since)) for n, item in enumerate(tasks, 1)]
        print_table(("#", heading, "SINCE"), rows, right=("#",))

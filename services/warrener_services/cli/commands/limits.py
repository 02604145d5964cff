"""`warrener admin limits`: manage named concurrency and rate limits."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    print_json,
    print_line,
    print_list,
    print_result,
    print_table,
)
from warrener_services.cli.options import (
    JsonOption,
    PublicReasonOption,
    open_client,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from warrener.api.admin import LimitTaskView

_EPILOG = """
[bold]Examples[/bold]
  warrener admin limits set licence 5          # at most 5 tasks at a time
  warrener admin limits set "writer:*" 1       # 1 for each matching name
  warrener admin limits set api --rate 100/1m  # at most 100 starts per minute
  warrener admin limits show licence           # running and waiting tasks
"""

limits = create_group("Manage concurrency and rate limits that all runs share.", _EPILOG)

LimitArgument = Annotated[str, typer.Argument(metavar="NAME", help="The limit's name, as used by tasks.")]


@limits.command("list")
def list_limits(*, as_json: JsonOption = False) -> None:
    """List the limits, with their usage and the number of waiting tasks.

    Example: warrener admin limits list
    """
    with open_client() as client:
        found = client.list_limits()
    rows = [
        (item.name, _format_maximum(item.maximum), item.rate, str(item.used), str(item.waiting), item.by, item.reason)
        for item in found
    ]
    numbers = ("MAX", "RATE", "IN USE", "WAITING")
    empty = "There are no limits. To create one: warrener admin limits set licence 5"
    print_list(found, ("NAME", *numbers, "BY", "REASON"), rows, right=numbers, empty=empty, as_json=as_json)


@limits.command("set")
def set_limit(
    name: LimitArgument,
    maximum: Annotated[int | None, typer.Argument(metavar="MAX", min=0, help="The maximum concurrent usage.")] = None,
    *,
    rate: Annotated[str | None, typer.Option(help="The maximum rate of task starts, e.g. 100/1m.")] = None,
    burst: Annotated[int | None, typer.Option(min=1, help="The burst size. Default: one second of the rate.")] = None,
    reason: PublicReasonOption = "",
    as_json: JsonOption = False,
) -> None:
    """Create or change a limit. Lowering it does not stop running tasks.

    Example: warrener admin limits set licence 5
    """
    with open_client() as client:
        done = client.set_limit(name, maximum, rate=rate, burst=burst, reason=reason)
    if as_json:
        print_json(done)
        return
    if maximum is not None:
        print_line(f"The maximum of {name} is {maximum}, with {done.used} in use.")
    if maximum and done.oversized:
        print_line(f"Ready tasks that need more than this: {done.oversized:,}. They wait until the limit is raised.")
    if rate is not None:
        print_line(f"Tasks with {name} start at a rate of {done.rate}, in bursts of up to {done.burst}.")


@limits.command("show")
def show_limit(name: LimitArgument, *, as_json: JsonOption = False) -> None:
    """Show which tasks are using a limit, and which are next.

    Example: warrener admin limits show licence
    """
    with open_client() as client:
        found = client.get_limit(name)
    if as_json:
        print_json(found)
        return
    print_line(f"{found.name}: {found.used} of {_format_maximum(found.maximum)} in use, {found.waiting} waiting")
    _print_tasks("USED BY", found.held_by)
    _print_tasks("NEXT", found.next)


@limits.command("delete")
def delete_limit(name: LimitArgument, *, as_json: JsonOption = False) -> None:
    """Delete a limit. Tasks that use it wait until it is created again.

    Example: warrener admin limits delete licence
    """
    with open_client() as client:
        done = client.remove_limit(name)
    waiting = f" Tasks waiting for it: {done.waiting}." if done.waiting else ""
    print_result(done, f"Deleted the limit {name}.{waiting}", as_json=as_json)


def _format_maximum(maximum: int | None) -> str:
    from warrener.scheduling.limits import MAX_LIMIT_VALUE

    return "-" if maximum is None else "any" if maximum == MAX_LIMIT_VALUE else str(maximum)


def _print_tasks(heading: str, tasks: Sequence[LimitTaskView]) -> None:
    if tasks:
        rows = [(str(n), f"{item.run}/{item.task}", format_age(item.since)) for n, item in enumerate(tasks, 1)]
        print_table(("#", heading, "SINCE"), rows, right=("#",))

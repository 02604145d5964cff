"""`warrener schedules preview`: the fires of a schedule, without a server."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.errors import InvalidWorkflow, Refused
from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from datetime import datetime

    from warrener.rules.time.schedule import Schedule

EPILOG = """\
[bold]Examples[/bold]
  warrener schedules preview --cron "30 2 * * *" --zone Europe/Berlin
  warrener schedules preview --cron "0 10 1-7 * MON" --days both --json
  warrener schedules preview nightly.yaml --from 2027-03-27 --to 2027-03-29

The exit code is 2 when the schedule is refused.
"""
_USUAL, _MOST = 10, 1_000_000


def preview(
    file: Annotated[str | None, typer.Argument(metavar="[FILE]", help="A workflow with a schedule.")] = None,
    *,
    cron: Annotated[list[str] | None, typer.Option(help="A cron line, in quotes; may be repeated.")] = None,
    every: Annotated[str | None, typer.Option(metavar="DURATION", help="Even steps of real time, as 45m.")] = None,
    anchor: Annotated[str | None, typer.Option(metavar="MOMENT", help="One fire of --every; default: --from.")] = None,
    zone: Annotated[str | None, typer.Option(help="A zone such as Europe/Berlin; default: UTC.")] = None,
    days: Annotated[str | None, typer.Option(metavar="either|both", help="The day fields that must match.")] = None,
    begins: Annotated[str | None, typer.Option("--from", metavar="MOMENT", help="Included; default: now.")] = None,
    ends: Annotated[str | None, typer.Option("--to", metavar="MOMENT", help="Not included; a date is.")] = None,
    count: Annotated[
        int | None, typer.Option("--count", "-n", min=1, max=_MOST, help="How many; without --to: 10.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Show when a schedule would fire; needs no server."""
    from warrener.values.zones import stamp
    from warrener_services.cli.screen import say, say_aside, say_json

    from .shown import wall

    options = {"cron": cron or None, "every": every, "anchor": anchor, "zone": zone, "days": days}
    given = {name: value for name, value in options.items() if value is not None}
    if given if file else not given.keys() & {"cron", "every"}:
        raise Refused("give either the FILE of a workflow, or a schedule by --cron or --every")
    schedule = _of_file(file) if file else _of_options({**given, "from": begins})
    times = _times(schedule, begins, ends, count or (_USUAL if ends is None else _MOST + 1))
    for warning in schedule.warnings:
        say_aside(f"warning: {warning}")
    if as_json:
        say_json({"fires": [stamp(one) for one in times]})
    else:
        say(
            "\n".join(f"{stamp(one)}  {wall(one, schedule.zone.key)}" for one in times)
            or "It has no fire in this time."
        )


def _of_file(file: str) -> Schedule:
    from warrener.workflows.time.reading import rule_text, schedule_of
    from warrener_services.cli.runs.arguments import read_definition

    if (rule := rule_text(read_definition(file).definition)) is None:
        raise Refused(f'{file} has no schedule; write one beside its tasks, as schedule: {{cron: "30 2 * * *"}}')
    return schedule_of(rule)


def _of_options(fields: Mapping[str, Any]) -> Schedule:
    from warrener.values.problems import Problem, join, sentences
    from warrener.workflows.time.reading import read_schedule

    problems: list[Problem] = []
    if (schedule := read_schedule({"schedule": fields}, problems)) is None:
        raise InvalidWorkflow(sentences(problems, lambda path: f"--{join(path[1:]) or 'cron'}"))
    return schedule


def _times(schedule: Schedule, begins: str | None, ends: str | None, most: int) -> list[datetime]:
    from warrener.rules.time.rhythms import JUST
    from warrener.values.instants import LATEST
    from warrener.values.zones import moment_in
    from warrener_services.cli.screen import now

    try:
        begins_at = now() if begins is None else moment_in(begins, schedule.zone)
        ends_at = LATEST if ends is None else moment_in(ends, schedule.zone, is_end=True)
    except ValueError as error:
        raise Refused(str(error)) from None
    if ends_at < begins_at:
        raise Refused("--to lies before --from, which is now unless it is given")
    times = [*islice(takewhile(ends_at.__gt__, schedule.timetable.times(begins_at - JUST)), most)]
    if len(times) > _MOST:
        raise Refused(f"there are more than {_MOST:,} fires; give an earlier --to, or --count")
    return times

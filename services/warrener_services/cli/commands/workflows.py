"""`warrener workflows`, with its commands for deployed workflows and their schedules."""

from __future__ import annotations

import json
from collections.abc import Mapping
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import now, print_json, print_line, print_result, print_stderr
from warrener_services.cli.options import (
    JsonOption,
    KeyOption,
    ParamOption,
    WatchOption,
    WorkflowArgument,
    WorkflowProjectOption,
    fetch_all_pages,
    open_client,
)

if TYPE_CHECKING:
    from datetime import datetime

    from warrener.scheduling.timetables.schedule import Schedule


_EPILOG = """
[bold]Examples[/bold]
  warrener workflows schedules preview --cron "30 2 * * *" --zone Asia/Tokyo
  warrener workflows schedules history nightly
  warrener pause schedule/nightly

To activate a workflow's schedule, use `warrener deploy`.
"""

schedules = create_group("Preview and inspect schedules.", _EPILOG)

_CountOption = Annotated[int, typer.Option("--count", "-n", min=1, max=1_000, help="How many occurrences to show.")]


_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener workflows                   # short for `warrener workflows list`
  warrener workflows init pipeline
  warrener workflows trigger nightly

See also the top-level commands validate, submit and deploy.
"""

workflows = create_group("Create workflows, see their schedules and stats, and backfill.", _GROUP_EPILOG)


@workflows.command("list")
@schedules.command("list")
def list_schedules(*, project: WorkflowProjectOption = None, as_json: JsonOption = False) -> None:
    """List the deployed workflows and their next scheduled times.

    Example: warrener workflows list
    """
    from warrener_services.cli.formatting.schedules import print_schedules

    with open_client() as client:
        found = fetch_all_pages(
            lambda after: client.list_schedules(project=project, after=after), lambda item: item.workflow
        )
    print_json(found) if as_json else print_schedules(found)


@workflows.command()
def show(workflow: WorkflowArgument, *, project: WorkflowProjectOption = None, as_json: JsonOption = False) -> None:
    """Show a deployed workflow's schedule, runs and versions.

    Example: warrener workflows show nightly
    """
    from warrener_services.cli.formatting.schedules import print_schedule

    with open_client() as client:
        view = client.get_schedule(workflow, project=project)
    print_json(view) if as_json else print_schedule(view)


@workflows.command()
def state(
    workflow: Annotated[str, typer.Argument(metavar="WORKFLOW", help="The name of a Python workflow.")],
    *,
    clear: Annotated[bool, typer.Option("--clear", help="Empty the state, and show what it was.")] = False,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show or clear what a Python workflow keeps between its runs.

    Example: warrener workflows state sync_orders
    """
    from warrener.sdk.encoding import to_readable

    with open_client() as client:
        view = (client.clear_workflow_state if clear else client.get_workflow_state)(workflow, project=project)
    text = json.dumps(to_readable(view.value), ensure_ascii=False, indent=2)
    text = f"Cleared the state of {workflow}. It was: {text}" if clear else text
    print_result(view, text if view.run else f"No run of a workflow {workflow} has used a state.", as_json=as_json)


@schedules.command("next")
def next_occurrences(
    workflow: WorkflowArgument,
    *,
    count: _CountOption = 5,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show a schedule's upcoming occurrences, including jitter.

    Example: warrener workflows schedules next nightly -n 10
    """
    from warrener_services.cli.formatting.schedules import describe_next_occurrence, print_upcoming

    with open_client() as client:
        view = client.get_schedule(workflow, project=project, count=count)
    if as_json:
        print_json(view.next)
        return
    if view.next:
        print_upcoming(view.next, view.zone)
    print_line(describe_next_occurrence(view))


@schedules.command()
def history(
    workflow: WorkflowArgument,
    *,
    count: _CountOption = 30,
    before: Annotated[str | None, typer.Option(metavar="TIME", help="Only earlier logical times.")] = None,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show past occurrences, with each one's run or why it has none.

    Example: warrener workflows schedules history nightly
    """
    from warrener_services.cli.formatting.schedules import print_history
    from warrener_services.cli.input_parsing import parse_datetime

    with open_client() as client:
        page = client.list_occurrences(
            workflow, project=project, before=parse_datetime(before) if before else None, limit=count
        )
    print_json(page) if as_json else print_history(page)


@workflows.command()
def trigger(
    workflow: WorkflowArgument,
    *,
    param: ParamOption = None,
    key: KeyOption = None,
    watch: WatchOption = False,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Start a run of a deployed workflow now, even if it is paused.

    The run waits if the schedule's `overlap` setting allows no more concurrent runs.

    Example: warrener workflows trigger nightly --watch
    """
    from warrener.formats.json_utils import dump_json
    from warrener.workflows.planning.definition import WorkflowDefinition
    from warrener_services.cli.formatting.live_view import watch_run
    from warrener_services.cli.input_parsing import read_params

    with open_client() as client:
        definition = client.get_schedule(workflow, project=project).definition if param else None
        values = (
            read_params(WorkflowDefinition.load_stored(dump_json(definition)).params, param)
            if param and definition
            else {}
        )
        run = client.trigger(workflow, values, project=project, key=key)
        if watch:
            raise typer.Exit(watch_run(client, run.id, as_json=as_json))
    print_result(run, run.id + " (this key was used before: it is the same run)" * (not run.new), as_json=as_json)


_PREVIEW_EPILOG = """
[bold]Examples[/bold]
  warrener workflows schedules preview --cron "30 2 * * *" --zone Asia/Tokyo
  warrener workflows schedules preview --cron "0 10 1-7 * MON" --days both
  warrener workflows schedules preview nightly.yaml --from 2027-03-27 -n 3

The exit code is 2 if the schedule is invalid.
"""
_DEFAULT_PREVIEW_COUNT = 10
_MAX_PREVIEW_COUNT = 1_000_000


@schedules.command(epilog=_PREVIEW_EPILOG)
def preview(
    file: Annotated[str | None, typer.Argument(metavar="FILE", help="A workflow with a schedule.")] = None,
    *,
    cron: Annotated[list[str] | None, typer.Option(help="A quoted cron expression. Repeatable.")] = None,
    every: Annotated[str | None, typer.Option(metavar="DURATION", help="A fixed interval, e.g. 45m.")] = None,
    anchor: Annotated[str | None, typer.Option(metavar="TIME", help="Align --every to this. Default: --from.")] = None,
    zone: Annotated[str | None, typer.Option(help="A time zone, e.g. Europe/Berlin. Default: UTC.")] = None,
    days: Annotated[
        str | None,
        typer.Option(metavar="either|both", help="Whether the day of month and the weekday must both match."),
    ] = None,
    start: Annotated[
        str | None, typer.Option("--from", metavar="TIME", help="The start (inclusive). Default: now.")
    ] = None,
    end: Annotated[
        str | None, typer.Option("--to", metavar="TIME", help="The last date (inclusive) or time (exclusive).")
    ] = None,
    count: Annotated[
        int | None,
        typer.Option(
            "--count", "-n", min=1, max=_MAX_PREVIEW_COUNT, help="How many times to show. Default without --to: 10."
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Show when a schedule would fire. This needs no server."""
    from warrener.formats.timezones import format_timestamp
    from warrener_services.cli.formatting.schedules import format_local_time

    options = {"cron": cron or None, "every": every, "anchor": anchor, "zone": zone, "days": days}
    given = {name: value for name, value in options.items() if value is not None}
    if given if file else not given.keys() & {"cron", "every"}:
        raise InvalidRequestError("specify either a workflow FILE, or a schedule with --cron or --every")
    schedule = _read_schedule_file(file) if file else _parse_schedule_options({**given, "from": start})
    times = _list_preview_times(
        schedule, start, end, count or (_DEFAULT_PREVIEW_COUNT if end is None else _MAX_PREVIEW_COUNT + 1)
    )
    for warning in schedule.warnings:
        print_stderr(f"warning: {warning}")
    print_result(
        {"occurrences": [format_timestamp(logical_time) for logical_time in times]},
        (
            "\n".join(
                f"{format_timestamp(logical_time)}  {format_local_time(logical_time, schedule.zone.key)}"
                for logical_time in times
            )
            or "The schedule does not fire in this period."
        ),
        as_json=as_json,
    )


def _read_schedule_file(file: str) -> Schedule:
    from warrener.workflows.spec.schedule import load_schedule, serialize_schedule
    from warrener_services.cli.input_parsing import read_definition

    if (rule := serialize_schedule(read_definition(file).definition)) is None:
        raise InvalidRequestError(
            f'{file} has no schedule; add one at the top level, such as schedule: {{cron: "30 2 * * *"}}'
        )
    return load_schedule(rule)


def _parse_schedule_options(fields: Mapping[str, Any]) -> Schedule:
    from warrener.formats.validation_messages import ValidationProblem, format_path, format_problems
    from warrener.workflows.spec.schedule import parse_schedule

    problems: list[ValidationProblem] = []
    if (schedule := parse_schedule({"schedule": fields}, problems)) is None:
        raise InvalidWorkflowError(format_problems(problems, lambda path: f"--{format_path(path[1:]) or 'cron'}"))
    return schedule


def _list_preview_times(schedule: Schedule, start: str | None, end: str | None, maximum: int) -> list[datetime]:
    from warrener.formats.timezones import MAX_DATETIME, parse_datetime
    from warrener.scheduling.timetables.schedule import EPSILON

    try:
        begins_at = now() if start is None else parse_datetime(start, schedule.zone)
        ends_at = MAX_DATETIME if end is None else parse_datetime(end, schedule.zone, is_end=True)
    except ValueError as error:
        raise InvalidRequestError(str(error)) from None
    if ends_at < begins_at:
        raise InvalidRequestError("--to is earlier than --from, which defaults to now")
    times = [*islice(takewhile(ends_at.__gt__, schedule.timetable.iter_times(begins_at - EPSILON)), maximum)]
    if len(times) > _MAX_PREVIEW_COUNT:
        raise InvalidRequestError(
            f"there are more than {_MAX_PREVIEW_COUNT:,} occurrences; use an earlier --to, or --count"
        )
    return times

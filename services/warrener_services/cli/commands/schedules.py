"""`warrener schedules`: deployed workflows, and their fires.

`warrener schedules preview`: the fires of a schedule, without a server.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener_services.cli.commands.submit import ParamOption
from warrener_services.cli.options import JsonOption, WorkflowArgument, WorkflowProjectOption

if TYPE_CHECKING:
    from datetime import datetime

    from warrener.scheduling.timetables.schedule import Schedule


PREVIEW_EPILOG = """\
[bold]Examples[/bold]
  warrener schedules preview --cron "30 2 * * *" --zone Europe/Berlin
  warrener schedules preview --cron "0 10 1-7 * MON" --days both --json
  warrener schedules preview nightly.yaml --from 2027-03-27 --to 2027-03-29

The exit code is 2 when the schedule is refused.
"""
_DEFAULT_PREVIEW_COUNT, _MAX_PREVIEW_COUNT = 10, 1_000_000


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
        int | None, typer.Option("--count", "-n", min=1, max=_MAX_PREVIEW_COUNT, help="How many; without --to: 10.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Show when a schedule would fire; needs no server."""
    from warrener.core.timezones import format_timestamp
    from warrener_services.cli.formatting.schedules import format_local_time
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    options = {"cron": cron or None, "every": every, "anchor": anchor, "zone": zone, "days": days}
    given = {name: value for name, value in options.items() if value is not None}
    if given if file else not given.keys() & {"cron", "every"}:
        raise InvalidRequestError("give either the FILE of a workflow, or a schedule by --cron or --every")
    schedule = _read_schedule_file(file) if file else _parse_schedule_options({**given, "from": begins})
    times = _list_preview_times(
        schedule, begins, ends, count or (_DEFAULT_PREVIEW_COUNT if ends is None else _MAX_PREVIEW_COUNT + 1)
    )
    for warning in schedule.warnings:
        print_stderr(f"warning: {warning}")
    if as_json:
        print_json({"fires": [format_timestamp(logical_time) for logical_time in times]})
    else:
        print_line(
            "\n".join(
                f"{format_timestamp(logical_time)}  {format_local_time(logical_time, schedule.zone.key)}"
                for logical_time in times
            )
            or "It has no fire in this time."
        )


def _read_schedule_file(file: str) -> Schedule:
    from warrener.workflow.spec.schedule import load_schedule, serialize_schedule
    from warrener_services.cli.parsing import read_definition

    if (rule := serialize_schedule(read_definition(file).definition)) is None:
        raise InvalidRequestError(
            f'{file} has no schedule; write one beside its tasks, as schedule: {{cron: "30 2 * * *"}}'
        )
    return load_schedule(rule)


def _parse_schedule_options(fields: Mapping[str, Any]) -> Schedule:
    from warrener.core.validation import Problem, format_path, format_problems
    from warrener.workflow.spec.schedule import parse_schedule

    problems: list[Problem] = []
    if (schedule := parse_schedule({"schedule": fields}, problems)) is None:
        raise InvalidWorkflowError(format_problems(problems, lambda path: f"--{format_path(path[1:]) or 'cron'}"))
    return schedule


def _list_preview_times(schedule: Schedule, begins: str | None, ends: str | None, maximum: int) -> list[datetime]:
    from warrener.core.field_types import MAX_DATETIME
    from warrener.core.timezones import parse_datetime
    from warrener.scheduling.timetables.schedule import EPSILON
    from warrener_services.cli.formatting.terminal import now

    try:
        begins_at = now() if begins is None else parse_datetime(begins, schedule.zone)
        ends_at = MAX_DATETIME if ends is None else parse_datetime(ends, schedule.zone, is_end=True)
    except ValueError as error:
        raise InvalidRequestError(str(error)) from None
    if ends_at < begins_at:
        raise InvalidRequestError("--to lies before --from, which is now unless it is given")
    times = [*islice(takewhile(ends_at.__gt__, schedule.timetable.iter_times(begins_at - EPSILON)), maximum)]
    if len(times) > _MAX_PREVIEW_COUNT:
        raise InvalidRequestError(f"there are more than {_MAX_PREVIEW_COUNT:,} fires; give an earlier --to, or --count")
    return times


_EPILOG = """\
[bold]Examples[/bold]
  warrener schedules preview --cron "30 2 * * *" --zone Europe/Berlin
  warrener deploy nightly.yaml
  warrener schedules                   # all of them, each with its next fire
  warrener schedules history nightly   # each fire: its run, or why it has none
"""

schedules = typer.Typer(
    help="Show, pause and trigger deployed workflows.",
    epilog=_EPILOG,
    invoke_without_command=True,
    rich_markup_mode="rich",
)
schedules.command(epilog=PREVIEW_EPILOG)(preview)

_LabelOption = Annotated[bool, typer.Option("--label", help="The name is a label: take all schedules that have it.")]
_CountOption = Annotated[int, typer.Option("--count", "-n", min=1, max=1_000, help="How many.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(schedules, name="schedules", rich_help_panel="Schedules")


@schedules.callback()
def overview(context: typer.Context, *, project: WorkflowProjectOption = None, as_json: JsonOption = False) -> None:
    """Show, pause and trigger deployed workflows."""
    if context.invoked_subcommand is None:
        list_schedules(project=project, as_json=as_json)
    elif project or as_json:
        raise typer.BadParameter(f"write the options behind `{context.invoked_subcommand}`")


@schedules.command("list")
def list_schedules(*, project: WorkflowProjectOption = None, as_json: JsonOption = False) -> None:
    """List the deployed workflows, each with its next fire."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import print_schedules
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        found = client.list_schedules(project=project)
        while found and (more := client.list_schedules(project=project, after=found[-1].workflow)):
            found += more
    if as_json:
        print_json(found)
    else:
        print_schedules(found) if found else print_line("No workflow is deployed. `warrener deploy FILE` deploys one.")


@schedules.command()
def show(workflow: WorkflowArgument, *, project: WorkflowProjectOption = None, as_json: JsonOption = False) -> None:
    """Show a deployed workflow: its schedule, runs, backfills and versions."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import print_schedule
    from warrener_services.cli.formatting.terminal import print_json

    with Client() as client:
        view = client.get_schedule(workflow, project=project)
    print_json(view) if as_json else print_schedule(view)


@schedules.command("next")
def next_occurrences(
    workflow: WorkflowArgument,
    *,
    count: _CountOption = 5,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the next fires, with their jitter."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import describe_next_occurrence, print_upcoming
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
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
    before: Annotated[str | None, typer.Option(metavar="MOMENT", help="Only earlier logical times.")] = None,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the latest fires: each with its run, or why it has none."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import print_history
    from warrener_services.cli.formatting.terminal import print_json
    from warrener_services.cli.parsing import parse_datetime

    with Client() as client:
        page = client.list_occurrences(
            workflow, project=project, before=parse_datetime(before) if before else None, limit=count
        )
    print_json(page) if as_json else print_history(page)


@schedules.command()
def pause(
    workflow: WorkflowArgument,
    *,
    label: _LabelOption = False,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Let a schedule start no runs; its runs and backfills go on."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    if label:
        _send_label_action(workflow, "pause", project, reason, as_json=as_json)
        return
    with Client() as client:
        view = client.pause_schedule(workflow, project=project, reason=reason)
    print_json(view) if as_json else print_line(
        f"{workflow} starts no runs until `warrener schedules resume {workflow}`."
    )


@schedules.command()
def resume(
    workflow: WorkflowArgument,
    *,
    label: _LabelOption = False,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """End a pause; `misfire` decides on the fires that it has missed."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import describe_next_occurrence
    from warrener_services.cli.formatting.terminal import print_json, print_line

    if label:
        _send_label_action(workflow, "resume", project, "", as_json=as_json)
        return
    with Client() as client:
        view = client.resume_schedule(workflow, project=project)
    print_json(view) if as_json else print_line(f"{workflow} is not paused. {describe_next_occurrence(view)}")


@schedules.command()
def trigger(
    workflow: WorkflowArgument,
    *,
    param: ParamOption = None,
    key: Annotated[str | None, typer.Option(help="The same key always gives the same run.")] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Watch the run until it ends.")] = False,
    project: WorkflowProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Start a run now, even during a pause. It waits if the schedule's overlap has no room."""
    from warrener.client.sync_client import Client
    from warrener.core.json_utils import dump_json
    from warrener.workflow.planning.definition import WorkflowDefinition
    from warrener_services.cli.formatting.live_view import watch_run
    from warrener_services.cli.formatting.terminal import print_json, print_line
    from warrener_services.cli.parsing import read_params

    with Client() as client:
        definition = client.get_schedule(workflow, project=project).definition if param else None
        values = (
            read_params(WorkflowDefinition.load_stored(dump_json(definition)), param, None)
            if param and definition
            else {}
        )
        run = client.trigger(workflow, values, project=project, key=key)
        if watch:
            raise typer.Exit(watch_run(client, run.id, as_json=as_json))
    print_json(run) if as_json else print_line(
        run.id + " (this key was used before: it is the same run)" * (not run.new)
    )


def _send_label_action(
    label: str, action: Literal["pause", "resume"], project: str | None, reason: str, *, as_json: bool
) -> None:
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import print_schedules
    from warrener_services.cli.formatting.terminal import print_json

    with Client() as client:
        if action == "pause":
            found = client.pause_schedules(label, project=project, reason=reason)
        else:
            found = client.resume_schedules(label, project=project)
    print_json(found) if as_json else print_schedules(found)

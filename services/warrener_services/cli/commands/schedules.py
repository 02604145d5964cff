"""`warrener schedules`: deployed workflows, and their fires.

`warrener schedules preview`: the fires of a schedule, without a server.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from warrener.core.errors import InvalidWorkflow, Refused
from warrener_services.cli.commands.submit import Params
from warrener_services.cli.options import AsJson, ItsProject, TheWorkflow

if TYPE_CHECKING:
    from datetime import datetime

    from warrener.scheduling.timetables.schedule import Schedule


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
    from warrener.core.timezones import stamp
    from warrener_services.cli.formatting.schedules import wall
    from warrener_services.cli.formatting.terminal import say, say_aside, say_json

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
    from warrener.workflow.spec.schedule import rule_text, schedule_of
    from warrener_services.cli.parsing import read_definition

    if (rule := rule_text(read_definition(file).definition)) is None:
        raise Refused(f'{file} has no schedule; write one beside its tasks, as schedule: {{cron: "30 2 * * *"}}')
    return schedule_of(rule)


def _of_options(fields: Mapping[str, Any]) -> Schedule:
    from warrener.core.validation import Problem, join, sentences
    from warrener.workflow.spec.schedule import read_schedule

    problems: list[Problem] = []
    if (schedule := read_schedule({"schedule": fields}, problems)) is None:
        raise InvalidWorkflow(sentences(problems, lambda path: f"--{join(path[1:]) or 'cron'}"))
    return schedule


def _times(schedule: Schedule, begins: str | None, ends: str | None, most: int) -> list[datetime]:
    from warrener.core.field_types import LATEST
    from warrener.core.timezones import moment_in
    from warrener.scheduling.timetables.schedule import JUST
    from warrener_services.cli.formatting.terminal import now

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
schedules.command(epilog=EPILOG)(preview)

_IsLabel = Annotated[bool, typer.Option("--label", help="The name is a label: take all schedules that have it.")]
_Count = Annotated[int, typer.Option("--count", "-n", min=1, max=1_000, help="How many.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(schedules, name="schedules", rich_help_panel="Schedules")


@schedules.callback()
def overview(context: typer.Context, *, project: ItsProject = None, as_json: AsJson = False) -> None:
    """Show, pause and trigger deployed workflows."""
    if context.invoked_subcommand is None:
        list_schedules(project=project, as_json=as_json)
    elif project or as_json:
        raise typer.BadParameter(f"write the options behind `{context.invoked_subcommand}`")


@schedules.command("list")
def list_schedules(*, project: ItsProject = None, as_json: AsJson = False) -> None:
    """List the deployed workflows, each with its next fire."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import show_schedules
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        found = client.schedules(project=project)
        while found and (more := client.schedules(project=project, after=found[-1].workflow)):
            found += more
    if as_json:
        say_json(found)
    else:
        show_schedules(found) if found else say("No workflow is deployed. `warrener deploy FILE` deploys one.")


@schedules.command()
def show(workflow: TheWorkflow, *, project: ItsProject = None, as_json: AsJson = False) -> None:
    """Show a deployed workflow: its schedule, runs, backfills and versions."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import show_schedule
    from warrener_services.cli.formatting.terminal import say_json

    with Client() as client:
        view = client.schedule(workflow, project=project)
    say_json(view) if as_json else show_schedule(view)


@schedules.command("next")
def next_fires(
    workflow: TheWorkflow, *, count: _Count = 5, project: ItsProject = None, as_json: AsJson = False
) -> None:
    """Show the next fires, with their jitter."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import outlook, show_coming
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        view = client.schedule(workflow, project=project, count=count)
    if as_json:
        say_json(view.next)
        return
    if view.next:
        show_coming(view.next, view.zone)
    say(outlook(view))


@schedules.command()
def history(
    workflow: TheWorkflow,
    *,
    count: _Count = 30,
    before: Annotated[str | None, typer.Option(metavar="MOMENT", help="Only earlier logical times.")] = None,
    project: ItsProject = None,
    as_json: AsJson = False,
) -> None:
    """Show the latest fires: each with its run, or why it has none."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import show_history
    from warrener_services.cli.formatting.terminal import say_json
    from warrener_services.cli.parsing import read_moment

    with Client() as client:
        page = client.fires(workflow, project=project, before=read_moment(before) if before else None, limit=count)
    say_json(page) if as_json else show_history(page)


@schedules.command()
def pause(
    workflow: TheWorkflow,
    *,
    label: _IsLabel = False,
    reason: Annotated[str, typer.Option(help="The reason, for other people.")] = "",
    project: ItsProject = None,
    as_json: AsJson = False,
) -> None:
    """Let a schedule start no runs; its runs and backfills go on."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    if label:
        _steer(workflow, "pause", project, reason, as_json=as_json)
        return
    with Client() as client:
        view = client.pause_schedule(workflow, project=project, reason=reason)
    say_json(view) if as_json else say(f"{workflow} starts no runs until `warrener schedules resume {workflow}`.")


@schedules.command()
def resume(
    workflow: TheWorkflow, *, label: _IsLabel = False, project: ItsProject = None, as_json: AsJson = False
) -> None:
    """End a pause; `misfire` decides on the fires that it has missed."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import outlook
    from warrener_services.cli.formatting.terminal import say, say_json

    if label:
        _steer(workflow, "resume", project, "", as_json=as_json)
        return
    with Client() as client:
        view = client.resume_schedule(workflow, project=project)
    say_json(view) if as_json else say(f"{workflow} is not paused. {outlook(view)}")


@schedules.command()
def trigger(
    workflow: TheWorkflow,
    *,
    param: Params = None,
    key: Annotated[str | None, typer.Option(help="The same key always gives the same run.")] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Watch the run until it ends.")] = False,
    project: ItsProject = None,
    as_json: AsJson = False,
) -> None:
    """Start a run now, even during a pause. It waits if the schedule's overlap has no room."""
    from warrener.client.sync_client import Client
    from warrener.core.json_utils import compact
    from warrener.workflow.planning.definition import Definition
    from warrener_services.cli.formatting.live_view import watch_run
    from warrener_services.cli.formatting.terminal import say, say_json
    from warrener_services.cli.parsing import read_params

    with Client() as client:
        written = client.schedule(workflow, project=project).definition if param else None
        values = read_params(Definition.accepted(compact(written)), param, None) if param and written else {}
        run = client.trigger(workflow, values, project=project, key=key)
        if watch:
            raise typer.Exit(watch_run(client, run.id, as_json=as_json))
    say_json(run) if as_json else say(run.id + " (this key was used before: it is the same run)" * (not run.new))


def _steer(label: str, what: Literal["pause", "resume"], project: str | None, reason: str, *, as_json: bool) -> None:
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.schedules import show_schedules
    from warrener_services.cli.formatting.terminal import say_json

    with Client() as client:
        found = client.steer_schedules(label, what, project=project, reason=reason)
    say_json(found) if as_json else show_schedules(found)

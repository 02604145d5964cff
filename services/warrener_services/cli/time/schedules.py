"""`warrener schedules`: deployed workflows, and their fires."""

from __future__ import annotations

from typing import Annotated, Literal

import typer

from warrener_services.cli.options import AsJson
from warrener_services.cli.runs.submit import Params

from . import preview
from .options import ItsProject, TheWorkflow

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
schedules.command(epilog=preview.EPILOG)(preview.preview)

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
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

    from .shown import show_schedules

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
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say_json

    from .shown import show_schedule

    with Client() as client:
        view = client.schedule(workflow, project=project)
    say_json(view) if as_json else show_schedule(view)


@schedules.command("next")
def next_fires(
    workflow: TheWorkflow, *, count: _Count = 5, project: ItsProject = None, as_json: AsJson = False
) -> None:
    """Show the next fires, with their jitter."""
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

    from .shown import outlook, show_coming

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
    from warrener.client.blocking import Client
    from warrener_services.cli.runs.arguments import read_moment
    from warrener_services.cli.screen import say_json

    from .shown import show_history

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
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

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
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_json

    from .shown import outlook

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
    from warrener.client.blocking import Client
    from warrener.values.json_text import compact
    from warrener.workflows.definition import Definition
    from warrener_services.cli.runs.arguments import read_params
    from warrener_services.cli.runs.screens.live_view import watch_run
    from warrener_services.cli.screen import say, say_json

    with Client() as client:
        written = client.schedule(workflow, project=project).definition if param else None
        values = read_params(Definition.accepted(compact(written)), param, None) if param and written else {}
        run = client.trigger(workflow, values, project=project, key=key)
        if watch:
            raise typer.Exit(watch_run(client, run.id, as_json=as_json))
    say_json(run) if as_json else say(run.id + " (this key was used before: it is the same run)" * (not run.new))


def _steer(label: str, what: Literal["pause", "resume"], project: str | None, reason: str, *, as_json: bool) -> None:
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say_json

    from .shown import show_schedules

    with Client() as client:
        found = client.steer_schedules(label, what, project=project, reason=reason)
    say_json(found) if as_json else show_schedules(found)

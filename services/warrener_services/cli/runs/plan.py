"""`warrener plan`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson, ForEnv
from warrener_services.cli.runs.submit import InProject, OfClass, OfOwner, Params, ParamsFile, WithPriority

if TYPE_CHECKING:
    from warrener.client.views.scheduling import PlannedTask, PlanView

_EPILOG = """\
[bold]Examples[/bold]
  warrener plan train.yaml
  warrener plan train.yaml -p epochs=40 --class batch

START and END count from now, as if nothing else ran; they come from `expect`, or from earlier runs.
They are unknown for a task that is paused, or lacks a worker or a limit.
"""


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Runs")(plan)


def plan(
    file: Annotated[str, typer.Argument(metavar="FILE", help="The workflow (YAML); - reads it from stdin.")],
    *,
    param: Params = None,
    params: ParamsFile = None,
    owner: OfOwner = None,
    project: InProject = None,
    task_class: OfClass = None,
    priority: WithPriority = None,
    env: ForEnv = None,
    as_json: AsJson = False,
) -> None:
    """Show where and when the tasks of a workflow would run; nothing is submitted."""
    from warrener.client.blocking import Client
    from warrener.client.packs import Luggage
    from warrener_services.cli.runs.arguments import read_definition, read_params
    from warrener_services.cli.screen import say_json

    definition = read_definition(file, luggage=Luggage(env=env))
    values = read_params(definition, param or [], params)
    with Client() as client:
        found = client.plan(
            definition.definition, values, owner=owner, project=project, task_class=task_class, priority=priority
        )
    say_json(found) if as_json else _show(found)


def _show(found: PlanView) -> None:
    from warrener_services.cli.screen import say, show_table

    numbers = ("PRIORITY", "TRIES", "START", "END")
    show_table(("TASK", "CLASS", *numbers, "LIMITS", "BEST WORKER"), map(_row, found.tasks), right=numbers)
    say(f"… and {found.left_out:,} more tasks\n" if found.left_out else "")
    by_workers: dict[str, list[str]] = {}
    for task in (one for one in found.tasks if one.workers):
        by_workers.setdefault(task.workers, []).append(task.name)
    for workers, names in by_workers.items():
        say(f"{', '.join(names[:3])}{', …' * bool(names[3:])}: {workers}")
    say(found.bound)
    for warning in found.warnings:
        say(f"note: {warning}")


def _row(task: PlannedTask) -> tuple[str, ...]:
    from warrener_services.cli.screen import span

    times = (
        "unknown" if seconds is None else span(seconds) if seconds else "now" for seconds in (task.start_s, task.end_s)
    )
    costs = ", ".join(f"{name} {seconds:+.3g} s" for name, seconds in task.cost_s.items())
    best = f"{task.best} ({costs})" if costs else task.best
    return task.name, task.task_class, str(task.priority), str(task.attempts), *times, task.limits, best

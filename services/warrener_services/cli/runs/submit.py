"""`warrener submit`."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.errors import Refused
from warrener_services.cli.options import AsJson, ForEnv, WithFolder

if TYPE_CHECKING:
    from warrener.values.json_text import Json
    from warrener.workflows.definition import Definition

_EPILOG = r"""
[bold]A first workflow, hello.yaml[/bold]
  workflow: hello
  tasks:
    greet:
      job: {argv: \[echo, hello]}

[bold]Examples[/bold]
  warrener submit plots.yaml -p day=2026-11-21 --watch
  warrener submit plots.yaml --params july.yaml --key plots-july
  warrener submit plots.yaml --params july.yaml --key plots-july  # same run
  warrener submit plots.yaml --tag nightly --note "with the new masks"
  warrener submit plots.yaml --param-file days.csv --tag july   # a run for each row
  warrener submit plots.yaml --folder . --env prod   # with your scripts
  cat plots.yaml | warrener submit -

With --watch the exit code is 0 when the run succeeded, and 1 when it did not. Ctrl-C stops watching, not the run.
"""

Params = Annotated[
    list[str] | None, typer.Option("--param", "-p", metavar="NAME=VALUE", help="A parameter; may be repeated.")
]
ParamsFile = Annotated[Path | None, typer.Option(dir_okay=False, help="A YAML file of parameters.")]
OfOwner = Annotated[str | None, typer.Option(help="The owner of the run; default: your user's name.")]
InProject = Annotated[str | None, typer.Option(help="The project of the run, for shares and dedicated workers.")]
OfClass = Annotated[str | None, typer.Option("--class", help="The class of every task, such as urgent or batch.")]
_ParamFile = Annotated[
    Path | None,
    typer.Option(metavar="ROWS", dir_okay=False, help="A run for each row of a .csv or .jsonl file of parameters."),
]
_RescueTo = Annotated[
    Path | None,
    typer.Option(metavar="FILE", dir_okay=False, help="With --watch: what a run has done that does not succeed."),
]
_Expires = Annotated[
    str | None, typer.Option(metavar="WHEN", help="Cancel it if no task has started by a moment, or within a duration.")
]
_LogicalTime = Annotated[
    str | None, typer.Option(metavar="MOMENT", help="`run.logical_time` of its templates, as 2026-12-23T06:00Z.")
]
WithPriority = Annotated[int | None, typer.Option(min=0, max=9, help="9 goes first; overrides that of every task.")]


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Runs")(submit)


def submit(
    file: Annotated[str, typer.Argument(metavar="FILE", help="The workflow (YAML); - reads it from stdin.")],
    *,
    param: Params = None,
    params: ParamsFile = None,
    param_file: _ParamFile = None,
    folder: WithFolder = None,
    env: ForEnv = None,
    key: Annotated[str | None, typer.Option(help="The same owner and key always give the same run.")] = None,
    owner: OfOwner = None,
    priority: WithPriority = None,
    task_class: OfClass = None,
    project: InProject = None,
    strict: Annotated[bool, typer.Option("--strict", help="Refuse it if no known worker could do a task.")] = False,
    logical_time: _LogicalTime = None,
    at: Annotated[str | None, typer.Option(metavar="MOMENT", help="Begin then, as 2026-12-23T06:00Z.")] = None,
    delay: Annotated[str | None, typer.Option("--in", metavar="DURATION", help="Begin after this time, as 2h.")] = None,
    expires: _Expires = None,
    tag: Annotated[list[str] | None, typer.Option(help="A word to find the run again by; may be repeated.")] = None,
    note: Annotated[str, typer.Option(help="A remark, which `warrener status` shows.")] = "",
    rescue: Annotated[
        str | None, typer.Option(metavar="FILE", help="What `warrener rescue` wrote of an earlier run: it is done.")
    ] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Watch the run until it ends.")] = False,
    rescue_to: _RescueTo = None,
    as_json: AsJson = False,
) -> None:
    """Submit a workflow; returns when the run is committed."""
    from .arguments import read_and_send, read_mapping, read_moment, read_params, read_start

    moment = None if logical_time is None else read_moment(logical_time)
    definition = read_and_send(file, folder, env)
    values = read_params(definition, param or [], params)
    more: dict[str, Any] = {"key": key, "priority": priority, "logical_time": moment, "tags": tag or (), "note": note}
    more |= {"task_class": task_class, "project": project, "strict": strict, **read_start(at, delay, expires)}
    if rescue is not None:
        more["rescue"] = read_mapping(rescue, f"--rescue {rescue}", is_json=True)
    if rescue_to is not None and not watch:
        raise Refused("--rescue-to goes with --watch; of any run, `warrener rescue` writes the same file")
    if param_file is None:
        submit_definition(definition, values, watch=watch, rescue_to=rescue_to, as_json=as_json, owner=owner, **more)
        return
    if watch:
        raise Refused("--watch shows one run, and --param-file starts many: `warrener runs` lists them")
    from warrener.client.address import default_owner
    from warrener.client.requests import one_run

    from .sweep import Sweep

    Sweep(definition, param_file, one_run(values, **more), owner or default_owner()).submit(json_wanted=as_json)


def submit_definition(
    definition: Definition,
    values: Mapping[str, Json] | None = None,
    *,
    watch: bool = False,
    rescue_to: Path | None = None,
    as_json: bool = False,
    **more: Any,
) -> None:
    """Submit a run, and print its id; with `watch`, show it to its end, which the exit code tells.

    `rescue_to`: where to write what it has done if it does not succeed.

    `more`: as `Client.submit` takes it.
    """
    from warrener.client.blocking import Client
    from warrener_services.cli.screen import say, say_aside, say_json

    from .busy import Busy
    from .revisions import write_rescue_file
    from .screens.live_view import NO_SUCCESS, watch_run

    with Client(on_busy=Busy()) as client:
        run = client.submit(definition.definition, values, **more)
        for warning in run.note.splitlines() if run.new else ():
            say_aside(f"warning: {warning}")
        if definition.definition.get("schedule"):
            say_aside("This is a single run. `warrener deploy` lets the schedule of the workflow fire.")
        if watch:
            code = watch_run(client, run.id, as_json=as_json)
            if code == NO_SUCCESS and rescue_to is not None:
                write_rescue_file(client, run.id, rescue_to)
            raise typer.Exit(code)
        if as_json:
            say_json({"id": run.id, "key": run.key, "new": run.new, "note": run.note})
        else:
            known = run.note or "this key was submitted before: it is the same run"
            say(f"{run.id}" if run.new else f"{run.id} ({known})")
            if sys.stdout.isatty():
                say_aside(f"See how it goes: warrener status {run.id} --watch")

"""`warrener submit`.

`warrener plan`.

`warrener validate`: a check with every problem at once. A gateway that answers also knows targets and limits.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import CodeDirOption, EnvOption, JsonOption

if TYPE_CHECKING:
    from warrener.core.json_utils import Json
    from warrener.workflow.planning.definition import WorkflowDefinition
if TYPE_CHECKING:
    from warrener.api.admin import PlannedTaskView, PlanView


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

ParamOption = Annotated[
    list[str] | None, typer.Option("--param", "-p", metavar="NAME=VALUE", help="A parameter; may be repeated.")
]
ParamsFileOption = Annotated[Path | None, typer.Option(dir_okay=False, help="A YAML file of parameters.")]
OwnerOption = Annotated[str | None, typer.Option(help="The owner of the run; default: your user's name.")]
RunProjectOption = Annotated[str | None, typer.Option(help="The project of the run, for shares and dedicated workers.")]
ClassOption = Annotated[str | None, typer.Option("--class", help="The class of every task, such as urgent or batch.")]
_SweepFileOption = Annotated[
    Path | None,
    typer.Option(metavar="ROWS", dir_okay=False, help="A run for each row of a .csv or .jsonl file of parameters."),
]
_RescueToOption = Annotated[
    Path | None,
    typer.Option(metavar="FILE", dir_okay=False, help="With --watch: what a run has done that does not succeed."),
]
_ExpiresOption = Annotated[
    str | None, typer.Option(metavar="WHEN", help="Cancel it if no task has started by a moment, or within a duration.")
]
_LogicalTimeOption = Annotated[
    str | None, typer.Option(metavar="MOMENT", help="`run.logical_time` of its templates, as 2026-12-23T06:00Z.")
]
PriorityOption = Annotated[int | None, typer.Option(min=0, max=9, help="9 goes first; overrides that of every task.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_EPILOG, rich_help_panel="Runs")(submit)
    app.command(epilog=_VALIDATE_EPILOG, rich_help_panel="Runs")(validate)
    app.command(epilog=_PLAN_EPILOG, rich_help_panel="Runs")(plan)


def submit(
    file: Annotated[str, typer.Argument(metavar="FILE", help="The workflow (YAML); - reads it from stdin.")],
    *,
    param: ParamOption = None,
    params: ParamsFileOption = None,
    param_file: _SweepFileOption = None,
    folder: CodeDirOption = None,
    env: EnvOption = None,
    key: Annotated[str | None, typer.Option(help="The same owner and key always give the same run.")] = None,
    owner: OwnerOption = None,
    priority: PriorityOption = None,
    task_class: ClassOption = None,
    project: RunProjectOption = None,
    strict: Annotated[bool, typer.Option("--strict", help="Refuse it if no known worker could do a task.")] = False,
    logical_time: _LogicalTimeOption = None,
    at: Annotated[str | None, typer.Option(metavar="MOMENT", help="Begin then, as 2026-12-23T06:00Z.")] = None,
    delay: Annotated[str | None, typer.Option("--in", metavar="DURATION", help="Begin after this time, as 2h.")] = None,
    expires: _ExpiresOption = None,
    tag: Annotated[list[str] | None, typer.Option(help="A word to find the run again by; may be repeated.")] = None,
    note: Annotated[str, typer.Option(help="A remark, which `warrener status` shows.")] = "",
    rescue: Annotated[
        str | None, typer.Option(metavar="FILE", help="What `warrener rescue` wrote of an earlier run: it is done.")
    ] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Watch the run until it ends.")] = False,
    rescue_to: _RescueToOption = None,
    as_json: JsonOption = False,
) -> None:
    """Submit a workflow; returns when the run is committed."""
    from warrener_services.cli.parsing import (
        parse_datetime,
        parse_start_options,
        read_and_upload,
        read_mapping,
        read_params,
    )

    moment = None if logical_time is None else parse_datetime(logical_time)
    definition = read_and_upload(file, folder, env)
    values = read_params(definition, param or [], params)
    options: dict[str, Any] = {
        "key": key,
        "priority": priority,
        "logical_time": moment,
        "tags": tag or (),
        "note": note,
    }
    options |= {
        "task_class": task_class,
        "project": project,
        "strict": strict,
        **parse_start_options(at, delay, expires),
    }
    if rescue is not None:
        options["rescue"] = read_mapping(rescue, f"--rescue {rescue}", is_json=True)
    if rescue_to is not None and not watch:
        raise InvalidRequestError("--rescue-to goes with --watch; of any run, `warrener rescue` writes the same file")
    if param_file is None:
        submit_definition(definition, values, watch=watch, rescue_to=rescue_to, as_json=as_json, owner=owner, **options)
        return
    if watch:
        raise InvalidRequestError("--watch shows one run, and --param-file starts many: `warrener runs` lists them")
    from warrener.client.address import get_default_owner
    from warrener.client.requests import build_run_request
    from warrener_services.cli.sweep import ParameterSweep

    ParameterSweep(definition, param_file, build_run_request(values, **options), owner or get_default_owner()).submit(
        json_wanted=as_json
    )


def submit_definition(
    definition: WorkflowDefinition,
    values: Mapping[str, Json] | None = None,
    *,
    watch: bool = False,
    rescue_to: Path | None = None,
    as_json: bool = False,
    **options: Any,
) -> None:
    """Submit a run, and print its id; with `watch`, show it to its end, which the exit code tells.

    `rescue_to`: where to write what it has done if it does not succeed.

    `more`: as `Client.submit` takes it.
    """
    from warrener.client.sync_client import Client
    from warrener_services.cli.commands.run_control import write_rescue_file
    from warrener_services.cli.formatting.live_view import EXIT_RUN_FAILED, watch_run
    from warrener_services.cli.formatting.terminal import OverloadReporter, print_json, print_line, print_stderr

    with Client(on_busy=OverloadReporter()) as client:
        run = client.submit(definition.definition, values, **options)
        for warning in run.note.splitlines() if run.new else ():
            print_stderr(f"warning: {warning}")
        if definition.definition.get("schedule"):
            print_stderr("This is a single run. `warrener deploy` lets the schedule of the workflow fire.")
        if watch:
            code = watch_run(client, run.id, as_json=as_json)
            if code == EXIT_RUN_FAILED and rescue_to is not None:
                write_rescue_file(client, run.id, rescue_to)
            raise typer.Exit(code)
        if as_json:
            print_json({"id": run.id, "key": run.key, "new": run.new, "note": run.note})
        else:
            known = run.note or "this key was submitted before: it is the same run"
            print_line(f"{run.id}" if run.new else f"{run.id} ({known})")
            if sys.stdout.isatty():
                print_stderr(f"See how it goes: warrener status {run.id} --watch")


_PLAN_EPILOG = """\
[bold]Examples[/bold]
  warrener plan train.yaml
  warrener plan train.yaml -p epochs=40 --class batch

START and END count from now, as if nothing else ran; they come from `expect`, or from earlier runs.
They are unknown for a task that is paused, or lacks a worker or a limit.
"""


def plan(
    file: Annotated[str, typer.Argument(metavar="FILE", help="The workflow (YAML); - reads it from stdin.")],
    *,
    param: ParamOption = None,
    params: ParamsFileOption = None,
    owner: OwnerOption = None,
    project: RunProjectOption = None,
    task_class: ClassOption = None,
    priority: PriorityOption = None,
    env: EnvOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show where and when the tasks of a workflow would run; nothing is submitted."""
    from warrener.client.endpoints.code_packages import SubmitAttachments
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json
    from warrener_services.cli.parsing import read_definition, read_params

    definition = read_definition(file, attachments=SubmitAttachments(env=env))
    values = read_params(definition, param or [], params)
    with Client() as client:
        found = client.plan(
            definition.definition, values, owner=owner, project=project, task_class=task_class, priority=priority
        )
    print_json(found) if as_json else _print_plan(found)


def _print_plan(found: PlanView) -> None:
    from warrener_services.cli.formatting.terminal import print_line, print_table

    numbers = ("PRIORITY", "TRIES", "START", "END")
    print_table(("TASK", "CLASS", *numbers, "LIMITS", "BEST WORKER"), map(_format_plan_row, found.tasks), right=numbers)
    print_line(f"… and {found.left_out:,} more tasks\n" if found.left_out else "")
    by_workers: dict[str, list[str]] = {}
    for task in (planned for planned in found.tasks if planned.workers):
        by_workers.setdefault(task.workers, []).append(task.name)
    for workers, names in by_workers.items():
        print_line(f"{', '.join(names[:3])}{', …' * bool(names[3:])}: {workers}")
    print_line(found.bound)
    for warning in found.warnings:
        print_line(f"note: {warning}")


def _format_plan_row(task: PlannedTaskView) -> tuple[str, ...]:
    from warrener_services.cli.formatting.terminal import format_duration

    times = (
        "unknown" if seconds is None else format_duration(seconds) if seconds else "now"
        for seconds in (task.start_s, task.end_s)
    )
    costs = ", ".join(f"{name} {seconds:+.3g} s" for name, seconds in task.cost_s.items())
    best = f"{task.best} ({costs})" if costs else task.best
    return task.name, task.task_class, str(task.priority), str(task.attempts), *times, task.limits, best


_VALIDATE_EPILOG = """\
[bold]Examples[/bold]
  warrener validate plots.yaml
  warrener validate --schema > workflow.schema.json      # for an editor

The exit code is 2 when something is wrong.
"""


def validate(
    file: Annotated[str | None, typer.Argument(metavar="FILE", help="The workflow (YAML); - reads stdin.")] = None,
    *,
    schema: Annotated[bool, typer.Option("--schema", help="Print the JSON schema of workflows.")] = False,
    env: EnvOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check a workflow without submitting it; names every problem with its line."""
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    if schema:
        import json

        from warrener.workflow.spec.json_schema import build_json_schema

        print_line(json.dumps(build_json_schema(), indent=2))
        return
    if file is None:
        raise typer.BadParameter("give the FILE of a workflow, or --schema")
    import gc

    from warrener.client.endpoints.code_packages import SubmitAttachments
    from warrener.core.errors import InvalidWorkflowError
    from warrener.workflow.spec.schedule import iter_schedule_warnings, load_schedule, serialize_schedule
    from warrener_services.cli.parsing import read_definition
    from warrener_services.cli.remote_validation import find_unknown_references

    gc.disable()  # this process ends soon, and collecting garbage among 100,000 tasks takes long
    try:
        definition = read_definition(
            file,
            lambda read: [*read.find_static_problems(), *find_unknown_references(read)],
            SubmitAttachments(env=env),
        )
    except InvalidWorkflowError as error:
        if not as_json:
            raise
        print_json({"problems": error.problems})
        raise typer.Exit(2) from None
    rule = serialize_schedule(definition.definition)
    for warning in iter_schedule_warnings(definition.definition, load_schedule(rule)) if rule else ():
        print_stderr(f"warning: schedule: {warning}")
    tasks = definition.task_names
    required = [name for name, param in definition.params.items() if param.required]
    if as_json:
        print_json({"problems": [], "workflow": definition.name, "tasks": tasks, "required": required})
        return
    print_line(f"{file} is right: workflow {definition.name}, {len(tasks)} task{'' if len(tasks) == 1 else 's'}.")
    if required:
        print_line(f"It needs parameters: {' '.join(f'-p {name}=…' for name in required)}")

"""`warrener submit` and `warrener validate`."""

from __future__ import annotations

import gc
import json
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.model.task_states import BUILD_ROLES, TaskRole
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import (
    OverloadRetryPrinter,
    print_json,
    print_line,
    print_stderr,
)
from warrener_services.cli.options import (
    ChooseOption,
    CodeDirOption,
    EnvOption,
    JsonOption,
    KeyOption,
    OnOption,
    ParamOption,
    ParamsFileOption,
    ProfileOption,
    WatchOption,
    open_client,
    select_host,
    select_profile,
)
from warrener_services.cli.workflow_command import WorkflowCommand
from warrener_services.cli.working_directory import check_working_directory

if TYPE_CHECKING:
    from warrener.client.workflow_files import LoadedWorkflow, ParamsReader
    from warrener.formats.validation_messages import ValidationProblem
    from warrener.workflows.planning.definition import WorkflowDefinition


_EPILOG = """
[bold]Examples[/bold]
  warrener submit plots.yaml -p day=2026-11-21
  warrener submit plots.yaml --params july.yaml --key july  # safe to repeat
  warrener submit plots.yaml --tag nightly --note "with the new masks"
  warrener submit plots.yaml --param-file days.csv          # one run per row
  warrener submit plots.yaml --dir . --env prod             # with all files
  cat plots.yaml | warrener submit -

With --watch, the exit code is 0 if the run succeeds and 1 otherwise. Ctrl-C stops watching but does not cancel the run.
"""

OwnerOption = Annotated[str | None, typer.Option(help="The owner of the run. Default: your user name.")]
RunProjectOption = Annotated[str | None, typer.Option(help="The run's project.")]
ClassOption = Annotated[str | None, typer.Option("--class", help="The class of all tasks, e.g. urgent or batch.")]
_SweepFileOption = Annotated[
    Path | None,
    typer.Option(
        metavar="ROWS", dir_okay=False, help="Submit one run per row of this .csv, .tsv, .xlsx or .jsonl file."
    ),
]
_ExpiresOption = Annotated[
    str | None,
    typer.Option(metavar="WHEN", help="Cancel the run if no task has started by this time, or within this duration."),
]
LogicalTimeOption = Annotated[
    str | None, typer.Option(metavar="TIME", help="The value of `run.logical_time`, e.g. 2026-12-23T06:00Z.")
]
PriorityOption = Annotated[int | None, typer.Option(min=0, max=9, help="The priority of all tasks; 9 is the highest.")]
TagOption = Annotated[list[str] | None, typer.Option(help="A tag for finding the run later. Repeatable.")]
NoteOption = Annotated[str, typer.Option(help="A note to show in `warrener status`.")]
WorkflowFileArgument = Annotated[
    str,
    typer.Argument(
        metavar="FILE", help="A YAML or Python file, FILE:NAME if it has several workflows, or - for stdin."
    ),
]


@command(_EPILOG, WorkflowCommand)
def submit(
    file: WorkflowFileArgument,
    *,
    param: ParamOption = None,
    params: ParamsFileOption = None,
    param_file: _SweepFileOption = None,
    code_dir: CodeDirOption = None,
    env: EnvOption = None,
    key: KeyOption = None,
    owner: OwnerOption = None,
    priority: PriorityOption = None,
    task_class: ClassOption = None,
    project: RunProjectOption = None,
    strict: Annotated[bool, typer.Option("--strict", help="Fail if no known worker can run one of the tasks.")] = False,
    logical_time: LogicalTimeOption = None,
    at: Annotated[str | None, typer.Option(metavar="TIME", help="Start at this time, e.g. 2026-12-23T06:00Z.")] = None,
    delay: Annotated[
        str | None, typer.Option("--in", metavar="DURATION", help="Start after this delay, e.g. 2h.")
    ] = None,
    expires: _ExpiresOption = None,
    tag: TagOption = None,
    note: NoteOption = "",
    choose: ChooseOption = None,
    watch: WatchOption = False,
    as_json: JsonOption = False,
) -> None:
    """Submit a new run to a running server.

    The command prints the run's ID as soon as it is stored. Unlike `warrener run`, it never resumes or stops a run.
    """
    from warrener_services.cli.input_parsing import (
        parse_datetime,
        parse_start_options,
        read_workflow,
    )

    moment = None if logical_time is None else parse_datetime(logical_time)
    workflow = read_workflow(file, code_dir, env, param or [], params or [], is_sweep=param_file is not None)
    check_working_directory(workflow.function, workflow.params, "submit", file)
    options: dict[str, Any] = {
        "key": key,
        "priority": priority,
        "logical_time": moment,
        "tags": tag or (),
        "note": note,
        "task_class": task_class,
        "project": project,
        "strict": strict,
        **parse_start_options(at, delay, expires),
    }
    if param_file is None:
        _submit_one_run(workflow, watch=watch, as_json=as_json, choose=choose or (), owner=owner, **options)
        return
    if watch:
        raise InvalidRequestError(
            "--watch cannot be combined with --param-file, which starts many runs; use `warrener runs` to list them"
        )
    from warrener.client.requests import build_run_request
    from warrener_services.cli.sweep import ParameterSweep

    request = build_run_request(workflow.params, **options)
    sweep = ParameterSweep(workflow.definition, param_file, request, owner, workflow.package, workflow.configuration)
    sweep.submit(as_json=as_json, choose=choose or ())


def _submit_one_run(
    workflow: LoadedWorkflow,
    *,
    watch: bool,
    as_json: bool,
    choose: Sequence[str],
    **options: Any,
) -> None:
    """Submit a run and print its ID, or with `watch`, follow it and exit with a code that reflects its result.

    The remaining `options` are passed to `Client.submit`.
    """
    with open_client(workflow.directory, submits=True, on_busy=OverloadRetryPrinter()) as client:
        definition = client.upload_workflow(
            workflow,
            project=options.get("project"),
            target=options.get("target"),
            on_progress=print_stderr,
            choose=choose,
        )
        run = client.submit(definition, workflow.params, **options)
        for warning in run.note.splitlines() if run.new else ():
            print_stderr(f"warning: {warning}")
        print_schedule_hint(workflow)
        if not watch:
            note = run.note or ("" if run.new else "this key was submitted before: it is the same run")
            print_submitted_run(run.id, run.key, is_new=run.new, note=note, as_json=as_json)
            return
        from warrener_services.cli.formatting.live_view import watch_run

        if not as_json:
            print_line(f"{'Started' if run.new else 'Watching'} run {run.id} of {workflow.definition.name}.")
        raise typer.Exit(watch_run(client, run.id, as_json=as_json, directory=workflow.directory, choose=choose))


def print_schedule_hint(workflow: LoadedWorkflow) -> None:
    """Say that running a workflow once does not activate its schedule, if it has one."""
    if workflow.definition.definition.get("schedule"):
        print_stderr("This is a single run. To activate the workflow's schedule, use `warrener deploy`.")


def print_submitted_run(
    run: str, key: str, *, is_new: bool, note: str = "", command_prefix: str = "", as_json: bool
) -> None:
    """Print the ID of a run that the command does not wait for. `command_prefix` leads to the run's project."""
    if as_json:
        print_json({"id": run, "key": key, "new": is_new, "note": note})
        return
    print_line(f"{run} ({note})" if note and not is_new else run)
    if sys.stdout.isatty() or command_prefix:
        print_stderr(f"To follow it: {command_prefix}warrener status {run} --watch")


_VALIDATE_EPILOG = """
[bold]Examples[/bold]
  warrener validate plots.yaml
  warrener validate plots.yaml --params july.yaml -p style.width=8
  warrener validate etl.py
  warrener validate --schema > workflow.schema.json      # for your editor

The exit code is 2 if the workflow is invalid.
"""


@command(_VALIDATE_EPILOG, WorkflowCommand)
def validate(
    file: Annotated[str | None, typer.Argument(metavar="FILE", help="A workflow file, or - for stdin.")] = None,
    *,
    schema: Annotated[bool, typer.Option("--schema", help="Print the JSON schema of workflows.")] = False,
    param: ParamOption = None,
    params: ParamsFileOption = None,
    env: EnvOption = None,
    on: OnOption = None,
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check a workflow file for errors without submitting it.

    Every problem is reported with its line. If the gateway is reachable, targets and limits are checked too.
    With --on, inputs with absolute paths are looked for on that host.

    A Python workflow is imported, but not called. Clocks and random IDs in its body get a warning.
    """
    if schema:
        from warrener.workflows.spec.json_schema import build_json_schema

        print_line(json.dumps(build_json_schema(), indent=2))
        return
    if file is None:
        raise typer.BadParameter("specify a workflow FILE, or --schema")

    from warrener.client.workflow_files import has_driver
    from warrener.workflows.spec.params import flatten_params
    from warrener.workflows.spec.schedule import iter_schedule_warnings, load_schedule, serialize_schedule

    gc.disable()  # The process exits soon, and garbage collection is slow for very large workflows.
    select_host(on)
    select_profile(profile)
    try:
        definitions = _read_for_validation(file, env, param or [], params or [])
        if _is_on_other_host(definitions[0]) and file != "-" and not has_driver(definitions[0].definition):
            _check_on_host(definitions[0], file, env, param or [], params or [])
    except InvalidWorkflowError as error:
        if not as_json:
            raise
        print_json({"problems": error.problems})
        raise typer.Exit(2) from None
    summaries = []
    for definition in definitions:
        rule = serialize_schedule(definition.definition)
        for warning in iter_schedule_warnings(definition.definition, load_schedule(rule)) if rule else ():
            print_stderr(f"warning: schedule: {warning}")
        is_python = has_driver(definition.definition)
        added = (TaskRole.PUBLISH, *BUILD_ROLES)
        tasks = [] if is_python else [task.name for task in definition.task_templates if task.role not in added]
        required = [name for name, declared in flatten_params(definition.params).items() if declared.required]
        summaries.append({"workflow": definition.name, "tasks": tasks, "required": required})
        if not as_json:
            size = "" if is_python else f", {len(tasks)} task{'' if len(tasks) == 1 else 's'}"
            print_line(f"{file} is valid: workflow {definition.name}{size}.")
        if required and not as_json:
            print_line(f"Required parameters: {' '.join(f'-p {name}=…' for name in required)}")
    if as_json:
        print_json({"problems": [], **(summaries[0] if len(summaries) == 1 else {"workflows": summaries})})
    elif has_driver(definitions[0].definition):
        print_line("Only signatures and options were checked. To see the calls: warrener run --dry-run")


def _read_for_validation(file: str, env: str | None, pairs: list[str], files: list[Path]) -> list[WorkflowDefinition]:
    """Return the valid workflows of a file, or raise `InvalidWorkflowError` with the problems of all of them."""
    from warrener.client.endpoints.uploads import SubmissionCodeAndValues
    from warrener.client.requests import is_python_workflow
    from warrener.client.workflow_files import find_python_workflows, load_python_workflow, split_workflow_name
    from warrener.packaging.user_code import list_replay_warnings
    from warrener_services.cli.input_parsing import read_definition, read_params

    attachments = SubmissionCodeAndValues(env=env)
    read = partial(read_params, pairs=pairs, files=files) if pairs or files else None
    if not is_python_workflow(file):
        return [read_definition(file, partial(_find_problems, read_params=read), attachments)]
    definitions = []
    problems = list[str]()
    for workflow in find_python_workflows(*split_workflow_name(file)):
        try:
            with redirect_stdout(sys.stderr):
                loaded = load_python_workflow(
                    workflow,
                    read_params=read,
                    check=_find_problems,
                    overrides=attachments.workflow_fields,
                )
            definitions.append(loaded.definition)
            for warning in list_replay_warnings(workflow.function):
                print_stderr(f"warning: {warning}")
        except InvalidWorkflowError as error:
            problems += error.problems
    if problems:
        raise InvalidWorkflowError([*dict.fromkeys(problems)])
    return definitions


def _find_problems(definition: WorkflowDefinition, read_params: ParamsReader | None = None) -> list[ValidationProblem]:
    from warrener.client.in_place.definitions import is_checked_on_host
    from warrener.workflows.sources import find_missing_inputs
    from warrener_services.cli.target_and_limit_checks import find_unknown_references

    params = {} if read_params is None else read_params(definition.params)
    if read_params is not None:
        definition.resolve_params(params)
    notes: list[str] = []
    problems = [
        *definition.find_static_problems(),
        *find_unknown_references(definition),
    ]
    if not is_checked_on_host(definition):
        problems += find_missing_inputs(definition, params, has_gateway=_is_on_other_host(definition), notes=notes)
    for note in notes:
        print_stderr(f"note: {note}")
    return problems


def _is_on_other_host(definition: WorkflowDefinition) -> bool:
    from warrener.client.remote.locations import find_location
    from warrener.config.config_file import load_configuration

    directory = Path(definition.directory or ".")
    location = find_location(load_configuration(directory), directory)
    return location is not None and bool(location.host)


def _check_on_host(
    definition: WorkflowDefinition, file: str, env: str | None, pairs: list[str], files: list[Path]
) -> None:
    """Raise `InvalidWorkflowError` for the tasks that a dry run on the project's host expects to fail."""
    from warrener.local.runner import preview_run
    from warrener.workflows.spec.params import flatten_params
    from warrener_services.cli.input_parsing import read_workflow

    if pairs or files or not any(declared.required for declared in flatten_params(definition.params).values()):
        view = preview_run(read_workflow(file, None, env, pairs, files, is_remote=True))
        problems = [f"{file}: {task.name}: {task.reason}" for task in view.tasks if task.action == "fail"]
        if problems:
            raise InvalidWorkflowError(problems)

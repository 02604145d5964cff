"""`warrener run`: run a workflow file to its end."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import chdir
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.core.errors import FailureCause, InvalidRequestError, InvalidWorkflowError, WarrenerError
from warrener.core.gc_tuning import pause_collection, skip_collection_at_exit
from warrener.core.shared_lookups import sharing_lookups
from warrener.model.task_states import TaskRole
from warrener_services.cli.command_groups import command
from warrener_services.cli.commands.submit import (
    ClassOption,
    LogicalTimeOption,
    NoteOption,
    PriorityOption,
    RunProjectOption,
    TagOption,
    WorkflowFileArgument,
    print_schedule_hint,
    print_submitted_run,
)
from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr
from warrener_services.cli.options import (
    BatchOptionsOption,
    ChooseOption,
    CodeDirOption,
    EnvOption,
    JsonOption,
    OnOption,
    ParamOption,
    ParamsFileOption,
    PilotsOption,
    ProfileOption,
    TargetOption,
    select_host,
    select_profile_host,
)
from warrener_services.cli.workflow_command import SNAKEMAKE_OPTIONS_KEY, WorkflowCommand, is_pair, suggest_param_option
from warrener_services.cli.working_directory import check_working_directory

if TYPE_CHECKING:
    from warrener.client.workflow_files import LoadedWorkflow, Selector
    from warrener.formats.json_utils import Json
    from warrener.local.run_summary import RunSummary
    from warrener.local.runner import FinishedRun
    from warrener.workflows.planning.definition import WorkflowDefinition

_SNAKEFILE = "a Snakefile"
_INVALID_PREFIX = f"{InvalidWorkflowError.__module__}.{InvalidWorkflowError.__name__}: "
_PERMANENT_CAUSES = (FailureCause.REJECTED, FailureCause.TEMPLATE, FailureCause.ERROR)
"""The failures that the same command usually meets again, such as old outputs or a missing input."""
_EXCLUSIONS = {
    "--publish-partial": ("--detach", "--in-process"),
    "--touch": ("--force", "--check-inputs", "--detach", "--in-process", "--publish-partial"),
    "--in-process": ("--dry-run", "--check-inputs", "--detach", "--json", "--on", "--target", "--dir"),
    "--dry-run": ("--detach",),
    _SNAKEFILE: ("--in-process", "--check-inputs", "--publish-partial", "--env", "--dir"),
}
_EPILOG = """
[bold]A first workflow, hello.yaml[/bold]
  workflow: hello
  tasks:
    greet:
      shell: echo hello

[bold]Examples[/bold]
  warrener run hello.yaml
  warrener run variants.yaml --dry-run      # what would run, and why
  warrener run variants.yaml vcf/P1.vcf     # only what this file needs
  warrener run variants.yaml --touch plot   # keep its results after a harmless edit
  warrener run variants.yaml --jobs 4       # at most four tasks at once
  warrener run variants.yaml --help         # with the workflow's parameters
  warrener run variants.yaml --params lab.yaml -p trim.quality=20
  warrener run variants.yaml --target slurm+ssh://hpc
  warrener run variants.yaml --on hpc --target slurm --detach
  warrener run etl.py:daily_sales -p day=2026-11-21
  warrener run Snakefile results/all.vcf --keep-going
  warrener run variants.yaml --detach       # continue in the background

The exit code is 0 if the run succeeds, 1 if it fails, 2 if it is refused before it starts, and 130 after Ctrl-C.
"""


@command(_EPILOG, WorkflowCommand)
def run(
    ctx: typer.Context,
    file: WorkflowFileArgument,
    outputs: Annotated[
        list[str] | None,
        typer.Argument(help="Create and deliver only these files, or the outputs of these tasks.", show_default=False),
    ] = None,
    *,
    param: ParamOption = None,
    params: ParamsFileOption = None,
    jobs: Annotated[
        int | None, typer.Option("--jobs", "-j", min=1, max=1_000_000, help="Run at most this many tasks at once.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", "-n", help="Only show which tasks would run, and why.")] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Start a new run, and ignore cached results: all, or those of OUTPUTS.")
    ] = False,
    touch: Annotated[
        bool,
        typer.Option(
            "--touch", help="Accept existing results as up to date, without running: all, or those of OUTPUTS."
        ),
    ] = False,
    publish_partial: Annotated[
        bool, typer.Option("--publish-partial", help="If the run fails, publish the results that are finished.")
    ] = False,
    check_inputs: Annotated[
        bool, typer.Option("--check-inputs", help="Run every job under strace, and fail if it uses undeclared files.")
    ] = False,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Print the run's ID, and do not wait.")] = False,
    in_process: Annotated[
        bool, typer.Option("--in-process", help="Call a Python workflow and its tasks directly, for debugging.")
    ] = False,
    choose: ChooseOption = None,
    on: OnOption = None,
    target: TargetOption = None,
    batch_options: BatchOptionsOption = None,
    pilots: PilotsOption = None,
    profile: ProfileOption = None,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Show neither progress nor the tasks' output.")] = False,
    as_json: JsonOption = False,
    env: EnvOption = None,
    code_dir: CodeDirOption = None,
    logical_time: LogicalTimeOption = None,
    priority: PriorityOption = None,
    task_class: ClassOption = None,
    project: RunProjectOption = None,
    tag: TagOption = None,
    note: NoteOption = "",
) -> None:
    """Run a YAML or Python workflow, or a Snakefile, to its end.

    No server has to be started. Unless one is configured or running, the state is kept in .warrener/ beside a YAML
    file, or in the root of a Python file's project: the nearest directory with a warrener.toml or a pyproject.toml.

    A task whose outputs are up to date does not run again. Ctrl-C stops the tasks; the same command resumes the run.

    A Snakefile runs unchanged in the current directory. -p sets its config, and unknown options go to Snakemake.
    """
    from warrener.local.embedded import find_project_directory, is_target_remote, start_early

    select_host(on)
    passed = ctx.meta.get(SNAKEMAKE_OPTIONS_KEY)
    _check_combinations({
        "--publish-partial": publish_partial, "--touch": touch, "--in-process": in_process, "--dry-run": dry_run,
        "--detach": detach, "--force": force, "--check-inputs": check_inputs, "--json": as_json, "--on": on,
        "--target": target, "--dir": code_dir, "--env": env, _SNAKEFILE: passed is not None,
    })  # fmt: skip
    snakefile = None
    if passed is not None:
        from warrener_services.cli.snakefiles import read_snakefile_request

        snakefile = read_snakefile_request(
            file, outputs or [], passed, pairs=param or [], params_files=params or [], jobs=jobs, target=target,
            profile=profile, dry_run=dry_run, force=force, touch=touch,
        )  # fmt: skip
        if dry_run and not is_target_remote(Path.cwd(), profile, target) and (code := snakefile.run_dry()) is not None:
            raise typer.Exit(code)
        ctx.with_resource(snakefile.unlock_after_interruption())
        dry_run, touch, outputs = False, False, None  # Snakemake sees to these.
    select = _build_selector(file, outputs or [], force=force, touch=touch) if outputs or touch else None
    if in_process:
        raise typer.Exit(_run_in_process(file, param or [], params or []))
    ctx.with_resource(sharing_lookups({}))
    # The server starts while this process loads the workflow. Importing a Python file can change the environment, and a
    # dry run would then replace that server.
    path = Path(file)
    if path.is_file() and not (dry_run and path.suffix == ".py"):
        directory = find_project_directory(path)
        starting = ctx.obj or start_early(directory, profile=profile, slots=jobs, target=target, read_only=dry_run)
        ctx.with_resource(starting)
    with pause_collection():
        from warrener.client.requests import build_run_request
        from warrener_services.cli.input_parsing import parse_datetime, read_workflow

        import_module("warrener.local.runner")

    skip_collection_at_exit()
    options: dict[str, Any] = {
        "force": force and not outputs,
        "logical_time": None if logical_time is None else parse_datetime(logical_time),
        "priority": priority,
        "task_class": task_class,
        "project": project,
        "tags": tag or (),
        "note": note,
    }
    options |= {"check_inputs": check_inputs} if check_inputs or touch else {}  # Otherwise the setting decides.
    directory = Path.cwd() if snakefile else Path(file).absolute().parent
    is_remote = is_target_remote(directory, profile, target)
    if is_remote and profile and not on:
        select_profile_host(directory, profile)
    if snakefile is None:
        workflow = read_workflow(file, code_dir, env, param or [], params or [], is_remote=is_remote, select=select)
        check_working_directory(workflow.function, workflow.params, "run", file)
    else:
        workflow = snakefile.load(is_remote=is_remote)
    build_run_request(workflow.params, **options)  # This reports invalid options before the server is used.
    options |= {"target": target, "batch_options": batch_options, "pilots": pilots, "choose": choose or ()}
    if dry_run:
        _show_dry_run(workflow, profile, options, as_json=as_json)
        return
    print_schedule_hint(workflow)
    options |= {"jobs": jobs, "profile": profile, "stops_early": not (touch or publish_partial)}
    if detach:
        raise typer.Exit(_start_detached(workflow, options, as_json=as_json, quiet=quiet))
    if touch:
        from warrener_services.cli.touch import run_touch

        raise typer.Exit(run_touch(workflow, options, as_json=as_json, quiet=quiet))
    raise typer.Exit(
        _run_to_end(file, workflow, options, as_json=as_json, quiet=quiet, publish_partial=publish_partial)
    )


def _check_combinations(given: Mapping[str, object]) -> None:
    for option, (*others, last) in _EXCLUSIONS.items():
        if given[option] and any(given[other] for other in (*others, last)):
            raise InvalidRequestError(
                f"{option} cannot be combined with {', '.join(others)} or {last}"
                if others
                else f"{option} and {last} cannot be combined"
            )


def _start_detached(workflow: LoadedWorkflow, options: dict[str, Any], *, as_json: bool, quiet: bool) -> int:
    from warrener.local.run_progress.printer import ProgressPrinter
    from warrener.local.runner import start_detached

    on_progress = None if quiet else ProgressPrinter()
    link_stream = None if quiet or as_json else sys.stderr
    started, prefix = start_detached(workflow, on_progress=on_progress, link_stream=link_stream, **options)
    print_submitted_run(started.id, started.key, is_new=started.is_new, command_prefix=prefix, as_json=as_json)
    return 0


def _build_selector(file: str, outputs: list[str], *, force: bool, touch: bool) -> Selector:
    from warrener.client.requests import is_python_workflow
    from warrener_services.cli.requested_files import select_files

    if touch and (file == "-" or is_python_workflow(file)):
        raise InvalidRequestError(
            "--touch needs a YAML file, because the calls of a Python workflow are known only when it runs"
        )
    if file == "-" or is_python_workflow(file):
        advice = suggest_param_option(next(filter(is_pair, outputs), "NAME=VALUE"))
        raise InvalidRequestError(f"only a YAML file can be asked for an output such as {outputs[0]}; {advice}")
    directory = Path(file).absolute().parent.resolve()
    paths = [(Path(name).parent.resolve() / Path(name).name, name) for name in outputs]
    is_outside = not Path.cwd().is_relative_to(directory)
    names = [
        str(path.relative_to(directory))
        if (is_outside or name.startswith(("/", ".."))) and directory in path.parents
        else name
        for path, name in paths
    ]

    def select(definition: WorkflowDefinition, params: Mapping[str, Json]) -> WorkflowDefinition:
        try:
            return select_files(definition, params, names, force=force, touch=touch)
        except InvalidRequestError as error:
            # The path of an output can have this form too, as in day=2026-11-21/sales.csv.
            for pair in filter(is_pair, names):
                if "/" not in pair or pair.partition("=")[0].partition(".")[0] in definition.params:
                    raise InvalidRequestError(f"no task writes {pair}; {suggest_param_option(pair)}") from error
            raise

    return select


def _run_in_process(file: str, pairs: list[str], params_files: list[Path]) -> int:
    """Call a Python workflow without a server, and return the exit code."""
    from warrener.client.workflow_files import PYTHON_SUFFIX, find_python_workflow, split_workflow_name
    from warrener.local.python_runs import run_in_process
    from warrener.packaging.python_definitions import DefinitionBuilder
    from warrener.packaging.user_code import format_user_traceback
    from warrener_services.cli.input_parsing import read_params

    path, name = split_workflow_name(file)
    if path.suffix != PYTHON_SUFFIX:
        raise InvalidRequestError(f"--in-process needs a Python workflow, but {file} is not one")
    workflow = find_python_workflow(path, name)
    builder = DefinitionBuilder(workflow)
    given = read_params(builder.declare_nested_params(), pairs, params_files)
    builder.check_declared(given)
    builder.check_fields(given)
    check_working_directory(workflow, given, "run", file)
    arguments = builder.to_arguments(given)
    try:
        with chdir(builder.directory):
            value = run_in_process(workflow, (), arguments)
    except Exception as error:  # noqa: BLE001 - the user's code can raise anything
        sys.stderr.write(format_user_traceback(error))
        return 1
    from warrener_services.cli.formatting.live_view import format_return_value

    for label, text in format_return_value(value).items():
        print_line(f"{label}:\n{text}" if "\n" in text else f"{label}: {text}")
    return 0


def _show_dry_run(workflow: LoadedWorkflow, profile: str | None, options: dict[str, Any], *, as_json: bool) -> None:
    from warrener.local.runner import preview_run
    from warrener_services.cli.formatting.dry_runs import print_dry_run

    view = preview_run(workflow, profile=profile, **options)
    print_json(view) if as_json else print_dry_run(view)
    if view.count("fail"):
        raise typer.Exit(1)


def _run_to_end(
    file: str, workflow: LoadedWorkflow, options: dict[str, Any], *, as_json: bool, quiet: bool, publish_partial: bool
) -> int:
    """Run a workflow and return the exit code. Typer turns a `KeyboardInterrupt` into the exit code 130."""
    from warrener.local.runner import run_to_end
    from warrener_services.cli.formatting.live_view import display_progress, print_summary

    is_verbose = not (quiet or as_json)
    options = options | {"show_output": is_verbose, "link_stream": sys.stdout if is_verbose else None}
    with (
        display_progress("Ctrl-C stops the run; the same command resumes it", as_json=as_json, quiet=quiet) as show,
        run_to_end(workflow, on_progress=show, **options) as done,
    ):
        summary, hint = _handle_partial_results(done, publish=publish_partial)
        message = summary.failure.task.message or "" if summary.failure and _is_snakefile(workflow) else ""
        if message.startswith(_INVALID_PREFIX) and not as_json:
            raise InvalidWorkflowError([message.removeprefix(_INVALID_PREFIX)])
        return print_summary(
            done.client,
            summary,
            as_json=as_json,
            state_dir=done.connection.state_dir,
            retry_hint=hint + _format_retry_hint(workflow, summary),
            ui_hint=done.ui_hint,
            fields=workflow.definition.definition,
            workflow_file=file,
        )


def _handle_partial_results(done: FinishedRun, *, publish: bool) -> tuple[RunSummary, str]:
    """Publish the finished results of a failed run, or else suggest that. Return its summary and the suggestion."""
    summary = done.summary
    if summary.failure and any(task.role is TaskRole.PUBLISH and not task.attempt for task in summary.run.tasks):
        import asyncio

        from warrener_services.cli.partial_results import PartialResults

        try:
            results = PartialResults(done.client, summary)
            if publish:
                return asyncio.run(results.publish()), ""
            if count := asyncio.run(results.count_new()):
                return (
                    summary,
                    f"To publish {count:,} finished file{'s' * (count > 1)} anyway, add --publish-partial.\n",
                )
        except (WarrenerError, OSError) as error:
            if publish:
                print_stderr(f"warning: the finished results were not published: {error}")
    return summary, ""


def _is_snakefile(workflow: LoadedWorkflow) -> bool:
    return workflow.function is not None and workflow.function.__module__.startswith("warrener.")


def _format_retry_hint(workflow: LoadedWorkflow, summary: RunSummary) -> str:
    from warrener.client.workflow_files import has_driver

    if _is_snakefile(workflow):
        return "To try again, repeat the command. Snakemake keeps what has finished."
    if not has_driver(workflow.definition.definition):
        if summary.failure and summary.failure.task.cause in _PERMANENT_CAUSES:
            return "Correct the cause above before the next run. Cached results are reused."
        return "To try again, repeat the command. Cached results are reused."
    run = summary.run.id
    return (
        f"To continue after the finished calls: warrener rerun {run} --watch (add --with FILE after an edit)\n"
        "Repeating the command starts again, and reuses only cached results."
    )

"""`warrener rerun`: continue a finished run in a linked run."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.client.remote.locations import remember_linked_run
from warrener.core.errors import ChoiceRequiredError, ConflictError, InvalidRequestError, NotFoundError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_error, print_json, print_line, print_stderr
from warrener_services.cli.options import (
    ChooseOption,
    CodeDirOption,
    EnvOption,
    JsonOption,
    ParamsFileOption,
    RunReasonOption,
    RunsArgument,
    WatchOption,
    open_client,
)

if TYPE_CHECKING:
    from warrener.api.runs import RunCommandResponse, RunDetailView
    from warrener.client.sync_client import Client
    from warrener.formats.json_utils import Json
    from warrener.workflows.spec.params import ParamSpec


_Edit = tuple[dict[str, Any], dict[str, Any]]
"""The definition of a linked run, and the parameters that are set for it."""

_MAX_CONCURRENT_COMMANDS = 16

_RERUN_EPILOG = """
[bold]Examples[/bold]
  warrener rerun k7f2 --watch            # failed and cancelled tasks
  warrener rerun k7f2 --from clean       # clean and all tasks downstream
  warrener rerun k7f2 --only report      # this task only
  warrener rerun k7f2 --with plots.yaml  # with an edited workflow
  warrener rerun k7f2 -p year=2014       # with another value
"""


@command(_RERUN_EPILOG)
def rerun(
    runs: RunsArgument,
    *,
    from_: Annotated[
        list[str] | None, typer.Option("--from", metavar="TASK", help="Rerun this task and all downstream. Repeatable.")
    ] = None,
    only: Annotated[list[str] | None, typer.Option(metavar="TASK", help="Rerun only this task. Repeatable.")] = None,
    workflow_file: Annotated[
        str | None,
        typer.Option("--with", metavar="FILE", help="Continue with this edited workflow."),
    ] = None,
    param: Annotated[
        list[str] | None,
        typer.Option("--param", "-p", metavar="NAME=VALUE", help="Continue with this value. Repeatable."),
    ] = None,
    params_files: ParamsFileOption = None,
    code_dir: CodeDirOption = None,
    env: EnvOption = None,
    choose: ChooseOption = None,
    reason: RunReasonOption = "",
    watch: WatchOption = False,
    as_json: JsonOption = False,
) -> None:
    """Run the failed or selected tasks of a finished run again.

    Without --from or --only, the failed and cancelled tasks run again. Succeeded tasks keep their results, unless
    their inputs have changed. After a cleanup, an edit of a configuration file or the loss of a variable, nothing
    starts until you say with --choose how to go on.

    A new, linked run does the work. It keeps the first run's `run.id` and logical time, and `warrener runs` lists the
    chain once.
    """
    from warrener.local.in_place_runs import send_changes
    from warrener_services.cli.input_parsing import read_run_params

    if from_ and only:
        raise InvalidRequestError("use only one of --from and --only")
    if workflow_file is None and (code_dir or env):
        raise InvalidRequestError("--dir and --env require --with FILE; otherwise the run keeps its code and values")
    if watch and len(set(runs)) > 1:
        raise InvalidRequestError("--watch follows one run; name only one, or use `warrener runs` to list them")
    pairs = param or []
    files = params_files or []
    edits = (
        {}
        if workflow_file is None
        else _read_for_runs(workflow_file, code_dir, env, runs, pairs=pairs, files=files, choose=choose or ())
    )

    def send(client: Client, name: str) -> RunCommandResponse:
        latest = _get_latest_run(client, name)
        run = latest.id
        sources: list[Json] = []
        workflow, params = edits.get(name) or (None, read_run_params(client, run, pairs, files, sources.append))
        if workflow is None:
            _check_upload(client, run, params)
            _check_embedded_files(client, run, is_skipped=bool(only))
            send_changes(client, latest, choose or (), print_stderr)
        linked = client.rerun(
            run,
            from_ or only or (),
            skip_downstream=bool(only),
            workflow=workflow,
            params=params,
            choose=choose or (),
            params_source=next(iter(sources), None),
            reason=reason,
        )
        remote = client._connection.remote  # noqa: SLF001
        remember_linked_run(linked.id, None if remote is None else remote.location)
        return linked

    def describe(run: RunCommandResponse) -> str:
        changes = run.changes and f" Finished work is repeated, because {run.changes}."
        return f"Started run {run.id}, which continues {run.continues}.{changes}"

    if watch:
        from warrener_services.cli.formatting.live_view import watch_run

        with open_client() as client:
            run = send(client, runs[0])
            print_stderr(describe(run))
            raise typer.Exit(watch_run(client, run.id, as_json=as_json, choose=choose or ()))
    accepted, problems = _send_concurrently(send, runs)
    for problem in problems:
        print_error(problem)
    if as_json:
        print_json(accepted)
    else:
        for run in accepted:
            print_line(f"{describe(run)} To follow it: warrener status {run.id} --watch")
    raise typer.Exit(2 if problems else 0)


def _get_latest_run(client: Client, name: str) -> RunDetailView:
    run = client.get_status(name, max_tasks=0)
    return run if run.latest_run is None else client.get_status(run.latest_run, max_tasks=0)


def _read_for_runs(
    file: str,
    code_dir: Path | None,
    env: str | None,
    runs: Sequence[str],
    *,
    pairs: Sequence[str],
    files: Sequence[Path],
    choose: Sequence[str],
) -> dict[str, _Edit]:
    """Read an edited workflow and the parameters in `pairs` and `files`, and upload its code. The keys are the runs."""
    from warrener.client.requests import is_python_workflow
    from warrener.client.workflow_files import load_workflow_file, split_workflow_name
    from warrener.workflows.param_layers import update_params
    from warrener_services.cli.input_parsing import read_params, read_workflow

    sources: list[Json] = []

    def read(earlier: Mapping[str, Json], declared: Mapping[str, ParamSpec]) -> dict[str, Json]:
        return update_params(declared, earlier, read_params(declared, pairs, files, sources.append))

    edited = None  # A Python workflow is loaded for each run, with that run's parameters.
    if not is_python_workflow(file):
        edited = read_workflow(file, code_dir, env, pairs, files, is_sweep=True, checks_inputs=False)
    elif code_dir or env:
        raise InvalidRequestError("--dir and --env do not apply to a Python workflow; omit them")
    (path, name) = split_workflow_name(file)
    edits = {}
    with open_client() as client:
        for run in runs:
            current = _get_latest_run(client, run)
            read_own = partial(read, current.params)
            loaded = edited or load_workflow_file(path, name or current.workflow, read_params=read_own)
            loaded = replace(loaded, configuration=(*loaded.configuration, *sources[-1:]))
            params = update_params(edited.definition.params, current.params, edited.params) if edited else loaded.params
            definition = client.upload_workflow(
                loaded,
                [params],
                project=current.project,
                target=current.target or None,
                on_progress=print_stderr,
                choose=choose,
            )
            edits[run] = definition, dict(loaded.params)
    return edits


def _check_embedded_files(client: Client, run: str, *, is_skipped: bool) -> None:
    """Raise `ConflictError` if a file that a run's definition embeds has changed. A gateway sees only some."""
    from warrener.client.project_environment import describe_lock_change
    from warrener.workflows.embedded_files import check_embedded_files, suggest_linked_run

    if is_skipped:
        return
    current = client.get_status(run, max_tasks=0)
    workflow = client.get_workflow(
        current.workflow, project=current.project, source_run=current.id, large_definition=True
    )
    if current.logical_time and workflow.deployment:
        return  # A deployment is meant to keep its files.
    if not client.is_embedded:
        check_embedded_files(workflow.definition or {}, current.id, missing_ok=True)  # It may be on another host.
    directory = workflow.directory or workflow.code.get("directory")
    if directory and (change := describe_lock_change(workflow.locked_versions, Path(directory))):
        raise ConflictError(f"{change} since run {current.id} was submitted; {suggest_linked_run(current.id)}")


def _check_upload(client: Client, run: str, params: Mapping[str, Json]) -> None:
    """Raise `ConflictError` if a run would use uploaded files that differ from those in the workflow's directory."""
    from warrener.local.published_files import find_own_upload

    current = client.get_status(run, max_tasks=0)
    if client.is_embedded or (own := find_own_upload(client, current)) is None or own.code.get("source"):
        return
    if current.logical_time and own.deployment:
        return  # A deployment is meant to keep its files.
    from warrener.packaging.uploads import find_changed_source, list_needed_sources, update_fields
    from warrener.workflows.param_layers import merge_params
    from warrener.workflows.planning.definition import WorkflowDefinition

    directory = own.code["directory"]
    definition = WorkflowDefinition.parse(update_fields(own.definition, {"directory": directory}))
    needed = list_needed_sources(definition, [merge_params(current.params, params)])
    try:
        uploaded = client.get_upload(own.code["digest"], project=current.project)
    except NotFoundError:
        return  # The gateway rejects the rerun, and says what to do.
    if (path := find_changed_source(needed, uploaded, Path(directory))) is not None:
        raise ConflictError(
            f"{path} differs from what was uploaded for run {current.id}; to use the current files, repeat "
            f"`warrener run`, or use `warrener rerun {current.id} --with FILE`"
        )


def _send_concurrently(
    send: Callable[[Client, str], RunCommandResponse], runs: Sequence[str]
) -> tuple[list[RunCommandResponse], list[InvalidRequestError]]:
    """Call `send` for each run, and return the responses and the errors of the requests that were rejected.

    The requests are concurrent, because each of them validates a whole workflow.
    """
    from concurrent.futures import ThreadPoolExecutor

    accepted = []
    problems: list[InvalidRequestError] = []
    with open_client() as client:
        pool = ThreadPoolExecutor(_MAX_CONCURRENT_COMMANDS)
        try:
            for run, future in [(run, pool.submit(send, client, run)) for run in dict.fromkeys(runs)]:
                try:
                    accepted.append(future.result())
                except ChoiceRequiredError as error:  # Its commands must not start the other runs again.
                    words = [word for word in sys.argv[1:] if word == run or word not in runs]
                    problems.append(error.for_command(["warrener", *words]))
                except InvalidRequestError as error:
                    problems.append(error)
        finally:
            pool.shutdown(cancel_futures=True)  # Send no further commands after Ctrl-C or an outage.
    return accepted, problems

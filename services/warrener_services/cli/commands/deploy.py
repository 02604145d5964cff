"""`warrener deploy` and `warrener workflows undeploy`."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, redirect_stdout
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import ChoiceRequiredError, InvalidRequestError, InvalidWorkflowError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_json, print_line, print_result, print_stderr
from warrener_services.cli.options import (
    ChooseOption,
    CodeDirOption,
    EnvOption,
    JsonOption,
    PreviewChangesOption,
    WorkflowArgument,
    WorkflowProjectOption,
    open_client,
)

if TYPE_CHECKING:
    from warrener.api.schedules import DeployResponse
    from warrener.client.endpoints.uploads import SubmissionCodeAndValues
    from warrener.client.workflow_files import LoadedWorkflow
    from warrener.workflows.planning.definition import WorkflowDefinition

_EPILOG = r"""
[bold]A workflow with a schedule, nightly.yaml[/bold]
  workflow: nightly
  schedule: {cron: "30 2 * * *", zone: Europe/Berlin}
  tasks:
    greet:
      argv: \[echo, "{{ run.logical_time }}"]

[bold]Examples[/bold]
  warrener deploy nightly.yaml --dry-run
  warrener deploy workflows/*.yaml
  warrener deploy etl.py               # all of its workflows, with their code
  warrener deploy nightly.yaml --dir . --env prod
  warrener deploy etl.py --choose pin-data
  warrener deploy git+https://example.org/lab/plots.git@4f2a9c1 nightly.yaml

With git+URL@COMMIT, the workflow files (default: workflow.yaml) are read from that commit, and all files of the \
commit are uploaded for the jobs. All workflows are validated before any is deployed. Existing runs keep their version.

If the workers cannot read your directory, a workflow with a schedule or a trigger would use today's copy of its data \
files in every run. It is deployed only with --choose pin-data, or if --dir contains those files.
"""


@command(_EPILOG)
def deploy(
    files: Annotated[list[str], typer.Argument(metavar="FILE", help="YAML or Python files, or - for stdin.")],
    *,
    owner: Annotated[str | None, typer.Option(help="The owner of the runs. Default: you (admins: unchanged).")] = None,
    project: WorkflowProjectOption = None,
    code_dir: CodeDirOption = None,
    env: EnvOption = None,
    choose: ChooseOption = None,
    dry_run: PreviewChangesOption = False,
    as_json: JsonOption = False,
) -> None:
    """Register workflows and activate their schedules and triggers."""
    from warrener.client.endpoints.uploads import ANY_PARAMS

    workflows = _read_with_code(files, code_dir, env)
    definitions = {file: workflow.definition for file, workflow in workflows.items()}
    problems = list[str]()
    questions = list[ChoiceRequiredError]()
    found = {}
    with open_client(next(iter(definitions.values())).definition.get("directory")) as client:
        upload = partial(
            client.upload_workflow,
            param_sets=ANY_PARAMS,
            project=project,
            on_progress=print_stderr,
            choose=choose or (),
        )
        for file, loaded in workflows.items():
            with _collect_problems(problems, f"{file}: "):
                try:
                    definition = upload(loaded, dry_run=True)
                except ChoiceRequiredError as question:
                    questions.append(question)
                    continue
                found[file] = client.deploy(definition, project=project, owner=owner, dry_run=True)
        if problems:
            raise InvalidWorkflowError(problems)
        if questions:  # One choice answers them all, so the user must see them all.
            raise ChoiceRequiredError(".\n".join(question.cause for question in questions), questions[0].choices)
        uploaded = {} if dry_run else {file: upload(loaded) for file, loaded in workflows.items()}
        for file, view in found.items():
            if not as_json:
                _print_changes(view)
            if view.changes and not dry_run:
                found[file] = client.deploy(uploaded[file], project=project, owner=owner, after=view.version - 1)
            if not as_json:
                status = "is unchanged at" if not view.changes else "would be" if dry_run else "is deployed as"
                print_line(
                    f"{view.workflow} {status} version {view.version}. "
                    f"{_describe_triggers(definitions[file], found[file])}"
                )
        is_triggered = any(read.definition.keys() & {"schedule", "on"} for read in definitions.values())
        if is_triggered and client.is_embedded:
            print_stderr(
                "warning: schedules and triggers need a server that keeps running; start `warrener up` in this project"
            )
    if as_json:
        print_json([*found.values()])


@command()
def undeploy(workflow: WorkflowArgument, *, project: WorkflowProjectOption = None, as_json: JsonOption = False) -> None:
    """Remove a deployed workflow, and stop its schedule.

    Active runs continue, and the history is kept.

    Example: warrener workflows undeploy nightly
    """
    with open_client() as client:
        view = client.undeploy(workflow, project=project)
    print_result(view, f"{workflow} is no longer deployed.", as_json=as_json)


def _describe_triggers(definition: WorkflowDefinition, view: DeployResponse) -> str:
    from warrener.formats.yaml_shorthands import ensure_list
    from warrener_services.cli.formatting.schedules import describe_next_occurrence

    if view.state == "unscheduled" and definition.definition.get("application"):
        return "It is offered as an application; to try its form, open the workflow's page in the web UI."
    if not (trigger := definition.definition.get("on")):
        return describe_next_occurrence(view)
    by_data = f"Announcements of {', '.join(ensure_list(trigger['datasets']))} start it."
    return by_data if view.state == "unscheduled" else f"{by_data} {describe_next_occurrence(view)}"


def _read_with_code(files: Sequence[str], directory: Path | None, env: str | None) -> dict[str, LoadedWorkflow]:
    from warrener.client.endpoints.uploads import prepare_attachments
    from warrener.packaging.source_trees import GIT_PREFIX

    sources: list[Path | str] = [path for path in files if path.startswith(GIT_PREFIX)]
    sources += [] if directory is None else [directory]
    if len(sources) > 1:
        raise InvalidRequestError("specify only one source of code: either one git+URL@COMMIT, or --dir")
    with prepare_attachments(sources[0] if sources else None, env) as attachments:
        return _read_definitions(
            [path for path in files if not path.startswith(GIT_PREFIX)] or ["workflow.yaml"], attachments
        )


def _read_definitions(files: Sequence[str], attachments: SubmissionCodeAndValues) -> dict[str, LoadedWorkflow]:
    """Return the workflows by their file, or by `FILE:FUNCTION` for Python."""
    from warrener.client.requests import is_python_workflow
    from warrener.client.workflow_files import (
        LoadedWorkflow,
        find_python_workflows,
        load_python_workflow,
        split_workflow_name,
    )
    from warrener.workflows.planning.definition import WorkflowDefinition
    from warrener_services.cli.input_parsing import read_definition

    definitions = {}
    problems = list[str]()
    first = dict[str, str]()
    check = WorkflowDefinition.find_static_problems
    for file in dict.fromkeys(files):
        with _collect_problems(problems):
            if not is_python_workflow(file):
                definitions[file] = LoadedWorkflow(
                    read_definition(file, check, attachments), attachments.package, Path.cwd(), {}
                )
                continue
            path, name = split_workflow_name(file)
            for workflow in find_python_workflows(attachments.resolve_path(path), name):
                with _collect_problems(problems), redirect_stdout(sys.stderr):
                    loaded = load_python_workflow(workflow, check=check, overrides=attachments.workflow_fields)
                    definitions[f"{path}:{workflow.__name__}"] = replace(
                        loaded, package=loaded.package or attachments.package
                    )
    for file, definition in ((file, loaded.definition) for file, loaded in definitions.items()):
        if first.setdefault(definition.name, file) != file:
            problems.append(
                f"{file}: {first[definition.name]} also defines the workflow {definition.name}; rename one of them"
            )
    if problems:
        raise InvalidWorkflowError(problems)
    return definitions


@contextmanager
def _collect_problems(problems: list[str], prefix: str = "") -> Iterator[None]:
    try:
        yield
    except InvalidWorkflowError as error:
        problems += [prefix + problem for problem in error.problems]


def _print_changes(view: DeployResponse) -> None:
    for line in view.changes:
        print_line(line)
    for warning in view.warnings:
        print_stderr(f"warning: {view.workflow}: {warning}")

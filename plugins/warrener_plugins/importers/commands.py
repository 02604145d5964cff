"""`warrener workflows import`: convert a workflow or a recorded execution from another system."""

from __future__ import annotations

import sys
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple, Protocol

import typer

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener_services.cli.groups import command
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.core.json_utils import Json
    from warrener.workflow.planning.definition import WorkflowDefinition

_EPILOG = """
[bold]HTCondor DAGMan[/bold]
  warrener workflows import flow.dag --check
  warrener workflows import flow.dag --output flow.yaml
  warrener workflows import flow.dag --rescue flow.dag.rescue001 --submit
  warrener workflows import flow.dag --rescue-of RUN > flow.dag.rescue002

Files that the DAG refers to must be inside its directory, or inside --dir. The jobs also run there, so workers need \
access to it. With --check, the exit code is 1 if a line is unsupported.

[bold]Oozie[/bold] (job.properties is read from the same directory)
  warrener workflows import workflow.xml --check
  warrener workflows import apps/daily/workflow.xml --dir apps -o daily.yaml
  warrener workflows import coordinator.xml -D start=2027-01-01T00:00Z
  warrener workflows import apps/all/bundle.xml --dir apps -o all

A bundle is written to a directory, with one file per coordinator.

[bold]Recorded executions in WfFormat 1.5[/bold] (wfcommons.org)
  warrener workflows import montage.json --time-scale 0.01 --submit --watch
  warrener workflows import montage.json --real | warrener submit - --watch

Each task sleeps for its recorded duration. With --real, it does so as a job in its own process. Otherwise it is a \
cheap function call, which needs a worker for the replay app:
  warrener up --app warrener.replay --slots 32
  python -m warrener.replay               # in a cluster
"""
_PropertiesOption = Annotated[
    list[str] | None,
    typer.Option("--property", "-D", metavar="NAME=VALUE", help="Set an Oozie property, overriding property files."),
]


class ImportFormat(StrEnum):
    """The formats that can be imported."""

    DAGMAN = "dagman"
    OOZIE = "oozie"
    WFFORMAT = "wfformat"


class ImportReport(Protocol):
    """The result of an import."""

    @property
    def definition(self) -> dict[str, Json]: ...

    def format_header_comments(self) -> str:
        """Return comments for the top of the written workflow."""

    def print_summary(self, output: Path | None) -> None:
        """Print what was written, and what is needed to run it."""


@command(_EPILOG)
def import_(
    file: Annotated[str, typer.Argument(metavar="FILE", help="A DAGMan, Oozie or WfFormat file, or - for stdin.")],
    *,
    source: Annotated[
        ImportFormat | None,
        typer.Option("--from", help="The format. Default: dagman for .dag, oozie for .xml, else wfformat."),
    ] = None,
    check: Annotated[bool, typer.Option("--check", help="Only report how each line would be converted.")] = False,
    directory: Annotated[
        Path | None,
        typer.Option("--dir", metavar="DIR", help="The root of all referenced files. Default: the directory of FILE."),
    ] = None,
    properties: _PropertiesOption = None,
    config: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Read the Oozie properties from this file, not job.properties.")
    ] = None,
    rescue: Annotated[
        Path | None, typer.Option(metavar="FILE", help="A DAGMan rescue file; its completed nodes are skipped.")
    ] = None,
    rescue_of: Annotated[
        str | None, typer.Option(metavar="RUN", help="Write a DAGMan rescue file for this run of the DAG.")
    ] = None,
    time_scale: Annotated[
        float, typer.Option(metavar="FACTOR", help="Multiply all task durations by this factor.")
    ] = 1.0,
    real: Annotated[bool, typer.Option("--real", help="Replay each task as a job in its own process.")] = False,
    name: Annotated[str | None, typer.Option(help="The workflow's name. Default: taken from the file.")] = None,
    output: Annotated[
        Path | None,
        typer.Option("--output", "-o", metavar="FILE", help="The file to write. Default: stdout."),
    ] = None,
    submit: Annotated[bool, typer.Option("--submit", help="Submit the workflow instead of writing it.")] = False,
    key: Annotated[str | None, typer.Option(help="With --submit: the run's idempotency key.")] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="With --submit: watch the run until it ends.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Convert a DAGMan, Oozie or WfFormat file into a workflow."""
    from warrener_plugins.importers.importing import (
        DagImportReport,
        build_dagman_rescue_file,
        import_dag_file,
        import_execution_file,
        import_oozie_file,
    )

    source, submission = source or _detect_format(file), SubmitOptions(key, watch, as_json)
    _check_destination(submission, output, submit=submit, check=check)
    _check_source(
        source, has_properties=bool(properties or config), has_replay_options=real or time_scale != 1,
        has_dag_options=bool(rescue or rescue_of), has_file_options=check or directory,
    )  # fmt: skip
    if source is ImportFormat.WFFORMAT:
        result: ImportReport = import_execution_file(file, time_scale, real=real, name=name)
    else:
        is_oozie = source is ImportFormat.OOZIE
        foreign = (
            import_oozie_file(file, directory, name, properties or [], config)
            if is_oozie
            else import_dag_file(file, directory, rescue, name)
        )
        if check:
            _validate_result(foreign, file)
            raise typer.Exit(foreign.print_report(as_json=as_json))
        if isinstance(foreign, DagImportReport) and rescue_of is not None:
            _write_output(build_dagman_rescue_file(foreign, rescue_of), output)
            return
        if submit:
            foreign.require_lossless()
        if foreign.imported.bundle:
            _write_bundle(foreign, foreign.imported.bundle, output)
            return
        result = foreign
    _submit_or_write(result, file, output, submission if submit else None)


def _detect_format(file: str) -> ImportFormat:
    name = Path(file).name
    if ".dag" in name:
        return ImportFormat.DAGMAN
    return ImportFormat.OOZIE if name.endswith(".xml") else ImportFormat.WFFORMAT


def _check_destination(submission: SubmitOptions, output: Path | None, *, submit: bool, check: bool) -> None:
    """Reject conflicting options for the destination of the workflow."""
    key, watch, as_json = submission
    _check_options(
        ("--watch and --key require --submit", not submit and (watch or key is not None)),
        ("--json requires --check or --submit; workflows are written as YAML", as_json and not (check or submit)),
        (
            "--submit and --output cannot be combined; write the workflow first, then use `warrener submit`",
            submit and output is not None,
        ),
    )


def _check_source(
    source: ImportFormat,
    *,
    has_properties: bool,
    has_replay_options: bool,
    has_dag_options: bool,
    has_file_options: object,
) -> None:
    """Reject options that do not apply to the file's format."""
    is_execution = source is ImportFormat.WFFORMAT
    message = (
        "--check and --dir apply only to DAGMan and Oozie files, and --rescue and --rescue-of only to DAGMan files"
    )
    _check_options(
        ("--property and --config apply only to Oozie files", has_properties and source is not ImportFormat.OOZIE),
        (
            "--time-scale and --real apply only to WfFormat executions",
            has_replay_options and not is_execution,
        ),
        (
            f"{message}; set the format with --from dagman or --from oozie",
            is_execution and bool(has_dag_options or has_file_options),
        ),
        ("--rescue and --rescue-of apply only to DAGMan files", source is ImportFormat.OOZIE and has_dag_options),
    )


def _check_options(*conflicts: tuple[str, bool]) -> None:
    """Raise `InvalidRequestError` with the message of the first conflict that applies."""
    for message, is_conflict in conflicts:
        if is_conflict:
            raise InvalidRequestError(message)


class SubmitOptions(NamedTuple):
    """The options that apply with `--submit`."""

    key: str | None
    watch: bool
    as_json: bool


def _validate_result(result: ImportReport, file: str) -> WorkflowDefinition:
    """Validate an imported workflow like a submission. Raise `InvalidWorkflowError` if it is invalid."""
    from warrener.core.validation import format_path
    from warrener.workflow.planning.definition import WorkflowDefinition

    return WorkflowDefinition.parse(
        result.definition, locate=lambda path: "--name" if path == ("workflow",) else f"{file}: {format_path(path)}"
    )


def _submit_or_write(result: ImportReport, file: str, output: Path | None, submission: SubmitOptions | None) -> None:
    """Validate the imported workflow, then submit it or write it."""
    from warrener.client.builder import dump_yaml
    from warrener_services.cli.commands.submit import submit_definition

    definition = _validate_result(result, file)
    if submission:
        submit_definition(definition, **submission._asdict())
        return
    _write_output(result.format_header_comments() + dump_yaml(result.definition), output)
    result.print_summary(output)


def _write_bundle(result: ImportReport, definitions: tuple[dict[str, Json], ...], directory: Path | None) -> None:
    from warrener.client.builder import dump_yaml

    if directory is None:
        _write_output(result.format_header_comments() + "---\n".join(map(dump_yaml, definitions)), None)
    else:
        try:
            directory.mkdir(exist_ok=True)
        except OSError as error:
            raise InvalidRequestError(f"--output {directory}: a bundle needs a directory: {error.strerror}") from error
        for definition in definitions:
            _write_output(
                result.format_header_comments() + dump_yaml(definition), directory / f"{definition['workflow']}.yaml"
            )
    result.print_summary(directory)


def _write_output(text: str, output: Path | None) -> None:
    if output is None:
        sys.stdout.write(text)
        return
    try:
        output.write_text(text, encoding="utf-8")
    except OSError as error:
        raise InvalidWorkflowError([f"--output {output}: cannot be written: {error.strerror}"]) from error

"""`warrener import`: a workflow or an execution of another system becomes a workflow."""

from __future__ import annotations

import sys
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple, Protocol

import typer

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.core.json_utils import Json
    from warrener.workflow.planning.definition import WorkflowDefinition

_EPILOG = """\
[bold]Workflows of HTCondor's DAGMan[/bold]
  warrener import diamond.dag --check                       # what becomes of each line
  warrener import diamond.dag --output diamond.yaml
  warrener import diamond.dag --rescue diamond.dag.rescue001 --submit --watch
  warrener import diamond.dag --rescue-of 01h8xk2m > diamond.dag.rescue002   # for DAGMan

The files that a DAG names are read below its own folder, or below that of --folder. Its jobs work there, too: workers
must see the folder. With --check the exit code is 1 if something is lost.

[bold]Workflows of Oozie[/bold], with the job.properties beside them
  warrener import workflow.xml --check
  warrener import apps/daily/workflow.xml --folder apps --output daily.yaml   # it runs others below apps
  warrener import coordinator.xml --config coordinator.properties -D start=2027-01-01T00:00Z --output hourly.yaml
  warrener import apps/all/bundle.xml --folder apps --output all   # a folder: a file for each coordinator

[bold]Executions in WfFormat 1.5[/bold], the JSON of wfcommons.org
  warrener import montage.json --time-scale 0.01 --output montage.yaml
  warrener import montage.json --time-scale 0.01 --submit --watch
  warrener import montage.json --real | warrener submit - --watch

Each task says with expect how long it lasts. It waits in a slot of the app replay, which takes next to nothing:
  warrener up --app warrener.replay --slots 32
  python -m warrener.replay               # a worker of it in a fleet

With --real each is a job, and sleeps as a process of its own.
"""
_PropertiesOption = Annotated[
    list[str] | None,
    typer.Option("--property", "-D", metavar="NAME=VALUE", help="Set an Oozie property; it wins over those in files."),
]


class ImportFormat(StrEnum):
    """The systems whose files are read."""

    DAGMAN = "dagman"
    OOZIE = "oozie"
    WFFORMAT = "wfformat"


class ImportReport(Protocol):
    """A workflow that was made of a file."""

    @property
    def definition(self) -> dict[str, Json]: ...

    def format_header_comments(self) -> str:
        """Return comments for the top of the written workflow."""

    def print_summary(self, output: Path | None) -> None:
        """Say what was written, and what it needs."""


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command("import", epilog=_EPILOG, rich_help_panel="Runs")(import_)


def import_(
    file: Annotated[
        str, typer.Argument(metavar="FILE", help="A DAG, a file of Oozie, or an execution; - reads one from stdin.")
    ],
    *,
    source: Annotated[
        ImportFormat | None,
        typer.Option("--from", help="Whose file it is; default: dagman for names with .dag, oozie for .xml."),
    ] = None,
    check: Annotated[bool, typer.Option("--check", help="Only say what becomes of each line.")] = False,
    folder: Annotated[
        Path | None, typer.Option(metavar="FOLDER", help="Where the files are that it names; default: its own.")
    ] = None,
    properties: _PropertiesOption = None,
    config: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Read the Oozie properties from this file, not job.properties.")
    ] = None,
    rescue: Annotated[
        Path | None, typer.Option(metavar="FILE", help="A rescue file of the DAG: what is done is not repeated.")
    ] = None,
    rescue_of: Annotated[
        str | None, typer.Option(metavar="RUN", help="Write a rescue file for DAGMan, of a run of this DAG.")
    ] = None,
    time_scale: Annotated[
        float, typer.Option(metavar="FACTOR", help="The factor of all run times: 0.01 makes a minute 0.6 s.")
    ] = 1.0,
    real: Annotated[bool, typer.Option("--real", help="Let tasks sleep as processes, not wait in a worker.")] = False,
    name: Annotated[str | None, typer.Option(help="The workflow's name; default: that of the file.")] = None,
    output: Annotated[
        Path | None,
        typer.Option("--output", "-o", metavar="FILE", help="Where to write the workflow; default: stdout."),
    ] = None,
    submit: Annotated[bool, typer.Option("--submit", help="Submit it instead of writing it.")] = False,
    key: Annotated[str | None, typer.Option(help="With --submit: the same key always gives the same run.")] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="With --submit: watch the run until it ends.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Make a workflow of a DAG of DAGMan, a workflow of Oozie, or an execution in WfFormat."""
    from warrener_services.cli.importing import (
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
        has_dag_options=bool(rescue or rescue_of), has_file_options=check or folder,
    )  # fmt: skip
    if source is ImportFormat.WFFORMAT:
        result: ImportReport = import_execution_file(file, time_scale, real=real, name=name)
    else:
        is_oozie = source is ImportFormat.OOZIE
        foreign = (
            import_oozie_file(file, folder, name, properties or [], config)
            if is_oozie
            else import_dag_file(file, folder, rescue, name)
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
    """Refuse options that disagree on where the workflow goes."""
    key, watch, as_json = submission
    _check_options(
        ("--watch and --key go with --submit", not submit and (watch or key is not None)),
        ("--json goes with --check and --submit; a workflow is written as YAML", as_json and not (check or submit)),
        (
            "--submit and --output: choose one; a written workflow can be submitted with `warrener submit`",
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
    """Refuse options that do not go with the file of a system."""
    is_execution = source is ImportFormat.WFFORMAT
    message = "--check, --folder, --rescue and --rescue-of are for DAGs, and the first two for workflows of Oozie"
    _check_options(
        ("--property and --config are for files of Oozie", has_properties and source is not ImportFormat.OOZIE),
        (
            "--time-scale and --real are for executions: a workflow has no run times",
            has_replay_options and not is_execution,
        ),
        (
            f"{message}; write --from dagman or --from oozie if this is one",
            is_execution and bool(has_dag_options or has_file_options),
        ),
        ("--rescue and --rescue-of are for DAGs", source is ImportFormat.OOZIE and has_dag_options),
    )


def _check_options(*conflicts: tuple[str, bool]) -> None:
    """Raise Refused with the first sentence that is true."""
    for message, is_conflict in conflicts:
        if is_conflict:
            raise InvalidRequestError(message)


class SubmitOptions(NamedTuple):
    """How a workflow is submitted."""

    key: str | None
    watch: bool
    as_json: bool


def _validate_result(result: ImportReport, file: str) -> WorkflowDefinition:
    """Check the result of an import as a submission would be checked; raises InvalidWorkflow."""
    from warrener.core.validation import format_path
    from warrener.workflow.planning.definition import WorkflowDefinition

    return WorkflowDefinition.parse(
        result.definition, locate=lambda path: "--name" if path == ("workflow",) else f"{file}: {format_path(path)}"
    )


def _submit_or_write(result: ImportReport, file: str, output: Path | None, submission: SubmitOptions | None) -> None:
    """Submit or write a workflow, once it is right."""
    from warrener.workflow.builder import dump_yaml
    from warrener_services.cli.commands.submit import submit_definition

    definition = _validate_result(result, file)
    if submission:
        submit_definition(definition, **submission._asdict())
        return
    _write_output(result.format_header_comments() + dump_yaml(result.definition), output)
    result.print_summary(output)


def _write_bundle(result: ImportReport, definitions: tuple[dict[str, Json], ...], directory: Path | None) -> None:
    from warrener.workflow.builder import dump_yaml

    if directory is None:
        _write_output(result.format_header_comments() + "---\n".join(map(dump_yaml, definitions)), None)
    else:
        try:
            directory.mkdir(exist_ok=True)
        except OSError as error:
            raise InvalidRequestError(f"--output {directory}: a bundle needs a folder: {error.strerror}") from error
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

"""`warrener workflows import`: convert a workflow or a recorded execution from another system."""

from __future__ import annotations

import sys
from collections import Counter
from fnmatch import fnmatchcase
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.plugins import PluginError
from warrener_services.cli.command_groups import command
from warrener_services.cli.commands.submit import submit_loaded_workflow
from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.workflows.planning.definition import WorkflowDefinition
    from warrener_plugins.importers.base import ImportResult, LineImportResult

_EPILOG = """
[bold]HTCondor DAGMan[/bold]
  warrener workflows import flow.dag --check
  warrener workflows import flow.dag --output flow.yaml
  warrener workflows import flow.dag --rescue flow.dag.rescue001 --submit
  warrener workflows import flow.dag --rescue-of RUN > flow.dag.rescue002

Files that the DAG refers to must be inside its directory, or inside --dir. The jobs also run there, so workers need \
access to it. With --check, the exit code is 1 if a line is unsupported.

[bold]Recorded executions in WfFormat 1.5[/bold] (wfcommons.org)
  warrener workflows import montage.json --time-scale 0.01 --submit --watch
  warrener workflows import montage.json --real | warrener run -

Each task sleeps for its recorded duration. With --real, it does so as a job in its own process. Otherwise it is a \
cheap function call, which needs a worker for the replay app:
  warrener up --app warrener.replay --slots 32
  warrener serve app warrener.replay      # in a cluster
"""
_DEFAULT_FORMAT = "wfformat"
_MAX_HEADER_COMMENTS = 1000


@command(_EPILOG)
def import_(
    file: Annotated[str, typer.Argument(metavar="FILE", help="A DAGMan or WfFormat file, or - for stdin.")],
    *,
    source: Annotated[
        str | None,
        typer.Option("--from", metavar="FORMAT", help="The importer. Default: dagman for .dag, else wfformat."),
    ] = None,
    check: Annotated[bool, typer.Option("--check", help="Only report how each line would be converted.")] = False,
    directory: Annotated[
        Path | None,
        typer.Option("--dir", metavar="DIR", help="The root of all referenced files. Default: the directory of FILE."),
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
    """Convert a DAGMan or WfFormat file into a workflow."""
    from warrener_plugins.importers.base import IMPORTERS, ImportRequest

    if not submit and (watch or key is not None):
        raise InvalidRequestError("--watch and --key require --submit")
    if as_json and not (check or submit):
        raise InvalidRequestError("--json requires --check or --submit; workflows are written as YAML")
    if submit and output is not None:
        raise InvalidRequestError(
            "--submit and --output cannot be combined; write the workflow first, then use `warrener submit`"
        )
    source = source or _detect_format(file)
    importer = IMPORTERS.load(source)()
    format_options = {
        "--check": check,
        "--dir": directory,
        "--rescue": rescue,
        "--rescue-of": rescue_of,
        "--time-scale": time_scale != 1,
        "--real": real,
    }
    if unsupported := [option for option, value in format_options.items() if value and option not in importer.options]:
        raise InvalidRequestError(
            f"{unsupported[0]} does not apply to the format {source}; remove it, or set the format with --from"
        )
    request = ImportRequest(file, name, directory, rescue, time_scale, real)
    if rescue_of is not None and not check:
        _write_output(importer.build_rescue_file(request, rescue_of), output)
        return
    result = importer.convert(request)
    if check:
        _validate(result, file)
        raise typer.Exit(_print_report(result, as_json=as_json))
    if submit:
        _require_submittable(result, file)
        from warrener.client.workflow_files import LoadedWorkflow

        workflow = LoadedWorkflow(_validate(result, file), None, Path.cwd(), {})
        submit_loaded_workflow(workflow, key=key, watch=watch, as_json=as_json)
    else:
        _write_result(result, file, output)


def _detect_format(file: str) -> str:
    """Return the first importer, in name order, that has a pattern for the file's name."""
    from warrener_plugins.importers.base import IMPORTERS

    for name in IMPORTERS.list_names():
        try:
            if any(fnmatchcase(Path(file).name, pattern) for pattern in IMPORTERS.load(name).file_patterns):
                return name
        except PluginError as error:
            print_stderr(f"warning: {error}")
    return _DEFAULT_FORMAT


def _validate(result: ImportResult, file: str) -> WorkflowDefinition:
    """Validate an imported workflow like a submission. Raise `InvalidWorkflowError` if it is invalid."""
    from warrener.core.validation_messages import format_path
    from warrener.workflows.planning.definition import WorkflowDefinition

    return WorkflowDefinition.parse(
        result.definition, locate=lambda path: "--name" if path == ("workflow",) else f"{file}: {format_path(path)}"
    )


def _print_report(result: ImportResult, *, as_json: bool) -> int:
    """Print the status of each source line. Return the exit code, which is 1 if any line is unsupported."""
    from warrener_plugins.importers.base import LineImportStatus

    totals = Counter(item.status for item in result.report)
    if as_json:
        lines = [
            {
                "file": item.line.file,
                "line": item.line.number,
                "text": item.excerpt,
                "status": item.status.value,
                "reasons": item.reasons,
            }
            for item in result.report
        ]
        print_json({**result.counts, "lines": lines})
    else:
        for item in result.report:
            print_line(str(item))
        statuses = ", ".join(f"{totals[status]} {status}" for status in LineImportStatus if totals[status])
        print_stderr(f"{result.format_counts()}. {statuses}.")
    return 1 if totals[LineImportStatus.UNSUPPORTED] else 0


def _require_submittable(result: ImportResult, file: str) -> None:
    """Raise `InvalidRequestError` if submitting the workflow would behave differently from the original."""
    from warrener_plugins.importers.base import LineImportStatus

    if unsupported := [item for item in result.report if item.status is LineImportStatus.UNSUPPORTED]:
        raise InvalidRequestError(
            f"{file}: {len(unsupported)} of its lines cannot be converted; the first is {unsupported[0]}. "
            "Write the workflow with --output, review it, and submit that file"
        )


def _write_result(result: ImportResult, file: str, output: Path | None) -> None:
    """Write the workflow to stdout or a file, and print a summary."""
    from warrener.workflows.yaml_writer import dump_yaml
    from warrener_plugins.importers.base import LineImportStatus

    lossy = [item for item in result.report if item.status in (LineImportStatus.PARTIAL, LineImportStatus.UNSUPPORTED)]
    header = _format_header_comments(file, lossy)
    _validate(result, file)
    _write_output(header + dump_yaml(result.definition), output)
    if output is not None:
        print_line(f"{output} has {result.format_counts()}.")
        if result.note:
            print_stderr(result.note)
    if lossy:
        lines = "1 line was" if len(lossy) == 1 else f"{len(lossy)} lines were"
        print_stderr(f"{lines} not fully converted: warrener workflows import {file} --check")


def _format_header_comments(file: str, lossy: list[LineImportResult]) -> str:
    """Return YAML comments for the top of the workflow file, listing the lines that were not fully converted."""
    if not lossy:
        return ""
    lines = [f"Imported from {Path(file).name}. These lines were not fully converted:"]
    lines += map(str, lossy[:_MAX_HEADER_COMMENTS])
    if len(lossy) > _MAX_HEADER_COMMENTS:
        lines.append(f"… and {len(lossy) - _MAX_HEADER_COMMENTS} more lines")
    return "".join(f"# {line}\n" for line in lines)


def _write_output(text: str, output: Path | None) -> None:
    if output is None:
        sys.stdout.write(text)
        return
    try:
        output.write_text(text, encoding="utf-8")
    except OSError as error:
        raise InvalidWorkflowError([f"--output {output}: cannot be written: {error.strerror}"]) from error

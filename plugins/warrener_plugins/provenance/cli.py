"""`warrener runs provenance`: export a run's provenance."""

from __future__ import annotations

import json
import sys
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_stderr
from warrener_services.cli.options import RunArgument, open_client

_EPILOG = """
[bold]Examples[/bold]
  warrener runs provenance k7f2 --output crate    # a Provenance Run Crate
  warrener runs provenance k7f2 --format prov-json > run.json
"""


class ProvenanceFormat(StrEnum):
    """The export formats."""

    RO_CRATE = "ro-crate"
    PROV_JSON = "prov-json"


@command(_EPILOG)
def provenance(
    run: RunArgument,
    *,
    output_format: Annotated[
        ProvenanceFormat, typer.Option("--format", metavar="ro-crate|prov-json", help="The format.")
    ] = ProvenanceFormat.RO_CRATE,
    output: Annotated[
        Path | None,
        typer.Option("--output", "-o", help="A directory for a crate, or a file for PROV-JSON. Default: stdout."),
    ] = None,
) -> None:
    """Export a record of what a run did, where, and with which data."""
    with open_client() as client:
        document = client.get_provenance(run, output_format.value)
    if output is None:
        sys.stdout.write(json.dumps(document, indent=2) + "\n")
    else:
        write_document(document, output)
    for entity in document.get("@graph") or document["activity"].values():
        if gaps := entity.get("creativeWorkStatus" if entity.get("@id") == "./" else "warrener:incomplete"):
            print_stderr(gaps)


def write_document(document: dict[str, Any], output: Path) -> None:
    """Write a crate to a directory, or PROV-JSON to a file. Raise `InvalidRequestError` on failure."""
    try:
        if "@graph" in document:
            output.mkdir(exist_ok=True)
            text = next(entity["text"] for entity in document["@graph"] if entity["@id"] == "workflow.json")
            (output / "workflow.json").write_text(text, encoding="utf-8")
            output /= "ro-crate-metadata.json"
        output.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")
    except OSError as error:
        raise InvalidRequestError(f"--output {output}: cannot be written: {error.strerror}") from error

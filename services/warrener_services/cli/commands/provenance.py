"""`warrener provenance`."""

from __future__ import annotations

import json
import sys
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import DATA_PANEL

_EPILOG = """\
[bold]Examples[/bold]
  warrener provenance 01h8xk2m --output crate    # a folder: a Provenance Run Crate
  warrener provenance 01h8xk2m --format prov-json > run.json
"""


class ProvenanceFormat(StrEnum):
    """The formats of provenance."""

    RO_CRATE = "ro-crate"
    PROV_JSON = "prov-json"


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel=DATA_PANEL)(provenance)


def provenance(
    run: Annotated[str, typer.Argument(metavar="RUN", help="The id of a run, or its beginning.")],
    *,
    form: Annotated[ProvenanceFormat, typer.Option("--format", help="The format.")] = ProvenanceFormat.RO_CRATE,
    output: Annotated[
        Path | None, typer.Option("--output", "-o", help="The folder of a crate, or a file; default: stdout.")
    ] = None,
) -> None:
    """Export what a run did, where, and with which data."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_stderr

    with Client() as client:
        document = client.get_provenance(run, form.value)
    if output is None:
        sys.stdout.write(json.dumps(document, indent=2) + "\n")
    else:
        write_document(document, output)
    for entity in document.get("@graph") or document["activity"].values():
        if gaps := entity.get("creativeWorkStatus" if entity.get("@id") == "./" else "warrener:incomplete"):
            print_stderr(gaps)


def write_document(document: dict[str, Any], output: Path) -> None:
    """Write a crate into a folder, or PROV-JSON into a file; raises Refused."""
    try:
        if "@graph" in document:
            output.mkdir(exist_ok=True)
            text = next(entity["text"] for entity in document["@graph"] if entity["@id"] == "workflow.json")
            (output / "workflow.json").write_text(text, encoding="utf-8")
            output /= "ro-crate-metadata.json"
        output.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")
    except OSError as error:
        raise InvalidRequestError(f"--output {output}: cannot be written: {error.strerror}") from error

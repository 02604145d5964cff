"""Arguments and options of the commands for deployed workflows."""

from __future__ import annotations

from typing import Annotated

import typer

TheWorkflow = Annotated[str, typer.Argument(metavar="WORKFLOW", help="The name of a deployed workflow.")]
ItsProject = Annotated[str | None, typer.Option(help="The project of the workflow.")]

"""`warrener circuits`."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import JsonOption, ReasonOption, add_command_group, print_result

_EPILOG = """\
A circuit opens after five faults of its target in a row. Its tasks wait, and spend no retry.

[bold]Examples[/bold]
  warrener circuits open target:hpc --reason maintenance
  warrener circuits close target:hpc
"""
_CircuitArgument = Annotated[
    str, typer.Argument(metavar="CIRCUIT", help="target:NAME, framework:NAME (also an app), or host:NAME.")
]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    add_command_group(
        app,
        "circuits",
        "Show, open and close the circuits of targets.",
        _EPILOG,
        {"list": list_circuits, "open": open_circuit, "close": close},
    )


def list_circuits(*, as_json: JsonOption = False) -> None:
    """List the circuits that are open, or have had faults."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import (
        format_age,
        format_one_line,
        print_json,
        print_line,
        print_table,
    )

    with Client() as client:
        found = client.list_circuits()
    if as_json or not found:
        print_json(found) if as_json else print_line("All circuits are closed.")
        return
    rows = [
        (
            format_one_line(circuit.name),
            f"opened {format_age(circuit.opened_at)}" if circuit.opened_at else "closed",
            str(circuit.faults),
            f"{circuit.try_at.astimezone():%H:%M:%S}" if circuit.try_at else "",
            format_one_line(circuit.reason),
        )
        for circuit in found
    ]
    print_table(("CIRCUIT", "STATE", "FAULTS", "NEXT TRY", "WHY"), rows, right=["FAULTS"])


def open_circuit(name: _CircuitArgument, *, reason: ReasonOption = "", as_json: JsonOption = False) -> None:
    """Let the tasks of a target wait until you close it; running ones go on."""
    from warrener.client.sync_client import Client

    with Client() as client:
        done = client.open_circuit(name, reason=reason)
    print_result(done, f"{name} is open until `warrener circuits close {name}`.", as_json=as_json)


def close(name: _CircuitArgument, *, as_json: JsonOption = False) -> None:
    """Let the tasks of a target go on."""
    from warrener.client.sync_client import Client

    with Client() as client:
        done = client.close_circuit(name)
    print_result(done, f"{name} is closed." if done.number else f"{name} was not open.", as_json=as_json)

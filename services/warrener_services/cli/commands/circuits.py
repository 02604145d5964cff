"""`warrener admin circuits`: list, open and close circuit breakers."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener.core.control_characters import shorten_reason
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import format_age, format_one_line, print_list, print_result
from warrener_services.cli.options import JsonOption, ReasonOption, open_client

_EPILOG = """\
A circuit breaker opens after five consecutive failures of its target. While it is open, the target's tasks wait \
without using up their retries.

[bold]Examples[/bold]
  warrener admin circuits open target:hpc --reason maintenance
  warrener admin circuits close target:hpc
"""
_CircuitArgument = Annotated[
    str, typer.Argument(metavar="CIRCUIT", help="target:NAME, external:NAME (also an app), or host:NAME.")
]


circuits = create_group("List, open and close circuit breakers.", _EPILOG)


@circuits.command("list")
def list_circuits(*, as_json: JsonOption = False) -> None:
    """List the circuits that are open or have recorded failures.

    Example: warrener admin circuits list
    """
    with open_client() as client:
        found = client.list_circuits()
    rows = [
        (
            format_one_line(circuit.name),
            f"opened {format_age(circuit.opened_at)}" if circuit.opened_at else "closed",
            str(circuit.faults),
            f"{circuit.next_try_at.astimezone():%H:%M:%S}" if circuit.next_try_at else "",
            shorten_reason(circuit.reason),
        )
        for circuit in found
    ]
    print_list(
        found,
        ("CIRCUIT", "STATE", "FAILURES", "NEXT TRY", "REASON"),
        rows,
        right=["FAILURES"],
        empty="All circuits are closed.",
        as_json=as_json,
    )


@circuits.command("open")
def open_circuit(name: _CircuitArgument, *, reason: ReasonOption = "", as_json: JsonOption = False) -> None:
    """Open a circuit, so that its tasks wait until you close it.

    Running tasks continue.

    Example: warrener admin circuits open target:hpc --reason maintenance
    """
    with open_client() as client:
        done = client.open_circuit(name, reason=reason)
    print_result(done, f"{name} is open until `warrener admin circuits close {name}`.", as_json=as_json)


@circuits.command()
def close(name: _CircuitArgument, *, as_json: JsonOption = False) -> None:
    """Close a circuit, so that its tasks can start again.

    Example: warrener admin circuits close target:hpc
    """
    with open_client() as client:
        done = client.close_circuit(name)
    print_result(done, f"{name} is closed." if done.count else f"{name} was not open.", as_json=as_json)

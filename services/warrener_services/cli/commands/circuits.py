"""`warrener circuits`."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import AsJson, Because, add_group, tell

_EPILOG = """\
A circuit opens after five faults of its target in a row. Its tasks wait, and spend no retry.

[bold]Examples[/bold]
  warrener circuits open target:hpc --reason maintenance
  warrener circuits close target:hpc
"""
_Name = Annotated[
    str, typer.Argument(metavar="CIRCUIT", help="target:NAME, framework:NAME (also an app), or host:NAME.")
]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    add_group(
        app,
        "circuits",
        "Show, open and close the circuits of targets.",
        _EPILOG,
        {"list": list_circuits, "open": open_circuit, "close": close},
    )


def list_circuits(*, as_json: AsJson = False) -> None:
    """List the circuits that are open, or have had faults."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import ago, one_line, say, say_json, show_table

    with Client() as client:
        found = client.circuits()
    if as_json or not found:
        say_json(found) if as_json else say("All circuits are closed.")
        return
    rows = [
        (
            one_line(one.name), f"opened {ago(one.opened_at)}" if one.opened_at else "closed", str(one.faults),
            f"{one.try_at.astimezone():%H:%M:%S}" if one.try_at else "", one_line(one.reason),
        )
        for one in found
    ]  # fmt: skip
    show_table(("CIRCUIT", "STATE", "FAULTS", "NEXT TRY", "WHY"), rows, right=["FAULTS"])


def open_circuit(name: _Name, *, reason: Because = "", as_json: AsJson = False) -> None:
    """Let the tasks of a target wait until you close it; running ones go on."""
    from warrener.client.sync_client import Client

    with Client() as client:
        done = client.steer_circuit(name, "open", reason=reason)
    tell(done, f"{name} is open until `warrener circuits close {name}`.", as_json=as_json)


def close(name: _Name, *, as_json: AsJson = False) -> None:
    """Let the tasks of a target go on."""
    from warrener.client.sync_client import Client

    with Client() as client:
        done = client.steer_circuit(name, "close")
    tell(done, f"{name} is closed." if done.number else f"{name} was not open.", as_json=as_json)

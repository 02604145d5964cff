"""`warrener admin dead-letters`: inspect, replay and delete messages that could not be processed."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_one_line,
    print_json,
    print_line,
    print_list,
    print_result,
)
from warrener_services.cli.options import JsonOption, open_client

_EPILOG = """
[bold]Examples[/bold]
  warrener admin dead-letters list
  warrener admin dead-letters show 7
  warrener admin dead-letters replay 7

A message becomes a dead letter if it is malformed or unsigned, or if handling it fails three times.
"""

DeadLetterIdArgument = Annotated[
    int, typer.Argument(metavar="ID", help="An ID from `warrener admin dead-letters list`.", min=1)
]

dead_letters = create_group("Inspect, replay and delete messages that could not be processed.", _EPILOG)


@dead_letters.command("list")
def list_dead_letters(
    *,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="The maximum number of messages.")] = 50,
    as_json: JsonOption = False,
) -> None:
    """List dead letters, newest first.

    Example: warrener admin dead-letters list
    """
    with open_client() as client:
        found = client.list_dead_letters(limit=limit)
    rows = [
        (str(item.id), item.kind, f"{item.exchange} {item.routing_key}", format_age(item.at), item.reason)
        for item in found
    ]
    print_list(
        found,
        ("ID", "KIND", "ORIGIN", "WHEN", "REASON"),
        rows,
        right=("ID",),
        empty="There are no dead letters.",
        as_json=as_json,
    )


@dead_letters.command()
def show(message_id: DeadLetterIdArgument, *, as_json: JsonOption = False) -> None:
    """Show a dead letter's reason, headers and body.

    Example: warrener admin dead-letters show 7
    """
    with open_client() as client:
        message = client.get_dead_letter(message_id)
    if as_json:
        print_json(message)
        return
    print_line(
        f"message  {message.id}, {message.kind}, {message.size_bytes} bytes, dead-lettered {format_age(message.at)}"
    )
    print_line(f"reason   {format_one_line(message.reason, 1000)}")
    print_line(f"from     {message.exchange} {message.routing_key}")
    for name, value in message.headers.items():
        print_line(f"header   {format_one_line(name)}: {format_one_line(value)}")
    print_line()
    print_line(message.body)


@dead_letters.command()
def replay(message_id: DeadLetterIdArgument, *, as_json: JsonOption = False) -> None:
    """Publish a dead letter to its original exchange again.

    Example: warrener admin dead-letters replay 7
    """
    with open_client() as client:
        message = client.replay_dead_letter(message_id)
    print_result(
        message,
        f"Message {message.id} was published again to {message.exchange} {message.routing_key}.",
        as_json=as_json,
    )


@dead_letters.command()
def delete(message_id: DeadLetterIdArgument, *, as_json: JsonOption = False) -> None:
    """Delete a dead letter permanently.

    Example: warrener admin dead-letters delete 7
    """
    with open_client() as client:
        message = client.delete_dead_letter(message_id)
    print_result(message, f"Message {message.id} was deleted.", as_json=as_json)

"""`warrener parked`: messages that no program could handle, and their way back."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import JsonOption

_EPILOG = """\
[bold]Examples[/bold]
  warrener parked list
  warrener parked show 7        # why, from where, and its body
  warrener parked replay 7      # publish it again
  warrener parked drop 7

A message is parked when it cannot be read, is not signed, or has failed three times.
"""

DeadLetterIdArgument = Annotated[
    int, typer.Argument(metavar="NUMBER", help="As `warrener parked list` shows it.", min=1)
]

dead_letters = typer.Typer(
    help="Look after parked messages.",
    epilog=_EPILOG,
    no_args_is_help=True,
    rich_markup_mode="rich",
)


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(dead_letters, name="parked", rich_help_panel="Programs")


@dead_letters.command("list")
def list_dead_letters(
    *,
    limit: Annotated[int, typer.Option(min=1, max=1000)] = 50,
    as_json: JsonOption = False,
) -> None:
    """List parked messages, newest first."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import format_age, print_json, print_line, print_table

    with Client() as client:
        found = client.list_dead_letters(limit=limit)
    if as_json:
        print_json(found)
    elif not found:
        print_line("Nothing is parked.")
    else:
        print_table(
            ("NUMBER", "KIND", "CAME FROM", "PARKED", "WHY"),
            [
                (str(item.id), item.kind, f"{item.exchange} {item.routing_key}", format_age(item.at), item.reason)
                for item in found
            ],
            right=("NUMBER",),
        )


@dead_letters.command()
def show(number: DeadLetterIdArgument, *, as_json: JsonOption = False) -> None:
    """Show a parked message with its body."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import format_age, format_one_line, print_json, print_line

    with Client() as client:
        message = client.get_dead_letter(number)
    if as_json:
        print_json(message)
        return
    print_line(f"message  {message.id}, {message.kind}, {message.size_bytes} bytes, parked {format_age(message.at)}")
    print_line(f"why      {format_one_line(message.reason, 1000)}")
    print_line(f"from     {message.exchange} {message.routing_key}")
    for name, value in message.headers.items():
        print_line(f"header   {format_one_line(name)}: {format_one_line(value)}")
    print_line()
    print_line(message.body)


@dead_letters.command()
def replay(number: DeadLetterIdArgument, *, as_json: JsonOption = False) -> None:
    """Publish a parked message again to where it came from."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        message = client.replay_dead_letter(number)
    if as_json:
        print_json(message)
        return
    print_line(f"Message {message.id} was published again to {message.exchange} {message.routing_key}.")


@dead_letters.command()
def drop(number: DeadLetterIdArgument, *, as_json: JsonOption = False) -> None:
    """Drop a parked message for good."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        message = client.delete_dead_letter(number)
    if as_json:
        print_json(message)
        return
    print_line(f"Message {message.id} was dropped.")

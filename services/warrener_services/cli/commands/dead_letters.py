"""`warrener parked`: messages that no program could handle, and their way back."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import AsJson

_EPILOG = """\
[bold]Examples[/bold]
  warrener parked list
  warrener parked show 7        # why, from where, and its body
  warrener parked replay 7      # publish it again
  warrener parked drop 7

A message is parked when it cannot be read, is not signed, or has failed three times.
"""

TheNumber = Annotated[int, typer.Argument(metavar="NUMBER", help="As `warrener parked list` shows it.", min=1)]

parked = typer.Typer(
    help="Look after parked messages.",
    epilog=_EPILOG,
    no_args_is_help=True,
    rich_markup_mode="rich",
)


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(parked, name="parked", rich_help_panel="Programs")


@parked.command("list")
def list_parked(
    *,
    limit: Annotated[int, typer.Option(min=1, max=1000)] = 50,
    as_json: AsJson = False,
) -> None:
    """List parked messages, newest first."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import ago, say, say_json, show_table

    with Client() as client:
        found = client.parked(limit=limit)
    if as_json:
        say_json(found)
    elif not found:
        say("Nothing is parked.")
    else:
        show_table(
            ("NUMBER", "KIND", "CAME FROM", "PARKED", "WHY"),
            [(str(one.id), one.kind, f"{one.exchange} {one.routing_key}", ago(one.at), one.reason) for one in found],
            right=("NUMBER",),
        )


@parked.command()
def show(number: TheNumber, *, as_json: AsJson = False) -> None:
    """Show a parked message with its body."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import ago, one_line, say, say_json

    with Client() as client:
        message = client.parked_message(number)
    if as_json:
        say_json(message)
        return
    say(f"message  {message.id}, {message.kind}, {message.size_bytes} bytes, parked {ago(message.at)}")
    say(f"why      {one_line(message.reason, 1000)}")
    say(f"from     {message.exchange} {message.routing_key}")
    for name, value in message.headers.items():
        say(f"header   {one_line(name)}: {one_line(value)}")
    say()
    say(message.body)


@parked.command()
def replay(number: TheNumber, *, as_json: AsJson = False) -> None:
    """Publish a parked message again to where it came from."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        message = client.replay(number)
    if as_json:
        say_json(message)
        return
    say(f"Message {message.id} was published again to {message.exchange} {message.routing_key}.")


@parked.command()
def drop(number: TheNumber, *, as_json: AsJson = False) -> None:
    """Drop a parked message for good."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        message = client.drop(number)
    if as_json:
        say_json(message)
        return
    say(f"Message {message.id} was dropped.")

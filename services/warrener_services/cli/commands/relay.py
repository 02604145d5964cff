"""`warrener relay`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import Overloaded, Unavailable
from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from warrener.relay.delivery import Relayed, SubmissionTable

_LOOK_S, _AGAIN_S = 0.5, 2.0
_EPILOG = """
[bold]In your program[/bold]
  with connection:
      connection.execute("INSERT INTO orders VALUES (17)")
      warrener.Submissions().submit(connection, "ship.yaml", key="order-17")

[bold]Beside it[/bold]
  warrener relay sqlite:///shop.db --init
  warrener relay sqlite:///shop.db

Both need submit.key in WARRENER_KEYS. A refused row stays in the table warrener_submissions, with its problem.
"""


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Programs")(relay)


def relay(
    database: Annotated[
        str, typer.Argument(metavar="DATABASE", help="sqlite:///FILE, or postgresql://USER@HOST/NAME with PGPASSWORD.")
    ],
    *,
    init: Annotated[bool, typer.Option("--init", help="Only make the table.")] = False,
    once: Annotated[bool, typer.Option("--once", help="End after the rows of now; with 1 if one is refused.")] = False,
    again: Annotated[bool, typer.Option("--again", help="Also try the rows that were refused before.")] = False,
    as_json: AsJson = False,
) -> None:
    """Deliver the submissions that your program has committed in its own database, each as one run."""
    import asyncio

    from warrener.relay.delivery import SubmissionTable
    from warrener_services.cli.formatting.terminal import say_aside

    async def work() -> int:
        async with SubmissionTable(database) as table:
            if init:
                await table.create()
                say_aside("The table warrener_submissions is there.")
                return 0
            if again:
                await table.try_again()
            return await _rounds(table, once=once, as_json=as_json)

    raise typer.Exit(asyncio.run(work()))


async def _rounds(table: SubmissionTable, *, once: bool, as_json: bool) -> int:
    import asyncio

    from warrener.client.async_client import AsyncClient
    from warrener.config.settings import Settings
    from warrener.messages.signing import read_submit_key
    from warrener.relay.delivery import deliver
    from warrener_services.cli.formatting.terminal import say_aside

    key, refused, trouble = read_submit_key(Settings.read().keys_folder), False, ""
    async with AsyncClient(patience_s=0) as client:
        while True:
            try:
                async for relayed in deliver(table, client, key):
                    refused |= bool(relayed.problem)
                    _show(relayed, json_wanted=as_json)
                trouble, pause_s = "", _LOOK_S
            except Unavailable as error:
                if once:
                    raise
                if trouble != str(error):
                    say_aside(f"The relay waits: {error}")
                trouble, pause_s = str(error), error.retry_after_s if isinstance(error, Overloaded) else _AGAIN_S
            if once:
                return int(refused)
            await asyncio.sleep(pause_s)


def _show(relayed: Relayed, *, json_wanted: bool) -> None:
    from warrener_services.cli.formatting.terminal import as_json, say, say_aside

    if json_wanted:
        say(as_json(relayed._asdict()))
    elif relayed.problem:
        say_aside(f"Row {relayed.row} is set aside until --again: {relayed.problem}")
    else:
        say("\n".join(f"{run} {key}" for key, run in relayed.runs.items()))

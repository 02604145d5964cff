"""`warrener relay`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import OverloadedError, UnavailableError
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.relay.delivery import RelayResult, SubmissionTable

_POLL_INTERVAL_S, _RETRY_DELAY_S = 0.5, 2.0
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
    as_json: JsonOption = False,
) -> None:
    """Deliver the submissions that your program has committed in its own database, each as one run."""
    import asyncio

    from warrener.relay.delivery import SubmissionTable
    from warrener_services.cli.formatting.terminal import print_stderr

    async def work() -> int:
        async with SubmissionTable(database) as table:
            if init:
                await table.create()
                print_stderr("The table warrener_submissions is there.")
                return 0
            if again:
                await table.retry_failed()
            return await _run_relay_loop(table, once=once, as_json=as_json)

    raise typer.Exit(asyncio.run(work()))


async def _run_relay_loop(table: SubmissionTable, *, once: bool, as_json: bool) -> int:
    import asyncio

    from warrener.client.async_client import AsyncClient
    from warrener.config.settings import Settings
    from warrener.messages.signing import read_submit_key
    from warrener.relay.delivery import deliver_pending
    from warrener_services.cli.formatting.terminal import print_stderr

    key, refused, last_error = read_submit_key(Settings.read().keys_dir), False, ""
    async with AsyncClient(overload_timeout_s=0) as client:
        while True:
            try:
                async for relayed in deliver_pending(table, client, key):
                    refused |= bool(relayed.problem)
                    _print_relayed(relayed, json_wanted=as_json)
                last_error, delay_s = "", _POLL_INTERVAL_S
            except UnavailableError as error:
                if once:
                    raise
                if last_error != str(error):
                    print_stderr(f"The relay waits: {error}")
                last_error, delay_s = (
                    str(error),
                    error.retry_after_s if isinstance(error, OverloadedError) else _RETRY_DELAY_S,
                )
            if once:
                return int(refused)
            await asyncio.sleep(delay_s)


def _print_relayed(relayed: RelayResult, *, json_wanted: bool) -> None:
    from warrener_services.cli.formatting.terminal import format_json, print_line, print_stderr

    if json_wanted:
        print_line(format_json({"row": relayed.row_id, "runs": relayed.runs, "problem": relayed.problem}))
    elif relayed.problem:
        print_stderr(f"Row {relayed.row_id} is set aside until --again: {relayed.problem}")
    else:
        print_line("\n".join(f"{run} {key}" for key, run in relayed.runs.items()))

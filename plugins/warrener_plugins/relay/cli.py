"""`warrener admin relay`: deliver submissions from a transactional outbox table."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import OverloadedError, UnavailableError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import format_json, print_line, print_stderr
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener_plugins.relay.outbox_delivery import RelayedSubmissionResult, SubmissionOutboxTable

_POLL_INTERVAL_S, _RETRY_DELAY_S = 0.5, 2.0
_EPILOG = """
[bold]In your application[/bold]
  from warrener_plugins.relay.transactional_submitter import TransactionalSubmitter
  with connection:
      connection.execute("INSERT INTO orders VALUES (17)")
      TransactionalSubmitter().submit(connection, "ship.yaml", key="order-17")

[bold]Run the relay next to it[/bold]
  warrener admin relay sqlite:///shop.db --init
  warrener admin relay sqlite:///shop.db

Both need submit.key in WARRENER_KEYS. A rejected row stays in the table warrener_submissions, with the error.
"""


@command(_EPILOG)
def relay(
    database: Annotated[
        str, typer.Argument(metavar="DATABASE", help="sqlite:///FILE, or postgresql://USER@HOST/NAME with PGPASSWORD.")
    ],
    *,
    init: Annotated[bool, typer.Option("--init", help="Create the outbox table and exit.")] = False,
    once: Annotated[
        bool, typer.Option("--once", help="Deliver the pending rows and exit, with 1 if any is rejected.")
    ] = False,
    retry_failed: Annotated[
        bool, typer.Option("--retry-failed", help="Also retry rows that were rejected earlier.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Submit runs from an outbox table in your application's database.

    Each committed submission results in exactly one run.
    """
    import asyncio

    from warrener.config.settings import Settings
    from warrener.config.transport_security import check_url
    from warrener_plugins.relay.outbox_delivery import SubmissionOutboxTable

    check_url(database, "DATABASE", trust_network=Settings.read().trust_network)

    async def work() -> int:
        async with SubmissionOutboxTable(database) as table:
            if init:
                await table.create()
                print_stderr("The table warrener_submissions is ready.")
                return 0
            if retry_failed:
                await table.retry_failed()
            return await _run_relay_loop(table, once=once, as_json=as_json)

    raise typer.Exit(asyncio.run(work()))


async def _run_relay_loop(table: SubmissionOutboxTable, *, once: bool, as_json: bool) -> int:
    import asyncio

    from warrener.client.async_client import AsyncClient
    from warrener.config.settings import Settings
    from warrener.messages.signing import read_submit_key
    from warrener_plugins.relay.outbox_delivery import deliver_pending

    settings = Settings.read()
    key, rejected, last_error = read_submit_key(settings.keys_dir), False, ""
    async with AsyncClient(settings.gateway_url, overload_timeout_s=0) as client:
        while True:
            try:
                async for relayed in deliver_pending(table, client, key):
                    rejected |= bool(relayed.error)
                    _print_relayed(relayed, as_json=as_json)
                last_error, delay_s = "", _POLL_INTERVAL_S
            except UnavailableError as error:
                if once:
                    raise
                if last_error != str(error):
                    print_stderr(f"Delivery failed and will be retried: {error}")
                last_error, delay_s = (
                    str(error),
                    error.retry_after_s if isinstance(error, OverloadedError) else _RETRY_DELAY_S,
                )
            if once:
                return int(rejected)
            await asyncio.sleep(delay_s)


def _print_relayed(relayed: RelayedSubmissionResult, *, as_json: bool) -> None:
    if as_json:
        print_line(format_json({"row_id": relayed.row_id, "runs": relayed.runs, "error": relayed.error}))
    elif relayed.error:
        print_stderr(f"Row {relayed.row_id} was rejected (use --retry-failed to try it again): {relayed.error}")
    else:
        print_line("\n".join(f"{run} {key}" for key, run in relayed.runs.items()))

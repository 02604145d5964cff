"""`warrener admin`, with `doctor`, `migrate`, `keys` and `broker-users`. Its other commands have their own modules."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import print_json, print_line, print_result
from warrener_services.cli.options import JsonOption

_DOCTOR_EPILOG = """
[bold]Examples[/bold]
  warrener admin doctor
  warrener admin doctor --json | jq 'select(.status == "fault")'

Run this on the host of the failing service, with the same environment variables. It changes nothing. The exit code is \
1 if a check fails; warnings do not affect it.
"""


_GROUP_EPILOG = """
[bold]Examples[/bold]
  warrener admin doctor
  warrener admin apply site.yaml
  warrener admin get limits
  warrener admin set limit/licence 5
  warrener admin backup /backups/monday
"""

admin = create_group("Operate the installation: targets, limits, users, backups, ...", _GROUP_EPILOG, has_default=False)


@admin.command(epilog=_DOCTOR_EPILOG)
def doctor(
    *, as_json: Annotated[bool, typer.Option("--json", help="Print one JSON line per finding.")] = False
) -> None:
    """Diagnose problems with this host and the installation."""
    from warrener.runtime.logs import configure_logs
    from warrener_services.cli.doctor.runner import run_doctor

    configure_logs("error")  # Report problems as findings, not as log messages.
    raise typer.Exit(1 if run_doctor(as_json=as_json) else 0)


_MIGRATE_EPILOG = """
[bold]Example[/bold]
  warrener admin migrate

Services do this themselves when they start. First back up the database in WARRENER_STORE, and stop the services of \
the previous version. An interrupted migration changes nothing, and can be repeated.
"""


@admin.command(epilog=_MIGRATE_EPILOG)
def migrate(*, as_json: JsonOption = False) -> None:
    """Create or upgrade the database's tables."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.runtime.logs import configure_logs
    from warrener_services.cli.local_settings import read_settings
    from warrener_services.control_plane.db.store import open_store

    async def migrate_store(settings: Settings) -> None:
        async with open_store(settings.store_url) as store:
            found = await store.migrate(shards=settings.shards)
        message = found.migration_notice or f"The database is up to date. Shards: {found.shards}."
        print_result({"shards": found.shards}, message, as_json=as_json)

    configure_logs("warning")
    asyncio.run(migrate_store(read_settings(Settings)))


_KEYS_EPILOG = """
[bold]Example[/bold]
  warrener admin keys /etc/warrener/keys

Existing keys are kept. Set WARRENER_KEYS to this directory. Schedulers need all the keys. Worker hosts need only \
dispatch.pub, plus gossip.key if they run a Serf agent. Clients that submit through the broker need only submit.key.
"""


@admin.command(epilog=_KEYS_EPILOG)
def keys(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="The directory for the keys.", file_okay=False)],
    *,
    as_json: JsonOption = False,
) -> None:
    """Generate the keys for a new installation."""
    from warrener.messages.signing import create_keys

    try:
        create_keys(directory)
    except OSError as error:
        raise InvalidRequestError(f"cannot create keys in {directory}: {error.strerror}") from error
    if as_json:
        print_json({"directory": str(directory), "files": dict(_KEY_FILES)})
        return
    print_line(f"The installation's keys are in {directory}:")
    for name, purpose in _KEY_FILES:
        print_line(f"  {name:<11} {purpose}")
    print_line("Keep every file except dispatch.pub secret, and back them up: lost keys cannot be recovered.")


_KEY_FILES = (
    ("submit.key", "signs submissions; for schedulers, and clients that submit through the broker"),
    ("claims.key", "signs claim tokens, and decrypts the secrets of projects; for schedulers"),
    ("dispatch.key", "signs dispatches; for schedulers"),
    ("dispatch.pub", "verifies dispatches; for every worker host"),
    ("gossip.key", "encrypts gossip; for every host that runs `warrener serve agent` or sets WARRENER_AGENT"),
)


_BROKER_USERS_EPILOG = """
[bold]Example[/bold]
  warrener admin broker-users broker --broker amqps://mq.example.org/warrener

This command does not connect to the broker, but prints the commands that create the users there.
Existing passwords in DIR are kept. To change one, delete its file first.
"""


@admin.command("broker-users", epilog=_BROKER_USERS_EPILOG)
def broker_users(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="The directory for the files.", file_okay=False)],
    *,
    broker: Annotated[
        str | None, typer.Option(metavar="URL", help="The broker's address. The default is WARRENER_BROKER.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Generate a RabbitMQ user for each service."""
    from warrener_services.cli.broker_users import (
        DEFINITIONS_FILE,
        list_import_commands,
        parse_broker_address,
        write_broker_users,
    )

    address = parse_broker_address(broker)
    try:
        names = write_broker_users(address, directory)
    except (OSError, ValueError) as error:
        raise InvalidRequestError(f"cannot write the broker users to {directory}: {error}") from error
    if as_json:
        print_json({"directory": str(directory), "definitions": DEFINITIONS_FILE, "urls": names})
        return
    print_line("1. Create the virtual host and its users, as root on the broker's host:")
    for line in list_import_commands(directory / DEFINITIONS_FILE):
        print_line(f"     {line}")
    print_line("2. Give each service its own file, which contains its password:")
    for name in names:
        print_line(f"     WARRENER_BROKER_FILE={directory / name}")

"""`warrener admin backup` and `restore`: copy an installation to a directory and back."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_json, print_line, print_result, print_stderr
from warrener_services.cli.local_settings import is_server_selected, may_set_up_host, read_settings
from warrener_services.cli.options import JsonOption

_BACKUP_EPILOG = """
[bold]Example[/bold]
  warrener admin backup /backups/monday

A backup contains the database, the keys and the gateway's files. Keep it secret, because of the keys. Backups in \
the same directory share the files that have not changed, and each of them is complete by itself. On the \
server of an installation file, it also has the configuration and the stored files, and DIR is optional.
"""
_RESTORE_EPILOG = """
[bold]Examples[/bold]
  warrener admin restore --check /backups/monday
  warrener admin restore /backups/monday

First stop the scheduler, gateway and gossip services, or `warrener up`. Workers can keep running. Attempts that \
started after the backup are stopped, and their reports are stored as stale reports.

A backup from the server of an installation file sets up this host, and stops and starts the services itself.
"""


@command(_BACKUP_EPILOG)
def backup(
    directory: Annotated[
        Path | None, typer.Argument(metavar="[DIR]", help="The directory to create. It must not exist.")
    ] = None,
    *,
    allow_missing: Annotated[
        bool, typer.Option("--allow-missing", help="Write it even if files that the database names are lost.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Back up the installation while it is running."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener_services.cli.backup import create_backup

    if is_server_selected():
        from warrener_services.cli.installation.recovery import back_up_server

        created = back_up_server(
            read_settings(Settings), directory and directory.absolute(), allows_missing=allow_missing
        )
    elif directory is None:
        raise InvalidRequestError("name the directory to create, as in: warrener admin backup /backups/monday")
    else:
        created = asyncio.run(
            create_backup(read_settings(Settings), directory.absolute(), allows_missing=allow_missing)
        )
    _warn_of_missing(created.missing)
    print_result(
        {"directory": str(created.directory), "size_bytes": created.size_bytes, **created.manifest},
        (
            f"{'Wrote' if created.missing else 'Wrote and verified'} {created.size_bytes / 2**20:.1f} MiB in "
            f"{created.directory}.{_describe_omissions(created.manifest['not_included'])}"
        ),
        as_json=as_json,
    )


@command(_RESTORE_EPILOG)
def restore(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="A directory written by `warrener admin backup`.")],
    *,
    check: Annotated[bool, typer.Option("--check", help="Verify the backup without restoring it.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Replace the installation's current state with a backup."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener_services.cli.backup import SERVER_DIR, restore_backup, verify_backup

    found = verify_backup(directory.absolute())
    summary = {"directory": str(found.directory), "size_bytes": found.size_bytes, "at": found.manifest["at"]}
    if check and found.missing:
        raise InvalidRequestError(
            f"the backup {found.directory} is incomplete: it lacks {found.missing}. The rest can be restored"
        )
    _warn_of_missing(found.missing)
    if check:
        print_result(
            summary,
            f"{found.directory} is intact: {found.size_bytes / 2**20:.1f} MiB, created {found.manifest['at']}.",
            as_json=as_json,
        )
        return
    if is_server := (found.directory / SERVER_DIR).exists() and may_set_up_host():
        from warrener_services.cli.installation.recovery import restore_server

        number = restore_server(found)
    else:
        number = asyncio.run(restore_backup(read_settings(Settings), found))
    settings = read_settings(Settings)
    if as_json:
        print_json(summary | {"restore_number": number})
        return
    print_line(
        f"Restored the backup from {found.manifest['at']} (restore number {number}). "
        + ("The services are running." if is_server else "You can start the services.")
    )
    lease_s = settings.lease.total_seconds()
    print_line(f"They wait up to {lease_s:.0f} s for attempts started after the backup to stop, then start new work.")
    if not settings.is_single_user:
        remedy = "auth tokens create NAME --user USER" if is_server else "admin users bootstrap NAME"
        print_line(f"All API tokens are revoked. Run `warrener {remedy}`, and review users and members.")
    if omissions := _describe_omissions(found.manifest["not_included"]):
        print_line(omissions.strip())


def _warn_of_missing(missing: str) -> None:
    if missing:
        print_stderr(f"warning: the backup lacks {missing}")


def _describe_omissions(locations: list[str]) -> str:
    return f"\nThe backup does not include the files in: {', '.join(locations)}" if locations else ""

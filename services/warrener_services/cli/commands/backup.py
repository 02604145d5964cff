"""`warrener backup` and `warrener restore`: a whole deployment, into a folder and back."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from warrener_services.cli.options import JsonOption

_BACKUP_EPILOG = """\
[bold]Examples[/bold]
  warrener backup /backups/monday     while everything runs

It takes the store, the keys and the archive of this host, as the settings name them. The keys make a backup as secret
as the deployment. Folders of runs, environments and secrets are not in it.
"""
_RESTORE_EPILOG = """\
[bold]Examples[/bold]
  warrener restore --check /backups/monday     only look whether it is whole
  warrener restore /backups/monday

Stop schedulers, gateways and gossip programs first, or `warrener up`; workers may go on. Attempts that began after the
backup are stopped, and their reports are kept as evidence.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_BACKUP_EPILOG, rich_help_panel="Programs")(backup)
    app.command(epilog=_RESTORE_EPILOG, rich_help_panel="Programs")(restore)


def backup(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="Where it goes; must not be there yet.")],
    *,
    as_json: JsonOption = False,
) -> None:
    """Back a deployment up, while it works."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.maintenance.backup import create_backup
    from warrener_services.cli.formatting.terminal import print_json, print_line

    created = asyncio.run(create_backup(Settings.read(), folder.absolute()))
    if as_json:
        print_json({"folder": str(created.directory), "size_bytes": created.size_bytes, **created.manifest})
        return
    print_line(
        f"{created.directory} has {len(created.manifest['files'])} files, {created.size_bytes / 2**20:.1f} MiB, "
        "all checked."
    )


def restore(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="The folder of `warrener backup`.")],
    *,
    check: Annotated[bool, typer.Option("--check", help="Only look whether the backup is whole.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Bring a backup back, in place of what the deployment has now."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.maintenance.backup import restore_backup, verify_backup
    from warrener_services.cli.formatting.terminal import print_json, print_line

    found = verify_backup(folder.absolute())
    summary = {"folder": str(found.directory), "size_bytes": found.size_bytes, "at": found.manifest["at"]}
    if check:
        if as_json:
            print_json(summary)
        else:
            print_line(f"{found.directory} is whole: {found.size_bytes / 2**20:.1f} MiB of {found.manifest['at']}.")
        return
    settings = Settings.read()
    number = asyncio.run(restore_backup(settings, found))
    if as_json:
        print_json(summary | {"incarnation": number})
        return
    print_line(f"The deployment is as it was at {found.manifest['at']}, as incarnation {number}. Start its programs.")
    lease_s = settings.lease.total_seconds()
    print_line(f"They begin new work after up to {lease_s:.0f} s, when the attempts since the backup have ended.")

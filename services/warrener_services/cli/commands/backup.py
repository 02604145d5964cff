"""`warrener backup` and `warrener restore`: a whole deployment, into a folder and back."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from warrener_services.cli.options import AsJson

_BACKUP = """\
[bold]Examples[/bold]
  warrener backup /backups/monday     while everything runs

It takes the store, the keys and the archive of this host, as the settings name them. The keys make a backup as secret
as the deployment. Folders of runs, environments and secrets are not in it.
"""
_RESTORE = """\
[bold]Examples[/bold]
  warrener restore --check /backups/monday     only look whether it is whole
  warrener restore /backups/monday

Stop schedulers, gateways and gossip programs first, or `warrener up`; workers may go on. Attempts that began after the
backup are stopped, and their reports are kept as evidence.
"""


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command(epilog=_BACKUP, rich_help_panel="Programs")(backup)
    app.command(epilog=_RESTORE, rich_help_panel="Programs")(restore)


def backup(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="Where it goes; must not be there yet.")],
    *,
    as_json: AsJson = False,
) -> None:
    """Back a deployment up, while it works."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.maintenance.backup import back_up
    from warrener_services.cli.formatting.terminal import say, say_json

    made = asyncio.run(back_up(Settings.read(), folder.absolute()))
    if as_json:
        say_json({"folder": str(made.folder), "size_bytes": made.size_bytes, **made.manifest})
        return
    say(f"{made.folder} has {len(made.manifest['files'])} files, {made.size_bytes / 2**20:.1f} MiB, all checked.")


def restore(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="The folder of `warrener backup`.")],
    *,
    check: Annotated[bool, typer.Option("--check", help="Only look whether the backup is whole.")] = False,
    as_json: AsJson = False,
) -> None:
    """Bring a backup back, in place of what the deployment has now."""
    import asyncio

    from warrener.config.settings import Settings
    from warrener.maintenance.backup import bring_back, read_backup
    from warrener_services.cli.formatting.terminal import say, say_json

    found = read_backup(folder.absolute())
    about = {"folder": str(found.folder), "size_bytes": found.size_bytes, "at": found.manifest["at"]}
    if check:
        if as_json:
            say_json(about)
        else:
            say(f"{found.folder} is whole: {found.size_bytes / 2**20:.1f} MiB of {found.manifest['at']}.")
        return
    settings = Settings.read()
    number = asyncio.run(bring_back(settings, found))
    if as_json:
        say_json(about | {"incarnation": number})
        return
    say(f"The deployment is as it was at {found.manifest['at']}, as incarnation {number}. Start its programs.")
    lease_s = settings.lease.total_seconds()
    say(f"They begin new work after up to {lease_s:.0f} s, when the attempts since the backup have ended.")

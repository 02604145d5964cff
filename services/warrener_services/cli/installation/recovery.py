"""Backs up the server of an installation file, and restores it on an empty host.

In addition to the contents of every backup, such a backup has:

    server/applied.yaml   the installation file
    server/inputs.json    the files that it names, such as the certificate, by path
    server/services.tar   the secrets of webhooks
    server/pools/*.tar    the stored files, secrets and SSH keys of each pool on the server
"""

from __future__ import annotations

import asyncio
import json
import shutil
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from random import SystemRandom

from warrener.api.installation import SERVER_HOST
from warrener.broker.factory import open_broker
from warrener.config.settings import Settings
from warrener.core.errors import UnavailableError
from warrener.model.alerts import Alert, AlertKind
from warrener.runtime.messaging import send_alert
from warrener_services.cli.backup import SERVER_DIR, VerifiedBackup, create_backup, restore_backup
from warrener_services.cli.backup_archives import BackupArchives
from warrener_services.cli.formatting.terminal import print_stderr
from warrener_services.cli.installation import units as layout
from warrener_services.cli.installation.host import HostUpdate, UnitStartError, lock_host, run, write_file
from warrener_services.cli.installation.server import (
    SERVER_PACKAGES,
    create_database,
    load_installation,
    read_applied_file,
    update_services,
)
from warrener_services.cli.installation.units import HostFile, Installation


def back_up_server(settings: Settings, directory: Path | None, *, allows_missing: bool = False) -> VerifiedBackup:
    """Back up the server. Without a directory, add to the daily backups, delete the oldest, and alert on failure."""
    if directory is not None:
        return _write_backup(settings, directory, allows_missing=allows_missing)
    try:
        created = _write_backup(settings, None, allows_missing=allows_missing)
    except Exception as error:
        asyncio.run(_report_backup(settings, str(error), resolved=False))
        raise
    asyncio.run(_report_backup(settings, f"Wrote {created.directory}.", resolved=True))
    return created


async def _report_backup(settings: Settings, text: str, *, resolved: bool) -> None:
    alert = Alert(AlertKind.BACKUP_FAILED, "server", text, suggested_command="warrener admin backup", resolved=resolved)
    with suppress(UnavailableError, TimeoutError):  # An outage of the broker has its own alert.
        async with asyncio.timeout(30), open_broker(settings.broker_url, name="backup") as broker:
            await send_alert(broker, alert, datetime.now(UTC), SystemRandom())


def _write_backup(settings: Settings, directory: Path | None, *, allows_missing: bool) -> VerifiedBackup:
    installation = load_installation(read_applied_file())
    backups = installation.server.backups
    target = directory or Path(backups.directory, f"{datetime.now(UTC):%Y-%m-%dT%H%M%SZ}")
    copy_server = partial(_copy_server_files, installation)
    created = asyncio.run(create_backup(settings, target, copy_server, allows_missing=allows_missing))
    if directory is None:
        earlier = sorted(set(target.parent.glob("????-??-??T??????Z")) - {target}, reverse=True)
        for old in earlier[backups.keep - 1 :]:
            shutil.rmtree(old)
    return created


def _copy_server_files(installation: Installation, archives: BackupArchives) -> list[str]:
    """Fill the directory `server` of a backup, and return the locations of the data that it does not hold."""
    target = archives.directory / SERVER_DIR
    (target / "pools").mkdir(parents=True)
    shutil.copy(layout.APPLIED_FILE, target)
    write_file(target / "inputs.json", HostFile(json.dumps(installation.inputs), "root"))
    has_files = installation.server.backups.stored_files
    for state in (layout.STATE_DIR / "services", *layout.STATE_DIR.glob("pools/*")):
        names = ["secrets", "ssh", "site/format", "site/site-id", "site/owners", *["site/store"] * has_files]
        archives.create(target / f"{state.relative_to(layout.STATE_DIR)}.tar", state, names)
    omitted = [installation.server.settings.get(key, "") for key in ("storage", "secrets")]
    for name, pool in installation.pools.items():
        omitted += [pool.settings.get(key, "") for key in ("storage", "site_root", "stage_roots", "secrets", "ssh")]
        omitted += [
            f"{host}:{layout.STATE_DIR}/pools/{name}" for host in pool.hosts if host != SERVER_HOST or not has_files
        ]
    return sorted({*omitted} - {""})


def restore_server(backup: VerifiedBackup) -> int:
    """Make this host the server of a backup, and start its services. Return the restore number.

    A certificate or password file that exists is kept, because it may be newer. The file's objects are not applied,
    because the database has them with all later changes. A pool that cannot start, such as one whose data directories
    have not been mounted yet, causes only a warning.
    """
    source = backup.directory / SERVER_DIR
    update = HostUpdate()
    with lock_host(SERVER_PACKAGES):
        applied = source / layout.APPLIED_FILE.name
        inputs = json.loads((source / "inputs.json").read_text())
        update.update_files(
            {Path(path): HostFile(text, "root") for path, text in inputs.items() if not Path(path).exists()}
        )
        installation = load_installation(read_applied_file(applied), backup.directory / "keys")
        configured = layout.build_root_settings(installation)
        names = ("state", "keys", "store", "broker", "content_dir")
        settings = Settings.read(**{key: configured[key] for key in names if key in configured})
        run("systemctl", "stop", "warrener-pool-*", *(f"warrener-{name}.*" for name in layout.SERVICES))
        for archive in sorted(source.rglob("*.tar")):
            state = layout.STATE_DIR / archive.relative_to(source).with_suffix("")
            user = layout.SERVICE_USER if archive.parent == source else f"warrener-{state.name}"
            update.create_user(user, state)
            backup.extract(archive, state)
        update.create_user(layout.SERVICE_USER, settings.gateway_store_dir)
        create_database()
        number = asyncio.run(restore_backup(settings, backup))
        write_file(layout.APPLIED_FILE, HostFile(applied.read_text(), "root"))
        pools = update_services(update, installation)
        try:
            update.update_pools(pools)
        except UnitStartError as error:
            for reason in error.reasons:
                print_stderr(f"warning: {reason} Fix this, and run: warrener admin apply {layout.APPLIED_FILE}")
    return number

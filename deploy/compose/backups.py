#!/usr/bin/env python
"""Backs up and restores the Compose stack.

    backups.py daily           Makes a backup whenever the newest one is a day old.
    backups.py now             Makes a backup.
    backups.py restore NAME    Restores a backup. It must start as root, who owns the secrets.

Like every backup, it has the database and the gateway's store. In addition, the directory `stack` has the generated
secrets, the installation file, and an archive of the stored files of the site.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import shutil
import sys
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from warrener.api.installation import BackupsDefinition
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, WarrenerError
from warrener.fs.safe_io import open_directory, write_atomically
from warrener_services.cli.backup import create_backup, restore_backup, verify_backup
from warrener_services.cli.backup_archives import BackupArchives
from warrener_services.control_plane.db.backup import require_store_unused

_BACKUPS = Path("/backups")
_SITE = Path("/site")
_SECRETS = Path("/run/secrets")
_HEALTHY = Path("/tmp/healthy")  # noqa: S108 - the container's own file system
_NAME_FORMAT = "%Y-%m-%dT%H%M%SZ"
_USER_ID = 10001


def _read_settings() -> Settings:
    # The broker is never contacted. Without one, these would be the settings of `warrener up`, with another store.
    return Settings.read(broker="amqp://broker")


def _list_backups() -> list[str]:
    return sorted(path.name for path in _BACKUPS.glob("????-??-??T??????Z"))


def _back_up() -> None:
    """Make a backup, and then delete the oldest ones."""
    options = BackupsDefinition.model_validate_json((_SECRETS / "backups.json").read_text())
    if not os.access(_BACKUPS, os.W_OK):
        raise InvalidRequestError(f"the directory in STACK_BACKUPS is not writable; run `chown {_USER_ID}` on it")
    with (_BACKUPS / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for interrupted in _BACKUPS.glob(".*.unfinished"):
            shutil.rmtree(interrupted)
        earlier, name = _list_backups(), datetime.now(UTC).strftime(_NAME_FORMAT)
        asyncio.run(create_backup(_read_settings(), _BACKUPS / name, partial(_copy_stack_files, options)))
        for old in earlier[::-1][options.keep - 1 :]:
            shutil.rmtree(_BACKUPS / old)
    print(f"Wrote and verified the backup {name}", flush=True)


def _copy_stack_files(options: BackupsDefinition, archives: BackupArchives) -> list[str]:
    # With a directory `server`, `warrener admin restore` would try to set up a host.
    target = archives.directory / "stack"
    target.mkdir()
    for path in (_SECRETS / "originals.json", _SECRETS / "installation.yaml"):
        shutil.copyfile(path, target / path.name)
    names = ["format", "site-id", "owners", *["store"] * options.stored_files]
    archives.create(target / "site.tar", _SITE, names)
    return ["the volume data", *["the volume site"] * (not options.stored_files)]


def _back_up_daily() -> None:
    delay_s = 60
    while True:
        try:
            if max(_list_backups(), default="") < (datetime.now(UTC) - timedelta(days=1)).strftime(_NAME_FORMAT):
                _back_up()
            _HEALTHY.touch()
            delay_s = 60
        except WarrenerError as error:
            _HEALTHY.unlink(missing_ok=True)
            delay_s = min(2 * delay_s, 3600)
            print(f"The backup has failed, and is tried again in {delay_s} s: {error}", file=sys.stderr)
        time.sleep(delay_s)


def _restore(name: str) -> None:
    if not (source := _BACKUPS / name / "stack").is_dir():
        raise InvalidRequestError(f"name the backup to restore; there are: {', '.join(_list_backups()) or 'none'}")
    backup = verify_backup(_BACKUPS / name)
    settings = _read_settings()
    asyncio.run(require_store_unused(settings.store_url))
    backup.extract(source / "site.tar", _SITE)
    with open_directory(Path("/secrets/init")) as directory_fd:
        for key, text in json.loads((source / "originals.json").read_text()).items():
            write_atomically(directory_fd, key, text.encode())
    asyncio.run(restore_backup(settings, backup))
    print(f"Restored the backup {name}. All API tokens of users are revoked. Next, run: docker compose up")


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["daily"]:
                _back_up_daily()
            case ["now"]:
                _back_up()
            case ["restore", *words]:
                _restore(" ".join(words))
            case _:
                sys.exit(__doc__)
    except WarrenerError as error:
        sys.exit(f"warrener: {error}")

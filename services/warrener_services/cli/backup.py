"""Backs up and restores a whole installation.

A backup is a directory with these contents:

    manifest.json             the backup's origin, and the SHA-256 of every file that is not named after it
    store.db | store.dump     a database snapshot, from SQLite or in PostgreSQL's custom format
    keys/                     unmodified copies of the keys
    gateway.tar               the gateway's store, which has the uploads and the code of deployed workflows
    contents/                 the stored contents of all archives; see `backup_archives`
    server/                   what rebuilds the host of an installation file; see `installation.recovery`

A backup is written to a temporary directory, which is renamed when it is complete. All files are verified after they
are written, and again before they are restored. So is that the gateway's store has the files that the database names.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import Any

from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError
from warrener.fs.safe_io import fsync_path, read_bytes, read_text_limited
from warrener.messages.signing import MAX_KEY_FILE_BYTES
from warrener_services.cli.backup_archives import CONTENTS_DIR, BackupArchives, find_previous_backup
from warrener_services.cli.backup_completeness import iter_missing_files
from warrener_services.control_plane.db.backup import (
    back_up_store,
    require_store_unused,
    restore_store,
    verify_store_backup,
)
from warrener_services.control_plane.db.migrations import get_newest_revision
from warrener_services.control_plane.db.store import open_store

SERVER_DIR = "server"
_MANIFEST_FILE = "manifest.json"
_GATEWAY_ARCHIVE = "gateway.tar"
_FORMAT_VERSION = 2
_KEY_PATTERNS = ("*.key", "*.pub")


@dataclass(frozen=True, slots=True)
class VerifiedBackup:
    """A backup whose files are intact.

    Attributes:
        directory: Its directory.
        manifest: The content of its manifest.
        missing: Names the files that its database refers to and that it lacks, unless it is complete.
    """

    directory: Path
    manifest: dict[str, Any]
    missing: str = ""

    @property
    def size_bytes(self) -> int:
        """The size of its files, including those that it shares with other backups."""
        return sum(path.stat().st_size for path in _list_files(self.directory))

    def extract(self, archive: Path, directory: Path) -> None:
        """Add the files of one of its archives to a directory. Raise `InvalidRequestError` if that fails."""
        try:
            BackupArchives(self.directory).extract(archive, directory)
        except OSError as error:
            raise InvalidRequestError(f"the backup cannot be restored: {error}") from error


async def create_backup(
    settings: Settings,
    directory: Path,
    copy_server: Callable[[BackupArchives], list[str]] | None = None,
    *,
    allows_missing: bool = False,
) -> VerifiedBackup:
    """Back up an installation, which may be running. A failed backup leaves no files behind.

    It shares stored contents with the newest backup beside it. `copy_server` adds further files, and returns the
    locations of the data that it has left out.

    Raises:
        InvalidRequestError: If the directory already exists, the backup cannot be written, or the gateway's store
            lacks files and `allows_missing` is false.
        StoreUnavailableError: If the database is unavailable.
    """
    if directory.exists():  # noqa: ASYNC240 - a single stat call
        raise InvalidRequestError(f"{directory} already exists; use a new directory for each backup")
    temp_dir = directory.with_name(f".{directory.name}.{os.getpid()}.unfinished")
    try:
        temp_dir.mkdir(parents=True, mode=0o700)
        copied = await back_up_store(settings.store_url, temp_dir)
        _copy_keys(settings.keys_dir, temp_dir / "keys")
        archives = BackupArchives(temp_dir, find_previous_backup(directory.parent))
        archives.create(temp_dir / _GATEWAY_ARCHIVE, settings.gateway_store_dir, ["store"])
        excluded = copy_server(archives) if copy_server else _list_excluded(settings)
        listed = [path for path in _list_files(temp_dir) if not path.is_relative_to(temp_dir / CONTENTS_DIR)]
        manifest = {
            "not_included": excluded,
            "gateway_store": "bucket" if settings.run_storage else "site" if settings.has_memory_broker else "own",
            "format": _FORMAT_VERSION,
            "warrener": version("warrener"),
            "at": datetime.now(UTC).isoformat(timespec="seconds"),
            "store": {"product": copied.product, "version": copied.version, "revision": copied.revision},
            "files": {str(path.relative_to(temp_dir)): _describe_file(path) for path in listed},
        }
        (temp_dir / _MANIFEST_FILE).write_text(json.dumps(manifest, indent=1) + "\n")
        for path in (*_list_files(temp_dir), *(path for path in temp_dir.rglob("*") if path.is_dir()), temp_dir):
            fsync_path(path)
        if (missing := verify_backup(temp_dir).missing) and not allows_missing:
            raise InvalidRequestError(
                f"no backup was written, because the gateway's store {settings.gateway_store_dir} lacks {missing}. "
                "Run the backup on a gateway's host, with the gateway's settings and its disks mounted, while no "
                "cleanup runs. If the files are lost for good, add --allow-missing"
            )
        temp_dir.rename(directory)
        fsync_path(directory.parent)
    except OSError as error:
        raise InvalidRequestError(f"the backup cannot be written to {directory}: {error.strerror or error}") from error
    finally:
        shutil.rmtree(temp_dir, ignore_errors=True)
    return VerifiedBackup(directory, manifest, missing)


def _list_excluded(settings: Settings) -> list[str]:
    if settings.has_memory_broker:
        return [str(settings.secrets_dir)]
    return [settings.run_storage or str(settings.site_dir), str(settings.secrets_dir)]


def verify_backup(directory: Path) -> VerifiedBackup:
    """Verify a backup against its manifest, and read its database as a restore would.

    Raises:
        InvalidRequestError: If the backup is invalid. The message names the first missing or modified file.
    """
    try:
        manifest: dict[str, Any] = json.loads(read_text_limited(directory / _MANIFEST_FILE))
        if manifest["format"] > _FORMAT_VERSION or manifest["store"]["revision"] > get_newest_revision():
            raise InvalidRequestError(
                f"{directory} was written by Warrener {manifest['warrener']}, whose backups this version cannot "
                "read; nothing was restored, so use that version"
            )
        for name, expected in manifest["files"].items():
            if not (directory / name).is_file() or _describe_file(directory / name) != expected:
                raise InvalidRequestError(f"the backup {directory} is damaged: {name} is missing or has been modified")
        archives = [directory / name for name in manifest["files"] if name.endswith(".tar")]
        if damaged := BackupArchives(directory).find_damaged(archives):
            raise InvalidRequestError(
                f"the backup {directory} is damaged: {damaged.relative_to(directory)} is missing or has been modified"
            )
        # A restore would install every one of these files.
        for path in (*_list_keys(directory / "keys"), *_list_files(directory / SERVER_DIR)):
            if (name := str(path.relative_to(directory))) not in manifest["files"]:
                raise InvalidRequestError(
                    f"the backup {directory} is damaged: {name} is not in its manifest; remove that file"
                )
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise InvalidRequestError(
            f"{directory} is not a Warrener backup: {_MANIFEST_FILE} is missing or damaged"
        ) from error
    verify_store_backup(directory, manifest["store"]["revision"])
    return VerifiedBackup(directory, manifest, _describe_missing(directory, manifest))


def _describe_missing(directory: Path, manifest: dict[str, Any]) -> str:
    has_bucket = any("://" in location for location in manifest.get("not_included", ()))
    kind = manifest.get("gateway_store", "bucket" if has_bucket else "site")  # Version 0.4 has not recorded it.
    if kind == "bucket" or _GATEWAY_ARCHIVE not in manifest["files"]:
        return ""
    archive = directory / _GATEWAY_ARCHIVE
    revision = manifest["store"]["revision"]
    missing = [*iter_missing_files(BackupArchives(directory), archive, revision, has_results=kind == "own")]
    return f"{missing[0]}, and {len(missing) - 1:,} more" if len(missing) > 1 else "".join(missing)


async def restore_backup(settings: Settings, backup: VerifiedBackup) -> int:
    """Restore the keys and the gateway's store, and then the database. Return the sequence number of this restore.

    An existing key that differs is kept as `<name>.replaced`.
    """
    await require_store_unused(settings.store_url)  # Check this before changing anything.
    try:
        _restore_keys(backup.directory / "keys", settings.keys_dir)
    except OSError as error:
        raise InvalidRequestError(f"the backup cannot be restored: {error.filename}: {error.strerror}") from error
    if _GATEWAY_ARCHIVE in backup.manifest["files"]:
        backup.extract(backup.directory / _GATEWAY_ARCHIVE, settings.gateway_store_dir)
    number = await restore_store(settings.store_url, backup.directory, backup.manifest["store"]["revision"])
    async with open_store(settings.store_url) as store:
        await store.migrate(shards=settings.shards)  # The backup may be from an older version.
    return number


def _copy_keys(source: Path, target: Path) -> None:
    target.mkdir(mode=0o700)
    for path in _list_keys(source):
        _write_private(target / path.name, _read_key(path))


def _restore_keys(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True, mode=0o700)
    for path in _list_keys(source):
        destination = target / path.name
        content = _read_key(path)
        if destination.exists():
            if _read_key(destination) == content:
                continue
            destination.replace(destination.with_name(f"{destination.name}.replaced"))
        _write_private(destination, content)


def _read_key(path: Path) -> bytes:
    try:
        return read_bytes(path, MAX_KEY_FILE_BYTES)
    except OSError as error:
        raise InvalidRequestError(f"cannot read the key {path}: {error.strerror}") from error


def _list_keys(directory: Path) -> Iterator[Path]:
    for pattern in _KEY_PATTERNS:
        yield from sorted(directory.glob(pattern))


def _write_private(path: Path, content: bytes) -> None:
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def _list_files(directory: Path) -> list[Path]:
    return sorted(path for path in directory.rglob("*") if path.is_file())


def _describe_file(path: Path) -> dict[str, Any]:
    with path.open("rb") as file:
        return {"bytes": path.stat().st_size, "sha256": hashlib.file_digest(file, "sha256").hexdigest()}

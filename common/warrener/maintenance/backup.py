"""Backups of a deployment: a folder with the store at one moment, the keys, the archive, and a manifest.

    manifest.json             what it is of, and the SHA-256 of every file
    store.db | store.dump     SQLite, or PostgreSQL's custom format
    keys/  archive/           as they are

A backup is written beside its place, and gets its name when it is whole. All files are checked after writing, and again
before they are brought back.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import Any

from warrener.config.settings import Settings
from warrener.core.errors import Refused
from warrener.db.backup import bring_store_back, copy_store, refuse_used
from warrener.fs.safe_io import read_bytes, read_text
from warrener.maintenance.archive import copy_archive, sync
from warrener.messages.signing import MAX_KEY_FILE_BYTES

_MANIFEST = "manifest.json"
_FORMAT = 1
_KEYS = ("*.key", "*.pub")


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup that passed its check."""

    folder: Path
    manifest: dict[str, Any]

    @property
    def size_bytes(self) -> int:
        return sum(file["bytes"] for file in self.manifest["files"].values())


async def back_up(settings: Settings, folder: Path) -> Backup:
    """Write a backup of a deployment that may be running.

    Raises Refused and StoreUnavailable, and leaves no part then.
    """
    if folder.exists():  # noqa: ASYNC240 - one look
        raise Refused(f"{folder} is there already; give each backup a folder of its own")
    draft = folder.with_name(f".{folder.name}.{os.getpid()}.unfinished")
    try:
        draft.mkdir(parents=True, mode=0o700)
        copied = await copy_store(settings.store_url, draft)
        _copy_keys(settings.keys_folder, draft / "keys")
        copy_archive(settings.archive_folder, draft / "archive")
        manifest = {
            "format": _FORMAT,
            "warrener": version("warrener"),
            "at": datetime.now(UTC).isoformat(timespec="seconds"),
            "store": {"product": copied.product, "version": copied.version, "migration": copied.migration},
            "files": {str(path.relative_to(draft)): _describe(path) for path in _files(draft)},
        }
        (draft / _MANIFEST).write_text(json.dumps(manifest, indent=1) + "\n")
        for path in (*_files(draft), *(path for path in draft.rglob("*") if path.is_dir()), draft):
            sync(path)
        read_backup(draft)
        draft.rename(folder)
        sync(folder.parent)
    except OSError as error:
        raise Refused(f"the backup cannot be written to {folder}: {error.strerror or error}") from error
    finally:
        shutil.rmtree(draft, ignore_errors=True)
    return Backup(folder, manifest)


def read_backup(folder: Path) -> Backup:
    """Check a backup; raises Refused, which names the first file that is missing or differs."""
    try:
        manifest: dict[str, Any] = json.loads(read_text(folder / _MANIFEST))
        if manifest["format"] != _FORMAT:
            raise Refused(f"{folder} was written by Warrener {manifest['warrener']}: use that version, or a newer one")
        for name, told in manifest["files"].items():
            if not (folder / name).is_file() or _describe(folder / name) != told:
                raise Refused(f"the backup {folder} is damaged: {name} is missing, or is not as it was written")
        for path in _keys_in(folder / "keys"):  # a restore installs all of them
            if (name := str(path.relative_to(folder))) not in manifest["files"]:
                raise Refused(f"the backup {folder} is damaged: {name} is not in its manifest; remove that file")
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise Refused(f"{folder} is no backup of Warrener: {_MANIFEST} is missing or damaged") from error
    return Backup(folder, manifest)


async def bring_back(settings: Settings, backup: Backup) -> int:
    """Put keys, archive and store of a backup in their places; return the number of the new incarnation.

    The store comes last. Keys that differ stay beside as `<name>.replaced`; files of the archive only grow.
    """
    await refuse_used(settings.store_url)  # before anything changes
    try:
        _bring_keys_back(backup.folder / "keys", settings.keys_folder)
        copy_archive(backup.folder / "archive", settings.archive_folder)
    except OSError as error:
        raise Refused(f"the backup cannot be brought back: {error.filename}: {error.strerror}") from error
    return await bring_store_back(settings.store_url, backup.folder)


def _copy_keys(source: Path, target: Path) -> None:
    target.mkdir(mode=0o700)
    for path in _keys_in(source):
        _write_private(target / path.name, _read_key(path))


def _bring_keys_back(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True, mode=0o700)
    for path in _keys_in(source):
        place, content = target / path.name, _read_key(path)
        if place.exists():
            if _read_key(place) == content:
                continue
            place.replace(place.with_name(f"{place.name}.replaced"))
        _write_private(place, content)


def _read_key(path: Path) -> bytes:
    try:
        return read_bytes(path, MAX_KEY_FILE_BYTES)
    except OSError as error:
        raise Refused(f"cannot read the key {path}: {error.strerror}") from error


def _keys_in(folder: Path) -> Iterator[Path]:
    for pattern in _KEYS:
        yield from sorted(folder.glob(pattern))


def _write_private(path: Path, content: bytes) -> None:
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def _files(folder: Path) -> list[Path]:
    return sorted(path for path in folder.rglob("*") if path.is_file())


def _describe(path: Path) -> dict[str, Any]:
    with path.open("rb") as file:
        return {"bytes": path.stat().st_size, "sha256": hashlib.file_digest(file, "sha256").hexdigest()}

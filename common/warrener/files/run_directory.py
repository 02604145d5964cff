"""Shows a run's files in its run directory, which is only a view for people. No task reads or writes it.

Its files are clones of the site's stored contents, or else hard links to them, so that it takes no space. A write to
such a link damages the stored content, which the store notices before it serves that content again.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from warrener.core.system import try_reflink
from warrener.files.digests import read_chunks
from warrener.files.directory_store import DirectoryStore, reject_name_collisions
from warrener.files.manifest import Entry, Manifest, iter_parents
from warrener.fs.safe_io import open_directory, open_regular_file
from warrener.fs.threads import raise_if_cancelled

CHECKPOINTS_DIR = ".checkpoints"
"""The directory in a run directory that has the checkpoints of jobs. It is not a part of the view."""
STAGING_DIR = ".staging"
"""The directory in a run directory that has the unfinished transfers of stage tasks."""
BACKUPS_DIR = ".backups"
"""Receives the files that people have written into a run directory."""
_RESERVED_NAMES = (CHECKPOINTS_DIR, STAGING_DIR, BACKUPS_DIR)


def update_run_directory(directory: Path, files: Manifest, store: DirectoryStore) -> list[Entry]:
    """Make a directory show exactly these files, and return those whose content the store does not have.

    Everything outdated is removed before anything is added, so old and new files are never there together. This blocks
    on disk I/O, and may raise `OSError`.
    """
    entries = {entry.path: entry for entry in files.validate() if entry.kind != "removed"}
    entries = {path: entry for path, entry in entries.items() if path.partition("/")[0] not in _RESERVED_NAMES}
    entries |= {
        name: Entry(name, "directory") for name in {parent for path in entries for parent in iter_parents(path)}
    }
    directory.mkdir(parents=True, exist_ok=True)
    reject_name_collisions(entries, directory)
    absent, can_clone = [], True
    with open_directory(directory) as dir_fd:
        with suppress(OSError):  # Some cluster file systems have no locks.
            fcntl.flock(dir_fd, fcntl.LOCK_EX)
        with suppress(OSError):  # It stays while it has a transfer.
            os.rmdir(STAGING_DIR, dir_fd=dir_fd)
        current = {*_remove_outdated(directory, entries, store)}
        for name in sorted(entries.keys() - current):
            raise_if_cancelled()
            if (entry := entries[name]).kind == "directory":
                (directory / name).mkdir()
            elif entry.kind == "link":
                (directory / name).symlink_to(entry.target)
            else:
                try:
                    can_clone = _add_file(entry, f"{directory}/{name}", store, can_clone=can_clone)
                except FileNotFoundError:
                    absent.append(entry)
    return absent


def _remove_outdated(directory: Path, entries: dict[str, Entry], store: DirectoryStore) -> Iterator[str]:
    """Remove what differs from the entries, and yield the paths that stay."""
    pending, outdated, backup_dir = [""], list[Path](), directory / BACKUPS_DIR / secrets.token_hex(4)
    while pending:
        prefix = pending.pop()
        for path in [path for path in (directory / prefix).iterdir() if prefix or path.name not in _RESERVED_NAMES]:
            raise_if_cancelled()
            name, stats = prefix + path.name, path.lstat()
            pending += [f"{name}/"] if stat.S_ISDIR(stats.st_mode) else []
            if name in entries and _is_current(entries[name], path, stats.st_mode, store):
                yield name
            elif stat.S_ISDIR(stats.st_mode):
                outdated.append(path)
            elif not stat.S_ISREG(stats.st_mode):
                path.unlink()
            elif stats.st_nlink == 1 and stats.st_mode & stat.S_IWUSR:  # A person has written it.
                (backup_dir / name).parent.mkdir(parents=True, exist_ok=True)
                path.rename(backup_dir / name)
            else:
                store.unlink(path)
    for path in reversed(outdated):
        path.rmdir()


def _is_current(entry: Entry, path: Path, mode: int, store: DirectoryStore) -> bool:
    if entry.kind == "directory":
        return stat.S_ISDIR(mode)
    if entry.kind == "link":
        return stat.S_ISLNK(mode) and str(path.readlink()) == str(Path(entry.target))
    if not stat.S_ISREG(mode) or (mode ^ entry.mode) & stat.S_IXUSR or (entry.tag and store.find_missing([entry.key])):
        return False
    with suppress(OSError), open_regular_file(path) as file:
        return store.digests.get_digest(file.fileno()) == entry.digest
    return False


def _add_file(entry: Entry, path: str, store: DirectoryStore, *, can_clone: bool) -> bool:
    """Clone or link stored content, and return whether it was cloned. It is copied only if neither is possible."""
    with store.open(entry.key) as content:
        if can_clone:
            with open(path, "xb") as file:
                if try_reflink(content, file.fileno()):
                    _finish_copy(entry, file.fileno(), store)
                    return True
            os.unlink(path)
        if not (os.fstat(content).st_mode ^ entry.mode) & stat.S_IXUSR:
            with suppress(OSError), store.digests.keep_digest(content):
                os.link(store.locate(entry.key), path)
                return False
        with open(path, "xb") as file:
            file.writelines(read_chunks(content))
            file.flush()
            _finish_copy(entry, file.fileno(), store)
    return False


def _finish_copy(entry: Entry, descriptor: int, store: DirectoryStore) -> None:
    os.fchmod(descriptor, entry.mode & ~0o222)
    os.utime(descriptor, ns=(entry.mtime_ns, entry.mtime_ns))
    store.digests.remember(os.fstat(descriptor), entry.digest)

"""Shows a run's files in its run directory, which is only a view for people. No task reads or writes it.

Its files are clones of the site's stored contents, or else hard links to them, so that it takes no space. A write to
such a link damages the stored content, which the store notices before it serves that content again. Where the store
has only the location of a content, such as an output in the workflow's directory, the view has a symbolic link.

The directory itself has the umask and the group of its run, and so decides who may enter. Everything in it has that
group, and the mode that its job gave it, without write access.

A manifest beside the directory records what was put there. Any other file is a person's work, and is never deleted.
"""

from __future__ import annotations

import os
import secrets
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from warrener.core.system.files import try_reflink
from warrener.files.digests import read_chunks
from warrener.files.directory_store import DirectoryStore, reject_name_collisions
from warrener.files.manifest import Entry, Manifest
from warrener.files.patterns import iter_parents
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.locks import lock_if_supported
from warrener.fs.permissions import create_private_directories, get_group, get_umask, set_group
from warrener.fs.safe_io import open_directory, open_regular_file, write_atomically

CHECKPOINTS_DIR = ".checkpoints"
"""The directory in a run directory that has the checkpoints of jobs. It is not a part of the view."""
STAGING_DIR = ".staging"
"""The directory in a run directory that has the unfinished transfers of stage tasks."""
BACKUPS_DIR = ".backups"
"""Receives the files that people have written into a run directory."""
_RESERVED_NAMES = (CHECKPOINTS_DIR, STAGING_DIR, BACKUPS_DIR)


def set_run_directory_access(directory: Path) -> None:
    """Create a run directory unless it exists, and let those read it whom the current umask allows."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    directory.mkdir(mode=0o700, exist_ok=True)
    set_group(str(directory), get_group(directory.parent.stat()))
    with suppress(PermissionError):  # Another user's process has created it, or its file system has no permissions.
        directory.chmod(directory.stat().st_mode & stat.S_ISGID | 0o755 & ~get_umask())


def update_run_directory(directory: Path, files: Manifest, store: DirectoryStore) -> list[Entry]:
    """Make a directory show exactly these files, and return those whose content the store does not have.

    Everything outdated is removed before anything is added, so old and new files are never there together. This blocks
    on disk I/O, and may raise `OSError`.
    """
    entries = {entry.path: entry for entry in files.validate() if entry.kind != "removed"}
    entries = {path: entry for path, entry in entries.items() if path.partition("/")[0] not in _RESERVED_NAMES}
    for name in {parent for path in entries for parent in iter_parents(path)}:
        if name not in entries or entries[name].kind != "directory":
            entries[name] = Entry(name, "directory", 0o755)
    directory.mkdir(parents=True, exist_ok=True)
    reject_name_collisions(entries, directory)
    absent = []
    can_clone = True
    with open_directory(directory) as dir_fd:
        lock_if_supported(dir_fd)
        with suppress(OSError):  # It stays while it has a transfer.
            os.rmdir(STAGING_DIR, dir_fd=dir_fd)
        current = {*_remove_outdated(directory, entries, store)}
        _write_record(directory, files)
        group = os.fstat(dir_fd).st_gid
        for name in sorted(entries.keys() - current):
            raise_if_cancelled()
            entry = entries[name]
            if entry.kind == "directory":
                _add_directory(entry, directory / name, group)
            elif entry.kind == "link":
                (directory / name).symlink_to(entry.target)
            else:
                try:
                    can_clone = _add_file(entry, f"{directory}/{name}", store, group, can_clone=can_clone)
                except FileNotFoundError:
                    absent.append(entry)
    return absent


def refresh_run_directory(directory: Path, store: DirectoryStore) -> None:
    """Make a directory show the same files as before, from where the store has their contents now."""
    if files := _read_record(directory):
        update_run_directory(directory, files, store)


def _get_record_path(directory: Path) -> Path:
    return directory.with_name(f".{directory.name}.manifest")


def _read_record(directory: Path) -> Manifest:
    with suppress(OSError), open_regular_file(_get_record_path(directory)) as file:
        return Manifest.from_bytes(file.read())
    return Manifest()


def _write_record(directory: Path, files: Manifest) -> None:
    if not files:  # Cleaning must work on a full disk.
        _get_record_path(directory).unlink(missing_ok=True)
        return
    with open_directory(directory.parent.resolve()) as dir_fd:
        write_atomically(dir_fd, _get_record_path(directory).name, files.to_bytes())


def _remove_outdated(directory: Path, entries: dict[str, Entry], store: DirectoryStore) -> Iterator[str]:
    """Remove what differs from the entries, and yield the paths that stay."""
    pending = [""]
    outdated = list[Path]()
    backup_dir = directory / BACKUPS_DIR / secrets.token_hex(4)
    shown = _read_record(directory).entries
    while pending:
        prefix = pending.pop()
        for path in [path for path in (directory / prefix).iterdir() if prefix or path.name not in _RESERVED_NAMES]:
            raise_if_cancelled()
            name = prefix + path.name
            stats = path.lstat()
            pending += [f"{name}/"] if stat.S_ISDIR(stats.st_mode) else []
            if name in entries and _is_current(entries[name], path, stats.st_mode, store):
                yield name
            elif stat.S_ISDIR(stats.st_mode):
                outdated.append(path)
            elif not stat.S_ISREG(stats.st_mode):
                path.unlink()
            elif name not in shown or _is_edited(shown[name], path, stats, store):
                create_private_directories((backup_dir / name).parent)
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
    has_copy = store.has_copy(entry.key)
    if not has_copy and (location := store.find_location(entry.key)):
        return stat.S_ISLNK(mode) and os.path.realpath(path) == location
    if not stat.S_ISREG(mode) or mode & 0o555 != _get_file_mode(entry) or (entry.tag and not has_copy):
        return False
    return _has_content(entry, path, store)


def _is_edited(entry: Entry, path: Path, stats: os.stat_result, store: DirectoryStore) -> bool:
    is_untouched = (stats.st_size, stats.st_mtime_ns) == (entry.size_bytes, entry.mtime_ns)
    return not is_untouched and not _has_content(entry, path, store)


def _has_content(entry: Entry, path: Path, store: DirectoryStore) -> bool:
    with suppress(OSError), open_regular_file(path) as file:
        return store.digests.get_digest(file.fileno()) == entry.digest
    return False


def _get_file_mode(entry: Entry) -> int:
    return entry.mode & 0o555 | 0o400


def _add_directory(entry: Entry, path: Path, group: int) -> None:
    path.mkdir(mode=0o700)
    set_group(str(path), group)
    with suppress(PermissionError):  # Some file systems have no permissions.
        path.chmod(entry.mode & 0o755 | 0o700)


def _add_file(entry: Entry, path: str, store: DirectoryStore, group: int, *, can_clone: bool) -> bool:
    """Clone or link stored content, and return whether it was cloned. It is copied only if neither is possible."""
    if not store.has_copy(entry.key) and (location := store.find_location(entry.key)):
        os.symlink(os.path.relpath(location, os.path.realpath(os.path.dirname(path))), path)
        return can_clone
    with store.open(entry.key) as content:
        if can_clone:
            with open(path, "xb", opener=_open_private) as file:
                if try_reflink(content, file.fileno()):
                    _finish_copy(entry, file.fileno(), store, group)
                    return True
            os.unlink(path)
        stored = os.fstat(content)
        if _may_link(entry, stored, group):
            with suppress(OSError), store.digests.keep_digest(content):
                if (stat.S_IMODE(stored.st_mode), stored.st_gid) != (_get_file_mode(entry), group):
                    _set_access(entry, content, group)
                os.link(store.locate(entry.key), path)
                return False
        with open(path, "xb", opener=_open_private) as file:
            file.writelines(read_chunks(content))
            file.flush()
            _finish_copy(entry, file.fileno(), store, group)
    return False


def _may_link(entry: Entry, stored: os.stat_result, group: int) -> bool:
    """Return whether stored content can get an entry's permissions, without changing them in another run directory."""
    if (stored.st_mode ^ entry.mode) & stat.S_IXUSR:
        return False
    return stored.st_nlink == 1 or (stored.st_mode & 0o555, stored.st_gid) == (_get_file_mode(entry), group)


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _set_access(entry: Entry, descriptor: int, group: int) -> None:
    with suppress(OSError):  # This process may not be in the group.
        os.fchown(descriptor, -1, group)
    os.fchmod(descriptor, _get_file_mode(entry))


def _finish_copy(entry: Entry, descriptor: int, store: DirectoryStore, group: int) -> None:
    _set_access(entry, descriptor, group)
    os.utime(descriptor, ns=(entry.mtime_ns, entry.mtime_ns))
    store.digests.remember(os.fstat(descriptor), entry.digest)

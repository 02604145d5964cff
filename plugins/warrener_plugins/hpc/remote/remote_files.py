"""Remote files: the files on a remote host of which the worker has no copy. All functions block on disk I/O.

    remote-files/<sha256>/<token>.<mtime>   a file of a run; each remote link has its own hard link to it
    work/<attempt>/watched                  the inputs that a job uses in place, and their versions before it started

Neither cache eviction nor site cleanup looks at `remote-files`. A file there is trusted while it has the modification
time in its name, and is hashed again otherwise.
"""

from __future__ import annotations

import json
import os
import secrets
import stat
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

from warrener.fs.file_digests import FileDigestStore, wait_for_next_timestamp
from warrener.fs.job_files import (
    JobFile,
    copy_if_identical,
    is_disk_full,
    open_parent,
    set_mode,
    sync_directory,
    sync_file,
)
from warrener.fs.remote_links import RemoteLink
from warrener.fs.safe_io import open_for_append, open_regular_file, read_regular_file
from warrener.targets.base import DiskFullError
from warrener.transfers.local_access import LocalAccess
from warrener.workflows.job_inputs import AbsoluteInputs, match_source_paths, resolve_absolute_inputs

_MAX_RECORD_BYTES = 128 * 1024 * 1024


class RemoteFileStorage:
    """The files of runs below a target's directory `root`, and the users' own files on the same host."""

    def __init__(self, root: Path) -> None:
        self._root, self._directory = root, root / "remote-files"
        self._digests = FileDigestStore(root / "digests")
        self._hash_locks = WeakValueDictionary[Path, Any]()

    def iter_copies(self, sha256: str, size_bytes: int, token: str = "") -> Iterator[Path]:
        """Yield the intact copies of a file, starting with that of `token`."""
        try:
            paths = sorted((self._directory / sha256).glob("[!.]*"), key=lambda path: path.stem != token)
        except OSError:
            return
        for path in paths:
            with suppress(OSError):
                stats = path.lstat()
                if stats.st_size == size_bytes and (
                    path.suffix == f".{stats.st_mtime_ns}" or self._hash(path) == sha256
                ):
                    yield path

    def locate(self, link: RemoteLink) -> str | None:
        """Return the path of a remote file, or None if it was deleted or modified."""
        return next(map(str, self.iter_copies(link.sha256, link.size_bytes, link.token)), None)

    def keep(self, link: RemoteLink, source: str, *, copy: bool) -> bool:
        """Keep a file under a link's token, and return whether its content was available. Raises `OSError`."""
        try:
            return self._keep(link, source, copy=copy)
        except OSError as error:
            if is_disk_full(error):
                raise DiskFullError(f"cannot write to {self._directory}: {error.strerror}") from error
            raise

    def _keep(self, link: RemoteLink, source: str, *, copy: bool) -> bool:
        for path in self.iter_copies(link.sha256, link.size_bytes, link.token):
            if path.stem == link.token or self._add(link, path, copy=False):
                return True
        # An output with several names may be a file of the user, which jobs must not be able to modify.
        return bool(source) and self._add(link, Path(source), copy=copy or os.lstat(source).st_nlink > 1)

    def _add(self, link: RemoteLink, source: Path, *, copy: bool) -> bool:
        directory = self._directory / link.sha256
        file = JobFile(f".{link.token}.{secrets.token_hex(4)}", "file", link.mode, link.size_bytes, link.sha256)
        self._directory.mkdir(mode=0o700, exist_ok=True)
        directory.mkdir(exist_ok=True)
        pending = directory / file.name
        try:
            if (copy or not try_link(source, pending)) and not copy_if_identical(
                source.parent, source.name, directory, file
            ):
                return False
            if source.parent != directory:
                set_mode(directory, file)
            sync_file(directory, file.name)
            wait_for_next_timestamp(stats := pending.lstat())
            pending.rename(directory / f"{link.token}.{stats.st_mtime_ns}")
            sync_directory(directory, ".")
        finally:
            pending.unlink(missing_ok=True)
        return True

    def release(self, links: Sequence[RemoteLink]) -> None:
        """Delete the files that are kept for these links."""
        for link in links:
            directory = self._directory / link.sha256
            for path in [*directory.glob(f"*{link.token}.*")]:
                path.unlink(missing_ok=True)
            with suppress(OSError):
                directory.rmdir()

    def inspect_inputs(self, query: Mapping[str, Any], digest: str, watch: str | None) -> list[tuple[JobFile, str]]:
        """See `RemoteFileTarget.inspect_inputs`."""
        names, access = AbsoluteInputs(query["declared"], query["named"]), self._get_access(query["roots"])
        found = []
        for file, path, *_ in resolve_absolute_inputs(names, access, query["host"]):
            stats = path.stat()
            if watch is not None and (file.kind == "file" or query.get("are_copies")):
                watch_input(Path(watch).parent, file.name, Path(file.name), stats)
            if file.kind != "file":
                found.append((file, ""))
                continue
            content = self._hash(path) if digest == "sha256" else f"{stats.st_size} {stats.st_mtime_ns}"
            found.append((file._replace(sha256=content), f"{_get_version(stats)} {stats.st_ctime_ns}"))
        return found

    def match_paths(self, pattern: str, roots: Sequence[str] | None) -> list[str]:
        """See `RemoteFileTarget.match_paths`."""
        access = self._get_access(roots)
        access.resolve(pattern.partition("*")[0].rpartition("/")[0] or "/")
        for path in (paths := match_source_paths(Path("/"), pattern)):
            access.resolve(path)
        return paths

    def _get_access(self, roots: Sequence[str] | None) -> LocalAccess:
        if roots is None:
            return LocalAccess(trusts_workflows=True)
        return LocalAccess(tuple(map(Path, roots)), forbidden=(self._root.resolve(),), setting="WARRENER_STAGE_SFTP")

    def _hash(self, path: Path) -> str:
        with self._hash_locks.setdefault(path, threading.Lock()), open_regular_file(path) as file:
            return self._digests.get_digest(file)


def try_link(source: Path, to: Path) -> bool:
    """Create a hard link, and return whether that was possible."""
    try:
        os.link(source, to, follow_symlinks=False)
    except OSError:
        return False
    return True


def watch_input(attempt: Path, name: str, path: Path, stats: os.stat_result) -> None:
    """Record that an attempt's input `name` is the file at `path`, which must keep this status."""
    with (
        open_parent(attempt, "watched", create=True) as dir_fd,
        os.fdopen(open_for_append("watched", dir_fd=dir_fd), "w") as record,
    ):
        record.write(json.dumps([name, str(path), _get_watched_version(path, stats)]) + "\n")


def list_changed_inputs(attempt: Path) -> list[str]:
    """Return the names of an attempt's watched inputs that have been modified or deleted, and of new entries."""
    try:
        lines = read_regular_file(attempt / "watched", _MAX_RECORD_BYTES).splitlines()
    except FileNotFoundError:
        return []
    watched = {name: (Path(path), version) for name, path, version in map(json.loads, lines)}
    changed = []
    for name, (path, old) in watched.items():
        if not path.exists():
            changed.append(name)
        elif (new := _get_watched_version(path, path.stat())) != old:
            added = {*new.split("/")} - {"", *old.split("/")} if path.is_dir() else ()
            changed.append(f"{name}/{min(added)}" if added else name)
    return changed


def _get_watched_version(path: Path, stats: os.stat_result) -> str:
    if stat.S_ISDIR(stats.st_mode):  # A lock file or a Python import would change its modification time.
        return "/".join(sorted(child.name for child in path.iterdir() if child.name != "__pycache__"))
    return _get_version(stats)


def _get_version(stats: os.stat_result) -> str:
    return f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns}"

"""A store of contents in a directory, which also gives them to jobs as regular files.

    <root>/<first two characters>/<key>        the content
    <root>/<first two characters>/<key>.at/    symbolic links to its *locations*: files of the user that had it
    <root>/incoming/                           content that has not been verified yet

The store keeps no copy of what a job has written in the workflow's directory, and need not keep one of a published
result. It records only their locations. A location counts while the file there still has the content.

Nothing in the directory is trusted. Content is verified before each use, which reads it only if its stamp has
changed (see `digests.py`). Content that does not match its key is deleted, and is then missing like any other.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
import secrets
import shutil
import stat
import tempfile
import time
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn

from warrener.core.system.files import try_copy_range, try_reflink
from warrener.files.digests import MIN_REMEMBERED_BYTES, DigestCache, get_stamp, read_chunks
from warrener.files.manifest import KEY_PATTERN, Entry
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.overlap import meanwhile
from warrener.fs.safe_io import fsync_path, open_regular_fd, open_resolved_fd

_LOCATIONS_SUFFIX = ".at"
_LINKED_COPY_PATTERN = re.compile(rf"{KEY_PATTERN.pattern}\.[0-7]+\.-?\d+")
_COPY_STEP_BYTES = 8 * 1024 * 1024
_RENEWAL_AGE_S = 1.0
_MAX_SINGLE_SYNCS = 1_000
_deferred_syncs = ContextVar[set[str] | None]("deferred_syncs", default=None)


class StoredContent(NamedTuple):
    """One content of a store. `stored_at_s` is the Unix time at which it was last stored or linked.

    `size_bytes` is the space that it takes, which is 0 if the store has only its locations.
    """

    key: str
    size_bytes: int
    stored_at_s: float


class DigestMismatchError(OSError):
    """Content does not have the digest that it should have."""


class DirectoryStore:
    """The contents of one project on one file system. All methods block on disk I/O, and may raise `OSError`."""

    def __init__(self, root: Path, digests: DigestCache) -> None:
        self.root = root
        self.digests = digests
        self.incoming_dir = root / "incoming"

    def get_path(self, key: str) -> Path:
        """Return where a content can be read: the store's copy, or else a location. The former if there is neither."""
        path = self.locate(key)
        return Path(path if os.access(path, os.F_OK) else self.find_location(key) or path)

    def locate(self, key: str) -> str:
        """Return the path of the store's own copy of a content. Raise `OSError` if the key is malformed."""
        if not KEY_PATTERN.fullmatch(key):
            raise OSError(f"{key[:100]!r} is not the key of any content")
        return f"{self.root}/{key[:2]}/{key}"

    def has_copy(self, key: str) -> bool:
        """Return whether the store has its own copy of a content. This does not verify it."""
        return os.access(self.locate(key), os.F_OK)

    def find_location(self, key: str) -> str | None:
        """Return the real path of a file of the user that has a content now, if one is known."""
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(self.locate(key) + _LOCATIONS_SUFFIX) as links:
            for link in links:
                path = os.path.realpath(link.path)
                with suppress(OSError), open_resolved_fd(path) as file:
                    if not path.startswith(f"{self._real_root}/") and self.digests.get_digest(file) == key[:64]:
                        return path
        return None

    def add_location(self, key: str, real_path: str) -> None:
        """Record that a file of the user has a content."""
        directory = f"{self._real_root}/{key[:2]}/{os.path.basename(self.locate(key))}{_LOCATIONS_SUFFIX}"
        target = os.path.relpath(real_path, directory)  # The store and the file usually move together.
        link = f"{directory}/{hashlib.sha256(os.fsencode(target)).hexdigest()[:16]}"
        if not os.path.islink(link):
            _create_parent(directory)
            _create_parent(link)
            with suppress(FileExistsError):
                os.symlink(target, link)

    def delete_at_locations(self, keys: Iterable[str]) -> None:
        """Delete the files of the user that have some contents, which must be those of temporary outputs."""
        for key in keys:
            while location := self.find_location(key):
                os.unlink(location)

    def free_copy(self, key: str) -> None:
        """Delete the store's own copy of a content, provided that a location has it."""
        if location := self.find_location(key):
            fsync_path(location)
            Path(self.locate(key)).unlink(missing_ok=True)

    @property
    def _real_root(self) -> str:
        return os.path.realpath(self.root)

    def find_missing(self, keys: Iterable[str]) -> set[str]:
        """Return the keys that the store does not have. This does not verify its own copies."""
        return {key for key in keys if not (self.has_copy(key) or self.find_location(key))}

    @contextmanager
    def open(self, key: str) -> Iterator[int]:
        """Yield a descriptor of verified content. Raise `FileNotFoundError` if it is missing or was damaged."""
        with self._open_unverified(key) as descriptor:
            if self.digests.get_digest(descriptor, is_final=True) != key[:64]:
                self._reject_damaged(key)
            yield descriptor

    def read(self, key: str) -> bytes:
        """Return verified content, with the same errors as `open`."""
        with self.open(key) as descriptor:
            return b"".join(read_chunks(descriptor))

    def list_contents(self) -> Iterator[StoredContent]:
        """Yield everything that the store has, or has had at a location."""
        for shard in self.root.glob("??"):
            found: dict[str, StoredContent] = {}
            for path in shard.iterdir():
                if _LINKED_COPY_PATTERN.fullmatch(path.name):
                    continue
                with suppress(FileNotFoundError):
                    stats = path.lstat()
                    key = path.name.partition(".")[0]
                    _, size_bytes, at_s = found.get(key, (key, 0, 0.0))
                    size_bytes += stats.st_size if stat.S_ISREG(stats.st_mode) else 0
                    found[key] = StoredContent(key, size_bytes, max(at_s, stats.st_ctime))
            yield from (content for content in found.values() if KEY_PATTERN.fullmatch(content.key))

    def list_linked_copies(self) -> list[Path]:
        """Return the files `<key>.<mode>.<time>`, to which version 0.2 linked large inputs. Nothing reads them now."""
        return [path for path in self.root.glob("??/*.*.*") if _LINKED_COPY_PATTERN.fullmatch(path.name)]

    def delete(self, keys: Iterable[str]) -> None:
        """Delete contents and forget their locations. The files there stay, and so do those that jobs have got."""
        for path in map(self.locate, keys):
            Path(path).unlink(missing_ok=True)
            shutil.rmtree(path + _LOCATIONS_SUFFIX, ignore_errors=True)

    def add_bytes(self, data: bytes) -> str:
        """Store a small content, such as a manifest, and return its key."""
        key = hashlib.sha256(data).hexdigest()
        self.receive(key, [data])
        return key

    def add_missing(self, contents: Mapping[str, bytes]) -> None:
        """Store those of some contents, by key, that the store lacks, and `sync` all of them."""
        for key, data in contents.items():
            if not self.has_copy(key):
                self.receive(key, [data])
        self.sync(contents)

    def receive(self, key: str, chunks: Iterable[bytes]) -> None:
        """Store content once it is complete. Raise `DigestMismatchError` if it does not match its key."""
        with self._create(self.locate(key), key) as descriptor:
            _write_verified(chunks, descriptor, key)

    def add_copy(self, entry: Entry, source: int) -> None:
        """Store a clone or a copy of an open file. Raise `DigestMismatchError` if it is not the entry's content."""
        with self._create(self.locate(entry.key), entry.key) as descriptor:
            copy_content(source, descriptor, entry, self.digests)

    def adopt(self, key: str, path: Path | str) -> None:
        """Move a file into the store. It must be on the same file system, and no process may still write to it.

        Raises:
            DigestMismatchError: If it does not match its key. The file is then deleted.
        """
        with open_regular_fd(path) as file:
            if self.digests.get_digest(file, is_final=True) != key[:64]:
                os.unlink(path)
                raise DigestMismatchError("its content does not have the expected digest")
            self._install(file, path, self.locate(key), key)

    def get_incoming_path(self, name: str) -> Path:
        """Return a path at which content can be assembled for `adopt`. The collector removes abandoned files there."""
        self.incoming_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        return self.incoming_dir / name

    def sync(self, keys: Iterable[str]) -> None:
        """Flush contents to disk, so that they survive a power failure, and make the collector count them as new."""
        sync_files(self.renew(keys))

    def renew(self, keys: Iterable[str]) -> set[str]:
        """Make the collector count contents as new, and return the paths that stand for them in the store."""
        paths = set[str]()
        for key in {*keys}:
            path = self.locate(key)
            with suppress(OSError):
                if not self.has_copy(key):
                    path += _LOCATIONS_SUFFIX
                    os.utime(path)
                elif time.time() - (stats := os.lstat(path)).st_ctime > _RENEWAL_AGE_S:
                    with open_regular_fd(path) as file, self.digests.keep_digest(file):
                        os.fchmod(file, stat.S_IMODE(stats.st_mode))
            paths.add(path)
        return paths

    def check_out(self, entry: Entry, path: Path | str) -> None:
        """Create a clone or a copy of an entry's content, with its mode and time. The errors are those of `copy`."""
        with _create_file(path) as descriptor:
            self.copy(entry, descriptor)

    def copy(self, entry: Entry, target: int) -> None:
        """Give an empty file an entry's content, mode and time. The content comes from its `source`, or the store.

        Raises:
            FileNotFoundError: If the content is missing or was damaged.
            DigestMismatchError: If the source has changed since it was hashed.
        """
        with open_regular_fd(entry.source) if entry.source else self._open_unverified(entry.key) as origin:
            try:
                copy_content(origin, target, entry, self.digests)
            except DigestMismatchError:
                if entry.source:
                    raise
                self._reject_damaged(entry.key)

    def unlink(self, path: Path) -> None:
        """Remove a hard link to the store's copy of a content, without making its next user verify that again."""
        with suppress(OSError), open_regular_fd(path) as file, self.digests.keep_digest(file):
            os.unlink(path)

    def _open_unverified(self, key: str) -> AbstractContextManager[int]:
        try:
            return open_regular_fd(self.locate(key))
        except FileNotFoundError:
            if (location := self.find_location(key)) is None:
                raise
            return open_resolved_fd(location)

    def _reject_damaged(self, key: str) -> NoReturn:
        Path(self.locate(key)).unlink(missing_ok=True)
        raise FileNotFoundError(f"the stored content {key} was damaged")

    @contextmanager
    def _create(self, path: str, key: str) -> Iterator[int]:
        temporary = f"{self.incoming_dir}/{secrets.token_hex(16)}"
        _create_parent(temporary)
        with _create_file(temporary) as descriptor:
            yield descriptor
            self._install(descriptor, temporary, path, key)

    def _install(self, descriptor: int, temporary: Path | str, path: str, key: str) -> None:
        """Rename a verified file to its place. This replaces an earlier copy, which may have been damaged."""
        stats = os.fstat(descriptor)
        os.fchmod(descriptor, stat.S_IMODE(stats.st_mode) & 0o111 | 0o444)
        if stats.st_size >= MIN_REMEMBERED_BYTES:
            fsync_path(temporary)  # After a power failure, the remembered digest must not describe unwritten data.
        _create_parent(path)
        with self.digests.keep_digest(descriptor, key[:64]):
            os.rename(temporary, path)


@contextmanager
def sync_together() -> Iterator[None]:
    """Delay the work of `sync_files` until the end of a block, so that the files share their waits for the disk."""
    paths = set[str]()
    token = _deferred_syncs.set(paths)
    try:
        yield
    finally:
        _deferred_syncs.reset(token)
    sync_files(paths)


def sync_files(paths: Collection[str]) -> None:
    """Flush some files and their directories to disk, as far as they exist."""
    if (deferred := _deferred_syncs.get()) is not None:
        deferred.update(paths)
        return
    if len(paths) > _MAX_SINGLE_SYNCS:
        os.sync()
        return
    for path in (*paths, *{path.rpartition("/")[0] for path in paths}):
        with suppress(FileNotFoundError):
            fsync_path(path)


def _create_parent(path: str) -> None:
    parent = path.rpartition("/")[0]
    if not os.access(parent, os.F_OK):
        os.makedirs(parent, 0o700, exist_ok=True)


def copy_content(source: int, target: int, entry: Entry, digests: DigestCache) -> None:
    """Clone or copy an open file into an empty one, and give that the entry's mode and time.

    Raises:
        DigestMismatchError: If the file does not have the entry's content.
    """
    if entry.size_bytes < MIN_REMEMBERED_BYTES:  # It has to be read anyway.
        _write_verified(read_chunks(source), target, entry.digest, entry.path)
    else:
        before = get_stamp(os.fstat(source))
        if digests.find(os.fstat(source)) not in (None, entry.digest):
            raise DigestMismatchError(f"{entry.path} changed while it was copied")
        with meanwhile(partial(_clone_or_copy, source, target), entry.size_bytes):
            is_intact = digests.get_digest(source) == entry.digest
        if is_intact and get_stamp(os.fstat(source)) != before:  # A new link or mode also changes the stamp.
            is_intact = digests.get_digest(target, is_final=True) == entry.digest
        if not is_intact:
            raise DigestMismatchError(f"{entry.path} changed while it was copied")
    os.fchmod(target, entry.mode)
    os.utime(target, ns=(entry.mtime_ns, entry.mtime_ns))


def _clone_or_copy(source: int, target: int) -> None:
    if try_reflink(source, target):
        return
    size_bytes = os.fstat(source).st_size
    for offset, end in _iter_data_ranges(source, size_bytes):
        while offset < end:
            raise_if_cancelled()
            step_bytes = min(end - offset, _COPY_STEP_BYTES)
            copied_bytes = try_copy_range(source, target, offset, step_bytes)
            copied_bytes = copied_bytes or os.pwrite(target, os.pread(source, step_bytes, offset), offset)
            if not copied_bytes:  # The file has shrunk, which its stamp shows.
                return
            offset += copied_bytes  # noqa: PLW2901
    os.ftruncate(target, size_bytes)


def _iter_data_ranges(descriptor: int, size_bytes: int) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each part of a file that is not a hole."""
    end = 0
    while end < size_bytes:
        try:
            start = os.lseek(descriptor, end, os.SEEK_DATA)
            end = os.lseek(descriptor, start, os.SEEK_HOLE)
        except OSError as error:
            if error.errno != errno.ENXIO:  # The file system knows no holes.
                yield end, size_bytes
            return
        yield start, end


def _write_verified(chunks: Iterable[bytes], descriptor: int, key: str, name: str = "") -> None:
    digest = hashlib.sha256()
    offset = 0
    rest = memoryview(b"")
    for chunk in filter(None, chunks):
        digest.update(chunk)
        end = offset + len(chunk)
        rest = memoryview(chunk)
        while rest and (chunk[0] or chunk.count(0) < len(chunk)):  # A sparse file keeps its holes.
            rest = rest[os.pwrite(descriptor, rest, end - len(rest)) :]
        offset = end
    if rest:  # The file ends with a hole.
        os.ftruncate(descriptor, offset)
    if digest.hexdigest() != key[:64]:
        raise DigestMismatchError(f"{name} changed while it was copied" if name else f"the content {key} is damaged")


@contextmanager
def _create_file(path: Path | str) -> Iterator[int]:
    """Yield a descriptor of a new file, which is removed if the block raises an exception."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        yield descriptor
    except BaseException:
        Path(path).unlink(missing_ok=True)
        raise
    finally:
        os.close(descriptor)


def can_clone(source: Path | str, directory: Path | str) -> bool:
    """Return whether a copy of a file in a directory would share its blocks."""
    with suppress(OSError), open_regular_fd(source) as original, tempfile.TemporaryFile(dir=directory) as probe:
        return try_reflink(original, probe.fileno())
    return False


def fold_path(path: str) -> str:
    """Return a text that is equal for paths that differ only in case, or in the encoding of their accents."""
    return unicodedata.normalize("NFD", path).casefold()


def reject_name_collisions(paths: Iterable[str], directory: Path | str) -> None:
    """Raise `OSError` if a directory, which need not exist, cannot keep relative paths or their parents apart."""
    spellings: dict[str, str] = {}
    for path in paths:
        name = path
        while name and (other := spellings.get(folded := fold_path(name))) != name:
            if other is not None:
                if not _ignores_case(Path(directory)):
                    return
                raise OSError(
                    f"{other} and {name} would be the same file in {directory}, whose file system ignores case; "
                    "rename one of them, or use a case-sensitive volume"
                )
            spellings[folded], name = name, name.rpartition("/")[0]


def _ignores_case(directory: Path) -> bool:
    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(prefix=".warrener-", dir=directory) as probe:
        return os.path.lexists(directory / Path(probe.name).name.upper())

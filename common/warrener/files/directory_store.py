"""A store of contents in a directory, which also gives them to jobs as regular files.

    <root>/<first two characters>/<key>                  the content
    <root>/<first two characters>/<key>.<mode>.<mtime>   a copy of large content, for links that need other metadata
    <root>/incoming/                                     content that has not been verified yet

Nothing in the directory is trusted. Small content is verified whenever it is copied. Large content is verified whenever
its change time has moved (see `digests.py`), because jobs get it as a hard link and could write to it. Content that
does not match its key is deleted, and is then missing like any other.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import stat
import tempfile
import time
import unicodedata
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from warrener.core.system import try_reflink
from warrener.files.digests import DigestCache, get_signature, lock, read_chunks
from warrener.files.manifest import KEY_PATTERN, Entry
from warrener.fs.safe_io import fsync_path, open_regular_fd

MIN_LINKED_BYTES = 16 * 1024 * 1024
"""The size from which a job gets a hard link instead of a copy, unless the file system can clone files."""

_RENEWAL_AGE_S = 1.0
_MAX_SINGLE_SYNCS = 1_000


class StoredContent(NamedTuple):
    """One content of a store. `stored_at_s` is the Unix time at which it was last stored or linked."""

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
        """Return where the content with a key is kept. Raise `OSError` if the key is malformed."""
        return Path(self.locate(key))

    def locate(self, key: str) -> str:
        """Return the result of `get_path` as a string, which is much faster."""
        if not KEY_PATTERN.fullmatch(key):
            raise OSError(f"{key[:100]!r} is not the key of any content")
        return f"{self.root}/{key[:2]}/{key}"

    def find_missing(self, keys: Iterable[str]) -> set[str]:
        """Return the keys that the store does not have. This does not verify the others."""
        return {key for key in keys if not os.access(self.locate(key), os.F_OK)}

    def open(self, key: str) -> AbstractContextManager[int]:
        """Yield a descriptor of verified content. Raise `FileNotFoundError` if it is missing or was damaged."""
        return self._open_verified(self.locate(key), key)

    def read(self, key: str) -> bytes:
        """Return verified content, with the same errors as `open`."""
        path = self.locate(key)
        with open_regular_fd(path) as descriptor:
            if os.fstat(descriptor).st_size >= MIN_LINKED_BYTES:  # A damaged file may not fit into memory.
                self._verify(path, key, self.digests.get_digest(descriptor, is_final=True))
            data = b"".join(read_chunks(descriptor))
        self._verify(path, key, hashlib.sha256(data).hexdigest())
        return data

    def list_contents(self) -> Iterator[StoredContent]:
        """Yield everything that the store has. The size of a content includes its copies."""
        for shard in self.root.glob("??"):
            found: dict[str, StoredContent] = {}
            for path in shard.iterdir():
                with suppress(FileNotFoundError):
                    stats = path.lstat()
                    key = path.name.partition(".")[0]
                    _, size_bytes, at_s = found.get(key, (key, 0, 0.0))
                    found[key] = StoredContent(key, size_bytes + stats.st_size, max(at_s, stats.st_ctime))
            yield from (content for content in found.values() if KEY_PATTERN.fullmatch(content.key))

    def delete(self, keys: Iterable[str]) -> None:
        """Delete contents, if they exist. Jobs keep the files that they already have."""
        for path in map(self.get_path, keys):
            try:
                has_copies = path.lstat().st_size >= MIN_LINKED_BYTES
            except FileNotFoundError:
                has_copies = True
            for copy in (path, *(path.parent.glob(f"{path.name}.*") if has_copies else ())):
                copy.unlink(missing_ok=True)

    def add_bytes(self, data: bytes) -> str:
        """Store a small content, such as a manifest, and return its key."""
        key = hashlib.sha256(data).hexdigest()
        self.receive(key, [data])
        return key

    def add_missing(self, contents: Mapping[str, bytes]) -> None:
        """Store those of some contents, by key, that the store lacks, and `sync` all of them."""
        for key in self.find_missing(contents):
            self.receive(key, [contents[key]])
        self.sync(contents)

    def receive(self, key: str, chunks: Iterable[bytes]) -> None:
        """Store content once it is complete. Raise `DigestMismatchError` if it does not match its key."""
        with self._create(self.locate(key), key) as descriptor:
            _write_verified(chunks, descriptor, key)
            # Stored Python values have this mode and time. A link with any other would need a copy of the content.
            os.fchmod(descriptor, 0o444)
            os.utime(descriptor, ns=(0, 0))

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
        paths = {*map(self.locate, keys)}
        for path in paths:
            with suppress(OSError):
                if time.time() - (stats := os.lstat(path)).st_ctime > _RENEWAL_AGE_S:
                    with open_regular_fd(path) as file, self.digests.keep_digest(file):
                        os.fchmod(file, stat.S_IMODE(stats.st_mode))
        if len(paths) > _MAX_SINGLE_SYNCS:
            os.sync()
            return
        for path in (*paths, *{path.rpartition("/")[0] for path in paths}):
            with suppress(FileNotFoundError):
                fsync_path(path)

    def check_out(self, entry: Entry, path: Path | str, *, may_link: bool) -> bool:
        """Create a regular file with an entry's content, mode and time, and return whether it is a hard link.

        The content comes from the store, or from the entry's `source`. The user's file is linked only if this process
        cannot write to it.

        Raises:
            FileNotFoundError: If the content is missing or was damaged.
            DigestMismatchError: If the source has changed since it was hashed.
        """
        may_link &= entry.size_bytes >= MIN_LINKED_BYTES
        with open_regular_fd(entry.source or self.locate(entry.key)) as origin:
            try:
                if may_link and not _can_clone(origin, path) and self._link(entry, origin, Path(path)):
                    return True
                with _create_file(path) as descriptor:
                    copy_content(origin, descriptor, entry, self.digests)
            except DigestMismatchError:
                if entry.source:
                    raise
                self.delete([entry.key])
                raise FileNotFoundError(f"the stored content of {entry.path} was damaged") from None
        return False

    def link(self, path: Path, new: Path) -> None:
        """Add another hard link to one from `check_out`, without making the next user of its content verify that."""
        with open_regular_fd(path) as file, self.digests.keep_digest(file):
            os.link(path, new)

    def unlink(self, path: Path) -> None:
        """Remove a hard link from `check_out`, without making the next user of its content verify that again."""
        with suppress(OSError), open_regular_fd(path) as file, self.digests.keep_digest(file):
            os.unlink(path)

    def _link(self, entry: Entry, origin: int, path: Path) -> bool:
        is_protected = entry.source and not os.access(entry.source, os.W_OK)
        if is_protected and self._try_link(Path(entry.source), entry, path):
            return True
        stored = self.get_path(entry.key)
        copy = stored.with_name(f"{entry.key}.{entry.mode:o}.{entry.mtime_ns}")
        with lock(stored):
            if any(self._try_link(candidate, entry, path) for candidate in (stored, copy)):
                return True
            new = copy if os.path.lexists(stored) else stored
            if _has_metadata(stored, entry) or _has_metadata(copy, entry):
                return False  # This file system has no hard links.
            with self._create(str(new), entry.key) as descriptor:
                copy_content(origin, descriptor, entry, self.digests)
            return self._try_link(new, entry, path)

    def _try_link(self, original: Path, entry: Entry, path: Path) -> bool:
        if not _has_metadata(original, entry):
            return False
        with suppress(OSError), self._open_verified(str(original), entry.key) as descriptor:
            with self.digests.keep_digest(descriptor):
                os.link(original, path)
            if os.path.samestat(path.lstat(), os.fstat(descriptor)):
                return True
            os.unlink(path)  # The original was replaced in the meantime.
        return False

    @contextmanager
    def _open_verified(self, path: str, key: str) -> Iterator[int]:
        with open_regular_fd(path) as descriptor:
            self._verify(path, key, self.digests.get_digest(descriptor, is_final=True))
            yield descriptor

    def _verify(self, path: str, key: str, digest: str) -> None:
        if digest != key[:64]:
            if Path(path).parent.parent == self.root:
                Path(path).unlink(missing_ok=True)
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
        if stats.st_size < MIN_LINKED_BYTES:
            os.fchmod(descriptor, stat.S_IMODE(stats.st_mode) & 0o111 | 0o444)
        else:
            fsync_path(temporary)  # After a power failure, the remembered digest must not describe unwritten data.
        _create_parent(path)
        with self.digests.keep_digest(descriptor, key[:64]):
            os.rename(temporary, path)


def _create_parent(path: str) -> None:
    parent = path.rpartition("/")[0]
    if not os.access(parent, os.F_OK):
        os.makedirs(parent, 0o700, exist_ok=True)


def copy_content(source: int, target: int, entry: Entry, digests: DigestCache) -> None:
    """Clone or copy an open file into an empty one, and give that the entry's mode and time.

    Raises:
        DigestMismatchError: If the file does not have the entry's content.
    """
    before = entry.size_bytes >= MIN_LINKED_BYTES and get_signature(os.fstat(source))
    if before and try_reflink(source, target):
        if digests.get_digest(source) != entry.digest or (
            get_signature(os.fstat(source)) != before and digests.get_digest(target, is_final=True) != entry.digest
        ):
            raise DigestMismatchError(f"{entry.path} changed while it was copied")
    else:
        _write_verified(read_chunks(source), target, entry.digest, entry.path)
    os.fchmod(target, entry.mode)
    os.utime(target, ns=(entry.mtime_ns, entry.mtime_ns))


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


def _can_clone(source: int, path: Path | str) -> bool:
    with _create_file(path) as descriptor:
        os.unlink(path)
        return try_reflink(source, descriptor)


def _has_metadata(path: Path, entry: Entry) -> bool:
    try:
        stats = path.lstat()
    except OSError:
        return False
    return (stats.st_mode & 0o777, stats.st_mtime_ns, stats.st_size) == (entry.mode, entry.mtime_ns, entry.size_bytes)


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

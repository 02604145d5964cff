"""The files in which large values are stored.

A stored value is a directory `.values/<digest>/` with a single entry. The digest covers the content, and the directory
appears by one rename and never changes afterwards, so a reference always means the same content. The worker stores
these directories like any other output of the task.

A reference is `{"$type": "stored", "value": <digest>, "format": …}`. The formats are `lines` (a list with one encoded
item on each line), `json` (one encoded value), `text`, `bytes`, `pickle`, the `arrays.FORMATS`, and `file` for
a file or directory from a task's private directory.

`"nested": true` means that the content has references of its own.

`"has_pickle": true` means that there is a pickle in the content, or in a value to which that refers.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import IO, TYPE_CHECKING, Any

from warrener.sdk.encoding import CONTENT_FILE, TAG, VALUE, VALUES_DIR, SerializationError, get_digest, iter_references

if TYPE_CHECKING:
    from hashlib import _Hash

CHUNK_BYTES = 1024 * 1024
_REFERENCE_PATTERN = re.compile(rb'\{"\$type": ?"stored",[^{}]*\}')
"""Matches the references in JSON text. It cannot match inside a string, where quotes are escaped."""
_FICLONE = 0x40049409

Writer = Callable[[IO[bytes]], object]


class MissingValueError(SerializationError):
    """The file of a stored value does not exist."""


def build_reference(digest: str, value_format: str, **details: Any) -> dict[str, Any]:
    """Return the reference to a stored value. Details that are false are omitted."""
    return {TAG: "stored", VALUE: digest, "format": value_format, **{k: v for k, v in details.items() if v}}


class ConstantStore:
    """Collects the large constants of a workflow in memory, until they become part of its code package."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        """The content of each file, by its path in the package."""

    def write(self, writer: Writer) -> str:
        """Store what `writer` writes to the file that it is given, and return the digest."""
        buffer = io.BytesIO()
        writer(buffer)
        digest = _sha256(buffer.getbuffer()).hexdigest()
        self.files[f"{VALUES_DIR}/{digest}/{CONTENT_FILE}"] = buffer.getvalue()
        return digest


class ValueStore:
    """The stored values in a directory.

    Args:
        directory: The `.values` directory, which is created when it is needed.
        fallbacks: Other such directories that are only read, such as the one in the code package.
    """

    def __init__(self, directory: str | os.PathLike[str], fallbacks: Sequence[str | os.PathLike[str]] = ()) -> None:
        self.directory = os.path.abspath(directory)
        self._search_path = [self.directory, *map(os.path.abspath, fallbacks)]

    def contains(self, digest: str) -> bool:
        """Return whether the store's own directory has a value."""
        path = os.path.join(self.directory, digest)
        return os.path.isdir(path) and bool(os.listdir(path))

    def locate(self, reference: dict[str, Any]) -> str:
        """Return the path of a stored value's file. Raises `MissingValueError` if it does not exist."""
        digest = get_digest(reference)
        name = get_entry_name(reference)
        for directory in map(os.path.realpath, self._search_path):
            path = os.path.join(directory, digest, name)
            if os.path.exists(path):
                return path
        raise MissingValueError(
            f"the stored value {digest[:12]} is not in {self.directory}; if the run's files were cleaned up, "
            "rerun the task that returned the value"
        )

    def write(self, writer: Writer) -> str:
        """Store what `writer` writes to the file that it is given, and return the digest."""
        with self.create_staging_dir() as staging:
            path = os.path.join(staging, CONTENT_FILE)
            with open(path, "wb") as file:
                writer(file)
            return self.commit(staging, hash_file(path))

    def add_path(self, path: str, *, link: bool) -> dict[str, Any]:
        """Store a file or a directory tree, and return its reference.

        Args:
            path: An absolute path.
            link: Whether the files may be hard-linked instead of copied, because nobody will modify the originals.
        """
        name = os.path.basename(path)
        with self.create_staging_dir() as staging:
            stored = os.path.join(staging, name)
            copy_tree(path, stored, link=link)
            return build_reference(self.commit(staging, hash_tree(stored)), "file", name=name)

    @contextlib.contextmanager
    def create_staging_dir(self) -> Iterator[str]:
        """Yield an empty directory for `commit`. It is removed if it has not been committed."""
        staging = os.path.join(self.directory, f".new-{os.urandom(8).hex()}")
        os.makedirs(staging)
        try:
            yield staging
        finally:
            if os.path.exists(staging):
                import shutil

                shutil.rmtree(staging, ignore_errors=True)

    def commit(self, staging: str, digest: str) -> str:
        """Make the files of a staging directory read-only, publish it under a digest, and return the digest."""
        target = os.path.join(self.directory, digest)
        if self.contains(digest):
            return digest
        for parent, _, names in os.walk(staging):
            for path in (os.path.join(parent, name) for name in names):
                status = os.stat(path)
                if status.st_nlink == 1:
                    os.chmod(path, status.st_mode & 0o555)
        try:
            os.rename(staging, target)
        except OSError:
            if not os.path.isdir(target):  # Otherwise another task has just stored the same value.
                raise
        return digest


def get_entry_name(reference: dict[str, Any]) -> str:
    """Return the validated name of the single entry in a stored value's directory."""
    name = reference.get("name", CONTENT_FILE)
    if not isinstance(name, str) or name in ("", ".", "..") or "/" in name or "\0" in name:
        raise SerializationError("a reference to a stored value is damaged")
    return name


def iter_all_references(node: Any, open_value: Callable[[dict[str, Any]], IO[bytes]]) -> Iterator[dict[str, Any]]:
    """Yield every reference that is needed to decode a value, once each.

    A reference is yielded before its file is opened, so the caller can fetch the file in between.
    """
    pending = list(iter_references(node))
    seen = set()
    while pending:
        reference = pending.pop()
        if (digest := get_digest(reference)) not in seen:
            seen.add(digest)
            yield reference
            if reference.get("nested"):
                with open_value(reference) as file:
                    pending.extend(find_nested_references(file))


def find_nested_references(lines: Iterable[bytes]) -> list[dict[str, Any]]:
    """Return the references in the content of a stored value, without parsing the rest."""
    return [json.loads(text) for line in lines for text in _REFERENCE_PATTERN.findall(line)]


def hash_file(path: str) -> str:
    """Return the SHA-256 digest of a file."""
    digest = _sha256()
    with open(path, "rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            digest.update(chunk)
    return digest.hexdigest()


def list_tree(path: str) -> list[str]:
    """Return a path and everything below it, sorted, relative to the path's parent directory."""
    parent, name = os.path.split(path)
    below = (os.path.join(top, entry) for top, directories, files in os.walk(path) for entry in (*directories, *files))
    return [name, *sorted(os.path.relpath(entry, parent) for entry in below)]


def hash_tree(path: str) -> str:
    """Return a digest of the names and the content of a file or a directory tree."""
    paths = {name: os.path.join(os.path.dirname(path), name) for name in list_tree(path)}
    entries = [(name, hash_file(entry) if os.path.isfile(entry) else "") for name, entry in paths.items()]
    return _sha256(json.dumps(entries).encode()).hexdigest()


def copy_tree(source: str, target: str, *, link: bool) -> None:
    """Copy a file or a directory tree, following symbolic links. Files are cloned where the file system can do that."""
    import fcntl
    import shutil

    if os.path.isdir(source):
        os.mkdir(target)
        for name in os.listdir(source):
            copy_tree(os.path.join(source, name), os.path.join(target, name), link=link)
        return
    if not os.path.isfile(source):
        raise SerializationError(f"{source} is neither a file nor a directory; remove it before the function returns")
    if link and os.path.realpath(source) == source:  # A symbolic link may lead to one of the user's own files.
        with contextlib.suppress(OSError):
            os.link(source, target)
            return
    try:
        with open(source, "rb") as original, open(target, "wb") as copy:
            fcntl.ioctl(copy, _FICLONE, original.fileno())
    except OSError:
        shutil.copyfile(source, target)
    shutil.copymode(source, target)


def _sha256(data: bytes | memoryview = b"") -> _Hash:
    import hashlib  # It loads OpenSSL, which a job with only small values does not need.

    return hashlib.sha256(data)

"""Transfers whole directories, and expands wildcards in locations.

The matching files are listed in a manifest before any of them is transferred:

    data/               all files below the directory
    data/*.csv          the files in it whose names match
    data/2026-*/        all files below the directories whose names match
    data/*/table.csv    the files with this name in its subdirectories

`*` matches any characters within one name. As in a shell, it does not match a leading dot. Each file keeps its path
relative to the last directory without a `*`.

The names are chosen by other hosts and users, so their number and length are limited. Unsafe names, symlinks and
devices make the transfer fail, because a directory must arrive completely or not at all.

Files are first written to a hidden staging directory. A new directory is then renamed into place as a whole. If the
directory already exists, its files are replaced one by one after all of them have arrived, and its other content is
kept.

The name of the staging directory is derived from the manifest. A retry of an interrupted transfer therefore finds it
and transfers only the missing files. If the source has changed in the meantime, the transfer starts over.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal
from unicodedata import category
from urllib.parse import quote, unquote

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.validation import has_scheme
from warrener.transfers.base import (
    RETRY_DELAYS_S,
    DirectoryStore,
    Manifest,
    ManifestEntry,
    TransferInterruptedError,
    TransferObserver,
    TransferredFile,
)
from warrener.transfers.receiver import build_no_space_error

MAX_ENTRIES: Final = 100_000
"""The maximum number of files and directories that are examined."""
MAX_TOTAL_PATH_CHARS: Final = 16 * 1024 * 1024
"""The maximum combined length of all paths."""
MAX_DEPTH: Final = 64
"""The maximum nesting depth of directories."""
_PARTIAL_FILE_PATTERN: Final = re.compile(r"\.[0-9a-f]{16}\.part")
_MATCH_ALL: Final = ("",)
_FORBIDDEN_CATEGORIES: Final = frozenset({"Cc", "Cs", "Zl", "Zp"})
"""Unicode categories that are rejected in names: control characters, surrogates, and line and paragraph separators."""
_MAX_DISPLAY_CHARS: Final = 100

EntryKind = Literal["file", "folder", "link", "other"]
_GlobSegment = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class DirectoryEntry:
    """An entry of a directory, as reported by its host."""

    name: str
    kind: EntryKind
    size_bytes: int
    mtime_s: int


DirectoryLister = Callable[[str, int], Awaitable[Sequence[DirectoryEntry]]]
"""Lists the directory at a relative path ("" or "a/b/"), returning at most the given number of entries."""


def get_base_dir(location: str) -> str:
    """Return the part of a location up to the last directory that has no `*`."""
    known = location.partition("*")[0]
    return location[: max(known.rfind("/"), known.find(":") if has_scheme(known) else -1) + 1]


def join_location(directory: str, path: str) -> str:
    """Return the location of a file inside a directory."""
    return directory + (quote(path) if has_scheme(directory) else path)


async def list_matching_files(list_dir: DirectoryLister, location: str) -> tuple[ManifestEntry, ...]:
    """List the files that a location matches, sorted by path.

    Raises:
        TaskFailedError: If a limit is exceeded, an entry is not allowed, or a wildcard matches nothing.
    """
    files: list[ManifestEntry] = []
    names, text = 0, 0
    waiting = [("", _parse_glob(location))]
    while waiting:
        directory, pattern = waiting.pop()
        if directory.count("/") > MAX_DEPTH:
            raise _build_rejection(location, f"has directories nested more than {MAX_DEPTH} levels deep")
        for entry in await list_dir(directory, MAX_ENTRIES + 1 - names):
            names += 1
            text += len(directory) + len(entry.name)
            if names > MAX_ENTRIES or text > MAX_TOTAL_PATH_CHARS:
                raise _build_rejection(
                    location, f"has more than {MAX_ENTRIES:,} entries, or very long paths; put the files into archives"
                )
            if not _matches_glob(entry.name, pattern[0]) or (len(pattern) > 1 and entry.kind == "file"):
                continue
            _validate_entry(entry, directory, location)
            if entry.kind == "file":
                files.append(ManifestEntry(directory + entry.name, entry.size_bytes, entry.mtime_s))
            elif len(pattern) > 1 or pattern[0] == _MATCH_ALL:
                waiting.append((f"{directory}{entry.name}/", pattern[1:] or pattern))
    if not files and "*" in location:
        raise TaskFailedError(FailureCause.STAGE, f"cannot stage {location}: no file matches the pattern")
    return tuple(sorted(files, key=lambda file: file.path))


def _parse_glob(location: str) -> tuple[_GlobSegment, ...]:
    """Return the pattern for each path component below the base directory, split at the `*` characters."""
    *directories, last = location[len(get_base_dir(location)) :].split("/")
    read = unquote if has_scheme(location) else str
    return tuple(tuple(read(part) for part in name.split("*")) for name in (*filter(None, directories), last))


def _matches_glob(name: str, pattern: _GlobSegment) -> bool:
    if pattern == _MATCH_ALL:
        return not _PARTIAL_FILE_PATTERN.fullmatch(name)  # Skip the partial files of transfers that are in progress.
    first, *others = pattern
    if not others:
        return name == first
    if not name.startswith(first) or (name.startswith(".") and not first):
        return False
    at = len(first)
    for part in others[:-1]:
        found = name.find(part, at)
        if found < 0:
            return False
        at = found + len(part)
    return len(name) - len(others[-1]) >= at and name.endswith(others[-1])


def _validate_entry(entry: DirectoryEntry, directory: str, location: str) -> None:
    """Reject symlinks, special files, and names that escape the directory or cannot be shown in outputs and logs."""
    display_name = ascii(f"{directory}{entry.name}"[:_MAX_DISPLAY_CHARS])
    if entry.name in ("", ".", "..") or "/" in entry.name:
        raise _build_rejection(location, f"contains the name {display_name}, which points outside the directory")
    if not entry.name.isprintable() and any(category(character) in _FORBIDDEN_CATEGORIES for character in entry.name):
        raise _build_rejection(
            location, f"contains the name {display_name}, which is not plain text; rename it, or archive the directory"
        )
    if entry.kind == "link":
        raise _build_rejection(
            location,
            f"contains the symbolic link {display_name}, and staging does not follow links; "
            "exclude it by using a pattern with *",
        )
    if entry.kind == "other":
        raise _build_rejection(location, f"contains {display_name}, which is a pipe, a socket or a device")


def _build_rejection(location: str, reason: str) -> TaskFailedError:
    return TaskFailedError(FailureCause.REJECTED, f"cannot stage {location}: it {reason}")


log = structlog.get_logger(__name__)

MAX_CONCURRENT_FILES: Final = 8
"""The maximum number of files of one directory that are transferred concurrently."""


async def transfer_directory(
    source_store: DirectoryStore,
    source: str,
    destination_store: DirectoryStore,
    to: str,
    *,
    owner: str,
    expect: Callable[[int], None],
    observer: TransferObserver,
) -> Sequence[TransferredFile]:
    """Transfer the files that `source` matches to the directory `to`.

    If a host becomes unreachable during the transfer, the transfer waits for it and resumes.

    Args:
        source_store: The store to read from.
        source: A directory, or a location with wildcards.
        destination_store: The store to write to.
        to: The destination directory.
        owner: Distinguishes this transfer from others to the same directory.
        expect: Called with the number of bytes that will be transferred.
        observer: Wraps each source file, for example to report progress.

    Returns:
        The files, with paths relative to `to`.

    Raises:
        TaskFailedError: If the transfer fails.
    """
    manifest = await _load_manifest(source_store, source)
    await destination_store.has_directory(to)  # Fail immediately if the host is unreachable from the start.
    for pause_s in (*RETRY_DELAYS_S, None):
        try:
            return await _resume_transfer(
                source_store, manifest, destination_store, to, owner=owner, expect=expect, observer=observer
            )
        except TransferInterruptedError as error:
            if pause_s is None:
                raise
            log.info("directory transfer interrupted, retrying", source=source, to=to, reason=str(error))
            await asyncio.sleep(pause_s)
            expect = _ignore_expected_size
    raise AssertionError("unreachable: the last try raises")


def _ignore_expected_size(_size_bytes: int) -> None:
    """Do nothing. The expected size has already been reported by the first try."""


async def _resume_transfer(
    source_store: DirectoryStore,
    manifest: Manifest,
    destination_store: DirectoryStore,
    to: str,
    *,
    owner: str,
    expect: Callable[[int], None],
    observer: TransferObserver,
) -> Sequence[TransferredFile]:
    """Transfer the missing files, and commit the staging directory."""
    exists = await destination_store.has_directory(to)
    hidden = join_location(
        to if exists else get_base_dir(to.rstrip("/")), _build_staging_name(manifest, f"{owner} {to}")
    )
    settled = await _find_identical_files(source_store, manifest, destination_store, to) if exists else {}
    missing = [file for file in manifest.files if file.path not in settled]
    arrived = (
        await _find_transferred_files(source_store, manifest, missing, destination_store, hidden)
        if await destination_store.has_directory(hidden)
        else {}
    )
    incoming = [file for file in missing if file.path not in arrived]
    expect(sum(file.size_bytes for file in incoming))
    await _check_free_space(incoming, manifest.directory, destination_store, to)
    arrived |= await _transfer_files(
        source_store, replace(manifest, files=tuple(incoming)), destination_store, hidden, observer
    )
    if arrived or not exists:
        await destination_store.commit_directory(hidden, to, list(arrived.values()))
    settled |= arrived
    return [settled[file.path] for file in manifest.files]


async def _load_manifest(source_store: DirectoryStore, source: str) -> Manifest:
    """Return the manifest of a source, with checksums from its host if it is remote."""
    manifest = await source_store.build_manifest(source)
    if not source_store.is_remote:
        return manifest
    sums = await source_store.compute_checksums(manifest.directory, [file.path for file in manifest.files])
    files = (replace(file, sha256=sum_) for file, sum_ in zip(manifest.files, sums, strict=True))
    return replace(manifest, files=tuple(files))


def _build_staging_name(manifest: Manifest, owner: str) -> str:
    digest = hashlib.sha256(f"{owner}\n{manifest.directory}\n".encode())
    for file in manifest.files:
        digest.update(f"{file.path}\n{file.size_bytes} {file.mtime_s} {file.sha256}\n".encode())
    return f".{digest.hexdigest()[:16]}.part/"


async def _find_identical_files(
    source_store: DirectoryStore, manifest: Manifest, destination_store: DirectoryStore, to: str
) -> dict[str, TransferredFile]:
    """Return the files that already exist at the destination with identical content."""
    sums = await destination_store.compute_checksums(to, [file.path for file in manifest.files])
    existing = {file.path: sum_ for file, sum_ in zip(manifest.files, sums, strict=True) if sum_ is not None}
    files = await _add_checksums(
        [file for file in manifest.files if file.path in existing], (source_store, manifest.directory)
    )
    return {file.path: file for file in files if file.sha256 == existing[file.path]}


async def _find_transferred_files(
    source_store: DirectoryStore,
    manifest: Manifest,
    files: Sequence[ManifestEntry],
    destination_store: DirectoryStore,
    hidden: str,
) -> dict[str, TransferredFile]:
    """Return the files that an earlier try completed, which are those with the size and mtime of their source."""
    existing = {
        file.path: (file.size_bytes, file.mtime_s) for file in (await destination_store.build_manifest(hidden)).files
    }
    complete = [file for file in files if existing.get(file.path) == (file.size_bytes, file.mtime_s)]
    return {
        file.path: file
        for file in await _add_checksums(complete, (destination_store, hidden), (source_store, manifest.directory))
    }


async def _add_checksums(
    files: Sequence[ManifestEntry], *places: tuple[DirectoryStore, str]
) -> Sequence[TransferredFile]:
    """Add missing checksums by querying each store in turn. Files for which none has a checksum are omitted."""
    known = {file.path: file.sha256 for file in files}
    for side, directory in places:
        unknown = [path for path, sum_ in known.items() if sum_ is None]
        known |= dict(zip(unknown, await side.compute_checksums(directory, unknown), strict=True))
    return [
        TransferredFile(file.path, file.size_bytes, sum_) for file in files if (sum_ := known[file.path]) is not None
    ]


async def _check_free_space(
    incoming: Collection[ManifestEntry], source: str, destination_store: DirectoryStore, to: str
) -> None:
    """Raise `TaskFailedError` if the files do not fit at the destination."""
    incoming_bytes = sum(file.size_bytes for file in incoming)
    free_bytes = await destination_store.get_free_bytes(to) if incoming else None
    if free_bytes is not None and incoming_bytes > free_bytes:
        raise build_no_space_error(source, to, free_bytes, incoming_bytes)


async def _transfer_files(
    source_store: DirectoryStore,
    manifest: Manifest,
    destination_store: DirectoryStore,
    hidden: str,
    observer: TransferObserver,
) -> dict[str, TransferredFile]:
    """Transfer files concurrently. The first failure cancels the other transfers and is raised."""
    arrived: dict[str, TransferredFile] = {}
    rest = iter(manifest.files)

    async def transfer_next() -> None:
        for file in rest:
            async with source_store.open(join_location(manifest.directory, file.path)) as source:
                if (source.size_bytes, source.mtime_s) != (file.size_bytes, file.mtime_s):
                    raise TaskFailedError(
                        FailureCause.STAGE, f"cannot stage {source.name}: it has changed since it was listed"
                    )
                stored = await destination_store.store(
                    observer(replace(source, sha256=file.sha256)), join_location(hidden, file.path), staged=True
                )
            arrived[file.path] = replace(stored, path=file.path)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(min(MAX_CONCURRENT_FILES, len(manifest.files))):
                group.create_task(transfer_next())
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from failures.exceptions[0].__cause__
    return arrived

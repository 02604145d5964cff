"""Lists the files of a directory, and expands wildcards in locations.

The matching files are listed in a manifest before any of them is transferred:

    data/               all files below the directory
    data/*.csv          the files in it whose names match
    data/2026-*/        all files below the directories whose names match
    data/*/table.csv    the files with this name in its subdirectories

`*` matches any characters within one name. As in a shell, it does not match a leading dot. Each file keeps its path
relative to the last directory without a `*`.

The names are chosen by other hosts and users, so their number and length are limited. Unsafe names, symlinks and
devices make the transfer fail, because a directory must arrive completely or not at all.
"""

from __future__ import annotations

import glob
import stat
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial
from typing import Final, Literal
from unicodedata import category
from urllib.parse import quote, unquote

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.patterns import descend
from warrener.files.transfers.base import PARTIAL_NAME_PATTERN, DirectoryManifestEntry, is_object_url
from warrener.formats.validation_messages import has_scheme

MAX_ENTRIES: Final = 100_000
"""The maximum number of files and directories that are examined."""
MAX_TOTAL_PATH_CHARS: Final = 16 * 1024 * 1024
"""The maximum combined length of all paths."""
MAX_DEPTH: Final = 64
"""The maximum nesting depth of directories."""
PLACEHOLDER_NAME: Final = "_"
"""Only files can be resolved, so a directory is resolved as the parent of a file with this arbitrary name."""
_ALL_FILES: Final = "\0"
"""Follows a directory in a pattern, and matches everything below it, also hidden files."""
_FORBIDDEN_CATEGORIES: Final = frozenset({"Cc", "Cs", "Zl", "Zp"})
"""Unicode categories that are rejected in names: control characters, surrogates, and line and paragraph separators."""
_MAX_DISPLAY_CHARS: Final = 100

EntryKind = Literal["file", "directory", "link", "other"]
_ENTRY_KINDS: Final[dict[int, EntryKind]] = {
    0: "file",
    stat.S_IFREG: "file",
    stat.S_IFDIR: "directory",
    stat.S_IFLNK: "link",
}


class NoMatchError(TaskFailedError):
    """No file matches a pattern. A stage task then fails, whereas a sensor keeps waiting."""

    def __init__(self, location: str) -> None:
        super().__init__(FailureCause.STAGE, f"cannot stage {location}: no file matches the pattern")


@dataclass(frozen=True, slots=True)
class DirectoryEntry:
    """An entry of a directory, as reported by its host."""

    name: str
    kind: EntryKind
    size_bytes: int
    mtime_s: int


DirectoryLister = Callable[[str, int], Awaitable[Sequence[DirectoryEntry]]]
"""Lists the directory at a relative path ("" or "a/b/"), returning at most the given number of entries."""


def get_entry_kind(mode: int) -> EntryKind:
    """Return the kind of entry that has this `st_mode`. A mode without a type, as some servers report, is a file."""
    return _ENTRY_KINDS.get(stat.S_IFMT(mode), "other")


def get_base_dir(location: str) -> str:
    """Return the part of a location up to the last directory that has no `*`."""
    known = location.partition("*")[0]
    return location[: max(known.rfind("/"), known.find(":") if has_scheme(known) else -1) + 1]


def join_location(directory: str, path: str) -> str:
    """Return the location of a file inside a directory."""
    return directory + (quote(path) if has_scheme(directory) and not is_object_url(directory) else path)


async def list_matching_files(list_dir: DirectoryLister, location: str) -> tuple[DirectoryManifestEntry, ...]:
    """List the files that a location matches, sorted by path.

    Raises:
        TaskFailedError: If a limit is exceeded, an entry is not allowed, or a wildcard matches nothing.
    """
    files: list[DirectoryManifestEntry] = []
    entry_count = path_chars = 0
    matches = partial(_matches_glob, is_quoted=has_scheme(location) and not is_object_url(location))
    pending = [("", {_parse_glob(location)})]
    while pending:
        directory, patterns = pending.pop()
        if directory.count("/") > MAX_DEPTH:
            raise _build_rejection(location, f"has directories nested more than {MAX_DEPTH} levels deep")
        for entry in await list_dir(directory, MAX_ENTRIES + 1 - entry_count):
            entry_count += 1
            path_chars += len(directory) + len(entry.name)
            if entry_count > MAX_ENTRIES or path_chars > MAX_TOTAL_PATH_CHARS:
                raise _build_rejection(
                    location, f"has more than {MAX_ENTRIES:,} entries, or very long paths; put the files into archives"
                )
            rests = descend(patterns, entry.name, matches)
            rests |= {"", _ALL_FILES} if _ALL_FILES in patterns and "" in rests else set()
            if not ("" in rests if entry.kind == "file" else rests):
                continue
            _validate_entry(entry, directory, location)
            if entry.kind == "file":
                files.append(DirectoryManifestEntry(directory + entry.name, entry.size_bytes, entry.mtime_s))
            elif any(rests):
                pending.append((f"{directory}{entry.name}/", rests - {""}))
    if not files and "*" in location:
        raise NoMatchError(location)
    return tuple(sorted(files, key=lambda file: file.path))


def _parse_glob(location: str) -> str:
    """Return the pattern for the paths below the base directory."""
    *directories, last = location[len(get_base_dir(location)) :].split("/")
    return "/".join((*filter(None, directories), last or _ALL_FILES))


def _matches_glob(pattern: str, name: str, *, is_quoted: bool) -> bool:
    """Return whether a name matches one path component. In a URL, `%2A` is no wildcard."""
    if pattern == _ALL_FILES:
        return not PARTIAL_NAME_PATTERN.fullmatch(name)  # Skip the partial files of transfers that are in progress.
    parts = [unquote(part) if is_quoted else part for part in pattern.split("*")]
    is_hidden = name.startswith(".") and not parts[0]
    return not is_hidden and fnmatchcase(name, "*".join(map(glob.escape, parts)))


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

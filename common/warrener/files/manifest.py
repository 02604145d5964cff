"""Manifests, which list files with their digests, modes and modification times."""

from __future__ import annotations

import hashlib
import json
import posixpath
import re
import stat
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import groupby, starmap
from typing import Literal, NamedTuple

from warrener.files.patterns import (
    PathPatterns,
    is_match,
    is_selected,
    iter_parents,
)

KEY_PATTERN = re.compile(r"[0-9a-f]{64}(?:-[0-9a-f]{16})?")
"""The form of the keys under which stores keep content: its SHA-256 digest, and the `tag` of a temporary output."""
WAL_SUFFIX = "-wal"
"""Turns the path of an SQLite database into that of its write-ahead log."""
NO_TASK = -1
UPLOAD_STORE = "upload"
"""The `store` of the files that a client has uploaded with a workflow."""
PARAM_FILES_DIR = ".uploads"
"""The directory of an upload with the files that were given as the parameters of one run."""
LAUNCH_FILES_DIR = f"{PARAM_FILES_DIR}/files"
"""The directory that has all files which a user has uploaded for a run of an application."""
FUNCTIONS_DIR = ".warrener/functions"
"""The directory of an upload that has the modules of a Python workflow, by their import names."""
VARIABLES_DIR = f"{FUNCTIONS_DIR}/.variables"
"""The directory of an upload with the values that a workflow function gets from its caller, by their digests.

The user's own server gets their contents directly in its store. The manifest lists them so that a cleanup keeps them.
"""
EMPTY_DIGEST = hashlib.sha256().hexdigest()
CONFLICT = "conflict"
"""The `base` of a file that several tasks have written, none of which had the version of the others."""

_MAX_MERGED_ENTRIES = 100
_MAX_NAMED_CHANGES = 3
_NO_PATHS = frozenset[str]()
"""Shared by most manifests. An empty set of its own would be a fifth of the memory of one with a single file."""
_MAX_MODE = 0o777
_MAX_PATH_LENGTH = 4_096
_MAX_LINK_DEPTH = 8
_CHECKSUM_OR_BACKUP_PATTERN = re.compile(
    r"(md5|sha\d*|b2|b3|blake\w+|crc\w*|xxh\w*)(sums?)?|cksum|checksums?|(bak|bkp|backup|old|orig)([-_\d].*)?|.*~",
    re.IGNORECASE,
)
"""Matches the extensions of checksums and backups, without their dot."""
_VOLATILE_PATTERN = re.compile(
    r"((?:.*/)?\.git)/(?:modules/.+/)?(?:index|ORIG_HEAD|FETCH_HEAD|logs(?:/.*)?)|((?:.*?/)??__pycache__)(?:/.*)?"
)


class Entry(NamedTuple):
    """A file, directory or symbolic link.

    Attributes:
        path: The path, with `/` as its separator.
        kind: `removed` hides what earlier manifests have at and below the path.
        mode: The permission bits.
        mtime_ns: The modification time, in nanoseconds since the epoch.
        size_bytes: The size of a file.
        digest: The SHA-256 digest of a file.
        target: The target of a symbolic link.
        tag: Keeps a temporary output apart from other files with equal content, so that it can be deleted alone.
        store: The name of the store that received the content, unless that is the run's own.
        task: The number of the task that wrote it. Only a combination of several tasks' manifests has this.
        is_in_project: Whether its task wrote it in the workflow's directory, where later tasks may have changed it.
        base: For a file that its job has not declared, the digest of the upstream file that it replaces, or that of an
            empty file if there was none. A combination of manifests in which it replaces another one has `CONFLICT`.
        source: The absolute path on this host of a file that belongs to the user. It is never serialized.
    """

    path: str
    kind: Literal["file", "directory", "link", "removed"]
    mode: int = 0
    mtime_ns: int = 0
    size_bytes: int = 0
    digest: str = ""
    target: str = ""
    tag: str = ""
    store: str = ""
    task: int = NO_TASK
    is_in_project: bool = False
    base: str = ""
    source: str = ""

    @property
    def key(self) -> str:
        """The key of a file's content in a store."""
        return f"{self.digest}-{self.tag}" if self.tag else self.digest

    @property
    def is_observed(self) -> bool:
        """Whether this stands among a function's inputs only because the function was seen to read it in place."""
        return self.is_in_project and self.task == NO_TASK

    @property
    def resolved_target(self) -> str:
        """The path to which a symbolic link points, relative to the same directory as `path`."""
        return posixpath.normpath(posixpath.join(posixpath.dirname(self.path), self.target))

    @property
    def identity(self) -> str:
        """What a result can depend on: the content, and whether the owner may execute it.

        The time and the other permissions are left out, so that `touch` and `chmod a-w` rerun nothing.
        """
        if self.kind != "file":
            return f"{self.kind} {self.digest}{self.target} 0"
        return f"file {self.digest} {'755' if self.mode & stat.S_IXUSR else '644'}"

    def is_identical(self, other: Entry) -> bool:
        """Return whether another entry has the same identity and, if they are files, the same permissions."""
        return self.identity == other.identity and (self.kind != "file" or self.mode == other.mode)


class InvalidManifestError(OSError):
    """A manifest is malformed, or has a path or a link that leads outside its directory."""


class Manifest:
    """An immutable set of entries. Its `removed` entries apply to earlier manifests, and not to its own entries."""

    def __init__(self, entries: Iterable[Entry] = ()) -> None:
        self.entries: dict[str, Entry] = {}
        removed = []
        for entry in entries:
            if entry.kind == "removed":
                removed.append(entry.path)
            else:
                self.entries[entry.path] = entry
        self.removed = frozenset(removed) if removed else _NO_PATHS
        self._paths = sorted(self.entries)

    def __len__(self) -> int:
        return len(self.entries) + len(self.removed)

    def __iter__(self) -> Iterator[Entry]:
        """Yield the `removed` entries, and then the others. A directory comes before its contents."""
        for path in sorted(self.removed):
            yield Entry(path, "removed")
        yield from map(self.entries.__getitem__, self._paths)

    @cached_property
    def parents(self) -> set[str]:
        """The directories in which something was written or removed. They replace earlier files and links."""
        names = {path.rpartition("/")[0] for path in (*self.removed, *self.entries)}
        return {parent for name in names for parent in iter_parents(f"{name}/")}

    @property
    def content_digest(self) -> str:
        """A digest that is equal for manifests with the same paths and identities."""
        text = json.dumps([(entry.path, entry.identity) for entry in self if entry.kind != "removed"])
        return hashlib.sha256(text.encode()).hexdigest()[:32]

    def to_bytes(self) -> bytes:
        return json.dumps([entry[:-1] for entry in self], separators=(",", ":")).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Manifest:
        """Parse the result of `to_bytes`. Call `validate` before creating its files anywhere.

        Raises:
            InvalidManifestError: If the data is malformed.
        """
        try:
            return cls(map(parse_entry, json.loads(data)))
        except (ValueError, TypeError, RecursionError) as error:
            raise InvalidManifestError(f"the manifest is malformed: {error}") from error

    def validate(self) -> Manifest:
        """Return this manifest if creating its entries in a directory touches nothing outside of it.

        Raises:
            InvalidManifestError: With the name of the first entry that would.
        """
        for path in (*self.removed, *self.entries):
            if not is_inner_path(path):
                raise InvalidManifestError(
                    f"the manifest has the path {path[:200]!r}, which leads outside its directory"
                )
        for parent in {parent for path in self.entries for parent in iter_parents(path)} & self.entries.keys():
            if self.entries[parent].kind != "directory":
                raise InvalidManifestError(f"the manifest has paths below {parent!r}, which is not a directory")
        for entry in self.entries.values():
            if entry.kind == "link" and not is_inner_link(entry):
                raise InvalidManifestError(f"the link {entry.path!r} leads outside its directory: {entry.target[:200]}")
        return self

    def select(self, pattern: str) -> list[Entry]:
        """Return the entries that match a path or pattern, or are inside a directory that does. `.` selects all."""
        prefix, is_glob, _ = pattern.partition("*")
        found = [] if is_glob or pattern not in self.entries else [self.entries[pattern]]
        prefix = prefix if is_glob else "" if pattern == "." else f"{pattern}/"
        paths = self._paths
        for position in range(bisect_left(paths, prefix), len(paths)):
            path = paths[position]
            if not path.startswith(prefix):
                break
            if not is_glob or is_selected(path, pattern):
                found.append(self.entries[path])
        return found

    def match(self, pattern: str) -> list[str]:
        """Return the paths that match a path or pattern themselves. `.` stands for those at the top level."""
        paths = (entry.path for entry in self.select(pattern))
        return [path for path in paths if is_match(path, pattern) or (pattern == "." and "/" not in path)]


def parse_entry(fields: Sequence[object]) -> Entry:
    """Return the entry for a list of its serialized fields. Raise `ValueError` or `TypeError` if one is invalid."""
    entry = Entry(*fields[:-1] if len(fields) == len(Entry._fields) else fields)  # type: ignore[arg-type]
    if (
        tuple(map(type, entry)) != (str, str, int, int, int, str, str, str, str, int, bool, str, str)
        or str(entry.kind) not in ("file", "directory", "link", "removed")
        or not (0 <= entry.mode <= _MAX_MODE and 0 <= entry.size_bytes < 2**63 and abs(entry.mtime_ns) < 2**63)
        or (entry.kind == "file" and not KEY_PATTERN.fullmatch(entry.key))
    ):
        raise ValueError(f"invalid entry for {str(entry.path)[:200]!r}")
    return entry


def overlay(layers: Iterable[Iterable[Entry]]) -> Manifest:
    """Return the result of applying lists of entries one after the other. Each list starts with its removals."""
    entries: dict[str, Entry] = {}
    removed: list[Entry] = []
    children: dict[str, set[str]] = {}

    def remove(path: str) -> None:
        pending = [path]
        while pending:
            current = pending.pop()
            entries.pop(current, None)
            pending += children.pop(current, ())

    for entry in (entry for layer in layers for entry in layer):
        child = entry.path
        old = entries.get(child)
        for parent in iter_parents(entry.path):
            if parent in entries and entries[parent].kind != "directory":
                removed.append(Entry(entries.pop(parent).path, "removed"))
            children.setdefault(parent, set()).add(child)
            child = parent
        if entry.kind != "directory" and (old or entry.path in children):
            remove(entry.path)
        if entry.kind == "removed":
            removed.append(entry)
            continue
        # What a replaced file was hiding must stay hidden when the result is applied to earlier entries.
        if old and old.kind != "directory" == entry.kind:
            removed.append(Entry(entry.path, "removed"))
        entries[entry.path] = _replace_file(old, entry)
    return Manifest([*removed, *entries.values()])


def _replace_file(old: Entry | None, new: Entry) -> Entry:
    """Return the entry that has the effect of two successive ones with the same path."""
    if not new.base or old is None or old.kind != "file":
        return new
    return new._replace(base=old.base if new.base == old.digest else CONFLICT)


class FileView:
    """The files that a sequence of manifests leaves, each of which is paired with the number of its task.

    A large manifest is searched in place, so that the cost of a selection does not depend on its size.

    Attributes:
        layers: The manifests, of which successive small ones are combined.
    """

    def __init__(self, layers: Iterable[tuple[int, Manifest]] = ()) -> None:
        self.layers: list[tuple[int, Manifest]] = []
        for is_small, group in groupby(layers, lambda layer: len(layer[1]) <= _MAX_MERGED_ENTRIES):
            found = [*group]
            self.layers += [(NO_TASK, overlay(starmap(_assign, found)))] if is_small else found

    def select(self, pattern: str) -> list[Entry]:
        """Return what `Manifest.select` would for the combined manifests, with the `task` of each entry."""
        found: list[Entry] = []
        for task, manifest in self.layers:
            # `overlay` replaces the files that are written again, because it must see both versions.
            found = found and [entry for entry in found if not _is_removed(entry.path, manifest)]
            found = found and [e for e in found if e.kind == "directory" or e.path not in manifest.parents]
            found += _assign(task, manifest.select(pattern))
        return [*overlay([found])] if len(self.layers) > 1 and len(found) > 1 else found

    def select_with_targets(self, patterns: Iterable[str]) -> Manifest:
        """Return the entries that any pattern selects, and those to which the symbolic links among them point."""
        found: dict[str, Entry] = {}
        pending = [*patterns]
        while pending:
            for entry in self.select(pending.pop()):
                if entry.kind == "link" and entry.path not in found:
                    pending.append(entry.resolved_target)
                found.setdefault(entry.path, entry)
        return Manifest(found.values())

    def resolve_links(
        self, pattern: str, kept: PathPatterns | tuple[()] = (), _outer: Sequence[str] = ()
    ) -> Iterator[Entry]:
        """Yield what a pattern selects, with each symbolic link replaced by its target unless that is in `kept`.

        A link that dangles, or that is part of a cycle, is left out.
        """
        entries = self.select(pattern)
        for parent in iter_parents(pattern) if not entries and "*" not in pattern else ():
            if (link := next(iter(self.select(parent)), None)) and link.kind == "link" and link.path == parent:
                target = link.resolved_target + pattern.removeprefix(parent)
                entries = [link._replace(path=pattern, target=posixpath.relpath(target, posixpath.dirname(pattern)))]
        for entry in entries:
            if entry.kind != "link" or entry.resolved_target in kept:
                yield entry
            elif entry.path not in _outer and len(_outer) < _MAX_LINK_DEPTH:
                target = entry.resolved_target
                found = self.resolve_links(target, (), (*_outer, entry.path))
                yield from (inner._replace(path=entry.path + inner.path.removeprefix(target)) for inner in found)

    def is_replaced(self, path: str) -> bool:
        """Return whether a task has written or removed a path, or replaced a directory that contains it."""
        return any(_is_replaced(path, manifest) or _is_removed(path, manifest) for _, manifest in self.layers)

    def is_left_over(self, path: str, outputs: PathPatterns) -> bool:
        """Return whether the tasks would not have left a path, because they have removed it or own its form."""
        return (path in outputs or self.is_replaced(path)) and not self.select(path) and not self.find_project_dir(path)

    @cached_property
    def project_dirs(self) -> set[str]:
        """The output directories that tasks have written in the workflow's directory."""
        found = (manifest.entries.get(path) for _, manifest in self.layers for path in manifest.removed)
        return {entry.path for entry in found if entry and entry.is_in_project and entry.kind == "directory"}

    def find_project_dir(self, path: str) -> Entry | None:
        """Return the one of the `project_dirs` that has a path, unless a task has since replaced the path elsewhere."""
        for task, manifest in reversed(self.layers):
            for name in (path, *iter_parents(path)):
                entry = manifest.entries.get(name)
                if name in manifest.removed and entry and entry.is_in_project and entry.kind == "directory":
                    return next(iter(_assign(task, [entry])))
                if _is_replaced(name, manifest) and not (entry and entry.is_in_project):
                    return None
        return None

    def combine(self) -> Manifest:
        """Return one manifest that has the same effect as all of them."""
        return overlay(starmap(_assign, self.layers))


def _assign(task: int, entries: Iterable[Entry]) -> Iterable[Entry]:
    return entries if task == NO_TASK else (e if e.task != NO_TASK else e._replace(task=task) for e in entries)


def _is_removed(path: str, manifest: Manifest) -> bool:
    return path in manifest.removed or any(_is_replaced(parent, manifest) for parent in iter_parents(path))


def _is_replaced(path: str, manifest: Manifest) -> bool:
    return path in manifest.removed or (path in manifest.entries and manifest.entries[path].kind != "directory")


def is_user_table(origin: str) -> bool:
    """Return whether a row is in a table from the user of an application, who cannot change the workflow."""
    return origin.startswith(f"{LAUNCH_FILES_DIR}/")


def iter_stems(path: str) -> Iterator[str]:
    """Yield the paths of which a file would be a companion, such as `a.bam` and `a` for `a.bam.bai`.

    A hidden file is no companion, so that `.env` does not take `.env.production` to another host. Nor is a checksum
    or a backup, because people add those to data that has not changed.
    """
    while path.rpartition("/")[2].find(".") > 0:
        path, _, extension = path.rpartition(".")
        if _CHECKSUM_OR_BACKUP_PATTERN.fullmatch(extension):
            return
        yield path


def find_volatile_root(path: str) -> str:
    """Return the `.git` or `__pycache__` directory of a path that is *volatile*, and otherwise an empty string.

    Programs rewrite such files when they merely use a directory, as `git status` does with `.git/index`. A job gets
    them with their directory, but may change them, and they do not count for the cache. Commits and branches do count.
    """
    found = (".git/" in path or "__pycache__" in path) and _VOLATILE_PATTERN.fullmatch(path)
    return (found[1] or found[2]) if found else ""


def drop_volatile(entries: Iterable[Entry]) -> list[Entry]:
    """Return entries without the volatile ones that have come with their directory, instead of by their own names."""
    entries = [*entries]
    directories = {entry.path for entry in entries if entry.kind == "directory" and entry.path}
    return [entry for entry in entries if find_volatile_root(entry.path) not in directories]


def compute_fast_digest(entry: Entry) -> str:
    """Return what stands for the digest of a file that is identified only by its size and modification time."""
    return hashlib.sha256(f"{entry.size_bytes} {entry.mtime_ns}".encode()).hexdigest()


def is_inner_path(path: str) -> bool:
    """Return whether a path is normalized and relative, and stays inside its base directory."""
    return len(path) <= _MAX_PATH_LENGTH and "\0" not in path and {"", ".", ".."}.isdisjoint(path.split("/"))


def is_inner_link(link: Entry) -> bool:
    """Return whether a symbolic link stays inside the base directory, whatever other such links it passes through."""
    is_normal = posixpath.normpath(link.target) == link.target.removeprefix("./").removesuffix("/")
    return is_normal and is_inner_path(link.resolved_target)


def describe_file_change(before: Mapping[str, str], after: Mapping[str, str]) -> str:
    """Name the first few paths whose identities differ, or return an empty string if there are none."""
    changed = sorted(path for path in before.keys() | after.keys() if before.get(path) != after.get(path))
    named = [
        f"{path} {'was added' if path not in before else 'changed' if path in after else 'was removed'}"
        for path in changed[:_MAX_NAMED_CHANGES]
    ]
    return ", ".join(named) + (f", and {len(changed) - len(named):,} more" if changed[len(named) :] else "")

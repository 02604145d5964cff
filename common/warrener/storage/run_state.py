"""The files of a run, as a pure function of the records in its log.

Every reader applies the same records in the same order, so all of them agree on which records were refused. A record
is refused if a later attempt of its task is already in the log. No clock and no lease decides about files.

Each path has a stack of versions, and the top one is the run's file. A task owns the versions of its *outputs*. An
attempt does not see those of its own earlier executions, and its commit removes them. This one rule restores an input
that the task has changed in place, removes the files that it no longer produces, and restarts a loop.

*Shared changes* are what a job does in the run directory without declaring it. As on a file system, they are never
undone. Each names the content that it replaces, so that two concurrent changes of one file cannot both succeed.
"""

from __future__ import annotations

import json
import posixpath
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from warrener.fs.job_files import JobFile, matches_glob
from warrener.sdk.encoding import VALUES_DIR

SUPERSEDED = "superseded"
"""The reason for refusing the record of an attempt that has a successor."""
_MAX_LINK_DEPTH = 40


class StoredFile(NamedTuple):
    """A file, directory or symlink of a run. Except for the modification time, the fields are those of `JobFile`."""

    kind: Literal["file", "directory", "link"]
    mode: int = 0o755
    size_bytes: int = 0
    sha256: str = ""
    link: str = ""
    mtime_ns: int = 0

    def to_job_file(self, name: str) -> JobFile:
        return JobFile(name, *self[:5])


def describe_content(file: StoredFile | None) -> str:
    """Return a text that is equal for equal contents. A directory has no content of its own, like a missing file."""
    return "" if file is None or file.kind == "directory" else f"{file.sha256} {file.link}"


@dataclass(frozen=True)
class LogRecord:
    """One atomic change by an attempt. Only the attempt's first record of each kind counts.

    Attributes:
        kind: `start` discards the outputs of the task's lost attempts and of `stale` tasks. `code` installs a code
            package. `commit` ends an attempt. `delete` and `recreate` act on the temporary outputs of `producer`.
        outputs: The task's new outputs by path, or `None` to keep its current ones.
        names: The paths in `outputs` that replace everything at and below them.
        changes: The shared changes by path. `None` deletes a file.
        expected: For those changes, what `describe_content` said before. The default is that there was no file.
        temporary: The outputs that are deleted or recreated, including the contents of directories.
        producer: The number and the last attempt of the task that has them.
        stale: See `Dispatch.stale_outputs`.
        default_image: For a cached result, the target's image if the job has run in it.
    """

    kind: Literal["start", "code", "commit", "delete", "recreate"]
    n: int
    attempt: int
    iteration: int = 1
    first_attempt: int = 1
    outputs: Mapping[str, StoredFile] | None = None
    names: Sequence[str] = ()
    changes: Mapping[str, StoredFile | None] = field(default_factory=dict)
    expected: Mapping[str, str] = field(default_factory=dict)
    temporary: Sequence[str] = ()
    producer: tuple[int, int] = (0, 0)
    stale: Sequence[tuple[int, int, int]] = ()
    code: str = ""
    default_image: str = ""

    @property
    def id(self) -> str:
        return f"{self.n}-{self.attempt}-{self.kind}"


def encode_records(records: Iterable[LogRecord]) -> bytes:
    """Return records as JSON."""
    return json.dumps([vars(record) for record in records], separators=(",", ":")).encode()


def decode_records(content: bytes) -> list[LogRecord]:
    """Parse the result of `encode_records`. Raises `ValueError` for anything else."""

    def parse(files: Any) -> Any:
        return files and {name: file and StoredFile(*file) for name, file in files.items()}

    try:
        return [
            LogRecord(**fields | {"outputs": parse(fields["outputs"]), "changes": parse(fields["changes"])})
            for fields in json.loads(content)
        ]
    except (TypeError, KeyError, AttributeError, RecursionError) as error:
        raise ValueError(str(error)) from error


@dataclass(slots=True, eq=False)
class FileVersion:
    """One version of a path.

    Attributes:
        file: It is `None` if an output has replaced the file with nothing.
        owner: The commit whose output this is, or `None` for a shared change.
        holder: The ID of the record whose reference keeps the blob of an output.
        is_deleted: Whether it is a temporary output that has been deleted.
    """

    file: StoredFile | None
    owner: LogRecord | None = None
    holder: str = ""
    is_deleted: bool = False


class Selection(NamedTuple):
    """Some files of a run, with their parent directories, and the deleted temporary outputs among the same paths."""

    files: dict[str, StoredFile]
    deleted: dict[str, StoredFile]


_DIRECTORY = StoredFile("directory")


class RunState:
    """The files of one run. The cost of a method depends only on the paths that it concerns.

    Attributes:
        refusals: For the ID of each record so far, why it was refused, or an empty string if it was applied.
        code: The record of the installed code package.
    """

    def __init__(self) -> None:
        self.refusals: dict[str, str] = {}
        self.code: LogRecord | None = None
        self._versions: dict[str, list[FileVersion]] = {}
        self._children = defaultdict[str, set[str]](set)
        self._owned = defaultdict[int, list[tuple[str, FileVersion]]](list)
        self._min_attempts = defaultdict[int, int](int)
        self._stale: dict[tuple[int, int], int] = {}

    def apply(self, record: LogRecord) -> None:
        """Apply or refuse the next record of the log."""
        if record.id in self.refusals:
            return
        is_late = record.attempt < self._min_attempts[record.n]
        self.refusals[record.id] = SUPERSEDED if is_late else self._find_conflict(record)
        self._min_attempts[record.n] = max(record.attempt, self._min_attempts[record.n])
        if self.refusals[record.id]:
            return
        if record.kind == "start":
            self._remove_outputs(record.n, range(record.first_attempt, record.attempt), record.iteration)
            self._remove_stale(record.stale)
        elif record.kind == "commit":
            self._commit(record)
        elif record.kind != "code":
            self._mark_temporary(record, *record.producer)
        elif self.code is None or self.code.code != record.code:
            self._change({**dict.fromkeys(self.code.changes if self.code else ()), **record.changes})
            self.code = record

    def list_new_stale(self, ranges: Iterable[tuple[int, int, int]]) -> list[tuple[int, int, int]]:
        """Return those of a dispatch's `stale_outputs` that are not in the log yet."""
        return [(first, last, at) for first, last, at in ranges if self._stale.get((first, at), -1) < last]

    def list_outputs(self, n: int) -> list[tuple[str, FileVersion]]:
        """Return the versions that a task owns, oldest first, including those that other tasks have replaced."""
        return self._owned.get(n, [])

    def get_version(self, name: str, viewer: tuple[int, int] | None = None) -> FileVersion | None:
        """Return the version of a path that a new attempt of `viewer`, a task number and an iteration, would see."""
        for version in reversed(self._versions.get(name, ())):
            owner = version.owner
            if viewer is None or owner is None or owner.n != viewer[0] or owner.iteration < viewer[1]:
                return version
        return None

    def get_file(self, name: str) -> StoredFile | None:
        """Return what is at a path. A directory exists as long as it contains something."""
        for path in self._walk(name):
            if (version := self.get_version(path)) is not None and version.file and not version.is_deleted:
                return version.file if path == name else _DIRECTORY
        return None

    def list_children(self, directory: str) -> list[str]:
        """Return the sorted paths that a directory has ever contained. The run directory is the empty path."""
        return sorted(self._children.get(directory, ()))

    def select(self, patterns: Iterable[str], viewer: tuple[int, int] | None = None) -> Selection:
        """Return everything at and below the paths that match, and whatever the symlinks among them lead to.

        In `patterns`, `*` matches any characters except `/`. For `viewer`, see `get_version`.
        """
        selection, seen, pending = Selection({}, {}), set[str](), {*map(posixpath.normpath, patterns)}
        for _ in range(_MAX_LINK_DEPTH):
            seen |= pending
            found = [entry for pattern in pending for entry in self._match(pattern, viewer)]
            pending = set()
            for name, rest in found:
                if (version := self.get_version(name, viewer)) is None or version.file is None:
                    continue
                (selection.deleted if version.is_deleted else selection.files)[name] = version.file
                if version.file.kind == "link":
                    pending.add(posixpath.normpath(posixpath.join(name, "..", version.file.link, rest)))
            pending -= seen
        for parent in {parent for name in selection.files for parent in iter_parents(name)}:
            selection.files.setdefault(parent, _DIRECTORY)
        return selection

    def _match(self, pattern: str, viewer: tuple[int, int] | None) -> Iterator[tuple[str, str]]:
        """Yield the paths that a pattern selects. A symlink on the way comes with the rest of the pattern."""
        paths, parts = [] if pattern.startswith("/") else [""], [] if pattern == "." else pattern.split("/")
        for index, part in enumerate(parts):
            leaves = {path for path in paths if self._is_leaf(path, viewer)}
            yield from ((path, "/".join(parts[index:])) for path in leaves)
            paths = [path for path in paths if path not in leaves]
            if "*" in part:
                children = (child for path in paths for child in self._children.get(path, ()))
                paths = [child for child in children if matches_glob(part, child.rpartition("/")[2])]
            else:
                paths = [posixpath.join(path, part) for path in paths]
        yield from ((name, "") for path in paths for name in self._walk(path, viewer))

    def _is_leaf(self, name: str, viewer: tuple[int, int] | None = None) -> bool:
        version = self.get_version(name, viewer)
        return version is not None and version.file is not None and version.file.kind != "directory"

    def _walk(self, top: str, viewer: tuple[int, int] | None = None) -> Iterator[str]:
        pending = [top]
        while pending:
            yield (name := pending.pop())
            if name in self._children and not self._is_leaf(name, viewer):
                pending += self._children[name]

    def _find_conflict(self, record: LogRecord) -> str:
        for name, new in record.changes.items() if record.kind == "commit" else ():
            if name.startswith(f"{VALUES_DIR}/"):  # Values are named by their content.
                continue
            current = self.get_file(name)
            # Two equal files may each have had the same line appended, so only empty ones are interchangeable.
            is_repeated = describe_content(current) == describe_content(new) and not (new and new.size_bytes)
            is_changed = describe_content(current) != record.expected.get(name, "") and not is_repeated
            if is_changed or (new and self._hides_other_changes(record, name, new)):
                return (
                    f"{name} was changed both by this job and by another task at the same time; "
                    "order the tasks that write it with `needs`, or let them write different files"
                )
        return self._find_obstacle(record)

    def _find_obstacle(self, record: LogRecord) -> str:
        """Return why a file system would refuse the outputs. Only `names` may replace files of another kind."""
        viewer, outputs, names = (record.n, record.iteration), record.outputs or {}, {*record.names}

        def exists(path: str) -> bool:
            version = self.get_version(path, viewer)
            return bool(version and version.file and not version.is_deleted) and path not in record.changes

        for name in (name for name in outputs if names.isdisjoint(iter_parents(name))):
            directories = [*iter_parents(name)]
            if name not in names and outputs[name].kind == "directory":
                directories.append(name)
            elif name not in names and not self._is_leaf(name, viewer) and any(map(exists, self._walk(name, viewer))):
                return f"cannot write {name}: the run has a directory with that name; choose another path"
            for path in directories:
                if self._is_leaf(path, viewer) and exists(path):
                    return f"cannot write {name}: {path} is a file or a symlink in the run; choose another path"
        return ""

    def _hides_other_changes(self, record: LogRecord, name: str, new: StoredFile) -> bool:
        """Return whether another task has a file where this change needs a directory, or the reverse."""
        related = [*iter_parents(name), *(() if new.kind == "directory" else self._walk(name))]
        return any(path not in record.changes and self._is_leaf(path) and self.get_file(path) for path in related)

    def _commit(self, record: LogRecord) -> None:
        self._change(record.changes)
        if record.outputs is None:
            return
        self._remove_outputs(record.n, range(record.attempt), record.iteration)
        replaced = [path for name in record.names for path in self._walk(name)]
        replaced += filter(self._is_leaf, {parent for name in record.outputs for parent in iter_parents(name)})
        for name, file in {**dict.fromkeys(replaced), **record.outputs}.items():
            self._owned[record.n].append((name, version := FileVersion(file, record, record.id)))
            self._get_stack(name).append(version)
        self._mark_temporary(record, record.n, record.attempt)

    def _change(self, changes: Mapping[str, StoredFile | None]) -> None:
        for name, file in changes.items():
            self._get_stack(name)[:] = [FileVersion(file)] if file else []

    def _get_stack(self, name: str) -> list[FileVersion]:
        for path in (name, *iter_parents(name)):
            self._children[path.rpartition("/")[0]].add(path)
        return self._versions.setdefault(name, [])

    def _mark_temporary(self, record: LogRecord, n: int, last_attempt: int) -> None:
        names = {*record.temporary}
        for name, version in self.list_outputs(n) if names else ():
            if name in names and version.owner is not None and version.owner.attempt <= last_attempt:
                if record.kind == "recreate":
                    version.is_deleted, version.holder = False, record.id
                elif version is self.get_version(name):
                    version.is_deleted = True

    def _remove_stale(self, ranges: Iterable[tuple[int, int, int]]) -> None:
        for first, last, attempt in self.list_new_stale(ranges):
            for n in range(self._stale.get((first, attempt), first), last + 1):
                self._remove_outputs(n, range(attempt + 1), 1)
                self._min_attempts[n] = max(attempt + 1, self._min_attempts[n])
            self._stale[first, attempt] = last

    def _remove_outputs(self, n: int, attempts: range, first_iteration: int) -> None:
        for name, version in self._owned.pop(n, ()):
            assert version.owner is not None
            if version.owner.attempt not in attempts or version.owner.iteration < first_iteration:
                self._owned[n].append((name, version))
            elif version in self._versions[name]:
                self._versions[name].remove(version)


def iter_parents(name: str) -> Iterator[str]:
    """Yield the directories that contain a relative path, innermost first."""
    while name := name.rpartition("/")[0]:
        yield name

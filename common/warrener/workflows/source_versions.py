"""Makes a run use one version of each source file, however long it takes and whatever people edit meanwhile.

The first job that gets a source decides its version. Data are not copied for this, so a later job that finds another
version fails, and names the file. Scripts and their modules are kept in the store, and a job in a private directory
gets them from there. A version that only one task has used gives way to a new one when that task is retried.
An output in the workflow's directory has the version that its task has written. The version of a declared directory is
the list of its entries, until a job works in the workflow's directory, which may add its outputs to it.

A run's own jobs may change sources. One that works in the workflow's directory gives up the versions of the files that
it was seen to change. If it declares no outputs, it may write anything, so no version counts while it runs, or
afterwards. That includes a workflow function. The files for which a sensor waits have no fixed version either.

The workers of a site share a log for each run, in which the first of several versions of a path counts:

    ["use", task, path, digests, code]    the fields of a `_Version`; a further task makes it shared
    ["forget", paths]                     these paths have no version any more
    ["begin", task, may_write_anything]   a job has started in the workflow's directory
    ["end", task]                         it has ended
"""

from __future__ import annotations

import hashlib
import json
import os
import threading
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import NO_TASK, Entry, compute_fast_digest, drop_volatile, iter_stems
from warrener.files.patterns import PathPatterns
from warrener.fs.safe_io import open_resolved_fd
from warrener.sdk.watching.write_log import WriteLog, append_lines
from warrener.workflows.spec.task_kinds import JobSpec


class _Version(NamedTuple):
    """The version of a source that a run uses.

    Attributes:
        task: The only task that has used it, or `NO_TASK` if it is shared.
        digests: Its digest, and what stands for that if only its size and time count. The first may equal the second.
        code: For a script or a module, all code of the job that first got it.
    """

    task: int
    digests: Sequence[str]
    code: Sequence[Entry]

    def matches(self, entry: Entry) -> bool:
        digest, fast_digest = self.digests
        return entry.digest in self.digests or (digest == fast_digest == compute_fast_digest(entry))


class SourceUse(NamedTuple):
    """The sources that a task uses, and the paths of the scripts and modules among them."""

    task: int
    sources: Sequence[Entry]
    code: Collection[str]


class SourceVersions:
    """The versions of the sources of one run, given the path of its log. The methods block on disk I/O."""

    def __init__(self, path: Path) -> None:
        self._path = str(path)
        self._lock = threading.Lock()
        self._read_bytes = 0
        self._versions: dict[str, _Version] = {}
        self._writers: set[int] = set()
        self._has_had_writers = False
        self._has_had_project_jobs = False

    def fix(
        self, task: int, spec: JobSpec, store: DirectoryStore, entries: Sequence[Entry], code: Collection[str], *,
        is_private: bool,
    ) -> list[Entry]:  # fmt: skip
        """Return a job's inputs in the versions that the run uses.

        Args:
            task: The number of its task.
            spec: The job.
            store: Keeps the code.
            entries: Its inputs as they are now.
            code: The paths of the scripts and modules among them.
            is_private: Whether the job has a private directory.

        Raises:
            TaskFailedError: If a source has changed since the run first used it, and that version has not been kept.
        """
        sources = select_sources(spec, entries, code, is_private=is_private)
        sources += _describe_directories(spec, entries) if is_private else ()
        (versions,) = self._use([SourceUse(task, sources, code)], store)
        if not versions:
            return [*entries]
        found = {entry.path: entry for entry in entries}
        for entry, version in versions.items():
            if version is None or version.matches(entry):
                continue
            kept = {one.path: one for one in version.code}
            if not (is_private and entry.path in kept and store.has_copy(kept[entry.path].key)):
                raise TaskFailedError(
                    FailureCause.REJECTED,
                    f"the input {entry.path} has changed since an earlier task of this run used it; run the workflow "
                    "again to use the new version throughout, or, if a task changes it, add it to that task's outputs",
                )
            found = kept | found | {entry.path: kept[entry.path]}  # The kept version may import other modules.
        return [found[path] for path in sorted(found)]

    def confirm(self, uses: Sequence[SourceUse], store: DirectoryStore) -> list[bool]:
        """Return for each of some tasks whether the run uses these versions of its files. `store` keeps the code."""
        return [
            all(version is None or version.matches(entry) for entry, version in versions.items())
            for versions in self._use(uses, store)
        ]

    def _use(self, uses: Sequence[SourceUse], store: DirectoryStore) -> list[dict[Entry, _Version | None]]:
        """Record that tasks use some sources, and return for each task the versions that the run has of them."""
        if not any(use.sources for use in uses):
            return [{} for _ in uses]
        with self._lock:
            self._read_log()
            if self._writers:
                return [{} for _ in uses]
            if self._has_had_project_jobs:
                uses = [use._replace(sources=[one for one in use.sources if one.kind == "file"]) for use in uses]
            if lines := [line for use in uses for line in self._list_new_lines(use, store)]:
                append_lines(self._path, lines)
                self._read_log()  # Another worker may have been first.
            return [{entry: self._versions.get(entry.source) for entry in use.sources} for use in uses]

    def check_outputs(
        self, written: Iterable[Entry], present: Iterable[Entry], journal: WriteLog, directory: Path
    ) -> None:
        """Raise `TaskFailedError` if somebody else has edited or deleted an output in the workflow's directory.

        Args:
            written: The outputs that are about to be used, as their tasks have written them.
            present: The result of `list_current` for them, with digests.
            journal: The write log of the run's chain.
            directory: The workflow's directory.
        """
        digests = {entry.path: entry.digest for entry in present}
        outputs = (entry for entry in drop_volatile(written) if entry.kind == "file" and entry.is_in_project)
        changed = [e for e in outputs if digests.get(e.path) not in (e.digest, compute_fast_digest(e))]
        if not changed:
            return
        with self._lock:
            self._read_log()
        writes = journal.load()
        for entry in () if self._has_had_writers else changed:
            if not writes.is_left_by_calls(os.path.realpath(directory / entry.path)):
                advice = "delete it, and run the workflow again" if entry.tag else "run the workflow again"
                raise TaskFailedError(
                    FailureCause.REJECTED,
                    f"{entry.path} has changed since a task wrote it; to create it again, {advice}; "
                    "if another task changes it, add it to that task's outputs",
                )

    def begin_job(self, task: int, spec: JobSpec) -> None:
        """Record that a job starts to work in the workflow's directory."""
        append_lines(self._path, [["begin", task, not spec.outputs]])

    def end_job(self, task: int, changed: Iterable[str]) -> None:
        """Record that such a job has ended, and has changed some real paths."""
        append_lines(self._path, [["forget", [*changed]], ["end", task]])

    def _list_new_lines(self, use: SourceUse, store: DirectoryStore) -> list[list[Any]]:
        """Return what the log lacks about a task's sources, and keep its code."""
        task = use.task
        code = [entry for entry in use.sources if entry.path in use.code and entry.path[0] != "/"]
        lines: list[list[Any]] = []
        for entry in use.sources:
            version = self._versions.get(entry.source)
            is_replaced = version is not None and version.task == task and not version.matches(entry)
            if is_replaced:
                lines.append(["forget", [entry.source]])
            elif version is not None and version.task in (task, NO_TASK):
                continue
            kept = [one[:-1] for one in code] if entry in code else []
            if kept and not store.has_copy(entry.key):
                with open_resolved_fd(entry.source) as file:
                    store.add_copy(entry, file)
            lines.append(["use", task, entry.source, [entry.digest, compute_fast_digest(entry)], kept])
        return lines

    def _read_log(self) -> None:
        with suppress(FileNotFoundError), open(self._path, "rb") as file:  # noqa: PTH123
            file.seek(self._read_bytes)
            for line in file:
                try:
                    self._apply(*json.loads(line))
                except (ValueError, TypeError):
                    if not line.endswith(b"\n"):  # It may still be being written.
                        return
                self._read_bytes += len(line)

    def _apply(self, action: str, subject: Any, *details: Any) -> None:
        if action == "use":
            path, digests, code = details
            version = self._versions.setdefault(path, _Version(subject, digests, [Entry(*fields) for fields in code]))
            if version.task != subject:
                self._versions[path] = version._replace(task=NO_TASK)
        elif action == "forget":
            for path in subject:
                self._versions.pop(path, None)
        elif action == "begin":
            self._writers.update([subject] if details[0] else ())
            self._has_had_writers |= details[0]
            self._has_had_project_jobs = True
        elif subject in self._writers:
            self._writers.remove(subject)
            self._versions.clear()


def _describe_directories(spec: JobSpec, entries: Sequence[Entry]) -> list[Entry]:
    """Return the declared source directories, each with a digest of its visible entries."""
    declared = PathPatterns(spec.inputs)
    awaited = PathPatterns(spec.awaited_files)
    found = []
    for entry in entries:
        is_source = entry.kind == "directory" and entry.source and entry.task == NO_TASK and "/." not in entry.path
        if is_source and entry.path in declared and not awaited.overlaps(entry.path):
            with suppress(OSError):  # It may be on the job's host.
                names = sorted(name for name in os.listdir(entry.source) if name[0] != "." and name != "__pycache__")  # noqa: PTH208
                found.append(entry._replace(digest=hashlib.sha256(repr(names).encode()).hexdigest()))
    return found


def select_sources(spec: JobSpec, entries: Sequence[Entry], code: Collection[str], *, is_private: bool) -> list[Entry]:
    """Return the inputs that have a fixed version.

    A file that a job merely names, and uses in place, does not. It may be a log or a database that jobs share. Nor
    does a companion, which may be a log too.
    """
    declared = PathPatterns(spec.inputs)
    changing = PathPatterns((*spec.awaited_files, *(() if is_private else spec.outputs)))
    paths = {entry.path for entry in entries}

    def is_named(path: str) -> bool:
        return path[0] != "/" and paths.isdisjoint(iter_stems(path))

    return [
        entry
        for entry in drop_volatile(entries)
        if entry.kind == "file" and entry.source and entry.task == NO_TASK
        if entry.path in declared or entry.path in code or (is_private and is_named(entry.path))
        if entry.path.removeprefix(f"{spec.directory}/") not in changing
    ]

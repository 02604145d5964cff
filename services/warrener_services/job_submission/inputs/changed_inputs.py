"""Tells the changes to a job's inputs that a user has made from those that the job may have made itself.

A path that a command or an argument merely names may just as well be an output, as in `sort -o sorted.txt`. A resumed
run must not repeat such a job every time.

A job keeps its result only if the files with which it started are the same, or were changed by the jobs of its own
chain of runs. For a job in the project, `warrener.sdk.watching.write_log` says which files those have changed. If they
have written a path, or if the log does not cover it, then its deletion and any change while the job ran are attributed
to the job. This never applies to declared inputs, scripts, and the files of a private directory.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from warrener.core.errors import TaskFailedError
from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.files.base import UploadedFiles
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import NO_TASK, Entry, FileView, drop_volatile
from warrener.files.patterns import PathPatterns
from warrener.sdk.encoding import drop_hidden_arguments
from warrener.sdk.watching.write_log import WriteLog, Writes
from warrener.workflows.job_inputs import InputResolver, SourceReader, iter_argument_texts
from warrener.workflows.spec.task_kinds import JobSpec


def is_script(entry: Entry) -> bool:
    """Return whether a file is a program, which jobs do not write to."""
    return entry.kind == "file" and bool(entry.path.endswith((".py", ".sh")) or entry.mode & 0o100)


def list_real_paths(path: Path) -> list[str]:
    """Return the real path of a file, and that of the symbolic link to it, which a job may remove or replace."""
    link = [str(Path(os.path.realpath(path.parent), path.name))] if path.is_symlink() else []
    return [os.path.realpath(path), *link]


class ChangeFinder:
    """Examines the inputs of one job. The methods block on disk I/O.

    Args:
        spec: The job.
        time_s: The Unix time at which it ended or, if it is still running, was dispatched.
        is_in_project: Whether it works in the workflow's directory.
        writes: What the jobs of its chain have written.
        is_local: Whether it runs on this host's file system.
        has_write_log: Whether the release that ran it is known to have kept a write log.
    """

    def __init__(
        self, spec: JobSpec, time_s: float, writes: Writes, *, is_in_project: bool, is_local: bool, has_write_log: bool
    ) -> None:
        self._is_logged = has_write_log and is_in_project and is_local and not spec.is_workflow_function
        self._writes = writes
        self._spec = spec
        self._time_s = time_s
        self._is_in_project = is_in_project
        self._is_local = is_local
        self._declared = PathPatterns(spec.inputs)

    def by_name(self, entries: Iterable[Entry]) -> dict[str, Entry]:
        """Return entries by the names that they have among the parts of a digest."""
        return {entry.path.removeprefix(f"{self._spec.directory}/"): entry for entry in drop_volatile(entries)}

    def compare(
        self, before: Mapping[str, Entry], now: Mapping[str, Entry], parts: Mapping[str, str]
    ) -> tuple[dict[str, str], dict[str, str]]:
        """Return the parts of a finished job's digest with its earlier files, and with the changes of users only."""
        if any(map(is_url, self._spec.inputs)):  # The downloaded objects count by their URLs instead.
            before = {name: entry for name, entry in before.items() if name in now or self._may_have_changed(entry)}
        others = {name: value for name, value in parts.items() if name not in now}
        old, new = ({name: entry.identity for name, entry in files.items()} for files in (before, now))
        for name in [name for name in old.keys() | new.keys() if old.get(name) != new.get(name)]:
            is_writable = self._may_have_changed(before[name]) if name in before else self._may_write(now[name])
            is_by_job = is_writable and not (name in now and self._is_newer(now[name]))
            if is_by_job or self._is_by_chain(now.get(name) or before[name]):
                new.pop(name, None)
                new |= {name: old[name]} if name in old else {}
        if (notebook := self._spec.notebook) and notebook in new and notebook in now:  # Only its code may count.
            old |= {notebook: parts[notebook]} if old.get(notebook) == now[notebook].identity else {}
            new[notebook] = parts[notebook]
        return others | old, others | new

    def keep_selection(self, old: Mapping[str, str], new: Mapping[str, str]) -> dict[str, str]:
        """Return the `new` of `compare` as if the same files had been selected, as far as those are unchanged."""
        kept = dict(new)
        for name in old.keys() ^ new.keys():
            path = Path(self._spec.directory or "/", name)
            if path.exists() and not self._is_newer(Entry(name, "file", source=str(path))):
                kept.pop(name, None)
                kept |= {name: old[name]} if name in old else {}
        return kept

    def is_declared(self, name: str, entry: Entry, code: Collection[str]) -> bool:
        """Return whether a file is certainly meant to decide the job's result, unlike one that it merely names."""
        if entry.task != NO_TASK or is_script(entry) or name in code or name == self._spec.notebook:
            return True
        return entry.path in self._declared or name in self._declared or name in self._arguments

    @cached_property
    def _arguments(self) -> PathPatterns:
        texts = (text for text, _ in iter_argument_texts([*drop_hidden_arguments(self._spec.kwargs).values()]))
        return PathPatterns(normalize_path(text).removeprefix(f"{self._spec.directory}/") for text in texts)

    def find_edited_input(self, log: WriteLog, attempt: str) -> str:
        """Name a file that somebody else has changed since a running job in the project got it, or return nothing."""
        path = log.find_edited_input(attempt, self._writes) if self._is_logged else ""
        return path and path.removeprefix(f"{os.path.realpath(self._spec.directory or '/')}/") + " changed"

    def find_newer_source(self, access: LocalAccess, upload: UploadedFiles | None) -> str:
        """Name a source file of a running job that was changed after the job's dispatch, or return nothing."""
        reader = SourceReader(access, None)
        resolver = InputResolver(self._spec, FileView(), reader, upload)
        inputs = resolver.resolve(is_private=not self._is_in_project, missing_ok=True)
        entries = [*inputs.entries]
        produced = PathPatterns(self._spec.produced)
        with suppress(TaskFailedError):  # The job may have moved the files away.
            entries += reader.list_absolute(inputs.absolute, "") if self._is_local else ()
        for name, entry in self.by_name(entries).items():
            is_relevant = entry.kind == "file" and entry.source and name not in produced and not self._may_write(entry)
            if is_relevant and self._is_newer(entry):
                return f"{name} changed"
        return ""

    def _may_have_changed(self, entry: Entry) -> bool:
        """Return whether the job may have changed a file with which it started."""
        if not self._may_write(entry):
            return False
        if not self._is_logged or entry.task != NO_TASK:
            return True
        return any(map(self._writes.list_calls, list_real_paths(Path(self._spec.directory or "/", entry.path))))

    def _may_write(self, entry: Entry) -> bool:
        is_in_place = self._is_in_project or entry.path[0] == "/"
        is_code = is_script(entry) or entry.path == self._spec.notebook
        return is_in_place and not is_code and entry.path not in self._declared

    def _is_by_chain(self, entry: Entry) -> bool:
        path = os.path.realpath(Path(self._spec.directory or "/", entry.path))
        return entry.task == NO_TASK and self._writes.is_left_by_calls(path)

    def _is_newer(self, entry: Entry) -> bool:
        if not entry.source or not (self._is_local or entry.path[0] != "/") or entry.kind != "file":
            return entry.mtime_ns / 1e9 > self._time_s
        stats = Path(entry.source).stat()
        # A copy can preserve the modification time, and a new hard link updates the change time.
        return (stats.st_ctime if stats.st_nlink == 1 else stats.st_mtime) > self._time_s

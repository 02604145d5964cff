"""Tracks the files that the calls of a workflow function write."""

from __future__ import annotations

import os
import stat
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress

from warrener.sdk.watching.file_access import is_declared
from warrener.sdk.workflow_function.call_values import OutputIndex, ValueHost, to_relative
from warrener.sdk.workflow_function.calls import Call
from warrener.sdk.workflow_function.task_fields import iter_leaves


class CallFiles:
    """Knows which calls write which paths, and has them copied to the function's directory when it needs them.

    Args:
        host: Copies the files.
    """

    def __init__(self, host: ValueHost) -> None:
        self._host = host
        self._outputs = OutputIndex[Call]()
        self._delivery_lock = threading.RLock()
        self._delivered: dict[str, list[Call]] = {}
        """The paths that have been copied to the function's directory, each with the calls that had written it."""
        self._versions: dict[str, object] = {}

    def register_outputs(self, call: Call) -> None:
        """Record the outputs that a call declares. Raise `NotReadyError` if they depend on an unfinished call."""
        assert call.builder is not None
        if call.outputs is None and (outputs := call.builder.get_files("outputs")):
            call.outputs = outputs
            self._outputs.add(call, iter_leaves(outputs))

    def find_outputs(self, pattern: str) -> list[Call]:
        """Return the calls that declare an output at or below a path."""
        return self._outputs.find([pattern], [pattern])

    def is_output(self, word: str) -> bool:
        """Return whether a word names an output that a call has declared."""
        return bool(self._outputs.find([word], []))

    def add_sources(self, call: Call, words: Sequence[str], declared: Sequence[str]) -> None:
        """Make a call depend on those that write the files which its words or its `declared` inputs name.

        Raises:
            ValueError: If another call has changed one of these files.
        """
        certain = {*self._outputs.find(words, declared)}
        # A word without an extension is more likely the name of a sample than that of a file.
        beside = self._outputs.find_companions([*declared, *(word for word in words if "." in word)])
        for other in dict.fromkeys([*self._outputs.find(words, words, with_undeclared=True), *beside]):
            is_awaited = not other.seen_by.isdisjoint(call.owner.lineage)
            if other.number < call.number and (other.has_succeeded if is_awaited else other in certain):
                call.sources.append(other)
                call.needs += [] if is_awaited else [other]
        _check_conflicts(call.sources)

    def record_end(self, call: Call, written: Iterable[str]) -> None:
        """Note the paths that a call has written, which may spoil the outputs of earlier commands."""
        for path in written:
            for other in self._list_writers(path):
                is_known = other in call.sources or is_declared(path, list_outputs([call]))
                if other.kind == "shell" and not is_known and is_declared(path, list_outputs([other])):
                    other.conflict = (
                        f"{call.name} has changed {path}, but later calls would get it as {other.name} has written it; "
                        f"add it to the outputs of {call.name}"
                    )
        if call.has_succeeded and call.kind == "shell" and call.outputs is None and call.source:
            self._outputs.add(call, ["*"])

    def check_write(self, path: str) -> None:
        """Raise `RuntimeError` if the function must not write to a relative path, because it is a command's output."""
        for call in self._list_writers(path):
            if call.kind == "shell" and is_declared(path, list_outputs([call])):
                raise RuntimeError(
                    f"the workflow function cannot change {path}, because later calls get it as {call.name} has "
                    "written it; use another path, or a task that has this one in its outputs"
                )

    def provide_path(self, path: str) -> None:
        """Make sure that the function can read a path that a command has written, and that command's other outputs."""
        if (path := to_relative(path)) != "." and not path.startswith("/"):
            outputs = {*list_outputs(call for call in self.find_outputs(path) if call.seen_by)}
            self._deliver(outputs if is_declared(path, outputs) else {path, *outputs})
            if (delivered := self._versions.get(path)) and _read_version(path) not in (delivered, None):
                raise RuntimeError(
                    f"another run or program has replaced {path} since a command of this run wrote it; "
                    "give runs that overlap their own paths, or set concurrency=1 in @workflow"
                )

    def replace_outdated(self, seen: Iterable[Call], *, is_replaying: bool) -> None:
        """Copy the outputs of calls that the function has just waited for, if it could find older versions."""
        # An older version could be mistaken for the new one. A replay finds the latest, unless it has gone back itself.
        is_outdated = self._delivered.__contains__ if is_replaying else os.path.lexists
        self._deliver(list_outputs(call for call in seen if any(map(is_outdated, list_outputs([call])))))

    def _list_writers(self, path: str) -> list[Call]:
        """Return the calls that may have written a path, as far as the function has waited for them."""
        return [
            call for call in self._outputs.find([path], [path], with_undeclared=True) if call.seen_by and call.source
        ]

    def _deliver(self, paths: Iterable[str]) -> None:
        """Copy some paths to the function's directory, unless no call has written them since the last time."""
        with self._delivery_lock:
            found = {path: self._list_writers(path) for path in {*paths}}
            if new := {path: calls for path, calls in found.items() if calls != self._delivered.get(path, [])}:
                writers = sorted({call for calls in new.values() for call in calls}, key=lambda call: call.number)
                _check_conflicts(writers)
                self._host.deliver([call.source for call in writers if call.source], [*new], list_patterns(writers))
                self._delivered |= new
                self._versions |= {path: _read_version(path) for path in new}


def list_outputs(calls: Iterable[Call]) -> list[str]:
    """Return the relative paths of the outputs that some calls declare."""
    return [to_relative(path) for call in calls for path in iter_leaves(call.outputs)]


def list_patterns(calls: Iterable[Call]) -> list[str]:
    """Return the outputs of commands that have a `*`. What earlier runs have left in such a form does not count."""
    return sorted({path for path in list_outputs(call for call in calls if call.kind == "shell") if "*" in path})


def _check_conflicts(writers: Iterable[Call]) -> None:
    for call in writers:
        if call.conflict:
            raise ValueError(call.conflict)


def _read_version(path: str) -> object:
    """Return a value that changes when a regular file is replaced, or None if there is no such file."""
    with suppress(OSError):
        stats = os.lstat(path)
        if stat.S_ISREG(stats.st_mode):
            return stats.st_ino, stats.st_size, stats.st_mtime_ns
    return None

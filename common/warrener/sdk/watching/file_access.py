"""Notices the files that a function uses without having declared them.

Python's audit events show what it opens, lists and searches for. Compiled libraries and child processes raise no
events, so a `Path` among its arguments counts as read whether or not Python opens it.
"""

from __future__ import annotations

import json
import os
import stat
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any

from warrener.sdk.watching.audit_events import (
    FILE_EVENTS,
    FORK_EVENTS,
    LISTED,
    SEARCH_EVENTS,
    SPAWN_EVENTS,
    Access,
    is_in_import,
    replace_function,
    subscribe,
)
from warrener.sdk.watching.data_files import DataFiles
from warrener.sdk.watching.write_log import READ

_MAX_ENTRIES = 100_000
_CLOCK_SLACK_S = 0.01
"""How far the timestamps of files may lag behind the clock. Python takes longer than this to start."""
_MAX_REPORT_BYTES = 8_000
"""The size of each list of paths in the job's answer."""
_stat = os.stat
"""The function as it is before `FileWatcher.watch_existence_tests` wraps it."""


def list_file_versions(directory: str) -> dict[str, str]:
    """Return the regular files below a directory, each with a text that changes when it is written to.

    Symlinks are not followed, and `__pycache__` is left out. A huge tree is listed only in part, from the top.
    """
    versions: dict[str, str] = {}
    pending = [] if os.path.islink(directory) else [""]
    remaining = _MAX_ENTRIES
    for prefix in pending:
        with suppress(OSError), os.scandir(os.path.join(directory, prefix)) as entries:
            for entry in entries:
                if (remaining := remaining - 1) < 0:
                    return versions
                stats = entry.stat(follow_symlinks=False)
                if stat.S_ISREG(stats.st_mode):
                    versions[prefix + entry.name] = f"{stats.st_ino} {stats.st_size} {stats.st_mtime_ns}"
                elif stat.S_ISDIR(stats.st_mode) and entry.name != "__pycache__":
                    pending.append(f"{prefix}{entry.name}/")
    return versions


def list_written_files(directory: str, before: Mapping[str, str]) -> list[str]:
    """Return the files that are new or modified since `list_file_versions` returned `before`, sorted."""
    return sorted(name for name, version in list_file_versions(directory).items() if before.get(name) != version)


def is_declared(name: str, patterns: Iterable[str]) -> bool:
    """Return whether a path matches an entry of `inputs` or `outputs`, or is inside a directory that does."""
    parts = name.split("/")
    for pattern in patterns:
        expected = pattern.rstrip("/").replace("[", "[[]").replace("?", "[?]").split("/")
        if _starts_with(parts, expected):
            return True
    return False


def _starts_with(parts: Sequence[str], expected: Sequence[str]) -> bool:
    """Return whether the first names of a path match those of a pattern, in which `**` stands for any directories."""
    if "**" not in expected:
        return len(expected) <= len(parts) and all(map(fnmatchcase, parts, expected))
    depth = expected.index("**")
    rest = expected[depth + 1 :] or ["*"]
    is_below = _starts_with(parts, expected[:depth])
    return is_below and any(_starts_with(parts[start:], rest) for start in range(depth, len(parts)))


class FileWatcher:
    """Records which paths a function uses.

    Paths are relative if they are in the workflow's directory or in the private one. A listing counts as a pattern.

    Args:
        workflow_dir: The workflow's directory, if this host has it.
        own_dir: The site's directory, whose files belong to Warrener.

    Attributes:
        on_use: Is called with a path or a pattern and `is_write` before the function uses it, even after `finish`.
        on_test: Is called with a path whose existence the user's code tests, after `watch_existence_tests`.
    """

    def __init__(self, workflow_dir: str | None, own_dir: str) -> None:
        self._roots = [workflow_dir, os.path.realpath(workflow_dir)] if workflow_dir else []
        self._private = [] if os.getcwd() in self._roots else [os.getcwd()]
        self._ignored = [own_dir, os.path.realpath(own_dir), "/dev", "/proc", "/sys"]
        self._ignored += [path for path in (sys.prefix, sys.base_prefix) if not _get_name(workflow_dir or "", [path])]
        self._data = DataFiles(workflow_dir, own_dir)
        self._declared = list[str]()
        self._inputs = set[str]()
        self._arguments = set[str]()
        self._read = set[str]()
        self._searched = set[str]()
        self._missed = set[str]()
        self._absent = set[str]()
        self._written = set[str]()
        self._tested = set[str]()
        self._unwatched = set[str]()
        self._phase = "import"
        self._started_s = time.time() - _CLOCK_SLACK_S
        self.on_use: Callable[..., None] | None = None
        self.on_test: Callable[[str], None] | None = None
        self._directory_kinds: dict[str, str] = {}
        subscribe(FILE_EVENTS | SEARCH_EVENTS | SPAWN_EVENTS | FORK_EVENTS, self._record)

    def declare(self, declared: Sequence[str], inputs: Sequence[str]) -> None:
        """Start a job, given its task's `inputs` and `outputs`, and all paths that count as its inputs."""
        self._declared = [*map(self._shorten, declared)]
        self._inputs = {*map(self._shorten, inputs)}
        self._started_s = time.time() - _CLOCK_SLACK_S

    def watch_existence_tests(self, code_dir: str) -> None:
        """Also notice when the code in a directory asks whether a file exists, for which Python has no audit event."""
        original = os.stat

        def stat_and_record(path: Any, *args: Any, **kwargs: Any) -> os.stat_result:
            if self.on_use and isinstance(path, (str, os.PathLike)) and kwargs.get("dir_fd") is None:
                self.on_use(os.fsdecode(path), is_write=False)
                if self.on_test and _is_tested_by_user(code_dir):
                    self.on_test(os.fsdecode(path))
            try:
                return original(path, *args, **kwargs)
            except FileNotFoundError:
                is_own = self._phase == "call" and _is_tested_by_user(code_dir)
                if is_own and self._is_private(full := os.path.abspath(os.fsdecode(path))):
                    _add(self._tested, full)
                raise

        replacement = replace_function(os, "stat", stat_and_record)
        for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            supported.add(replacement)

    def allow_reads(self) -> None:
        """Accept what is read until `watch_call`. These are returned files, whose digests are in the arguments."""
        self._phase = "decode"

    def watch_call(self, kwargs: Mapping[str, Any]) -> list[str]:
        """Record the paths among a function's arguments, and those that it uses from now on. Return the former."""
        self._phase = "call"
        for path in map(os.path.abspath, iter_paths(kwargs)):
            if self._is_private(path):
                self._missed.update(() if os.path.lexists(path) else [path])
            elif not _get_name(path, self._ignored):
                self._arguments.add(path)
                self._read.update([path] if os.path.exists(path) else ())
        return [*self._arguments]

    def _record(self, access: Access) -> None:
        if not (self._phase or self.on_use):
            return
        try:
            if access.reads or access.writes:
                self._record_file(access)
            elif access.use == LISTED:
                self._record_search(access.path)
            elif not access.path and self._phase == "call":
                self._unwatched.add(access.event)
        except (TypeError, ValueError, OSError):  # The code gets its own error for a missing or invalid path.
            return

    def _record_file(self, access: Access) -> None:
        path = access.path
        if self.on_use and access.is_certain:
            self.on_use(path, is_write=access.writes)
        if self._phase == "decode":
            self._inputs.add(self._shorten(path))
            return
        is_read = access.reads and path not in self._written
        directory, _, _ = path.rpartition("/")
        kind = self._directory_kinds.get(directory) or self._classify(directory)
        if kind == "private":
            if is_read and access.is_certain and self._phase == "call" and not os.path.lexists(path):
                _add(self._missed, path)
            return
        is_new_data = is_read and kind == "data" and path not in self._read and path in self._data
        if access.writes:
            _add(self._written, path)
        try:
            if is_new_data and stat.S_ISREG(_stat(path).st_mode):
                _add(self._read, path)
        except (FileNotFoundError, NotADirectoryError):
            if access.use == READ and access.is_certain:
                _add(self._absent, path)

    def _classify(self, directory: str) -> str:
        """Return whether the files in a directory are `private`, `data` or `other`, and remember that."""
        file = f"{directory}/file"
        kind = "private" if self._is_private(file) else "data" if file in self._data else "other"
        if len(self._directory_kinds) < _MAX_ENTRIES:
            self._directory_kinds[directory] = kind
        return kind

    def _record_search(self, pattern: str) -> None:
        if self.on_use:
            parts = pattern.split("/")  # From the first part with more than a `*`, anything may match.
            end = next((n for n, part in enumerate(parts) if "**" in part or "?" in part or "[" in part), None)
            self.on_use(pattern if end is None else "/".join([*parts[:end], "*"]), is_write=False)
        if self._phase == "decode":
            self._inputs.add(self._shorten(os.path.dirname(pattern)))
        elif not self._is_private(pattern):
            if pattern in self._data and not self._is_import_search(pattern):
                _add(self._searched, pattern)
        elif self._phase == "call":  # A search at import time usually serves to build the workflow.
            _add(self._missed, pattern)

    def _is_private(self, path: str) -> bool:
        return _get_name(path, self._private) is not None

    def _is_in_project(self, path: str) -> bool:
        return _get_name(path, self._roots) is not None and path in self._data

    def _is_import_search(self, pattern: str) -> bool:
        """Return whether a library looks for modules or their metadata outside the project."""
        return _get_name(pattern, self._roots) is None and (is_in_import() or os.path.dirname(pattern) in sys.path)

    def _shorten(self, path: str) -> str:
        path = os.path.abspath(path)
        return _get_name(path, [*self._private, *self._roots]) or path

    def _is_covered(self, name: str) -> bool:
        """Return whether the task's inputs or outputs include all that a path or a pattern can match."""
        fixed = os.path.dirname(name.partition("*")[0]) if "*" in name else name
        if fixed in self._inputs or is_declared(name, self._declared) or ("." in self._declared and name[0] != "/"):
            return True
        return "*" not in name and any(declared.startswith(f"{name}/") for declared in self._declared)

    def finish(self) -> dict[str, list[str]]:
        """Stop watching, and return the first few paths of each kind that has any.

        Returns:
            As `read`, what the function has used outside a private directory although it is not an input. As `missed`,
            the same for what it has looked for in its private directory. As `written`, what it has written elsewhere,
            or the argument that contains that. As `unwatched`, the audit events by which it has started processes,
            whose paths are unknown. As `absent`, the data files that it has failed to open.
        """
        self._phase = ""
        self._missed.update(path for path in self._tested if not os.path.lexists(path))  # It has created the others.
        # What is gone outside the project was temporary.
        self._read = {path for path in self._read if self._is_in_project(path) or os.path.lexists(path)}
        self._searched = {one for one in self._searched if self._is_in_project(one) or _has_start(one)}
        for path in self._read:  # A library such as SQLite writes without an event.
            with suppress(OSError):
                if not self._is_covered(self._shorten(path)) and os.stat(path).st_mtime >= self._started_s:
                    self._written.add(path)
        written = {
            next((parent for parent in _iter_ancestors(path) if parent in self._arguments), path)
            for path in self._written
        }
        absent = [name for name in map(self._shorten, self._absent - self._written) if not self._is_covered(name)]
        found = {
            "absent": absent,
            "read": [name for name in map(self._shorten, self._read | self._searched) if not self._is_covered(name)],
            "missed": [name for name in map(self._shorten, self._missed) if not self._is_covered(name)],
            "written": [
                name
                for path in written
                if (name := self._shorten(path)) in self._inputs or path in self._arguments or self._is_in_project(path)
            ],
            "unwatched": [*self._unwatched],
        }
        found["read"] += {*absent}.difference(_truncate(sorted(absent)))  # It is not cached unless all are reported.
        found["read"] = _widen(found["read"])
        return {kind: _truncate(sorted(names)) for kind, names in found.items() if names}


def _is_tested_by_user(code_dir: str) -> bool:
    """Return whether the user's code has called the caller, directly or through `os.path` or `pathlib`."""
    frame: Any = sys._getframe(2)  # noqa: SLF001
    while str(frame.f_globals.get("__name__")).partition(".")[0] in ("genericpath", "pathlib"):
        frame = frame.f_back
    return bool(frame.f_code.co_filename.startswith((code_dir, "<cell")))


def _add(paths: set[str], path: str) -> None:
    if len(paths) < _MAX_ENTRIES:
        paths.add(path)


def _has_start(pattern: str) -> bool:
    return os.path.isdir(os.path.dirname(pattern.partition("*")[0]))


def _widen(names: list[str]) -> list[str]:
    """Return names that fit into a report. Patterns for their directories replace the deepest ones as needed."""
    while len(_truncate(names)) < len(names):
        depth = max(name.count("/") for name in names)
        if all(name.endswith("**") for name in names if name.count("/") == depth):
            depth -= 1
        wider = {"/".join([*name.split("/")[:depth], "**"]) if name.count("/") >= depth else name for name in names}
        if len(names) == 1 or wider == {*names}:
            break
        names = sorted(wider)
    return names


def _truncate(names: Sequence[str]) -> list[str]:
    kept = list[str]()
    size_bytes = 0
    for name in (name.encode("utf-8", "replace").decode()[:1_000] for name in names):
        if (size_bytes := size_bytes + len(json.dumps(name)) + 1) > _MAX_REPORT_BYTES and kept:
            break
        kept.append(name)
    return kept


def _iter_ancestors(path: str) -> Iterator[str]:
    while path:
        yield path
        path = path.rpartition("/")[0]


def iter_paths(kwargs: Mapping[str, Any]) -> Iterator[Any]:
    """Yield the `Path` objects in a function's arguments."""
    pathlib: Any = sys.modules.get("pathlib")
    pending = [*kwargs.values()] if pathlib else []
    while pending:
        value = pending.pop()
        if type(value) in (str, int, float):
            continue
        if isinstance(value, pathlib.Path):
            yield value
        elif isinstance(value, (list, tuple, set, frozenset, dict)):
            pending += value.values() if isinstance(value, dict) else value
        elif hasattr(type(value), "__dataclass_fields__") or hasattr(type(value), "__pydantic_fields_set__"):
            pending += getattr(value, "__dict__", {}).values()


def _get_name(path: str, directories: Iterable[str]) -> str | None:
    """Return a path relative to the first directory that contains it, or None."""
    for directory in directories:
        prefix = f"{directory.rstrip('/')}/"
        if f"{path}/".startswith(prefix):
            return path[len(prefix) :].strip("/") or "."
    return None

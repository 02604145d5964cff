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

_MAX_ENTRIES = 100_000
_CLOCK_SLACK_S = 0.01
"""How far the timestamps of files may lag behind the clock. Python takes longer than this to start."""
_MAX_REPORT_BYTES = 8_000
"""The size of each list of paths in the job's answer."""
_LISTING_EVENTS = frozenset({"os.listdir", "os.scandir"})
_GLOB_EVENTS = frozenset({"glob.glob/2", "pathlib.Path.glob", "pathlib.Path.rglob"})
_PROCESS_EVENTS = frozenset({"subprocess.Popen", "os.system", "os.posix_spawn", "os.fork"})
_EVENTS = frozenset({"open", "os.rename", "sqlite3.connect", *_GLOB_EVENTS, *_LISTING_EVENTS, *_PROCESS_EVENTS})
_CODE_SUFFIXES = (".py", ".pyc", ".egg-info", ".dist-info", "__pycache__")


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
        if len(expected) <= len(parts) and all(map(fnmatchcase, parts, expected)):
            return True
    return False


class FileWatcher:
    """Records which paths a function uses.

    Paths are relative if they are in the workflow's directory or in the private one. A listing counts as a pattern.

    Args:
        workflow_dir: The workflow's directory, if this host has it.
        own_dir: The site's directory, whose files belong to Warrener.
        declared: The task's `inputs` and `outputs`.
        inputs: All paths that count as its inputs.

    Attributes:
        on_use: Is called with a path or a pattern and `is_write` before the function uses it, even after `finish`.
        on_test: Is called with a path whose existence the user's code tests, after `watch_existence_tests`.
    """

    def __init__(self, workflow_dir: str | None, own_dir: str, declared: Sequence[str], inputs: Sequence[str]) -> None:
        self._roots = [workflow_dir, os.path.realpath(workflow_dir)] if workflow_dir else []
        self._private = [] if os.getcwd() in self._roots else [os.getcwd()]
        self._ignored = [own_dir, os.path.realpath(own_dir), "/dev", "/proc", "/sys"]
        self._ignored += [path for path in (sys.prefix, sys.base_prefix) if not _get_name(workflow_dir or "", [path])]
        self._declared = [*map(self._shorten, declared)]
        self._inputs = {*map(self._shorten, inputs)}
        self._arguments = set[str]()
        self._read = set[str]()
        self._searched = set[str]()
        self._missed = set[str]()
        self._written = set[str]()
        self._tested = set[str]()
        self._unwatched = set[str]()
        self._phase = "import"
        self._started_s = time.time() - _CLOCK_SLACK_S
        self.on_use: Callable[..., None] | None = None
        self.on_test: Callable[[str], None] | None = None
        sys.addaudithook(self._record)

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

        os.stat = stat_and_record
        for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            supported.add(stat_and_record)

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

    def _record(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in _EVENTS or not (self._phase or self.on_use):
            return
        if event in _PROCESS_EVENTS:
            if self._phase == "call":
                self._unwatched.add(event)
            return
        with suppress(TypeError, ValueError, OSError):  # The argument may be a file descriptor, for example.
            path = os.fsdecode(args[0] or ".")
            if event == "open":
                if args[1] is not None or os.path.isabs(path):  # With `os.open`, it may be relative to a descriptor.
                    self._record_file(path, args[2])
            elif event == "os.rename":
                self._record_file(os.fsdecode(args[1]), os.O_WRONLY)
            elif event == "sqlite3.connect":
                self._record_file(path.removeprefix("file:").partition("?mode=")[0], os.O_RDONLY)
            elif event == "glob.glob/2":
                self._record_search(os.path.join(args[2] or "", path if args[1] else path.replace("**", "*")))
            elif event in _GLOB_EVENTS:
                self._record_search(os.path.join(path, "**" if event.endswith("rglob") else "", args[1]))
            elif not _is_internal_listing(sys._getframe(1)):  # noqa: SLF001
                self._record_search(os.path.join(path, "*"))

    def _record_file(self, name: str, flags: int) -> None:
        path = os.path.abspath(name)
        if self.on_use:
            self.on_use(path, is_write=bool(flags & (os.O_WRONLY | os.O_RDWR)))
        is_read = not flags & (os.O_WRONLY | os.O_TRUNC | os.O_EXCL) and path not in self._written
        if self._phase == "decode":
            self._inputs.add(self._shorten(path))
        elif self._is_private(path):
            if is_read and self._phase == "call" and not os.path.lexists(path):
                _add(self._missed, path)
        else:
            if is_read and self._is_data(path) and os.path.isfile(path):
                _add(self._read, path)
            if flags & (os.O_WRONLY | os.O_RDWR):
                _add(self._written, path)

    def _record_search(self, name: str) -> None:
        pattern = os.path.abspath(name)
        if self.on_use:
            parts = pattern.split("/")  # From the first part with more than a `*`, anything may match.
            end = next((n for n, part in enumerate(parts) if "**" in part or "?" in part or "[" in part), None)
            self.on_use(pattern if end is None else "/".join([*parts[:end], "*"]), is_write=False)
        if self._phase == "decode":
            self._inputs.add(self._shorten(os.path.dirname(pattern)))
        elif not self._is_private(pattern):
            if self._is_data(pattern):
                _add(self._searched, pattern)
        elif self._phase == "call":  # A search at import time usually serves to build the workflow.
            _add(self._missed, pattern)

    def _is_private(self, path: str) -> bool:
        return _get_name(path, self._private) is not None

    def _is_data(self, path: str) -> bool:
        """Return whether a path is in the workflow's directory, and is neither code nor in a hidden directory."""
        if (name := _get_name(path, self._roots)) is None or _get_name(path, self._ignored):
            return False
        *parents, _ = parts = name.split("/")
        return not any(part[0] == "." for part in parents) and not any(part.endswith(_CODE_SUFFIXES) for part in parts)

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
            whose paths are unknown.
        """
        self._phase = ""
        self._missed.update(path for path in self._tested if not os.path.lexists(path))  # It has created the others.
        for path in self._read:  # A library such as SQLite writes without an event.
            with suppress(OSError):
                if not self._is_covered(self._shorten(path)) and os.stat(path).st_mtime >= self._started_s:
                    self._written.add(path)
        written = {
            next((parent for parent in _iter_ancestors(path) if parent in self._arguments), path)
            for path in self._written
        }
        found = {
            "read": [name for name in map(self._shorten, self._read | self._searched) if not self._is_covered(name)],
            "missed": [name for name in map(self._shorten, self._missed) if not self._is_covered(name)],
            "written": [
                name
                for path in written
                if (name := self._shorten(path)) in self._inputs or path in self._arguments or self._is_data(path)
            ],
            "unwatched": [*self._unwatched],
        }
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


def _is_internal_listing(caller: Any) -> bool:
    """Return whether a directory is listed for an import, or for a glob, which has an event of its own."""
    package = str(caller.f_globals.get("__name__")).partition(".")[0]
    is_internal = "importlib" in package or package in ("glob", "pathlib", "pkgutil")
    return is_internal and caller.f_code.co_name not in ("iterdir", "walk")


def _get_name(path: str, directories: Iterable[str]) -> str | None:
    """Return a path relative to the first directory that contains it, or None."""
    for directory in directories:
        if f"{path}/".startswith(f"{directory.rstrip('/')}/"):
            return os.path.relpath(path, directory)
    return None

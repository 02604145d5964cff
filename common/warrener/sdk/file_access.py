"""Notices the files that a job writes or reads without having declared them.

Writes are found by comparing two listings of the job's private directory. Reads need watching only where the private
directory does not prevent them, which is for absolute paths, and where a missing file raises no error, as in a glob.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any

_MAX_ENTRIES = 100_000
_MAX_ARGUMENT_VALUES = 10_000
_LISTING_EVENTS = frozenset({"os.listdir", "os.scandir"})
_PATH_EVENTS = frozenset({"open", "sqlite3.connect", "glob.glob", "pathlib.Path.glob", *_LISTING_EVENTS})
_GLOB_EVENTS = frozenset({"glob.glob/2", "pathlib.Path.glob", "pathlib.Path.rglob"})
_MAX_LISTINGS, _MAX_REPORTED_LISTINGS, _MAX_PATTERN_LENGTH = 1_000, 20, 300
_CODE_SUFFIXES = (".py", ".pyc", ".egg-info", ".dist-info")


def list_file_versions(directory: str) -> dict[str, str]:
    """Return the regular files below a directory, each with a text that changes when it is written to.

    Symlinks are not followed, and `__pycache__` is left out. A huge tree is listed only in part, from the top.
    """
    versions: dict[str, str] = {}
    pending, remaining = [] if os.path.islink(directory) else [""], _MAX_ENTRIES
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


class ReadWatcher:
    """Records which paths a function uses, through Python's audit events. It never interferes with the function.

    Compiled libraries and child processes raise no events. An absolute `Path` among the arguments therefore counts as
    read, whether or not Python opens it.

    Args:
        workflow_dir: The workflow's directory.
        inputs: The declared inputs.
        own_dir: The site's directory, whose files belong to Warrener.
    """

    def __init__(self, workflow_dir: str, inputs: Sequence[str], own_dir: str) -> None:
        self._roots = [workflow_dir, os.path.realpath(workflow_dir)]
        self._private_dir = os.getcwd()
        self._ignored = [own_dir, os.path.realpath(own_dir)]
        self._ignored += [path for path in (sys.prefix, sys.base_prefix) if _get_name(workflow_dir, [path]) is None]
        self._inputs = [_get_name(name, self._roots) or name for name in inputs]
        self._used: set[tuple[str, str]] = set()
        self._allowed: set[tuple[str, str]] = set()
        self._target: set[tuple[str, str]] | None = self._used
        sys.addaudithook(self._record)

    def allow_reads(self) -> None:
        """Accept the files that are opened until `watch_call`, because their digests are part of the arguments."""
        self._target = self._allowed

    def watch_call(self, kwargs: Mapping[str, Any]) -> None:
        """Record the paths among a function's arguments, and those that it uses from now on."""
        self._target = self._used
        values = [*kwargs.values()]
        for value in values:
            if isinstance(value, os.PathLike):
                if os.path.isabs(value) and os.path.isfile(value):
                    self._record("open", (value, None, os.O_RDONLY))
            elif len(values) < _MAX_ARGUMENT_VALUES:
                if hasattr(type(value), "__dataclass_fields__"):
                    values += getattr(value, "__dict__", {}).values()
                elif isinstance(value, (list, tuple, set, dict)):
                    values += [*(value.values() if isinstance(value, dict) else value)][:_MAX_ARGUMENT_VALUES]

    def _record(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in _PATH_EVENTS or self._target is None or len(self._target) >= _MAX_ENTRIES:
            return
        with suppress(TypeError, ValueError, OSError):  # The argument may be a file descriptor, for example.
            path = os.fsdecode(args[0])
            if event == "open" and args[2] & (os.O_WRONLY | os.O_TRUNC):
                return
            if event == "open" and args[1] is None and not os.path.isabs(path):
                return  # With `os.open`, the path may be relative to a descriptor.
            if event == "pathlib.Path.glob":
                path = os.path.join(path, args[1])
            kind = "glob" if event.endswith("glob") else "listing" if event in _LISTING_EVENTS else "file"
            self._target.add((kind, os.path.abspath(path.removeprefix("file:").partition("?mode=")[0])))

    def finish(self) -> tuple[list[str], list[str]]:
        """Stop watching.

        Returns:
            The undeclared paths of the workflow's directory that the function has read there, and those that it has
            looked for in its private directory in vain.
        """
        self._target = None
        read, missed = set[str](), set[str]()
        for kind, path in self._used - self._allowed:
            if (name := _get_name(path, [self._private_dir])) is not None:
                missed.update(
                    found
                    for found in self._iter_undeclared(kind, name)
                    if not os.path.lexists(os.path.join(self._private_dir, found))
                )
            elif _get_name(path, self._ignored) is None and (name := _get_name(path, self._roots)) is not None:
                is_import = kind == "listing" and path in sys.path
                read.update(() if is_import else self._iter_undeclared(kind, name))
        return sorted(read), sorted(missed - {"."})

    def _iter_undeclared(self, kind: str, name: str) -> Iterator[str]:
        """Yield what a path or a pattern matches in the workflow's directory, except code and declared inputs."""
        names = [name]
        if kind == "glob":
            import glob

            matches = glob.glob(os.path.join(glob.escape(self._roots[0]), name))
            names = [os.path.relpath(match, self._roots[0]) for match in matches]
        for found in names:
            *parents, _ = parts = found.split("/")
            if any(part.startswith(".") for part in parents) or any(part.endswith(_CODE_SUFFIXES) for part in parts):
                continue
            inputs = [*self._inputs, *(os.path.dirname(item) for item in self._inputs if kind == "listing")]
            if os.path.exists(os.path.join(self._roots[0], found)) and not is_declared(found, inputs):
                yield found


class ListingWatcher:
    """Records the globs and listings of a function on a host that lacks the workflow's directory.

    A missing file raises no error there, so the worker has to compare them with that directory.

    Args:
        workflow_dir: The workflow's directory on the worker's host.
        stand_ins: The directories that the function takes for it: its working directory, and that of its code.
    """

    def __init__(self, workflow_dir: str, stand_ins: Sequence[str]) -> None:
        self._workflow_dir, self._roots = workflow_dir, [*sorted(stand_ins, key=len, reverse=True), workflow_dir]
        self._patterns: set[tuple[str, str]] = set()
        self._is_active = True
        sys.addaudithook(self._record)

    def _record(self, event: str, args: tuple[Any, ...]) -> None:
        if not (event in _GLOB_EVENTS or event in _LISTING_EVENTS) or not self._is_active:
            return
        with suppress(TypeError, ValueError, OSError):  # The argument may be a file descriptor, for example.
            path = os.fsdecode(args[0] or ".")
            if event in _LISTING_EVENTS:
                caller = sys._getframe(1)  # noqa: SLF001
                module = str(caller.f_globals.get("__name__"))
                is_internal = "importlib" in module or module.partition(".")[0] in (
                    "glob",
                    "pathlib",
                    "pkgutil",
                    "warrener",
                )
                if is_internal and caller.f_code.co_name != "iterdir":
                    return
                path = os.path.join(path, "*")
            elif event == "glob.glob/2":
                path = os.path.join(args[2] or "", path if args[1] else path.replace("**", "*"))
            else:
                path = os.path.join(path, "**" if event.endswith("rglob") else "", args[1])
            for root in self._roots if len(self._patterns) < _MAX_LISTINGS else ():
                if (name := _get_name(os.path.abspath(path), [root])) is not None:
                    self._patterns.add((root, name))
                    break

    def finish(self) -> dict[str, int]:
        """Stop watching, and return the patterns with the fewest matches, each with their number."""
        self._is_active = False
        counts = sorted(
            (len(list_data_matches(root, name)), f"{root}/{name}" if root == self._workflow_dir else name)
            for root, name in self._patterns
            if len(name) <= _MAX_PATTERN_LENGTH and name.isprintable()
        )
        return {pattern: count for count, pattern in reversed(counts[:_MAX_REPORTED_LISTINGS])}


def list_data_matches(directory: str, pattern: str) -> list[str]:
    """Return what a recursive glob matches in a directory, except code. A huge result is truncated."""
    import glob
    from itertools import islice

    matches = islice(glob.iglob(os.path.join(glob.escape(directory), pattern), recursive=True), _MAX_ENTRIES)
    return [os.path.relpath(path, directory) for path in matches if not path.endswith((*_CODE_SUFFIXES, "__pycache__"))]


def _get_name(path: str, directories: Iterable[str]) -> str | None:
    """Return a path relative to the first directory that contains it, or None."""
    for directory in directories:
        if f"{path}/".startswith(f"{directory.rstrip('/')}/"):
            return os.path.relpath(path, directory)
    return None

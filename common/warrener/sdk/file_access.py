"""Notices the files that a job writes or reads without having declared them.

Writes are found by comparing two listings of the job's private directory. Reads need watching only where the private
directory does not prevent them, which is for absolute paths, and where a missing file raises no error, as in a glob.
"""

from __future__ import annotations

import json
import os
import re
import stat
import sys
from _thread import get_ident
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any

_MAX_ENTRIES = 100_000
_MAX_ARGUMENT_VALUES = 10_000
_LISTING_EVENTS = frozenset({"os.listdir", "os.scandir"})
_PATH_EVENTS = frozenset({"open", "sqlite3.connect", "glob.glob", "pathlib.Path.glob", *_LISTING_EVENTS})
_GLOB_EVENTS = frozenset({"glob.glob/2", "pathlib.Path.glob", "pathlib.Path.rglob"})
_PROCESS_EVENTS = frozenset({"subprocess.Popen", "os.system"})
_LOOKUP_EVENTS = frozenset({"open", "stat", *_GLOB_EVENTS, *_LISTING_EVENTS, *_PROCESS_EVENTS})
_LISTING_PROGRAMS = frozenset({"ls", "find", "du"})
_MAX_REPORT_BYTES, _MAX_WORD_LENGTH, _MIN_SECRET_LENGTH = 16_000, 300, 8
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


class LookupWatcher:
    """Records the files that a function looks for on a host that lacks the workflow's directory.

    A missing file need not raise an error, so the worker compares the numbers of matches with its own files. Globs,
    listings and the function's own checks are counted at once. A path that a library checks, or that is passed to a
    child process, may be about to be written, so it is counted when the function has returned.

    Args:
        roots: The directories to watch, each with the path that it stands for on the worker's host. That path is empty
            for those that the function takes for the workflow's directory.
        is_private: Whether the function has a private directory, which would lack the same files in a local job.
    """

    def __init__(self, roots: Mapping[str, str], *, is_private: bool) -> None:
        import glob

        self._escape, self._is_private = glob.escape, is_private
        self._roots = {root: roots[root] for root in sorted(roots, key=len, reverse=True)}
        self._counts: dict[tuple[str, str], int | None] = {}
        self._missing: dict[tuple[str, str], bool] = {}
        """The paths that did not exist, each with whether the function's own code has checked it."""
        self._busy_threads: set[int] = set()
        self._is_active = True
        sys.addaudithook(self._record)
        for name in ("stat", "lstat", "access"):
            _ObservedFunction(name, self._record).install()

    def _record(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in _LOOKUP_EVENTS or not self._is_active or get_ident() in self._busy_threads:
            return
        self._busy_threads.add(get_ident())
        try:
            with suppress(TypeError, ValueError, OSError):  # The argument may be a file descriptor, for example.
                caller = sys._getframe(2 if event == "stat" else 1)  # noqa: SLF001
                if event == "os.system":
                    self._record_command(["sh", "-c", args[0]], "")
                elif event == "subprocess.Popen":
                    self._record_command(args[1], os.fsdecode(args[2] or ""))
                elif event not in ("open", "stat"):
                    self._record_listing(event, args, caller)
                elif event == "stat" or (args[1] is not None and not args[2] & os.O_CREAT):
                    self._record_check(os.fsdecode(args[0]), caller)
        finally:
            self._busy_threads.discard(get_ident())

    def _locate(self, path: str, *, is_listing: bool = False) -> tuple[str, str] | None:
        path = os.path.abspath(path)
        for root, original in self._roots.items():
            if (name := _get_name(path, [root])) is not None:
                return (root, name) if name.isprintable() and (is_listing or original or not self._is_private) else None
        return None

    def _record_check(self, path: str, caller: Any) -> None:
        if path.endswith(_CODE_SUFFIXES) or os.path.lexists(path) or (key := self._locate(path)) is None:
            return
        while caller.f_back and _get_package(caller) in ("pathlib", "genericpath", "posixpath"):
            if caller.f_code.co_name in ("resolve", "realpath"):
                return
            caller = caller.f_back
        is_own = caller.f_code.co_filename.startswith(tuple(self._roots))
        self._missing[key] = is_own or self._missing.get(key, False)

    def _record_listing(self, event: str, args: tuple[Any, ...], caller: Any) -> None:
        path = os.fsdecode(args[0] or ".")
        if event in _LISTING_EVENTS:
            package = _get_package(caller)
            is_internal = "importlib" in package or package in ("glob", "pathlib", "pkgutil", "warrener")
            if is_internal and caller.f_code.co_name not in ("iterdir", "walk"):
                return
            path = os.path.join(path, "*")
        elif event == "glob.glob/2":
            path = os.path.join(args[2] or "", path if args[1] else path.replace("**", "*"))
        else:
            path = os.path.join(path, "**" if event.endswith("rglob") else "", args[1])
        if (key := self._locate(path, is_listing=True)) is not None and self._counts.get(key) is None:
            self._counts[key] = len(list_data_matches(*key))

    def _record_command(self, argv: Sequence[Any], directory: str) -> None:
        words = [*map(os.fsdecode, argv)]
        for value in os.environ.values():  # The job's answer is written to disk, and secrets arrive in variables.
            if len(value) >= _MIN_SECRET_LENGTH and not any(value in root for root in self._roots):
                words[1:] = [word.replace(value, "\0") for word in words[1:]]
        for pattern in _iter_command_patterns(words, directory):
            if (key := self._locate(pattern)) is None:
                continue
            if re.search(r"[*?[]", key[1]):
                self._counts.setdefault(key, None)
            elif not os.path.lexists(pattern):
                self._missing.setdefault(key, False)

    def finish(self) -> dict[str, int]:
        """Stop watching, and return the patterns, each with its number of matches.

        If they are too many for the job's answer, broader patterns replace them, so that none goes unchecked.
        """
        self._is_active, counts = False, dict(self._counts)
        for (root, name), is_own in [*self._missing.items()]:
            path = os.path.join(root, name)
            if not (os.path.isdir(path) if is_own else os.path.lexists(path)):
                counts[root, self._escape(name)] = 0
        # If both hosts share the workflow's directory, the worker also finds what the function has written since.
        counts.update({key: None for key in counts if self._roots[key[0]] == key[0]})
        broadenings: Iterator[Callable[[str], str]] = iter((
            lambda name: os.path.join(os.path.dirname(name), "*" + os.path.splitext(name)[1]),
            lambda name: f"{name.partition('/')[0]}/**/{os.path.basename(name)}" if "/" in name else name,
            lambda _: "**/*",
        ))  # fmt: skip
        while len(json.dumps([[self._roots[root], name] for root, name in counts])) > _MAX_REPORT_BYTES:
            broaden = next(broadenings)
            counts = {(root, broaden(name)): None for root, name in counts}
        found = sorted(
            (len(list_data_matches(root, name)) if count is None else count, os.path.join(self._roots[root], name))
            for (root, name), count in counts.items()
        )
        return {pattern: count for count, pattern in reversed(found)}


class _ObservedFunction:
    """Reports the calls of a function of `os` that has no audit event. Like a built-in, it never becomes a method."""

    def __init__(self, name: str, record: Callable[[str, tuple[Any, ...]], None]) -> None:
        self.__name__, self.__module__, self.__wrapped__, self._record = name, "os", getattr(os, name), record

    def install(self) -> None:
        for functions in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks, os.supports_effective_ids):
            if self.__wrapped__ in functions:
                functions.add(self)
        # Before Python 3.11, pathlib has its own references.
        for owner in (os, getattr(sys.modules.get("pathlib"), "_NormalAccessor", None)):
            if hasattr(owner, self.__name__):
                setattr(owner, self.__name__, self)

    def __call__(self, path: Any, *args: Any, **options: Any) -> Any:
        if options.get("dir_fd") is None:
            self._record("stat", (path,))
        return self.__wrapped__(path, *args, **options)

    def __reduce__(self) -> str:
        return self.__name__


def _get_package(frame: Any) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _iter_command_patterns(argv: Sequence[str], directory: str) -> Iterator[str]:
    """Yield the paths and globs that a child process may look for, judging by its arguments."""
    import shlex

    words, program = [*argv], ""
    if words and words[0].endswith("sh") and any(re.fullmatch("-[a-z]*c", word) for word in words):
        script = " ".join(word for word in words[1:] if word[:1] != "-").replace("\n", "\n; ")
        lexer = shlex.shlex(script, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        with suppress(ValueError):
            words = [*lexer]
    for word in words:
        if word and not word.strip(";|&()"):
            program = ""
        elif not program:
            program = os.path.basename(word)
        elif "\0" not in word:
            embedded = [part for part in re.findall(r"[\w./*?+-]+", word) if re.search(r"\w/|\.\w", part)]
            for name in [word] if os.path.lexists(os.path.join(directory, word)) else [word, *embedded]:
                if len(name) <= _MAX_WORD_LENGTH and name[:1] not in ("", "-"):
                    yield (path := os.path.join(directory, name))
                    if program in _LISTING_PROGRAMS and os.path.isdir(path):
                        yield os.path.join(path, "*" if program == "ls" else "**/*")
            if program == "cd":
                directory = os.path.join(directory, word)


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

"""The one kind of pattern, for inputs, outputs, `for_each`, `publish` and sensors.

`*` matches any characters within a name. `**`, as a whole name, matches any number of directories, and at the end of a
pattern it means `**/*`. As in a shell, neither matches a leading dot. `?` and `[…]` are plain characters. A pattern
*selects* the paths that it matches, and everything below them.

This module also runs on the hosts of jobs, where it can import only the standard library.
"""

# ruff: noqa: PTH112, PTH118 - this is done for every job, and pathlib is slow
from __future__ import annotations

import fnmatch
import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from pathlib import Path, PurePosixPath

ANY_DEPTH = "**"
DEFAULT_RESULTS_DIR = "results"


def iter_parents(path: str) -> Iterator[str]:
    """Yield the directories that contain a relative path, from the innermost outwards."""
    while path := path.rpartition("/")[0]:
        yield path


def is_recursive(pattern: str) -> bool:
    """Return whether a pattern matches paths of any depth."""
    return ANY_DEPTH in pattern and ANY_DEPTH in pattern.split("/")


def matches_glob(pattern: str, name: str) -> bool:
    """Return whether a name matches one path component."""
    if "*" not in pattern:
        return pattern == name
    return _compile_glob(pattern)(name) is not None


@lru_cache(maxsize=4_096)
def _compile_glob(pattern: str) -> Callable[[str], object]:
    only_star = pattern.replace("[", "[[]").replace("?", "[?]")
    return re.compile(("" if pattern.startswith(".") else r"(?!\.)") + fnmatch.translate(only_star)).match


def descend(patterns: Iterable[str], name: str, matches: Callable[[str, str], bool] = matches_glob) -> set[str]:
    """Return what the paths below a name must match. The result has an empty text if the name is a match itself."""
    found = set[str]()
    for pattern in patterns:
        first, _, rest = pattern.partition("/")
        while first == ANY_DEPTH:
            found.update(() if name.startswith(".") else [f"{first}/{rest or '*'}"])
            first, _, rest = (rest or "*").partition("/")
        if pattern and matches(first, name):
            found.add(rest)
    return found


def iter_matching_parents(path: str, pattern: str) -> Iterator[str]:
    """Yield a path and the directories above it as far as they match a pattern, from the outermost inwards."""
    names = path.split("/")
    rests = {pattern}
    for depth, name in enumerate(names, start=1):
        if not (rests := descend(rests, name)):
            return
        if "" in rests:
            yield "/".join(names[:depth])


def is_match(path: str, pattern: str) -> bool:
    """Return whether a path itself matches a pattern."""
    return path in iter_matching_parents(path, pattern)


def is_selected(path: str, pattern: str) -> bool:
    """Return whether a path matches a pattern, or is inside a directory that does. `.` selects every path."""
    if "*" not in pattern:
        return pattern in (".", path) or path.startswith(f"{pattern}/")
    if ANY_DEPTH in pattern:
        return any(iter_matching_parents(path, pattern))
    expected = pattern.split("/")
    parts = path.split("/")
    return len(expected) <= len(parts) and all(map(matches_glob, expected, parts))


def is_searched(directory: str, pattern: str) -> bool:
    """Return whether a pattern may match something below a directory, which is `.` at the top."""
    rests = {pattern}
    for name in () if directory == "." else directory.split("/"):
        rests = descend(rests, name)
    return any(rests)


def skips(pattern: str, path: str, results_dir: str) -> bool:
    """Return whether a source is hidden from a pattern, because `**` does not find published results."""
    if not (is_recursive(pattern) and results_dir.strip("./") and is_selected(path, results_dir)):
        return False
    return not is_selected(pattern.partition("*")[0].rpartition("/")[0], results_dir)


def has_overlap(paths: Iterable[str], names: Iterable[str]) -> bool:
    """Return whether any of some relative paths equals, contains or lies inside a path that one of `names` matches."""
    patterns = PathPatterns(str(PurePosixPath(name)) for name in names)
    return any(patterns.overlaps(str(PurePosixPath(path))) for path in paths)


def may_overlap(first: str, second: str) -> bool:
    """Return whether two paths or patterns may refer to the same file, or one may be inside the other."""
    for one, other in zip(PurePosixPath(first).parts, PurePosixPath(second).parts, strict=False):
        if ANY_DEPTH in (one, other):
            return True
        if not _may_match(one, other):
            return False
    return True


def _may_match(one: str, other: str) -> bool:
    if "*" not in one or "*" not in other:
        return matches_glob(one, other) or matches_glob(other, one)
    starts = sorted((name.partition("*")[0] for name in (one, other)), key=len)
    ends = sorted((name.rpartition("*")[2] for name in (one, other)), key=len)
    return starts[1].startswith(starts[0]) and ends[1].endswith(ends[0])


class PathPatterns:
    """Tests many paths against many normalized paths and patterns. `path in patterns` is `is_selected` for any."""

    def __init__(self, patterns: Iterable[str]) -> None:
        self._plain = set(patterns)
        self._globs = [pattern for pattern in self._plain if "*" in pattern]

    def __contains__(self, path: str) -> bool:
        name = path
        while name not in self._plain:
            if not (name := name.rpartition("/")[0]):
                return bool(self._globs) and any(is_selected(path, pattern) for pattern in self._globs)
        return True

    @cached_property
    def _parents(self) -> set[str]:
        return {parent for pattern in self._plain for parent in iter_parents(pattern)}

    def overlaps(self, path: str) -> bool:
        """Return whether a path is selected, or is a directory that may contain a path that is.

        Any file could be a directory for `**`, so only the names before that count.
        """
        parts = path.split("/")
        return path in self or path in self._parents or any(_is_above(parts, pattern) for pattern in self._globs)


def _is_above(parts: Sequence[str], pattern: str) -> bool:
    expected = pattern.split("/")[: len(parts)]
    return ANY_DEPTH not in expected and all(map(matches_glob, expected, parts))


def glob_paths(directory: Path, pattern: str) -> list[Path]:
    """Return the paths in a directory that may match a relative pattern, in order, including dangling links."""
    if is_recursive(pattern):
        return [directory / name for name in match_source_paths(directory, pattern)]
    return sorted(directory.glob(re.sub(r"\*+", "*", pattern.replace("[", "[[]").replace("?", "[?]"))))


def match_source_paths(
    directory: Path, pattern: str, results_dir: str = DEFAULT_RESULTS_DIR, *, with_dangling: bool = False
) -> list[str]:
    """Return the existing paths that match a pattern, following symlinks. A relative one is relative to `directory`."""
    found = iter_source_paths(directory, pattern, results_dir, with_dangling=with_dangling)
    return sorted(found, key=lambda path: path.split("/"))


def describe_dangling_match(path: str, pattern: str) -> str:
    """Return the error for a link whose target is missing. Leaving it out would silently change the results."""
    return (
        f"{path} matches {pattern}, but is a link whose target does not exist; restore the target, or delete the link"
    )


def iter_source_paths(
    directory: Path, pattern: str, results_dir: str = DEFAULT_RESULTS_DIR, *, with_dangling: bool = False
) -> Iterator[str]:
    """Yield the results of `match_source_paths` in any order, and read no more of a directory than is needed.

    `with_dangling` also yields the links whose targets do not exist.
    """
    relative = "/".join(filter(None, pattern.split("/")))
    start = "/" if pattern.startswith("/") else ""
    if not relative:
        yield start
        return
    results_dir = f"{directory}/{results_dir}" if start and results_dir.strip("./") else results_dir
    is_deep = is_recursive(pattern)
    pending: list[tuple[str, set[str], tuple[str, ...]]] = [(start, {relative}, ())]
    while pending:
        prefix, rests, above = pending.pop()
        path = os.path.join(directory, prefix)
        if any(rest.startswith(ANY_DEPTH) for rest in rests):
            if (real_path := os.path.realpath(path)) in above:  # A link leads back up.
                continue
            above = (*above, real_path)
        for name in _iter_candidates(path, rests, os.path.lexists if with_dangling else os.path.exists):
            found = descend(rests, name)
            if not found or (is_deep and skips(pattern, prefix + name, results_dir)):
                continue
            if "" in found:
                yield prefix + name
            if any(found) and os.path.isdir(path + name):
                pending.append((f"{prefix}{name}/", found - {""}, above))


def _iter_candidates(directory: str, patterns: Iterable[str], exists: Callable[[str], bool]) -> Iterator[str]:
    """Yield the existing names in a directory, or only those with which some patterns start if that is known."""
    names = {pattern.partition("/")[0] for pattern in patterns}
    if not any("*" in name for name in names):
        yield from (name for name in names if exists(directory + name))
        return
    with suppress(OSError), os.scandir(directory) as entries:
        yield from (entry.name for entry in entries if not entry.is_symlink() or exists(entry.path))

"""Decides what follows from the directories and the patterns that a job's scripts list.

A private directory does not get their files on a guess. If the job would find none of them there, although the project
has some, it stops. Files that a job lists in place count for its cache key, and no concurrent task may write there.

This module also runs on the hosts of jobs, where it can import only the standard library.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple

from warrener.files.patterns import is_selected, may_overlap
from warrener.workflows.command_words import CommandWord
from warrener.workflows.script_uses import Listing

_PROJECT_FILE_PATTERN = re.compile(r"(?i).*\.(py|r|rmd|sh|ipynb|ya?ml|toml|lock|md)|__pycache__|license|makefile")
"""The files at the top of most projects. That a script lists them is no sign of a missing input."""
_SYSTEM_PATTERN = re.compile(r"/(bin|dev|etc|lib\w*|proc|run|sbin|sys|usr)/.*|(/[^/]*|/var/tmp)?/[^/]*\*.*")
_COMPUTED_PATTERN = re.compile(r"\$(\w+|\{\w+\})|\{[^{}]*(,|\.\.)[^{}]*\}")
_COMMAND = "its command"


class JobPaths(NamedTuple):
    """The paths and patterns that a job is meant to get and to write, without those that only its scripts name."""

    inputs: Collection[str]
    outputs: Collection[str]

    def covers(self, listing: Listing) -> bool:
        """Return whether the job has an input or an output where a script lists files."""
        if listing.instead:
            outputs = (name for name in self.outputs if _may_be_several(name))
            if any(name.startswith("/") or _may_hold(name, listing.instead) for name in (*self.inputs, *outputs)):
                return True
        return any(_may_hold(name, listing.pattern) for name in self.inputs) or self.writes_to(listing.pattern)

    def writes_to(self, pattern: str) -> bool:
        """Return whether a pattern is for the job's own outputs. Nearly every job has a single file at the top."""
        return any(_may_hold(name, pattern) for name in self.outputs if "*" in name or not _is_at_top(pattern))


def list_shell_listings(words: Iterable[CommandWord]) -> Iterator[Listing]:
    """Yield the patterns below a known directory that have braces, or a variable beside their `*`."""
    for text in (word.text for word in words if word.use == "read" and not word.is_fragment):
        if ("$" in text and "*" in text) or ("{" in text and "$" not in text):
            pattern = re.sub(r"\**\0[\0*]*", "*", _COMPUTED_PATTERN.sub("\0", text)).removeprefix("./")
            if re.fullmatch(r"/?\w[\w.-]*/[\w./*-]+", pattern):
                yield Listing(_COMMAND, pattern)


def find_undeclared(
    listings: Iterable[Listing], job: JobPaths, list_missing: Callable[[str], Iterable[str]]
) -> list[Listing]:
    """Return the listings that would miss files. `list_missing` gives the matches that the job may not get."""
    return [
        listing
        for listing in sorted(listings)
        if not listing.pattern.startswith("/") and not job.covers(listing)
        if any(not _is_project_file(path, listing.pattern) for path in list_missing(listing.pattern))
    ]


def iter_planned_matches(planned: Iterable[str], pattern: str) -> Iterator[str]:
    """Yield those of some declared outputs whose files a listing would find."""
    return (path for path in planned if is_selected(path, pattern) or is_selected(pattern, path))


def describe_undeclared(listings: Collection[Listing], *, is_private: bool) -> str:
    """Return the error for a result of `find_undeclared`."""
    entries = dict.fromkeys(re.sub(r"(?<=/)(\*\*/)?\*+$", "", listing.pattern) for listing in listings)
    script = next(iter(listings)).script
    subject = "its Python code" if script == "-c" else script
    quoted = ", ".join(f'"{entry}"' for entry in entries)
    if not is_private:
        return (
            f"{subject} lists {', '.join(entries)}, where another task may write at the same time. "
            f"Order the two tasks with needs, or add to its inputs: [{quoted}]"
        )
    return (
        f"{subject} lists {', '.join(entries)}, where the job's private directory has no files. "
        f"If it creates them, declare them as outputs; otherwise add to its inputs: [{quoted}]"
    )


def select_listed_in_place(listings: Iterable[Listing], job: JobPaths, *, is_private: bool) -> list[str]:
    """Return the patterns whose files a job finds in place, and which are neither the system's nor its own."""
    patterns = {one.pattern for one in listings if not (one.instead and job.covers(one))}
    return sorted(
        pattern
        for pattern in patterns
        if (not _SYSTEM_PATTERN.fullmatch(pattern) if pattern.startswith("/") else not is_private)
        if not job.writes_to(pattern)
    )


def _may_hold(name: str, pattern: str) -> bool:
    return is_selected(name, pattern) or (_may_be_several(name) and may_overlap(name, pattern))


def _may_be_several(name: str) -> bool:
    """Return whether a declared path is a pattern, or looks like a directory."""
    return "*" in name or "." not in name.rpartition("/")[2]


def _is_at_top(pattern: str) -> bool:
    return "*" in pattern.partition("/")[0]


def _is_project_file(path: str, pattern: str) -> bool:
    return pattern in ("*", "**", "**/*") and _PROJECT_FILE_PATTERN.fullmatch(path.rpartition("/")[2]) is not None

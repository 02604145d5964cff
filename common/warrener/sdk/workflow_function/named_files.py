"""Finds the files that a call's code names, which a compiled library or another program may open unseen.

This happens when the call can start, and gives the entry `files` of its `CODE_ARGUMENT`. That has paths and glob
patterns by their use:

    read      inputs
    pass      inputs, unless the call's previous execution has written them; only a cached call has this entry
    watch     the same for any other call, which need not list them beforehand: only its rerun looks for changes
    write     no inputs; the write log records what the call does to them
    update    the same, for databases
    append    existing files to which a command adds, so that such a change is the call's own

One that ends with `/` may be a directory. What may come from a password is listed only if it exists as a file.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase

from warrener.sdk.watching.audit_events import unwatched
from warrener.sdk.watching.path_marks import (
    APPEND,
    MENTION,
    PASS,
    READ,
    UNKNOWN,
    UPDATE,
    WATCH,
    WRITE,
)
from warrener.sdk.workflow_function.path_names import FILE_NAME, PathName

_WILDCARD = re.compile(r"[*?\[]")
_VIRTUAL_DIRECTORIES = ("/dev/", "/proc/", "/sys/")
_MAX_LISTED_PATHS = 200
_MAX_LISTED_CHARS = 12_000
"""A call with more or longer paths of one use gets patterns that cover them instead."""


def find_named_files(
    names: Iterable[PathName], directory: str | None, packaged: Container[str], declared: Iterable[str], *,
    is_cached: bool,
) -> dict[str, list[str]]:  # fmt: skip
    """Return the entry `files` for the possible paths of a call. This reads the disk.

    Args:
        names: The paths.
        directory: The workflow's directory, if this host has it.
        packaged: The files that count as code.
        declared: The call's `inputs`. One with a placeholder tells which file a computed name means.
        is_cached: Whether the call's result is cached.
    """
    templates = [one for one in declared if "{" in one]
    possible = PASS if is_cached else WATCH
    entries = {PASS: [possible], MENTION: [possible], UPDATE: [READ if is_cached else WATCH, UPDATE]}
    found: dict[str, set[str]] = {READ: set(), possible: set(), WRITE: set(), UPDATE: set(), APPEND: set()}
    with unwatched():
        for name in _place_unknown_starts([*names]):
            pattern = _to_pattern(name.text, directory)
            is_guess = UNKNOWN in name.text and name.use != WRITE
            if not pattern or pattern in packaged or (is_guess and any(fnmatchcase(one, pattern) for one in templates)):
                continue
            if listed := _check_on_disk(pattern, name, directory):
                uses = [WATCH] if is_guess and not is_cached else entries.get(name.use, [name.use])
                for use in uses:
                    found[use].add(listed if use in (READ, possible) else listed.rstrip("/"))
    found[possible] = {one for one in found[possible] - found[READ] if one.rstrip("/") not in found[WRITE]}
    return {use: _shorten(paths) for use, paths in found.items() if paths or use == PASS}


def _place_unknown_starts(names: list[PathName]) -> Iterator[PathName]:
    """Yield the names with a use. One in an unknown directory may be in any directory that the call names."""
    directories: set[str] | None = None
    for name in (name for name in names if name.use):
        parts = os.path.normpath(name.text.replace(UNKNOWN, "\1")).replace("\1", UNKNOWN).split("/")
        if not parts[0].startswith(UNKNOWN):
            yield name
            continue
        if directories is None:
            known = {os.path.normpath(os.path.expanduser(one.text)) for one in names if UNKNOWN not in one.text}
            known |= {os.path.dirname(one) for one in known if FILE_NAME.search(one) and os.path.isfile(one)}
            directories = {".", os.path.expanduser("~"), *filter(os.path.isdir, known)}
        while len(parts) > 1 and not parts[0].strip(UNKNOWN):
            del parts[0]
        rest = "/".join(parts)
        for start in directories if FILE_NAME.search(rest) or (UNKNOWN not in rest and name.use == READ) else ():
            if start != os.path.expanduser("~") or UNKNOWN not in rest:
                yield name._replace(text=f"{start}/{rest}", is_private=True)


def _to_pattern(text: str, directory: str | None) -> str:
    """Return a glob pattern that is relative if it is in the workflow's directory, or nothing if it is too vague."""
    pattern = os.path.expanduser(re.sub(f"{UNKNOWN}+", "*", text))
    fixed_directory = os.path.dirname(_WILDCARD.split(pattern)[0])
    if _WILDCARD.search(pattern) and not (FILE_NAME.search(pattern) or re.search(r"\w", fixed_directory)):
        return ""
    if directory is None:
        return os.path.normpath(pattern) if pattern.startswith("/") else ""
    path = os.path.abspath(pattern)
    roots = (directory, os.path.realpath(directory))
    is_whole = any(f"{root}/".startswith(f"{path.removesuffix('*').rstrip('/')}/") for root in roots)
    if is_whole or f"{path}/".startswith(_VIRTUAL_DIRECTORIES):
        return ""
    return next((path[len(root) + 1 :] for root in roots if path.startswith(f"{root}/")), path)


def _check_on_disk(pattern: str, name: PathName, directory: str | None) -> str:
    """Return a pattern as `files` lists it, or nothing if it means no file."""
    path = os.path.join(directory or "/", pattern)
    is_inner = not pattern.startswith("/")
    may_be_directory = name.may_be_directory or (name.use == PASS and is_inner and "/" in name.text)
    if pattern.endswith(".log") and name.use in (WRITE, MENTION):
        return ""
    with suppress(OSError, ValueError):
        if os.path.lexists(path):
            is_directory = os.path.isdir(path)
            return "" if is_directory and not may_be_directory else pattern + "/" * is_directory
        if _WILDCARD.search(pattern):
            matches = glob.iglob(os.path.join(glob.escape(directory or "/"), pattern), recursive=True)
            if (is_inner or name.use != MENTION) and next(matches, None):
                return pattern + "/" * may_be_directory
    # The job's host may have an absolute path that this one lacks, and the job may create a file.
    is_expected = name.use != MENTION and (
        FILE_NAME.search(pattern) or (name.use == READ and not is_inner) or name.use == WRITE
    )
    is_listed = is_expected and not name.is_private and not re.search(r"\s", pattern) and pattern.isprintable()
    return pattern + "/" * may_be_directory if is_listed else ""


def _shorten(paths: set[str]) -> list[str]:
    """Return some paths in order. If there are many, return patterns that cover them instead."""
    while len(paths) > _MAX_LISTED_PATHS or sum(map(len, paths)) > _MAX_LISTED_CHARS:
        wider = {_widen(path) for path in paths}
        if wider == paths:
            return ["*/"]
        paths = wider
    return sorted(paths)


def _widen(path: str) -> str:
    parent, name = os.path.split(path.rstrip("/"))
    if not name.startswith("*"):
        return os.path.join(parent, "*" + "".join(FILE_NAME.findall(name))) + "/" * path.endswith("/")
    return f"{parent}/" if parent.strip("/") else path

"""The files that a place names: all of a folder, or those that fit its `*`. They are listed before any of them travels.

    data/               all files below it
    data/*.csv          the files in it with such names
    data/2026-*/        all files below the folders with such names
    data/*/table.csv    the files of this name in its folders

`*` stands for any characters of one name; as in a shell, not for a dot at its beginning. Each file keeps its path below
the last folder that is named without a `*`.

Other hosts and users chose the names, so their number and their length are bounded. Odd ones are refused, and so are
links and devices: a folder arrives whole, or not at all.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, Literal
from unicodedata import category
from urllib.parse import quote, unquote

from warrener.errors import Cause, TaskFailed
from warrener.transfer import Listed
from warrener.workflows.sections import has_scheme

MOST_NAMES: Final = 100_000
"""How many files and folders are looked at, at most."""
MOST_TEXT: Final = 16 * 1024 * 1024
"""Characters of all paths together."""
DEEPEST: Final = 64
"""How many folders lie within one another, at most."""
_UNFINISHED: Final = re.compile(r"\.[0-9a-f]{16}\.part")
_ALL: Final = ("",)
_ODD: Final = frozenset({"Cc", "Cs", "Zl", "Zp"})
"""Categories of characters that begin a line, steer a terminal, or are no text at all."""
_SHOWN: Final = 100

Kind = Literal["file", "folder", "link", "other"]
_Name = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FolderEntry:
    """A name in a folder, as its host describes it."""

    name: str
    kind: Kind
    size_bytes: int
    changed_s: int


Look = Callable[[str, int], Awaitable[Sequence[FolderEntry]]]
"""Lists the folder at a path ("" or "a/b/"), up to so many names."""


def folder_of(place: str) -> str:
    """Return the last folder that a place names without a `*`."""
    known = place.partition("*")[0]
    return place[: max(known.rfind("/"), known.find(":") if has_scheme(known) else -1) + 1]


def joined(folder: str, path: str) -> str:
    """Return the place of a file of a folder."""
    return folder + (quote(path) if has_scheme(folder) else path)


async def listed(look: Look, place: str) -> tuple[Listed, ...]:
    """List the files that a place names, in the order of their paths; raises TaskFailed."""
    files: list[Listed] = []
    names, text = 0, 0
    waiting = [("", _wanted(place))]
    while waiting:
        folder, wanted = waiting.pop()
        if folder.count("/") > DEEPEST:
            raise _refused(place, f"has more than {DEEPEST} folders within one another")
        for seen in await look(folder, MOST_NAMES + 1 - names):
            names += 1
            text += len(folder) + len(seen.name)
            if names > MOST_NAMES or text > MOST_TEXT:
                raise _refused(place, f"has more than {MOST_NAMES:,} names, or very long ones; pack them into archives")
            if not _fits(seen.name, wanted[0]) or (len(wanted) > 1 and seen.kind == "file"):
                continue
            _check(seen, folder, place)
            if seen.kind == "file":
                files.append(Listed(folder + seen.name, seen.size_bytes, seen.changed_s))
            elif len(wanted) > 1 or wanted[0] == _ALL:
                waiting.append((f"{folder}{seen.name}/", wanted[1:] or wanted))
    if not files and "*" in place:
        raise TaskFailed(Cause.STAGE, f"cannot stage {place}: no file there has such a name")
    return tuple(sorted(files, key=lambda file: file.path))


def _wanted(place: str) -> tuple[_Name, ...]:
    """Return the names that are wanted below the known folder, each as its parts between the `*`."""
    *folders, last = place[len(folder_of(place)) :].split("/")
    read = unquote if has_scheme(place) else str
    return tuple(tuple(read(part) for part in name.split("*")) for name in (*filter(None, folders), last))


def _fits(name: str, wanted: _Name) -> bool:
    if wanted == _ALL:
        return not _UNFINISHED.fullmatch(name)  # the file of a transfer that is under way
    first, *others = wanted
    if not others:
        return name == first
    if not name.startswith(first) or (name.startswith(".") and not first):
        return False
    at = len(first)
    for part in others[:-1]:
        found = name.find(part, at)
        if found < 0:
            return False
        at = found + len(part)
    return len(name) - len(others[-1]) >= at and name.endswith(others[-1])


def _check(seen: FolderEntry, folder: str, place: str) -> None:
    """Refuse a name that leads elsewhere, or that no output and no log could tell."""
    shown = ascii(f"{folder}{seen.name}"[:_SHOWN])
    if seen.name in ("", ".", "..") or "/" in seen.name:
        raise _refused(place, f"has the name {shown}, which leads elsewhere")
    if not seen.name.isprintable() and any(category(character) in _ODD for character in seen.name):
        raise _refused(place, f"has the name {shown}, which is not plain text; rename it, or pack the folder")
    if seen.kind == "link":
        raise _refused(place, f"has the symbolic link {shown}: staging follows none; leave it out by a pattern with *")
    if seen.kind == "other":
        raise _refused(place, f"has {shown}, which is a pipe, a socket or a device")


def _refused(place: str, why: str) -> TaskFailed:
    return TaskFailed(Cause.REFUSED, f"cannot stage {place}: it {why}")

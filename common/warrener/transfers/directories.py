"""A whole folder on its way: listed first, then brought file by file under another name, which it sheds at the end.

A folder that is new appears as a whole. If there is one of its name, its files are replaced one by one, once all of
them have arrived; what else is in it stays.

The hidden name comes from the manifest. So the next try of a transfer that was cut off finds what is there, and brings
only what is missing; a folder that has changed meanwhile is brought anew.

The files that a place names: all of a folder, or those that fit its `*`. They are listed before any of them travels.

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

import asyncio
import hashlib
import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal
from unicodedata import category
from urllib.parse import quote, unquote

import structlog

from warrener.core.errors import Cause, TaskFailed
from warrener.transfers.base import PAUSES_S, Along, CutOff, Folders, Listed, Manifest, Transferred
from warrener.transfers.receiver import no_room
from warrener.workflow.spec.kinds import has_scheme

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


log = structlog.get_logger(__name__)

AT_ONCE: Final = 8
"""How many files of a folder travel at the same time."""


async def bring_folder(
    start: Folders, source: str, end: Folders, to: str, *, owner: str, expect: Callable[[int], None], along: Along
) -> Sequence[Transferred]:
    """Bring the files that `source` names to the folder `to`, and return them by their paths there; raises TaskFailed.

    `owner` tells this transfer from others to the same folder. `expect` is told how many bytes are to come. A host that
    goes away in the middle is waited for.
    """
    manifest = await _listed(start, source)
    await end.has(to)  # a host that is away from the beginning is told at once
    for pause_s in (*PAUSES_S, None):
        try:
            return await _go_on(start, manifest, end, to, owner=owner, expect=expect, along=along)
        except CutOff as cut:
            if pause_s is None:
                raise
            log.info("a folder waits for its host", source=source, to=to, reason=str(cut))
            await asyncio.sleep(pause_s)
            expect = _told_before
    raise AssertionError("the last one raises")


def _told_before(_size_bytes: int) -> None:
    """Say nothing of the bytes to come: people know of them."""


async def _go_on(
    start: Folders,
    manifest: Manifest,
    end: Folders,
    to: str,
    *,
    owner: str,
    expect: Callable[[int], None],
    along: Along,
) -> Sequence[Transferred]:
    """Bring what is missing, and let the folder appear."""
    is_there = await end.has(to)
    hidden = joined(to if is_there else folder_of(to.rstrip("/")), _hidden_name(manifest, f"{owner} {to}"))
    settled = await _same(start, manifest, end, to) if is_there else {}
    missing = [file for file in manifest.files if file.path not in settled]
    arrived = await _left(start, manifest, missing, end, hidden) if await end.has(hidden) else {}
    coming = [file for file in missing if file.path not in arrived]
    expect(sum(file.size_bytes for file in coming))
    await _ask_for_room(coming, manifest.folder, end, to)
    arrived |= await _bring(start, replace(manifest, files=tuple(coming)), end, hidden, along)
    if arrived or not is_there:
        await end.settle(hidden, to, list(arrived.values()))
    settled |= arrived
    return [settled[file.path] for file in manifest.files]


async def _listed(start: Folders, source: str) -> Manifest:
    """Return the manifest, with the checksums that another host tells."""
    manifest = await start.manifest(source)
    if not start.is_far:
        return manifest
    sums = await start.sums(manifest.folder, [file.path for file in manifest.files])
    files = (replace(file, sha256=sum_) for file, sum_ in zip(manifest.files, sums, strict=True))
    return replace(manifest, files=tuple(files))


def _hidden_name(manifest: Manifest, owner: str) -> str:
    digest = hashlib.sha256(f"{owner}\n{manifest.folder}\n".encode())
    for file in manifest.files:
        digest.update(f"{file.path}\n{file.size_bytes} {file.changed_s} {file.sha256}\n".encode())
    return f".{digest.hexdigest()[:16]}.part/"


async def _same(start: Folders, manifest: Manifest, end: Folders, to: str) -> dict[str, Transferred]:
    """Return the files that a folder has already, with the same content."""
    sums = await end.sums(to, [file.path for file in manifest.files])
    there = {file.path: sum_ for file, sum_ in zip(manifest.files, sums, strict=True) if sum_ is not None}
    files = await _summed([file for file in manifest.files if file.path in there], (start, manifest.folder))
    return {file.path: file for file in files if file.sha256 == there[file.path]}


async def _left(
    start: Folders, manifest: Manifest, files: Sequence[Listed], end: Folders, hidden: str
) -> dict[str, Transferred]:
    """Return the files that an earlier transfer has left, as a whole: they have the time of their source."""
    there = {file.path: (file.size_bytes, file.changed_s) for file in (await end.manifest(hidden)).files}
    whole = [file for file in files if there.get(file.path) == (file.size_bytes, file.changed_s)]
    return {file.path: file for file in await _summed(whole, (end, hidden), (start, manifest.folder))}


async def _summed(files: Sequence[Listed], *places: tuple[Folders, str]) -> Sequence[Transferred]:
    """Return files with their checksums, asked for at these places in turn; without those that nobody tells."""
    known = {file.path: file.sha256 for file in files}
    for side, folder in places:
        unknown = [path for path, sum_ in known.items() if sum_ is None]
        known |= dict(zip(unknown, await side.sums(folder, unknown), strict=True))
    return [Transferred(file.path, file.size_bytes, sum_) for file in files if (sum_ := known[file.path]) is not None]


async def _ask_for_room(coming: Collection[Listed], source: str, end: Folders, to: str) -> None:
    """Raise TaskFailed if the files will not fit."""
    coming_bytes = sum(file.size_bytes for file in coming)
    free_bytes = await end.free_bytes(to) if coming else None
    if free_bytes is not None and coming_bytes > free_bytes:
        raise no_room(source, to, free_bytes, coming_bytes)


async def _bring(start: Folders, manifest: Manifest, end: Folders, hidden: str, along: Along) -> dict[str, Transferred]:
    """Bring files, several at a time; the first failure stops the others, and is raised."""
    arrived: dict[str, Transferred] = {}
    rest = iter(manifest.files)

    async def bring_in_turn() -> None:
        for file in rest:
            async with start.opened(joined(manifest.folder, file.path)) as source:
                if (source.size_bytes, source.changed_s) != (file.size_bytes, file.changed_s):
                    raise TaskFailed(Cause.STAGE, f"cannot stage {source.name}: it has changed since it was listed")
                there = await end.store(
                    along(replace(source, sha256=file.sha256)), joined(hidden, file.path), hidden=True
                )
            arrived[file.path] = replace(there, path=file.path)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(min(AT_ONCE, len(manifest.files))):
                group.create_task(bring_in_turn())
    except BaseExceptionGroup as failures:
        raise failures.exceptions[0] from failures.exceptions[0].__cause__
    return arrived

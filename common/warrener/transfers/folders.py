"""A whole folder on its way: listed first, then brought file by file under another name, which it sheds at the end.

A folder that is new appears as a whole. If there is one of its name, its files are replaced one by one, once all of
them have arrived; what else is in it stays.

The hidden name comes from the manifest. So the next try of a transfer that was cut off finds what is there, and brings
only what is missing; a folder that has changed meanwhile is brought anew.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Final

import structlog

from warrener.errors import Cause, TaskFailed
from warrener.transfer import PAUSES_S, Along, CutOff, Folders, Listed, Manifest, Transferred
from warrener.transfers.manifests import folder_of, joined
from warrener.transfers.room import no_room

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

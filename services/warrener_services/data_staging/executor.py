"""Stage tasks: bring files into a run's folder, results out of it, and both from one host to another.

How far a stage task is: the bytes that have come, and of how many.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json
from warrener.core.kinds import MAX_OUTPUT_BYTES, Kind
from warrener.core.posix import normalize_path
from warrener.core.sizes import size_text
from warrener.core.validation import printable
from warrener.fs.work_directory import OwnFolder
from warrener.messages.sensors import LookAt, Sighting
from warrener.scheduling.progress import reach
from warrener.transfers.base import Destinations, Folders, Source, Transfer, Transferred
from warrener.transfers.directories import bring_folder, joined
from warrener.transfers.http import GuardedHttp
from warrener.transfers.input_cache import KeptInputs
from warrener.transfers.local import FileTransfer, RunFiles
from warrener.transfers.paths import open_source
from warrener.worker.executor import Assignment
from warrener.workflow.planning.map_items import ReadSection, read_page
from warrener.workflow.spec.kinds import StageItem, StageSection, has_scheme
from warrener_services.data_staging.sensors import look_at_file, look_at_url

_EVERY_S: Final = 1.0


class StageProgress:
    """Counts the bytes of all items of a task, and notes in the assignment how far it is.

    There is a share once every item has said how many bytes it has.
    """

    def __init__(self, assignment: Assignment, items: int) -> None:
        self._assignment = assignment
        self._silent = items
        self._whole_bytes = self._came_bytes = 0
        self._next_s = time.monotonic() + _EVERY_S

    def expect(self, size_bytes: int) -> None:
        """Note how many bytes an item has."""
        self._silent -= 1
        self._whole_bytes += size_bytes

    def of_file(self, source: Source) -> Source:
        """Watch the one file of an item."""
        if source.size_bytes is not None:
            self.expect(source.size_bytes)
        return self.along(source)

    def along(self, source: Source) -> Source:
        """Count the bytes of a source that pass."""

        async def read(start: int) -> AsyncIterator[bytes]:
            self._count(start)
            async for piece in source.read(start):
                self._count(len(piece))
                yield piece

        return replace(source, read=read)

    def _count(self, size_bytes: int) -> None:
        self._came_bytes += size_bytes
        now_s = time.monotonic()
        if now_s >= self._next_s:
            self._next_s = now_s + _EVERY_S
            self._tell(now_s)

    def end(self) -> None:
        """Say that all has come, if people were told before that it had not."""
        if self._assignment.progress is not None:
            self._tell(time.monotonic())

    def _tell(self, now_s: float) -> None:
        came, share = size_text(self._came_bytes), None
        if self._silent <= 0 and self._whole_bytes:
            share = min(1.0, self._came_bytes / self._whole_bytes)
            came += f" of {size_text(self._whole_bytes)}"
        self._assignment.progress = reach(self._assignment.progress, share, came, now_s)


AT_ONCE = 4
"""How many items of one task travel at the same time."""
_SSH_PORT = 22


class StagePerformer:
    """Performs stage tasks with the transfers given, by the scheme of their URLs, and with the kept inputs of its site.

    Repeating is harmless: an arriving file replaces an older one in one step.
    """

    kind = Kind.STAGE

    def __init__(
        self, transfers: Mapping[str, Transfer], kept: KeptInputs | None = None, hosts: Sequence[str] = ()
    ) -> None:
        """`hosts`: those with private addresses that sensors may ask."""
        self._transfers, self._kept, self._http = transfers, kept, GuardedHttp(hosts)

    async def look(self, look: LookAt) -> Sighting:
        return await (look_at_url(self._http, look.at) if look.what == "http" else look_at_file(self._transfers, look))

    async def perform(self, assignment: Assignment) -> Json:
        assignment.remark = assignment.site.remark(assignment.order.run)
        folder = assignment.site.run_folder(assignment.order.run, assignment.order.project)
        run = RunFiles(assignment.site.runs, folder)
        if "read" in assignment.order.body:
            return await asyncio.to_thread(_page, assignment.section(ReadSection), run)
        items = assignment.section(StageSection).items
        destinations = await asyncio.to_thread(lambda: [self._destination_of(item) for item in items])
        _check_distinct(items, destinations)
        arrived = await self._bring_all(items, run, assignment)
        _check_nothing_overwritten(items, destinations, arrived)
        order, own = assignment.order, OwnFolder(assignment.site.work, assignment.order.ref)
        await asyncio.to_thread(lambda: own.record_staged(_incoming_paths(items, arrived), folder, order.iteration))
        return _output(
            [_described(item, file) for item, files in zip(items, arrived, strict=True) for file in files], folder
        )

    def _destination_of(self, item: StageItem) -> str:
        """Return a text that is the same for all spellings of an item's destination."""
        if item.incoming:
            return normalize_path(item.to)
        with suppress(TaskFailed, ValueError):  # the transfer itself reports a URL that is wrong
            if isinstance(side := self._transfer(item.to), FileTransfer):
                file = side.find(joined(item.to, "any") if item.is_folder else item.to, writing=True)
                return f"file:{file.root.resolve().joinpath(*file.names[: -1 if item.is_folder else None])}"
            url = urlsplit(item.to)
            return f"ssh://{url.hostname}:{url.port or _SSH_PORT}{normalize_path(unquote(url.path))}"
        return item.to

    async def _bring_all(
        self, items: Sequence[StageItem], run: RunFiles, assignment: Assignment
    ) -> Sequence[Sequence[Transferred]]:
        """Bring all items, several at once; the first failure stops the others and is raised."""
        turns = asyncio.Semaphore(AT_ONCE)
        progress = StageProgress(assignment, len(items))

        async def in_turn(item: StageItem) -> Sequence[Transferred]:
            async with turns:
                arrived = await self._bring(item, run, progress)
            assignment.log("stdout", f"staged {_shown(item.source)} to {item.to}: {_summary(item, arrived)}\n")
            return arrived

        try:
            async with asyncio.TaskGroup() as group:
                bringing = [group.create_task(in_turn(item)) for item in items]
        except BaseExceptionGroup as failures:
            raise failures.exceptions[0] from failures.exceptions[0].__cause__
        progress.end()
        return [one.result() for one in bringing]

    async def _bring(self, item: StageItem, run: RunFiles, progress: StageProgress) -> Sequence[Transferred]:
        if item.is_folder:
            start, end = (self._folders(place, run) for place in (item.source, item.to))
            return await bring_folder(
                start, item.source, end, item.to, owner=str(run.folder), expect=progress.expect, along=progress.along
            )
        if item.incoming:
            there = await self._fetch(item, run.folder / item.to, progress)
        elif has_scheme(item.source):
            async with self._transfer(item.source).opened(item.source) as source:
                known = replace(source, sha256=item.sha256)
                there = await self._destinations(item.to).store(progress.of_file(known), item.to)
        else:
            there = await self._transfer(item.to).deliver(run.folder / item.source, item.to, along=progress.of_file)
        return [there]

    async def _fetch(self, item: StageItem, to: Path, progress: StageProgress) -> Transferred:
        transfer = self._transfer(item.source)
        if self._kept is None or item.sha256 is None or item.source.startswith("file:"):
            return await transfer.fetch(item.source, to, sha256=item.sha256, along=progress.of_file)
        return await self._kept.fetch(transfer, item.source, to, sha256=item.sha256, along=progress.of_file)

    def _transfer(self, url: str) -> Transfer:
        scheme = url.partition(":")[0]
        transfer = self._transfers.get(scheme)
        if transfer is None:
            known = ", ".join(f"{name}:" for name in sorted(self._transfers))
            raise TaskFailed(Cause.REFUSED, f"this worker knows {known}, not {scheme}:")
        return transfer

    def _destinations(self, url: str) -> Destinations:
        side = self._transfer(url)
        if not isinstance(side, Destinations):
            raise TaskFailed(Cause.REFUSED, f"cannot stage to {_shown(url)}: its scheme only fetches")
        return side

    def _folders(self, place: str, run: RunFiles) -> Folders:
        """Return the side of a transfer that a place belongs to."""
        side = self._transfer(place) if has_scheme(place) else run
        if not isinstance(side, Folders):
            raise TaskFailed(Cause.REFUSED, f"cannot stage {_shown(place)}: its scheme only has single files")
        return side


def _page(order: ReadSection, run: RunFiles) -> Json:
    """Read a page of the file that has the items of a map."""
    try:
        with os.fdopen(open_source(run.find(order.read)), "rb") as file:
            return read_page(file, order.at, is_json=order.is_json).model_dump()
    except OSError as error:
        how = f"let the task of made_by leave this file in {run.folder}"
        raise TaskFailed(Cause.ERROR, f"{printable(order.read)}: {error.strerror}; {how}") from error
    except ValueError as error:
        raise TaskFailed(Cause.ERROR, f"{printable(order.read)}: {error}") from error


def _shown(place: str) -> str:
    """Write a source for people; the text behind a `?` on the web may be a signature."""
    return place.partition("?")[0] if place.startswith("http") else place


def _summary(item: StageItem, arrived: Sequence[Transferred]) -> str:
    size = size_text(sum(file.size_bytes for file in arrived))
    return f"{len(arrived):,} files, {size}" if item.is_folder else f"{size}, sha256 {arrived[0].sha256}"


def _check_distinct(items: Sequence[StageItem], destinations: Sequence[str]) -> None:
    seen: set[str] = set()
    for item, destination in zip(items, destinations, strict=True):
        if destination in seen:
            raise _collision(item.to)
        seen.add(destination)


def _check_nothing_overwritten(
    items: Sequence[StageItem], destinations: Sequence[str], arrived: Sequence[Sequence[Transferred]]
) -> None:
    """Fail if different files got the same path. That is known only once directories and wildcards are expanded."""
    checksums: dict[str, str] = {}
    for item, destination, files in zip(items, destinations, arrived, strict=True):
        for file in files:
            path = f"{destination}/{file.path}" if item.is_folder else destination
            if checksums.setdefault(path, file.sha256) != file.sha256:
                raise _collision(joined(item.to, file.path) if item.is_folder else item.to)


def _incoming_paths(items: Sequence[StageItem], arrived: Sequence[Sequence[Transferred]]) -> list[str]:
    paths = (
        normalize_path(f"{item.to}{file.path}" if item.is_folder else item.to)
        for item, files in zip(items, arrived, strict=True)
        if item.incoming
        for file in files
    )
    return [*dict.fromkeys(paths)]


def _collision(place: str) -> TaskFailed:
    return TaskFailed(Cause.REFUSED, f"two items go to {place}: give each a name of its own")


def _described(item: StageItem, file: Transferred) -> Json:
    place = joined(item.to, file.path) if item.is_folder else item.to
    return {"path" if item.incoming else "url": place, "size_bytes": file.size_bytes, "sha256": file.sha256}


def _output(arrived: Sequence[Json], folder: Path) -> Json:
    """Describe the arrived files; of very many, as many as an output holds, and the number of the rest."""
    files: list[Json] = []
    room_bytes = MAX_OUTPUT_BYTES - 8192
    for file in arrived:
        room_bytes -= len(json.dumps(file)) + 2
        if room_bytes < 0:
            return {"files": files, "omitted": len(arrived) - len(files), "folder": str(folder)}
        files.append(file)
    return {"files": files, "folder": str(folder)}

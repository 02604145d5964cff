"""The executor of stage tasks, which copy files into a run directory, out of it, or between two hosts."""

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

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.core.posix import normalize_path
from warrener.core.sizes import format_size
from warrener.core.validation import format_name, has_scheme
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.scheduling.progress import update_progress
from warrener.transfers.base import DirectoryStore, FileWriter, SourceFile, Transfer, TransferredFile
from warrener.transfers.directories import join_location, transfer_directory
from warrener.transfers.http import RestrictedHttpClient
from warrener.transfers.local import FileTransfer, RunFileStore
from warrener.transfers.paths import open_source
from warrener.worker.executor import Assignment
from warrener.workflow.planning.map_items import ReadItemsSpec, read_item_page
from warrener.workflow.spec.kinds import StageItemSpec, StageSpec
from warrener_services.data_staging.input_cache import InputCache
from warrener_services.data_staging.sensors import check_file_sensor, check_url_sensor

_PROGRESS_INTERVAL_S: Final = 1.0


class StageProgressTracker:
    """Counts the transferred bytes of all items of a stage task, and updates the assignment's progress.

    A fraction is reported only once the size of every item is known.
    """

    def __init__(self, assignment: Assignment, items: int) -> None:
        self._assignment = assignment
        self._unsized_items = items
        self._total_bytes = self._transferred_bytes = 0
        self._next_s = time.monotonic() + _PROGRESS_INTERVAL_S

    def expect(self, size_bytes: int) -> None:
        """Record the total size of one item."""
        self._unsized_items -= 1
        self._total_bytes += size_bytes

    def observe_single_file(self, source: SourceFile) -> SourceFile:
        """Wrap the source of a single-file item, recording its size and counting its bytes."""
        if source.size_bytes is not None:
            self.expect(source.size_bytes)
        return self.observe(source)

    def observe(self, source: SourceFile) -> SourceFile:
        """Wrap a source so that the bytes that are read from it are counted."""

        async def read(start: int) -> AsyncIterator[bytes]:
            self._add_bytes(start)
            async for chunk in source.read(start):
                self._add_bytes(len(chunk))
                yield chunk

        return replace(source, read=read)

    def _add_bytes(self, size_bytes: int) -> None:
        self._transferred_bytes += size_bytes
        now_s = time.monotonic()
        if now_s >= self._next_s:
            self._next_s = now_s + _PROGRESS_INTERVAL_S
            self._report(now_s)

    def finish(self) -> None:
        """Report the final byte count, if any progress was reported earlier."""
        if self._assignment.progress is not None:
            self._report(time.monotonic())

    def _report(self, now_s: float) -> None:
        text, fraction = format_size(self._transferred_bytes), None
        if self._unsized_items <= 0 and self._total_bytes:
            fraction = min(1.0, self._transferred_bytes / self._total_bytes)
            text += f" of {format_size(self._total_bytes)}"
        self._assignment.progress = update_progress(self._assignment.progress, fraction, text, now_s)


MAX_CONCURRENT_ITEMS = 4
"""The maximum number of items of one task that are transferred concurrently."""
_SSH_PORT = 22


class StageExecutor:
    """Executes stage tasks, choosing a transfer by URL scheme and using the site's input cache if there is one.

    Repeating a task is safe, because an incoming file atomically replaces an older one.
    """

    kind = TaskKind.STAGE

    def __init__(
        self, transfers: Mapping[str, Transfer], input_cache: InputCache | None = None, hosts: Sequence[str] = ()
    ) -> None:
        """Create the executor. `hosts` lists the hosts with private addresses that sensors may access."""
        self._transfers, self._input_cache, self._http = transfers, input_cache, RestrictedHttpClient(hosts)

    async def check_sensor(self, request: SensorCheck) -> SensorResult:
        return await (
            check_url_sensor(self._http, request.location)
            if request.type == "http"
            else check_file_sensor(self._transfers, request)
        )

    async def execute(self, assignment: Assignment) -> Json:
        assignment.failure_note = assignment.site.get_removal_hint(assignment.dispatch.run)
        directory = assignment.site.get_run_dir(assignment.dispatch.run, assignment.dispatch.project)
        run = RunFileStore(assignment.site.runs_dir, directory)
        if "read" in assignment.dispatch.body:
            return await asyncio.to_thread(_read_items_page, assignment.parse_spec(ReadItemsSpec), run)
        items = assignment.parse_spec(StageSpec).items
        destinations = await asyncio.to_thread(lambda: [self._normalize_destination(item) for item in items])
        _check_distinct(items, destinations)
        arrived = await self._transfer_all(items, run, assignment)
        _check_nothing_overwritten(items, destinations, arrived)
        order, own = assignment.dispatch, AttemptWorkDirectory(assignment.site.work_dir, assignment.dispatch.ref)
        await asyncio.to_thread(lambda: own.record_staged(_incoming_paths(items, arrived), directory, order.iteration))
        return _build_output(
            [_describe_file(item, file) for item, files in zip(items, arrived, strict=True) for file in files],
            directory,
        )

    def _normalize_destination(self, item: StageItemSpec) -> str:
        """Return a canonical form of an item's destination, so that different spellings compare equal."""
        if item.is_incoming:
            return normalize_path(item.to)
        with suppress(TaskFailedError, ValueError):  # The transfer itself reports an invalid URL later.
            if isinstance(backend := self._get_transfer(item.to), FileTransfer):
                file = backend.resolve(join_location(item.to, "any") if item.is_directory else item.to, writing=True)
                return f"file:{file.root.resolve().joinpath(*file.names[: -1 if item.is_directory else None])}"
            url = urlsplit(item.to)
            return f"ssh://{url.hostname}:{url.port or _SSH_PORT}{normalize_path(unquote(url.path))}"
        return item.to

    async def _transfer_all(
        self, items: Sequence[StageItemSpec], run: RunFileStore, assignment: Assignment
    ) -> Sequence[Sequence[TransferredFile]]:
        """Transfer all items concurrently. The first failure cancels the other transfers and is raised."""
        semaphore = asyncio.Semaphore(MAX_CONCURRENT_ITEMS)
        progress = StageProgressTracker(assignment, len(items))

        async def transfer_item(item: StageItemSpec) -> Sequence[TransferredFile]:
            async with semaphore:
                arrived = await self._transfer_item(item, run, progress)
            assignment.log(
                "stdout", f"staged {_redact_location(item.source)} to {item.to}: {_format_summary(item, arrived)}\n"
            )
            return arrived

        try:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(transfer_item(item)) for item in items]
        except BaseExceptionGroup as failures:
            raise failures.exceptions[0] from failures.exceptions[0].__cause__
        progress.finish()
        return [task.result() for task in tasks]

    async def _transfer_item(
        self, item: StageItemSpec, run: RunFileStore, progress: StageProgressTracker
    ) -> Sequence[TransferredFile]:
        if item.is_directory:
            source_store, destination_store = (
                self._get_directory_store(location, run) for location in (item.source, item.to)
            )
            return await transfer_directory(
                source_store,
                item.source,
                destination_store,
                item.to,
                owner=str(run.directory),
                expect=progress.expect,
                observer=progress.observe,
            )
        if item.is_incoming:
            transferred = await self._fetch(item, run.directory / item.to, progress)
        elif has_scheme(item.source):
            async with self._get_transfer(item.source).open(item.source) as source:
                known = replace(source, sha256=item.sha256)
                transferred = await self._get_writer(item.to).store(progress.observe_single_file(known), item.to)
        else:
            transferred = await self._get_transfer(item.to).deliver(
                run.directory / item.source, item.to, observer=progress.observe_single_file
            )
        return [transferred]

    async def _fetch(self, item: StageItemSpec, to: Path, progress: StageProgressTracker) -> TransferredFile:
        transfer = self._get_transfer(item.source)
        if self._input_cache is None or item.sha256 is None or item.source.startswith("file:"):
            return await transfer.fetch(item.source, to, sha256=item.sha256, observer=progress.observe_single_file)
        return await self._input_cache.fetch(
            transfer, item.source, to, sha256=item.sha256, observer=progress.observe_single_file
        )

    def _get_transfer(self, url: str) -> Transfer:
        scheme = url.partition(":")[0]
        transfer = self._transfers.get(scheme)
        if transfer is None:
            known = ", ".join(f"{name}:" for name in sorted(self._transfers))
            raise TaskFailedError(FailureCause.REJECTED, f"this worker supports the URL schemes {known}, not {scheme}:")
        return transfer

    def _get_writer(self, url: str) -> FileWriter:
        backend = self._get_transfer(url)
        if not isinstance(backend, FileWriter):
            raise TaskFailedError(
                FailureCause.REJECTED, f"cannot stage to {_redact_location(url)}: its URL scheme is read-only"
            )
        return backend

    def _get_directory_store(self, location: str, run: RunFileStore) -> DirectoryStore:
        """Return the store for a location. Raises `TaskFailedError` if its scheme does not support directories."""
        backend = self._get_transfer(location) if has_scheme(location) else run
        if not isinstance(backend, DirectoryStore):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"cannot stage {_redact_location(location)}: its URL scheme only supports single files",
            )
        return backend


def _read_items_page(spec: ReadItemsSpec, run: RunFileStore) -> Json:
    """Read one page of the file that lists the items of a map."""
    try:
        with os.fdopen(open_source(run.resolve(spec.read)), "rb") as file:
            return read_item_page(file, spec.cursor, is_json=spec.is_json).model_dump()
    except OSError as error:
        hint = f"the made_by task must write this file to {run.directory}"
        raise TaskFailedError(FailureCause.ERROR, f"{format_name(spec.read)}: {error.strerror}; {hint}") from error
    except ValueError as error:
        raise TaskFailedError(FailureCause.ERROR, f"{format_name(spec.read)}: {error}") from error


def _redact_location(location: str) -> str:
    """Format a location for messages. The query of an HTTP URL is omitted, because it may contain a signature."""
    return location.partition("?")[0] if location.startswith("http") else location


def _format_summary(item: StageItemSpec, arrived: Sequence[TransferredFile]) -> str:
    size = format_size(sum(file.size_bytes for file in arrived))
    return f"{len(arrived):,} files, {size}" if item.is_directory else f"{size}, sha256 {arrived[0].sha256}"


def _check_distinct(items: Sequence[StageItemSpec], destinations: Sequence[str]) -> None:
    seen: set[str] = set()
    for item, destination in zip(items, destinations, strict=True):
        if destination in seen:
            raise _build_collision_error(item.to)
        seen.add(destination)


def _check_nothing_overwritten(
    items: Sequence[StageItemSpec], destinations: Sequence[str], arrived: Sequence[Sequence[TransferredFile]]
) -> None:
    """Fail if different files got the same path. That is known only after directories and wildcards are expanded."""
    checksums: dict[str, str] = {}
    for item, destination, files in zip(items, destinations, arrived, strict=True):
        for file in files:
            path = f"{destination}/{file.path}" if item.is_directory else destination
            if checksums.setdefault(path, file.sha256) != file.sha256:
                raise _build_collision_error(join_location(item.to, file.path) if item.is_directory else item.to)


def _incoming_paths(items: Sequence[StageItemSpec], arrived: Sequence[Sequence[TransferredFile]]) -> list[str]:
    paths = (
        normalize_path(f"{item.to}{file.path}" if item.is_directory else item.to)
        for item, files in zip(items, arrived, strict=True)
        if item.is_incoming
        for file in files
    )
    return [*dict.fromkeys(paths)]


def _build_collision_error(location: str) -> TaskFailedError:
    return TaskFailedError(
        FailureCause.REJECTED, f"two items have the destination {location}: give each a different name"
    )


def _describe_file(item: StageItemSpec, file: TransferredFile) -> Json:
    location = join_location(item.to, file.path) if item.is_directory else item.to
    return {"path" if item.is_incoming else "url": location, "size_bytes": file.size_bytes, "sha256": file.sha256}


def _build_output(arrived: Sequence[Json], directory: Path) -> Json:
    """Return the task's output. If the list of files is too long, it is truncated and the rest is only counted."""
    files: list[Json] = []
    remaining_bytes = MAX_OUTPUT_BYTES - 8192
    for file in arrived:
        remaining_bytes -= len(json.dumps(file)) + 2
        if remaining_bytes < 0:
            return {"files": files, "omitted": len(arrived) - len(files), "directory": str(directory)}
        files.append(file)
    return {"files": files, "directory": str(directory)}

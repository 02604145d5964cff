"""Copies the items of a stage task, choosing a transfer by URL scheme."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote
from weakref import WeakValueDictionary

from warrener.core.backoff import retry_while_unavailable
from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, StorageUnavailableError, TaskFailedError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.manifest import FileView
from warrener.files.relay import RelayedStore
from warrener.files.transfers.base import (
    DirectoryCapableTransfer,
    ResumePoint,
    Transfer,
    TransferInterruptedError,
    TransferredFile,
    TransferSourceFile,
    WritableTransfer,
    is_object_url,
)
from warrener.files.transfers.directory_listing import get_base_dir, join_location
from warrener.files.transfers.receiver import restart_if_needed, wait_out_outages
from warrener.files.transfers.registry import TransferRegistry
from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_size
from warrener.formats.validation_messages import has_scheme
from warrener.fs.threads import run_in_thread
from warrener.model.attempt_progress import AttemptProgressSample
from warrener.ssh.connections import LoginRequiredError
from warrener.worker.executor import AssignedAttempt
from warrener.worker.transfers import keep_partial_files_for_retry
from warrener.workflows.spec.directory import get_relative_file_path
from warrener.workflows.spec.task_kinds import StageItemSpec, StageTaskSpec
from warrener_services.data_staging.directory_copy import transfer_directory
from warrener_services.data_staging.job_host import copy_into_host_store, find_host_stores, open_outputs_on_host
from warrener_services.data_staging.progress import StagingProgressTracker
from warrener_services.data_staging.task_files import FinishedItem, TaskDirectoryTransfer
from warrener_services.data_staging.task_output import build_output
from warrener_services.data_staging.transfers.file import LocalTransfer, get_transfer

MAX_CONCURRENT_ITEMS = 4
"""The maximum number of items of one task that are transferred concurrently."""


class _StageItemTransfer(NamedTuple):
    """One file or directory that a stage task copies, with the transfer plug-ins that read and write it."""

    item: StageItemSpec
    reader: Transfer
    writer: WritableTransfer
    host_store: RelayedStore | None = None
    """The store on the host of the source, if the run's jobs may use it."""

    def normalize_destination(self) -> str:
        """Return a canonical form of the destination, so that different spellings compare equal."""
        with suppress(TaskFailedError, ValueError):  # The transfer itself reports an invalid URL later.
            return self.writer.normalize_destination(self.item.to)
        return self.item.to

    def describe(self, files: Sequence[TransferredFile]) -> str:
        """Return the log line for a finished copy."""
        size = format_size(sum(file.size_bytes for file in files))
        summary = f"{len(files):,} files, {size}" if self.item.is_directory else f"{size}, sha256 {files[0].sha256}"
        return f"staged {_redact(self.item.source, self.reader)} to {_redact(self.item.to, self.writer)}: {summary}\n"


class ItemCopier:
    """Copies the items of the stage tasks of one worker. Tasks that download the same content take turns."""

    def __init__(self, transfers: TransferRegistry) -> None:
        self._transfers = transfers
        self._download_locks = WeakValueDictionary[tuple[str, str], asyncio.Lock]()

    async def copy(self, spec: StageTaskSpec, run: TaskDirectoryTransfer, assignment: AssignedAttempt) -> Json:
        """Copy all items of a task, and return its output."""
        dispatch = assignment.dispatch
        items = spec.items
        upstream = (
            FileView() if all(has_scheme(item.source) for item in items) else await run.files.load(dispatch.layers)
        )
        copies = [await self._plan_copy(item, spec, upstream, run) for item in items]
        destinations = await asyncio.to_thread(lambda: [copy.normalize_destination() for copy in copies])
        _check_distinct(items, destinations)
        remove_partial_files = partial(_remove_partial_files, copies, run)
        async with keep_partial_files_for_retry(assignment, run.owner, remove_partial_files):
            transferred = await self._copy_when_logged_in(copies, run, assignment)
            _check_nothing_overwritten(items, destinations, transferred)
            await run.owner.wait_for_lease()
            await run_in_thread(run.add_outputs, _iter_incoming_files(items, transferred))
            await run.commit(normalize_path(item.to) for item in items if item.is_incoming and item.is_directory)
        if dispatch.attempt > 1 or any(item.is_directory for item in items):
            await run_in_thread(remove_partial_files)  # Those of a source that has changed were not used.
        return build_output(
            [_describe_file(item, file) for item, files in zip(items, transferred, strict=True) for file in files]
        )

    async def _plan_copy(
        self, item: StageItemSpec, spec: StageTaskSpec, upstream: FileView, run: TaskDirectoryTransfer
    ) -> _StageItemTransfer:
        writer = get_transfer(self._transfers, item.to, spec) if has_scheme(item.to) else run
        assert isinstance(writer, WritableTransfer)  # `StageItemSpec` has checked what the transfers support.
        if spec.code is not None and (path := get_relative_file_path(item.source)) is not None:
            upload = await run.files.load_upload(spec.code)
            if upload is None or not (names := upload.manifest.match(normalize_path(path))):
                raise TaskFailedError(FailureCause.STAGE, f"cannot stage {item.source}: it was not uploaded")
            entries = [entry for name in names for entry in upload.manifest.select(name)]
            return _StageItemTransfer(item.model_copy(update={"source": path}), await run.check_out(entries), writer)
        stores = await run_in_thread(find_host_stores, run, item.source if item.is_incoming else item.to)
        if has_scheme(item.source):
            host_store = stores[0] if stores and item.is_incoming else None
            return _StageItemTransfer(item, get_transfer(self._transfers, item.source, spec), writer, host_store)
        if not (entries := await run_in_thread(lambda: [*upstream.resolve_links(normalize_path(item.source))])):
            raise TaskFailedError(
                FailureCause.STAGE,
                f"cannot stage {item.source}: it is not among the outputs of this task's upstream tasks; add the task "
                f"that writes it to needs, or write file:{item.source} for a file in the workflow's directory",
            )
        return _StageItemTransfer(item, await open_outputs_on_host(entries, item.to, stores, run), writer)

    async def _copy_when_logged_in(
        self, copies: Sequence[_StageItemTransfer], run: TaskDirectoryTransfer, assignment: AssignedAttempt
    ) -> Sequence[Sequence[TransferredFile]]:
        """Copy all items. If an SSH host needs a login, a single user's server waits for it, and a shared one fails."""
        hosts = self._transfers.context.ssh
        while True:
            try:
                return await self._copy_all(copies, run, assignment)
            except TaskFailedError as error:
                if not (hosts.client.is_single_user and isinstance(cause := error.__cause__, LoginRequiredError)):
                    raise
            assignment.log("stderr", f"waiting for a login: {cause}\n")
            async for reason in hosts.wait_for_login(cause.host):
                assignment.progress = AttemptProgressSample(None, reason, time.monotonic(), is_waiting=True)
            assignment.progress = AttemptProgressSample(None, "", time.monotonic())

    async def _copy_all(
        self, copies: Sequence[_StageItemTransfer], run: TaskDirectoryTransfer, assignment: AssignedAttempt
    ) -> Sequence[Sequence[TransferredFile]]:
        """Copy all items concurrently. The first failure cancels the other copies and is raised."""
        progress = StagingProgressTracker(assignment, len(copies))

        async def try_copy(copy: _StageItemTransfer) -> Sequence[TransferredFile]:
            await run.owner.wait_for_lease()
            if copy.host_store and (files := await copy_into_host_store(copy.item, copy.reader, copy.host_store, run)):
                return files
            if copy.item.is_directory:
                return await _copy_directory(copy, run, progress)
            try:
                return [await self._copy_file(copy, run, assignment, progress)]
            except TransferInterruptedError as error:
                needs_login = isinstance(error.__cause__, LoginRequiredError)
                if needs_login or await copy.writer.find_resume_point(copy.item.to, run.owner) is None:
                    raise
                # Failing would discard the bytes that an earlier attempt has received.
                raise StorageUnavailableError(str(error)) from error

        async def copy_item(copy: _StageItemTransfer) -> Sequence[TransferredFile]:
            request = partial(restart_if_needed, partial(try_copy, copy))
            files = await retry_while_unavailable(request, assignment.report_wait)
            assignment.log("stdout", copy.describe(files))
            return files

        transferred = await map_concurrently(copy_item, copies, MAX_CONCURRENT_ITEMS)
        progress.finish()
        return transferred

    async def _copy_file(
        self,
        copy: _StageItemTransfer,
        run: TaskDirectoryTransfer,
        assignment: AssignedAttempt,
        progress: StagingProgressTracker,
    ) -> TransferredFile:
        item, reader, writer, _ = copy

        async def store(source: TransferSourceFile) -> TransferredFile:
            if finished and await _is_still_there(finished, copy, source, run):
                progress.expect(0)
                return TransferredFile(item.to, finished.size_bytes, finished.sha256)
            expected = replace(source, sha256=item.sha256 or source.sha256, owner=run.owner)
            file = await writer.store(progress.observe_single_file(wait_out_outages(expected)), item.to)
            if source.version:
                record = FinishedItem(version=source.version, size_bytes=file.size_bytes, sha256=file.sha256)
                await run_in_thread(run.record_finished, item, record)
            return file

        finished = await run_in_thread(run.find_finished, item)
        point = await writer.find_resume_point(item.to, run.owner)
        if point is None and finished is not None:
            point = ResumePoint(finished.size_bytes, finished.version)
        reader = reader.for_destination(item.to)
        opened = reader.open(item.source) if point is None else reader.reopen(item.source, point)
        if item.sha256 is None or not item.is_incoming or not reader.is_remote:
            async with opened as source:
                return await store(source)
        # The source is opened even if the store has its content, so that a location can still deny access.
        name = normalize_path(item.to)
        lock = (assignment.dispatch.project, item.sha256)
        async with self._download_locks.setdefault(lock, asyncio.Lock()), opened as source:
            if not await run_in_thread(run.add_stored_output, name, item.sha256, source):
                await store(source)
                await run_in_thread(run.add_outputs, [(name, item.sha256)])
                await run_in_thread(run.advertise, item.sha256)
        return TransferredFile(name, run.outputs[name].size_bytes, item.sha256)


async def _is_still_there(
    finished: FinishedItem, copy: _StageItemTransfer, source: TransferSourceFile, run: TaskDirectoryTransfer
) -> bool:
    """Return whether an earlier attempt's copy is of this source, and is intact at its destination or in the store."""
    item = copy.item
    if source.version != finished.version or source.size_bytes not in (None, finished.size_bytes):
        return False
    if item.sha256 not in (None, finished.sha256) or not isinstance(copy.writer, DirectoryCapableTransfer):
        return False
    directory = get_base_dir(item.to)
    name = item.to.removeprefix(directory)
    path = name if item.is_incoming or is_object_url(item.to) else unquote(name)
    if list(await copy.writer.compute_checksums(directory, [path])) == [finished.sha256]:
        return True
    if not item.is_incoming:
        return False
    return await run_in_thread(run.add_stored_output, normalize_path(item.to), finished.sha256, source)


def _remove_partial_files(copies: Sequence[_StageItemTransfer], run: TaskDirectoryTransfer) -> None:
    """Remove what a task's downloads have left unfinished, in its own directory and beside `file:` destinations."""
    run.remove_incoming()
    writers: dict[str, LocalTransfer] = {}
    for item, _, writer, _ in copies:
        if not item.is_incoming and isinstance(writer, LocalTransfer):
            # A staging directory is beside a new destination, or inside an existing one.
            writers[get_base_dir(item.to.rstrip("/"))] = writer
            writers[get_base_dir(item.to)] = writer
    for directory, writer in writers.items():
        writer.remove_partial_files(directory, run.owner)


async def _copy_directory(
    copy: _StageItemTransfer, run: TaskDirectoryTransfer, progress: StagingProgressTracker
) -> Sequence[TransferredFile]:
    item, reader, writer, _ = copy
    assert isinstance(reader, DirectoryCapableTransfer)
    assert isinstance(writer, DirectoryCapableTransfer)
    return await transfer_directory(
        reader,
        item.source,
        writer,
        item.to,
        owner=run.owner,
        expect=progress.expect,
        observer=lambda source: progress.observe(wait_out_outages(source)),
    )


def _redact(location: str, transfer: Transfer) -> str:
    """Format a location for messages. The query of a remote URL is omitted, because it may contain a signature."""
    return location.partition("?")[0] if transfer.is_remote else location


def _check_distinct(items: Sequence[StageItemSpec], destinations: Sequence[str]) -> None:
    seen: set[str] = set()
    for item, destination in zip(items, destinations, strict=True):
        if destination in seen:
            raise _build_collision_error(item.to)
        seen.add(destination)


def _check_nothing_overwritten(
    items: Sequence[StageItemSpec], destinations: Sequence[str], transferred: Sequence[Sequence[TransferredFile]]
) -> None:
    """Raise `TaskFailedError` if two files with different content were copied to the same path.

    This can be checked only after the transfer, when directories and wildcards have been expanded.
    """
    checksums: dict[str, str] = {}
    for item, destination, files in zip(items, destinations, transferred, strict=True):
        for file in files:
            path = f"{destination}/{file.path}" if item.is_directory else destination
            if checksums.setdefault(path, file.sha256) != file.sha256:
                raise _build_collision_error(join_location(item.to, file.path) if item.is_directory else item.to)


def _iter_incoming_files(
    items: Sequence[StageItemSpec], transferred: Sequence[Sequence[TransferredFile]]
) -> Iterator[tuple[str, str]]:
    for item, files in zip(items, transferred, strict=True):
        for file in files if item.is_incoming else ():
            yield normalize_path(f"{item.to}{file.path}" if item.is_directory else item.to), file.sha256


def _build_collision_error(location: str) -> TaskFailedError:
    return TaskFailedError(
        FailureCause.REJECTED, f"two items have the destination {location}: give each a different name"
    )


def _describe_file(item: StageItemSpec, file: TransferredFile) -> Json:
    location = join_location(item.to, file.path) if item.is_directory else item.to
    return {"path" if item.is_incoming else "url": location, "size_bytes": file.size_bytes, "sha256": file.sha256}

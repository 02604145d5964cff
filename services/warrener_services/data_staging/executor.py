"""The executor of stage tasks, which copy files into a run, out of it, or between two hosts.

It also checks file and URL sensors, with the same access restrictions as staging. A check distinguishes "not there
yet", which is a result, from "cannot check right now", which is an error.

An outage does not stop a stage task. While its lease is expired, a copy replaces no destination. It also pauses, unless
its source could not continue after the pause: such a copy goes on into a partial file that no other attempt uses.
Publishing goes on too, because it holds a lock on its destination, and never replaces the results of a later run.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import time
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from itertools import islice
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit
from weakref import WeakValueDictionary

from warrener.config.settings import WorkerSettings
from warrener.core.backoff import retry_while_unavailable
from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, StorageUnavailableError, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.core.sizes import format_size
from warrener.core.task_kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.core.validation_messages import has_scheme
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, FileView, is_selected
from warrener.files.relay import RelayedStore
from warrener.files.run_files import RunFiles, SiteFiles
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
from warrener.files.transfers.directory_listing import NoMatchError, get_base_dir, join_location
from warrener.files.transfers.http import RestrictedHttpClient
from warrener.files.transfers.receiver import restart_if_needed, wait_out_outages
from warrener.files.transfers.registry import TransferRegistry
from warrener.fs.project_roots import current_project
from warrener.fs.threads import run_in_thread
from warrener.messages.files import FILES_FIELD, FilesRequest, TaskFiles
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.runtime.command_context import COMMAND_LOOKUP, use_command_permissions
from warrener.scheduling.attempt_progress import AttemptProgressSample, update_progress
from warrener.ssh.connections import LoginRequiredError, uses_own_credentials
from warrener.worker.executor import AssignedAttempt
from warrener.worker.transfers import TransferSuspension, keep_partial_files_for_retry
from warrener.workflows.item_sources import list_remote_glob_items, read_page
from warrener.workflows.job_inputs import SourceReader
from warrener.workflows.planning.map_items import ListingSpec
from warrener.workflows.published_outputs import (
    RESULT_LIST,
    PublishResult,
    check_named_results,
    describe_publication,
    list_requested,
)
from warrener.workflows.source_digests import hash_sources, list_sources
from warrener.workflows.spec.directory import get_relative_file_path
from warrener.workflows.spec.task_kinds import StageItemSpec, StageTaskSpec
from warrener_services.data_staging.directory_copy import transfer_directory
from warrener_services.data_staging.job_host import (
    copy_into_host_store,
    find_host_stores,
    open_outputs_on_host,
)
from warrener_services.data_staging.publishing import BucketPublisher, offer_to_client, publish_to_directory
from warrener_services.data_staging.task_files import FinishedItem, TaskDirectoryTransfer
from warrener_services.data_staging.transfers.file import FileUrlTransfer, LocalTransfer

_DEFAULT_MAX_SUSPENSION: Final = WorkerSettings.model_fields["max_suspension"].default
_PROGRESS_INTERVAL_S: Final = 1.0
_MAX_LOGGED_PATHS: Final = 1_000


class StagingProgressTracker:
    """Counts the bytes that a stage task has transferred, and reports them as the task's progress.

    A fraction is reported only once the size of every item is known.
    """

    def __init__(self, assignment: AssignedAttempt, items: int) -> None:
        self._assignment = assignment
        self._unsized_items = items
        self._total_bytes = self._transferred_bytes = 0
        self._next_s = time.monotonic() + _PROGRESS_INTERVAL_S

    def expect(self, size_bytes: int) -> None:
        """Add the size of one file or directory to the total that the task will transfer."""
        if self._unsized_items > 0:  # An item is announced again after an outage.
            self._unsized_items -= 1
            self._total_bytes += size_bytes

    def observe_single_file(self, source: TransferSourceFile) -> TransferSourceFile:
        """Add a file's size to the expected total, and wrap the file so that the bytes read from it are counted."""
        if source.size_bytes is not None:
            self.expect(source.size_bytes)
        return self.observe(source)

    def observe(self, source: TransferSourceFile) -> TransferSourceFile:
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
        text = format_size(self._transferred_bytes)
        fraction = None
        if self._unsized_items <= 0 and self._total_bytes:
            fraction = min(1.0, self._transferred_bytes / self._total_bytes)
            text += f" of {format_size(self._total_bytes)}"
        self._assignment.progress = update_progress(self._assignment.progress, fraction, text, now_s)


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


class StageExecutor:
    """Executes stage tasks, choosing a transfer by URL scheme.

    Args:
        transfers: The worker's transfers.
        stores: The stores that the worker can reach. The default is that of each attempt's site alone.
        max_suspension: How long a task whose lease has expired waits for a scheduler.
    """

    kind = TaskKind.STAGE

    def __init__(
        self,
        transfers: TransferRegistry,
        stores: SiteFiles | None = None,
        max_suspension: timedelta = _DEFAULT_MAX_SUSPENSION,
    ) -> None:
        self._max_suspension = max_suspension
        self._commands = COMMAND_LOOKUP.get()
        self._stores = stores
        self._transfers = transfers
        self._settings = transfers.context.settings
        self._http = RestrictedHttpClient(
            self._settings.stage_hosts,
            is_trusted=uses_own_credentials(self._settings),
            max_wait=self._settings.stage_max_wait,
        )
        self._download_locks = WeakValueDictionary[tuple[str, str], asyncio.Lock]()

    async def check_sensor(self, request: SensorCheck) -> SensorResult:
        current_project.set(request.project)
        if request.type == "http":
            return await check_url_sensor(self._http, request.location)
        return await check_file_sensor(self._transfers, request)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        async with use_command_permissions(self._commands, assignment.dispatch.run):
            return await self._execute_attempt(assignment)

    async def _execute_attempt(self, assignment: AssignedAttempt) -> Json:
        if assignment.dispatch.is_confined:
            from warrener.workflows.spec.confinement import check_access

            check_access(await run_in_thread(LocalAccess.from_settings, self._settings))
        dispatch = assignment.dispatch
        stores = self._stores or SiteFiles(assignment.site)
        files = stores.open(
            dispatch.project,
            assignment.report_wait,
            run_site=dispatch.run_site,
            upload_link=dispatch.code_address,
        )
        suspension = TransferSuspension(assignment, self._max_suspension.total_seconds())
        run = TaskDirectoryTransfer(assignment, files, suspension.wait_for_lease)
        hash_spec = partial(self._hash_sources, assignment, files)
        try:
            if FILES_FIELD in dispatch.body:
                request = FilesRequest.model_validate(dispatch.body[FILES_FIELD])
                if not request.queries:
                    return await files.handle(request)
                return [{"n": one.n, "digest": await hash_spec(one.job)} for one in request.queries]
            if "items" in dispatch.body:
                assignment.parse_spec(StageTaskSpec)  # This rejects invalid items before their sources are read.
            # The digest comes first, so that a later change is noticed. For a glob, that is before its first page.
            digest = "" if dispatch.body.get("item_count") else await hash_spec(dispatch.body)
            output = await self._execute(assignment, run)
            if digest:
                assignment.files = (assignment.files or TaskFiles())._replace(input_digest=digest)
        except OSError as error:
            raise TaskFailedError(FailureCause.STAGE, f"cannot access the run's files: {error}") from error
        return output

    async def _hash_sources(self, assignment: AssignedAttempt, files: RunFiles, body: Mapping[str, Json]) -> str:
        if not list_sources(body):
            return ""
        reader = SourceReader(await run_in_thread(LocalAccess.from_settings, self._settings), files.local.digests)
        list_remote = partial(list_remote_glob_items, site=assignment.site, report_wait=assignment.report_wait)
        return await hash_sources(body, reader, self._transfers.get_object_store, list_remote)

    async def _execute(self, assignment: AssignedAttempt, run: TaskDirectoryTransfer) -> Json:
        dispatch = assignment.dispatch
        report_wait = assignment.report_wait
        load_upstream = partial(run.files.load, dispatch.layers)
        if "source" in dispatch.body:
            access = await run_in_thread(LocalAccess.from_settings, self._settings)
            page = await read_page(
                assignment.parse_spec(ListingSpec), run.files, dispatch.layers, access,
                get_object_store=self._transfers.get_object_store, site=assignment.site, report_wait=report_wait,
            )  # fmt: skip
            return page.model_dump()
        spec = assignment.parse_spec(StageTaskSpec)
        if spec.publish is not None:
            upstream = await load_upstream()
            if spec.is_requested:
                spec = list_requested(spec, upstream)
            else:
                check_named_results(spec, upstream)
            return await self._publish(spec, upstream, run, assignment)
        items = spec.items
        upstream = FileView() if all(has_scheme(item.source) for item in items) else await load_upstream()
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
        return _build_output(
            [_describe_file(item, file) for item, files in zip(items, transferred, strict=True) for file in files]
        )

    async def _publish(
        self, spec: StageTaskSpec, upstream: FileView, run: TaskDirectoryTransfer, assignment: AssignedAttempt
    ) -> Json:
        assert spec.publish is not None
        to = spec.publish.destination
        publication = describe_publication(spec, assignment.dispatch.workflow, assignment.dispatch.chain_id)
        if spec.code is not None and not to.startswith("/") and not is_url(to):
            offered = await offer_to_client(to, publication, upstream, run)
            files = _describe_results(entry for entry in offered if entry.kind != "directory")
            return _build_output(files, result_list=run.outputs[RESULT_LIST].digest)
        if is_url(to):
            progress = StagingProgressTracker(assignment, 1)
            report_wait = assignment.report_wait
            publisher = BucketPublisher(to, self._transfers.get_object_store(to), run, report_wait)
            request = partial(publisher.publish, publication, upstream, progress.observe)
            result = await retry_while_unavailable(request, report_wait)
            progress.finish()
        else:
            access = await run_in_thread(LocalAccess.from_settings, self._settings)
            result = await publish_to_directory(
                spec, publication, upstream, run.files, access, run_id=assignment.dispatch.run
            )
        return await run_in_thread(_report_published, result, publication.patterns, assignment)

    async def _plan_copy(
        self, item: StageItemSpec, spec: StageTaskSpec, upstream: FileView, run: TaskDirectoryTransfer
    ) -> _StageItemTransfer:
        writer = _get_transfer(self._transfers, item.to, spec) if has_scheme(item.to) else run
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
            return _StageItemTransfer(item, _get_transfer(self._transfers, item.source, spec), writer, host_store)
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


def _report_published(result: PublishResult, patterns: Sequence[str], assignment: AssignedAttempt) -> Json:
    """Log what has been published, and return the task's output."""
    files = result.list_files()
    leftovers = result.list_leftovers()
    counts = f"{len(result.changed):,} new, {len(files) - len(result.changed):,} unchanged"
    counts += f", {len(result.removed):,} removed" if result.removed else ""
    lines = [
        f"published to {result.destination}: {counts}",
        *(
            f"this run has produced no file for {pattern}"
            for pattern in patterns
            if not any(is_selected(entry.path, pattern) for entry in result.entries)
        ),
        *(f"moved {name} to {path}" for name, path in islice(result.backups.items(), _MAX_LOGGED_PATHS)),
        *(f"removed: {name}" for name in result.removed[:_MAX_LOGGED_PATHS]),
        *(f"not from this run: {name}" for name in leftovers[:_MAX_LOGGED_PATHS]),
    ]
    assignment.log("stdout", "".join(f"{_to_printable(line)}\n" for line in lines))
    assignment.warning = _to_printable("; ".join(result.list_warnings()))
    fields: dict[str, Json] = {"directory": result.destination}
    if leftovers:
        fields |= {"leftovers": [_to_printable(name)[:200] for name in leftovers[:5]], "leftover_count": len(leftovers)}
    return _build_output(_describe_results(files), **fields)


def _describe_results(files: Iterable[Entry]) -> list[Json]:
    return [{"path": _to_printable(file.path), "size_bytes": file.size_bytes} for file in files]


def _to_printable(text: str) -> str:
    return os.fsencode(text).decode("utf-8", "replace")


def _get_transfer(transfers: TransferRegistry, url: str, request: StageTaskSpec | SensorCheck) -> Transfer:
    """Return the transfer for a URL of a stage task or a sensor, whose workflow may have a directory."""
    transfer = transfers.get_for_url(url)
    if isinstance(transfer, FileUrlTransfer):
        return transfer.for_workflow(request.directory, request.directory_inode)
    return transfer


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


def _build_output(transferred: Sequence[Json], **fields: Json) -> Json:
    """Return the task's output. If the list of files is too long, it is truncated and the rest is only counted."""
    files: list[Json] = []
    remaining_bytes = MAX_OUTPUT_BYTES - 8192 - len(json.dumps(fields))
    for file in transferred:
        remaining_bytes -= len(json.dumps(file)) + 2
        if remaining_bytes < 0:
            return {"files": files, "omitted": len(transferred) - len(files), **fields}
        files.append(file)
    return {"files": files, **fields}


async def check_url_sensor(http: RestrictedHttpClient, url: str) -> SensorResult:
    """Check whether a URL responds with status 200. The body is not read."""
    response = await http.request("GET", url)
    if response.status != HTTPStatus.OK:
        return SensorResult(state="absent", message=f"HTTP {response.status}")
    headers = {
        name.replace("-", "_"): response.headers.get(name, "")[:200]
        for name in ("content-length", "etag", "last-modified")
    }
    return SensorResult(state="present", fingerprint=" ".join(headers.values()), output={"url": url, **headers})


async def check_file_sensor(transfers: TransferRegistry, check: SensorCheck) -> SensorResult:
    """Check whether the file or directory that a task is waiting for exists.

    A location without a URL scheme is a local path. A relative one is relative to the workflow's directory.

    If the sensor names a done marker, that file must also exist, inside the directory or next to the file.
    """
    location = (check.location if has_scheme(check.location) else f"file:{check.location}").rstrip("/")
    transfer = _get_transfer(transfers, location, check)
    if "*" in location:
        return await _check_pattern(transfer, location + "/" * check.location.endswith("/"), check)
    if (status := await transfer.stat(location)) is None:
        return SensorResult(state="absent")
    directory = f"{location}/" if status.is_directory else get_base_dir(location)
    if check.done_marker and await transfer.stat(directory + check.done_marker) is None:
        return SensorResult(state="absent", message=f"the done marker {check.done_marker} is missing")
    size_bytes = status.size_bytes
    if status.is_directory and isinstance(transfer, DirectoryCapableTransfer):
        size_bytes = sum(file.size_bytes for file in (await transfer.build_manifest(directory)).files)
    return SensorResult(
        state="present",
        fingerprint=f"{size_bytes} {status.version}",
        output={"url": location, "size_bytes": size_bytes},
    )


async def _check_pattern(transfer: Transfer, pattern: str, check: SensorCheck) -> SensorResult:
    """Check whether any file matches a pattern. The fingerprint covers the names, sizes and times of all matches."""
    if not isinstance(transfer, DirectoryCapableTransfer):
        raise TaskFailedError(FailureCause.REJECTED, f"{pattern.partition(':')[0]}: cannot list files; name one file")
    directory = get_base_dir(pattern)
    if urlsplit(directory).path.strip("./~") and await transfer.stat(directory.rstrip("/")) is None:
        return SensorResult(state="absent")
    # The marker is checked first, so that the listing has every file that was written before it.
    if check.done_marker and await transfer.stat(directory + check.done_marker) is None:
        return SensorResult(state="absent", message=f"the done marker {check.done_marker} is missing")
    try:
        files = [file for file in (await transfer.build_manifest(pattern)).files if file.path != check.done_marker]
    except NoMatchError:
        files = []
    if not files:
        return SensorResult(state="absent")
    output: dict[str, Json] = {
        "url": pattern,
        "size_bytes": sum(file.size_bytes for file in files),
        "count": len(files),
    }
    paths = [join_location(get_base_dir(check.location), file.path) for file in files]
    if len(json.dumps(paths)) <= MAX_OUTPUT_BYTES // 2:  # A task must fail rather than work on a part of the list.
        output["files"] = paths
    return SensorResult(state="present", fingerprint=hashlib.sha256(repr(files).encode()).hexdigest(), output=output)

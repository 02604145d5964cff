"""The executor of stage tasks, which copy files into a run directory, out of it, or between two hosts.

It also checks file and URL sensors, with the same access restrictions as staging. A check distinguishes "not there
yet", which is a result, from "cannot check right now", which is an error.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from warrener.core.control_characters import shorten_reason
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.core.sizes import format_size
from warrener.core.task_kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.core.validation_messages import format_name, has_scheme
from warrener.files.run_files import SiteFiles
from warrener.fs.project_roots import current_project
from warrener.fs.remote_files import download_remote_files, has_stores
from warrener.fs.temporary_files import get_placeholder_dir
from warrener.fs.threads import run_in_steps, run_in_thread
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.cache import TEMPORARY_FIELD, TemporaryOutputsRequest
from warrener.messages.files import FILES_FIELD, FilesRequest
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.scheduling.attempt_progress import AttemptProgressSample, update_progress
from warrener.ssh.connections import LoginRequiredError
from warrener.storage.base import retry_while_unavailable
from warrener.transfers.base import (
    DirectoryCapableTransfer,
    Transfer,
    TransferredFile,
    TransferSourceFile,
    WritableTransfer,
)
from warrener.transfers.confined_paths import open_source
from warrener.transfers.directory_listing import PLACEHOLDER_NAME, NoMatchError, get_base_dir, join_location
from warrener.transfers.http import RestrictedHttpClient
from warrener.transfers.local_access import LocalAccess
from warrener.transfers.registry import TransferRegistry
from warrener.worker.executor import AssignedAttempt
from warrener.worker.temporary_outputs import run_temporary_request
from warrener.workflows.glob_items import list_glob_items, list_remote_glob_items, list_url_glob_items
from warrener.workflows.planning.map_items import ReadItemFileSpec, get_glob_page, read_item_page
from warrener.workflows.planning.stored_items import read_stored_page
from warrener.workflows.spec.globs import to_star_pattern
from warrener.workflows.spec.task_kinds import PublishSpec, StageItemSpec, StageTaskSpec
from warrener_services.data_staging.directory_copy import transfer_directory
from warrener_services.data_staging.input_cache import InputCache
from warrener_services.data_staging.publishing import ObjectStorePublisher, Publisher
from warrener_services.data_staging.transfers.file import FileUrlTransfer, RunDirectoryTransfer
from warrener_services.data_staging.transfers.job_host import JobHostTransfer, find_job_host_transfer

if TYPE_CHECKING:
    from warrener.storage.runs import StoredRuns

_PROGRESS_INTERVAL_S: Final = 1.0
_MAX_LOGGED_LEFTOVERS: Final = 1_000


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
        text, fraction = format_size(self._transferred_bytes), None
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
    """Executes stage tasks, choosing a transfer by URL scheme and using the site's input cache if there is one.

    Repeating a task is safe, because an incoming file atomically replaces an older one.
    """

    kind = TaskKind.STAGE

    def __init__(self, transfers: TransferRegistry, stored_runs: StoredRuns | None = None) -> None:
        self._stored_runs = stored_runs
        self._transfers, self._settings = transfers, transfers.context.settings
        self._http = RestrictedHttpClient(self._settings.stage_hosts)

    async def check_sensor(self, request: SensorCheck) -> SensorResult:
        current_project.set(request.project)
        if request.type == "http":
            return await check_url_sensor(self._http, request.location)
        return await check_file_sensor(self._transfers, request)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        if assignment.dispatch.is_confined:
            from warrener.workflows.spec.confinement import check_access

            check_access(await run_in_thread(LocalAccess.from_settings, self._settings))
        site, dispatch = assignment.site, assignment.dispatch
        if FILES_FIELD in dispatch.body:
            return (
                await SiteFiles(site)
                .open(dispatch.project)
                .handle(FilesRequest.model_validate(dispatch.body[FILES_FIELD]))
            )
        if self._stored_runs is not None:
            try:
                return await self._execute_stored(assignment, self._stored_runs)
            finally:
                await self._stored_runs.remove_checkout(dispatch.ref)
        assignment.failure_note = site.get_removal_hint(dispatch.run)
        directory = site.get_run_dir(dispatch.run, dispatch.project)
        return await self._execute_in(assignment, directory, get_placeholder_dir(site.work_dir, dispatch.run))

    async def _execute_stored(self, assignment: AssignedAttempt, runs: StoredRuns) -> Json:
        """Execute a task whose run keeps its files in storage, in a checkout with the files that it reads."""
        body, report_wait = assignment.dispatch.body, partial(_report_wait, assignment)
        # Publishing nothing from a run whose files are gone would look like a success.
        checkout = await runs.start_checkout(assignment.dispatch, report_wait, create=not body.get("publish"))
        if TEMPORARY_FIELD in body:
            return await checkout.handle_temporary(TemporaryOutputsRequest.model_validate(body[TEMPORARY_FIELD]))
        await checkout.add(_list_read_paths(assignment), download="glob" not in body)
        output = await self._execute_in(assignment, checkout.run_dir, checkout.placeholder_dir)
        await checkout.commit_staged()
        # Each later task has the run directory at another path.
        return output | {"directory": "."} if output.get("directory") == str(checkout.run_dir) else output

    async def _execute_in(self, assignment: AssignedAttempt, directory: Path, deleted: Path) -> Json:
        """Execute a task, given its run directory and the directory of the run's placeholders."""
        site, dispatch = assignment.site, assignment.dispatch
        run = RunDirectoryTransfer(site, directory)
        if "glob" in dispatch.body:
            access = LocalAccess.from_settings(self._settings)
            listing = assignment.parse_spec(ReadItemFileSpec)
            assert listing.glob is not None
            if found := await (
                retry_while_unavailable(
                    partial(list_url_glob_items, listing.glob, self._transfers.get_object_store(listing.glob.pattern)),
                    partial(_report_wait, assignment),
                )
                if is_url(listing.glob.pattern)
                else list_remote_glob_items(listing.glob, site, partial(_report_wait, assignment))
            ):
                return get_glob_page(found, listing.cursor).model_dump()
            return await asyncio.to_thread(_list_items_page, listing, directory, access, deleted)
        if TEMPORARY_FIELD in dispatch.body:
            return await run_in_thread(run_temporary_request, site, dispatch)
        if "read" in dispatch.body:
            await download_remote_files(site, directory, [dispatch.body["read"]], partial(_report_wait, assignment))
            return await asyncio.to_thread(_read_items_page, assignment.parse_spec(ReadItemFileSpec), run)
        spec = assignment.parse_spec(StageTaskSpec)
        if spec.publish is not None:
            await download_remote_files(site, directory, spec.publish.files, partial(_report_wait, assignment))
            return await (
                retry_while_unavailable(
                    partial(self._publish_objects, spec.publish, run, assignment), partial(_report_wait, assignment)
                )
                if is_url(spec.publish.to)
                else self._publish(spec, directory, assignment)
            )
        items = spec.items
        copies = [self._plan_copy(item, run, spec) for item in items]
        destinations = await asyncio.to_thread(lambda: [copy.normalize_destination() for copy in copies])
        _check_distinct(items, destinations)
        if has_stores(site) and self._stored_runs is None:
            copies = [await _prepare_remote_files(copy, run, assignment) for copy in copies]
        transferred = await self._copy_when_logged_in(copies, run, assignment)
        _check_nothing_overwritten(items, destinations, transferred)
        work_dir = AttemptWorkDirectory(site.work_dir, dispatch.ref)
        await asyncio.to_thread(
            lambda: work_dir.record_staged(_list_incoming_paths(items, transferred), directory, dispatch.iteration)
        )
        return _build_output(
            [_describe_file(item, file) for item, files in zip(items, transferred, strict=True) for file in files],
            directory,
        )

    async def _publish(self, spec: StageTaskSpec, run_dir: Path, assignment: AssignedAttempt) -> Json:
        access = await run_in_thread(LocalAccess.from_settings, self._settings)
        publisher = await run_in_thread(Publisher, spec, run_dir, access, assignment.ref)
        try:
            await run_in_steps(publisher.prepare())
            await run_in_thread(publisher.commit)
        except OSError as error:
            message = f"cannot publish to {publisher.destination}: {error}"
            if isinstance(error, PermissionError):
                message += f"; give the worker's Unix user (UID {os.geteuid()}) write access to it and to its parent"
            raise TaskFailedError(FailureCause.STAGE, message) from error
        finally:
            await run_in_thread(publisher.discard)
        return _report_published(publisher, await run_in_thread(publisher.list_leftovers), assignment)

    async def _publish_objects(self, spec: PublishSpec, run: RunDirectoryTransfer, assignment: AssignedAttempt) -> Json:
        publisher = await run_in_thread(ObjectStorePublisher, spec, run, self._transfers.get_object_store(spec.to))
        progress = StagingProgressTracker(assignment, 1)
        try:
            await publisher.upload(progress.observe)
        except OSError as error:
            raise TaskFailedError(FailureCause.STAGE, f"cannot publish to {publisher.destination}: {error}") from error
        progress.finish()
        return _report_published(publisher, await publisher.list_leftovers(), assignment)

    def _plan_copy(self, item: StageItemSpec, run: RunDirectoryTransfer, spec: StageTaskSpec) -> _StageItemTransfer:
        reader, writer = (
            _get_transfer(self._transfers, location, spec).for_run(run.directory) if has_scheme(location) else run
            for location in (item.source, item.to)
        )
        assert isinstance(writer, WritableTransfer)  # `StageItemSpec` has checked what the transfers support.
        return _StageItemTransfer(item, reader, writer)

    async def _copy_when_logged_in(
        self, copies: Sequence[_StageItemTransfer], run: RunDirectoryTransfer, assignment: AssignedAttempt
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
        self, copies: Sequence[_StageItemTransfer], run: RunDirectoryTransfer, assignment: AssignedAttempt
    ) -> Sequence[Sequence[TransferredFile]]:
        """Copy all items concurrently. The first failure cancels the other copies and is raised."""
        semaphore = asyncio.Semaphore(MAX_CONCURRENT_ITEMS)
        progress = StagingProgressTracker(assignment, len(copies))

        async def try_copy(copy: _StageItemTransfer) -> Sequence[TransferredFile]:
            if copy.item.is_directory:
                return await _copy_directory(copy, run, progress)
            return [await self._copy_file(copy, run, assignment, progress)]

        async def copy_item(copy: _StageItemTransfer) -> Sequence[TransferredFile]:
            async with semaphore:
                files = await retry_while_unavailable(partial(try_copy, copy), partial(_report_wait, assignment))
            assignment.log("stdout", copy.describe(files))
            return files

        try:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(copy_item(copy)) for copy in copies]
        except BaseExceptionGroup as failures:
            raise failures.exceptions[0] from failures.exceptions[0].__cause__
        progress.finish()
        return [task.result() for task in tasks]

    async def _copy_file(
        self,
        copy: _StageItemTransfer,
        run: RunDirectoryTransfer,
        assignment: AssignedAttempt,
        progress: StagingProgressTracker,
    ) -> TransferredFile:
        (item, reader, writer), cache_bytes = copy, self._settings.input_cache_size
        is_on_host = isinstance(writer, JobHostTransfer) and writer.destination is not None
        if (
            not is_on_host
            and cache_bytes is not None
            and item.sha256 is not None
            and item.is_incoming
            and reader.is_remote
        ):
            return await InputCache(assignment.site, assignment.dispatch.project, cache_bytes).fetch(
                reader, item.source, run.resolve(item.to), sha256=item.sha256, observer=progress.observe_single_file
            )
        async with reader.open(item.source) as source:
            expected = replace(source, sha256=item.sha256 or source.sha256)
            if is_on_host and isinstance(reader, DirectoryCapableTransfer):
                base = get_base_dir(item.source)
                (found,) = await reader.compute_checksums(base, [unquote(item.source.removeprefix(base))])
                # A digest from the workflow does not prove that the staging account can read this content.
                is_proven = found is not None and expected.sha256 in (None, found)
                expected = replace(expected, sha256=found) if is_proven else replace(expected, remote_location=None)
            return await writer.store(progress.observe_single_file(expected), item.to)


def _report_published(
    publisher: Publisher | ObjectStorePublisher, leftovers: Sequence[str], assignment: AssignedAttempt
) -> Json:
    """Log what has been published, and return the task's output."""
    for entry in publisher.unmatched:
        assignment.log("stderr", f"this run has produced no file for {entry}\n")
    changed = sum(file.is_changed for file in publisher.files)
    unchanged = len(publisher.files) - changed
    assignment.log("stdout", f"published to {publisher.destination}: {changed:,} new, {unchanged:,} unchanged\n")
    files = [{"path": file.name, "size_bytes": file.size_bytes} for file in publisher.files]
    output = _build_output(files, publisher.destination)
    if leftovers:
        names = [os.fsencode(name).decode("utf-8", "replace") for name in leftovers[:_MAX_LOGGED_LEFTOVERS]]
        assignment.log("stdout", "".join(f"not from this run: {name}\n" for name in names))
        output |= {"leftovers": [name[:200] for name in names[:5]], "leftover_count": len(leftovers)}
    return output


def _list_read_paths(assignment: AssignedAttempt) -> Sequence[str]:
    """Return the paths and patterns that a task may read in its run directory."""
    if {"glob", "read"} & assignment.dispatch.body.keys():
        listing = assignment.parse_spec(ReadItemFileSpec)
        return [to_star_pattern(listing.glob.pattern) if listing.glob else listing.read or ""]
    spec = assignment.parse_spec(StageTaskSpec)
    return spec.publish.files if spec.publish else [item.source for item in spec.items if not has_scheme(item.source)]


def _report_wait(assignment: AssignedAttempt, reason: str) -> None:
    message = shorten_reason(reason)
    assignment.progress = AttemptProgressSample(None, message, time.monotonic(), is_waiting=bool(reason))


async def _prepare_remote_files(
    copy: _StageItemTransfer, run: RunDirectoryTransfer, assignment: AssignedAttempt
) -> _StageItemTransfer:
    """Make a copy take place on the job host if possible, and otherwise download the run's files that it reads."""
    (item, reader, writer), run_dir, report_wait = copy, run.directory.path, partial(_report_wait, assignment)
    if run in (reader, writer):
        url = item.to if reader is run else item.source
        if on_host := await run_in_thread(find_job_host_transfer, assignment.site, run_dir, url, report_wait):
            return copy._replace(reader=on_host) if reader is run else copy._replace(writer=on_host)
    if isinstance(reader, RunDirectoryTransfer | FileUrlTransfer):
        is_whole = item.source.endswith("/")
        path = (await run_in_thread(reader.resolve, item.source + PLACEHOLDER_NAME if is_whole else item.source)).path
        if path.is_relative_to(run_dir):
            name = str((path.parent if is_whole else path).relative_to(run_dir))
            await download_remote_files(assignment.site, run_dir, [name], report_wait)
    return copy


def _get_transfer(transfers: TransferRegistry, url: str, request: StageTaskSpec | SensorCheck) -> Transfer:
    """Return the transfer for a URL of a stage task or a sensor, whose workflow may have a directory."""
    transfer = transfers.get_for_url(url)
    if isinstance(transfer, FileUrlTransfer):
        return transfer.for_workflow(request.directory, request.directory_inode)
    return transfer


async def _copy_directory(
    copy: _StageItemTransfer, run: RunDirectoryTransfer, progress: StagingProgressTracker
) -> Sequence[TransferredFile]:
    item, reader, writer = copy
    assert isinstance(reader, DirectoryCapableTransfer)
    assert isinstance(writer, DirectoryCapableTransfer)
    return await transfer_directory(
        reader,
        item.source,
        writer,
        item.to,
        owner=str(run.directory),
        expect=progress.expect,
        observer=progress.observe,
    )


def _list_items_page(spec: ReadItemFileSpec, run_dir: Path, access: LocalAccess, placeholder_dir: Path) -> Json:
    """List the next batch of items for a `for_each` task with a glob."""
    assert spec.glob is not None
    try:
        return get_glob_page(list_glob_items(spec.glob, run_dir, access, placeholder_dir), spec.cursor).model_dump()
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"cannot list {spec.glob.pattern}: {error}") from error


def _read_items_page(spec: ReadItemFileSpec, run: RunDirectoryTransfer) -> Json:
    """Read the next batch of items for a `for_each` task from the file that lists them."""
    assert spec.read is not None
    try:
        with os.fdopen(open_source(run.resolve(spec.read)), "rb") as file:
            if spec.inline_bytes is not None:
                return read_stored_page(file, spec, run.directory.path).model_dump()
            return read_item_page(file, spec.cursor, is_json=spec.is_json).model_dump()
    except OSError as error:
        writer = "the made_by task" if spec.inline_bytes is None else "the function that returned the list"
        hint = f"{writer} must write this file to {run.directory}"
        raise TaskFailedError(FailureCause.ERROR, f"{format_name(spec.read)}: {error.strerror}; {hint}") from error
    except ValueError as error:
        raise TaskFailedError(FailureCause.ERROR, f"{format_name(spec.read)}: {error}") from error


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


def _list_incoming_paths(items: Sequence[StageItemSpec], transferred: Sequence[Sequence[TransferredFile]]) -> list[str]:
    paths = (
        normalize_path(f"{item.to}{file.path}" if item.is_directory else item.to)
        for item, files in zip(items, transferred, strict=True)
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


def _build_output(transferred: Sequence[Json], directory: Path | str) -> Json:
    """Return the task's output. If the list of files is too long, it is truncated and the rest is only counted."""
    files: list[Json] = []
    remaining_bytes = MAX_OUTPUT_BYTES - 8192
    for file in transferred:
        remaining_bytes -= len(json.dumps(file)) + 2
        if remaining_bytes < 0:
            return {"files": files, "omitted": len(transferred) - len(files), "directory": str(directory)}
        files.append(file)
    return {"files": files, "directory": str(directory)}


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

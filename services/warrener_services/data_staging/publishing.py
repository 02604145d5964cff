"""Delivers the results of a run to the directory or bucket that the workflow's `publish` field names.

Both follow the rules of `warrener.files.delivery_record`. A bucket has no renames, so its objects are replaced one by
one. It has no locks either: a publisher writes an object in `.warrener/locks/`, and goes on only if a listing then
shows no other recent one. This relies on the read-after-write consistency of S3.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import secrets
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from warrener.core.backoff import Backoff
from warrener.core.concurrency import cancel_and_wait, map_concurrently
from warrener.core.errors import FailureCause, StorageUnavailableError, TaskFailedError
from warrener.files.base import WaitReporter
from warrener.files.delivery import STATE_DIR_NAME, ContentNeededError, open_delivery
from warrener.files.delivery_record import DeliveryRecord, Publication
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, FileView
from warrener.files.run_files import RunFiles
from warrener.files.transfers.base import ObjectStoreTransfer, TransferObserver, TransferSourceFile
from warrener.fs.threads import run_in_thread
from warrener.sdk.watching.write_log import WriteLog
from warrener.workflows.job_inputs import SourceReader, list_current
from warrener.workflows.published_outputs import (
    RESULT_LIST,
    PublishResult,
    ResultList,
    add_lineage,
    build_result,
    list_matches,
    select_published,
)
from warrener.workflows.source_versions import SourceVersions
from warrener.workflows.spec.task_kinds import StageTaskSpec
from warrener_services.data_staging.directory_copy import MAX_CONCURRENT_FILES
from warrener_services.data_staging.task_files import TaskDirectoryTransfer

_RECORD_NAME = f"{STATE_DIR_NAME}/published.json"
_LOCKS_DIR = f"{STATE_DIR_NAME}/locks/"
_LOCK_RENEWAL_S = 10.0
_LOCK_EXPIRY_S = 40.0


async def publish_to_directory(
    spec: StageTaskSpec, run: Publication, outputs: FileView, files: RunFiles, access: LocalAccess, *, run_id: str
) -> PublishResult:
    """Publish to a directory on this host. `run_id` is the present run of the chain. Raises `TaskFailedError`."""
    assert spec.publish is not None
    to = spec.publish.destination

    def locate() -> tuple[Path, Path | None, list[Entry]]:
        base = Path("/") if to[0] == "/" else access.resolve_workflow_directory(spec.directory, spec.directory_inode)
        project_dir = None
        written = entries = select_published(outputs, run.patterns)
        with suppress(TaskFailedError):
            directory = access.resolve_workflow_directory(spec.directory, spec.directory_inode)
            reader = SourceReader(access, files.local.digests)
            for pattern in run.patterns:
                entries = [*map(reader.add_digest, list_current(entries, pattern, outputs, directory, reader))]
            state_dir = directory / STATE_DIR_NAME
            is_writable = os.access(state_dir if state_dir.exists() else directory, os.W_OK)
            project_dir = access.resolve(directory, writing=True) if is_writable else None
        journal = WriteLog(str(files.layout.journals_dir / run.run))
        versions = SourceVersions(files.layout.sources_dir / run_id)
        versions.check_outputs(written, entries, journal, Path(spec.directory or "/"))
        return Path(os.path.normpath(base / to)), project_dir, entries

    def deliver() -> PublishResult:
        with open_delivery(destination, files.local, project_dir, access) as delivery:
            delivery.place(entries, add_lineage(run, outputs, entries))
        return build_result(destination, entries, delivery, list_matches(destination, run.patterns, access))

    try:
        destination, project_dir, entries = await run_in_thread(locate)
        fetched = set[str]()
        while True:
            try:
                return await run_in_thread(deliver)
            except ContentNeededError as error:
                # A fetched content is needed again only if it was deleted or damaged at once.
                keys = {entry.key for entry in error.entries}
                if fetched.issuperset(keys):
                    raise
                await files.fetch(error.entries)
                fetched |= keys
    except OSError as error:
        message = f"cannot publish to {to}: {error}"
        if isinstance(error, PermissionError):
            message += f"; give the worker's Unix user (UID {os.geteuid()}) write access to it and to its parent"
        raise TaskFailedError(FailureCause.STAGE, message) from error


async def offer_to_client(to: str, run: Publication, outputs: FileView, task: TaskDirectoryTransfer) -> list[Entry]:
    """Send results and their list to the gateway for the client, which alone has their directory, and return them."""
    entries = await run_in_thread(select_published, outputs, run.patterns)
    await run_in_thread(lambda: keep_result_list(ResultList(to, add_lineage(run, outputs, entries), entries), task))
    await task.commit()  # If the gateway's store is the run's bucket, this already puts the list there.
    await task.files.send_to_gateway([*entries, task.outputs[RESULT_LIST]])
    return entries


def keep_result_list(results: ResultList, task: TaskDirectoryTransfer) -> None:
    """Make a list of results an output of the publish task. This blocks on disk I/O."""
    data = results.to_bytes()
    digest = task.files.local.add_bytes(data)
    task.outputs[RESULT_LIST] = Entry(RESULT_LIST, "file", 0o644, time.time_ns(), len(data), digest)


class BucketPublisher:
    """Publishes to a URL. Its record and backups are in `.warrener/` there, because workers may share nothing else."""

    def __init__(
        self, url: str, bucket: ObjectStoreTransfer, files: TaskDirectoryTransfer, report_wait: WaitReporter
    ) -> None:
        self._url = url.rstrip("/") + "/"
        self._bucket = bucket
        self._files = files
        self._report_wait = report_wait
        self._backup_url = (
            f"{self._url}{STATE_DIR_NAME}/backups/{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(2)}/"
        )
        self._backups: dict[str, str] = {}

    async def publish(self, run: Publication, outputs: FileView, observer: TransferObserver) -> PublishResult:
        """Upload the files that differ, and remove the stale ones. Raises `TaskFailedError` and `OSError`."""
        selected = await run_in_thread(select_published, outputs, run.patterns, has_links=False)
        entries = [entry for entry in selected if entry.kind == "file"]
        run = await run_in_thread(add_lineage, run, outputs, selected)
        async with self._lock():
            saved = await self._read_record()
            record = DeliveryRecord(saved)
            if record.is_unreadable:
                await self._write(f"{_RECORD_NAME}.unreadable-{hashlib.sha256(saved).hexdigest()[:8]}", saved)
            plan = await run_in_thread(record.plan, selected, run, lambda _: True)
            plan = plan._replace(entries=[entry for entry in plan.entries if entry.kind == "file"])
            names = [*(entry.path for entry in plan.entries), *plan.stale]
            digests = zip(names, await self._bucket.compute_checksums(self._url, names), strict=True)
            found = {name: Entry(name, "file", digest=digest) for name, digest in digests if digest is not None}
            changes = [e for e in plan.entries if e.path not in found or found[e.path].digest != e.digest]
            reader = await self._files.check_out(changes)
            removed = [name for name in plan.stale if name in found]

            async def upload(entry: Entry) -> None:
                async with reader.open(entry.path) as source:
                    await self._bucket.store(observer(replace(source, sha256=entry.digest)), self._url + entry.path)

            replaced = (*(entry.path for entry in changes if entry.path in found), *removed)
            foreign = [name for name in replaced if not record.has_written(found[name])]
            own = [name for name in removed if record.has_written(found[name])]
            absent = await run_in_thread(self._list_only_copies, [found[name] for name in own])
            retired = sorted({*own}.intersection([*absent, *plan.orphans]))
            await map_concurrently(self._back_up, [*foreign, *retired], MAX_CONCURRENT_FILES)
            for entry in plan.entries:
                record.begin(entry, found.get(entry.path), run)
            saved = await self._save_record(record, saved) if changes else saved
            await map_concurrently(upload, changes, MAX_CONCURRENT_FILES)
            await self._bucket.delete([self._url + name for name in removed])
            record.finish(plan)
            await self._save_record(record, saved)
        changed = [entry.path for entry in changes]
        others = await self._list_matches(run.patterns, entries)
        moved = {name: self._backups.pop(name) for name in retired}
        return PublishResult(self._url[:-1], entries, changed, removed, self._backups, plan.superseded, others, moved)

    def _list_only_copies(self, files: Sequence[Entry]) -> list[str]:
        return [entry.path for entry in files if not self._files.files.local.has_copy(entry.key)]

    async def _read_record(self) -> bytes:
        if await self._bucket.compute_checksums(self._url, [_RECORD_NAME]) == [None]:
            return b""
        async with self._bucket.open(self._url + _RECORD_NAME) as source:
            return b"".join([chunk async for chunk in source.read(0)])

    async def _save_record(self, record: DeliveryRecord, saved: bytes) -> bytes:
        if (data := await run_in_thread(record.to_bytes)) != saved:
            await self._write(_RECORD_NAME, data)
        return data

    async def _write(self, name: str, data: bytes) -> None:
        async def read(start: int) -> AsyncIterator[bytes]:
            yield data[start:]

        await self._bucket.store(TransferSourceFile(name, read, len(data)), self._url + name)

    @asynccontextmanager
    async def _lock(self) -> AsyncIterator[None]:
        """Keep other publishers out. Credentials that permit no listing get no lock, just as they get no record."""
        name = f"{_LOCKS_DIR}{secrets.token_hex(8)}"
        backoff = Backoff(initial_s=0.2)
        try:
            await self._bucket.has_directory(self._url + _LOCKS_DIR)
        except StorageUnavailableError:
            raise
        except TaskFailedError:
            yield
            return

        async def renew() -> None:
            while True:
                await asyncio.sleep(_LOCK_RENEWAL_S)
                with suppress(TaskFailedError):
                    await self._write(name, b"")

        renewal = None
        try:
            while not await self._try_lock(name):
                self._report_wait(f"waiting: another run is publishing to {self._url}")
                await backoff.wait()
            self._report_wait("")
            renewal = asyncio.create_task(renew())
            yield
        finally:
            await cancel_and_wait(*filter(None, [renewal]))
            with suppress(TaskFailedError):  # The lock also expires.
                await self._bucket.delete([self._url + name])

    async def _try_lock(self, name: str) -> bool:
        await self._write(name, b"")
        times = {file.path: file.mtime_s or 0.0 for file in await self._bucket.list_files(self._url + _LOCKS_DIR)}
        now_s = times.pop(self._url + name, time.time())  # The server's clock.
        is_free = all(now_s - time_s > _LOCK_EXPIRY_S for time_s in times.values())
        with suppress(TaskFailedError):
            await self._bucket.delete([*times] if is_free else [self._url + name])
        return is_free

    async def _back_up(self, name: str) -> None:
        async with self._bucket.open(self._url + name) as source:
            await self._bucket.store(replace(source, sha256=None), self._backup_url + name)
        self._backups[name] = self._backup_url + name

    async def _list_matches(self, patterns: Sequence[str], entries: Sequence[Entry]) -> set[str]:
        found = set[str]()
        for pattern in {*patterns} - {entry.path for entry in entries}:
            with suppress(TaskFailedError):
                files = await self._bucket.list_files(self._url + pattern)
                found.update(file.path.removeprefix(self._url) for file in files)
        return {name for name in found if "/." not in f"/{name}"}

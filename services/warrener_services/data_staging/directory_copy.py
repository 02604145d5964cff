"""Copies a whole directory, or the files that match a pattern, from one transfer to another.

Files are first written to a hidden staging directory. A new directory is then renamed into place as a whole. If the
directory already exists, its files are replaced one by one after all of them have arrived, and its other content is
kept. An object store cannot rename, so its files appear one by one as they arrive.

The name of the staging directory is derived from the task and the manifest. The task's next attempt therefore finds it,
and transfers only what is missing. If the source has changed in the meantime, the transfer starts over.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from warrener.core.backoff import Backoff
from warrener.core.concurrency import map_concurrently
from warrener.files.transfers.base import (
    MAX_RECONNECT_DELAY_S,
    DirectoryCapableTransfer,
    DirectoryManifest,
    DirectoryManifestEntry,
    ObjectStoreTransfer,
    SourceChangedError,
    TransferInterruptedError,
    TransferObserver,
    TransferOwner,
    TransferredFile,
)
from warrener.files.transfers.directory_listing import get_base_dir, join_location
from warrener.files.transfers.receiver import build_no_space_error
from warrener.ssh.connections import LoginRequiredError

MAX_CONCURRENT_FILES: Final = 8
"""The maximum number of files of one directory that are transferred concurrently."""
"""The longest delay between two tries to reach a host that was lost during a transfer."""


async def transfer_directory(
    reader: DirectoryCapableTransfer,
    source: str,
    writer: DirectoryCapableTransfer,
    to: str,
    *,
    owner: TransferOwner,
    expect: Callable[[int], None],
    observer: TransferObserver,
) -> Sequence[TransferredFile]:
    """Transfer the files that `source` matches to the directory `to`.

    If a host becomes unreachable during the transfer, the transfer waits for it and resumes.

    Args:
        reader: The transfer for `source`.
        source: A directory, or a location with wildcards.
        writer: The transfer for `to`.
        to: The destination directory.
        owner: The task to which the staging directory belongs.
        expect: Called at most once, with the number of bytes that will be transferred.
        observer: Wraps each source file, for example to report progress.

    Returns:
        The files, with paths relative to `to`.

    Raises:
        SourceChangedError: If a file has changed since it was listed.
        TaskFailedError: If the transfer fails.
    """
    copy = _DirectoryCopy(reader, await _load_manifest(reader, source), writer, to, owner, observer)
    if isinstance(writer, ObjectStoreTransfer):
        return await copy.run_without_staging(expect)
    await writer.has_directory(to)  # Fail immediately if the host is unreachable from the start.
    backoff = Backoff(max_s=MAX_RECONNECT_DELAY_S)
    while True:
        try:
            return await copy.run(expect)
        except TransferInterruptedError as error:
            if isinstance(error.__cause__, LoginRequiredError):
                raise
            owner.report_wait(f"waiting for a host: {error}")
            await backoff.wait()
            owner.report_wait("")
            expect = _ignore_expected_size


def _ignore_expected_size(_size_bytes: int) -> None:
    """Do nothing. The expected size has already been reported by the first try."""


async def _load_manifest(reader: DirectoryCapableTransfer, source: str) -> DirectoryManifest:
    """Return the list of files that `source` matches. If the source is remote, its host adds their checksums."""
    manifest = await reader.build_manifest(source)
    if not reader.is_remote:
        return manifest
    checksums = await reader.compute_checksums(manifest.directory, [file.path for file in manifest.files])
    files = (replace(file, sha256=checksum or None) for file, checksum in zip(manifest.files, checksums, strict=True))
    return replace(manifest, files=tuple(files))


@dataclass(frozen=True, slots=True)
class _DirectoryCopy:
    """Copies the files of a manifest to the directory `to`."""

    reader: DirectoryCapableTransfer
    manifest: DirectoryManifest
    writer: DirectoryCapableTransfer
    to: str
    owner: TransferOwner
    observer: TransferObserver

    async def run(self, expect: Callable[[int], None]) -> Sequence[TransferredFile]:
        """Copy the files that are still missing into the staging directory, then move them to the destination."""
        exists = await self.writer.has_directory(self.to)
        staging_dir = join_location(self.to if exists else get_base_dir(self.to.rstrip("/")), self._get_staging_name())
        unchanged = await self._find_unchanged_files() if exists else {}
        changed = [file for file in self.manifest.files if file.path not in unchanged]
        staged = await self._find_staged_files(changed, staging_dir)
        missing = [file for file in changed if file.path not in staged]
        expect(sum(file.size_bytes for file in missing))
        if missing:
            await self._check_free_space(missing, staging_dir)
        staged |= await self._stage_files(missing, staging_dir)
        if staged or not exists:
            await self.owner.wait_for_lease()
            await self.writer.commit_directory(staging_dir, self.to, list(staged.values()))
        files = unchanged | staged
        return [files[file.path] for file in self.manifest.files]

    async def run_without_staging(self, expect: Callable[[int], None]) -> Sequence[TransferredFile]:
        """Copy the files that differ from those at the destination directly to their final names."""
        files = await self._find_unchanged_files()
        changed = [file for file in self.manifest.files if file.path not in files]
        expect(sum(file.size_bytes for file in changed))
        files |= await self._stage_files(changed, self.to)
        return [files[file.path] for file in self.manifest.files]

    async def _check_free_space(self, missing: Sequence[DirectoryManifestEntry], staging_dir: str) -> None:
        free_bytes = await self.writer.get_free_bytes(self.to)
        needed_bytes = sum(file.size_bytes for file in missing)
        if free_bytes is None or needed_bytes <= free_bytes:
            return
        for file in missing:
            point = await self.writer.find_resume_point(join_location(staging_dir, file.path), self.owner)
            needed_bytes -= point.size_bytes if point else 0
        if needed_bytes > free_bytes:
            raise build_no_space_error(self.manifest.directory, self.to, free_bytes, needed_bytes)

    def _get_staging_name(self) -> str:
        digest = hashlib.sha256(f"{self.to}\n{self.manifest.directory}\n".encode())
        for file in self.manifest.files:
            digest.update(f"{file.path}\n{file.size_bytes} {file.mtime_s} {file.sha256}{file.version}\n".encode())
        return self.owner.get_partial_name(digest.hexdigest()) + "/"

    async def _find_unchanged_files(self) -> dict[str, TransferredFile]:
        """Return the files that already exist at the destination with identical content."""
        paths = [file.path for file in self.manifest.files]
        checksums = dict(zip(paths, await self.writer.compute_checksums(self.to, paths), strict=True))
        existing = [file for file in self.manifest.files if checksums[file.path]]
        files = await _add_checksums(existing, self.reader, self.manifest.directory)
        return {path: file for path, file in files.items() if file.sha256 == checksums[path]}

    async def _find_staged_files(
        self, files: Sequence[DirectoryManifestEntry], staging_dir: str
    ) -> dict[str, TransferredFile]:
        """Return the files that an interrupted transfer has already copied completely into the staging directory.

        A file counts as complete if it has the size and modification time of its source. It must also have the
        source's checksum if both hosts can compute one, because a power failure may have lost its content.
        """
        if not await self.writer.has_directory(staging_dir):
            return {}
        listed = (await self.writer.build_manifest(staging_dir)).files
        existing = {(file.path, file.size_bytes, file.mtime_s) for file in listed}
        complete = [file for file in files if (file.path, file.size_bytes, file.mtime_s) in existing]
        expected = await _add_checksums(complete, self.reader, self.manifest.directory)
        found = await _add_checksums([replace(file, sha256=None) for file in complete], self.writer, staging_dir)
        return {path: file for path, file in (expected | found).items() if expected.get(path, file) == file}

    async def _stage_files(
        self, files: Sequence[DirectoryManifestEntry], staging_dir: str
    ) -> dict[str, TransferredFile]:
        """Transfer files concurrently. The first failure cancels the other transfers and is raised."""

        async def stage(file: DirectoryManifestEntry) -> TransferredFile:
            await self.owner.wait_for_lease()
            async with self.reader.open(join_location(self.manifest.directory, file.path)) as source:
                has_listed_version = file.version in ("", source.version)
                if (source.size_bytes, source.mtime_s) != (file.size_bytes, file.mtime_s) or not has_listed_version:
                    raise SourceChangedError(source.name)
                expected = replace(source, sha256=file.sha256, owner=self.owner)
                stored = await self.writer.store_staged(self.observer(expected), join_location(staging_dir, file.path))
            return replace(stored, path=file.path)

        return {file.path: file for file in await map_concurrently(stage, files, MAX_CONCURRENT_FILES)}


async def _add_checksums(
    files: Sequence[DirectoryManifestEntry], transfer: DirectoryCapableTransfer, directory: str
) -> dict[str, TransferredFile]:
    """Return the files with their checksums, keyed by path.

    A missing checksum is computed from the file in `directory`. Files that still have none are omitted.
    """
    checksums = {file.path: file.sha256 for file in files}
    unknown = [path for path, checksum in checksums.items() if checksum is None]
    checksums |= dict(zip(unknown, await transfer.compute_checksums(directory, unknown), strict=True))
    return {
        file.path: TransferredFile(file.path, file.size_bytes, checksum)
        for file in files
        if (checksum := checksums[file.path])
    }

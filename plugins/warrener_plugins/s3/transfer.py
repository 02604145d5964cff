"""The transfer for `s3://` URLs.

Workflows use the worker's credentials, so every URL must be below an `s3://` entry of `WARRENER_STAGE_ROOTS`. A single
user's server allows all buckets if there is no such entry. Warrener's own `storage` is never allowed, and is left out
of listings.

Whoever can write to a bucket chooses its keys. A matching key that cannot be a relative path fails the listing, because
a directory must not arrive with files missing.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial
from typing import Final, Self

from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, TargetDownError, TaskFailedError
from warrener.files.patterns import descend
from warrener.files.transfers.base import (
    DirectoryManifest,
    DirectoryManifestEntry,
    ObjectStoreTransfer,
    SensorFileStatus,
    SourceChangedError,
    TransferContext,
    TransferredFile,
    TransferSourceFile,
)
from warrener.files.transfers.directory_listing import MAX_ENTRIES, NoMatchError, get_base_dir
from warrener.fs.project_roots import READ_ONLY_PREFIX, expand_roots
from warrener_plugins.s3.client import (
    PART_BYTES,
    S3AccessError,
    S3Client,
    S3ConflictError,
    S3Error,
    S3MissingBucketError,
    S3Object,
    S3UnavailableError,
    compute_digest,
    split_url,
)

_CONCURRENT_REQUESTS: Final = 8


class S3Transfer(ObjectStoreTransfer):
    """Reads and writes objects for workflows.

    Args:
        client: The client, which the transfer closes.
        roots: The allowed URLs, each optionally prefixed with `ro:`, or `None` to allow all.
        storage: The URL of Warrener's own files, or an empty string.
    """

    def __init__(self, client: S3Client, roots: Sequence[str] | None, storage: str = "") -> None:
        self._client = client
        self._roots = roots
        self._storage = storage

    @classmethod
    def from_context(cls, context: TransferContext) -> Self:
        from warrener.ssh.connections import uses_own_credentials

        settings = context.settings
        roots = [root for root in settings.stage_roots if isinstance(root, str)]
        return cls(S3Client(), None if not roots and uses_own_credentials(settings) else roots, settings.storage)

    @classmethod
    def validate_url(cls, url: str) -> None:
        split_url(url)

    async def close(self) -> None:
        await self._client.close()

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        self._check_access(location)
        found = await self._client.head(location)
        async with AsyncExitStack() as stack:

            def read(start: int) -> AsyncIterator[bytes]:
                chunks = self._read(found, start)
                stack.push_async_callback(chunks.aclose)
                return chunks

            yield TransferSourceFile(
                location, read, found.size_bytes, mtime_s=found.mtime_s, sha256=found.sha256, version=found.etag
            )

    async def _read(self, found: S3Object, start: int) -> AsyncGenerator[bytes]:
        try:
            async with aclosing(self._client.read(found, start)) as chunks:
                async for chunk in chunks:
                    yield chunk
        except S3ConflictError as error:
            raise SourceChangedError(found.url) from error

    async def store(self, source: TransferSourceFile, location: str) -> TransferredFile:
        self._check_access(location, writing=True)
        sha256 = source.sha256
        try:
            if sha256 is None and source.descriptor is not None and (source.size_bytes or 0) > PART_BYTES:
                sha256 = await compute_digest(source.descriptor)
            stored = await self._client.upload(source.read(0), location, size_bytes=source.size_bytes, sha256=sha256)
        except OSError as error:
            raise S3Error(f"cannot stage {source.name} to {location}: {error.strerror or error}") from error
        return TransferredFile(location, *stored)

    async def delete(self, urls: Sequence[str]) -> None:
        for url in urls:
            self._check_access(url, writing=True)
        await self._client.delete(urls)

    async def stat(self, location: str) -> SensorFileStatus | None:
        try:
            files = await self.list_files(location)
        except S3UnavailableError as error:
            raise TargetDownError(str(error)) from error
        if not files:
            return None
        version = hashlib.sha256(repr(files).encode()).hexdigest()
        return SensorFileStatus(files[0].path != location, sum(file.size_bytes for file in files), version)

    async def has_directory(self, directory: str) -> bool:
        self._check_access(directory)
        return await self._has_objects(directory)

    async def explain_missing_bucket(self, directory: str) -> str:
        try:
            await self.has_directory(directory)
        except S3MissingBucketError as error:
            return str(error).removeprefix(f"cannot list {directory}: ")
        return ""

    async def compute_checksums(self, directory: str, paths: Sequence[str]) -> Sequence[str | None]:
        may_read = True

        async def get_checksum(path: str) -> str | None:
            nonlocal may_read
            self._check_access(directory + path)
            try:
                found = await self._client.stat(directory + path) if may_read else None
            except (S3AccessError, S3MissingBucketError):  # Writing may be permitted, or else reports the problem.
                found = None
                may_read = False
            return (found.sha256 or "") if found else None

        return await map_concurrently(get_checksum, paths, _CONCURRENT_REQUESTS)

    async def build_manifest(self, location: str) -> DirectoryManifest:
        directory = get_base_dir(location)
        matches = await self._match(location)
        wanted = [match for match in matches if match.url.endswith("/") == location.endswith("/")]
        files = await self._expand(wanted, location, directory)
        if not files and "*" in location:
            raise NoMatchError(location)
        if not wanted:
            raise S3Error(f"cannot stage {location}: there is no such directory")
        return DirectoryManifest(directory, files)

    async def match(self, pattern: str) -> Sequence[str]:
        return sorted({found.url.removesuffix("/") for found in await self._match(pattern)})

    async def list_files(self, pattern: str) -> Sequence[DirectoryManifestEntry]:
        return await self._expand(await self._match(pattern), pattern, "")

    async def _match(self, pattern: str) -> list[S3Object]:
        """Return the objects and directories that match a pattern. The URL of a directory ends with a slash."""
        self._check_access(pattern)
        if "*" not in pattern:
            return await self._find(pattern)
        base = get_base_dir(pattern)
        budget = iter(range(MAX_ENTRIES))

        async def list_children(place: tuple[str, set[str]]) -> list[tuple[S3Object, set[str]]]:
            directory, patterns = place
            start = min(patterns).partition("/")[0].partition("*")[0] if len(patterns) == 1 else ""
            entries = await self._list(directory + start, pattern, budget, recursive=False)
            children = (entry for entry in entries if entry.url != directory)
            return [(one, descend(patterns, one.url[len(directory) :].removesuffix("/"))) for one in children]

        matches = list[S3Object]()
        level = [(base, {pattern[len(base) :].removesuffix("/")})]
        while level:
            listings = await map_concurrently(list_children, level, _CONCURRENT_REQUESTS)
            found = [(entry, rests) for entries in listings for entry, rests in entries]
            matches += (_validate_key(entry, pattern) for entry, rests in found if "" in rests)
            directories = ((entry, rests) for entry, rests in found if entry.url.endswith("/") and any(rests))
            level = [(_validate_key(entry, pattern).url, rests - {""}) for entry, rests in directories]
        return matches

    async def _find(self, url: str) -> list[S3Object]:
        """Return the object or else the directory at a URL, with credentials that may permit only one of the two."""
        directory = S3Object(url.removesuffix("/") + "/", 0, 0, "")
        found = refusal = None
        try:
            found = await self._client.stat(url) if split_url(url)[1] and url != directory.url else None
        except S3AccessError as error:
            refusal = error
        try:
            if not (found and found.size_bytes) and await self._has_objects(directory.url):
                return [directory]
        except S3AccessError as error:
            refusal = refusal or error
        if found is None and refusal is not None:
            raise refusal
        return [found] if found else []

    async def _has_objects(self, directory: str) -> bool:
        async with aclosing(self._client.list_objects(directory, recursive=False)) as entries:
            return await anext(entries, None) is not None

    async def _expand(self, matches: Sequence[S3Object], pattern: str, base: str) -> tuple[DirectoryManifestEntry, ...]:
        """Return the files at and below some matches, sorted, and with paths that are relative to `base`."""
        list_below = partial(self._list, pattern=pattern, budget=iter(range(MAX_ENTRIES)), recursive=True)
        directories = [match.url for match in matches if match.url.endswith("/")]
        listings = [matches, *await map_concurrently(list_below, directories, _CONCURRENT_REQUESTS)]
        files = {e.url: _validate_key(e, pattern) for entries in listings for e in entries if not e.url.endswith("/")}
        for parent in {url.rpartition("/")[0] for url in files}:
            for ancestor in (parent.rsplit("/", depth)[0] for depth in range(parent.count("/"))):
                # Some tools mark a directory with an empty object of the same name.
                if (file := files.pop(ancestor, None)) and file.size_bytes:
                    raise _build_rejection(pattern, f"{ancestor} is both a file and a directory; rename one of them")
        return tuple(
            DirectoryManifestEntry(url[len(base) :], file.size_bytes, file.mtime_s, version=file.etag)
            for url, file in sorted(files.items())
        )

    async def _list(self, prefix: str, pattern: str, budget: Iterator[int], *, recursive: bool) -> list[S3Object]:
        """List the objects with a prefix. Each takes one item from `budget`, which concurrent listings share."""
        found = []
        async with aclosing(self._client.list_objects(prefix, recursive=recursive)) as entries:
            async for entry in entries:
                if next(budget, None) is None:
                    raise _build_rejection(pattern, f"it has more than {MAX_ENTRIES:,} entries; use a longer prefix")
                if entry.url.startswith(prefix) and not self._is_in_storage(entry.url):
                    found.append(entry)
        return found

    def _is_in_storage(self, url: str) -> bool:
        # Some servers ignore case, or treat a backslash as a separator.
        return bool(self._storage) and _is_within(url.lower().replace("\\", "/"), self._storage.lower())

    def _check_access(self, url: str, *, writing: bool = False) -> None:
        """Reject a URL that is invalid or not allowed. A root has no `*`, so an allowed pattern cannot leave it."""
        try:
            split_url(url)
        except ValueError as error:
            raise _build_rejection("an S3 URL" if "@" in url else ascii(url[:200]), str(error)) from error
        if self._is_in_storage(url):
            raise _build_rejection(url, "it is inside WARRENER_STORAGE, which is for Warrener's own files")
        if self._roots is None:
            return
        usable = (root for root in self._roots if not (writing and root.startswith(READ_ONLY_PREFIX)))
        roots = [root.removeprefix(READ_ONLY_PREFIX) for root in expand_roots(usable)]
        if not any(_is_within(url, root) for root in roots):
            raise _build_rejection(
                url,
                f"it is outside the S3 locations that this worker may {'write' if writing else 'read'} "
                f"({', '.join(roots) or 'none'}); add its bucket or prefix to the worker's WARRENER_STAGE_ROOTS",
            )


def _is_within(url: str, root: str) -> bool:
    return f"{url}/".startswith(f"{root}/")


def _validate_key(entry: S3Object, pattern: str) -> S3Object:
    try:
        split_url(entry.url)
    except ValueError as error:
        reason = f"it contains {entry.url[:200]!a}, but {error}; rename it, or exclude it with a pattern"
        raise _build_rejection(pattern, reason) from error
    return entry


def _build_rejection(url: str, reason: str) -> TaskFailedError:
    return TaskFailedError(FailureCause.REJECTED, f"cannot use {url}: {reason}")

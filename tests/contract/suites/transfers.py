"""The conformance suite for transfers.

Subclass `TransferTestSuite` in a test module, and define the fixture `server`. The suite loads the transfer through its
entry point, so the package must be installed. It skips the tests for writing, directories and sensors if the transfer
does not support them. It needs pytest and pytest-asyncio.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random

import pytest
import pytest_asyncio

from warrener.config.settings import SiteSettings
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.base import (
    DirectoryCapableTransfer,
    ObjectStoreTransfer,
    Transfer,
    TransferOwner,
    TransferSourceFile,
    WritableTransfer,
)
from warrener.files.transfers.registry import TransferRegistry
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import RunId
from warrener_services.data_staging.directory_copy import transfer_directory
from warrener_services.data_staging.transfers.file import DirectoryTransfer

DATA = Random(0).randbytes(300_000)
DIGEST = hashlib.sha256(DATA).hexdigest()
RUN = RunId("0123456789abcdef")
OWNER = TransferOwner("0123456789abcdef")


@dataclass(frozen=True)
class TransferTestLocation:
    """An initially empty location that the transfer under test may access.

    Attributes:
        get_url: Returns the URL for a relative path. It may end with a slash or contain `*`, and needs no quoting.
        put_file: Creates or replaces a file, given its name and its content, without using the transfer.
        settings: The worker settings that allow the access, by field name, such as `stage_hosts`.
        forbidden_url: A URL that the transfer must reject, because the operator has not allowed it.
    """

    get_url: Callable[[str], str]
    put_file: Callable[[str, bytes], object]
    settings: Mapping[str, object] = field(default_factory=dict)
    forbidden_url: str | None = None

    def add(self, name: str, data: bytes) -> str:
        """Create or replace a file, and return its URL."""
        self.put_file(name, data)
        return self.get_url(name)


def make_source(data: bytes, sha256: str | None = None) -> TransferSourceFile:
    """Return a source file with this content, which announces the checksum `sha256`."""

    async def read(start: int) -> AsyncIterator[bytes]:
        yield data[start:]

    return TransferSourceFile("data", read, len(data), mtime_s=1_700_000_000, sha256=sha256)


async def read_file(transfer: Transfer, url: str) -> bytes:
    """Return the content of a file."""
    async with transfer.open(url) as source:
        return b"".join([chunk async for chunk in source.read(0)])


@pytest.mark.asyncio
class TransferTestSuite:
    """The tests that every transfer must pass."""

    @pytest.fixture
    def server(self) -> TransferTestLocation:
        """Provide the location to test against. Every subclass must override this fixture."""
        raise NotImplementedError

    @pytest.fixture
    def site(self, tmp_path: Path) -> SiteLayout:
        """Provide the worker's site."""
        return SiteLayout("local", tmp_path / "state/site")

    @pytest.fixture
    def run_dir(self, site: SiteLayout) -> Path:
        """Provide the directory into which the tests copy files."""
        site.get_run_dir(RUN).mkdir(parents=True)
        return site.get_run_dir(RUN)

    @pytest.fixture
    def run_files(self, site: SiteLayout, run_dir: Path) -> DirectoryTransfer:
        """Provide the object that reads and writes files in that directory."""
        return DirectoryTransfer(site.runs_dir, run_dir)

    @pytest_asyncio.fixture
    async def transfer(self, server: TransferTestLocation, site: SiteLayout) -> AsyncIterator[Transfer]:
        """Provide the transfer for the server's scheme, created as a worker creates it."""
        settings = SiteSettings.model_validate({"state": site.root.parent, **server.settings})
        async with TransferRegistry(settings) as transfers:
            yield transfers.get_for_url(server.get_url("data"))

    @pytest.fixture
    def writer(self, transfer: Transfer) -> WritableTransfer:
        """Provide the transfer if it can write."""
        if not isinstance(transfer, WritableTransfer):
            pytest.skip("the transfer is read-only")
        return transfer

    @pytest.fixture
    def directories(self, transfer: Transfer) -> DirectoryCapableTransfer:
        """Provide the transfer if it supports directories."""
        if not isinstance(transfer, DirectoryCapableTransfer):
            pytest.skip("the transfer supports only single files")
        return transfer

    async def test_valid_url_passes_validation(self, transfer: Transfer, server: TransferTestLocation) -> None:
        type(transfer).validate_url(server.get_url("data.bin"))

    @pytest.mark.parametrize("data", [DATA, b""], ids=["large", "empty"])
    async def test_file_is_copied_into_run_directory(
        self,
        transfer: Transfer,
        server: TransferTestLocation,
        run_files: DirectoryTransfer,
        run_dir: Path,
        data: bytes,
    ) -> None:
        async with transfer.open(server.add("data.bin", data)) as source:
            assert source.size_bytes in (None, len(data))
            copied = await run_files.store(source, "in/data.bin")
        assert (run_dir / "in/data.bin").read_bytes() == data
        assert (copied.size_bytes, copied.sha256) == (len(data), hashlib.sha256(data).hexdigest())

    async def test_changed_file_is_read_again(self, transfer: Transfer, server: TransferTestLocation) -> None:
        for data in (b"old", b"new"):
            assert await read_file(transfer, server.add("data", data)) == data

    async def test_seekable_file_can_be_read_from_any_offset(
        self, transfer: Transfer, server: TransferTestLocation
    ) -> None:
        async with transfer.open(server.add("data", DATA)) as source:
            for start in (100_001, 0, len(DATA)) if source.seekable else (0,):
                assert b"".join([chunk async for chunk in source.read(start)]) == DATA[start:]

    async def test_file_can_be_closed_without_reading_it(
        self, transfer: Transfer, server: TransferTestLocation
    ) -> None:
        async with transfer.open(server.add("data", DATA)):
            pass
        assert await read_file(transfer, server.get_url("data")) == DATA

    async def test_files_can_be_read_concurrently(self, transfer: Transfer, server: TransferTestLocation) -> None:
        urls = [server.add(f"data{start}", DATA[start:]) for start in range(4)]
        assert await asyncio.gather(*(read_file(transfer, url) for url in urls)) == [DATA[start:] for start in range(4)]

    async def test_opening_missing_file_fails_and_names_it(
        self, transfer: Transfer, server: TransferTestLocation
    ) -> None:
        server.put_file("other", b"other")
        with pytest.raises(TaskFailedError, match="nowhere") as failed:
            async with transfer.open(server.get_url("nowhere")):
                pass
        assert failed.value.cause is FailureCause.STAGE

    async def test_forbidden_url_is_rejected(self, transfer: Transfer, server: TransferTestLocation) -> None:
        if server.forbidden_url is None:
            pytest.skip("the server has no forbidden URL")
        with pytest.raises(TaskFailedError) as failed:
            await read_file(transfer, server.forbidden_url)
        assert failed.value.cause is FailureCause.REJECTED
        if isinstance(transfer, WritableTransfer):
            with pytest.raises(TaskFailedError) as failed:
                await transfer.store(make_source(b"data"), server.forbidden_url)
            assert failed.value.cause is FailureCause.REJECTED

    async def test_status_reflects_creation_and_changes(self, transfer: Transfer, server: TransferTestLocation) -> None:
        if type(transfer).stat is Transfer.stat:
            pytest.skip("the transfer does not support sensors")
        assert await transfer.stat(server.get_url("data")) is None
        for data in (b"short", DATA):
            status = await transfer.stat(server.add("data", data))
            assert status is not None
            assert (status.is_directory, status.size_bytes) == (False, len(data))
            assert await transfer.stat(server.get_url("data")) == status

    async def test_stored_file_replaces_old_one(self, writer: WritableTransfer, server: TransferTestLocation) -> None:
        url = server.get_url("new/directory/result")
        await writer.store(make_source(b"old"), url)
        stored = await writer.store(make_source(DATA), url)
        assert (stored.size_bytes, stored.sha256) == (len(DATA), DIGEST)
        assert await read_file(writer, url) == DATA

    async def test_file_with_wrong_checksum_is_not_stored(
        self, writer: WritableTransfer, server: TransferTestLocation
    ) -> None:
        url = server.add("data", b"old")
        with pytest.raises(TaskFailedError, match=DIGEST) as failed:
            await writer.store(make_source(b"other", DIGEST), url)
        assert failed.value.cause is FailureCause.STAGE
        assert await read_file(writer, url) == b"old"

    async def test_truncated_file_is_not_stored(self, writer: WritableTransfer, server: TransferTestLocation) -> None:
        url = server.add("data", b"old")
        with pytest.raises(TaskFailedError):
            await writer.store(replace(make_source(b"half"), size_bytes=8), url)
        assert await read_file(writer, url) == b"old"

    async def test_cancelled_store_keeps_old_file(self, writer: WritableTransfer, server: TransferTestLocation) -> None:
        url, stalled = server.add("data", b"old"), asyncio.Event()

        async def read(_start: int) -> AsyncIterator[bytes]:
            yield b"half"
            stalled.set()
            await asyncio.Event().wait()

        async with asyncio.TaskGroup() as group:
            storing = group.create_task(writer.store(TransferSourceFile("data", read, 8), url))
            await stalled.wait()
            storing.cancel()
        assert await read_file(writer, url) == b"old"

    async def test_only_equal_destinations_are_normalized_to_same_text(
        self, writer: WritableTransfer, server: TransferTestLocation
    ) -> None:
        directory, first, second = (writer.normalize_destination(server.get_url(path)) for path in ("d/", "d/a", "d/b"))
        assert (first, second) == (f"{directory}/a", f"{directory}/b")

    async def test_manifest_lists_files_with_sizes_and_checksums(
        self, directories: DirectoryCapableTransfer, server: TransferTestLocation
    ) -> None:
        for name, data in {"a.bin": DATA, "deep/b.txt": b"b"}.items():
            await directories.store(make_source(data), server.get_url(f"set/{name}"))
        manifest = await directories.build_manifest(server.get_url("set/"))
        assert {file.path: file.size_bytes for file in manifest.files} == {"a.bin": len(DATA), "deep/b.txt": 1}
        matching = await directories.build_manifest(server.get_url("set/*.bin"))
        assert [file.path for file in matching.files] == ["a.bin"]
        missing, checksum = await directories.compute_checksums(manifest.directory, ["missing", "a.bin"])
        assert missing is None
        assert checksum in (None, "", DIGEST)

    async def test_commit_renames_or_merges_staged_files(
        self, directories: DirectoryCapableTransfer, server: TransferTestLocation
    ) -> None:
        if isinstance(directories, ObjectStoreTransfer):
            pytest.skip("an object store has no staging directories")
        staging_dir, directory = server.get_url(".staging/"), server.get_url("set/")
        assert not await directories.has_directory(directory)
        for name in ("first", "second"):
            staged = await directories.store_staged(make_source(DATA), staging_dir + name)
            await directories.commit_directory(staging_dir, directory, [replace(staged, path=name)])
            assert await directories.has_directory(directory)
            assert not await directories.has_directory(staging_dir)
        assert sorted(file.path for file in (await directories.build_manifest(directory)).files) == ["first", "second"]

    async def test_directory_is_copied_out_and_back(
        self,
        directories: DirectoryCapableTransfer,
        server: TransferTestLocation,
        run_files: DirectoryTransfer,
        run_dir: Path,
    ) -> None:
        files, url = {"a": DATA, "deep/b": b""}, server.get_url("copy/")
        for name, data in files.items():
            await run_files.store(make_source(data), f"out/{name}")
        for copy in ((run_files, "out/", directories, url), (directories, url, run_files, "back/")):
            await transfer_directory(*copy, owner=OWNER, expect=lambda _: None, observer=lambda source: source)
        assert {name: (run_dir / "back" / name).read_bytes() for name in files} == files

    async def test_objects_are_matched_and_their_versions_follow_their_content(
        self, transfer: Transfer, server: TransferTestLocation
    ) -> None:
        if not isinstance(transfer, ObjectStoreTransfer):
            pytest.skip("the transfer is not for an object store")
        urls = [server.add(name, b"old") for name in ("set/a", "set/b/c", "set/.hidden", "set2/d")]
        assert list(await transfer.match(server.get_url("set/*"))) == [urls[0], server.get_url("set/b")]
        assert not await transfer.list_files(server.get_url("se"))
        before = await transfer.list_files(server.get_url("set/*"))
        assert [file.path for file in before] == urls[:2]
        server.put_file("set/a", b"new")
        changed, unchanged = await transfer.list_files(server.get_url("set/*"))
        assert (changed.version != before[0].version, unchanged) == (True, before[1])
        async with transfer.open(urls[0]) as source:
            assert (source.version, source.mtime_s) == (changed.version, changed.mtime_s)

    async def test_free_space_is_reported_for_directory_that_does_not_exist_yet(
        self, directories: DirectoryCapableTransfer, server: TransferTestLocation
    ) -> None:
        free_bytes = await directories.get_free_bytes(server.get_url("not/there/"))
        assert free_bytes is None or free_bytes > len(DATA)

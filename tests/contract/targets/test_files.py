"""Target contract: file transfers for targets that share no file system with the worker (`RemoteFileStore`)."""

from __future__ import annotations

import tempfile
from hashlib import sha256
from pathlib import Path

import pytest

from warrener.fs.job_files import JobFile
from warrener.targets.base import RemoteFileStore, Target

DATA = b"carrots\n" * 50_000
FILE = JobFile("data", "file", 0o644, len(DATA), sha256(DATA).hexdigest())


@pytest.fixture
def remote_store(target: Target) -> RemoteFileStore:
    if not isinstance(target, RemoteFileStore):
        pytest.skip("its jobs see the files of the worker's host")
    return target


async def put(remote_store: RemoteFileStore, directory: Path, data: bytes) -> None:
    with tempfile.TemporaryFile(buffering=0) as file:
        file.write(data)
        await remote_store.upload(directory, FILE, file.fileno(), lambda _: None)


async def test_file_is_uploaded_once_and_downloaded_unchanged(remote_store: RemoteFileStore, tmp_path: Path) -> None:
    first, second = tmp_path / "first/files", tmp_path / "second/files"
    assert set(await remote_store.fill_from_cache(first, [FILE])) == {FILE.sha256}
    await put(remote_store, first, DATA)
    for directory in (first, second):
        assert not await remote_store.fill_from_cache(directory, [FILE])
        assert list(await remote_store.cache_outputs(directory, [FILE.name])) == [FILE]
        assert b"".join([piece async for piece in remote_store.download(directory, FILE)]) == DATA


async def test_upload_fails_if_file_changed_after_hashing(remote_store: RemoteFileStore, tmp_path: Path) -> None:
    directory = tmp_path / "first/files"
    with pytest.raises(OSError, match="modified during the transfer"):
        await put(remote_store, directory, DATA.upper())
    assert set(await remote_store.fill_from_cache(directory, [FILE])) == {FILE.sha256}

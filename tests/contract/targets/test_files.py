"""What a target promises whose jobs do not see the files of the worker's host; see `Elsewhere`."""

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


async def test_a_file_travels_there_once_and_comes_back_the_same(remote_store: RemoteFileStore, tmp_path: Path) -> None:
    first, second = tmp_path / "first/files", tmp_path / "second/files"
    assert set(await remote_store.fill_from_cache(first, [FILE])) == {FILE.sha256}
    await put(remote_store, first, DATA)
    for directory in (first, second):
        assert not await remote_store.fill_from_cache(directory, [FILE])
        assert list(await remote_store.cache_outputs(directory, [FILE.name])) == [FILE]
        assert b"".join([piece async for piece in remote_store.download(directory, FILE)]) == DATA


async def test_a_file_that_has_changed_meanwhile_does_not_arrive(remote_store: RemoteFileStore, tmp_path: Path) -> None:
    directory = tmp_path / "first/files"
    with pytest.raises(OSError, match="has changed meanwhile"):
        await put(remote_store, directory, DATA.upper())
    assert set(await remote_store.fill_from_cache(directory, [FILE])) == {FILE.sha256}

"""What a target promises whose jobs do not see the files of the worker's host; see `Elsewhere`."""

from __future__ import annotations

import tempfile
from hashlib import sha256
from pathlib import Path

import pytest

from warrener.targets.base import Elsewhere, JobFile, Target

DATA = b"carrots\n" * 50_000
FILE = JobFile("data", "file", 0o644, len(DATA), sha256(DATA).hexdigest())


@pytest.fixture
def elsewhere(target: Target) -> Elsewhere:
    if not isinstance(target, Elsewhere):
        pytest.skip("its jobs see the files of the worker's host")
    return target


async def put(elsewhere: Elsewhere, folder: Path, data: bytes) -> None:
    with tempfile.TemporaryFile(buffering=0) as file:
        file.write(data)
        await elsewhere.put(folder, FILE, file.fileno(), lambda _: None)


async def test_a_file_travels_there_once_and_comes_back_the_same(elsewhere: Elsewhere, tmp_path: Path) -> None:
    first, second = tmp_path / "first/files", tmp_path / "second/files"
    assert set(await elsewhere.fill(first, [FILE])) == {FILE.sha256}
    await put(elsewhere, first, DATA)
    for folder in (first, second):
        assert not await elsewhere.fill(folder, [FILE])
        assert list(await elsewhere.keep(folder, [FILE.name])) == [FILE]
        assert b"".join([piece async for piece in elsewhere.get(folder, FILE)]) == DATA


async def test_a_file_that_has_changed_meanwhile_does_not_arrive(elsewhere: Elsewhere, tmp_path: Path) -> None:
    folder = tmp_path / "first/files"
    with pytest.raises(OSError, match="has changed meanwhile"):
        await put(elsewhere, folder, DATA.upper())
    assert set(await elsewhere.fill(folder, [FILE])) == {FILE.sha256}

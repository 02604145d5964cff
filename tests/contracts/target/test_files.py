"""What a target promises whose jobs do not see the files of the worker's host; see `Elsewhere`."""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path

import pytest

from warrener.target import Elsewhere, JobFile, Target

DATA = b"carrots\n" * 50_000
FILE = JobFile("data", "file", 0o644, len(DATA), sha256(DATA).hexdigest())


@pytest.fixture
def elsewhere(target: Target) -> Elsewhere:
    if not isinstance(target, Elsewhere):
        pytest.skip("its jobs see the files of the worker's host")
    return target


async def put(elsewhere: Elsewhere, run: Path, data: bytes) -> None:
    here = run.with_name("here")
    here.write_bytes(data)
    with here.open("rb") as file:
        await elsewhere.put(run, FILE, file.fileno())


async def test_a_file_travels_there_once_and_comes_back_the_same(elsewhere: Elsewhere, tmp_path: Path) -> None:
    run = tmp_path / "run"
    assert set(await elsewhere.fill(run, tmp_path / "first", [FILE])) == {FILE.sha256}
    await put(elsewhere, run, DATA)
    for folder in (tmp_path / "first", tmp_path / "second"):
        assert not await elsewhere.fill(run, folder, [FILE])
        assert list(await elsewhere.keep(run, folder, [FILE.name])) == [FILE]
        assert b"".join([piece async for piece in elsewhere.get(folder, FILE)]) == DATA


async def test_a_file_that_has_changed_meanwhile_does_not_arrive(elsewhere: Elsewhere, tmp_path: Path) -> None:
    run = tmp_path / "run"
    with pytest.raises(OSError):
        await put(elsewhere, run, DATA.upper())
    assert set(await elsewhere.fill(run, tmp_path / "first", [FILE])) == {FILE.sha256}

"""Tests for the spool directory in which a worker stores its reports."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from tests.support.worker_harness import make_spooled_report
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.worker.persistence.spool import DirectoryWorkerStorage


async def test_spool_directory_is_accessible_only_to_owner(tmp_path: Path) -> None:
    await DirectoryWorkerStorage(tmp_path / "spool" / "w1").put([make_spooled_report(0)])
    assert (tmp_path / "spool" / "w1").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("content", [b"", b"{", b'{"worker":"w1"}', b"\x00" * 4096, b"\xff\xfe"])
async def test_corrupt_file_is_quarantined_and_others_are_loaded(tmp_path: Path, content: bytes) -> None:
    spool = DirectoryWorkerStorage(tmp_path)
    await spool.put([make_spooled_report(0), make_spooled_report(1)])
    broken = min(tmp_path.glob("*.json"))
    broken.write_bytes(content)
    assert list(await spool.load()) == [make_spooled_report(1)]
    assert (tmp_path / "bad" / broken.name).read_bytes() == content
    assert list(await spool.load()) == [make_spooled_report(1)]


async def test_file_with_unexpected_name_is_quarantined(tmp_path: Path) -> None:
    spool = DirectoryWorkerStorage(tmp_path)
    await spool.put([make_spooled_report(0)])
    next(tmp_path.glob("*.json")).rename(tmp_path / "other.json")
    assert list(await spool.load()) == []
    assert (tmp_path / "bad" / "other.json").exists()


async def test_draft_file_left_by_crash_is_removed(tmp_path: Path) -> None:
    (tmp_path / ".x.json.draft").write_bytes(b"half")
    assert list(await DirectoryWorkerStorage(tmp_path).load()) == []
    assert not list(tmp_path.iterdir())


async def test_special_files_in_spool_do_not_block_it(tmp_path: Path) -> None:
    """A job could leave a FIFO that nobody reads or writes, or a directory in place of a file."""
    instance = EndedWorkerInstance(
        run=make_spooled_report(0).report.run, n=0, attempt=1, instance_id="b", token="0" * 32
    )  # type: ignore[arg-type]
    spool = DirectoryWorkerStorage(tmp_path)
    await spool.put([make_spooled_report(0), make_spooled_report(1)])
    for directory in ("limit", "instances"):
        (tmp_path / directory).mkdir()
    for name in ("x.json", f".{min(tmp_path.glob('*.json')).name}.draft", "limit/limit.draft", "instances/.b.draft"):
        os.mkfifo(tmp_path / name)
    for name in (".y.json.draft", "limit/limit.json", "instances/c.json"):
        (tmp_path / name).mkdir()
    async with asyncio.timeout(10):
        assert await spool.load_limit() is None
        assert list(await spool.list_instances()) == []
        await spool.put([make_spooled_report(0)])
        await spool.save_instance(instance)
        assert list(await spool.list_instances()) == [instance]
        assert list(await spool.load()) == [make_spooled_report(0), make_spooled_report(1)]

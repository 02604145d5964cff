"""Tests for the spool directory in which a worker stores its reports."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.spool import read_journal
from tests.support.worker_harness import make_spooled_report
from warrener.worker.persistence.record_file import RecordFile
from warrener.worker.persistence.spool import JOURNAL_FILE, WorkerStorage


async def test_spool_directory_is_accessible_only_to_owner(tmp_path: Path) -> None:
    await WorkerStorage(tmp_path / "spool" / "w1").put([make_spooled_report(0)])
    assert (tmp_path / "spool" / "w1").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("content", [b"{", b'{"worker":"w1"}', b"\x00" * 40, b"\xff\xfe"])
async def test_unreadable_entry_is_kept_and_others_are_loaded(tmp_path: Path, content: bytes) -> None:
    RecordFile(tmp_path / JOURNAL_FILE).write({"report/x": content}, sync=False)
    report = make_spooled_report(1, "two\nlines")
    await WorkerStorage(tmp_path).put([report])
    assert list(await WorkerStorage(tmp_path).load()) == [report]
    assert read_journal(tmp_path / JOURNAL_FILE)["report/x"] == content

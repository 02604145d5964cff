"""Tests for the complete job logs that are stored at a site."""

from __future__ import annotations

import os
from datetime import timedelta

import pytest

from warrener.model.ids import AttemptRef, RunId
from warrener.sdk.redaction import SecretRedactor
from warrener.targets.base import JobOutputChunk
from warrener_services.job_submission.attempts import logs as whole_logs
from warrener_services.job_submission.attempts.logs import FullLogStore

MINUTE = timedelta(minutes=1)
REF = AttemptRef(RunId("0123456789abcdef"), 2, 1)


class FakeOutputReader:
    """An output reader that returns the given chunks, one per call."""

    def __init__(self, *pieces: JobOutputChunk) -> None:
        self._pieces = list(pieces)

    def read(self, maximum):
        return [self._pieces.pop(0)] if self._pieces else []


def read_all_pages(logs: FullLogStore, ref=REF) -> list[tuple[str, str]]:
    found, start = [], 0
    while start is not None:
        page = logs.read_page(ref, start)
        assert sum(len(piece.text) for piece in page.chunks) <= 128 * 1024
        found += [(piece.stream, piece.text) for piece in page.chunks]
        start = page.next
    return found


def test_log_is_read_in_ordered_pages_with_secrets_redacted(tmp_path):
    logs = FullLogStore(tmp_path / "printed", lambda: MINUTE)
    big = "ä" * 300_000
    record = FakeOutputReader(
        JobOutputChunk("stdout", b"the cana"),
        JobOutputChunk("stderr", b"x\xff"),
        JobOutputChunk("stdout", b"ry\n"),
        JobOutputChunk("stdout", b"", 1234),
        JobOutputChunk("stdout", big.encode()),
        JobOutputChunk("stderr", b"end"),
    )
    logs.save(REF, record, SecretRedactor(["canary"]))
    found = read_all_pages(logs)
    assert found[:4] == [
        ("stdout", "the "),
        ("stderr", "x\ufffd"),
        ("stdout", "***\n"),
        ("stdout", "\n[1,234 bytes are missing here]\n"),
    ]
    assert "".join(text for _, text in found[4:-1]) == big
    assert found[-1] == ("stderr", "end")


def test_attempt_without_saved_log_has_no_page(tmp_path):
    logs = FullLogStore(tmp_path / "printed", lambda: MINUTE)
    assert logs.read_page(REF, 0) is None
    logs.save(REF, FakeOutputReader(JobOutputChunk("stdout", b"x")), SecretRedactor([]))
    assert logs.read_page(AttemptRef(REF.run, 2, 2), 0) is None


@pytest.mark.parametrize("start", [1, 3, 2**40])
def test_invalid_offset_returns_no_data(tmp_path, start):
    logs = FullLogStore(tmp_path / "printed", lambda: MINUTE)
    logs.save(REF, FakeOutputReader(JobOutputChunk("stdout", b"x" * 10)), SecretRedactor([]))
    page = logs.read_page(REF, start)
    assert page is None or (page.chunks, page.next) == ([], None)


def test_expired_logs_and_oldest_logs_over_size_limit_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(whole_logs, "MAX_TOTAL_LOG_BYTES", 2500)
    logs = FullLogStore(tmp_path / "printed", lambda: MINUTE)
    refs = [AttemptRef(REF.run, n, 1) for n in range(5)]
    for age_s, ref in zip((90, 30, 20, 10, 0), refs, strict=True):
        logs.save(ref, FakeOutputReader(JobOutputChunk("stdout", b"x" * 1000)), SecretRedactor([]))
        path = tmp_path / "printed" / ref.file_name
        os.utime(path, (path.stat().st_mtime - age_s,) * 2)
    logs.save(refs[4], FakeOutputReader(JobOutputChunk("stdout", b"x" * 1000)), SecretRedactor([]))
    assert [logs.read_page(ref, 0) is not None for ref in refs] == [False, False, False, True, True]


def test_directory_created_by_job_does_not_prevent_cleanup(tmp_path):
    old = tmp_path / "printed" / "old"
    (tmp_path / "printed" / "folder").mkdir(parents=True)
    old.touch()
    os.utime(tmp_path / "printed" / "folder", (200, 200))
    os.utime(old, (100, 100))
    FullLogStore(tmp_path / "printed", lambda: MINUTE).save(REF, FakeOutputReader(), SecretRedactor([]))
    assert not old.exists()


@pytest.mark.usefixtures("wrong_clock")
def test_retention_can_change_at_runtime(tmp_path):
    stored = [2 * MINUTE]
    logs, later = FullLogStore(tmp_path / "printed", lambda: stored[0]), REF._replace(attempt=2)
    logs.save(REF, FakeOutputReader(JobOutputChunk("stdout", b"x")), SecretRedactor([]))
    (path,) = (tmp_path / "printed").iterdir()
    os.utime(path, (path.stat().st_mtime - 90,) * 2)
    logs.save(later, FakeOutputReader(JobOutputChunk("stdout", b"x")), SecretRedactor([]))
    assert logs.read_page(REF, 0) is not None
    stored[0] = MINUTE
    logs.save(later, FakeOutputReader(JobOutputChunk("stdout", b"x")), SecretRedactor([]))
    assert logs.read_page(REF, 0) is None


def test_endless_empty_chunks_stop_at_size_limit(tmp_path, monkeypatch):
    class Endless:
        def read(self, maximum):
            return [JobOutputChunk("stdout", b"", 1)]

    monkeypatch.setattr(whole_logs, "MAX_LOG_BYTES", 1_000)
    logs = FullLogStore(tmp_path / "printed", lambda: MINUTE)
    logs.save(REF, Endless(), SecretRedactor([]))
    assert len(read_all_pages(logs)) == 20

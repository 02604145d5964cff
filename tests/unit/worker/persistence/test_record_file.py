"""The journal keeps every completed write through crashes, power failures, disk errors and damage to other records."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.spool import read_journal
from warrener.worker.persistence import record_file as journal_module
from warrener.worker.persistence.record_file import RecordFile

KEYS = "abc"


class Killed(BaseException):
    """Stands for kill -9."""


class FaultyDisk:
    """Makes one system call fail, and tracks what a power failure would leave of a file."""

    def __init__(self, path: Path, patch: pytest.MonkeyPatch) -> None:
        self.path, self.calls_until_fault, self.syncs = path, -1, 0
        self.fault: BaseException = Killed()
        self._synced: dict[int, bytes] = {}
        self._synced_inode = 0
        for name, call in {"write": self._write, "fsync": self._sync, "fdatasync": self._sync}.items():
            patch.setattr(os, name, partial(call, getattr(os, name)))
        patch.setattr(os, "rename", partial(self._rename, os.rename))

    def _is_faulty(self) -> bool:
        self.calls_until_fault -= 1
        return self.calls_until_fault == -1

    def _write(self, write: Callable[..., int], descriptor: int, data: bytes) -> int:
        if self._is_faulty():
            write(descriptor, data[: len(data) * 2 // 3])
            raise self.fault
        return write(descriptor, data[:25])

    def _rename(self, rename: Callable[..., None], *args: Any, **kwargs: Any) -> None:
        if self._is_faulty():
            raise self.fault
        rename(*args, **kwargs)

    def _sync(self, _: object, descriptor: int) -> None:
        self.syncs += 1
        status, file = os.fstat(descriptor), Path(f"/proc/self/fd/{descriptor}")
        if self._is_faulty():
            if stat.S_ISREG(status.st_mode) and isinstance(self.fault, OSError):  # The kernel drops the new data.
                file.write_bytes(self._synced.get(status.st_ino, b"").ljust(status.st_size, b"\0"))
            raise self.fault
        if stat.S_ISDIR(status.st_mode):
            self._synced_inode = self.path.stat().st_ino
            return
        self._synced[status.st_ino] = file.read_bytes()
        with suppress(FileExistsError):  # The link prevents the reuse of the inode number.
            os.link(file.resolve(), self.path.with_name(str(status.st_ino)))

    def read_after_power_failure(self) -> dict[str, bytes]:
        copy = self.path.with_name("copy")
        copy.write_bytes(self._synced.get(self._synced_inode, b""))
        return read_journal(copy)


WRITES = st.tuples(
    st.dictionaries(st.sampled_from(KEYS), st.booleans(), min_size=1),
    st.booleans(),
    st.just(-1) | st.integers(0, 5),
    st.sampled_from([Killed, partial(OSError, errno.ENOSPC, "No space left on device")]),
)


@given(st.lists(WRITES, min_size=5, max_size=20), st.sampled_from([0, 50, 10_000]))
def test_completed_writes_survive_any_sequence_of_faults(writes, compaction_bytes):
    with TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setattr(journal_module, "COMPACTION_BYTES", compaction_bytes)
        path = Path(directory, "journal")
        disk, journal = FaultyDisk(path, patch), RecordFile(path)
        allowed = {key: {b""} for key in KEYS}  # The last synced value, and all later ones.
        for number, (keys, sync, calls_until_fault, fault) in enumerate(writes):
            disk.calls_until_fault, disk.fault = calls_until_fault, fault()
            changes = {key: b"value %d" % number if is_set else b"" for key, is_set in keys.items()}
            for key, value in changes.items():
                allowed[key].add(value)
            try:
                journal.write(changes, sync=sync)
            except Killed:
                journal = RecordFile(path)
            except OSError:
                assert calls_until_fault >= 0
            else:
                assert read_journal(path) == journal.read()
                assert {key: journal.read().get(key, b"") for key in changes} == changes
                allowed |= {key: {value} for key, value in changes.items() if sync}
            for found in (read_journal(path), disk.read_after_power_failure()):
                assert all(found.get(key, b"") in allowed[key] for key in KEYS)


def test_file_cut_at_any_byte_keeps_whole_records_and_accepts_more(tmp_path):
    path, entries = tmp_path / "journal", dict.fromkeys(KEYS, b"some \r value")
    RecordFile(path).write(entries, sync=True)
    content = path.read_bytes()
    for size in range(len(content)):
        path.write_bytes(content[:size])
        RecordFile(path).write({"new": b"1"}, sync=False)
        whole = KEYS[: content[:size].count(b"\n")]
        assert read_journal(path) == {key: entries[key] for key in whole} | {"new": b"1"}


def test_any_corrupt_byte_loses_only_adjacent_records(tmp_path):
    path, entries = tmp_path / "journal", dict.fromkeys(KEYS, b"value")
    RecordFile(path).write(entries, sync=True)
    content = path.read_bytes()
    for at, byte in enumerate(content):
        path.write_bytes(content[:at] + bytes([byte ^ 1]) + content[at + 1 :])
        found = read_journal(path)
        assert found.items() < entries.items()
        assert len(found) >= len(entries) - (2 if byte == ord("\n") else 1)


def test_changes_share_one_sync(tmp_path, monkeypatch):
    journal = RecordFile(tmp_path / "journal")
    journal.write({}, sync=True)
    disk = FaultyDisk(tmp_path / "journal", monkeypatch)
    journal.write({str(n): b"value" for n in range(100)}, sync=True)
    journal.write({str(n): b"" for n in range(100)}, sync=False)
    assert disk.syncs == 1


def test_file_size_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(journal_module, "COMPACTION_BYTES", 1000)
    journal = RecordFile(path := tmp_path / "journal")
    for n in range(300):
        journal.write({str(n): b"value", str(n - 1): b""}, sync=False)
        assert path.stat().st_size < 1100
    assert read_journal(path) == {"299": b"value"}


def test_unfinished_rewrite_is_removed(tmp_path):
    (tmp_path / ".0123.warrener-new").write_bytes(b"half")
    assert RecordFile(tmp_path / "journal").read() == {}
    assert not list(tmp_path.iterdir())


def create_huge_file(path: Path) -> None:
    path.touch()
    os.truncate(path, 100 * 1024**3)


@pytest.mark.parametrize("replace", [os.mkfifo, os.mkdir, partial(os.symlink, "/dev/zero"), create_huge_file, str])
def test_file_that_job_replaced_is_restored(tmp_path, replace):
    journal = RecordFile(path := tmp_path / "journal")
    journal.write({"a": b"1"}, sync=True)
    path.unlink()
    replace(path)
    assert read_journal(path) == {}
    journal.write({"b": b"2"}, sync=True)
    assert read_journal(path) == {"a": b"1", "b": b"2"}


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EIO, errno.ESTALE, errno.EACCES])
def test_file_that_cannot_be_read_is_not_overwritten(tmp_path, number):
    def fail(_):
        raise OSError(number, os.strerror(number))

    RecordFile(path := tmp_path / "journal").write({"a": b"1"}, sync=True)
    journal = RecordFile(path)
    with pytest.MonkeyPatch.context() as patch, suppress(OSError):
        patch.setattr(journal_module, "open_regular_file", fail)
        journal.read()
    journal.write({"b": b"2"}, sync=True)
    if number in (errno.EIO, errno.EACCES):  # These errors may last, and must not keep the worker from starting.
        assert [read_journal(kept) for kept in tmp_path.glob("journal.*")] == [{"a": b"1"}]
    else:
        assert read_journal(path) == {"a": b"1", "b": b"2"}


@pytest.mark.parametrize(("tail", "copies"), [(b"00000000 b damaged\n", 1), (b"00000000 b to", 0)])
def test_file_with_a_damaged_record_outlives_its_replacement_unless_that_is_a_torn_end(
    tmp_path: Path, tail: bytes, copies: int
) -> None:
    RecordFile(path := tmp_path / "journal").write({"a": b"1"}, sync=False)
    path.write_bytes(content := path.read_bytes() + tail)
    RecordFile(path).write({"c": b"3"}, sync=False)
    assert RecordFile(path).read() == {"a": b"1", "c": b"3"}
    assert [copy.read_bytes() for copy in tmp_path.glob("journal.*")] == [content] * copies

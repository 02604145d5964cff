"""Tests for the digests of small source files, which a process keeps in memory."""

from __future__ import annotations

import hashlib
import os
import time
from unittest.mock import patch

import pytest

from warrener.files import digests


@pytest.fixture
def source(tmp_path):
    path = tmp_path.resolve() / "sample.txt"
    path.write_text("old")
    return path


def examine(path):
    return digests.DigestCache(path.parent / "digests").examine_source(str(path))[1]


def count_reads(path):
    with patch.object(digests, "read_chunks", wraps=digests.read_chunks) as read:
        assert examine(path) == examine(path) == hashlib.sha256(path.read_bytes()).hexdigest()
    return read.call_count


def test_file_that_was_just_written_is_read_each_time(source):
    with patch.object(digests, "is_settled", return_value=False):
        assert count_reads(source) == 2


def test_settled_file_is_read_again_only_after_a_change_that_keeps_its_size_and_time(source):
    with patch.object(digests, "is_settled", return_value=True):
        assert count_reads(source) == 1
        before = source.stat()
        while source.stat().st_ctime_ns == before.st_ctime_ns:
            time.sleep(0.002)
            source.write_text("new")
            os.utime(source, ns=(before.st_atime_ns, before.st_mtime_ns))
        assert count_reads(source) == 1

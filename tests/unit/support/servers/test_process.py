"""Tests that freezing a server also freezes all its child processes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.servers import process
from tests.support.servers.process import ManagedProcess, list_descendants


def test_child_missed_by_first_process_listing_is_frozen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    server = ManagedProcess.start("a server", ["sh", "-c", "sleep 600 & wait"], log=tmp_path / "log", cwd=tmp_path)
    try:
        server.wait_until(lambda: bool(list_descendants(server.pid)))
        counts: list[list[int]] = [[]]
        monkeypatch.setattr(process, "list_descendants", lambda pid: counts.pop() if counts else list_descendants(pid))
        server.freeze()
        assert all(map(process._is_stopped, list_descendants(server.pid)))
    finally:
        server.kill()

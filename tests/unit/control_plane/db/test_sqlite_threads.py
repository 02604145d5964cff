"""Tests that an SQLite driver leaves no threads behind."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from warrener_services.control_plane.db.sqlite import SqliteBackend


async def test_writer_thread_ends_although_error_of_a_write_is_still_referenced(tmp_path: Path) -> None:
    driver, threads = SqliteBackend(tmp_path / "db"), list[threading.Thread]()

    def fail(_: object) -> None:
        threads.append(threading.current_thread())
        raise LookupError

    with pytest.raises(LookupError) as raised:
        await driver.run(fail, "transact")
    await driver.close()
    threads[0].join(10)
    assert not threads[0].is_alive(), raised
